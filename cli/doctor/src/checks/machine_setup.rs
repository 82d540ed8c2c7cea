//! Whether a machine is set up to last: units, backups, logind, the worker's mount, the clock and
//! mail.

use super::CheckTarget;
use crate::probe_jobs::unsupported_by_worker;
use crate::probe_programs::Probe;
use crate::probe_programs::systemd::{
    BACKUP_SERVICE, BACKUP_TIMER, COORDINATOR_UNIT, ServiceProbeResult, UnitStatus,
};
use crate::report::{CheckOutcome, DoctorCheck};
use lote_types::model::hosts::member::CLOCK_OFF_MS;
use lote_types::spec::process::{ProcessSettings, ProgramKind};
use lote_types::spec::slurm::mail::Mail;
use lote_types::spec::slurm::{RareOptions, SlurmJobOptions};
use std::ops::RangeInclusive;
use std::path::PathBuf;

pub async fn check(target: &CheckTarget<'_>) {
    target.record(DoctorCheck::Clock, judge_clock(target.system.clock_ms, &target.probe_window_ms));

    let checks = [DoctorCheck::Units, DoctorCheck::RemoveIpc, DoctorCheck::Nosuid];
    let Some(result) =
        target.probe_for_checks::<ServiceProbeResult>(&checks, target.job(&Probe::Services)).await
    else {
        return;
    };

    let is_backup_timer =
        |unit: &UnitStatus| unit.name == BACKUP_TIMER && unit.is_enabled == Some(true);
    if result.units.iter().flatten().any(is_backup_timer) {
        let problem = target.machine.backup_problem.as_deref();
        target.record(DoctorCheck::Backup, judge_backup(result.has_backup_failed, problem));
    }

    let judge = |units: Vec<UnitStatus>| judge_units(&units, &result.hiding_units);
    target.record(DoctorCheck::Units, result.units.map_or_else(CheckOutcome::skipped, judge));

    if target.machine.serves_people {
        target.record(
            DoctorCheck::RemoveIpc,
            result.removes_ipc.map_or_else(CheckOutcome::skipped, judge_logind),
        );
        target.record(DoctorCheck::Nosuid, judge_mount(result.is_nosuid));
    } else {
        for check in [DoctorCheck::RemoveIpc, DoctorCheck::Nosuid] {
            target.record(
                check,
                CheckOutcome::skipped("the worker does not run tasks as the users who submit them"),
            );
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
        return CheckOutcome::passed("the machine's clock agrees with yours");
    }
    CheckOutcome::failed(
        format!("the clock is {} s {side} yours", off_ms / 1_000),
        "run `timedatectl set-ntp true` on that machine and on yours",
    )
}

fn judge_units(units: &[UnitStatus], hiding_units: &[PathBuf]) -> CheckOutcome {
    let has_coordinator =
        units.iter().any(|unit| unit.name == COORDINATOR_UNIT && unit.is_running == Some(true));

    let mut enabled = Vec::new();
    for UnitStatus { name, is_running, is_enabled } in units {
        // The backup's timer matters only where a coordinator runs.
        let is_needed = is_running.unwrap_or(has_coordinator && is_enabled.is_some());
        if *is_enabled == Some(true) && *is_running == Some(false) {
            return CheckOutcome::failed(
                format!("{name} is enabled, but is not running"),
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

    if !hiding_units.is_empty() {
        let files: Vec<_> = hiding_units.iter().map(|file| file.to_string_lossy()).collect();
        return CheckOutcome::warning(
            format!("systemd uses {} instead of Lote's own unit", files.join(" and ")),
            "delete the file, run `systemctl daemon-reload`, and make your own changes with \
             `systemctl edit`",
        );
    }

    if enabled.is_empty() {
        return CheckOutcome::skipped(
            "Lote does not run as a system service; use `lote service install` to start it at boot",
        );
    }
    CheckOutcome::passed(format!("enabled: {}", enabled.join(", ")))
}

/// `problem` is what `lote status` says about backups, which includes a late one.
fn judge_backup(has_failed: Option<Result<bool, String>>, problem: Option<&str>) -> CheckOutcome {
    let remedy = format!(
        "fix the error that `journalctl -u {BACKUP_SERVICE}` shows, and run `systemctl start \
         {BACKUP_SERVICE}`"
    );

    match (has_failed, problem) {
        (Some(Ok(true)), _) => CheckOutcome::failed(format!("{BACKUP_SERVICE} has failed"), remedy),
        (_, Some(problem)) => CheckOutcome::failed(problem, remedy),
        (Some(Ok(false)), None) => CheckOutcome::passed(format!("{BACKUP_SERVICE} has not failed")),
        (Some(Err(reason)), None) => CheckOutcome::skipped(reason),
        (None, None) => unsupported_by_worker().into(),
    }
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
        "the worker's folder is not mounted nosuid, so signed-in users cannot use images, podman \
         or Apptainer",
        "run the worker as a service (`lote service install`), which mounts its folder that way",
    )
}

/// Runs an empty script as `sbatch --mail-type=BEGIN` does. A task cannot call `sendmail` itself,
/// which needs its set-group-ID bit.
pub async fn send_mail(target: &CheckTarget<'_>, mail: &Mail) -> CheckOutcome {
    if !target.placement.host.sends_mail {
        return CheckOutcome::failed(
            "the worker could not find `sendmail`",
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
            "a test job requested an email; if none arrives, check the logs of the worker and the \
             mail agent",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_backup_is_found_by_systemd_or_by_the_status() {
        let refused = || Some(Err("no answer".to_owned()));
        for (has_failed, problem, expected) in [
            (Some(Ok(false)), None, "passed"),
            (Some(Ok(true)), None, "failed"),
            (Some(Ok(false)), Some("late"), "failed"),
            (refused(), Some("failed"), "failed"),
            (refused(), None, "notMade"),
            (None, None, "notMade"),
        ] {
            let outcome = serde_json::json!(judge_backup(has_failed, problem));
            assert_eq!(outcome["result"], expected, "{outcome}");
        }
    }
}
