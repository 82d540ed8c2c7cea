//! Decides whether a job may name remotes, and what its submitter is warned about.
//!
//! Every way of submitting ends here. The replicated state cannot see a task's folder, so it relies
//! on these checks: a job with remotes has a snapshot, or needs no folder.

use crate::api::error::{Code, Error};
use crate::api::native::cluster::status::StatusSources;
use lote_api::job_control::submission::Submission;
use lote_core::state::Cluster;
use lote_types::model::{AccountId, RemoteChoice, RemoteName, longest_task_ms};
use lote_types::parse::duration::Seconds;
use lote_types::spec::JobSpec;
use std::collections::BTreeMap;

/// Refuses a submission whose options cannot be honoured on its remotes.
pub(super) fn check_submission(
    cluster: &Cluster,
    account: AccountId,
    submission: &Submission,
    job: &JobSpec,
) -> Result<(), Error> {
    let Some(choice) = &submission.remotes else { return Ok(()) };
    if let Some(reason) = find_conflict(submission, choice) {
        return Err(refusal(reason));
    }

    let time_limit_ms = submission.time_limit_s.map(|seconds| seconds.saturating_mul(1_000));
    check_destination(cluster, account, job, time_limit_ms)
}

/// Refuses a job that its remotes could never run. `time_limit_ms` is that of its tasks.
pub(crate) fn check_destination(
    cluster: &Cluster,
    account: AccountId,
    job: &JobSpec,
    time_limit_ms: Option<u64>,
) -> Result<(), Error> {
    let Some(choice) = &job.remotes else { return Ok(()) };

    // The cluster may have got further users since the remote was added.
    crate::remotes::check_single_user(cluster).map_err(refusal)?;

    let remotes = cluster.remotes().map(|(name, remote)| (name, remote.time_limit_ms)).collect();
    check_remotes(&remotes, choice, time_limit_ms).map_err(refusal)?;

    let remedy = match cluster.remote_pool(account) {
        Some(pool) if pool.id == job.pool => return Ok(()),
        Some(pool) => {
            format!("the workers of remotes always join the pool `{0}`; add `--pool {0}`", pool.id)
        }
        None => {
            "the workers of remotes can join only a pool of whole machines; create one with `lote \
             pool create main --machines --here`"
                .to_owned()
        }
    };
    Err(refusal(format!("--remote cannot be used in the pool `{}`: {remedy}", job.pool)))
}

fn refusal(reason: impl Into<String>) -> Error {
    Error::new(Code::InvalidPropertyValue).because(reason.into())
}

/// Finds an option that contradicts `--remote`, and returns the reason.
fn find_conflict(submission: &Submission, choice: &RemoteChoice) -> Option<&'static str> {
    // A dry run comes before the upload of the snapshot.
    let runs_in_place =
        submission.process.folder.is_some() && submission.snapshot.is_none() && !submission.dry_run;
    let has_ranks = submission.request.as_ref().is_some_and(|request| request.ranks.is_some());
    let requires_hosts = submission
        .hosts
        .as_ref()
        .is_some_and(|hosts| !hosts.names.is_empty() || !hosts.labels.is_empty());
    let has_host_output =
        submission.process.folder.is_none() && submission.process.output.is_some();

    let conflicts = [
        (
            choice.names.is_empty(),
            "the list of remotes is empty; specify a remote, or omit the list",
        ),
        (
            runs_in_place,
            "--remote cannot be used with --cwd, `#SBATCH --chdir` or `--bring never`, because \
             tasks on a remote run in a copy of your folder; change to that folder, and submit the \
             job without the option",
        ),
        (
            submission.nodes() > 1 || has_ranks,
            "a job on a remote runs on one machine; ask for one node, or submit the job to the \
             remote's own Slurm",
        ),
        (
            requires_hosts,
            "--remote cannot be used with --host or --label (--nodelist or --constraint for \
             Slurm's commands), because a remote's workers have generated names and no labels; \
             choose the remote's machines with the options of `lote remote add`",
        ),
        (
            has_host_output,
            "the files of --stdout and --stderr would be written on the remote and not copied \
             back; add --here to get them in your folder",
        ),
        (
            submission.output_time_s.is_some(),
            "--remote cannot be used with --keep-output, because a worker on a remote deletes its \
             files when it exits; use --stdout to keep the whole output in your folder",
        ),
    ];
    conflicts.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// Checks a choice against the existing remotes, each with the time limit of its allocations.
fn check_remotes(
    remotes: &BTreeMap<&RemoteName, Option<u64>>,
    choice: &RemoteChoice,
    time_limit_ms: Option<u64>,
) -> Result<(), String> {
    if let Some(unknown) = choice.names.iter().find(|name| !remotes.contains_key(name)) {
        let names: Vec<&str> = remotes.keys().map(|name| name.as_str()).collect();
        let existing = if names.is_empty() {
            String::new()
        } else {
            format!(" (remotes of this queue: {})", names.join(", "))
        };
        return Err(format!(
            "there is no remote `{unknown}`{existing}; add it with `lote remote add {unknown}`"
        ));
    }

    // Local machines, and remotes without a known time limit, can run a task of any length.
    let allocation_limits: Option<Vec<(u64, &RemoteName)>> =
        choice.names.iter().map(|name| Some((remotes.get(name).copied()??, name))).collect();
    let longest_allocation = allocation_limits.and_then(|limits| limits.into_iter().max());

    if let Some(time_limit_ms) = time_limit_ms
        && let Some((allocation_ms, name)) = longest_allocation
        && !choice.includes_local
        && time_limit_ms > longest_task_ms(allocation_ms)
    {
        let seconds = |ms: u64| Seconds(ms / 1_000);
        return Err(format!(
            "the time limit is {}, but the allocations of `{name}` last {} and can run tasks of at \
             most {}; lower the limit, or add the remote again with a longer `-t`",
            seconds(time_limit_ms),
            seconds(allocation_ms),
            seconds(longest_task_ms(allocation_ms))
        ));
    }
    Ok(())
}

/// Whether one of the cluster's own machines can run a task in a snapshot.
pub(super) fn can_mount_locally(cluster: &Cluster) -> bool {
    let mut local_hosts =
        cluster.present_hosts().filter(|host| cluster.remote_of_host(host.key).is_none());
    local_hosts.any(|host| host.capacity.mount_obstacle().is_none())
}

/// The warning for an accepted job with remotes, if it needs one.
pub(super) fn warning(cluster: &Cluster, submission: &Submission) -> Option<&'static str> {
    let choice = submission.remotes.as_ref()?;

    if submission.snapshot.is_none() && submission.store.is_none() {
        return Some(
            "the job has no snapshot of your folder, so the files that its tasks write on a \
             remote are deleted when the worker ends; use --store to keep them",
        );
    }
    if submission.snapshot.is_some() && choice.includes_local && !can_mount_locally(cluster) {
        return Some(
            "the job will run only on remotes, because none of your own machines can mount a \
             snapshot of your folder; `lote host list` shows why",
        );
    }
    None
}

/// The warnings about those remotes of an accepted job that wait for their user.
pub(super) fn status_warnings(sources: &StatusSources, submission: &Submission) -> Vec<String> {
    match &submission.remotes {
        Some(choice) if !submission.dry_run && !submission.has_more => {
            sources.engine.read(|cluster| sources.remotes.warnings(cluster, choice))
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::spec::folder_snapshot::Snapshot;
    use lote_types::spec::slurm::SlurmJobOptions;
    use serde_json::{Value, json};

    const HOUR_MS: u64 = 3_600_000;

    fn uni() -> RemoteChoice {
        "uni".parse().unwrap()
    }

    fn submission(fields: Value) -> Submission {
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn an_option_works_on_a_remote_or_is_refused_with_the_reason() {
        let output = json!({ "stdout": "/proj/log", "append": false });

        for (fields, expected) in [
            (json!({}), None),
            (json!({ "image": "alpine", "inputs": ["scenes"] }), None),
            (json!({ "process": { "folder": "/proj" }, "dryRun": true }), None),
            (json!({ "hosts": { "except": ["desk"] } }), None),
            (json!({ "process": { "folder": "/proj" } }), Some("--cwd")),
            (json!({ "process": { "output": output } }), Some("add --here")),
            (json!({ "hosts": { "names": ["desk"] } }), Some("--host")),
            (json!({ "hosts": { "labels": ["fast"] } }), Some("--label")),
            (json!({ "outputTimeS": 60 }), Some("--keep-output")),
        ] {
            let reason = find_conflict(&submission(fields.clone()), &uni());
            assert_eq!(reason.is_some(), expected.is_some(), "{fields}: {reason:?}");
            assert!(reason.unwrap_or_default().contains(expected.unwrap_or_default()), "{fields}");
        }
    }

    #[test]
    fn a_job_in_a_snapshot_is_accepted_on_one_machine() {
        let mut job = submission(json!({ "process": { "folder": "/proj" } }));
        job.snapshot = Some(Snapshot::default());
        assert_eq!(find_conflict(&job, &uni()), None);

        job.process.slurm = Some(Box::new(SlurmJobOptions { nodes: 2, ..Default::default() }));
        assert!(find_conflict(&job, &uni()).unwrap().contains("one machine"));
    }

    #[test]
    fn the_remotes_must_exist_and_one_of_them_must_hold_the_time_limit() {
        let [short, long, host] =
            ["short", "long", "host"].map(|name| name.parse::<RemoteName>().unwrap());
        let remotes =
            BTreeMap::from([(&short, Some(HOUR_MS)), (&long, Some(8 * HOUR_MS)), (&host, None)]);

        for (choice, time_limit_ms, expected) in [
            ("short", None, None),
            ("short", Some(longest_task_ms(HOUR_MS)), None),
            ("short,long", Some(2 * HOUR_MS), None),
            ("short,host", Some(99 * HOUR_MS), None),
            ("short,local", Some(99 * HOUR_MS), None),
            ("short", Some(HOUR_MS), Some("`short` last 1h and can run tasks of at most 57m")),
            ("short,long", Some(9 * HOUR_MS), Some("`long` last 8h")),
            ("long,uni", None, Some("`uni` (remotes of this queue: host, long, short)")),
        ] {
            let reason = check_remotes(&remotes, &choice.parse().unwrap(), time_limit_ms).err();
            assert_eq!(reason.is_some(), expected.is_some(), "{choice}: {reason:?}");
            assert!(reason.unwrap_or_default().contains(expected.unwrap_or_default()), "{choice}");
        }
    }
}
