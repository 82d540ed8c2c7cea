//! The reasons why tasks wait, and the messages that explain them.

use crate::state::jobs::start_conditions::StartObstacle;
use crate::state::members::worker_owners::OwnerRemedy;
use crate::state::people::user_limits::UserLimit;
use crate::state::pools::blocked_workers::BlockedWorker;
use crate::state::records::Dependency;
use crate::state::remotes::RemoteObstacle;
use lote_types::model::{
    JobState, Mib, NodeKey, PoolId, RemoteName, Resources, TaskId, TaskState, Timestamp,
};
use std::fmt;

/// Why an active task does not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    JobNotActive {
        state: JobState,
    },
    /// A start condition of the task's job is not met.
    Start(StartObstacle),
    /// The task's retry is due at `until`.
    Backoff {
        until: Timestamp,
    },
    /// The task waits for another task; `state` is that task's state, if known.
    Dependency {
        on: Dependency,
        state: Option<TaskState>,
    },
    /// The task has exceeded the maximum age for starting.
    TooOld,
    /// The task's node has not confirmed the end of the previous attempt.
    PreviousRunEnding {
        node: NodeKey,
    },
    ParallelLimit {
        limit: i32,
    },
    /// The task is assigned to a node, which will start it.
    Assigned {
        node: NodeKey,
    },
    /// A warm task has borrowed the task; `None` if that task has been deleted.
    Borrowed {
        by: Option<TaskId>,
    },
    NoPool {
        pool: PoolId,
    },
    PoolDeleting,
    /// None of the pool's nodes takes tasks now.
    NoReadyNode {
        nodes: u32,
        /// The number of nodes with scheduling disabled.
        disabled: u32,
        /// The number of nodes whose start task failed, or that are unusable for another reason.
        failed: u32,
        /// The target number of nodes, while the pool is resizing.
        resizing_to: Option<u32>,
    },
    /// The task needs more slots than any node of the pool has.
    TooLarge {
        needs: u16,
        largest: u16,
    },
    NoFreeSlots {
        needs: u16,
        free: u32,
    },
    /// The job is partial: the submitter is still adding tasks.
    Submitting,
    /// The job's manager task must start first.
    Manager,
    /// The job's preparation task is still running on the task's node.
    Preparing {
        node: NodeKey,
    },
    /// The job's preparation task failed on every node that could take the task.
    PreparationFailed {
        nodes: u32,
    },
    /// The task is a job manager that needs an empty or a dedicated node, and there is no such
    /// node.
    NoNodeForManager,
    /// Tasks that need several nodes need a pool whose nodes may talk to each other.
    NoInterNodeCommunication,
    /// Multi-node tasks take whole nodes, so the pool must have one slot per node.
    SlotsForGangs {
        slots: u16,
    },
    /// The pool has fewer suitable nodes than the task needs.
    TooFewNodes {
        needs: u16,
        nodes: u16,
    },
    /// The pool has enough nodes, but too few are empty at the same time.
    NoEmptyNodes {
        needs: u16,
        empty: u16,
    },
    /// All units of this named limit are in use, counted across all jobs.
    Limit {
        name: String,
        most: u32,
    },
    /// The task would exceed a per-user limit of its owner.
    Share {
        share: UserLimit,
        owner: Option<String>,
        /// The option with which the job could borrow resources that are free now.
        borrows_with: Option<String>,
    },
    /// The task requests more resources than any machine of its pool has.
    MachineTooSmall {
        needs: Resources,
        has: Resources,
    },
    MachineBusy {
        needs: Resources,
        free: Resources,
    },
    /// The task needs several machines at the same time, and too few have room.
    MachinesBusy {
        needs: u16,
        with_room: u16,
    },
    /// The task may be divided, and the machines have room for too few of its ranks.
    Ranks {
        needs: u32,
        room: u32,
        /// Whether this holds even for empty machines.
        is_too_large: bool,
    },
    /// No machine that the job may use has GPUs of this type.
    NoGpuType {
        wanted: String,
    },
    /// A machine has capacity, but the planner decides whether this task may use it
    /// (`scheduling::Forecast`).
    InLine,
    /// The workers are too old to report their machines' resources.
    MachineUnknown,
    /// The job is restricted to certain hosts, and none of them accepts tasks.
    NoChosenHost,
    /// The available workers are too old for the task's options.
    OldWorkers,
    /// No machine that the job may use can mount its snapshot.
    NoMounts,
    /// The job's tasks have failed to start on the hosts that currently accept tasks.
    CannotStart,
    /// The task is about to be assigned.
    Dispatching,
    /// The only worker that suits the task gets no node.
    BlockedWorker(BlockedWorker),
    /// No worker can take the task, and this remote comes closest among those that its job names.
    Remote {
        remote: RemoteName,
        obstacle: RemoteObstacle,
    },
    /// The workers that suit the task serve other owners.
    OtherOwner {
        remedy: OwnerRemedy,
    },
    /// Only temporary workers suit the task, and they end before it is expected to.
    WorkersEndTooSoon,
    /// The task has just failed within seconds on this machine, so its retry waits for another.
    AvoidsMachine {
        machine: String,
        minutes_max: u64,
    },
}

impl WaitReason {
    /// Whether the task cannot start until a user or operator intervenes.
    pub fn needs_a_change(&self) -> bool {
        match self {
            WaitReason::Dependency { state, .. } => *state == Some(TaskState::Completed),
            // An empty pool needs no intervention, because it may still grow.
            WaitReason::NoReadyNode { nodes, disabled, failed, resizing_to } => {
                *nodes > 0 && disabled + failed >= *nodes && resizing_to.is_none()
            }
            WaitReason::Remote { obstacle, .. } => *obstacle != RemoteObstacle::NoWorker,
            WaitReason::Share { share, .. } => exceeds_limit_alone(share),
            WaitReason::Ranks { is_too_large, .. } => *is_too_large,
            WaitReason::NoPool { .. }
            | WaitReason::NoGpuType { .. }
            | WaitReason::Start(StartObstacle::Never(_) | StartObstacle::HeldByCluster(_))
            | WaitReason::PoolDeleting
            | WaitReason::BlockedWorker(_)
            | WaitReason::OtherOwner { .. }
            | WaitReason::TooOld
            | WaitReason::TooLarge { .. }
            | WaitReason::PreparationFailed { .. }
            | WaitReason::NoInterNodeCommunication
            | WaitReason::SlotsForGangs { .. }
            | WaitReason::TooFewNodes { .. }
            | WaitReason::MachineTooSmall { .. } => true,
            _ => false,
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WaitReason::JobNotActive { state } => write!(f, "its job is {}", state.as_str()),
            WaitReason::Start(obstacle) => obstacle.fmt(f),
            WaitReason::Backoff { until } => write!(f, "it will be retried at {until}"),
            WaitReason::Dependency { on, state: None } => {
                write!(f, "it depends on {on}, which does not exist")
            }
            WaitReason::Dependency { on, state: Some(TaskState::Completed) } => {
                write!(f, "it depends on {on}, which ended without satisfying the dependency")
            }
            WaitReason::Dependency { on, state: Some(state) } => {
                write!(f, "it depends on {on}, which is {}", state.as_str())
            }
            WaitReason::Borrowed { by: Some(task) } => write!(f, "task {task} runs its call"),
            WaitReason::Borrowed { by: None } => f.write_str("it is returning to the queue"),
            WaitReason::Submitting => f.write_str("its job is still being submitted"),
            WaitReason::TooOld => {
                f.write_str("it was added more than 180 days ago, and is too old to start")
            }
            WaitReason::PreviousRunEnding { node } => {
                write!(
                    f,
                    "node {node} has not yet confirmed that the task's previous run has \
                           ended"
                )
            }
            WaitReason::ParallelLimit { limit } => {
                write!(
                    f,
                    "its job has reached its limit on running tasks (maxParallelTasks = {limit})"
                )
            }
            WaitReason::Assigned { node } => {
                write!(f, "it is assigned to node {node}, which will start it")
            }
            WaitReason::NoPool { pool } => write!(f, "there is no pool `{pool}`"),
            WaitReason::NoReadyNode { nodes: 0, resizing_to: None, .. } => {
                f.write_str("its pool has no nodes")
            }
            WaitReason::NoReadyNode { nodes, disabled, failed, resizing_to } => {
                write_no_ready_node(f, *nodes, *disabled, *failed, *resizing_to)
            }
            WaitReason::PoolDeleting => f.write_str("its pool is being deleted"),
            WaitReason::TooLarge { needs, largest } => {
                write!(f, "needs {needs} slots, the largest node has {largest}")
            }
            WaitReason::NoFreeSlots { free: 0, .. } => f.write_str("all slots are busy"),
            WaitReason::NoFreeSlots { needs, free } => {
                write!(f, "needs {needs} slots, but no node has more than {free} free")
            }
            WaitReason::Manager => {
                f.write_str("its job's manager task has not started yet, or is waiting to restart")
            }
            WaitReason::Preparing { node } => {
                write!(
                    f,
                    "it is assigned to node {node}, which must run the job's preparation task first"
                )
            }
            WaitReason::PreparationFailed { nodes } => {
                write!(
                    f,
                    "its job's preparation task failed on all {nodes} nodes that could run the job"
                )
            }
            WaitReason::NoChosenHost => f.write_str(
                "its job asks for specific hosts or labels, and no matching host in its pool \
                 accepts tasks (see `lote host list`)",
            ),
            WaitReason::CannotStart => f.write_str(
                "its job could not start on the machines that accept tasks; `lote inspect task` \
                 shows why",
            ),
            WaitReason::NoMounts => {
                f.write_str("no suitable machine can mount its folder; `lote host list` shows why")
            }
            WaitReason::OldWorkers => f.write_str(
                "the suitable workers run a version of Lote that is too old for its job; upgrade \
                 at least one of them (see `lote host list`)",
            ),
            WaitReason::NoNodeForManager => f.write_str(
                "it is a manager task that needs a node to itself, and no suitable node is empty",
            ),
            WaitReason::NoInterNodeCommunication => f.write_str(
                "it is a multi-instance task, and its pool has enableInterNodeCommunication = \
                 false",
            ),
            WaitReason::SlotsForGangs { slots } => {
                write!(
                    f,
                    "it is a multi-instance task, and its pool has taskSlotsPerNode = {slots}, \
                     not 1"
                )
            }
            WaitReason::TooFewNodes { needs, nodes } => {
                write!(
                    f,
                    "needs {needs} nodes at the same time, its pool has {nodes} that could take it"
                )
            }
            WaitReason::NoEmptyNodes { needs, empty } => {
                write!(
                    f,
                    "needs {needs} empty nodes at the same time, but its pool has {empty} at the \
                     moment"
                )
            }
            WaitReason::Limit { name, most } => {
                write!(
                    f,
                    "it needs `{name}`, whose limit of {most} has been reached (see `lote limit \
                     list`)"
                )
            }
            WaitReason::Share { share, owner, borrows_with } => {
                write_user_limit(f, share, owner.as_deref(), borrows_with.as_deref())
            }
            WaitReason::Ranks { needs, room, is_too_large: true } => {
                write!(
                    f,
                    "needs room for {needs} ranks, but the machines of its pool can run at most \
                     {room}"
                )
            }
            WaitReason::Ranks { needs, room, .. } => {
                write!(
                    f,
                    "needs room for {needs} ranks, but the machines have room for only {room} at \
                     the moment"
                )
            }
            WaitReason::MachineTooSmall { needs, has } => {
                write!(
                    f,
                    "needs {needs}; the largest machine of its pool has {}",
                    has.short_of(needs)
                )
            }
            WaitReason::MachineBusy { needs, free } => write_busy_machine(f, needs, free),
            WaitReason::MachinesBusy { needs, with_room: 0 } => {
                write!(f, "needs {needs} machines at the same time, but none has room for it")
            }
            WaitReason::MachinesBusy { needs, with_room } => {
                write!(
                    f,
                    "needs {needs} machines at the same time, but there is room on only {with_room}"
                )
            }
            WaitReason::NoGpuType { wanted } => {
                write!(
                    f,
                    "needs GPUs of type `{wanted}`, and no machine of its pool has that type (see \
                     `lote host list`)"
                )
            }
            WaitReason::InLine => f.write_str(
                "a machine has room for it; it will start unless that machine is reserved for \
                 another job or a planned drain",
            ),
            WaitReason::MachineUnknown => f.write_str(
                "the workers of its pool do not report their machines' resources; upgrade the \
                 workers",
            ),
            WaitReason::BlockedWorker(worker) => worker.fmt(f),
            WaitReason::OtherOwner { remedy } => {
                write!(f, "the suitable workers run only the jobs of other owners; {remedy}")
            }
            WaitReason::Remote { remote, obstacle } => obstacle.write(f, remote),
            WaitReason::WorkersEndTooSoon => f.write_str(
                "the suitable temporary workers will exit before the task could finish. The \
                 estimate is the task's time limit or, without one, the longest successful run in \
                 its job",
            ),
            WaitReason::AvoidsMachine { machine, minutes_max } => write!(
                f,
                "it failed within seconds on {machine}, so its retry waits up to {minutes_max} \
                 minutes for another machine"
            ),
            WaitReason::Dispatching => f.write_str("it is about to be assigned to a node"),
        }
    }
}

/// Whether the task would exceed the limit even if its owner held nothing else.
fn exceeds_limit_alone(share: &UserLimit) -> bool {
    share.needs > share.each.into()
}

/// Names the resources that are short. If only one is, and some of it is free, names that amount
/// instead, because the user could ask for less.
fn write_busy_machine(
    f: &mut fmt::Formatter<'_>,
    needs: &Resources,
    free: &Resources,
) -> fmt::Result {
    let shortages: Vec<(&str, bool)> = [
        (needs.cores > free.cores).then_some(("cores", free.cores > 0)),
        (needs.memory_mib > free.memory_mib).then_some(("memory", free.memory_mib > 0)),
        (needs.gpus > free.gpus).then_some(("GPUs", free.gpus > 0)),
    ]
    .into_iter()
    .flatten()
    .collect();

    write!(f, "needs {needs}; ")?;
    match shortages[..] {
        [(_, true)] => {
            write!(f, "the least busy suitable machine has only {} free", free.short_of(needs))
        }
        [(only, false)] => write!(f, "no suitable machine has any free {only}"),
        [(first, _), (second, _)] => {
            write!(f, "no suitable machine has enough free {first} and {second}")
        }
        _ => write!(f, "no suitable machine has enough free cores, memory and GPUs"),
    }
}

fn write_no_ready_node(
    f: &mut fmt::Formatter<'_>,
    nodes: u32,
    disabled: u32,
    failed: u32,
    resizing_to: Option<u32>,
) -> fmt::Result {
    match nodes {
        0 => f.write_str("its pool has no nodes yet")?,
        1 => f.write_str("the only node of its pool does not accept tasks")?,
        _ => write!(f, "none of the {nodes} nodes of its pool accepts tasks")?,
    }

    if disabled > 0 {
        write!(
            f,
            "; {disabled} drained or disabled (see `lote node enable` and `lote host resume`)"
        )?;
    }
    if failed > 0 {
        write!(
            f,
            "; {failed} unusable or with a failed start task (see `lote pool list` and `lote node \
             list`)"
        )?;
    }
    resizing_to.map_or(Ok(()), |target| write!(f, "; the pool is being resized to {target}"))
}

fn write_user_limit(
    f: &mut fmt::Formatter<'_>,
    share: &UserLimit,
    owner: Option<&str>,
    borrows_with: Option<&str>,
) -> fmt::Result {
    let amount = |units: u64| {
        if share.is_memory { Mib(units).to_string() } else { units.to_string() }
    };
    let owner = owner.unwrap_or("the account");
    let name = &share.name;
    let has = amount(share.has);
    let needs = amount(share.needs);
    let each = amount(share.each.into());

    if exceeds_limit_alone(share) {
        write!(f, "needs {needs} of `{name}`, but each user may have at most {each}")?;
    } else if share.has >= share.each.into() {
        write!(f, "{owner} is already using {has} of `{name}`, which is the limit for each user")?;
    } else {
        write!(
            f,
            "needs {needs} of `{name}`, but {owner} is already using {has}, and each user may have \
             at most {each}"
        )?;
    }

    f.write_str(" (see `lote limit list`)")?;
    borrows_with
        .iter()
        .try_for_each(|option| write!(f, "; with {option} it could borrow unused resources"))
}
