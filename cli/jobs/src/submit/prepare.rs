//! Completes the description of a job with what this machine and the cluster know, and has its
//! [`Submission`] made.

use super::checks::file_warnings;
use super::expansion::task_command::CommandWithFiles;
use super::local_digest::{self, LocalDigest, LocalFiles, replaced_files};
use super::local_job::command_source::CommandSource;
use super::options::output;
use super::options::output::PatternValues;
use super::options::place_options::TaskVariables;
use super::options::start_conditions;
use super::placement::destination::SubmitDestination;
use super::placement::{result_store, script_variables};
use super::{LocalJob, TasksToSubmit, generate_id, notify};
use anyhow::{Context, anyhow, ensure};
use futures::future::LocalBoxFuture;
use lote_api::job_control::description::tasks::ExpandedTasks;
use lote_api::job_control::description::{JobDescription, JobSettings, SubmissionContext};
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_api::stored_jobs::checks;
use lote_client::Client;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_files::sent_files::origin_record::FileOrigins;
use lote_files::snapshot::project::SentProject;
use lote_sweeps::templates::SweepTemplates;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::EnvironmentSetting;
use lote_types::model::files::result_stamp::DigestHasher;
use lote_types::spec::process::{FUNCTION_PREFIX, ProcessSettings};
use lote_types::spec::stored_job::{Observation, StoredFolder};

/// A job that is ready to be submitted.
pub struct PreparedJob {
    pub submission: Submission,
    /// The local paths of the files that were sent with the job.
    pub origin: FileOrigins,
    /// The submitter, whose identity a local worker confirms.
    pub person: Option<VouchedSubmitter>,
    /// The folder in which the tasks store their results.
    pub results: Option<StoredFolder>,
    /// Empty unless the job is a stored job.
    pub local_files: LocalFiles,
}

impl PreparedJob {
    /// Builds the submission and uploads its files.
    pub fn build<'a>(
        client: &'a Client,
        job: &'a LocalJob,
        task_set: TasksToSubmit,
        destination: &'a SubmitDestination,
    ) -> LocalBoxFuture<'a, anyhow::Result<PreparedJob>> {
        Box::pin(Self::complete_and_upload(client, job, task_set, destination))
    }

    async fn complete_and_upload(
        client: &Client,
        job: &LocalJob,
        task_set: TasksToSubmit,
        destination: &SubmitDestination,
    ) -> anyhow::Result<PreparedJob> {
        let place = &destination.place;
        let TasksToSubmit { description, mut tasks, templates, .. } = task_set;
        let SweepTemplates { command, files, variables, .. } = &templates;

        let mut program = CommandWithFiles::new(job, command, place)?;
        let batch_script = program.keep_batch_script(job, place);

        let can_be_vouched = || place.is_here() || program.files.can_be_summed();
        let person = destination.person.clone().filter(|_| can_be_vouched());
        let journal = job.journal.clone();
        let mut process =
            ProcessSettings { start: program.start, batch_script, journal, ..place.process()? };
        if person.is_some() || job.slurm.is_some() {
            program.protect_inputs(&mut process)?;
        }

        let name = job.settings.name.as_deref();
        let id = job.id.clone().unwrap_or_else(|| generate_id(name));
        let patterns = PatternValues { job: &id, name, is_many: tasks != SubmissionTasks::One };
        process.collected = job.collect.to_vec();
        let output = job.tasks.output.with_templates(&templates.output);
        process.output = output.files(client, place, person.as_ref(), &patterns).await?;
        output::resolve_entries(&mut tasks, place)?;

        let TaskVariables { mut environment, chosen } =
            place.collect_variables(&client.secret())?;
        if job.wants.gpus.is_some() && chosen.contains("CUDA_VISIBLE_DEVICES") {
            note!("warning: --gpus replaces your CUDA_VISIBLE_DEVICES with the task's own GPUs");
        }
        environment.extend(variables.iter().map(|own| (own.name.clone(), own.value.clone())));
        process.implied_variables = place.find_implied(&environment);
        let code = command_texts(job, command, &tasks);
        let local = if job.is_stored {
            let replaced = replaced_files::find(client, job, &program.files, &code).await?;
            local_digest::prepare(job, place, &code, &replaced, &mut environment, &mut program)?
        } else {
            LocalDigest::default()
        };
        let division = script_variables::add(&mut environment, job, destination, &id, &local)?;
        let LocalDigest { digest, programs, files: mut local_files, project } = local;
        local_files.facts.division = division;
        process.inherited_variables = place.take_inherited(&mut environment, &chosen);

        let settings =
            environment.into_iter().map(|(name, value)| EnvironmentSetting { name, value });
        let (functions, environment) =
            settings.partition(|setting| setting.name.starts_with(FUNCTION_PREFIX));

        ensure!(
            person.is_none() || files.inputs.is_empty(),
            "--input cannot be used with --here: other users could change the files before the \
             task reads them"
        );

        let store = result_store::request(client, job, &id, &files.patterns).await?;
        let results = store.as_ref().map(|(_, folder)| folder.clone());
        let is_person_optional = !place.is_here() && process.output.is_none();
        if let Some(slurm) = job.slurm.as_ref() {
            slurm.apply_to_process(&mut process);
        }

        let description =
            JobDescription { tasks: description, settings: complete_settings(job, destination)? };
        let notification = job.notify.as_deref().map(|notify| notify::for_job(notify, &id));
        let context = SubmissionContext {
            key: uuid::Uuid::new_v4().simple().to_string(),
            id,
            process: ProcessSettings { functions, ..process },
            environment,
            sent: job.inputs.earlier_files().cloned(),
            store,
            notification: notification.transpose().context("--notify")?,
            terminal: job.terminal.clone(),
            is_person_optional,
            digest,
            observation: job.observed.map(|_| Observation { sent: programs }),
        };
        let mut submission = description.submission(ExpandedTasks { tasks, templates }, context);
        if let Some(slurm) = job.slurm.as_ref() {
            slurm.apply_to(&mut submission);
        }

        check(job, &submission, &code)?;
        program.files.check_ignored_inputs(&submission)?;
        if submission.share && !submission.dry_run {
            program.files.check_sharing(destination.tree_container.is_some())?;
        }

        if let Some(listing) = project {
            let SentProject { project, files, look_alikes } =
                listing.send(client, &submission, &code).await?;
            let stored = submission.stored.get_or_insert_default();
            if let Some(Observation { sent }) = &mut stored.observation {
                *sent =
                    DigestHasher::default().add_digest(*sent).add_digest(project.digest).finish();
            }
            stored.project = Some(Box::new(project));
            local_files.project = Some(files);
            local_files.code.look_alikes = look_alikes;
        }

        let origin = FileOrigins::of(&program.files);
        if !program.files.is_empty() && !submission.dry_run {
            let container = destination.upload(client, program.files).await?;
            submission.inputs.insert(0, container.clone());
            submission.sent = Some(container);
        }

        Ok(PreparedJob { submission, origin, person, results, local_files })
    }
}

/// Adds what depends on a job's destination and its script to its settings.
fn complete_settings(
    job: &LocalJob,
    destination: &SubmitDestination,
) -> anyhow::Result<JobSettings> {
    let settings = &job.settings;
    let has_time_limit = settings.time_limit_s.is_some()
        || settings.request.as_ref().is_some_and(|demand| demand.is_preemptible);

    Ok(JobSettings {
        pool: destination.pool.clone(),
        slots: destination.slots(job),
        remotes: destination.remotes.clone(),
        start: start_conditions::from_arguments(&job.after, &job.when)?,
        warning: job.tasks.output.warning(has_time_limit)?.cloned(),
        ..settings.clone()
    })
}

/// Refuses a submission that cannot work, and prints the warnings about its files.
fn check(job: &LocalJob, submission: &Submission, code: &[String]) -> anyhow::Result<()> {
    checks::check(submission).map_err(|reason| anyhow!(reason))?;

    // An observed stage of `lote make` is refused if it lacks a variable.
    let warns = job.stage.is_none() || job.observed.is_none();
    let is_set_here = |name: &str| warns && std::env::var_os(name).is_some();
    for warning in file_warnings::check(submission, &code.join("\n"), is_set_here) {
        note!("warning: {}", one_line(&warning));
    }
    Ok(())
}

/// The words and the shell code that the tasks run, with their placeholders.
fn command_texts(job: &LocalJob, command: &[String], tasks: &SubmissionTasks) -> Vec<String> {
    let mut texts = command.to_vec();
    match (job.tasks.source, tasks) {
        (CommandSource::Script, _) => {
            let script = job.tasks.input.iter().map(|text| String::from_utf8_lossy(text));
            texts.extend(script.map(String::from));
        }
        (CommandSource::InputLines, SubmissionTasks::List { entries, .. }) => {
            texts.extend(entries.iter().filter_map(|entry| entry.command.last().cloned()));
        }
        _ => {}
    }
    texts
}
