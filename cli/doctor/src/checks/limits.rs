//! Whether a task that exceeds its memory is ended, and by whom.

use super::Target;
use crate::probes::Probe;
use crate::probes::limits::{HELD_FOR, LIMIT_MIB, USED_MIB};
use crate::report::Outcome;
use crate::runner::NoAnswer;
use lote_types::model::Resources;

pub async fn check(target: &Target<'_>) -> Outcome {
    let job = target
        .job(&Probe::Memory)
        .with(Resources { memory_mib: LIMIT_MIB, ..Resources::default() });
    match target.runner.ask(&job).await {
        Err(NoAnswer::OverMemory) if target.machine.member.kernel_limits == Some(true) => {
            Outcome::passed("the kernel ended a task over its memory")
        }
        Err(NoAnswer::OverMemory) => Outcome::passed(format!(
            "the meter ended a task over its memory; the kernel cannot, as {}",
            why_meter(target)
        )),
        Err(reason) => reason.into(),
        Ok(()) => Outcome::failed(
            format!(
                "a task with a limit of {LIMIT_MIB} MiB kept {USED_MIB} MiB for {} s",
                HELD_FOR.as_secs()
            ),
            "run the worker as root under systemd, with cgroup v2 (`lote service install`)",
        ),
    }
}

fn why_meter<'a>(target: &'a Target) -> &'a str {
    match &target.system.cgroup_obstacle {
        Some(obstacle) => obstacle,
        None if target.machine.has_one_user => "tasks run as the worker's own user",
        None => "the worker got no control group of its own from systemd",
    }
}
