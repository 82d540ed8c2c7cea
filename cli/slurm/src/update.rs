//! `scontrol update JobId=N NAME=VALUE…`: changes a job that waits or runs. With `NodeName=` it
//! drains or resumes hosts.

use crate::call::End;
use crate::record::{Part, Row};
use crate::squeue::{ask, covers};
use crate::state::State;
use crate::{elements, machines};
use lote_api::filter::JobQuery;
use lote_api::labels::{self, Label};
use lote_api::needs::{GpuRequest, NeedsChange, TaskNeeds};
use lote_client::{Client, jobs, part};
use lote_jobs::submit::slurm::dependency::{self, JobNaming, job_and_index};
use lote_jobs::submit::slurm::rare::{self, PRIORITY_BASE};
use lote_jobs::submit::slurm::{hosts, moments};
use lote_shared::clock;
use lote_types::model::{Demand, HostChoice, Resources, Timestamp};
use lote_types::spec::StartChange;
use lote_types::typed::Memory;
use lote_types::typed::duration::slurm_seconds;
use serde_json::json;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOOKS_MAX: u32 = 200;
/// How long a job is kept from starting while it moves to another pool.
const PAUSE_MS: u64 = 60_000;

/// The manual's text about the fields that can be changed.
pub const MEMBERS: &str = "TimeLimit, Priority, Partition, Dependency, StartTime, \
                           ArrayTaskThrottle, Features, ReqNodeList, ExcNodeList, Comment, \
                           Account, QOS, JobName, Nice, Requeue; before the start also \
                           MinMemoryNode, MinMemoryCPU, MinCPUsNode, NumCPUs, CPUsPerTask, Gres";

/// One requested change to a job.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    TimeLimit(Option<u64>),
    Priority(i64),
    Partition(String),
    Start(StartChange),
    Parallel(i64),
    Features(String),
    Hosts(String),
    Except(String),
    Label(Label),
    /// The cores of the whole job.
    Cpus(u32),
    /// Seconds to add to the time limit; may be negative.
    MoreTime(i64),
}

fn read_change(name: &str, value: &str, now: u64) -> Result<Change, String> {
    let wrong = || format!("Invalid {name} specification: {value}");
    let count = || value.parse::<u32>().ok().filter(|count| *count > 0).ok_or_else(wrong);
    let text = || Some(value.to_owned()).filter(|text| !text.is_empty());

    Ok(match name.to_lowercase().as_str() {
        "timelimit+" => Change::MoreTime(slurm_seconds(value).ok_or_else(wrong)?.cast_signed()),
        "timelimit-" => Change::MoreTime(-slurm_seconds(value).ok_or_else(wrong)?.cast_signed()),
        "timelimit" if value.starts_with(['+', '-']) => {
            return read_change(&format!("{name}{}", &value[..1]), &value[1..], now);
        }
        "timelimit" => Change::TimeLimit(
            Some(slurm_seconds(value).ok_or_else(wrong)?).filter(|limit| *limit > 0),
        ),
        "priority" => match value.parse::<i64>() {
            Ok(priority @ 1..=2_000) => Change::Priority(priority - PRIORITY_BASE),
            Ok(0) => return Err("`scontrol hold` keeps a job from starting".to_owned()),
            _ => return Err(format!("{}; it is 1 to 2000, and usually 1000", wrong())),
        },
        "partition" => Change::Partition(value.to_owned()),
        "dependency" => {
            let (jobs, any) = dependency::parse(value, JobNaming::Numbers)
                .map_err(|why| format!("Job dependency problem: {why}"))?;
            Change::Start(StartChange::After { jobs, any })
        }
        "starttime" | "eligibletime" => {
            let at = moments::read_coming(value, now).ok_or_else(wrong)?;
            Change::Start(StartChange::NotBefore((at > now).then_some(Timestamp(at))))
        }
        "arraytaskthrottle" => {
            let most =
                value.parse::<i64>().ok().filter(|most| (0..=i32::MAX.into()).contains(most));
            Change::Parallel(most.ok_or_else(wrong).map(|most| if most == 0 { -1 } else { most })?)
        }
        "features" => Change::Features(value.to_owned()),
        "reqnodelist" | "nodelist" => Change::Hosts(value.to_owned()),
        "excnodelist" => Change::Except(value.to_owned()),
        "comment" => Change::Label(Label::Comment(text())),
        "account" => Change::Label(Label::Account(text())),
        "qos" => Change::Label(Label::Qos(text())),
        "jobname" | "name" => Change::Label(Label::Name(value.to_owned())),
        "requeue" => match value {
            "0" | "1" => Change::Label(Label::Requeue(value == "1")),
            _ => return Err(format!("{}; it is 0 or 1", wrong())),
        },
        "nice" => Change::Label(Label::Nice(rare::nice(value)?)),
        "minmemorynode" => Change::Label(Label::MemoryPerNode(value.parse::<Memory>()?.mib())),
        "minmemorycpu" => Change::Label(Label::MemoryPerCpu(value.parse::<Memory>()?.mib())),
        "mincpusnode" => Change::Label(Label::CpusPerNode(count()?)),
        "cpuspertask" => Change::Label(Label::CpusPerTask(count()?)),
        "gres" | "trespernode" => Change::Label(Label::Gpus(read_gpus(value).ok_or_else(wrong)?)),
        "numcpus" => Change::Cpus(count()?),
        "partitionname" => return Err("`lote pool` changes partitions".to_owned()),
        _ => {
            return Err(format!(
                "{name} has no equal here: cancel the job, and submit it as it is to be; \
                 {MEMBERS} can change"
            ));
        }
    })
}

/// Parses `gpu`, `gpu:2`, `gpu:a100` or `gres/gpu:a100:2`. An empty value asks for no GPU.
fn read_gpus(value: &str) -> Option<GpuRequest> {
    match value.trim_start_matches("gres/").trim_start_matches("gres:") {
        "" | "none" => Some(GpuRequest::default()),
        "gpu" => Some(GpuRequest { count: 1, of_type: None }),
        other => {
            let wanted = other.strip_prefix("gpu:").filter(|wanted| !wanted.contains(','))?;
            wanted.parse().or_else(|_| format!("{wanted}:1").parse()).ok()
        }
    }
}

/// Parses the job's id and the requested changes.
fn read(words: &[&str], now: u64) -> Result<(String, Vec<Change>), String> {
    let mut job = None;
    let mut changes = Vec::new();
    let mut words = words.iter();

    while let Some(word) = words.next() {
        let (name, value) = match word.split_once('=') {
            Some(pair) => pair,
            None => (*word, words.next().copied().ok_or_else(|| format!("Invalid input: {word}"))?),
        };
        if ["jobid", "job"].contains(&name.to_lowercase().as_str()) {
            job = Some(value.to_owned());
        } else {
            changes.push(read_change(name, value, now)?);
        }
    }

    let job = job.ok_or("No job is named: scontrol update JobId=N NAME=VALUE")?;
    if changes.is_empty() { Err("No changes specified".to_owned()) } else { Ok((job, changes)) }
}

fn failed(why: impl std::fmt::Display) -> End {
    End::Failed(format!("scontrol: error: {why}"))
}

/// Drains or resumes hosts, as in `NodeName=n[1-2] State=DRAIN Reason=fans`.
async fn update_nodes(words: &[&str]) -> Result<(), End> {
    let mut list = "";
    let mut state = String::new();
    let mut reason = None;
    for word in words {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name.to_lowercase().as_str() {
            "node" | "nodename" => list = value,
            "state" => state = value.to_uppercase(),
            "reason" => reason = Some(value),
            _ => {
                return Err(failed(format!(
                    "{name} of a node cannot change here; State and Reason can"
                )));
            }
        }
    }

    let reason = match state.as_str() {
        "DRAIN" => {
            Some(reason.ok_or_else(|| failed("You must specify a reason when draining a node"))?)
        }
        "RESUME" | "UNDRAIN" | "IDLE" => None,
        _ => return Err(failed(format!("State={state} is not supported; write DRAIN or RESUME"))),
    };

    let hosts = crate::hostlist::expand(list).filter(|hosts| !hosts.is_empty());
    for host in hosts.ok_or_else(|| failed(format!("Invalid node name specified: {list}")))? {
        lote_client::members::set_drain(&host, reason)
            .await
            .map_err(|error| failed(crate::call::said(&error)))?;
    }
    Ok(())
}

pub async fn update(client: &Client, words: &[&str]) -> Result<(), End> {
    if words.iter().any(|word| {
        ["node=", "nodename="].iter().any(|start| word.to_lowercase().starts_with(start))
    }) {
        return update_nodes(words).await;
    }

    let (text, mut changes) = read(words, clock::wall().0).map_err(failed)?;
    let unknown = || End::Failed(format!("Invalid job id specified for job {text}"));
    let (job, index) =
        elements::resolve_one(client, job_and_index(&text).ok_or_else(unknown)?).await?;

    let mut rows = ask(client, JobQuery::numbers([job])).await?.rows(true);
    rows.retain(|row| index.as_ref().is_none_or(|index| covers(row, index)));
    let first = rows.first().ok_or_else(unknown)?;

    if rows.iter().all(|row| !row.state.is_open()) {
        return Err(End::Failed(format!("Job has already finished for job {text}")));
    }

    if index.is_some()
        && changes
            .iter()
            .any(|change| !matches!(change, Change::TimeLimit(_) | Change::MoreTime(_)))
    {
        return Err(failed(format!(
            "of a task TimeLimit alone can change: scontrol update JobId={job}"
        )));
    }

    for change in &mut changes {
        if let Change::Cpus(all) = *change {
            *change = Change::Label(Label::CpusPerNode(all.div_ceil(first.job.order.nodes.max(1))));
        }
    }

    if first.state == State::Pending {
        check_size(client, first, &changes).await?;
    }

    let tasks = index.is_some().then(|| rows.iter().map(task_id).collect::<Vec<_>>());
    let limit_time = |limit| limit_time(client, &first.job.id, tasks.clone(), limit);
    let mut hosts = first.job.hosts.clone().unwrap_or_default();

    for change in changes {
        let done = match change {
            Change::TimeLimit(limit) => limit_time(limit).await,
            Change::MoreTime(more) => match first
                .limit_s()
                .and_then(|limit| limit.checked_add_signed(more))
                .filter(|limit| *limit > 0)
            {
                None => Err(failed(
                    "the job has no time limit, or none would be left; write the whole TimeLimit",
                )),
                limit => limit_time(limit).await,
            },

            change => of_job(client, &rows, change, &mut hosts).await,
        };
        done.map_err(|end| match end {
            End::Failed(why) => End::Failed(format!("{why} for job {text}")),
            end => end,
        })?;
    }
    Ok(())
}

/// Refuses a new size that `sbatch` would refuse.
async fn check_size(client: &Client, Row { job, .. }: &Row, changes: &[Change]) -> Result<(), End> {
    let resources = Resources { cores: job.cores, memory_mib: job.memory_mib, gpus: job.gpus };
    let mut demand = Demand {
        resources,
        ranks: job.ranks,
        is_preemptible: job.is_preemptible,
        ..Demand::default()
    };
    let mut order = job.order.clone();
    let mut pool = &job.pool;
    let mut is_resized = false;

    for change in changes {
        match change {
            Change::Label(label) => is_resized |= label.resize(&mut order, &mut demand),
            Change::Partition(other) => pool = other,
            _ => {}
        }
    }
    if !is_resized {
        return Ok(());
    }

    let partitions = machines::ask(client).await?;
    if let Some(why) =
        machines::lack(&partitions, Some(pool), job.hosts.as_ref(), &demand, order.nodes)
    {
        return Err(failed(format!("Requested node configuration is not available: {why}")));
    }

    if machines::borrows(&partitions, Some(pool), &demand) {
        return Ok(());
    }
    match machines::exceeded_by(&partitions.each, &demand.resources, order.nodes) {
        Some(why) => Err(failed(format!("Job violates accounting/QOS policy: {why}"))),
        None => Ok(()),
    }
}

fn task_id(row: &Row) -> String {
    match row.part {
        Part::One(index) => index.to_string(),
        _ if row.task.task.is_empty() => "1".to_owned(),
        _ => row.task.task.clone(),
    }
}

async fn limit_time(
    client: &Client,
    job: &str,
    tasks: Option<Vec<String>>,
    limit: Option<u64>,
) -> Result<(), End> {
    let needs = TaskNeeds { time_limit_s: Some(limit.unwrap_or(0)), ..TaskNeeds::default() };
    // In Slurm, a limit that has passed ends the job.
    jobs::change_needs(client, job, &NeedsChange { needs, tasks, may_end_tasks: true }).await?;
    Ok(())
}

async fn of_job(
    client: &Client,
    rows: &[Row],
    change: Change,
    hosts: &mut HostChoice,
) -> Result<(), End> {
    let job = &rows[0].job;
    let path = format!("/jobs/{}", part(&job.id));
    let choose = |constraint: Option<&str>, names: Option<&str>, except: Option<&str>| {
        hosts::read(constraint, names, except).map(Option::unwrap_or_default).map_err(failed)
    };

    let body = match change {
        Change::TimeLimit(_) | Change::MoreTime(_) | Change::Cpus(_) => return Ok(()),
        Change::Priority(priority) => json!({ "priority": priority }),
        Change::Parallel(most) => json!({ "maxParallelTasks": most }),
        Change::Partition(pool) => return move_to(client, rows, &pool).await,
        Change::Start(mut change) => {
            check_some_wait(rows)?;
            if let StartChange::After { jobs, .. } = &mut change {
                elements::resolve_dependencies(client, jobs).await?;
            }
            return jobs::start::change(client, &job.id, &change)
                .await
                .map(drop)
                .map_err(End::from);
        }
        Change::Features(text) => {
            hosts.labels = choose(Some(&text), None, None)?.labels;
            json!({ "hosts": hosts })
        }
        Change::Hosts(text) => {
            hosts.names = choose(None, Some(&text), None)?.names;
            json!({ "hosts": hosts })
        }
        Change::Except(text) => {
            hosts.except = choose(None, None, Some(&text))?.except;
            json!({ "hosts": hosts })
        }
        Change::Label(label) => {
            return client
                .post_repeatable(&labels::path(&part(&job.id)), &json!(label))
                .await
                .map(drop)
                .map_err(End::from);
        }
    };

    client.patch(&path, &body).await.map_err(End::from)
}

fn not_pending() -> End {
    End::Failed("Job is no longer pending execution".to_owned())
}

/// Fails unless a task is pending, because a begin time and dependencies affect only pending tasks.
fn check_some_wait(rows: &[Row]) -> Result<(), End> {
    if rows.iter().any(|row| row.state == State::Pending) { Ok(()) } else { Err(not_pending()) }
}

/// Moves a job to another pool, if none of its tasks has started. Only a disabled job can move.
async fn move_to(client: &Client, rows: &[Row], pool: &str) -> Result<(), End> {
    if rows.iter().any(|row| row.task.started.is_some()) {
        return Err(not_pending());
    }

    let job = &rows[0].job;
    let path = format!("/jobs/{}", part(&job.id));
    // Pause the job with a begin time, which leaves its hold and dependencies unchanged and expires
    // if this command is interrupted.
    let pauses = !job.start.blocks_job();
    if pauses {
        jobs::start::change(
            client,
            &job.id,
            &StartChange::NotBefore(Some(clock::wall().plus_ms(PAUSE_MS))),
        )
        .await?;
    }

    let moved = async {
        for _ in 0..LOOKS_MAX {
            if client.get(&path).await?["state"] == "disabled" {
                return client
                    .patch(&path, &json!({ "poolInfo": { "poolId": pool } }))
                    .await
                    .map_err(End::from);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Err(not_pending())
    };

    let moved = moved.await;
    if pauses {
        jobs::start::change(client, &job.id, &StartChange::NotBefore(None)).await?;
    }
    moved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_read_as_people_write_them() {
        let now = 1_798_000_000_000;
        let words = [
            "jobid",
            "12",
            "TimeLimit=1:00:00",
            "priority=1001",
            "ArrayTaskThrottle=0",
            "StartTime=now+60",
        ];
        let expected = vec![
            Change::TimeLimit(Some(3_600)),
            Change::Priority(1),
            Change::Parallel(-1),
            Change::Start(StartChange::NotBefore(Some(Timestamp(now + 60_000)))),
        ];
        assert_eq!(read(&words, now), Ok(("12".to_owned(), expected)));
        for (words, why) in [
            (&["JobId=1"][..], "No changes"),
            (&["TimeLimit=5"], "No job is named"),
            (&["JobId=1", "NumNodes=2"], "NumNodes has no equal"),
            (&["JobId=1", "Priority=9999"], "1 to 2000"),
            (&["JobId=1", "TimeLimit=soon"], "Invalid TimeLimit"),
            (&["JobId=1", "x"], "Invalid input: x"),
        ] {
            assert!(read(words, now).unwrap_err().contains(why), "{words:?}");
        }
    }
}
