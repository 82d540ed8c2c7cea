//! Whether tasks can use the GPUs that they reserve, and see no others.

use super::Target;
use crate::probes::Probe;
use crate::probes::gpu::{GpuFacts, GpuTrial, RuntimeError};
use crate::report::{Check, Outcome};
use crate::runner::{Identity, Job};
use lote_types::model::Resources;

pub async fn check(target: &Target<'_>) {
    let offered = target.place.host.gpus;
    if offered == 0 {
        return target.record(Check::GpuUse, Outcome::not_made("the worker offers no GPU"));
    }

    let available = target.place.available_gpus;
    if available < offered {
        let why =
            format!("{} of {offered} GPUs are busy, or beyond your limit", offered - available);
        target.record(Check::GpuUse, Outcome::not_made(why));
    }
    if available > 0 {
        for identity in target.identities() {
            target.record(
                Check::GpuUse,
                check_use(target, identity).await.with_context(identity.phrase()),
            );
        }
    }
    target.record(Check::GpuHidden, check_hiding(target).await);
}

async fn check_use(target: &Target<'_>, identity: Identity) -> Outcome {
    let with_gpus = async |gpus| {
        let job = Job::new(target.place, identity, &Probe::Gpus)
            .with(Resources { gpus, ..Resources::default() });
        target.runner.ask(&job).await.map_or_else(Outcome::from, judge_use)
    };

    // Only a task with some of the GPUs shows a wrong numbering.
    let with_one = with_gpus(1).await;
    match target.place.available_gpus {
        all @ 2.. if with_one.has_passed() => with_gpus(all).await,
        _ => with_one,
    }
}

fn judge_use(GpuFacts { is_amd, is_partitioned, has_uuids, trial }: GpuFacts) -> Outcome {
    let library = if is_amd { "HIP" } else { "CUDA" };
    let reload = if is_amd {
        "make `rocminfo` work for an ordinary user, by installing the ROCm that fits the driver"
    } else {
        "reboot the machine, which loads the installed driver and its module nvidia_uvm"
    };

    match trial {
        Ok(GpuTrial::Used(count)) => {
            let uuids = if has_uuids { "UUIDs as reserved" } else { "UUIDs not compared" };
            let mig =
                if is_partitioned { "; MIG is on, so a process uses only one part" } else { "" };
            Outcome::passed(format!(
                "{library} allocated memory on {}; {uuids}{mig}",
                counted(count)
            ))
        }
        Ok(GpuTrial::WrongCount { seen: 0, .. }) if is_partitioned => Outcome::failed(
            "MIG is on, and CUDA finds no part of the task's GPU",
            "create parts with `nvidia-smi mig`, and list them in the worker's \
             CUDA_VISIBLE_DEVICES",
        ),
        Ok(GpuTrial::WrongCount { seen, reserved }) => Outcome::failed(
            format!("a task reserved {}, and {library} sees {seen}", counted(reserved)),
            "offer only GPUs that ordinary users can open: check the worker's --gpus and the \
             rights of the files in /dev",
        ),
        Ok(GpuTrial::Foreign(uuid)) => Outcome::failed(
            format!("a task sees {uuid}, which it has not reserved"),
            "unset the worker's CUDA_DEVICE_ORDER, and restart the worker",
        ),
        Ok(GpuTrial::DeviceClosed(why)) => Outcome::failed(
            format!("a task cannot open {why}"),
            "give that file the group `render` and the mode 660",
        ),
        // Only NVIDIA's driver gives UUIDs, and programs cannot bring its library along.
        Err(RuntimeError::NoLibrary(why)) if has_uuids => Outcome::failed(
            why,
            "install the CUDA library of NVIDIA's driver (libcuda1, libnvidia-compute)",
        ),
        Err(RuntimeError::NoLibrary(why)) => Outcome::not_made(why),
        Err(RuntimeError::Busy(why)) => {
            Outcome::not_made(format!("another process may be using the GPU: {why}"))
        }
        Err(RuntimeError::Failed(why)) => Outcome::failed(why, reload),
    }
}

async fn check_hiding(target: &Target<'_>) -> Outcome {
    if target.runner.client.person().is_none() {
        return Outcome::not_made("a task from an account's key may see free GPUs");
    }

    let judge = |facts: GpuFacts| match facts.trial {
        Ok(GpuTrial::Used(_)) => Outcome::passed("a task without --gpus sees none"),
        Ok(_) => Outcome::failed(
            "a task without --gpus sees GPUs",
            "run the worker as root on cgroup v2, which turns on the GPU filter",
        ),
        Err(RuntimeError::NoLibrary(why) | RuntimeError::Busy(why) | RuntimeError::Failed(why)) => {
            Outcome::not_made(why)
        }
    };
    target.runner.ask(&target.job(&Probe::Gpus)).await.map_or_else(Outcome::from, judge)
}

fn counted(gpus: usize) -> String {
    if gpus == 1 { "1 GPU".to_owned() } else { format!("{gpus} GPUs") }
}
