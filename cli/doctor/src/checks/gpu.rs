//! Whether tasks can use the GPUs that they reserve, and see no others.

use super::CheckTarget;
use crate::probe_jobs::{ProbeIdentity, ProbeJob};
use crate::probe_programs::Probe;
use crate::probe_programs::gpu::{GpuProbeResult, GpuTrial, RuntimeError};
use crate::report::{CheckOutcome, DoctorCheck};
use lote_types::model::Resources;

pub async fn check(target: &CheckTarget<'_>) {
    let offered = target.placement.host.gpus;
    if offered == 0 {
        return target
            .record(DoctorCheck::GpuUse, CheckOutcome::skipped("the worker offers no GPU"));
    }

    let available = target.placement.available_gpus;
    if available < offered {
        let reason =
            format!("{} of {offered} GPUs are busy, or exceed your limit", offered - available);
        target.record(DoctorCheck::GpuUse, CheckOutcome::skipped(reason));
    }
    if available > 0 {
        for identity in target.identities() {
            target.record(
                DoctorCheck::GpuUse,
                check_use(target, identity).await.with_context(identity.phrase()),
            );
        }
    }
    target.record(DoctorCheck::GpuHidden, check_hiding(target).await);
}

async fn check_use(target: &CheckTarget<'_>, identity: ProbeIdentity) -> CheckOutcome {
    let with_gpus = async |gpus| {
        let job = ProbeJob::new(target.placement, identity, &Probe::Gpus)
            .with_resources(Resources { gpus, ..Resources::default() });
        target.runner.run_probe(&job).await.map_or_else(CheckOutcome::from, judge_use)
    };

    // Only a task with some of the GPUs shows a wrong numbering.
    let with_one = with_gpus(1).await;

    // Where GPUs are shares of cards, several of them are not several cards.
    let has_whole_cards = target.machine.member.tasks_per_gpu.is_none();
    match target.placement.available_gpus {
        all @ 2.. if with_one.has_passed() && has_whole_cards => with_gpus(all).await,
        _ => with_one,
    }
}

fn judge_use(
    GpuProbeResult { is_amd, is_partitioned, has_uuids, trial }: GpuProbeResult,
) -> CheckOutcome {
    let library = if is_amd { "HIP" } else { "CUDA" };
    let driver_remedy = if is_amd {
        "install the ROCm version that matches the driver, so that `rocminfo` works for an \
         ordinary user"
    } else {
        "reboot the machine to load the installed driver and its nvidia_uvm module"
    };

    match trial {
        Ok(GpuTrial::Used(count)) => {
            let uuids = if has_uuids {
                "the UUIDs match the reserved GPUs"
            } else {
                "the GPUs' UUIDs were not compared"
            };
            let mig = if is_partitioned {
                "; MIG is enabled, so a process uses only one MIG instance"
            } else {
                ""
            };
            CheckOutcome::passed(format!(
                "{library} allocated memory on {}; {uuids}{mig}",
                format_gpu_count(count)
            ))
        }
        Ok(GpuTrial::WrongCount { seen: 0, .. }) if is_partitioned => CheckOutcome::failed(
            "MIG is enabled, but CUDA finds no MIG instance on the task's GPU",
            "create MIG instances with `nvidia-smi mig`, and list them in the worker's \
             CUDA_VISIBLE_DEVICES",
        ),
        Ok(GpuTrial::WrongCount { seen, reserved }) => CheckOutcome::failed(
            format!("a task reserved {}, and {library} sees {seen}", format_gpu_count(reserved)),
            "offer only GPUs that ordinary users can open: check the worker's --gpus and the \
             permissions of the files in /dev",
        ),
        Ok(GpuTrial::Foreign(uuid)) => CheckOutcome::failed(
            format!("a task sees {uuid}, which it has not reserved"),
            "unset the worker's CUDA_DEVICE_ORDER, and restart the worker",
        ),
        Ok(GpuTrial::DeviceClosed(reason)) => CheckOutcome::failed(
            format!("a task cannot open {reason}"),
            "set that file's group to `render` and its mode to 660",
        ),
        // Only NVIDIA's driver gives UUIDs, and programs cannot bring its library along.
        Err(RuntimeError::NoLibrary(reason)) if has_uuids => CheckOutcome::failed(
            reason,
            "install the CUDA library of NVIDIA's driver (libcuda1, libnvidia-compute)",
        ),
        Err(RuntimeError::NoLibrary(reason)) => CheckOutcome::skipped(reason),
        Err(RuntimeError::Busy(reason)) => {
            CheckOutcome::skipped(format!("another process may be using the GPU: {reason}"))
        }
        Err(RuntimeError::Failed(reason)) => CheckOutcome::failed(reason, driver_remedy),
    }
}

async fn check_hiding(target: &CheckTarget<'_>) -> CheckOutcome {
    if target.runner.client.person().is_none() {
        return CheckOutcome::skipped(
            "you are using an account key, and tasks submitted with an account key are allowed to \
             see free GPUs",
        );
    }

    let judge = |result: GpuProbeResult| match result.trial {
        Ok(GpuTrial::Used(_)) => CheckOutcome::passed("a task without --gpus sees no GPUs"),
        Ok(_) => CheckOutcome::failed(
            "a task without --gpus sees GPUs",
            "run the worker as root with cgroup v2, so that it can hide GPUs from tasks that did \
             not reserve them",
        ),
        Err(
            RuntimeError::NoLibrary(reason)
            | RuntimeError::Busy(reason)
            | RuntimeError::Failed(reason),
        ) => CheckOutcome::skipped(reason),
    };
    target.runner.run_probe(&target.job(&Probe::Gpus)).await.map_or_else(CheckOutcome::from, judge)
}

fn format_gpu_count(gpus: usize) -> String {
    if gpus == 1 { "1 GPU".to_owned() } else { format!("{gpus} GPUs") }
}
