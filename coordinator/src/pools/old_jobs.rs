//! Deletes ended jobs that are past their account's retention period, together with the files that
//! were uploaded for them.

use crate::clock;
use crate::engine::{Engine, Unavailable};
use lote_core::state::blobs::BlobAction;
use lote_core::state::{Action, Cluster, JobRecord};
use lote_types::model::file::FILES_PREFIX;
use lote_types::model::{AccountId, FILES_METADATA, JobId, JobState, MetadataItem};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::watch;

/// Interval at which the retention settings are polled, and so how soon a new setting takes effect.
const NOTICE: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_secs(10 * 60);
/// Maximum number of an account's jobs deleted in one sweep.
const TOGETHER_MAX: usize = 1_000;

/// Periodically deletes expired jobs, until `stop` changes.
pub async fn run(engine: Engine, mut stop: watch::Receiver<bool>) {
    let mut known = BTreeMap::new();
    let mut due = Duration::ZERO;
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = tokio::time::sleep(NOTICE) => {}
        }

        let settings: BTreeMap<AccountId, u64> =
            engine.read(|cluster| cluster.retentions().collect());
        if settings.is_empty() || (settings == known && clock::monotonic() < due) {
            continue;
        }

        let mut is_done = true;
        for (account, keep_ms) in &settings {
            match sweep(&engine, *account, *keep_ms).await {
                Ok(is_all) => is_done &= is_all,
                Err(error) => {
                    tracing::debug!(%error, "could not delete expired jobs; will retry later")
                }
            }
        }

        due = clock::monotonic() + if is_done { LOOK_EVERY } else { NOTICE };
        known = settings;
    }
}

fn files_of(job: &JobRecord) -> Option<&str> {
    files_in(&job.spec.metadata)
}

/// Whether the container holds files that the job's owner uploaded. The check is needed because a
/// job's metadata can name any container.
fn is_sent_for(cluster: &Cluster, job: &JobRecord, name: &str) -> bool {
    let container = cluster.blobs().container(job.account, name);
    name.starts_with(FILES_PREFIX)
        && container.is_ok_and(|found| found.owner() == cluster.exact_owner(job.key))
}

/// The container with the files that were sent with a job.
pub(crate) fn files_in(metadata: &[MetadataItem]) -> Option<&str> {
    metadata.iter().find(|item| item.name == FILES_METADATA).map(|item| item.value.as_str())
}

/// Deletes one batch of an account's expired jobs; returns true if there are no more.
pub(crate) async fn sweep(
    engine: &Engine,
    account: AccountId,
    keep_ms: u64,
) -> Result<bool, Unavailable> {
    // Propose a no-op to update the cluster's time, which advances only with commands.
    let _ = engine.propose(account, Action::RetryDue { tasks: Vec::new() }).await?;

    let now = engine.read(|cluster| cluster.age_clock()).min(clock::wall());
    let old: Vec<(JobId, Option<String>)> = outdated(engine, account, keep_ms, TOGETHER_MAX)
        .await
        .into_iter()
        .filter_map(|id| {
            engine.read(|cluster| {
                let job = cluster
                    .job_by_id(account, &id)
                    .filter(|job| cluster.is_outdated(job, now, keep_ms))?;
                Some((
                    id.clone(),
                    files_of(job).filter(|name| is_sent_for(cluster, job, name)).map(str::to_owned),
                ))
            })
        })
        .collect();
    let is_all = old.len() < TOGETHER_MAX;

    let mut containers = BTreeSet::new();
    for (job, container) in old {
        let delete =
            Action::JobDelete { job: job.clone(), condition: Default::default(), force: false };
        match engine.propose(account, delete).await? {
            Ok(_) => containers.extend(container),
            Err(refusal) => tracing::debug!(%refusal, %job, "could not delete an expired job"),
        }
    }

    if !containers.is_empty() {
        // Keep containers that are still in use: jobs with the same files share a container.
        for container in &still_named(engine, account).await {
            containers.remove(container);
        }
        for name in containers {
            let delete = BlobAction::ContainerDelete { name, condition: Default::default() };
            let _ = engine.propose(account, Action::Blob(Box::new(delete))).await?;
        }
    }
    Ok(is_all)
}

/// Returns the storage containers that are still used by remaining jobs or by job schedules.
async fn still_named(engine: &Engine, account: AccountId) -> BTreeSet<String> {
    let mut named: BTreeSet<String> = engine.read(|cluster| {
        let schedules = cluster.schedules(account, None);
        schedules
            .filter_map(|schedule| files_in(&schedule.spec.job.metadata))
            .map(str::to_owned)
            .collect()
    });

    for are_over in [false, true] {
        let mut seen = None;
        let looking = engine.by_turns(|cluster, turn| {
            for job in cluster.newest_jobs(account, are_over, seen) {
                seen = Some(job.key);
                if job.state != JobState::Deleting {
                    named.extend(files_of(job).map(str::to_owned));
                }
                if turn.is_over() {
                    return ControlFlow::Continue(());
                }
            }
            ControlFlow::Break(())
        });
        looking.await;
    }
    named
}

/// Returns up to `most` of an account's jobs that have expired under a retention period of
/// `keep_ms`.
pub async fn outdated(
    engine: &Engine,
    account: AccountId,
    keep_ms: u64,
    most: usize,
) -> Vec<JobId> {
    let now = clock::wall();
    let mut found = Vec::new();
    let mut seen = None;

    let looking = engine.by_turns(|cluster, turn| {
        for job in cluster.newest_jobs(account, true, seen) {
            seen = Some(job.key);
            if found.len() == most {
                break;
            }
            if cluster.is_outdated(job, now, keep_ms) {
                found.push(job.id.clone());
            }
            if turn.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });

    looking.await;
    found
}
