//! Lets the job form submit and resume a stored job, by the steps that `lote submit` takes too
//! ([`lote_api::stored_jobs::submitting`]).

use super::FormValues;
use super::job::IS_COPY_FIELD;
use crate::PageRequest;
use lote_api::job_control::description::tasks::{JobCommand, Shell, TaskDescription};
use lote_api::job_control::submission::{Submission, SubmissionReceipt, warnings};
use lote_api::stored_jobs::array_variables;
use lote_api::stored_jobs::local_facts::is_inherited_variable;
use lote_api::stored_jobs::plan::{PlanRequest, SubmissionPlan};
use lote_api::stored_jobs::pruning::ObsoleteFile;
use lote_api::stored_jobs::selection::StoredJobCluster;
use lote_api::stored_jobs::submitting::{PlannedJob, SubmissionTarget};
use lote_api::stored_jobs::{StampsPage, StampsRequest, checks};
use lote_api::task_details::task_views::TaskView;
use lote_coordinator::api::batch::{BatchApi, BatchCaller};
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::file_storage::job_files;
use lote_coordinator::api::native::job_control::submission;
use lote_coordinator::api::native::job_control::submission::{plan, resume, stored};
use lote_coordinator::api::native::task_details::task_views;
use lote_coordinator::api::retries;
use lote_coordinator::chunks::storage::FileStorage;
use lote_core::state::{Action, Precondition};
use lote_sweeps::quoting;
use lote_types::model::files::result_stamp::{DigestHasher, Fingerprint};
use lote_types::model::{AFTER_VARIABLE, EnvironmentSetting, FILES_METADATA, JobId, TaskId};
use lote_types::parse::shell;
use lote_types::spec::stored_job::StoredFolder;
use lote_types::spec::{JobSpec, TaskSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

const NOTHING_TO_RUN: &str = "no task would run, because all are done, waiting or running. Other \
                              resources, limits or priorities do not make a task run again";
const DEPENDS_ON_BOUNDS: &str = "their code depends on the array's numbers";

/// Returns false if the job is not submitted, because `values` has got an error, or warnings that
/// the user has not accepted.
pub(super) async fn submit(
    request: &PageRequest,
    values: &mut FormValues,
    mut submission: Submission,
    resumes: bool,
) -> Result<bool, Error> {
    if let Err(reason) = checks::check(&submission) {
        values.add_error("", reason);
        return Ok(false);
    }

    let cluster = OwnCluster::new(request);
    let next_run = if resumes { cluster.next_run(&submission.id).await? } else { None };
    if next_run.is_some()
        && let Some((job, task)) = cluster.last_submission(&submission.id)?
    {
        if has_other_bounds(&submission, &job) {
            cover_bounds(&mut submission);
            values.warnings.push(rerun_warning(DEPENDS_ON_BOUNDS));
        } else if let Some(program) = cluster.compared_program(&submission.id, &job).await? {
            values.warnings.push(rerun_warning(&format!("`{program}` has changed")));
        } else {
            let is_copy = !values.get(IS_COPY_FIELD).is_empty();
            keep_recorded_digest(&mut submission, &job, &task, is_copy);
        }
    }

    let is_new_array = next_run.is_none() && bounds(&submission.environment).next().is_some();
    let mut whole = PlanRequest { submission, resumes, next_run, ..PlanRequest::default() };
    let mut planned = PlannedJob::new(&cluster, whole.clone()).await?;

    // Results that have outlived their job may be those of another array.
    if is_new_array && planned.selected.tasks.count() < whole.submission.tasks.count() {
        cover_bounds(&mut whole.submission);
        values.warnings.push(rerun_warning(DEPENDS_ON_BOUNDS));
        planned = PlannedJob::new(&cluster, whole).await?;
    }

    // The command prints these while it submits the job, but the form is gone by then.
    let trial = planned.check(&cluster).await?;
    values.warnings.extend_from_slice(&planned.plan.warnings);
    values.warnings.extend(warnings::unmatched_inputs(&trial.unmatched_inputs, true));
    values.warnings.extend(planned.foreign_files_warning());
    if planned.is_resumed() && planned.selected.tasks.count() == 0 {
        values.warnings.push(NOTHING_TO_RUN.to_owned());
    }
    if !values.are_warnings_accepted() {
        return Ok(false);
    }

    // The job runs without a recipe too, and its page then says that its results are unchecked.
    if let Err(error) = planned.submit(&cluster).await?.recipe_serial {
        tracing::warn!(error = %error.text(), "could not save the recipe of a stored job");
    }
    Ok(true)
}

/// Creates a job of any kind, and returns the receipt of its last request.
pub(super) async fn send(
    request: &PageRequest,
    submission: Submission,
) -> Result<SubmissionReceipt, Error> {
    OwnCluster::new(request).submit(submission).await
}

/// Lets a line resume a job that ran it with `/bin/sh`, as the form did up to version 19. Other
/// words would give its tasks other fingerprints, and all of them would run again.
pub(super) fn keep_recorded_shell(request: &PageRequest, id: &str, tasks: &mut TaskDescription) {
    let recorded = request.console.api.engine.read(|cluster| {
        let job = cluster.job_by_id(request.visitor.caller.account, &JobId::new(id).ok()?)?;
        let stored = retries::parts(cluster, job.key).next_back()?.spec.stored.as_ref()?;
        Some((stored.command.clone(), stored.has_pipefail))
    });

    if let Some((recorded, has_pipefail)) = recorded
        && let Some(earlier) = with_recorded_words(tasks, &recorded)
    {
        *tasks = TaskDescription { has_pipefail, ..earlier };
    }
}

/// Returns `None` unless the `recorded` command runs the same line, and can take all values.
fn with_recorded_words(tasks: &TaskDescription, recorded: &[String]) -> Option<TaskDescription> {
    let JobCommand::Line { line, .. } = &tasks.command else { return None };
    if recorded.first()? != "/bin/sh" {
        return None;
    }

    let mut words = Shell::Posix.command(line);
    if quoting::without_arguments(&shell::join(recorded)) == Some(shell::join(&words)) {
        words = recorded.to_vec();
    }

    let earlier = TaskDescription { command: JobCommand::Words(words), ..tasks.clone() };
    (earlier.expand().ok()?.templates.command == recorded).then_some(earlier)
}

fn rerun_warning(unknown: &str) -> String {
    format!(
        "all tasks would run again, because the console cannot see whether {unknown}; a command \
         in a terminal can check that, and keeps the results that are current"
    )
}

/// Whether the tasks of the job were told another count or other bounds of their array.
fn has_other_bounds(submission: &Submission, job: &JobSpec) -> bool {
    bounds(&submission.environment).any(|own| {
        bounds(&job.environment).any(|other| other.name == own.name && other.value != own.value)
    })
}

/// Gives the submission a digest that no result of another array has.
fn cover_bounds(submission: &mut Submission) {
    let Some(stored) = &mut submission.stored else { return };
    let mut hasher = DigestHasher::default();
    hasher.add_digest(stored.digest);
    for bound in bounds(&submission.environment) {
        hasher.add(&bound.value);
    }
    stored.digest = hasher.finish();
}

fn bounds(environment: &[EnvironmentSetting]) -> impl Iterator<Item = &EnvironmentSetting> {
    environment.iter().filter(|setting| array_variables::BOUNDS.contains(&setting.name.as_str()))
}

/// Gives a submission the digest of the job that it resumes, if both have the same command and
/// variables. The command's digest differs from the form's, and another digest would run all tasks
/// again. `task` is one of the job's tasks.
fn keep_recorded_digest(
    submission: &mut Submission,
    job: &JobSpec,
    task: &TaskSpec,
    is_copy: bool,
) {
    let (Some(stored), Some(recorded)) = (&mut submission.stored, &job.stored) else { return };
    let has_other_code = submission.sent.is_some()
        || job.metadata.iter().any(|item| item.name == FILES_METADATA)
        || recorded.project.is_some()
        || task.process.iter().any(|process| !process.functions.is_empty());

    // What the command has inherited from its shell, the form inherits from the job. A copy has
    // shown all those variables, so the user has deleted any that it lacks.
    let mut environment = submission.environment.clone();
    let is_inherited = |setting: &&EnvironmentSetting| is_inherited_variable(&setting.name);
    if !is_copy && task.implied_variables.home {
        let is_set = |name: &str| submission.environment.iter().any(|own| own.name == name);
        let others = job.environment.iter();
        let others = others.filter(|other| other.name != AFTER_VARIABLE && !is_set(&other.name));
        environment.extend(others.cloned());
    } else if !is_copy
        && task.implied_variables.path
        && !environment.iter().any(|setting| is_inherited(&setting))
    {
        environment.extend(job.environment.iter().filter(is_inherited).cloned());
    }

    if !has_other_code
        && stored.command == recorded.command
        && by_name(&environment) == by_name(&job.environment)
    {
        stored.digest = recorded.digest;
        stored.observation = recorded.observation;
        submission.environment = environment;
        submission.process.implied_variables = task.implied_variables;
    }
}

/// The values of the variables, except those that Lote adds.
fn by_name(environment: &[EnvironmentSetting]) -> BTreeMap<&str, &str> {
    let settings = environment.iter().filter(|setting| {
        setting.name != AFTER_VARIABLE && !array_variables::is_added(&setting.name, &setting.value)
    });
    settings.map(|setting| (setting.name.as_str(), setting.value.as_str())).collect()
}

struct OwnCluster<'a> {
    api: &'a BatchApi,
    files: &'a FileStorage,
    caller: &'a BatchCaller,
}

impl<'a> OwnCluster<'a> {
    fn new(request: &'a PageRequest) -> OwnCluster<'a> {
        let PageRequest { console, visitor, .. } = request;
        OwnCluster { api: &console.api, files: &console.blobs.storage, caller: &visitor.caller }
    }

    /// The id of the run that would resume the job; `None` if the job does not exist.
    async fn next_run(&self, job: &str) -> Result<Option<String>, Error> {
        match resume::find_next_run(self.api, self.caller, job).await {
            Err(error) if error.code == Code::JobNotFound => Ok(None),
            found => Ok(Some(found?.id)),
        }
    }

    /// One of the user's own programs that the job's digest covers. `job` is its last submission.
    async fn compared_program(&self, id: &str, job: &JobSpec) -> Result<Option<String>, Error> {
        if job.stored.as_ref().is_none_or(|stored| stored.observation.is_some()) {
            return Ok(None);
        }

        let files = job_files::find_with_stages(self.api, self.files, self.caller, id.to_owned());
        Ok(files.await?.local_programs.into_keys().next())
    }

    /// The job as it was last submitted, and a task of the last submission that had any.
    fn last_submission(&self, job: &str) -> Result<Option<(Arc<JobSpec>, TaskSpec)>, Error> {
        let account = self.caller.account;
        let found = self.api.engine.read(|cluster| {
            let job = cluster.job_by_id(account, &JobId::new(job).ok()?)?;
            let parts = || retries::parts(cluster, job.key).rev();
            let task = parts().find_map(|part| cluster.first_task(part.key))?;
            Some((Arc::clone(&parts().next()?.spec), task))
        });

        let Some((job, task)) = found else { return Ok(None) };
        Ok(self.api.engine.task_spec(account, task)?.map(|task| (job, task)))
    }
}

impl SubmissionTarget for OwnCluster<'_> {
    async fn plan(&self, request: &PlanRequest) -> Result<Option<SubmissionPlan>, Error> {
        plan::plan(self.api, self.files, self.caller, request.clone()).await
    }

    async fn check(&self, trial: &Submission) -> Result<SubmissionReceipt, Error> {
        submission::submit(self.api, self.caller, trial, None).await
    }

    /// The form cannot ask for pruning, so no plan has files to delete.
    async fn delete_results(&self, _: &StoredFolder, _: &[ObsoleteFile]) -> Result<(), Error> {
        Err(Code::InternalError.into())
    }

    async fn submit(&self, whole: Submission) -> Result<SubmissionReceipt, Error> {
        let mut receipt = SubmissionReceipt::default();
        for request in whole.into_requests() {
            receipt = submission::submit(self.api, self.caller, &request, None).await?;
        }
        Ok(receipt)
    }

    async fn save_recipe(&self, request: &PlanRequest) -> Result<Option<u64>, Error> {
        plan::save_recipe(self.api, self.files, self.caller, request.clone()).await
    }
}

impl StoredJobCluster for OwnCluster<'_> {
    type Error = Error;

    async fn stamps(&self, request: &StampsRequest) -> Result<StampsPage, Error> {
        stored::stamps(self.api, self.caller, request).await
    }

    async fn fingerprints(
        &self,
        submission: Submission,
    ) -> Result<Vec<Option<Fingerprint>>, Error> {
        let mut fingerprints = Vec::new();
        for page in submission.into_pages() {
            fingerprints.extend(stored::fingerprints(self.api, self.caller, page).await?);
        }
        Ok(fingerprints)
    }

    async fn tasks(&self, job: &str, _: bool) -> Result<Vec<TaskView>, Error> {
        let mut tasks = Vec::new();
        let mut after = None;
        loop {
            let page = task_views::table_page(&self.api.engine, self.caller, job, after)?;
            tasks.extend(page.tasks);
            after = page.next;
            if after.is_none() {
                return Ok(tasks);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Only its owner can resume a job, so the caller may delete its tasks.
    async fn delete_tasks(&self, tasks: &[&TaskView]) -> Result<(), Error> {
        for row in tasks {
            let job = JobId::new(&row.run).map_err(|_| Code::JobNotFound)?;
            let task = TaskId::new(&row.id).map_err(|_| Code::TaskNotFound)?;
            let delete = Action::TaskDelete { job, task, condition: Precondition::default() };
            self.api.engine.propose(self.caller.account, delete).await??;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forms::job::new_context;
    use lote_api::job_control::description::tasks::TaskValues;
    use lote_api::job_control::description::{JobDescription, SubmissionContext};
    use lote_coordinator::api::native::job_control::submission::specs::SubmissionSpecs;
    use lote_coordinator::auth::rights::Principal;

    fn submission_with(names: &[&str]) -> Submission {
        let variable =
            |name: &&str| EnvironmentSetting { name: (*name).to_owned(), value: "5".to_owned() };
        let mut job = JobDescription::default();
        job.settings.pool = "p".to_owned();
        job.tasks.command = JobCommand::Words(vec!["x".to_owned()]);
        job.tasks.variables = names.iter().map(variable).collect();
        job.tasks.is_stored = true;

        let expanded = job.tasks.expand().unwrap();
        let context = SubmissionContext { id: "j".to_owned(), ..new_context(&expanded) };
        job.submission(expanded, context)
    }

    #[test]
    fn a_line_keeps_the_words_that_version_19_has_recorded() {
        let with_arguments = r#"/bin/sh -c 'value_1=$1; shift; wc "${value_1}" >out' sh {}"#;
        for (recorded, value, is_kept) in [
            ("/bin/sh -c 'wc {} >out'", "a", true),
            ("/bin/sh -c 'wc {} >out'", "a b", false),
            ("/bin/sh -c 'wc -l {} >out'", "a", false),
            (with_arguments, "a b", true),
        ] {
            let tasks = TaskDescription {
                command: JobCommand::Line { shell: Shell::Bash, line: "wc {} >out".to_owned() },
                values: TaskValues::of_lines([value.to_owned()]),
                ..TaskDescription::default()
            };
            let recorded = shell::split(recorded).unwrap();

            let kept = with_recorded_words(&tasks, &recorded).map(|tasks| tasks.command.words());
            assert_eq!(kept, is_kept.then_some(recorded));
        }
    }

    #[test]
    fn only_a_form_that_is_no_copy_inherits_the_variables_that_it_lacks() {
        let original = submission_with(&["HOME", "RATE"]);
        let mut specs = SubmissionSpecs::new(&original, &Principal::Operator, None).unwrap();
        specs.task.spec.implied_variables.home = true;

        for (is_copy, expected) in [(false, &original), (true, &submission_with(&["HOME"]))] {
            let mut resume = submission_with(&["HOME"]);
            keep_recorded_digest(&mut resume, &specs.job, &specs.task.spec, is_copy);

            assert_eq!(by_name(&resume.environment), by_name(&expected.environment));
            assert_eq!(resume.stored, expected.stored);
        }
    }
}
