//! Whether a task that exceeds its memory is ended, and by whom.

use super::CheckTarget;
use crate::probe_jobs::ProbeError;
use crate::probe_programs::Probe;
use crate::probe_programs::memory_limit::{HOLD_DURATION, LIMIT_MIB, USED_MIB};
use crate::report::CheckOutcome;
use lote_types::model::Resources;

pub async fn check(target: &CheckTarget<'_>) -> CheckOutcome {
    let job = target
        .job(&Probe::Memory)
        .with_resources(Resources { memory_mib: LIMIT_MIB, ..Resources::default() });
    match target.runner.run_probe(&job).await {
        Err(ProbeError::OverMemory) if target.machine.member.kernel_limits == Some(true) => {
            CheckOutcome::passed("the kernel killed a task that exceeded its memory limit")
        }
        Err(ProbeError::OverMemory) => CheckOutcome::passed(format!(
            "the worker killed a task that exceeded its memory limit; the kernel cannot enforce \
             the limit, because {}",
            no_kernel_limit_reason(target)
        )),
        Err(reason) => reason.into(),
        Ok(()) => CheckOutcome::failed(
            format!(
                "a task with a limit of {LIMIT_MIB} MiB was able to use {USED_MIB} MiB for {} s",
                HOLD_DURATION.as_secs()
            ),
            "run the worker as root under systemd, with cgroup v2 (`lote service install`)",
        ),
    }
}

fn no_kernel_limit_reason<'a>(target: &'a CheckTarget) -> &'a str {
    match &target.system.cgroup_obstacle {
        Some(obstacle) => obstacle,
        None if target.machine.has_one_user => "tasks run as the worker's own user",
        None => "systemd did not delegate a control group to the worker",
    }
}
