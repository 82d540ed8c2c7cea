//! Slurm's job states and reasons. Lote adds none of its own, because programs fail on unknown
//! values.

use crate::record::{Job, Task};
use lote_api::views::{FailureCause, JobStatus, WaitCause};
use lote_types::model::TaskState;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Pending,
    Configuring,
    Running,
    Completing,
    Completed,
    Failed,
    Timeout,
    OutOfMemory,
    Cancelled,
    NodeFail,
    Preempted,
}

const ALL: [(State, &str, &str); 11] = [
    (State::Pending, "PENDING", "PD"),
    (State::Configuring, "CONFIGURING", "CF"),
    (State::Running, "RUNNING", "R"),
    (State::Completing, "COMPLETING", "CG"),
    (State::Completed, "COMPLETED", "CD"),
    (State::Failed, "FAILED", "F"),
    (State::Timeout, "TIMEOUT", "TO"),
    (State::OutOfMemory, "OUT_OF_MEMORY", "OOM"),
    (State::Cancelled, "CANCELLED", "CA"),
    (State::NodeFail, "NODE_FAIL", "NF"),
    (State::Preempted, "PREEMPTED", "PR"),
];

/// States of Slurm that no job here is ever in.
const NEVER: &[(&str, &str)] = &[
    ("BOOT_FAIL", "BF"),
    ("DEADLINE", "DL"),
    ("LAUNCH_FAILED", "LF"),
    ("RECONFIG_FAIL", "RF"),
    ("REQUEUE_FED", "RF"),
    ("REQUEUE_HOLD", "RH"),
    ("REQUEUED", "RQ"),
    ("RESIZING", "RS"),
    ("REVOKED", "RV"),
    ("SIGNALING", "SI"),
    ("SPECIAL_EXIT", "SE"),
    ("STAGE_OUT", "SO"),
    ("STOPPED", "ST"),
    ("SUSPENDED", "S"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    None,
    Resources,
    Priority,
    Dependency,
    DependencyNever,
    Held,
    HeldByCluster,
    Begin,
    ArrayLimit,
    Licenses,
    ExitCode,
    TimeLimit,
    NodeDown,
    Launch,
}

impl Reason {
    pub fn text(self) -> &'static str {
        match self {
            Reason::None => "None",
            Reason::Resources => "Resources",
            Reason::Priority => "Priority",
            Reason::Dependency => "Dependency",
            Reason::DependencyNever => "DependencyNeverSatisfied",
            Reason::Held => "JobHeldUser",
            Reason::HeldByCluster => "JobHeldAdmin",
            Reason::Begin => "BeginTime",
            Reason::ArrayLimit => "JobArrayTaskLimit",
            Reason::Licenses => "Licenses",
            Reason::ExitCode => "NonZeroExitCode",
            Reason::TimeLimit => "TimeLimit",
            Reason::NodeDown => "NodeDown",
            Reason::Launch => "JobLaunchFailure",
        }
    }
}

impl State {
    pub fn long(self) -> &'static str {
        ALL.iter().find(|(state, ..)| *state == self).map_or("", |(_, long, _)| long)
    }

    pub fn short(self) -> &'static str {
        ALL.iter().find(|(state, ..)| *state == self).map_or("", |(_, _, short)| short)
    }

    pub fn is_open(self) -> bool {
        matches!(self, State::Pending | State::Configuring | State::Running | State::Completing)
    }

    /// Parses a comma-separated list of states. The error holds an unknown name.
    pub fn list(text: &str) -> Result<Vec<State>, String> {
        let mut states = Vec::new();
        for name in text.split(',').filter(|name| !name.is_empty()) {
            let name = name.trim().to_uppercase();
            if name == "ALL" {
                states.extend(ALL.map(|(state, ..)| state));
                continue;
            }

            match ALL.iter().find(|(_, long, short)| [*long, *short].contains(&name.as_str())) {
                Some((state, ..)) => states.push(*state),
                None if NEVER
                    .iter()
                    .any(|(long, short)| [*long, *short].contains(&name.as_str())) => {}
                None => return Err(name),
            }
        }
        Ok(states)
    }

    pub fn of_task(task: &Task) -> (State, Reason) {
        match (task.state, task.result) {
            (TaskState::Active, _) => (State::Pending, Reason::Resources),
            (TaskState::Preparing, _) => (State::Configuring, Reason::None),
            (TaskState::Running, _) => (State::Running, Reason::None),
            _ if task.is_ending => (State::Completing, Reason::None),
            _ if task.is_preempted => (State::Preempted, Reason::None),
            (_, None) => (State::Completed, Reason::None),
            (_, Some(FailureCause::WallClock)) => (State::Timeout, Reason::TimeLimit),
            (_, Some(FailureCause::Memory)) => (State::OutOfMemory, Reason::ExitCode),
            (_, Some(FailureCause::Ended)) => (State::Cancelled, Reason::None),
            (_, Some(FailureCause::Host)) => (State::NodeFail, Reason::NodeDown),
            (_, Some(FailureCause::Start)) => (State::Failed, Reason::Launch),
            (_, Some(FailureCause::ExitCode)) => (State::Failed, Reason::ExitCode),
        }
    }

    pub fn of_waiting(why: WaitCause) -> (State, Reason) {
        let reason = match why {
            WaitCause::Never => Reason::DependencyNever,
            WaitCause::Dependency => Reason::Dependency,
            WaitCause::Held => Reason::Held,
            WaitCause::HeldByCluster => Reason::HeldByCluster,
            WaitCause::Backoff => Reason::Begin,
            WaitCause::Parallel => Reason::ArrayLimit,
            WaitCause::Limit => Reason::Licenses,
            WaitCause::Pool | WaitCause::Resources => Reason::Resources,
        };
        (State::Pending, reason)
    }

    /// Returns the state of tasks that never ran because their job ended.
    pub fn of_unstarted(standing: JobStatus) -> (State, Reason) {
        match standing {
            JobStatus::Skipped => (State::Cancelled, Reason::Dependency),
            JobStatus::TimedOut => (State::Timeout, Reason::TimeLimit),
            _ => (State::Cancelled, Reason::None),
        }
    }

    /// Returns the state of a job that has no tasks, or tasks with names instead of numbers.
    pub fn of_job(job: &Job) -> (State, Reason) {
        match job.standing {
            JobStatus::Running => (State::Running, Reason::None),
            JobStatus::Waiting | JobStatus::Idle => (State::Pending, Reason::Resources),
            JobStatus::Disabled => (State::Pending, Reason::Held),
            JobStatus::Ending | JobStatus::Deleting => (State::Completing, Reason::None),
            JobStatus::Failed => (State::Failed, Reason::ExitCode),
            JobStatus::Cancelled | JobStatus::Skipped | JobStatus::TimedOut => {
                State::of_unstarted(job.standing)
            }
            JobStatus::Done => (State::Completed, Reason::None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_read_by_both_names() {
        assert_eq!(
            State::list("PD,running,CG"),
            Ok(vec![State::Pending, State::Running, State::Completing])
        );
        assert_eq!(State::list("all").unwrap().len(), ALL.len());
        assert_eq!(State::list("PD,CF,RF,RH,RQ,SE"), Ok(vec![State::Pending, State::Configuring]));
        assert_eq!(State::list("gone"), Err("GONE".to_owned()));
    }

    #[test]
    fn each_end_has_its_state() {
        let told = |result: Option<FailureCause>| {
            let task = Task { state: TaskState::Completed, result, ..Task::default() };
            let (state, reason) = State::of_task(&task);
            format!("{} {}", state.long(), reason.text())
        };
        for (result, expected) in [
            (None, "COMPLETED None"),
            (Some(FailureCause::ExitCode), "FAILED NonZeroExitCode"),
            (Some(FailureCause::WallClock), "TIMEOUT TimeLimit"),
            (Some(FailureCause::Memory), "OUT_OF_MEMORY NonZeroExitCode"),
            (Some(FailureCause::Ended), "CANCELLED None"),
            (Some(FailureCause::Host), "NODE_FAIL NodeDown"),
            (Some(FailureCause::Start), "FAILED JobLaunchFailure"),
        ] {
            assert_eq!(told(result), expected);
        }
    }
}
