//! Warns if the successful tasks that a resume keeps may be stale. Without `lote:` paths only the
//! commands are compared, so these warnings rest on folders and times.

use super::command_words;
use crate::snapshot::python_environments::normalize;
use crate::submit::SubmitArguments;
use crate::submit::start_conditions::AfterSpec;
use crate::submit::stored_job::local_digest::find_programs;
use anyhow::Context;
use lote_api::submission::{NextRun, SuccessfulRun};
use lote_api::task_table::TaskRow;
use lote_client::api_error::format_error;
use lote_client::batch_types::{BatchJob, JobTaskCounts};
use lote_client::jobs::latest_runs;
use lote_client::{Client, encode_segment, error_status};
use lote_types::model::Timestamp;
use lote_types::spec::DependencyEvent;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const ADVICE: &str = "to run all tasks again, choose another --id. `lote make` compares programs \
                      and stored inputs, and runs only the affected tasks again";
/// The search for programs looks up every word on the disk, and the tasks of a run mostly name the
/// same ones.
const SEARCHED_TASKS_MAX: usize = 200;

pub(super) async fn warnings(
    client: &Client,
    arguments: &SubmitArguments,
    next_run: &NextRun,
    kept: &[&TaskRow],
) -> Vec<String> {
    let kept_runs: BTreeSet<&str> = kept.iter().map(|task| task.run.as_str()).collect();
    let runs: Vec<&SuccessfulRun> =
        next_run.successes.iter().filter(|run| kept_runs.contains(run.id.as_str())).collect();
    let Some(started) = runs.iter().map(|run| run.started).min() else { return Vec::new() };

    let mut findings = Vec::new();
    let folder = normalize(arguments.place.cwd.as_deref().unwrap_or(Path::new(".")));
    if let Some(other) = find_other_folder(&runs, &folder) {
        findings.push(format!("that ran in another folder, `{other}`"));
    } else if let Some(program) = find_newer_program(arguments, &runs, kept) {
        findings.push(format!("that were submitted before `{}` was changed", program.display()));
    }

    // With `JOB:each`, a new task of that job concerns only one task of this one.
    for stage in arguments.after.iter().filter(|stage| stage.until != DependencyEvent::Each) {
        let job = &stage.id;
        match has_run_since(client, stage, started).await {
            Ok(false) => {}
            Ok(true) => findings.push(format!("that ran before the latest tasks of job `{job}`")),
            // The submission reports a job that does not exist.
            Err(error) if error_status(&error) == Some(404) => {}
            Err(error) => findings.push(format!(
                "that could not be compared with job `{job}` ({})",
                format_error(&error)
            )),
        }
    }

    findings.iter().map(|finding| format!("--resume keeps tasks {finding}; {ADVICE}")).collect()
}

fn find_other_folder<'r>(runs: &[&'r SuccessfulRun], today: &Path) -> Option<&'r str> {
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| normalize(path));
    let mut folders = runs.iter().filter_map(|run| run.folder.as_deref());
    folders.find(|folder| resolve(Path::new(folder)) != resolve(today))
}

/// Finds a script or program of the kept tasks that has changed since their run. Other files that
/// a command names may be its outputs.
fn find_newer_program(
    arguments: &SubmitArguments,
    runs: &[&SuccessfulRun],
    kept: &[&TaskRow],
) -> Option<PathBuf> {
    let search_path = std::env::var("PATH").ok();
    let is_tasks_own = |program: &Path| {
        if program.is_absolute() {
            // A container has the programs of its image.
            arguments.image.is_none() && is_sendable_folder(program)
        } else {
            arguments.place.cwd.as_ref().is_none_or(|cwd| normalize(cwd) == normalize(".".as_ref()))
        }
    };

    runs.iter().find_map(|run| {
        let tasks = kept.iter().filter(|task| task.run == run.id).take(SEARCHED_TASKS_MAX);
        let words: Vec<String> = tasks.flat_map(|task| command_words(task)).collect();
        let programs = find_programs(words.iter().map(String::as_str), search_path.as_deref());
        programs
            .into_iter()
            .find(|program| is_tasks_own(program) && has_changed_since(program, run.created))
    })
}

fn has_changed_since(file: &Path, time: Timestamp) -> bool {
    // The timestamp is rounded down.
    let time = UNIX_EPOCH + Duration::from_millis(time.plus_ms(1).0);
    file.metadata().and_then(|file| file.modified()).is_ok_and(|modified| modified > time)
}

/// Whether the job of an `--after` has got a run with tasks since this time.
async fn has_run_since(
    client: &Client,
    stage: &AfterSpec,
    time: Timestamp,
) -> anyhow::Result<bool> {
    let runs = match &stage.task {
        Some(task) => vec![latest_runs::find_latest_run(client, &stage.id, task).await?],
        None => {
            let retries = latest_runs::fetch(client, &stage.id).await?.retries;
            [vec![stage.id.clone()], retries].concat()
        }
    };

    for run in runs.iter().rev() {
        let path = format!("/jobs/{}", encode_segment(run));
        let job: BatchJob = client.fetch(&path).await?;
        let created = job.creation_time.as_deref().and_then(Timestamp::parse);
        if created.context("the cluster did not say when the job was created")? <= time {
            break;
        }

        let counts: JobTaskCounts = client.fetch(&format!("{path}/taskcounts")).await?;
        let counts = counts.task_counts.context("the cluster did not count the job's tasks")?;
        if counts.active + counts.running + counts.succeeded + counts.failed > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}
