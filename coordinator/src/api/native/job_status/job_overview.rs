//! The overview in a job's view: its name, command, machines and run time, for the queue,
//! `lote job show` and the console.

use crate::api::batch::{BatchApi, BatchCaller};
use crate::api::error::{Code, Error};
use crate::api::native::cluster::status::StatusSources;
use crate::api::native::job_status::{inspect, job_views};
use crate::api::native::task_details::resource_usage::has_marked_task;
use crate::api::retries;
use crate::clock;
use crate::engine::Engine;
use lote_api::job_status::job_overview::{AwaitedMachine, JobOverview, SilentMachine};
use lote_api::wording;
use lote_core::state::{Cluster, HostRecord, HostState, JobRecord, LatestRun, TaskRecord};
use lote_sweeps::quoting;
use lote_types::model::{
    EndCause, FailureInfo, JobKey, TaskKey, TaskState, Timestamp, WAITED_FOR_STORAGE_PROPERTY,
};
use lote_types::protocol::disk_health::DiskState;
use lote_types::protocol::session::lost_after_ms;
use lote_types::spec::{FailureLimit, TaskSpec};
use std::collections::BTreeSet;

/// Maximum length of a command, in characters.
const COMMAND_CHARS_MAX: usize = 2_000;
/// What Slurm shows as the command of a job without a script file, as with `sbatch --wrap`.
const NO_SCRIPT_FILE: &str = "(null)";
/// A run's start is taken from this many of its first tasks, so that a large job costs no more than
/// a small one.
const FIRST_TASKS_MAX: usize = 16;
/// Maximum number of tasks on nodes, or of failed tasks, that are examined.
const EXAMINED_MAX: usize = 1_000;

/// Like [`with_silent_machine`], and also looks for the delays that cost too much for a list.
pub(super) fn with_delays(
    api: &BatchApi,
    sources: &StatusSources,
    caller: &BatchCaller,
    key: JobKey,
) -> Result<JobOverview, Error> {
    let waits_for_storage = has_marked_task(&api.engine, key, WAITED_FOR_STORAGE_PROPERTY, 0)?;
    let stalled_machine = api.engine.read(|cluster| stalled_machine(cluster, sources, key));
    Ok(JobOverview { waits_for_storage, stalled_machine, ..with_silent_machine(api, caller, key)? })
}

/// Like [`job_overview`], and also names a machine of the job that has stopped responding.
pub fn with_silent_machine(
    api: &BatchApi,
    caller: &BatchCaller,
    key: JobKey,
) -> Result<JobOverview, Error> {
    let silent_machine =
        api.engine.read(|cluster| silent_machine(cluster, key, api.lease_ms, clock::wall()));
    Ok(JobOverview { silent_machine, ..job_overview(&api.engine, caller, key)? })
}

/// Describes a job as far as the caller may see it. Reads one task's spec from disk.
pub fn job_overview(
    engine: &Engine,
    caller: &BatchCaller,
    key: JobKey,
) -> Result<JobOverview, Error> {
    let (mut overview, readable_task) = engine.read(|cluster| {
        let job = cluster.job(key).ok_or(Code::JobNotFound)?;
        let mut overview = public_overview(cluster, job, clock::wall());
        overview.name =
            chosen_name(job_views::visible_name(cluster, caller, job)).map(str::to_owned);
        if !caller.may_read(cluster, job.id.as_str()) {
            return Ok::<_, Error>((overview, None));
        }

        if let Some(task) = last_failed(cluster, job) {
            overview.exit_code = task.exit_code;
            overview.last_error = last_error(cluster, job, task);
        }

        // `--resume` may have corrected the command.
        let parts = retries::parts(cluster, key).rev();
        let mut readable = parts.filter(|part| caller.may_read(cluster, part.id.as_str()));
        let task = readable.find_map(|part| first_tasks(cluster, part.key).next());
        Ok((overview, task.map(|task| task.key)))
    })?;

    if let Some(task) = readable_task
        && let Some(spec) = engine.task_spec(caller.account, task)?
    {
        overview.command = Some(command_text(&spec));
        overview.command_template = spec.command_template.as_deref().map(template_text);
        overview.folder = spec.process.and_then(|process| process.folder);
    }

    Ok(overview)
}

/// The commands of a job's first `limit` tasks, if the caller may read them. Reads their specs from
/// disk.
pub fn task_commands(
    engine: &Engine,
    caller: &BatchCaller,
    key: JobKey,
    limit: usize,
) -> Result<Vec<String>, Error> {
    let tasks: Vec<TaskKey> = engine.read(|cluster| {
        let parts = retries::parts(cluster, key);
        let readable = parts.filter(|part| caller.may_read(cluster, part.id.as_str()));
        let tasks = readable.flat_map(|part| cluster.tasks_of(part.key, None));
        tasks.map(|task| task.key).take(limit).collect()
    });

    let mut commands = Vec::new();
    for task in tasks {
        commands.extend(engine.task_spec(caller.account, task)?.as_ref().map(command_text));
    }
    Ok(commands)
}

/// The job's name or id; `None` for an id such as `job-9fe937c9`, which tells a person nothing.
pub fn chosen_name(name: &str) -> Option<&str> {
    let is_random =
        |digits: &str| digits.len() == 8 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if name.strip_prefix("job-").is_some_and(is_random) { None } else { Some(name) }
}

fn command_text(spec: &TaskSpec) -> String {
    let options = spec.process.as_ref().and_then(|process| process.slurm.as_ref());
    let full_command = options
        .map(|options| &options.command)
        .filter(|text| !text.is_empty())
        .unwrap_or(&spec.command_line);

    match full_command.strip_prefix(NO_SCRIPT_FILE) {
        None => cut_command(full_command),
        Some("") => {
            cut_command(&script_commands(spec).unwrap_or_else(|| spec.command_line.clone()))
        }
        Some(_) => cut_command(&spec.command_line),
    }
}

/// The task's script without its comments, which leaves the command of `sbatch --wrap`.
fn script_commands(spec: &TaskSpec) -> Option<String> {
    let lines = spec.process.as_ref()?.text.as_ref()?.lines().map(str::trim);
    let commands: Vec<&str> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    (!commands.is_empty()).then(|| commands.join("\n"))
}

fn template_text(template: &str) -> String {
    cut_command(quoting::without_arguments(template).as_deref().unwrap_or(template))
}

fn cut_command(command: &str) -> String {
    match command.char_indices().nth(COMMAND_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &command[..end]),
        None => command.to_owned(),
    }
}

fn public_overview(cluster: &Cluster, job: &JobRecord, now: Timestamp) -> JobOverview {
    let run = cluster.current_run(job);
    let has_reached_max_failures = cluster.with_retries(job).terminate_reason.as_deref()
        == Some(FailureLimit::TERMINATE_REASON);
    let mut overview = JobOverview {
        resources: run.spec.request.as_ref().map(|request| request.resources).unwrap_or_default(),
        time_limit_ms: time_limit_ms(cluster, job),
        deadline_in_ms: run.deadline().map(|deadline| deadline.since_ms(now)),
        machines: machine_names(cluster, run),
        max_failures: run.spec.failure_limit.map(|limit| limit.max.get()),
        has_reached_max_failures,
        ..JobOverview::default()
    };

    match only_task(cluster, job) {
        None => {
            overview.run_ms = cluster
                .runs(job.key)
                .filter_map(|run| run_ms(cluster, run, now))
                .reduce(u64::saturating_add)
        }
        Some(task) if task.state() == TaskState::Completed => {
            overview.run_ms = task.ended.zip(task.started).map(|(end, start)| end.since_ms(start));
            overview.exit_code = task.exit_code;
        }
        Some(task) => {
            overview.run_ms = task.running_since().map(|start| now.since_ms(start));
            overview.time_left_ms = overview.run_ms.and_then(|run_ms| {
                let until_limit = overview.time_limit_ms.map(|limit| limit.saturating_sub(run_ms));
                until_limit.into_iter().chain(overview.deadline_in_ms).min()
            });
        }
    }

    overview
}

/// The latest run of the job's task, if it has exactly one.
pub fn only_task<'a>(cluster: &'a Cluster, job: &JobRecord) -> Option<&'a TaskRecord> {
    let counts = cluster.latest_counts(job);
    if counts.active + counts.running + counts.completed() != 1 {
        return None;
    }
    cluster.latest_tasks(job.key, None).next()
}

/// The time limit of a job's tasks. An open task is asked first, because a change of the limit
/// leaves out the ended ones.
pub fn time_limit_ms(cluster: &Cluster, job: &JobRecord) -> Option<u64> {
    let run = cluster.current_run(job).key;
    let mut open = cluster
        .tasks_on_nodes(run, TaskKey::default())
        .chain(cluster.tasks_ready(run, Default::default()));
    let task = open.next().or_else(|| cluster.task(cluster.first_task(run)?))?;
    task.constraints.max_wall_clock.as_limit_ms()
}

fn first_tasks(cluster: &Cluster, run: JobKey) -> impl Iterator<Item = &TaskRecord> {
    cluster.tasks_of(run, None).take(FIRST_TASKS_MAX)
}

fn running_tasks(cluster: &Cluster, run: JobKey) -> impl Iterator<Item = &TaskRecord> {
    let on_nodes = cluster.tasks_on_nodes(run, TaskKey::default()).take(EXAMINED_MAX);
    on_nodes.filter(|task| task.state() == TaskState::Running)
}

fn run_ms(cluster: &Cluster, run: &JobRecord, now: Timestamp) -> Option<u64> {
    let tasks = first_tasks(cluster, run.key).chain(running_tasks(cluster, run.key));
    let start = tasks.filter_map(|task| task.started).min()?;

    // A job of Azure's interface can stay open long after its last task.
    let is_busy = run.counts.active + run.counts.running > 0;
    Some(run.ended.or(is_busy.then_some(now))?.since_ms(start))
}

fn machine_names(cluster: &Cluster, run: &JobRecord) -> Vec<String> {
    let mut tasks: Vec<&TaskRecord> = running_tasks(cluster, run.key).collect();
    if tasks.is_empty() && cluster.task_count(run.key) <= FIRST_TASKS_MAX {
        tasks.extend(
            first_tasks(cluster, run.key)
                .filter(|task| task.started.is_some() && task.state() == TaskState::Completed),
        );
    }

    let mut nodes = BTreeSet::new();
    for task in tasks {
        nodes.extend(task.last_node);
        nodes.extend(cluster.subtasks_of(task.key).map(|subtask| subtask.node));
    }

    let names = nodes.into_iter().map(|node| wording::node(&inspect::machine_name(cluster, node)));
    names.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The copies on silent machines that the job or its retries wait for.
pub(in crate::api::native) fn awaited_copies_of(
    cluster: &Cluster,
    job: JobKey,
) -> impl Iterator<Item = (&HostRecord, LatestRun)> {
    let runs: Vec<JobKey> = cluster.runs(job).map(|run| run.key).collect();
    cluster.awaited_copies().filter(move |(_, copy)| runs.contains(&copy.job))
}

/// Only the leader knows when it last heard from a machine. Every coordinator answers this, so the
/// times count from when the silence was recorded, which is up to half a lease later.
pub(in crate::api::native) fn silent_machine(
    cluster: &Cluster,
    job: JobKey,
    configured_lease_ms: u64,
    now: Timestamp,
) -> Option<SilentMachine> {
    if let Some((host, _)) = awaited_copies_of(cluster, job).min_by_key(|(host, _)| host.changed) {
        let before_loss_ms =
            cluster.wait_for_host_ms(host.key).filter(|_| host.state == HostState::Lost);
        let worker = cluster.unique_member_name(&host.peer);
        return Some(SilentMachine {
            name: host.name.clone(),
            silent_ms: now.since_ms(host.changed).saturating_add(before_loss_ms.unwrap_or(0)),
            restarts_tasks: true,
            awaited: Some(AwaitedMachine { job: job.0, worker }),
            ..SilentMachine::default()
        });
    }

    let run = cluster.current_run(cluster.job(job)?);
    // A task whose start has not been reported waits for its machine too.
    let tasks = cluster.tasks_on_nodes(run.key, TaskKey::default()).take(EXAMINED_MAX);
    let placed = tasks.flat_map(|task| {
        let other_nodes = cluster.subtasks_of(task.key).map(|subtask| subtask.node);
        task.last_node.into_iter().chain(other_nodes).map(|node| (task.key, node))
    });
    let (task, node, host) = placed
        .filter_map(|(task, node)| Some((task, node, cluster.host(cluster.node(node)?.host)?)))
        .filter(|(.., host)| host.state == HostState::Unknown)
        .min_by_key(|(.., host)| host.changed)?;

    let mut wait_ms = lost_after_ms(cluster.lease_terms(configured_lease_ms).longest_ms);
    if cluster.outlives_lease(task, node) {
        wait_ms = wait_ms.max(cluster.wait_for_host_ms(host.key).unwrap_or(0));
    }

    let silent_ms = now.since_ms(host.changed);
    Some(SilentMachine {
        name: host.name.clone(),
        silent_ms,
        lost_in_ms: wait_ms.saturating_sub(silent_ms),
        restarts_tasks: !run.spec.faults.runs_once,
        awaited: None,
    })
}

/// The name of a machine whose disk hangs, and that has a task of the job.
fn stalled_machine(cluster: &Cluster, sources: &StatusSources, job: JobKey) -> Option<String> {
    let now = clock::monotonic();
    let is_stalled = |host: &&HostRecord| {
        let fault = sources.own.worker_disks().get(&host.peer, now);
        fault.is_some_and(|fault| fault.state == DiskState::Stalled)
    };

    let runs = cluster.runs(job);
    let tasks = runs.flat_map(|run| cluster.tasks_on_nodes(run.key, TaskKey::default()));
    let nodes = tasks.take(EXAMINED_MAX).filter_map(|task| cluster.node(task.held_by()?));
    let host = nodes.filter_map(|node| cluster.host(node.host)).find(is_stalled)?;
    Some(host.name.clone())
}

fn last_failed<'a>(cluster: &'a Cluster, job: &JobRecord) -> Option<&'a TaskRecord> {
    let is_cancelled = |task: &TaskRecord| {
        task.failure.as_deref().and_then(FailureInfo::end_cause) == Some(EndCause::Cancelled)
    };
    let failed = cluster.runs(job.key).rev().flat_map(|run| cluster.latest_failures(run.key, None));
    failed.take(EXAMINED_MAX).find(|task| !cluster.is_superseded(task) && !is_cancelled(task))
}

/// The last output of a task that exited with an error, and otherwise the reason why it failed.
fn last_error(cluster: &Cluster, job: &JobRecord, task: &TaskRecord) -> Option<String> {
    let failure = task.failure.as_deref()?;
    if failure.end_cause() == Some(EndCause::TimeLimit) {
        return Some("the task reached its time limit".to_owned());
    }
    if failure.code != "FailureExitCode" {
        return Some(failure.message.clone());
    }

    let number = cluster.failure_group_in(job.key, task)?;
    let (_, group, _) = cluster.failure_groups(job.key).find(|(other, ..)| *other == number)?;
    (group.line != failure.message).then(|| group.line.clone())
}
