//! Finds out whether the successful tasks that a resume keeps are stale. Without `lote:` paths
//! there are no fingerprints, so this rests on folders, variables and the programs' checksums.

use super::program_record::{ProgramRecord, SEARCHED_TASKS_MAX};
use super::{command_words, fetch_next_run};
use crate::submit::LocalJob;
use crate::submit::checks::file_warnings::is_from_submitter;
use crate::submit::local_digest::find_programs;
use crate::submit::local_job::command_source::CommandSource;
use crate::submit::options::start_conditions::AfterSpec;
use crate::submit::placement::destination::SubmitDestination;
use anyhow::{bail, ensure};
use lote_api::job_control::submission::warnings::find_variables;
use lote_api::job_control::submission::{NextRun, SuccessfulRun};
use lote_api::stored_jobs::array_variables;
use lote_api::task_details::task_views::{TaskPart, TaskQuery, TaskStatus, TaskView};
use lote_client::jobs::views;
use lote_client::reporting::api_error::format_error;
use lote_client::{BlobFingerprint, Client, error_status, text_encoding};
use lote_files::snapshot::python_environments::normalize;
use lote_reads::variables::may_count;
use lote_sweeps::templates::SweepTemplates;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::content::Md5Hasher;
use lote_types::model::Timestamp;
use lote_types::model::files::result_stamp::Digest;
use lote_types::spec::DependencyEvent;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use lote_types::spec::process::SCRIPT_FILE;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// A retry looks for changed scripts among this many tasks of its job.
const FETCHED_TASKS_MAX: usize = 1_000;

const ADVICE: &str = "to run all tasks again, choose another --id. `lote make` compares programs \
                      and stored inputs, and runs only the affected tasks again";

/// Refuses to keep tasks that had another folder or script, or another value of a variable that the
/// command names. Returns warnings about lesser doubts. `templates` are those of the job.
pub async fn check(
    client: &Client,
    job: &LocalJob,
    templates: &SweepTemplates,
    next_run: &NextRun,
    kept: &[&TaskView],
) -> anyhow::Result<Vec<String>> {
    let id = job.resumed_id().unwrap_or_default();
    if job.as_is.contains(&id.to_ascii_lowercase()) {
        return Ok(Vec::new());
    }

    let kept_runs: BTreeSet<&str> = kept.iter().map(|task| task.run.as_str()).collect();
    let runs: Vec<&SuccessfulRun> =
        next_run.successes.iter().filter(|run| kept_runs.contains(run.id.as_str())).collect();
    // Version 19 ran the same command line as a stored job, whose runs are not described.
    ensure!(
        !job.selects_in_place() || kept.is_empty() || !next_run.successes.is_empty(),
        "--resume would keep tasks that ran in scratch folders, and wrote nothing into your \
         folder; choose another --id"
    );
    let Some(started) = runs.iter().map(|run| run.started).min() else { return Ok(Vec::new()) };

    let folder = normalize(job.place.cwd.as_deref().unwrap_or(Path::new(".")));
    let is_tasks_own = |program: &Path| {
        if program.is_absolute() {
            // A container has the programs of its image.
            !job.tasks.has_image && is_sendable_folder(program)
        } else {
            folder == normalize(".".as_ref())
        }
    };
    let change = if let Some(other) = find_other_folder(&runs, &folder) {
        Some(format!("that ran in another folder, `{}`", one_line(other)))
    } else if let Some(program) = find_changed_program(client, &runs, kept, is_tasks_own).await? {
        Some(format!("that were submitted before `{}` was changed", program.display()))
    } else if has_other_script(client, job, &runs).await {
        Some("that ran another script".to_owned())
    } else if let Some(name) = find_changed_bound(job, &runs) {
        Some(format!("that had another value of ${name}"))
    } else {
        let variable = find_changed_variable(client, job, templates, &runs).await?;
        variable.map(|name| format!("that had another value of ${name}"))
    };
    if let Some(change) = change {
        bail!(
            "--resume would keep tasks {change}; add `--as-is {id}` to keep them, or choose \
             another --id to run all tasks again"
        );
    }

    let mut findings = Vec::new();
    // With `JOB:each`, a new task of that job concerns only one task of this one.
    for stage in job.after.iter().filter(|stage| stage.until != DependencyEvent::Each) {
        let id = &stage.id;
        match has_run_since(client, stage, started).await {
            Ok(false) => {}
            Ok(true) => findings.push(format!("that ran before the latest tasks of job `{id}`")),
            // The submission reports a job that does not exist.
            Err(error) if error_status(&error) == Some(404) => {}
            Err(error) => findings.push(format!(
                "that could not be compared with job `{id}` ({})",
                format_error(&error)
            )),
        }
    }

    Ok(findings.iter().map(|finding| format!("--resume keeps tasks {finding}; {ADVICE}")).collect())
}

/// The script that comes from standard input.
fn script_text(job: &LocalJob) -> Option<Vec<u8>> {
    let input = job.tasks.input.clone().filter(|_| job.tasks.source == CommandSource::Script);
    input.map(text_encoding::normalize_script)
}

async fn has_other_script(client: &Client, job: &LocalJob, runs: &[&SuccessfulRun]) -> bool {
    let Some(text) = script_text(job) else { return false };
    let mut hasher = Md5Hasher::default();
    hasher.update(&text);
    let content = BlobFingerprint { length: text.len() as u64, md5: hasher.finish() };

    for run in runs {
        let is_same = match (run.script, &run.sent) {
            (Some(digest), _) => digest == Digest::of([&text]),
            (None, Some(container)) => {
                let listing = client.blobs_from(container, SCRIPT_FILE).await.ok().flatten();
                listing.and_then(|files| files.get(SCRIPT_FILE)?.1) == Some(content)
            }
            (None, None) => false,
        };
        if !is_same {
            return true;
        }
    }
    false
}

/// Finds a bound of the array that the job's code names, and that has changed. Such code may divide
/// its work among the tasks by that bound.
fn find_changed_bound(job: &LocalJob, runs: &[&SuccessfulRun]) -> Option<&'static str> {
    let script = job.script.iter().map(|script| &script.text);
    let code = Vec::from_iter(job.tasks.command.iter().chain(script));
    let is_named_bound = |name: &str| {
        array_variables::BOUNDS.contains(&name)
            && !job.place.passes(name)
            && code.iter().any(|text| text.contains(name))
    };

    let today = array_variables::of(job.tasks.array.as_ref()?.ranges());
    let has_changed = |(name, value): &(&str, String)| {
        let mut earlier = runs.iter().filter_map(|run| run.variables.get(*name));
        is_named_bound(name) && earlier.any(|digest| *digest != Digest::of([value]))
    };
    today.into_iter().find(has_changed).map(|(name, _)| name)
}

async fn find_changed_variable(
    client: &Client,
    job: &LocalJob,
    templates: &SweepTemplates,
    runs: &[&SuccessfulRun],
) -> anyhow::Result<Option<String>> {
    let script = script_text(job).map(|text| String::from_utf8_lossy(&text).into_owned());
    let code = Vec::from_iter(templates.command.iter().cloned().chain(script)).join("\n");

    // The job's template of such a variable is not what a task gets.
    let is_per_task = |name: &str| {
        templates.variables.iter().any(|own| own.name == name && own.value.contains(['{', '$']))
    };
    let mut names = find_variables(&code);
    names.retain(|name| may_count(name) && is_from_submitter(name, &code) && !is_per_task(name));
    if names.is_empty() {
        return Ok(None);
    }

    let place = SubmitDestination::find(client, job, job.remote.choice(None)).await?.place;
    let today = place.environment(&client.secret())?;
    let has_changed = |name: &&str| {
        let value = today.get(*name).map(|value| Digest::of([value]));
        runs.iter().any(|run| run.variables.get(*name) != value.as_ref())
    };
    Ok(names.into_iter().find(has_changed).map(str::to_owned))
}

/// Warns before a retry if tasks of a plain job have succeeded in the current folder with an older
/// version of their script. The job's first tasks stand for all.
pub async fn warn_about_newer_script(client: &Client, job: &str) {
    match find_newer_script(client, job).await {
        Ok(None) => {}
        Ok(Some(program)) => note!(
            "warning: the retry keeps tasks that were submitted before `{}` was changed; to run \
             those again too, name them with --tasks. `lote make` compares programs, and runs the \
             affected tasks again",
            one_line(&program.to_string_lossy())
        ),
        // The cluster describes only the runs of a job that the caller could resume.
        Err(error) if matches!(error_status(&error), Some(400..500)) => {}
        Err(error) => note!(
            "warning: could not check whether the job's script has changed: {}",
            format_error(&error)
        ),
    }
}

async fn find_newer_script(client: &Client, job: &str) -> anyhow::Result<Option<PathBuf>> {
    let successes = fetch_next_run(client, job).await?.map(|run| run.successes).unwrap_or_default();
    let here = normalize(".".as_ref());
    let ran_here =
        |run: &&SuccessfulRun| run.folder.is_some() && find_other_folder(&[run], &here).is_none();
    let runs: Vec<&SuccessfulRun> = successes.iter().filter(ran_here).collect();
    if runs.is_empty() {
        return Ok(None);
    }

    let query = TaskQuery { limit: Some(FETCHED_TASKS_MAX), ..TaskQuery::all(TaskPart::Table) };
    let tasks = views::tasks(client, job, query).await?;
    let kept: Vec<&TaskView> =
        tasks.iter().filter(|task| task.status == TaskStatus::Done).collect();
    let is_tasks_own = |program: &Path| program.is_relative() || is_sendable_folder(program);
    find_changed_program(client, &runs, &kept, is_tasks_own).await
}

fn find_other_folder<'r>(runs: &[&'r SuccessfulRun], today: &Path) -> Option<&'r str> {
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| normalize(path));
    let mut folders = runs.iter().filter_map(|run| run.folder.as_deref());
    folders.find(|folder| resolve(Path::new(folder)) != resolve(today))
}

/// Finds a script or program of the kept tasks that has changed since their run. Other files that
/// a command names may be its outputs. A program without a recorded checksum is judged by its
/// time.
async fn find_changed_program(
    client: &Client,
    runs: &[&SuccessfulRun],
    kept: &[&TaskView],
    is_tasks_own: impl Fn(&Path) -> bool,
) -> anyhow::Result<Option<PathBuf>> {
    let search_path = std::env::var("PATH").ok();
    for run in runs {
        let tasks = kept.iter().filter(|task| task.run == run.id).take(SEARCHED_TASKS_MAX);
        let words: Vec<String> = tasks.flat_map(|task| command_words(task)).collect();
        let mut programs = find_programs(words.iter().map(String::as_str), search_path.as_deref());
        programs.retain(|program| is_tasks_own(program));
        if programs.is_empty() {
            continue;
        }

        let record = ProgramRecord::load(client, &run.id).await?;
        // A program that the submission did not find was made by the tasks, or by earlier jobs.
        let built = if record.is_from_here() { fetch_end(client, &run.id).await } else { None };
        let has_changed = |program: &PathBuf| {
            let is_newer = || has_changed_since(program, built.unwrap_or(run.created));
            record.differs(program).unwrap_or_else(is_newer)
        };
        if let Some(program) = programs.into_iter().find(has_changed) {
            return Ok(Some(program));
        }
    }
    Ok(None)
}

/// Returns the end time of a run, or the current time if it is still running.
async fn fetch_end(client: &Client, run: &str) -> Option<Timestamp> {
    match views::job(client, run).await.ok()?.first_run()?.ended {
        Some(end) => Some(Timestamp(end)),
        None => Some(Timestamp(UNIX_EPOCH.elapsed().ok()?.as_millis().try_into().ok()?)),
    }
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
    let mut runs = views::job(client, &stage.id).await?.runs;
    if let Some(task) = &stage.task {
        let latest = views::latest_run(client, &stage.id, task).await?;
        runs.retain(|run| run.id.eq_ignore_ascii_case(&latest));
    }
    Ok(runs.iter().any(|run| Timestamp(run.created) > time && run.counts.total() > 0))
}
