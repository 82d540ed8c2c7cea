//! Converts commands to and from the format of the older releases.

use super::{RELEASED_FORMAT_VERSION, action as released};
use crate::state::command::{
    Action, Command, ReplacementMode, SIZE_MAX, ScheduleOperation, TaskAdd, TaskArray,
};
use crate::state::subjects::accounts::audit::AuditedChange;
use lote_types::model::{AttemptRef, JobId, ReportedAttemptDetails, TaskDependencyRules};
use lote_types::protocol::codec;
use lote_types::stored_formats::host::AttemptDetailList;
use lote_types::stored_formats::job::{JobPatch, JobSpec, SchedulePatch, ScheduleSpec};
use lote_types::stored_formats::pool::{PoolPatch, PoolSpec};
use lote_types::stored_formats::task::{TaskExtra, TaskSpec};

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
        Action::By { deed: audit_entry, .. } => {
            codec::encode(AUDITED_VERSION, &(audit_entry, released)).ok()
        }
        _ => codec::encode(RELEASED_FORMAT_VERSION, &released).ok(),
    }
}

/// As [`encode`], but also returns `None` if the old format would drop one of the command's fields.
pub fn encode_without_loss(command: &Command) -> Option<Vec<u8>> {
    let bytes = encode(command)?;
    // If the command is too large even in this shortest format, return it anyway, so that the
    // refusal states the smallest size.
    let is_lossless =
        bytes.len() as u64 > SIZE_MAX || decode(&bytes).is_ok_and(|decoded| decoded == *command);
    is_lossless.then_some(bytes)
}

pub fn decode(bytes: &[u8]) -> Result<Command, codec::Error> {
    let (audit_entry, command): (Option<Box<AuditedChange>>, released::Command) =
        match codec::schema_version(bytes) {
            Some(AUDITED_VERSION) => codec::decode(AUDITED_VERSION, bytes, SIZE_MAX)
                .map(|(audit_entry, command)| (Some(audit_entry), command))?,
            _ => (None, codec::decode(RELEASED_FORMAT_VERSION, bytes, SIZE_MAX)?),
        };

    let action = match (audit_entry, from_released(command.action)) {
        (Some(audit_entry), action) => Action::By { deed: audit_entry, action: Box::new(action) },
        (None, action) => action,
    };
    Ok(Command { account: command.account, key: command.key, action })
}

/// Expands to a `match` that converts the commands whose fields are the same in both formats.
/// `$arms` handles the other commands.
macro_rules! convert {
    ($action:expr, $from:ident => $to:ident, { $($arms:tt)* }) => {
        convert!(@ $action, $from => $to, { $($arms)* }
            AccountAdd { name, keys }
            PoolResize { pool, condition, dedicated, low_priority, timeout, option }
            PoolStopResize { pool, condition }
            PoolDelete { pool, condition }
            PoolSettled { pool, errors }
            HostUnknown { host }
            HostLost { host }
            NodeGrant { pool, host, node_id, dedicated }
            NodeRevoke { node, option }
            NodeGone { node }
            NodeReport { node, phase, start_task, errors }
            JobDisable { job, condition, tasks }
            JobEnable { job, condition }
            JobTerminate { job, condition, reason, force }
            JobDelete { job, condition, force }
            JobExpire { job }
            JobCheckComplete { job }
            TaskPut { job, task, condition, max_wall_clock, retention, max_retry_count }
            TaskTerminate { job, task, condition }
            TaskReactivate { job, task, condition }
            TaskDelete { job, task, condition }
            Assign { node, tasks }
            Recalled { node, attempts }
            Report { node, attempts }
            RetryDue { tasks }
            Continue { cursor }
            ClusterInit { settings }
            TokenAdd { token, secret_hash, role, expires, uses, note }
            TokenRevoke { token }
            MemberRemove { peer }
            CoordinatorFounded { admission, member }
            VersionRaise { to, witnesses }
            VersionHold {}
            VersionRelease {}
            ScheduleCheck { schedule }
            CoordinatorLeave { peer }
            CoordinatorLeft { peer }
            HostDrain { peer, forced }
            Output { producer, peer, put }
            ApplicationChange { application, change }
            Preempt { node, priority, attempts }
            AssignGang { task, nodes }
            Coordinated { node, attempts }
            NodeChange { pool, node, change }
            PreparationsRemove { job }
            ReimageAllow { is_allowed }
            Evict { manager, victim }
            PoolAutoScale { pool, condition, change }
            PoolScaled { pool, revision, run, targets, option }
            PoolsSampled { samples }
            NodesRemove { pool, condition, nodes, timeout, option }
            NodeRebooted { node, asked }
            NodePreempt { node }
            NodeReturn { node, host }
            AccountKeys { change }
            HostMaintain { peer, begins }
            JobFollow { job, others }
            JobRequest { job, request }
            LimitSet { name, most }
            AccessChange { change }
            AccountRemove { name }
            CertificateChange { change }
        )
    };
    (
        @ $action:expr, $from:ident => $to:ident, { $($arms:tt)* }
        $($name:ident { $($member:ident),* })*
    ) => {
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
        Old::Used { attempts } => Action::Facts {
            attempts: AttemptDetailList::Used(attempts).into(),
        },
        Old::Contained { attempts } => Action::Facts {
            attempts: AttemptDetailList::Contained(attempts).into(),
        },
        Old::Failed { attempts } => Action::Facts {
            attempts: AttemptDetailList::Said(attempts).into(),
        },
        Old::Peaked { attempts } => Action::Facts {
            attempts: AttemptDetailList::Peaked(attempts).into(),
        },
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
        Old::ScheduleAddWith { spec, extras } => Action::ScheduleAdd {
            spec: Box::new(spec.join(extras)),
        },
        Old::ScheduleChange { schedule, condition, change } => {
            Action::ScheduleChange { schedule, condition, change: change.into() }
        }
        Old::SchedulePatchWith { schedule, condition, patch, extras } => {
            let change = ScheduleOperation::Patch(Box::new(patch.join(extras)));
            Action::ScheduleChange { schedule, condition, change }
        }
        Old::TasksAdd { job, tasks } => {
            add_tasks(
                job,
                tasks
                    .into_iter()
                    .map(|task| join(task, TaskDependencyRules::default(), Vec::new()))
                    .collect(),
            )
        }
        Old::TiedTasksAdd { job, tasks } => {
            add_tasks(
                job,
                tasks.into_iter().map(|(task, ties)| join(task, ties, Vec::new())).collect(),
            )
        }
        Old::TasksAddWith { job, tasks } => {
            add_tasks(
                job,
                tasks.into_iter().map(|(task, ties, extras)| join(task, ties, extras)).collect(),
            )
        }
        Old::ArrayAdd { job, array } => Action::ArrayAdd { job, array: Box::new((*array).into()) },
        Old::HostJoined { peer, name, boot, capacity, address, software } => {
            Action::HostJoined { peer, name, boot, capacity, address, software, machine: None }
        }
        Old::HostPresented { peer, name, boot, capacity, address, software, machine } => {
            Action::HostJoined {
                peer,
                name,
                boot,
                capacity,
                address,
                software,
                machine: Some(machine),
            }
        }
        Old::MemberAdmit { token, admission } => {
            Action::MemberAdmit { token, admission, replacing: ReplacementMode::AtOnce }
        }
        Old::MemberReplace { token, admission } => {
            Action::MemberAdmit { token, admission, replacing: ReplacementMode::InTwoSteps }
        }
    })
}

fn to_released(action: Action) -> Option<released::Action> {
    use released::Action as Old;
    Some(convert!(action, Action => Old, {
        Action::Blob(action) => Old::Blob(action),
        Action::Facts { attempts } => match single_fact_list(&attempts)? {
            AttemptDetailList::Used(attempts) => Old::Used { attempts },
            AttemptDetailList::Contained(attempts) => Old::Contained { attempts },
            AttemptDetailList::Said(attempts) => Old::Failed { attempts },
            AttemptDetailList::Peaked(attempts) => Old::Peaked { attempts },
        },
        Action::PoolAdd { spec } => match PoolSpec::split(*spec) {
            (spec, extras) if extras.is_empty() => Old::PoolAdd { spec: Box::new(spec) },
            (spec, extras) => Old::PoolAddWith { spec: Box::new(spec), extras },
        },
        Action::PoolPatch { pool, condition, patch } => match PoolPatch::split(*patch) {
            (patch, None) => Old::PoolPatch { pool, condition, patch: Box::new(patch) },
            (patch, Some(packages)) => Old::PoolPatchWith {
                pool,
                condition,
                patch: Box::new(patch),
                packages,
            },
        },
        Action::JobAdd { spec } => match JobSpec::split(*spec) {
            (spec, extras) if extras.is_empty() => Old::JobAdd { spec: Box::new(spec) },
            (spec, extras) => Old::JobAddWith { spec: Box::new(spec), extras },
        },
        Action::JobPatch { job, condition, patch } => match JobPatch::split(*patch) {
            (patch, None) => Old::JobPatch { job, condition, patch: Box::new(patch) },
            (patch, Some(auto)) => {
                Old::JobPatchWith {
                    job,
                    condition,
                    patch: Box::new(patch),
                    auto_pool: Box::new(auto),
                }
            }
        },
        Action::ScheduleAdd { spec } => match ScheduleSpec::split(*spec) {
            (spec, extras) if extras.is_empty() => Old::ScheduleAdd { spec: Box::new(spec) },
            (spec, extras) => Old::ScheduleAddWith { spec: Box::new(spec), extras },
        },
        Action::ScheduleChange { schedule, condition, change } => {
            let change = match change {
                ScheduleOperation::Patch(patch) => match SchedulePatch::split(*patch) {
                    (patch, extras) if extras.is_empty() =>
                        released::ScheduleChange::Patch(Box::new(patch)),
                    (patch, extras) => {
                        return Some(Old::SchedulePatchWith {
                            schedule,
                            condition,
                            patch: Box::new(patch),
                            extras,
                        });
                    }
                },
                ScheduleOperation::Disable => released::ScheduleChange::Disable,
                ScheduleOperation::Enable => released::ScheduleChange::Enable,
                ScheduleOperation::Terminate { force } =>
                    released::ScheduleChange::Terminate { force },
                ScheduleOperation::Delete => released::ScheduleChange::Delete,
                ScheduleOperation::Discard => released::ScheduleChange::Discard,
            };
            Old::ScheduleChange { schedule, condition, change }
        }
        Action::TasksAdd { job, tasks } => add_tasks(job, tasks),
        Action::ArrayAdd { job, array } => Old::ArrayAdd { job, array: Box::new((*array).into()) },
        Action::HostJoined { peer, name, boot, capacity, address, software, machine } =>
            match machine {
                None => Old::HostJoined { peer, name, boot, capacity, address, software },
                Some(machine) =>
                    Old::HostPresented { peer, name, boot, capacity, address, software, machine },
            },
        Action::MemberAdmit { token, admission, replacing } => match replacing {
            ReplacementMode::AtOnce => Old::MemberAdmit { token, admission },
            ReplacementMode::InTwoSteps => Old::MemberReplace { token, admission },
        },
        _ => return None,
    }))
}

/// Converts attempt details to the list of one old-format command; `None` if they mix kinds or
/// include a kind that the old format lacks.
pub(super) fn single_fact_list(
    attempts: &[(AttemptRef, ReportedAttemptDetails)],
) -> Option<AttemptDetailList> {
    if attempts.iter().any(|(_, facts)| facts.others.is_some()) {
        return None;
    }

    let mut lists = AttemptDetailList::split(attempts);
    (lists.len() < 2).then(|| lists.pop().unwrap_or(AttemptDetailList::Used(Vec::new())))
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

fn split(task: TaskAdd) -> (released::TaskAdd, TaskDependencyRules, Vec<TaskExtra>) {
    let TaskAdd { spec, slots, max_wall_clock, retention, max_retry_count, ties } = task;
    let (spec, extras) = TaskSpec::split(spec);
    (released::TaskAdd { spec, slots, max_wall_clock, retention, max_retry_count }, ties, extras)
}

fn join(task: released::TaskAdd, ties: TaskDependencyRules, extras: Vec<TaskExtra>) -> TaskAdd {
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

impl From<released::ScheduleChange> for ScheduleOperation {
    fn from(change: released::ScheduleChange) -> ScheduleOperation {
        match change {
            released::ScheduleChange::Patch(patch) => {
                ScheduleOperation::Patch(Box::new(patch.join(Vec::new())))
            }
            released::ScheduleChange::Disable => ScheduleOperation::Disable,
            released::ScheduleChange::Enable => ScheduleOperation::Enable,
            released::ScheduleChange::Terminate { force } => ScheduleOperation::Terminate { force },
            released::ScheduleChange::Delete => ScheduleOperation::Delete,
            released::ScheduleChange::Discard => ScheduleOperation::Discard,
        }
    }
}
