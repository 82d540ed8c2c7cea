//! What a command and the console's button for it both say. A text about a job follows the job's
//! label, unless it takes the label as a parameter.

use crate::capacity::pools::RemovalReadiness;
use crate::cluster::members::MemberRemoval;
use lote_types::format::size;
use lote_types::spec::{DependencyTarget, StartConditions};

pub const JOB_DELETED: &str = "is being removed";
/// A message names this many of the jobs that need a deleted job.
pub const NAMED_DEPENDENTS_MAX: usize = 5;

/// What to do instead of retrying a job of `lote.Executor`.
pub const PYTHON_RETRY_ADVICE: &str = "to repeat a call of lote.Executor, submit it again from \
                                       Python; `retries=N` repeats failed calls automatically";
pub const RETRY_KEEPS_INPUT: &str = "the retry uses the same standard input as the original job; \
                                     if the input has changed, submit the job again";

/// `how_to_release` names the command or the button, as in "press Release".
pub fn job_held(how_to_release: &str) -> String {
    format!("is on hold and will not start any more tasks until you {how_to_release}")
}

/// Describes the release of a job that had these start conditions. `label` names an awaited job,
/// and `how_to_start` the command or the button that ends the wait for it.
pub fn job_released(
    before: &StartConditions,
    label: impl Fn(&str) -> String,
    how_to_start: &str,
) -> String {
    let awaited_job = before.unmet().next().map(|dependency| match &dependency.on {
        DependencyTarget::Id(id) => format!("the job {}", label(id.as_str())),
        DependencyTarget::Number(_) | DependencyTarget::Singleton => {
            "earlier jobs with the same name".to_owned()
        }
    });

    match awaited_job.or(before.not_before.map(|at| format!("its begin time, {at}"))) {
        None => "continues".to_owned(),
        Some(condition) if !before.has_hold() => format!("starts without waiting for {condition}"),
        Some(condition) => {
            format!("has been released, but is still waiting for {condition}; {how_to_start}")
        }
    }
}

/// Says what deleting a job means for the jobs with the labels `dependents`, which need it.
pub fn dependents_will_not_run(label: &str, dependents: &[String]) -> Option<String> {
    let (named, others) = dependents.split_at(dependents.len().min(NAMED_DEPENDENTS_MAX));
    let jobs = match (named, others.len()) {
        ([], _) => return None,
        ([only], _) => format!("job {only}"),
        (_, 0) => format!("the jobs {}", named.join(", ")),
        (_, more) => format!("the jobs {} and {more} more", named.join(", ")),
    };
    Some(format!("the waiting tasks of {jobs} will not run without job {label}"))
}

/// Says that the retry of a deleted job stays, because the queue shows it from now on.
pub fn retry_remains(job: &str, retry: &str) -> String {
    format!(
        "job `{job}` was retried or resumed, and that later run stays in the queue as job \
         `{retry}`; `lote job delete {retry}` deletes it"
    )
}

pub fn results_remain(label: &str, number: u32) -> String {
    format!(
        "the results of job {label} have not been copied back to your folder. Stored results are \
         kept for seven days: run `lote job pull {number}` with `--to FOLDER` to fetch them, or \
         with `--discard` to delete them"
    )
}

pub fn tasks_cancelled(count: usize, label: &str) -> String {
    format!("cancelling {count} of the tasks of job {label}")
}

pub fn nothing_to_retry(label: &str) -> String {
    format!("no task of {label} failed")
}

pub fn python_retry_refused(label: &str) -> String {
    format!(
        "job {label} cannot be retried, because its Python calls exist only while the program that \
         submitted them is waiting; {PYTHON_RETRY_ADVICE}"
    )
}

pub fn pool_still_resizing(pool: &str) -> String {
    format!(
        "the pool `{pool}` is still being resized; `lote inspect pool {pool}` shows what it is \
         waiting for"
    )
}

pub(crate) fn removal_waits(readiness: RemovalReadiness) -> &'static str {
    if readiness.ending_tasks > 0 {
        return "waiting for cancelled tasks to end";
    }
    "storing the output of finished tasks in the cluster before their nodes are removed"
}

/// Describes a worker whose drain has begun.
pub fn host_drained(host: &str, busy_nodes: usize, resume_command: &str) -> String {
    if busy_nodes == 0 {
        return format!("{host} is drained; `{resume_command}` lets it accept tasks again");
    }
    format!(
        "{host} accepts no new tasks, but tasks are still running on {busy_nodes} of its nodes; \
         `lote host list` shows when it is drained"
    )
}

pub fn host_resumed(host: &str) -> String {
    format!("{host} is accepting tasks again")
}

/// Describes the removal of a coordinator, or of a worker that has given up its nodes.
pub fn host_removed(host: &str, peer: &str, removal: &MemberRemoval) -> String {
    if removal.leaving.is_some() {
        let chunks = match removal.needed_for_chunks.flatten() {
            Some(count) => format!("{count} chunks of stored files"),
            None => "its chunks of stored files".to_owned(),
        };
        format!(
            "{host} ({peer}) is leaving the cluster. Before it can leave, {chunks} must be \
             copied to other coordinators, and any coordinator that replaces it as a voter must \
             catch up. Keep {host} running until `lote host list` on another coordinator no \
             longer shows it"
        )
    } else if removal.nodes_until_lease_ends.unwrap_or(0) > 0 {
        format!(
            "{host} ({peer}) has been removed; its tasks will restart on other machines when \
             the worker's lease expires"
        )
    } else {
        format!("{host} ({peer}) has been removed")
    }
}

pub fn host_giving_up_nodes(host: &str, nodes: usize) -> String {
    format!("{host} is draining, and will be removed once its nodes have stopped ({nodes} left)")
}

pub fn host_lost_during_removal(host: &str) -> String {
    format!(
        "{host} does not respond, and its tasks may still be writing in their folders; it will be \
         removed when it returns. If its machine is off, run `lote host remove --force {host}`"
    )
}

pub fn join_token_revoked(token: &str) -> String {
    format!(
        "token {token} has been revoked, so that the removed machine cannot use it to join again. \
         Create a new token for any machines that still need to join"
    )
}

/// The warning before a coordinator leaves.
pub fn files_will_not_fit(excess_bytes: u64) -> String {
    format!(
        "about {} of the stored files will not fit on the other coordinators; keep this one \
         running, and add a coordinator, enlarge their disks or delete files",
        size(excess_bytes)
    )
}
