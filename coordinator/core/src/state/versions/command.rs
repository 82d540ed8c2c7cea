//! Converts commands to and from the format of the older releases.

use super::{VERSION, action as released};
use crate::state::audit::AuditedChange;
use crate::state::command::{
    Action, Command, Replacing, SIZE_MAX, ScheduleChange, TaskAdd, TaskArray,
};
use crate::state::version::ClusterVersion;
use lote_types::model::{AttemptFacts, AttemptRef, JobId, TaskTies};
use lote_types::protocol::codec;
use lote_types::versions::host::FactList;
use lote_types::versions::job::{JobPatch, JobSpec, SchedulePatch, ScheduleSpec};
use lote_types::versions::pool::{PoolPatch, PoolSpec};
use lote_types::versions::task::{TaskExtra, TaskSpec};

/// The version byte of an encoding that holds an audit log entry followed by an old-format command.
/// Used only for commands that would be too large as text.
const AUDITED_VERSION: u8 = 3;

/// Encodes a command in the old format; `None` if the older release has no such command.
pub fn encode(command: &Command) -> Option<Vec<u8>> {
    let account = command.account;
    let key = command.key;
    let action = to_released(command.action.bare().clone())?;
    let released = released::Command { account, key, action };

    match &command.action {
        Action::By { deed, .. } => codec::encode(AUDITED_VERSION, &(deed, released)).ok(),
        _ => codec::encode(VERSION, &released).ok(),
    }
}

/// As [`encode`], but also returns `None` if the old format would drop one of the command's fields.
pub fn encode_without_loss(command: &Command) -> Option<Vec<u8>> {
    let bytes = encode(command)?;
    // If the command is too large even in this shortest format, return it anyway, so that the
    // refusal states the smallest size.
    let is_whole =
        bytes.len() as u64 > SIZE_MAX || decode(&bytes).is_ok_and(|read| read == *command);
    is_whole.then_some(bytes)
}

pub fn decode(bytes: &[u8]) -> Result<Command, codec::Error> {
    let (deed, command): (Option<Box<AuditedChange>>, released::Command) =
        match codec::version_of(bytes) {
            Some(AUDITED_VERSION) => codec::decode(AUDITED_VERSION, bytes, SIZE_MAX)
                .map(|(deed, command)| (Some(deed), command))?,
            _ => (None, codec::decode(VERSION, bytes, SIZE_MAX)?),
        };

    let action = match (deed, from_released(command.action)) {
        (Some(deed), action) => Action::By { deed, action: Box::new(action) },
        (None, action) => action,
    };
    Ok(Command { account: command.account, key: command.key, action })
}

/// Expands to a `match` that converts the commands whose fields are the same in both formats.
/// `$arms` handles the other commands.
macro_rules! convert {
    ($action:expr, $from:ident => $to:ident, { $($arms:tt)* }) => {
        convert!(@ $action, $from => $to, { $($arms)* }
            AccountAdd { name, keys } PoolResize { pool, condition, dedicated, low_priority, timeout, option }
            PoolStopResize { pool, condition } PoolDelete { pool, condition } PoolSettled { pool, errors }
            HostUnknown { host } HostLost { host } NodeGrant { pool, host, node_id, dedicated }
            NodeRevoke { node, option } NodeGone { node } NodeReport { node, phase, start_task, errors }
            JobDisable { job, condition, tasks } JobEnable { job, condition }
            JobTerminate { job, condition, reason, force } JobDelete { job, condition, force } JobExpire { job }
            JobCheckComplete { job } TaskPut { job, task, condition, max_wall_clock, retention, max_retry_count }
            TaskTerminate { job, task, condition } TaskReactivate { job, task, condition }
            TaskDelete { job, task, condition } Assign { node, tasks } Recalled { node, attempts }
            Report { node, attempts } RetryDue { tasks } Continue { cursor } ClusterInit { settings }
            TokenAdd { token, secret_hash, role, expires, uses, note } TokenRevoke { token } MemberRemove { peer }
            CoordinatorFounded { admission, member } VersionRaise { to, witnesses } VersionHold {} VersionRelease {}
            ScheduleCheck { schedule } CoordinatorLeave { peer } CoordinatorLeft { peer } HostDrain { peer, forced }
            Output { producer, peer, put } ApplicationChange { application, change }
            Preempt { node, priority, attempts } AssignGang { task, nodes } Coordinated { node, attempts }
            NodeChange { pool, node, change } PreparationsRemove { job } ReimageAllow { is_allowed }
            Evict { manager, victim } PoolAutoScale { pool, condition, change }
            PoolScaled { pool, revision, run, targets, option } PoolsSampled { samples }
            NodesRemove { pool, condition, nodes, timeout, option } NodeRebooted { node, asked }
            NodePreempt { node } NodeReturn { node, host } AccountKeys { change } HostMaintain { peer, begins }
            JobFollow { job, others } JobRequest { job, request } LimitSet { name, most }
            AccessChange { change } AccountRemove { name } CertificateChange { change }
        )
    };
    (@ $action:expr, $from:ident => $to:ident, { $($arms:tt)* } $($name:ident { $($member:ident),* })*) => {
        match $action {
            $($from::$name { $($member),* } => $to::$name { $($member),* },)*
            $($arms)*
        }
    };
}

fn from_released(action: released::Action) -> Action {
    use released::Action as Old;
    let add_tasks = |job, tasks: Vec<_>| Action::TasksAdd { job, tasks };
    convert!(action, Old => Action, {
        Old::Blob(action) => Action::Blob(action),
        Old::Used { attempts } => Action::Facts { attempts: FactList::Used(attempts).into() },
        Old::Contained { attempts } => Action::Facts { attempts: FactList::Contained(attempts).into() },
        Old::Failed { attempts } => Action::Facts { attempts: FactList::Said(attempts).into() },
        Old::Peaked { attempts } => Action::Facts { attempts: FactList::Peaked(attempts).into() },
        Old::PoolAdd { spec } => Action::PoolAdd { spec: Box::new(spec.join(Vec::new())) },
        Old::PoolAddWith { spec, extras } => Action::PoolAdd { spec: Box::new(spec.join(extras)) },
        Old::PoolPatch { pool, condition, patch } => {
            Action::PoolPatch { pool, condition, patch: Box::new(patch.join(None)) }
        }
        Old::PoolPatchWith { pool, condition, patch, packages } => {
            Action::PoolPatch { pool, condition, patch: Box::new(patch.join(Some(packages))) }
        }
        Old::JobAdd { spec } => Action::JobAdd { spec: Box::new(spec.join(Vec::new())) },
        Old::JobAddWith { spec, extras } => Action::JobAdd { spec: Box::new(spec.join(extras)) },
        Old::JobPatch { job, condition, patch } => {
            Action::JobPatch { job, condition, patch: Box::new(patch.join(None)) }
        }
        Old::JobPatchWith { job, condition, patch, auto_pool } => {
            Action::JobPatch { job, condition, patch: Box::new(patch.join(Some(*auto_pool))) }
        }
        Old::ScheduleAdd { spec } => Action::ScheduleAdd { spec: Box::new(spec.join(Vec::new())) },
        Old::ScheduleAddWith { spec, extras } => Action::ScheduleAdd { spec: Box::new(spec.join(extras)) },
        Old::ScheduleChange { schedule, condition, change } => {
            Action::ScheduleChange { schedule, condition, change: change.into() }
        }
        Old::SchedulePatchWith { schedule, condition, patch, extras } => {
            let change = ScheduleChange::Patch(Box::new(patch.join(extras)));
            Action::ScheduleChange { schedule, condition, change }
        }
        Old::TasksAdd { job, tasks } => {
            add_tasks(job, tasks.into_iter().map(|task| join(task, TaskTies::default(), Vec::new())).collect())
        }
        Old::TiedTasksAdd { job, tasks } => {
            add_tasks(job, tasks.into_iter().map(|(task, ties)| join(task, ties, Vec::new())).collect())
        }
        Old::TasksAddWith { job, tasks } => {
            add_tasks(job, tasks.into_iter().map(|(task, ties, extras)| join(task, ties, extras)).collect())
        }
        Old::ArrayAdd { job, array } => Action::ArrayAdd { job, array: Box::new((*array).into()) },
        Old::HostJoined { peer, name, boot, capacity, address, software } => {
            Action::HostJoined { peer, name, boot, capacity, address, software, machine: None }
        }
        Old::HostPresented { peer, name, boot, capacity, address, software, machine } => {
            Action::HostJoined { peer, name, boot, capacity, address, software, machine: Some(machine) }
        }
        Old::MemberAdmit { token, admission } => {
            Action::MemberAdmit { token, admission, replacing: Replacing::AtOnce }
        }
        Old::MemberReplace { token, admission } => {
            Action::MemberAdmit { token, admission, replacing: Replacing::InTwoSteps }
        }
    })
}

fn to_released(action: Action) -> Option<released::Action> {
    use released::Action as Old;
    Some(convert!(action, Action => Old, {
        Action::Blob(action) => Old::Blob(action),
        Action::Facts { attempts } => match one_list(&attempts)? {
            FactList::Used(attempts) => Old::Used { attempts },
            FactList::Contained(attempts) => Old::Contained { attempts },
            FactList::Said(attempts) => Old::Failed { attempts },
            FactList::Peaked(attempts) => Old::Peaked { attempts },
        },
        Action::PoolAdd { spec } => match PoolSpec::split(*spec) {
            (spec, extras) if extras.is_empty() => Old::PoolAdd { spec: Box::new(spec) },
            (spec, extras) => Old::PoolAddWith { spec: Box::new(spec), extras },
        },
        Action::PoolPatch { pool, condition, patch } => match PoolPatch::split(*patch) {
            (patch, None) => Old::PoolPatch { pool, condition, patch: Box::new(patch) },
            (patch, Some(packages)) => Old::PoolPatchWith { pool, condition, patch: Box::new(patch), packages },
        },
        Action::JobAdd { spec } => match JobSpec::split(*spec) {
            (spec, extras) if extras.is_empty() => Old::JobAdd { spec: Box::new(spec) },
            (spec, extras) => Old::JobAddWith { spec: Box::new(spec), extras },
        },
        Action::JobPatch { job, condition, patch } => match JobPatch::split(*patch) {
            (patch, None) => Old::JobPatch { job, condition, patch: Box::new(patch) },
            (patch, Some(auto)) => {
                Old::JobPatchWith { job, condition, patch: Box::new(patch), auto_pool: Box::new(auto) }
            }
        },
        Action::ScheduleAdd { spec } => match ScheduleSpec::split(*spec) {
            (spec, extras) if extras.is_empty() => Old::ScheduleAdd { spec: Box::new(spec) },
            (spec, extras) => Old::ScheduleAddWith { spec: Box::new(spec), extras },
        },
        Action::ScheduleChange { schedule, condition, change } => {
            let change = match change {
                ScheduleChange::Patch(patch) => match SchedulePatch::split(*patch) {
                    (patch, extras) if extras.is_empty() => released::ScheduleChange::Patch(Box::new(patch)),
                    (patch, extras) => {
                        return Some(Old::SchedulePatchWith { schedule, condition, patch: Box::new(patch), extras });
                    }
                },
                ScheduleChange::Disable => released::ScheduleChange::Disable,
                ScheduleChange::Enable => released::ScheduleChange::Enable,
                ScheduleChange::Terminate { force } => released::ScheduleChange::Terminate { force },
                ScheduleChange::Delete => released::ScheduleChange::Delete,
                ScheduleChange::Discard => released::ScheduleChange::Discard,
            };
            Old::ScheduleChange { schedule, condition, change }
        }
        Action::TasksAdd { job, tasks } => add_tasks(job, tasks),
        Action::ArrayAdd { job, array } => Old::ArrayAdd { job, array: Box::new((*array).into()) },
        Action::HostJoined { peer, name, boot, capacity, address, software, machine } => match machine {
            None => Old::HostJoined { peer, name, boot, capacity, address, software },
            Some(machine) => Old::HostPresented { peer, name, boot, capacity, address, software, machine },
        },
        Action::MemberAdmit { token, admission, replacing } => match replacing {
            Replacing::AtOnce => Old::MemberAdmit { token, admission },
            Replacing::InTwoSteps => Old::MemberReplace { token, admission },
        },
        _ => return None,
    }))
}

/// Converts attempt details to the list of one old-format command; `None` if they mix kinds or
/// include a kind that the old format lacks.
fn one_list(attempts: &[(AttemptRef, AttemptFacts)]) -> Option<FactList> {
    if attempts.iter().any(|(_, facts)| facts.others.is_some()) {
        return None;
    }

    let mut lists = FactList::split(attempts);
    (lists.len() < 2).then(|| lists.pop().unwrap_or(FactList::Used(Vec::new())))
}

/// Returns the lowest cluster version that supports a command with these attempt details.
pub fn facts_since(attempts: &[(AttemptRef, AttemptFacts)]) -> ClusterVersion {
    match one_list(attempts) {
        Some(FactList::Used(_) | FactList::Contained(_)) => ClusterVersion::V8,
        Some(FactList::Said(_) | FactList::Peaked(_)) => ClusterVersion::V9,
        None => ClusterVersion::V10,
    }
}

/// Builds the old-format command that adds these tasks, choosing the smallest of the three variants
/// that can hold them.
fn add_tasks(job: JobId, tasks: Vec<TaskAdd>) -> released::Action {
    let has_extras = has_extras(&tasks);
    let has_ties = tasks.iter().any(|task| !task.ties.is_empty());
    let tasks = tasks.into_iter().map(split);

    if has_extras {
        released::Action::TasksAddWith { job, tasks: tasks.collect() }
    } else if has_ties {
        released::Action::TiedTasksAdd {
            job,
            tasks: tasks.map(|(task, ties, _)| (task, ties)).collect(),
        }
    } else {
        released::Action::TasksAdd { job, tasks: tasks.map(|(task, ..)| task).collect() }
    }
}

/// Whether one of the tasks has a field that older releases keep in a list of extras.
pub fn has_extras(tasks: &[TaskAdd]) -> bool {
    tasks.iter().map(|task| &task.spec).any(|spec| {
        spec.has_token
            || !spec.packages.is_empty()
            || spec.container.is_some()
            || spec.multi_instance.is_some()
    })
}

fn split(task: TaskAdd) -> (released::TaskAdd, TaskTies, Vec<TaskExtra>) {
    let TaskAdd { spec, slots, max_wall_clock, retention, max_retry_count, ties } = task;
    let (spec, extras) = TaskSpec::split(spec);
    (released::TaskAdd { spec, slots, max_wall_clock, retention, max_retry_count }, ties, extras)
}

fn join(task: released::TaskAdd, ties: TaskTies, extras: Vec<TaskExtra>) -> TaskAdd {
    let released::TaskAdd { spec, slots, max_wall_clock, retention, max_retry_count } = task;
    TaskAdd { spec: spec.join(extras), slots, max_wall_clock, retention, max_retry_count, ties }
}

impl From<TaskArray> for released::TaskArray {
    fn from(array: TaskArray) -> released::TaskArray {
        let (task, ties, extras) = split(array.task);
        released::TaskArray { numbers: array.numbers, task, ties, extras }
    }
}

impl From<released::TaskArray> for TaskArray {
    fn from(array: released::TaskArray) -> TaskArray {
        TaskArray { numbers: array.numbers, task: join(array.task, array.ties, array.extras) }
    }
}

impl From<released::ScheduleChange> for ScheduleChange {
    fn from(change: released::ScheduleChange) -> ScheduleChange {
        match change {
            released::ScheduleChange::Patch(patch) => {
                ScheduleChange::Patch(Box::new(patch.join(Vec::new())))
            }
            released::ScheduleChange::Disable => ScheduleChange::Disable,
            released::ScheduleChange::Enable => ScheduleChange::Enable,
            released::ScheduleChange::Terminate { force } => ScheduleChange::Terminate { force },
            released::ScheduleChange::Delete => ScheduleChange::Delete,
            released::ScheduleChange::Discard => ScheduleChange::Discard,
        }
    }
}
