//! Builds the spec of a [`Submission`]'s job, and the template of its tasks. Pure.

use super::{estimate_size, inherited_variables, input_and_store};
use crate::api::batch::requests::checks;
use crate::api::batch::requests::task::{CommandSetup, MULTI_INSTANCE};
use crate::api::error::{Code, Error};
use crate::api::native::job_control::vouched_tasks;
use crate::auth::rights::Principal;
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_core::state::command::TaskAdd;
use lote_types::model::{
    Container, ContainerSettings, ExtraProperties, FILES_METADATA, MetadataItem, Person, PoolId,
    Span, TaskConstraints, TaskDependencyRules, TaskId, Terminal, WarnBefore,
};
use lote_types::parse::shell;
use lote_types::spec::process::ProcessSettings;
use lote_types::spec::slurm::GATHER_COMMAND;
use lote_types::spec::stored_job::StoredJob;
use lote_types::spec::{FailureLimit, JobSpec, MultiInstance, TaskSpec};
use serde_json::json;

/// Maximum size of the variables in bytes, because no log command can hold more.
const VARIABLE_BYTES_MAX: usize = 256 * 1_024;
/// Builds the job, which has no owner yet, and the template of its tasks. `person` is the user
/// whose identity a worker has confirmed.
pub(super) fn build(
    submission: &Submission,
    principal: &Principal,
    person: Option<&Person>,
) -> Result<(JobSpec, TaskAdd), Error> {
    check_size_of_variables(submission)?;
    submission.process.check().map_err(|reason| Error::property("process", "", reason))?;
    check_combinations(submission)?;

    let mut job = job_spec(submission)?;
    let mut task = task_template(submission)?;

    // Store the variables in the task's spec if the task runs as a person, because another user
    // could create a job of this name with other variables. Do the same for a single Slurm script
    // to save memory: job specs stay in memory, but task specs only on disk.
    let is_single_script =
        submission.process.slurm.is_some() && submission.tasks == SubmissionTasks::One;
    let (property, variables) = if person.is_some() || is_single_script {
        ("environmentSettings", &mut task.spec.environment)
    } else {
        ("commonEnvironmentSettings", &mut job.environment)
    };
    for (index, variable) in submission.environment.iter().enumerate() {
        checks::variable(&format!("{property}[{index}]"), variable)?;
    }
    variables.clone_from(&submission.environment);

    for (index, variable) in submission.process.inherited_variables.iter().enumerate() {
        checks::variable(&format!("process.inheritedVariables[{index}]"), variable)?;
    }
    job.inherited_variables = inherited_variables::for_job(submission, person);

    if let Some(person) = person {
        vouched_tasks::run_as(&mut task, person, principal)?;
        task.spec.is_person_optional = submission.is_person_optional;
    }

    Ok((job, task))
}

fn check_size_of_variables(submission: &Submission) -> Result<(), Error> {
    let Submission { environment, process, .. } = submission;
    let all = || environment.iter().chain(&process.functions).chain(&process.inherited_variables);
    let bytes: usize = all().map(estimate_size).sum();
    if bytes > VARIABLE_BYTES_MAX
        && let Some(largest) = all().max_by_key(|variable| variable.value.len())
    {
        return Err(Error::new(Code::RequestBodyTooLarge).because(format!(
            "The job's environment variables take up {bytes} bytes, but the limit is \
             {VARIABLE_BYTES_MAX}. The largest variable is `{}`. Unset some variables, or list \
             those that the job needs with --export or --env.",
            largest.name
        )));
    }
    Ok(())
}

fn check_combinations(submission: &Submission) -> Result<(), Error> {
    let Submission { process, terminal, .. } = submission;
    if terminal.is_some() && process.output.is_some() {
        let reason = "A task whose output is redirected to files cannot have a terminal.";
        return Err(Error::property(Terminal::MEMBER, "", reason));
    }

    let needs_host = process.folder.is_some()
        || process.output.is_some()
        || process.slurm.is_some()
        || terminal.is_some();
    if needs_host && let Some(image) = &submission.image {
        let reason = "A task in a container cannot have a terminal, and cannot use a working \
                      folder or output file outside the container.";
        return Err(Error::property("image", image, reason));
    }

    let has_ranks = submission.request.as_ref().is_some_and(|request| request.ranks.is_some());
    if has_ranks && (process.slurm.is_none() || submission.nodes() > 1) {
        let reason = "Ranks can be spread over machines only if the job is submitted with Slurm's \
                      commands and does not specify a number of nodes.";
        return Err(Error::property("ranks", "", reason));
    }

    let has_memory_growth =
        submission.request.as_ref().is_some_and(|request| request.memory_growth > 0);
    if submission.no_requeue && (submission.retries != 0 || has_memory_growth) {
        let reason = "A job with --no-requeue must never run twice, so it cannot have retries.";
        return Err(Error::property("noRequeue", "true", reason));
    }

    Ok(())
}

fn job_spec(submission: &Submission) -> Result<JobSpec, Error> {
    let id = checks::id("", "id", &submission.id, checks::new_job_id)?;
    let pool = checks::id("poolInfo", "poolId", &submission.pool, PoolId::new)?;
    let mut job = JobSpec {
        priority: checks::priority("", submission.priority.into())?,
        max_parallel_tasks: checks::max_parallel_tasks(
            "",
            submission.max_parallel.map_or(-1, i64::from),
        )?,
        display_name: submission
            .name
            .clone()
            .map(|name| checks::display_name("", name))
            .transpose()?,
        request: submission.request.clone().map(Box::new),
        slurm: submission.process.slurm.clone(),
        start: submission.start.clone().for_spec(),
        failure_limit: submission.max_failures.map(FailureLimit::new),
        remotes: submission.remotes.clone().map(Box::new),
        stored: submission.stored.clone().map(|stored| {
            Box::new(StoredJob { id: original_id(submission).to_ascii_lowercase(), ..stored })
        }),
        ..JobSpec::new(id, pool)
    };
    job.constraints.max_wall_clock =
        checks::wall_clock("constraints", submission.deadline_s.map(span_from_secs))?;

    if let Some(container) = &submission.sent {
        job.metadata
            .push(MetadataItem { name: FILES_METADATA.to_owned(), value: container.clone() });
        checks::metadata("", &job.metadata)?;
    }

    if let Some(hosts) = &submission.hosts {
        job.others.set_hosts(hosts);
    }
    if submission.share {
        job.others.mark_shared();
    }
    if submission.keep {
        job.others.mark_kept();
    }

    Ok(job)
}

/// The id of the job's first run.
fn original_id(submission: &Submission) -> &str {
    submission.resumes.as_ref().map_or(&submission.id, |resume| &resume.job)
}

/// How long the output of the submission's tasks stays on their machines.
pub fn retention(submission: &Submission) -> Span {
    match submission.output_time_s {
        Some(seconds) => span_from_secs(seconds),
        None if submission.keep => TaskConstraints::KEPT_RETENTION,
        None => TaskConstraints::LASTING_RETENTION,
    }
}

fn task_template(submission: &Submission) -> Result<TaskAdd, Error> {
    Ok(TaskAdd {
        spec: task_spec(submission)?,
        max_wall_clock: checks::wall_clock(
            "constraints",
            submission.time_limit_s.map(span_from_secs),
        )?,
        retention: retention(submission),
        max_retry_count: Some(checks::retry_count("constraints", submission.retries.into())?),
        slots: checks::slots("", submission.slots.map(i64::from), submission.nodes() > 1)?,
        ties: TaskDependencyRules::default(),
    })
}

fn task_spec(submission: &Submission) -> Result<TaskSpec, Error> {
    // `scontrol requeue` inside the job authenticates with this token.
    let has_token = submission.process.slurm.is_some();
    let setup = CommandSetup::new(
        submission.packages.clone(),
        has_token,
        submission.image.as_deref().map(container_spec).transpose()?,
    );

    let mut spec = TaskSpec {
        process: process_settings(submission),
        container: setup.container,
        packages: setup.packages,
        has_token,
        resource_files: submission
            .inputs
            .iter()
            .map(|location| input_and_store::input_file(location))
            .collect::<Result<_, _>>()?,
        others: ExtraProperties::new(setup.shown),
        ..TaskSpec::new(TaskId::of_number(1), command_line(submission)?)
    };

    if let Some(store) = &submission.store {
        let folder = submission.stored.as_ref().and_then(|stored| stored.results.as_ref());
        spec.output_files = match folder {
            Some(folder) => input_and_store::named_results(store, folder)?,
            None => input_and_store::output_files(store, original_id(submission))?,
        };
    }

    if submission.nodes() > 1 {
        let instances = checks::instances(MULTI_INSTANCE, submission.nodes().into())?;
        let settings = MultiInstance {
            instances,
            coordination_command: GATHER_COMMAND.to_owned(),
            common_files: Vec::new(),
        };
        spec.multi_instance = Some(Box::new(settings));

        let properties =
            json!({ "numberOfInstances": instances, "coordinationCommandLine": GATHER_COMMAND });
        spec.others.set(MULTI_INSTANCE, properties);
    }

    if let Some(WarnBefore { signal, seconds, shell_only }) = submission.warning.clone() {
        let warning = checks::warning(WarnBefore::MEMBER, signal, seconds.into(), shell_only)?;
        spec.others.set(WarnBefore::MEMBER, json!(warning));
    }
    if let Some(Terminal { size, term }) = submission.terminal.clone() {
        let terminal =
            checks::terminal(Terminal::MEMBER, size.rows.into(), size.columns.into(), term)?;
        spec.others.set(Terminal::MEMBER, json!(terminal));
    }

    Ok(spec)
}

fn command_line(submission: &Submission) -> Result<String, Error> {
    let command = match &submission.tasks {
        SubmissionTasks::List { entries, .. } => {
            entries.first().map_or(&submission.command, |entry| &entry.command)
        }
        SubmissionTasks::One | SubmissionTasks::Numbers { .. } => &submission.command,
    };

    // Nodes split the line with the same quoting rules, so every argument arrives unchanged.
    let line = shell::join(command);

    let runs_command_of_image = line.is_empty() && submission.image.is_some();
    if !runs_command_of_image {
        checks::required_text("", "commandLine", &line)?;
    }
    Ok(line)
}

fn container_spec(image: &str) -> Result<Container, Error> {
    checks::image("containerSettings", image)?;
    let settings = ContainerSettings {
        image: image.to_owned(),
        run_options: String::new(),
        in_image_directory: false,
    };
    Ok(Container { settings, registries: Vec::new(), mounts: None })
}

fn process_settings(submission: &Submission) -> Option<Box<ProcessSettings>> {
    let is_preemptible = submission.request.as_ref().is_some_and(|request| request.is_preemptible);
    let warns_of_requeue = is_preemptible && submission.warning.is_some();
    let process = ProcessSettings {
        warns_of_requeue,
        implied_variables: Default::default(),
        inherited_variables: Vec::new(),
        description: None,
        ..submission.process.clone()
    };
    (process != ProcessSettings::default()).then(|| Box::new(process))
}

pub(super) fn span_from_secs(seconds: u64) -> Span {
    i64::try_from(seconds).map_or(Span::UNLIMITED, Span::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::batch::requests;
    use serde_json::Value;

    fn build_with(fields: Value) -> Result<(JobSpec, TaskAdd), Error> {
        let mut all = json!({ "id": "j", "pool": "p", "command": ["echo", "a b"] });
        all.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        build(&serde_json::from_value(all).unwrap(), &Principal::Operator, None)
    }

    #[test]
    fn a_submission_gives_the_specs_of_the_same_job_from_azure() {
        let hosts = json!({ "names": ["a"], "except": [], "labels": ["fast"] });
        let variables = json!([{ "name": "A", "value": "b" }]);
        let (job, task) = build_with(json!({
            "name": "fit",
            "priority": 3,
            "maxParallel": 2,
            "deadlineS": 600,
            "share": true,
            "keep": true,
            "hosts": hosts,
            "environment": variables,
            "sent": "files",
            "inputs": ["files/a"],
            "slots": 2,
            "retries": -1,
            "timeLimitS": 90,
            "outputTimeS": 60,
            "image": "alpine",
            "packages": [{ "application": "tool", "version": "1.0" }],
            "store": { "url": "http://h/c?s", "patterns": ["*.png"] },
        }))
        .unwrap();

        let azure_job = json!({
            "id": "j",
            "poolInfo": { "poolId": "p" },
            "displayName": "fit",
            "priority": 3,
            "maxParallelTasks": 2,
            "constraints": { "maxWallClockTime": "PT10M" },
            "share": true,
            "keep": true,
            "hosts": hosts,
            "commonEnvironmentSettings": variables,
            "metadata": [{ "name": FILES_METADATA, "value": "files" }],
        });
        assert_eq!(Ok(job), requests::job::add(azure_job.to_string().as_bytes()));

        let azure_task = json!({
            "id": "1",
            "commandLine": "echo 'a b'",
            "requiredSlots": 2,
            "applicationPackageReferences": [{ "applicationId": "tool", "version": "1.0" }],
            "containerSettings": { "imageName": "alpine" },
            "constraints": {
                "maxTaskRetryCount": -1,
                "maxWallClockTime": "PT90S",
                "retentionTime": "PT1M",
            },
            "resourceFiles": [{
                "autoStorageContainerName": "files",
                "blobPrefix": "a",
                "fileMode": "0755",
            }],
            "outputFiles": [{
                "filePattern": "*.png",
                "destination": { "container": { "containerUrl": "http://h/c?s", "path": "j/{}/" } },
                "uploadOptions": { "uploadCondition": "taskcompletion" },
            }],
        });
        assert_eq!(Ok(task), requests::task::add(azure_task.to_string().as_bytes()));
    }

    #[test]
    fn a_wrong_value_is_refused_by_its_name() {
        for (wrong, property) in [
            (json!({ "id": "a:job-1" }), "id"),
            (json!({ "pool": "" }), "poolId"),
            (json!({ "name": "n".repeat(1_025) }), "displayName"),
            (json!({ "priority": 1_001 }), "priority"),
            (json!({ "maxParallel": 0 }), "maxParallelTasks"),
            (json!({ "deadlineS": 0 }), "maxWallClockTime"),
            (json!({ "timeLimitS": 0 }), "maxWallClockTime"),
            (json!({ "retries": -2 }), "maxTaskRetryCount"),
            (json!({ "slots": 0 }), "requiredSlots"),
            (json!({ "command": [] }), "commandLine"),
            (json!({ "command": ["a\0"] }), "commandLine"),
            (json!({ "sent": "a\0" }), "metadata[0].name"),
            (json!({ "environment": [{ "name": "a=b", "value": "" }] }), "Settings[0].name"),
            (json!({ "inputs": ["/a"] }), "autoStorageContainerName"),
            (json!({ "store": { "url": "u", "patterns": [""] } }), "filePattern"),
            (json!({ "image": "dir:/a" }), "imageName"),
            (json!({ "terminal": { "rows": 0, "columns": 80 } }), "rows"),
            (
                json!({ "warning": { "signal": "USR9", "seconds": 1, "shellOnly": false } }),
                "signal",
            ),
        ] {
            let error = build_with(wrong).unwrap_err();
            assert!(
                error.values.iter().any(|(_, value)| value.ends_with(property)),
                "{property}: {error:?}"
            );
        }
    }
}
