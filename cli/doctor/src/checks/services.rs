//! Whether a machine is set up to last: units, logind, the worker's mount, the clock and mail.

use super::Target;
use crate::probes::Probe;
use crate::probes::services::{COORDINATOR_UNIT, ServiceFacts, Unit};
use crate::report::{Check, Outcome};
use lote_types::model::member::CLOCK_OFF_MS;
use lote_types::spec::process::{Process, Start};
use lote_types::spec::slurm::mail::Mail;
use lote_types::spec::slurm::{Order, RareOptions};
use std::ops::RangeInclusive;

pub async fn check(target: &Target<'_>) {
    target.record(Check::Clock, judge_clock(target.system.clock_ms, &target.asked_ms));

    let checks = [Check::Units, Check::RemoveIpc, Check::Nosuid];
    let Some(facts) = target.ask_for::<ServiceFacts>(&checks, target.job(&Probe::Services)).await
    else {
        return;
    };
    target.record(
        Check::Units,
        facts.units.map_or_else(Outcome::not_made, |units| judge_units(&units)),
    );

    if target.machine.serves_people {
        target.record(
            Check::RemoveIpc,
            facts.removes_ipc.map_or_else(Outcome::not_made, judge_logind),
        );
        target.record(Check::Nosuid, judge_mount(facts.is_nosuid));
    } else {
        for check in [Check::RemoveIpc, Check::Nosuid] {
            target.record(check, Outcome::not_made("the worker runs no tasks as people"));
        }
    }
}

/// The task read its clock at some moment of `asked_ms`, so a slow task is not taken for a wrong
/// clock.
fn judge_clock(clock_ms: u64, asked_ms: &RangeInclusive<u64>) -> Outcome {
    let ahead_ms = clock_ms.saturating_sub(*asked_ms.end());
    let behind_ms = asked_ms.start().saturating_sub(clock_ms);
    let (off_ms, side) = if ahead_ms > 0 { (ahead_ms, "ahead of") } else { (behind_ms, "behind") };

    if off_ms <= CLOCK_OFF_MS {
        return Outcome::passed("the clock agrees with yours");
    }
    Outcome::failed(
        format!("the clock is {} s {side} yours", off_ms / 1_000),
        "run `timedatectl set-ntp true` on that machine and on yours",
    )
}

fn judge_units(units: &[Unit]) -> Outcome {
    let has_coordinator =
        units.iter().any(|unit| unit.name == COORDINATOR_UNIT && unit.is_running == Some(true));

    let mut enabled = Vec::new();
    for Unit { name, is_running, is_enabled } in units {
        // The backup's timer matters only where a coordinator runs.
        let is_needed = is_running.unwrap_or(has_coordinator && is_enabled.is_some());
        if *is_enabled == Some(true) && *is_running == Some(false) {
            return Outcome::failed(
                format!("{name} is enabled, but does not run"),
                format!("run `systemctl start {name}`"),
            );
        } else if *is_enabled == Some(true) {
            enabled.push(name.as_str());
        } else if is_needed {
            return Outcome::failed(
                format!("{name} will not start after a reboot"),
                format!("run `systemctl enable --now {name}`"),
            );
        }
    }

    if enabled.is_empty() {
        return Outcome::not_made(
            "no system unit of Lote is in use; `lote service install` starts Lote at boot",
        );
    }
    Outcome::passed(format!("enabled: {}", enabled.join(", ")))
}

fn judge_logind(removes_ipc: bool) -> Outcome {
    if !removes_ipc {
        return Outcome::passed("RemoveIPC is off");
    }
    Outcome::failed(
        "logind deletes a job's shared memory when its owner logs out",
        "set RemoveIPC=no in /etc/systemd/logind.conf, and restart systemd-logind",
    )
}

fn judge_mount(is_nosuid: bool) -> Outcome {
    if is_nosuid {
        return Outcome::passed("the worker's folder is mounted nosuid");
    }
    Outcome::failed(
        "the worker's folder is not mounted nosuid, so people cannot use images, podman or \
         Apptainer",
        "run the worker as a service (`lote service install`), which mounts its folder that way",
    )
}

/// Runs an empty script as `sbatch --mail-type=BEGIN` does. A task cannot call `sendmail` itself,
/// which needs its set-group-ID bit.
pub async fn send_mail(target: &Target<'_>, mail: &Mail) -> Outcome {
    if !target.place.host.sends_mail {
        return Outcome::failed(
            "the worker has found no `sendmail`",
            "install a mail agent, such as msmtp-mta, and restart the worker",
        );
    }

    let order = Order {
        name: "lote doctor".to_owned(),
        partition: target.place.pool.clone(),
        work_dir: "/".to_owned(),
        nodes: 1,
        cpus: 1,
        rare: Some(Box::new(RareOptions { mail: Some(mail.clone()), ..RareOptions::default() })),
        ..Order::default()
    };

    let mut job = target.job(&Probe::System);
    job.submission.command = vec!["mail".to_owned()];
    job.submission.process = Process {
        start: Start::Script,
        text: Some("#!/bin/sh\n".to_owned()),
        slurm: Some(Box::new(order)),
        ..Process::default()
    };

    let result = target.runner.run(&job).await;
    target.runner.delete(&job).await;
    result.map_or_else(Outcome::from, |()| {
        Outcome::passed(
            "a job asked for a mail; if none arrives, read the logs of the worker and the mail \
             agent",
        )
    })
}
