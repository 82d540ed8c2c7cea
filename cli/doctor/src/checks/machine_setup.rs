//! Whether a machine is set up to last: units, logind, the worker's mount, the clock and mail.

use super::CheckTarget;
use crate::probe_programs::Probe;
use crate::probe_programs::systemd::{COORDINATOR_UNIT, ServiceProbeResult, UnitStatus};
use crate::report::{CheckOutcome, DoctorCheck};
use lote_types::model::member::CLOCK_OFF_MS;
use lote_types::spec::process::{ProcessSettings, ProgramKind};
use lote_types::spec::slurm::mail::Mail;
use lote_types::spec::slurm::{RareOptions, SlurmJobOptions};
use std::ops::RangeInclusive;

pub async fn check(target: &CheckTarget<'_>) {
    target.record(DoctorCheck::Clock, judge_clock(target.system.clock_ms, &target.probe_window_ms));

    let checks = [DoctorCheck::Units, DoctorCheck::RemoveIpc, DoctorCheck::Nosuid];
    let Some(result) =
        target.probe_for_checks::<ServiceProbeResult>(&checks, target.job(&Probe::Services)).await
    else {
        return;
    };
    target.record(
        DoctorCheck::Units,
        result.units.map_or_else(CheckOutcome::skipped, |units| judge_units(&units)),
    );

    if target.machine.serves_people {
        target.record(
            DoctorCheck::RemoveIpc,
            result.removes_ipc.map_or_else(CheckOutcome::skipped, judge_logind),
        );
        target.record(DoctorCheck::Nosuid, judge_mount(result.is_nosuid));
    } else {
        for check in [DoctorCheck::RemoveIpc, DoctorCheck::Nosuid] {
            target.record(check, CheckOutcome::skipped("the worker runs no tasks as people"));
        }
    }
}

/// The task read its clock at some moment of `probe_window_ms`, so a slow task is not taken for a
/// wrong clock.
fn judge_clock(clock_ms: u64, probe_window_ms: &RangeInclusive<u64>) -> CheckOutcome {
    let ahead_ms = clock_ms.saturating_sub(*probe_window_ms.end());
    let behind_ms = probe_window_ms.start().saturating_sub(clock_ms);
    let (off_ms, side) = if ahead_ms > 0 { (ahead_ms, "ahead of") } else { (behind_ms, "behind") };

    if off_ms <= CLOCK_OFF_MS {
        return CheckOutcome::passed("the clock agrees with yours");
    }
    CheckOutcome::failed(
        format!("the clock is {} s {side} yours", off_ms / 1_000),
        "run `timedatectl set-ntp true` on that machine and on yours",
    )
}

fn judge_units(units: &[UnitStatus]) -> CheckOutcome {
    let has_coordinator =
        units.iter().any(|unit| unit.name == COORDINATOR_UNIT && unit.is_running == Some(true));

    let mut enabled = Vec::new();
    for UnitStatus { name, is_running, is_enabled } in units {
        // The backup's timer matters only where a coordinator runs.
        let is_needed = is_running.unwrap_or(has_coordinator && is_enabled.is_some());
        if *is_enabled == Some(true) && *is_running == Some(false) {
            return CheckOutcome::failed(
                format!("{name} is enabled, but does not run"),
                format!("run `systemctl start {name}`"),
            );
        } else if *is_enabled == Some(true) {
            enabled.push(name.as_str());
        } else if is_needed {
            return CheckOutcome::failed(
                format!("{name} will not start after a reboot"),
                format!("run `systemctl enable --now {name}`"),
            );
        }
    }

    if enabled.is_empty() {
        return CheckOutcome::skipped(
            "no system unit of Lote is in use; `lote service install` starts Lote at boot",
        );
    }
    CheckOutcome::passed(format!("enabled: {}", enabled.join(", ")))
}

fn judge_logind(removes_ipc: bool) -> CheckOutcome {
    if !removes_ipc {
        return CheckOutcome::passed("RemoveIPC is off");
    }
    CheckOutcome::failed(
        "logind deletes a job's shared memory when its owner logs out",
        "set RemoveIPC=no in /etc/systemd/logind.conf, and restart systemd-logind",
    )
}

fn judge_mount(is_nosuid: bool) -> CheckOutcome {
    if is_nosuid {
        return CheckOutcome::passed("the worker's folder is mounted nosuid");
    }
    CheckOutcome::failed(
        "the worker's folder is not mounted nosuid, so people cannot use images, podman or \
         Apptainer",
        "run the worker as a service (`lote service install`), which mounts its folder that way",
    )
}

/// Runs an empty script as `sbatch --mail-type=BEGIN` does. A task cannot call `sendmail` itself,
/// which needs its set-group-ID bit.
pub async fn send_mail(target: &CheckTarget<'_>, mail: &Mail) -> CheckOutcome {
    if !target.placement.host.sends_mail {
        return CheckOutcome::failed(
            "the worker has found no `sendmail`",
            "install a mail agent, such as msmtp-mta, and restart the worker",
        );
    }

    let slurm_options = SlurmJobOptions {
        name: "lote doctor".to_owned(),
        partition: target.placement.pool.clone(),
        work_dir: "/".to_owned(),
        nodes: 1,
        cpus: 1,
        rare: Some(Box::new(RareOptions { mail: Some(mail.clone()), ..RareOptions::default() })),
        ..SlurmJobOptions::default()
    };

    let mut job = target.job(&Probe::System);
    job.submission.command = vec!["mail".to_owned()];
    job.submission.process = ProcessSettings {
        start: ProgramKind::Script,
        text: Some("#!/bin/sh\n".to_owned()),
        slurm: Some(Box::new(slurm_options)),
        ..ProcessSettings::default()
    };

    let result = target.runner.run(&job).await;
    target.runner.delete(&job).await;
    result.map_or_else(CheckOutcome::from, |()| {
        CheckOutcome::passed(
            "a job asked for a mail; if none arrives, read the logs of the worker and the mail \
             agent",
        )
    })
}
