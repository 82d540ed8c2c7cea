//! Bugs planted on purpose, to show that the checks find such bugs. A run without a planted bug
//! behaves like production.
//!
//! Production code does not contain these bugs. The simulator injects them by changing the inputs
//! or outputs of the production state machines: every replica applies commands that
//! [`alter_command`] has changed, and effects on the leader are dropped or duplicated. Bugs in the
//! log, the connections and the keeper are single lines in the simulator's own versions of those
//! components.

use lote_core::state::{Action, Cluster, Command};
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
    /// The leader never says that a host is lost, so what ran there is not queued again.
    ForgetHostLoss in "storm",
    /// Whatever a host reports is taken for the latest attempt of the task.
    SkipFence in "storm",
    /// A report is acknowledged when it arrives, not when it is durable.
    AcknowledgeBeforeDurable in "storm",
    /// Tasks that a returning host gets between the comparison of its inventory and its new session
    /// are never sent to it.
    ReconcileTooEarly in "slow-log",
    /// A host that says hello counts as silent until it is welcomed, so it may be taken for lost
    /// while it joins.
    LoseWhoJoins in "slow-log",
    /// The keeper lets processes run after the deadline.
    IgnoreDeadline in "storm",
    /// After a crash the log behind the last flush is not replayed.
    ForgetLog in "storm",
    /// The host does not say unacknowledged reports again.
    ForgetReports in "storm",
    /// A coordinator answers reads when it only believes that it leads.
    ReadWithoutQuorum in "quorum",
    /// Reads do not wait until this coordinator has applied what they must see.
    ReadTooEarly in "quorum",
    /// A new leader does not wait for the leases that the last one may have granted.
    TrustNoLease in "storm",
    /// A coordinator whose disk was lost votes as if it had forgotten nothing.
    VoteAfterLoss in "quorum",
    /// Entries count as stored when they arrive, before they are synced.
    StoredBeforeSynced in "quorum",
    /// A follower now and then leaves out an entry.
    SkipEntry in "mixed-faults",
    /// A state that is sent to a coordinator lacks a row.
    CutState in "quorum",
    /// Chunks that were lost are not sent again when a host returns.
    ForgetChunks in "storm",
    /// Nodes are told that they have a slot more than they have.
    CountSlotsWrong in "storm",
    /// The state forgets one of the retries that are due together.
    ForgetRetry in "storm",
    /// The state takes tasks for ready although one of those they depend on has not ended.
    SatisfyTooEarly in "dependencies",
    /// Every host pulls a large file from the leader.
    PullFromLeader in "big-file",
    /// Only the first leader evaluates formulas.
    ForgetFormulas in "sawtooth",
    /// A host says that its coordination command has returned when it begins.
    CoordinatedTooEarly in "gangs",
    /// The state forgets tasks that were killed to be queued again, say for others of higher
    /// priority.
    ForgetPreempted in "priorities",
    /// The leader gives free room to any task that fits, as if nothing were reserved.
    TakeWhateverFits in "machines",
    /// The leader does not wait for a host whose tasks outlive the lease.
    WaitForNoHost in "outages",
    /// The state forgets that a job must not run twice.
    RunTwice in "outages",
    /// The state takes the exit of a task on several nodes without asking the other nodes.
    SkipConfirmation in "shutdowns",
    /// The leader preempts nothing for tasks that need cores, memory or GPUs.
    MakeNoRoom in "lending",
    /// A worker does not notice that an idle task has become busy again.
    StayIdle in "lending",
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
        (Some(Sabotage::WaitForNoHost), Action::LeaseExpired { host }) => {
            command.action = Action::HostLost { host: *host };
        }
        (Some(Sabotage::RunTwice), Action::JobAdd { spec }) => spec.faults.runs_once = false,
        (Some(Sabotage::SkipConfirmation), Action::JobAdd { spec }) => {
            spec.faults.tries_other_hosts = false
        }
        _ => {}
    }
    command
}
