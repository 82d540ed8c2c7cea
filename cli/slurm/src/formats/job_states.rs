//! Slurm's job states and reasons. Lote adds none of its own, because programs fail on unknown
//! values.

use crate::formats::job_rows::{SlurmJob, Task};
use lote_api::job_status::job_views::{JobStatus, JobView, WaitCause, WaitDetail};
use lote_api::task_details::task_views::FailureCause;
use lote_types::model::TaskState;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlurmState {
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

const STATE_NAMES: [(SlurmState, &str, &str); 11] = [
    (SlurmState::Pending, "PENDING", "PD"),
    (SlurmState::Configuring, "CONFIGURING", "CF"),
    (SlurmState::Running, "RUNNING", "R"),
    (SlurmState::Completing, "COMPLETING", "CG"),
    (SlurmState::Completed, "COMPLETED", "CD"),
    (SlurmState::Failed, "FAILED", "F"),
    (SlurmState::Timeout, "TIMEOUT", "TO"),
    (SlurmState::OutOfMemory, "OUT_OF_MEMORY", "OOM"),
    (SlurmState::Cancelled, "CANCELLED", "CA"),
    (SlurmState::NodeFail, "NODE_FAIL", "NF"),
    (SlurmState::Preempted, "PREEMPTED", "PR"),
];

/// States of Slurm that no job here is ever in.
const UNUSED_STATE_NAMES: &[(&str, &str)] = &[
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
pub enum StateReason {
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
    CoreLimit,
    MemoryLimit,
    GpuLimit,
    FitsNoMachine,
    MachineUnavailable,
    ExitCode,
    TimeLimit,
    NodeDown,
    Launch,
}

impl StateReason {
    pub fn text(self) -> &'static str {
        match self {
            StateReason::None => "None",
            StateReason::Resources => "Resources",
            StateReason::Priority => "Priority",
            StateReason::Dependency => "Dependency",
            StateReason::DependencyNever => "DependencyNeverSatisfied",
            StateReason::Held => "JobHeldUser",
            StateReason::HeldByCluster => "JobHeldAdmin",
            StateReason::Begin => "BeginTime",
            StateReason::ArrayLimit => "JobArrayTaskLimit",
            StateReason::Licenses => "Licenses",
            StateReason::CoreLimit => "QOSMaxCpuPerUserLimit",
            StateReason::MemoryLimit => "QOSMaxMemoryPerUser",
            StateReason::GpuLimit => "QOSMaxGRESPerUser",
            StateReason::FitsNoMachine => "PartitionConfig",
            StateReason::MachineUnavailable => "ReqNodeNotAvail",
            StateReason::ExitCode => "NonZeroExitCode",
            StateReason::TimeLimit => "TimeLimit",
            StateReason::NodeDown => "NodeDown",
            StateReason::Launch => "JobLaunchFailure",
        }
    }
}

impl SlurmState {
    pub fn long_name(self) -> &'static str {
        STATE_NAMES.iter().find(|(state, ..)| *state == self).map_or("", |(_, long, _)| long)
    }

    pub fn short_name(self) -> &'static str {
        STATE_NAMES.iter().find(|(state, ..)| *state == self).map_or("", |(_, _, short)| short)
    }

    pub fn is_open(self) -> bool {
        matches!(
            self,
            SlurmState::Pending
                | SlurmState::Configuring
                | SlurmState::Running
                | SlurmState::Completing
        )
    }

    /// Parses a comma-separated list of states. The error holds an unknown name.
    pub fn parse_list(text: &str) -> Result<Vec<SlurmState>, String> {
        let mut states = Vec::new();
        for name in text.split(',').filter(|name| !name.is_empty()) {
            let name = name.trim().to_uppercase();
            if name == "ALL" {
                states.extend(STATE_NAMES.map(|(state, ..)| state));
                continue;
            }

            match STATE_NAMES
                .iter()
                .find(|(_, long, short)| [*long, *short].contains(&name.as_str()))
            {
                Some((state, ..)) => states.push(*state),
                None if UNUSED_STATE_NAMES
                    .iter()
                    .any(|(long, short)| [*long, *short].contains(&name.as_str())) => {}
                None => return Err(name),
            }
        }
        Ok(states)
    }

    pub fn from_task(task: &Task) -> (SlurmState, StateReason) {
        match (task.state, task.result) {
            (TaskState::Active, _) => (SlurmState::Pending, StateReason::Resources),
            (TaskState::Preparing, _) => (SlurmState::Configuring, StateReason::None),
            (TaskState::Running, _) => (SlurmState::Running, StateReason::None),
            _ if task.is_ending => (SlurmState::Completing, StateReason::None),
            _ if task.is_preempted => (SlurmState::Preempted, StateReason::None),
            (_, None) => (SlurmState::Completed, StateReason::None),
            (_, Some(FailureCause::WallClock)) => (SlurmState::Timeout, StateReason::TimeLimit),
            (_, Some(FailureCause::Memory)) => (SlurmState::OutOfMemory, StateReason::ExitCode),
            (_, Some(FailureCause::Ended)) => (SlurmState::Cancelled, StateReason::None),
            (_, Some(FailureCause::Host)) => (SlurmState::NodeFail, StateReason::NodeDown),
            (_, Some(FailureCause::Start)) => (SlurmState::Failed, StateReason::Launch),
            (_, Some(FailureCause::ExitCode)) => (SlurmState::Failed, StateReason::ExitCode),
        }
    }

    pub fn from_wait_cause(cause: WaitCause, job: &JobView) -> (SlurmState, StateReason) {
        let reason = match cause {
            WaitCause::Never => StateReason::DependencyNever,
            WaitCause::Dependency => StateReason::Dependency,
            WaitCause::Held => StateReason::Held,
            WaitCause::HeldByCluster => StateReason::HeldByCluster,
            WaitCause::Backoff => StateReason::Begin,
            WaitCause::Parallel => StateReason::ArrayLimit,
            WaitCause::Pool => StateReason::Resources,
            WaitCause::Limit => match job.wait_detail {
                Some(WaitDetail::CoreLimit) => StateReason::CoreLimit,
                Some(WaitDetail::MemoryLimit) => StateReason::MemoryLimit,
                Some(WaitDetail::GpuLimit) => StateReason::GpuLimit,
                _ => StateReason::Licenses,
            },
            WaitCause::Resources => match job.wait_detail {
                Some(WaitDetail::FitsNoMachine) => StateReason::FitsNoMachine,
                Some(WaitDetail::FitsNoAvailableMachine) => StateReason::MachineUnavailable,
                _ if job.is_behind => StateReason::Priority,
                _ => StateReason::Resources,
            },
        };
        (SlurmState::Pending, reason)
    }

    /// Returns the state of tasks that never ran because their job ended.
    pub fn for_unstarted(status: JobStatus) -> (SlurmState, StateReason) {
        match status {
            JobStatus::Skipped => (SlurmState::Cancelled, StateReason::Dependency),
            JobStatus::TimedOut => (SlurmState::Timeout, StateReason::TimeLimit),
            _ => (SlurmState::Cancelled, StateReason::None),
        }
    }

    /// Returns the state of a job that has no tasks, or tasks with names instead of numbers.
    pub fn from_job(job: &SlurmJob) -> (SlurmState, StateReason) {
        match job.status() {
            JobStatus::Running => (SlurmState::Running, StateReason::None),
            JobStatus::Waiting | JobStatus::Idle => (SlurmState::Pending, StateReason::Resources),
            JobStatus::Disabled => (SlurmState::Pending, StateReason::Held),
            JobStatus::Ending | JobStatus::Deleting => (SlurmState::Completing, StateReason::None),
            JobStatus::Failed => (SlurmState::Failed, StateReason::ExitCode),
            JobStatus::Cancelled | JobStatus::Skipped | JobStatus::TimedOut => {
                SlurmState::for_unstarted(job.status())
            }
            JobStatus::Done => (SlurmState::Completed, StateReason::None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_read_by_both_names() {
        assert_eq!(
            SlurmState::parse_list("PD,running,CG"),
            Ok(vec![SlurmState::Pending, SlurmState::Running, SlurmState::Completing])
        );
        assert_eq!(SlurmState::parse_list("all").unwrap().len(), STATE_NAMES.len());
        assert_eq!(
            SlurmState::parse_list("PD,CF,RF,RH,RQ,SE"),
            Ok(vec![SlurmState::Pending, SlurmState::Configuring])
        );
        assert_eq!(SlurmState::parse_list("gone"), Err("GONE".to_owned()));
    }

    #[test]
    fn only_a_named_limit_is_a_licence_and_only_a_job_that_fits_waits_for_its_turn() {
        for (cause, wait_detail, expected) in [
            (WaitCause::Limit, None, "Licenses"),
            (WaitCause::Limit, Some(WaitDetail::CoreLimit), "QOSMaxCpuPerUserLimit"),
            (WaitCause::Limit, Some(WaitDetail::MemoryLimit), "QOSMaxMemoryPerUser"),
            (WaitCause::Limit, Some(WaitDetail::GpuLimit), "QOSMaxGRESPerUser"),
            (WaitCause::Resources, None, "Priority"),
            (WaitCause::Resources, Some(WaitDetail::FitsNoMachine), "PartitionConfig"),
            (WaitCause::Resources, Some(WaitDetail::FitsNoAvailableMachine), "ReqNodeNotAvail"),
            (WaitCause::Held, Some(WaitDetail::GpuLimit), "JobHeldUser"),
        ] {
            let job = JobView { is_behind: true, wait_detail, ..JobView::default() };
            assert_eq!(SlurmState::from_wait_cause(cause, &job).1.text(), expected);
        }
    }

    #[test]
    fn each_end_has_its_state() {
        let told = |result: Option<FailureCause>| {
            let task = Task { state: TaskState::Completed, result, ..Task::default() };
            let (state, reason) = SlurmState::from_task(&task);
            format!("{} {}", state.long_name(), reason.text())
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
