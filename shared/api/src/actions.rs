//! The steps that a command and the console's button for it both take. A front end only supplies
//! its way to the cluster, an [`ActionTarget`], and shows the sentences of [`outcomes`].

pub mod outcomes;

use crate::capacity::pools::{NodeChangeRequest, PoolSizes, RemovalPreparation, RemovalReadiness};
use crate::errors::Code;
use crate::job_status::job_views::{JobView, RunView};
use lote_types::model::pools::size_catalogue::parse_cores;
use serde::Deserialize;
use serde_json::Value;

/// The size of nodes if the user names none.
pub const DEFAULT_NODE_SIZE: &str = "standard_a1_v2";
/// Maximum number of tries for a resize while an earlier resize is being stopped.
const RESIZE_TRIES_MAX: u32 = 100;

/// One request that changes the cluster. A `run` is the id of a job or of one of its retries.
#[derive(Debug, Clone, Copy)]
pub enum ChangeRequest<'a> {
    TerminateRun { run: &'a str },
    PatchRun { run: &'a str, patch: &'a Value },
    TerminateTask { run: &'a str, task: &'a str },
    ResizePool { pool: &'a str, sizes: &'a Value },
    StopResize { pool: &'a str },
    DeletePool { pool: &'a str },
    ChangeNode { pool: &'a str, node: &'a str, change: &'a NodeChangeRequest },
}

/// The host or pool that is about to lose nodes.
#[derive(Debug, Clone, Copy)]
pub enum NodesOf<'a> {
    Host { peer: &'a str },
    Pool { pool: &'a str },
}

/// How a front end reaches the cluster.
#[allow(async_fn_in_trait, reason = "no caller moves these futures to another thread")]
pub trait ActionTarget {
    type Error;

    /// The cluster's reason for an error; `None` if the error has another source.
    fn error_code(error: &Self::Error) -> Option<Code>;

    async fn request_change(&self, request: ChangeRequest<'_>) -> Result<(), Self::Error>;

    async fn job_view(&self, job: &str) -> Result<JobView, Self::Error>;

    async fn prepare_removal(
        &self,
        nodes: NodesOf<'_>,
        preparation: RemovalPreparation,
    ) -> Result<RemovalReadiness, Self::Error>;

    /// Tells the user what the action waits for, if the front end can do that before its end.
    fn report_wait(&self, _reason: &str) {}

    /// Waits a moment before a request is repeated.
    async fn pause(&self);
}

/// Sends a request. Returns false if the cluster refuses it with one of the `harmless` codes.
async fn try_change<T: ActionTarget>(
    target: &T,
    request: ChangeRequest<'_>,
    harmless: &[Code],
) -> Result<bool, T::Error> {
    match target.request_change(request).await {
        Ok(()) => Ok(true),
        Err(error) if T::error_code(&error).is_some_and(|code| harmless.contains(&code)) => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Cancels a job with all its runs, and describes the outcome.
pub async fn cancel_job<T: ActionTarget>(target: &T, job: &str) -> Result<&'static str, T::Error> {
    let runs = target.job_view(job).await?.runs;
    let has_ended = [Code::JobCompleted, Code::JobBeingTerminated];

    let mut was_open = false;
    for RunView { id: run, .. } in &runs {
        was_open |= try_change(target, ChangeRequest::TerminateRun { run }, &has_ended).await?;
    }
    Ok(if was_open { "is being cancelled" } else { "had already ended" })
}

/// Cancels a task in the run that has its latest attempt. Returns false if it had already ended.
pub async fn cancel_task<T: ActionTarget>(
    target: &T,
    run: &str,
    task: &str,
) -> Result<bool, T::Error> {
    try_change(target, ChangeRequest::TerminateTask { run, task }, &[Code::TaskCompleted]).await
}

/// Patches one run of a job. An earlier run that has ended gets `patch_for_ended` instead, unless
/// that is `null`. If all runs have ended, the cluster refuses the current one, and says why.
pub async fn patch_run<T: ActionTarget>(
    target: &T,
    run: &RunView,
    patch: &Value,
    patch_for_ended: &Value,
) -> Result<(), T::Error> {
    let harmless: &[Code] = if run.is_current { &[] } else { &[Code::JobCompleted] };
    let run = run.id.as_str();
    let is_patched = try_change(target, ChangeRequest::PatchRun { run, patch }, harmless).await?;
    if is_patched || patch_for_ended.is_null() {
        return Ok(());
    }
    target.request_change(ChangeRequest::PatchRun { run, patch: patch_for_ended }).await
}

/// What deleting a job does to its runs.
#[derive(Debug, PartialEq, Eq)]
pub struct JobDeletion<'a> {
    /// The runs to delete, in order.
    pub deleted: Vec<&'a str>,
    /// The retries that stay as jobs of their own.
    pub remaining: &'a [String],
}

impl<'a> JobDeletion<'a> {
    /// A stored job loses all its runs, because only then can its id be used again.
    pub fn plan(job: &'a str, retries: &'a [String], is_stored_job: bool) -> JobDeletion<'a> {
        if !is_stored_job {
            return JobDeletion { deleted: vec![job], remaining: retries };
        }

        let newest_first = retries.iter().rev().map(String::as_str);
        JobDeletion { deleted: newest_first.chain([job]).collect(), remaining: &[] }
    }
}

/// Returns once the nodes can leave without losing anything.
async fn wait_until_removable<T: ActionTarget>(
    target: &T,
    nodes: NodesOf<'_>,
    mut preparation: RemovalPreparation,
) -> Result<(), T::Error> {
    let mut reported = None;
    loop {
        let readiness = target.prepare_removal(nodes, preparation).await?;
        if readiness.is_ready() {
            return Ok(());
        }

        // A short wait needs no explanation.
        let reason = outcomes::removal_waits(readiness);
        if preparation.request.is_some() && reported.replace(reason) != Some(reason) {
            target.report_wait(reason);
        }
        preparation.request = Some(readiness.request);
        target.pause().await;
    }
}

/// The step before a host's removal, unless that is forced.
pub async fn store_host_output<T: ActionTarget>(target: &T, peer: &str) -> Result<(), T::Error> {
    wait_until_removable(target, NodesOf::Host { peer }, RemovalPreparation::default()).await
}

/// Resizes a pool, and stops any resize that is under way. Returns false if that one does not stop.
pub async fn resize_pool<T: ActionTarget>(
    target: &T,
    pool: &str,
    sizes: &Value,
    is_forced: bool,
) -> Result<bool, T::Error> {
    // The resize itself refuses sizes that cannot be read.
    let new_sizes = Some(PoolSizes::deserialize(sizes).unwrap_or_default());
    let preparation = RemovalPreparation { sizes: new_sizes, is_forced, request: None };
    wait_until_removable(target, NodesOf::Pool { pool }, preparation).await?;

    for _ in 0..RESIZE_TRIES_MAX {
        let resize = ChangeRequest::ResizePool { pool, sizes };
        if try_change(target, resize, &[Code::PoolBeingResized]).await? {
            return Ok(true);
        }

        // Ignore a failure, because the earlier resize may just have ended.
        let _ = target.request_change(ChangeRequest::StopResize { pool }).await;
        target.pause().await;
    }
    Ok(false)
}

pub async fn delete_pool<T: ActionTarget>(
    target: &T,
    pool: &str,
    is_forced: bool,
) -> Result<(), T::Error> {
    let preparation = RemovalPreparation { is_forced, ..RemovalPreparation::default() };
    wait_until_removable(target, NodesOf::Pool { pool }, preparation).await?;

    let request = ChangeRequest::DeletePool { pool };
    try_change(target, request, &[Code::PoolBeingDeleted]).await.map(drop)
}

/// Changes a node, and describes the outcome.
pub async fn change_node<T: ActionTarget>(
    target: &T,
    pool: &str,
    node: &str,
    change: &NodeChangeRequest,
) -> Result<&'static str, T::Error> {
    let request = ChangeRequest::ChangeNode { pool, node, change };
    try_change(target, request, &[Code::NodeAlreadyInTargetSchedulingState]).await?;

    Ok(match change {
        NodeChangeRequest::Disable { .. } => "accepts no new tasks",
        NodeChangeRequest::Enable => "is accepting tasks again",
        NodeChangeRequest::Reboot { .. } => "is restarting",
        NodeChangeRequest::Reimage { .. } => "is being wiped and restarted",
        NodeChangeRequest::Deallocate { .. } => "is being deallocated",
        NodeChangeRequest::Start => "is starting",
    })
}

/// Checks `--cores` against the machine's real cores, because `lote up` offers more than exist so
/// that cloud sizes fit.
pub fn check_cores(size: &str, nodes: u64, local_cores: u64) -> Result<(), String> {
    let Some(cores) = parse_cores(size).map(u64::from) else { return Ok(()) };
    let needed = cores.saturating_mul(nodes);
    if needed <= local_cores {
        return Ok(());
    }

    let suggestion = match local_cores / cores {
        0 => format!("--cores {local_cores}"),
        suggestion => format!("--nodes {suggestion}"),
    };
    Err(format!(
        "the requested nodes ({nodes} with --cores {cores} each) need {needed} cores, and this \
         machine has {local_cores}: try {suggestion}, or use a cloud VM size such as --size \
         {DEFAULT_NODE_SIZE}, which is not limited by the number of physical cores"
    ))
}

/// Whether a task runs a call of `lote.Executor`, whichever release of the module submitted it.
/// Such a task cannot be retried: the executor deletes the call's files, and no program is left to
/// read the result.
pub fn runs_python_call(command_line: &str) -> bool {
    command_line.contains(" -m lote._task .lote-calls-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stored_job_is_deleted_with_its_retries() {
        let retries = ["j-retry-1", "j-resume-1"].map(str::to_owned);
        assert_eq!(
            JobDeletion::plan("j", &retries, false),
            JobDeletion { deleted: vec!["j"], remaining: &retries }
        );
        assert_eq!(
            JobDeletion::plan("j", &retries, true),
            JobDeletion { deleted: vec!["j-resume-1", "j-retry-1", "j"], remaining: &[] }
        );
    }

    #[test]
    fn cores_that_are_counted_have_to_exist() {
        let refusal = |size: &str, nodes| check_cores(size, nodes, 2).err();
        assert_eq!(refusal("standard_d4_v3", 62), None);
        assert_eq!((refusal("1cores", 2), refusal("3cores", 0)), (None, None));
        let many = refusal("1cores", 62).unwrap();
        assert!(many.contains("need 62 cores, and this machine has 2: try --nodes 2,"), "{many}");
        assert!(refusal("3cores", 1).unwrap().contains("try --cores 2,"));
    }

    #[test]
    fn only_the_program_of_the_executor_runs_a_call() {
        assert!(runs_python_call("'/my env/bin/python' -u -m lote._task .lote-calls-f-1a 9c 1"));
        assert!(!runs_python_call("python -u -m train"));
        assert!(!runs_python_call("grep -r lote._task ."));
    }
}
