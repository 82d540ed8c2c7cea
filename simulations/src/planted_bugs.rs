//! Bugs planted on purpose, to show that the checks find such bugs. A run without a planted bug
//! behaves like production.
//!
//! Production code does not contain these bugs. The simulator injects them by changing the inputs
//! or outputs of the production state machines: every replica applies commands that
//! [`alter_command`] has changed, and effects on the leader are dropped or duplicated. Bugs in the
//! log, the connections and the keeper are single lines in the simulator's own versions of those
//! components.

use lote_core::state::persistence::keys;
use lote_core::state::persistence::keys::StoreTable;
use lote_core::state::{Action, Cluster, Command, WriteBatch};
use lote_types::model::{AccountId, AttemptOutcome, PoolKey};
use lote_types::protocol::host::AttemptEnd;

/// Defines an enum of bugs, each with a description and the name of the scenario that exposes it.
macro_rules! bugs {
    ($bugs:ident: $($(#[doc = $about:literal])* $name:ident in $scenario:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $bugs {
            $($(#[doc = $about])* $name,)*
        }

        impl $bugs {
            pub const ALL: &'static [$bugs] = &[$($bugs::$name,)*];

            /// Describes the bug in one sentence.
            pub fn about(self) -> &'static str {
                match self {
                    $($bugs::$name => concat!($($about),*).trim_ascii(),)*
                }
            }

            /// The scenario that exposes the bug.
            pub fn scenario(self) -> &'static str {
                match self {
                    $($bugs::$name => $scenario,)*
                }
            }
        }
    };
}
pub(crate) use bugs;

bugs! { Sabotage:
    /// The leader never declares a host lost, so the host's tasks are not requeued.
    ForgetHostLoss in "storm",
    /// Every report from a host is treated as belonging to the task's latest attempt.
    SkipFence in "storm",
    /// A report is acknowledged when it arrives, not when it is durable.
    AcknowledgeBeforeDurable in "storm",
    /// If tasks are assigned to a reconnecting host after the leader has checked what the host is
    /// running, but before the new session begins, they are never sent.
    ReconcileTooEarly in "half-open",
    /// A connecting host counts as unresponsive until its handshake is complete, so it may be
    /// declared lost while it joins.
    LoseWhoJoins in "slow-log",
    /// Task processes are not killed when their host's lease expires.
    IgnoreDeadline in "storm",
    /// After a crash, the log entries written since the last flush are not replayed.
    ForgetLog in "storm",
    /// A host does not resend unacknowledged reports.
    ForgetReports in "storm",
    /// A coordinator answers reads without confirming that it is still the leader.
    ReadWithoutQuorum in "quorum",
    /// A coordinator answers reads before it has applied all earlier writes.
    ReadTooEarly in "quorum",
    /// A new leader does not wait for the previous leader's leases to expire.
    TrustNoLease in "storm",
    /// A coordinator that has lost its disk votes as if it still had all its data.
    VoteAfterLoss in "quorum",
    /// Log entries count as stored when they arrive, before they are synced to disk.
    StoredBeforeSynced in "quorum",
    /// A follower occasionally skips a log entry.
    SkipEntry in "mixed-faults",
    /// One record is missing from a state snapshot that is sent to a coordinator.
    CutState in "quorum",
    /// Batches of tasks that were lost in transit are not resent when a host reconnects.
    ForgetChunks in "storm",
    /// Each node is told that it has one more slot than it really has.
    CountSlotsWrong in "storm",
    /// When several retries are due at the same time, one of them is dropped.
    ForgetRetry in "storm",
    /// A task is treated as ready although one of its dependencies has not finished.
    SatisfyTooEarly in "dependencies",
    /// Every host downloads a large file from the leader instead of from other hosts.
    PullFromLeader in "big-file",
    /// Only the first leader evaluates autoscale formulas.
    ForgetFormulas in "sawtooth",
    /// A host reports that a multi-node task's coordination command has finished as soon as the
    /// command starts.
    CoordinatedTooEarly in "gangs",
    /// Tasks that were killed in order to be requeued, for example by preemption, are never
    /// requeued.
    ForgetPreempted in "priorities",
    /// The leader ignores reservations, and gives free resources to any task that fits.
    TakeWhateverFits in "machines",
    /// The leader does not wait for an unreachable host whose tasks are allowed to keep running
    /// after its lease expires.
    WaitForNoHost in "outages",
    /// A task in a real folder starts again after the pool's waiting time.
    RestartOnTimer in "real-folders",
    /// A worker marks its successes as safe when a sync begins, not when it has ended.
    MarkBeforeSync in "power-cuts",
    /// A borrowed task returns to the queue while its call still runs.
    ReturnRunningCall in "warm-tasks",
    /// The setting that forbids a job to run twice is ignored.
    RunTwice in "outages",
    /// The exit code of a multi-node task is accepted without checking the task's other nodes.
    SkipConfirmation in "shutdowns",
    /// The leader never preempts running tasks to free cores, memory or GPUs for waiting tasks.
    MakeNoRoom in "lending",
    /// A worker does not notice that an idle task has become busy again.
    StayIdle in "lending",
    /// An output file is stored even if its attempt is outdated.
    StoreAnyOutput in "workflow",
    /// A start task's success still counts after its machine has rebooted.
    RememberStartTask in "workflow",
    /// Deleting a task leaves the rows of its earlier attempts.
    KeepPastAttempts in "workflow",
    /// A job in an empty pool waits for the next regular run of the autoscale formula.
    WakeNoPool in "workflow",
    /// An account gets one more core than its quota.
    ExceedQuota in "workflow",
    /// A worker does not probe its disk after a task has failed.
    SkipDiskProbe in "workflow",
    /// A task of a stored job gives up its slots while its command still runs.
    FreeSlotsTooEarly in "workflow",
    /// An upload fails at its fourth broken stream, although it makes progress.
    CountBreaks in "workflow",
    /// Bytes that an upload sends again count as progress.
    ResentIsProgress in "workflow",
    /// An upload is given up while its worker has no session.
    StallWithoutSession in "workflow",
    /// A stopping worker cancels its uploads at once.
    StopCancelsUploads in "workflow",
    /// A requeue discards the result of a command that has succeeded.
    RequeueDropsResults in "workflow",
    /// A lost attempt counts as a failed command.
    StallUsesRetry in "workflow",
}

/// An assignment of the first waiting task that fits on a node of the pool.
pub fn assign_first_fit(cluster: &Cluster, pool: PoolKey) -> Option<(AccountId, Action)> {
    let view = cluster.pool_ready(pool)?;
    let mut first_tasks = view
        .jobs_by_age()
        .filter_map(|job| view.waiting_task(view.tasks(job.job).next()?.1.first()?));
    first_tasks.find_map(|task| {
        let node = view
            .planned_nodes()
            .find(|node| task.claim(node).fit_in(&node.has.minus(&node.taken)))?;
        Some((
            view.pool.account,
            Action::Assign { node: node.record.key, tasks: vec![task.record.key] },
        ))
    })
}

/// Returns the command as a state machine with this bug would read it.
pub fn alter_command(bug: Option<Sabotage>, command: &Command) -> Command {
    let mut command = command.clone();
    match (bug, &mut command.action) {
        (Some(Sabotage::ForgetRetry), Action::RetryDue { tasks }) => {
            tasks.truncate(tasks.len().saturating_sub(1))
        }
        (Some(Sabotage::SatisfyTooEarly), Action::TasksAdd { tasks, .. }) => {
            tasks.iter_mut().for_each(|task| task.ties.depends_on.ranges.clear());
        }
        (Some(Sabotage::ForgetPreempted), Action::Report { attempts, .. }) => {
            let was_killed =
                |end: &AttemptEnd| matches!(end.outcome, AttemptOutcome::Killed { .. });
            attempts.retain(|report| !report.end.as_ref().is_some_and(was_killed));
        }
        (Some(Sabotage::StallUsesRetry), Action::Report { attempts, .. }) => {
            for end in attempts.iter_mut().filter_map(|report| report.end.as_mut()) {
                if matches!(end.outcome, AttemptOutcome::Lost { .. }) {
                    end.outcome = AttemptOutcome::Exited { exit_code: 1, upload: None };
                }
            }
        }
        (Some(Sabotage::WaitForNoHost), Action::LeaseExpired { host }) => {
            command.action = Action::HostLost { host: *host };
        }
        (Some(Sabotage::RestartOnTimer), Action::JobAdd { spec }) => spec.faults.may_overlap = true,
        (Some(Sabotage::RunTwice), Action::JobAdd { spec }) => spec.faults.runs_once = false,
        (Some(Sabotage::SkipConfirmation), Action::JobAdd { spec }) => {
            spec.faults.tries_other_hosts = false
        }
        (Some(Sabotage::StoreAnyOutput), Action::Output { put, .. }) => {
            command.action = Action::Blob(put.clone());
        }
        (Some(Sabotage::ExceedQuota), Action::By { action, .. }) => {
            if let Action::CoreQuotaSet { cores: Some(cores) } = &mut **action {
                *cores = cores.saturating_add(1);
            }
        }
        _ => {}
    }
    command
}

/// Drops the writes that a state machine with this bug would not make.
pub(crate) fn alter_writes(bug: Option<Sabotage>, batch: &mut WriteBatch) {
    if bug == Some(Sabotage::KeepPastAttempts) {
        batch.writes.retain(|(key, value)| {
            value.is_some() || !matches!(keys::split(key), Some((_, StoreTable::PastAttempt, _)))
        });
    }
}
