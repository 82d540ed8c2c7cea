//! Which machines share the caller's folder, and whether a snapshot travels there and back.

use super::{CheckTarget, format_within};
use crate::probe_jobs::{ProbeError, ProbeIdentity, ProbeJob};
use crate::probe_programs::{Probe, snapshot_round_trip};
use crate::report::{CheckOutcome, DoctorCheck};
use anyhow::Context;
use futures::future::join_all;
use lote_api::file_storage::submitter_folder::HostProbeResult;
use lote_files::snapshot::doctor_folder::{self, TrialFolder};
use lote_files::snapshot::pull;
use lote_terminal::note;
use lote_types::protocol::folder::FolderVisibility;
use std::time::Duration;
use tokio::time::Instant;

/// Each submission in the folder may wait for the answer.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(3);
const MOUNT_REMEDY: &str = "if the check people.directory has also failed, fix that first; \
                            otherwise, fix the machine's mount of this folder";

pub async fn check_sharing(targets: &[CheckTarget<'_>]) {
    let answers = join_all(targets.iter().map(probe_visibility)).await;
    let is_shared = answers
        .iter()
        .flatten()
        .any(|(host, _)| !host.is_own && matches!(host.sight, FolderVisibility::Same { .. }));

    for (target, answer) in targets.iter().zip(answers) {
        if let Ok((host, _)) = &answer
            && let FolderVisibility::Same { is_owner, .. } = host.sight
            && (is_owner || target.identity() == ProbeIdentity::Person)
            && let Ok(current_dir) = std::env::current_dir()
        {
            target.own_folder.get_or_init(|| current_dir);
        }

        let judge = |(host, delay)| judge_visibility(&host, delay, is_shared, target.identity());
        target.record(DoctorCheck::SharedFolder, answer.map_or_else(CheckOutcome::from, judge));
    }
}

async fn probe_visibility(
    target: &CheckTarget<'_>,
) -> Result<(HostProbeResult, Duration), ProbeError> {
    let runner = target.runner;
    let current_dir = std::env::current_dir().context("could not find the current folder")?;
    let job = target.job(&Probe::Folder);

    let started = Instant::now();
    let request = doctor_folder::probe_folder(
        &runner.client,
        runner.person(target.identity()),
        &job.submission,
        &current_dir,
    );
    let host = runner
        .with_deadline(request)
        .await??
        .hosts
        .pop()
        .context("the machine has left the pool")?;
    Ok((host, started.elapsed()))
}

/// `is_shared`: a machine other than the caller's has the folder.
fn judge_visibility(
    host: &HostProbeResult,
    delay: Duration,
    is_shared: bool,
    identity: ProbeIdentity,
) -> CheckOutcome {
    let verdict = match host.sight {
        _ if host.is_silent => {
            return CheckOutcome::failed(
                "the machine did not answer when asked whether it has your current folder",
                MOUNT_REMEDY,
            );
        }
        FolderVisibility::Unknown => {
            return CheckOutcome::skipped("you cannot write to your current folder");
        }
        FolderVisibility::Closed if identity == ProbeIdentity::Person => {
            return CheckOutcome::failed(
                "your tasks do not have permission to enter your current folder",
                "give your user access to that path on this machine; the access must not require a \
                 Kerberos ticket",
            );
        }
        FolderVisibility::Closed => {
            return CheckOutcome::skipped(
                "the default user does not have permission to enter your current folder",
            );
        }
        FolderVisibility::Missing | FolderVisibility::Other if is_shared => {
            return CheckOutcome::warning(
                "other machines share your current folder, but this machine does not",
                "mount the folder at the same path on this machine",
            );
        }
        FolderVisibility::Same { .. } => "the machine has your current folder",
        FolderVisibility::Missing => {
            "the machine does not have your current folder, so jobs run in a snapshot of the folder"
        }
        FolderVisibility::Other => {
            "the machine has a different folder at your current path, and jobs run in that folder"
        }
    };

    if delay > RESPONSE_TIME_MAX {
        return CheckOutcome::failed(
            format!("{verdict}; however, the machine took {:.1} s to answer", delay.as_secs_f32()),
            MOUNT_REMEDY,
        );
    }
    CheckOutcome::passed(format!("{verdict} (answered {})", format_within(delay)))
}

pub async fn check_snapshot(target: &CheckTarget<'_>) -> CheckOutcome {
    if let Some(reason) = &target.machine.member.no_snapshots {
        return CheckOutcome::failed(
            format!("the worker cannot mount snapshots: {reason}"),
            "run the worker as root, with its data folder on a local ext4 or XFS disk",
        );
    }

    let mut trial = match TrialFolder::create() {
        Ok(trial) => trial,
        Err(error) => return ProbeError::from(error).into(),
    };

    let mut job = target.job(&Probe::Folder);
    let outcome = round_trip(target, &mut trial, &mut job).await;

    target.runner.delete(&job).await;
    if let Err(error) = trial.remove(&target.runner.client, &job.submission.id).await {
        note!("warning: could not remove a small test folder: {error:#}");
    }
    outcome.unwrap_or_else(CheckOutcome::from)
}

async fn round_trip(
    target: &CheckTarget<'_>,
    trial: &mut TrialFolder,
    job: &mut ProbeJob,
) -> Result<CheckOutcome, ProbeError> {
    let runner = target.runner;
    snapshot_round_trip::fill(trial.path()).context("could not fill a test folder")?;
    runner
        .with_deadline(trial.send(
            &runner.client,
            runner.person(target.identity()),
            &mut job.submission,
        ))
        .await??;
    runner.run(job).await?;

    let delivery = runner
        .with_deadline(pull::pull_and_report(&runner.client, &job.submission.id, true))
        .await?;
    Ok(match delivery.and_then(|()| snapshot_round_trip::verify(trial.path())) {
        Ok(()) => CheckOutcome::passed(
            "a new file, a rename and a deletion were copied back from a snapshot",
        ),
        Err(error) => CheckOutcome::failed(
            format!("{error:#}"),
            "keep the worker's data folder on a local ext4 or XFS disk with free space",
        ),
    })
}
