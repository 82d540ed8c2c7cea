//! Which machines share the caller's folder, and whether a snapshot travels there and back.

use super::{Target, within};
use crate::probes::{Probe, folder};
use crate::report::{Check, Outcome};
use crate::runner::{Identity, Job, NoAnswer};
use anyhow::Context;
use futures::future::join_all;
use lote_api::folder::HostSight;
use lote_jobs::folder::pull;
use lote_jobs::folder::trial::{self, TrialFolder};
use lote_types::protocol::folder::Sight;
use std::time::Duration;
use tokio::time::Instant;

/// Each submission in the folder may wait for the answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);
const FILE_SERVER: &str =
    "repair the machine's mount of this folder, unless people.directory has failed too";

pub async fn check_sharing(targets: &[Target<'_>]) {
    let answers = join_all(targets.iter().map(look)).await;
    let is_shared = answers
        .iter()
        .flatten()
        .any(|(host, _)| !host.is_own && matches!(host.sight, Sight::Same { .. }));

    for (target, answer) in targets.iter().zip(answers) {
        let judge = |(host, delay)| judge_sight(&host, delay, is_shared, target.identity());
        target.record(Check::SharedFolder, answer.map_or_else(Outcome::from, judge));
    }
}

async fn look(target: &Target<'_>) -> Result<(HostSight, Duration), NoAnswer> {
    let runner = target.runner;
    let here = std::env::current_dir().context("finding the current folder")?;
    let job = target.job(&Probe::Folder);

    let begun = Instant::now();
    let asking =
        trial::look_at(&runner.client, runner.person(target.identity()), &job.submission, &here);
    let host =
        runner.in_time(asking).await??.hosts.pop().context("the machine has left the pool")?;
    Ok((host, begun.elapsed()))
}

/// `is_shared`: a machine other than the caller's has the folder.
fn judge_sight(host: &HostSight, delay: Duration, is_shared: bool, identity: Identity) -> Outcome {
    let verdict = match host.sight {
        _ if host.is_silent => {
            return Outcome::failed(
                "the machine gave no answer about your current folder",
                FILE_SERVER,
            );
        }
        Sight::Unknown => return Outcome::not_made("you cannot write to your current folder"),
        Sight::Closed if identity == Identity::Person => {
            return Outcome::failed(
                "your tasks may not enter your current folder",
                "give your user access to that path on this machine, without Kerberos",
            );
        }
        Sight::Closed => {
            return Outcome::not_made("your current folder is closed to the default user");
        }
        Sight::Missing | Sight::Other if is_shared => {
            return Outcome::warning(
                "other machines share your current folder, but this machine does not",
                "mount the folder at the same path here",
            );
        }
        Sight::Same { .. } => "has your current folder",
        Sight::Missing => "lacks your current folder, so jobs bring a snapshot",
        Sight::Other => "has another folder at your current path, in which jobs run",
    };

    if delay > ANSWER_MAX {
        return Outcome::failed(
            format!("{verdict}, but took {:.1} s to answer", delay.as_secs_f32()),
            FILE_SERVER,
        );
    }
    Outcome::passed(format!("{verdict} (answered {})", within(delay)))
}

pub async fn check_snapshot(target: &Target<'_>) -> Outcome {
    if let Some(why) = &target.machine.member.no_snapshots {
        return Outcome::failed(
            format!("the worker cannot mount snapshots: {why}"),
            "run the worker as root, with its data folder on a local ext4 or XFS disk",
        );
    }

    let mut trial = match TrialFolder::create() {
        Ok(trial) => trial,
        Err(error) => return NoAnswer::from(error).into(),
    };

    let mut job = target.job(&Probe::Folder);
    let outcome = round_trip(target, &mut trial, &mut job).await;

    target.runner.delete(&job).await;
    if let Err(error) = trial.remove(&target.runner.client, &job.submission.id).await {
        eprintln!("lote: warning: a small test folder is left: {error:#}");
    }
    outcome.unwrap_or_else(Outcome::from)
}

async fn round_trip(
    target: &Target<'_>,
    trial: &mut TrialFolder,
    job: &mut Job,
) -> Result<Outcome, NoAnswer> {
    let runner = target.runner;
    folder::fill(trial.path()).context("filling a test folder")?;
    runner
        .in_time(trial.send(&runner.client, runner.person(target.identity()), &mut job.submission))
        .await??;
    runner.run(job).await?;

    let delivery = runner.in_time(pull::finish(&runner.client, &job.submission.id, true)).await?;
    Ok(match delivery.and_then(|()| folder::verify(trial.path())) {
        Ok(()) => Outcome::passed("a new file, a rename and a deletion came back from a snapshot"),
        Err(error) => Outcome::failed(
            format!("{error:#}"),
            "keep the worker's data folder on a local ext4 or XFS disk with free space",
        ),
    })
}
