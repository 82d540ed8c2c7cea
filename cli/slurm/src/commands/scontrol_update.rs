//! `scontrol update JobId=N NAME=VALUE…`: changes a job that waits or runs. With `NodeName=` it
//! drains or resumes hosts.

use crate::commands::squeue::{fetch_jobs, includes_task};
use crate::formats::job_rows::{JobRow, RowScope};
use crate::formats::job_states::SlurmState;
use crate::invocation::EarlyExit;
use crate::{array_elements, partitions};
use lote_api::job_control::change_resources::{GpuRequest, NeedsChange, TaskNeeds};
use lote_api::job_control::slurm_options::SlurmOptionChange;
use lote_api::job_status::job_filter::JobQuery;
use lote_api::routes;
use lote_client::{Client, azure_routes, jobs};
use lote_jobs::submit::options::slurm::dependency;
use lote_jobs::submit::options::slurm::dependency::{JobNaming, parse_job_and_index};
use lote_jobs::submit::options::slurm::rare_options;
use lote_jobs::submit::options::slurm::rare_options::PRIORITY_BASE;
use lote_jobs::submit::options::slurm::{hosts, timestamps};
use lote_shared::clock;
use lote_terminal::errln;
use lote_types::model::{HostChoice, JobState, Resources, TaskResources, Timestamp};
use lote_types::parse::MemorySize;
use lote_types::parse::duration::slurm_seconds;
use lote_types::spec::StartChange;
use serde_json::json;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 200;
/// How long a job is kept from starting while it moves to another pool.
const PAUSE_MS: u64 = 60_000;

/// The manual's text about the fields that can be changed.
pub const UPDATABLE_FIELDS: &str = "TimeLimit, Priority, Partition, Dependency, StartTime, \
                                    ArrayTaskThrottle, Features, ReqNodeList, ExcNodeList, \
                                    Comment, Account, QOS, JobName, Nice, Requeue; for a job that \
                                    has not started, also MinMemoryNode, MinMemoryCPU, \
                                    MinCPUsNode, NumCPUs, CPUsPerTask, Gres";

/// One requested change to a job.
#[derive(Debug, Clone, PartialEq, Eq)]
enum JobUpdate {
    TimeLimit(Option<u64>),
    Priority(i64),
    Partition(String),
    Start(StartChange),
    MaxParallel(i64),
    Features(String),
    Hosts(String),
    ExcludedHosts(String),
    SlurmOption(SlurmOptionChange),
    /// The cores of the whole job.
    Cpus(u32),
    /// Seconds to add to the time limit; may be negative.
    TimeLimitDelta(i64),
}

fn parse_update(name: &str, value: &str, now: u64) -> Result<JobUpdate, String> {
    let invalid = || format!("Invalid {name} specification: {value}");
    let count = || value.parse::<u32>().ok().filter(|count| *count > 0).ok_or_else(invalid);
    let text = || Some(value.to_owned()).filter(|text| !text.is_empty());

    Ok(match name.to_lowercase().as_str() {
        "timelimit+" => {
            JobUpdate::TimeLimitDelta(slurm_seconds(value).ok_or_else(invalid)?.cast_signed())
        }
        "timelimit-" => {
            JobUpdate::TimeLimitDelta(-slurm_seconds(value).ok_or_else(invalid)?.cast_signed())
        }
        "timelimit" if value.starts_with(['+', '-']) => {
            return parse_update(&format!("{name}{}", &value[..1]), &value[1..], now);
        }
        "timelimit" => JobUpdate::TimeLimit(
            Some(slurm_seconds(value).ok_or_else(invalid)?).filter(|limit| *limit > 0),
        ),
        "priority" => match value.parse::<i64>() {
            Ok(priority @ 1..=2_000) => JobUpdate::Priority(priority - PRIORITY_BASE),
            Ok(0) => {
                return Err("Priority=0 is not supported; use `scontrol hold` to keep a job from \
                            starting"
                    .to_owned());
            }
            _ => {
                return Err(format!(
                    "{}; it must be from 1 to 2000, and the default is 1000",
                    invalid()
                ));
            }
        },
        "partition" => JobUpdate::Partition(value.to_owned()),
        "dependency" => {
            let (jobs, any) = dependency::parse(value, JobNaming::Numbers)
                .map_err(|reason| format!("Job dependency problem: {reason}"))?;
            JobUpdate::Start(StartChange::After { jobs, any })
        }
        "starttime" | "eligibletime" => {
            let at = timestamps::parse_future(value, now).ok_or_else(invalid)?;
            JobUpdate::Start(StartChange::NotBefore((at > now).then_some(Timestamp(at))))
        }
        "arraytaskthrottle" => {
            let limit =
                value.parse::<i64>().ok().filter(|limit| (0..=i32::MAX.into()).contains(limit));
            JobUpdate::MaxParallel(
                limit.ok_or_else(invalid).map(|limit| if limit == 0 { -1 } else { limit })?,
            )
        }
        "features" => JobUpdate::Features(value.to_owned()),
        "reqnodelist" | "nodelist" => JobUpdate::Hosts(value.to_owned()),
        "excnodelist" => JobUpdate::ExcludedHosts(value.to_owned()),
        "comment" => JobUpdate::SlurmOption(SlurmOptionChange::Comment(text())),
        "account" => JobUpdate::SlurmOption(SlurmOptionChange::Account(text())),
        "qos" => JobUpdate::SlurmOption(SlurmOptionChange::Qos(text())),
        "jobname" | "name" => JobUpdate::SlurmOption(SlurmOptionChange::Name(value.to_owned())),
        "requeue" => match value {
            "0" | "1" => JobUpdate::SlurmOption(SlurmOptionChange::Requeue(value == "1")),
            _ => return Err(format!("{}; it must be 0 or 1", invalid())),
        },
        "nice" => JobUpdate::SlurmOption(SlurmOptionChange::Nice(rare_options::parse_nice(value)?)),
        "minmemorynode" => JobUpdate::SlurmOption(SlurmOptionChange::MemoryPerNode(
            value.parse::<MemorySize>()?.mib(),
        )),
        "minmemorycpu" => JobUpdate::SlurmOption(SlurmOptionChange::MemoryPerCpu(
            value.parse::<MemorySize>()?.mib(),
        )),
        "mincpusnode" => JobUpdate::SlurmOption(SlurmOptionChange::CpusPerNode(count()?)),
        "cpuspertask" => JobUpdate::SlurmOption(SlurmOptionChange::CpusPerTask(count()?)),
        "gres" | "trespernode" => {
            JobUpdate::SlurmOption(SlurmOptionChange::Gpus(parse_gpus(value).ok_or_else(invalid)?))
        }
        "numcpus" => JobUpdate::Cpus(count()?),
        "partitionname" => {
            return Err("scontrol cannot change partitions; use `lote pool`".to_owned());
        }
        _ => {
            return Err(format!(
                "{name} cannot be changed; cancel the job and submit it again. These fields can be \
                 changed: {UPDATABLE_FIELDS}"
            ));
        }
    })
}

/// Parses `gpu`, `gpu:2`, `gpu:a100` or `gres/gpu:a100:2`. An empty value asks for no GPU.
fn parse_gpus(value: &str) -> Option<GpuRequest> {
    match value.trim_start_matches("gres/").trim_start_matches("gres:") {
        "" | "none" => Some(GpuRequest::default()),
        "gpu" => Some(GpuRequest { count: 1, of_type: None }),
        other => {
            let request = other.strip_prefix("gpu:").filter(|request| !request.contains(','))?;
            request.parse().or_else(|_| format!("{request}:1").parse()).ok()
        }
    }
}

/// A change with the name of its field, as the user wrote it.
type NamedUpdate<'a> = (&'a str, JobUpdate);

/// Parses the job's id and the requested changes.
fn parse_arguments<'a>(
    arguments: &[&'a str],
    now: u64,
) -> Result<(String, Vec<NamedUpdate<'a>>), String> {
    let mut job = None;
    let mut changes = Vec::new();
    let mut arguments = arguments.iter();

    while let Some(word) = arguments.next() {
        let (name, value) = match word.split_once('=') {
            Some(pair) => pair,
            None => {
                (*word, arguments.next().copied().ok_or_else(|| format!("Invalid input: {word}"))?)
            }
        };
        if ["jobid", "job"].contains(&name.to_lowercase().as_str()) {
            job = Some(value.to_owned());
        } else {
            changes.push((name, parse_update(name, value, now)?));
        }
    }

    let job = job.ok_or("No job specified; usage: scontrol update JobId=N NAME=VALUE")?;
    if changes.is_empty() { Err("No changes specified".to_owned()) } else { Ok((job, changes)) }
}

fn failure(reason: impl std::fmt::Display) -> EarlyExit {
    EarlyExit::Failed(format!("scontrol: error: {reason}"))
}

/// Drains or resumes hosts, as in `NodeName=n[1-2] State=DRAIN Reason=fans`.
async fn update_nodes(arguments: &[&str]) -> Result<(), EarlyExit> {
    let mut list = "";
    let mut state = String::new();
    let mut reason = None;
    for word in arguments {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name.to_lowercase().as_str() {
            "node" | "nodename" => list = value,
            "state" => state = value.to_uppercase(),
            "reason" => reason = Some(value),
            _ => {
                return Err(failure(format!(
                    "a node's {name} cannot be changed; only State and Reason can be updated"
                )));
            }
        }
    }

    let reason = match state.as_str() {
        "DRAIN" => {
            Some(reason.ok_or_else(|| failure("You must specify a reason when draining a node"))?)
        }
        "RESUME" | "UNDRAIN" | "IDLE" => None,
        _ => return Err(failure(format!("State={state} is not supported; use DRAIN or RESUME"))),
    };

    let hosts = crate::hostlist::expand(list).filter(|hosts| !hosts.is_empty());
    for host in hosts.ok_or_else(|| failure(format!("Invalid node name specified: {list}")))? {
        lote_client::find_members::set_drain(&host, reason)
            .await
            .map_err(|error| failure(crate::invocation::format_error(&error)))?;
    }
    Ok(())
}

pub async fn update(client: &Client, arguments: &[&str]) -> Result<(), EarlyExit> {
    if arguments.iter().any(|word| {
        ["node=", "nodename="].iter().any(|prefix| word.to_lowercase().starts_with(prefix))
    }) {
        return update_nodes(arguments).await;
    }

    let (job_id, changes) = parse_arguments(arguments, clock::wall().0).map_err(failure)?;
    let (names, mut changes): (Vec<&str>, Vec<JobUpdate>) = changes.into_iter().unzip();
    let unknown = || EarlyExit::Failed(format!("Invalid job id specified for job {job_id}"));
    let (job, index) =
        array_elements::resolve_one(client, parse_job_and_index(&job_id).ok_or_else(unknown)?)
            .await?;

    let mut rows = fetch_jobs(client, JobQuery::numbers([job])).await?.into_rows(true);
    rows.retain(|row| index.as_ref().is_none_or(|index| includes_task(row, index)));
    let first = rows.first().ok_or_else(unknown)?;

    if rows.iter().all(|row| !row.state.is_open()) {
        return Err(EarlyExit::Failed(format!("Job has already finished for job {job_id}")));
    }

    if index.is_some()
        && changes
            .iter()
            .any(|change| !matches!(change, JobUpdate::TimeLimit(_) | JobUpdate::TimeLimitDelta(_)))
    {
        return Err(failure(format!(
            "only TimeLimit can be changed for a single task of an array; to change the whole job, \
             use scontrol update JobId={job}"
        )));
    }

    for change in &mut changes {
        if let JobUpdate::Cpus(total) = *change {
            *change = JobUpdate::SlurmOption(SlurmOptionChange::CpusPerNode(
                total.div_ceil(first.job.slurm_options.nodes.max(1)),
            ));
        }
    }

    if first.state == SlurmState::Pending {
        check_size(client, first, &changes).await?;
    }

    let tasks = index.is_some().then(|| rows.iter().map(task_id).collect::<Vec<_>>());
    let apply_time_limit = |limit| set_time_limit(client, &first.job.id, tasks.clone(), limit);
    let mut hosts = first.job.hosts.clone().unwrap_or_default();

    for (applied, change) in changes.into_iter().enumerate() {
        let result = match change {
            JobUpdate::TimeLimit(limit) => apply_time_limit(limit).await,
            JobUpdate::TimeLimitDelta(delta) => match first
                .limit_s()
                .and_then(|limit| limit.checked_add_signed(delta))
                .filter(|limit| *limit > 0)
            {
                None => Err(failure(
                    "the job has no time limit to adjust, or the new limit would be zero or less; \
                     specify an absolute TimeLimit",
                )),
                limit => apply_time_limit(limit).await,
            },

            change => apply_to_job(client, &rows, change, &mut hosts).await,
        };
        if result.is_err() && applied > 0 {
            errln!("scontrol: changed only {}", names[..applied].join(", "));
        }
        result.map_err(|early_exit| match early_exit {
            EarlyExit::Failed(reason) => EarlyExit::Failed(format!("{reason} for job {job_id}")),
            early_exit => early_exit,
        })?;
    }
    Ok(())
}

/// Refuses a new size that `sbatch` would refuse.
async fn check_size(
    client: &Client,
    JobRow { job, .. }: &JobRow,
    changes: &[JobUpdate],
) -> Result<(), EarlyExit> {
    let resources = Resources { cores: job.cores, memory_mib: job.memory_mib, gpus: job.gpus };
    let mut demand = TaskResources {
        resources,
        ranks: job.ranks,
        is_preemptible: job.is_preemptible,
        ..TaskResources::default()
    };
    let mut slurm_options = job.slurm_options.clone();
    let mut pool = &job.pool;
    let mut is_resized = false;

    for change in changes {
        match change {
            JobUpdate::SlurmOption(option_change) => {
                is_resized |= option_change.resize(&mut slurm_options, &mut demand)
            }
            JobUpdate::Partition(other) => pool = other,
            _ => {}
        }
    }
    if !is_resized {
        return Ok(());
    }

    let partitions = partitions::fetch(client).await?;
    if let Some(reason) = partitions::find_shortfall(
        &partitions,
        Some(pool),
        job.hosts.as_ref(),
        &demand,
        slurm_options.nodes,
    ) {
        return Err(failure(format!("Requested node configuration is not available: {reason}")));
    }

    if partitions::borrows(&partitions, Some(pool), &demand) {
        return Ok(());
    }
    match partitions::find_exceeded_limit(&partitions.each, &demand.resources, slurm_options.nodes)
    {
        Some(reason) => Err(failure(format!("Job violates accounting/QOS policy: {reason}"))),
        None => Ok(()),
    }
}

fn task_id(row: &JobRow) -> String {
    match row.part {
        RowScope::ArrayTask(index) => index.to_string(),
        _ if row.task.id.is_empty() => "1".to_owned(),
        _ => row.task.id.clone(),
    }
}

async fn set_time_limit(
    client: &Client,
    job: &str,
    tasks: Option<Vec<String>>,
    limit: Option<u64>,
) -> Result<(), EarlyExit> {
    let needs = TaskNeeds { time_limit_s: Some(limit.unwrap_or(0)), ..TaskNeeds::default() };
    // In Slurm, a limit that has passed ends the job.
    let change = NeedsChange { needs, tasks, may_end_tasks: true };
    for warning in jobs::change_resources(client, job, &change).await?.warnings {
        errln!("scontrol: warning: {}", lote_terminal::output::one_line(&warning));
    }
    Ok(())
}

async fn apply_to_job(
    client: &Client,
    rows: &[JobRow],
    change: JobUpdate,
    hosts: &mut HostChoice,
) -> Result<(), EarlyExit> {
    let job = &rows[0].job;
    let parse_hosts = |constraint: Option<&str>, names: Option<&str>, except: Option<&str>| {
        hosts::parse(constraint, names, except).map(Option::unwrap_or_default).map_err(failure)
    };

    let body = match change {
        JobUpdate::TimeLimit(_) | JobUpdate::TimeLimitDelta(_) | JobUpdate::Cpus(_) => {
            return Ok(());
        }
        JobUpdate::Priority(priority) => json!({ "priority": priority }),
        JobUpdate::MaxParallel(limit) => json!({ "maxParallelTasks": limit }),
        JobUpdate::Partition(pool) => return move_to_pool(client, rows, &pool).await,
        JobUpdate::Start(mut change) => {
            check_any_pending(rows)?;
            if let StartChange::After { jobs, .. } = &mut change {
                array_elements::resolve_dependencies(client, jobs).await?;
            }
            return jobs::start_conditions::change(client, &job.id, &change)
                .await
                .map(drop)
                .map_err(EarlyExit::from);
        }
        JobUpdate::Features(text) => {
            hosts.labels = parse_hosts(Some(&text), None, None)?.labels;
            json!({ "hosts": hosts })
        }
        JobUpdate::Hosts(text) => {
            hosts.names = parse_hosts(None, Some(&text), None)?.names;
            json!({ "hosts": hosts })
        }
        JobUpdate::ExcludedHosts(text) => {
            hosts.except = parse_hosts(None, None, Some(&text))?.except;
            json!({ "hosts": hosts })
        }
        JobUpdate::SlurmOption(option_change) => {
            let request = routes::SET_SLURM_OPTION
                .at([&job.id])
                .body(&option_change)
                .map_err(anyhow::Error::new)?;
            return client.call(request).await.map(drop).map_err(EarlyExit::from);
        }
    };

    patch_job(client, &job.id, &body).await.map_err(EarlyExit::from)
}

async fn patch_job(client: &Client, job: &str, patch: &serde_json::Value) -> anyhow::Result<()> {
    client.call(azure_routes::PATCH_RUN.at([job]).body(patch)?).await.map(drop)
}

fn not_pending() -> EarlyExit {
    EarlyExit::Failed("Job is no longer pending execution".to_owned())
}

/// Fails unless a task is pending, because a begin time and dependencies affect only pending tasks.
fn check_any_pending(rows: &[JobRow]) -> Result<(), EarlyExit> {
    if rows.iter().any(|row| row.state == SlurmState::Pending) {
        Ok(())
    } else {
        Err(not_pending())
    }
}

/// Moves a job to another pool, if none of its tasks has started. Only a disabled job can move.
async fn move_to_pool(client: &Client, rows: &[JobRow], pool: &str) -> Result<(), EarlyExit> {
    if rows.iter().any(|row| row.task.started.is_some()) {
        return Err(not_pending());
    }

    let job = &rows[0].job;
    // Pause the job with a begin time, which leaves its hold and dependencies unchanged and expires
    // if this command is interrupted.
    let pauses = !job.start.blocks_job();
    if pauses {
        jobs::start_conditions::change(
            client,
            &job.id,
            &StartChange::NotBefore(Some(clock::wall().plus_ms(PAUSE_MS))),
        )
        .await?;
    }

    let result = async {
        for _ in 0..POLLS_MAX {
            let view = jobs::views::job(client, &job.id).await?;
            if view.first_run().is_some_and(|run| run.state == JobState::Disabled) {
                let patch = json!({ "poolInfo": { "poolId": pool } });
                return patch_job(client, &job.id, &patch).await.map_err(EarlyExit::from);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(not_pending())
    };

    let result = result.await;
    if pauses {
        jobs::start_conditions::change(client, &job.id, &StartChange::NotBefore(None)).await?;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_read_as_people_write_them() {
        let now = 1_798_000_000_000;
        let arguments = [
            "jobid",
            "12",
            "TimeLimit=1:00:00",
            "priority=1001",
            "ArrayTaskThrottle=0",
            "StartTime=now+60",
        ];
        let expected = vec![
            ("TimeLimit", JobUpdate::TimeLimit(Some(3_600))),
            ("priority", JobUpdate::Priority(1)),
            ("ArrayTaskThrottle", JobUpdate::MaxParallel(-1)),
            ("StartTime", JobUpdate::Start(StartChange::NotBefore(Some(Timestamp(now + 60_000))))),
        ];
        assert_eq!(parse_arguments(&arguments, now), Ok(("12".to_owned(), expected)));
        for (arguments, reason) in [
            (&["JobId=1"][..], "No changes"),
            (&["TimeLimit=5"], "No job specified"),
            (&["JobId=1", "NumNodes=2"], "NumNodes cannot be changed"),
            (&["JobId=1", "Priority=9999"], "1 to 2000"),
            (&["JobId=1", "TimeLimit=soon"], "Invalid TimeLimit"),
            (&["JobId=1", "x"], "Invalid input: x"),
        ] {
            assert!(parse_arguments(arguments, now).unwrap_err().contains(reason), "{arguments:?}");
        }
    }
}
