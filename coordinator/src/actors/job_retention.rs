//! Deletes ended jobs that are past their account's retention period, together with the files that
//! were uploaded for them, and the recipes that nothing needs any more.

use crate::engine::{Engine, Unavailable};
use crate::stored_jobs::recipes;
use crate::{clock, clock_steps};
use lote_core::state::blobs::BlobAction;
use lote_core::state::{Action, Cluster, JobRecord};
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::model::{
    AccountId, FILES_METADATA, JobId, JobKey, JobState, MetadataItem, ScheduleId, ScheduleState,
};
use lote_types::spec::JobSpec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::watch;

/// Interval at which the retention settings are polled, and so how soon a new setting takes effect.
const SETTINGS_POLL_INTERVAL: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Maximum number of an account's jobs deleted in one sweep.
const JOBS_PER_SWEEP_MAX: usize = 1_000;

/// Periodically deletes expired jobs, until `stop` changes.
pub async fn run(engine: Engine, mut stop: watch::Receiver<bool>) {
    let mut previous_settings = BTreeMap::new();
    let mut next_sweep = Duration::ZERO;
    let mut next_recipe_sweep = Duration::ZERO;
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = clock::next_tick(SETTINGS_POLL_INTERVAL) => {}
        }

        if clock::monotonic() >= next_recipe_sweep {
            if let Err(error) = recipes::sweep(&engine).await {
                tracing::debug!(%error, "could not delete unused recipes; will retry later");
            }
            next_recipe_sweep = clock::monotonic() + SWEEP_INTERVAL;
        }

        let settings: BTreeMap<AccountId, u64> =
            engine.read(|cluster| cluster.retentions().collect());
        if settings.is_empty() || (settings == previous_settings && clock::monotonic() < next_sweep)
        {
            continue;
        }

        let mut is_done = true;
        for (account, keep_ms) in &settings {
            match sweep(&engine, *account, *keep_ms).await {
                Ok(is_complete) => is_done &= is_complete,
                Err(error) => {
                    tracing::debug!(%error, "could not delete expired jobs; will retry later")
                }
            }
        }

        next_sweep =
            clock::monotonic() + if is_done { SWEEP_INTERVAL } else { SETTINGS_POLL_INTERVAL };
        previous_settings = settings;
    }
}

/// The container with the files that the job's owner uploaded for it.
pub fn uploaded_container<'a>(cluster: &Cluster, job: &'a JobRecord) -> Option<&'a str> {
    uploaded_container_of_spec(cluster, job.account, &job.spec)
}

/// The owner is checked because a job's metadata can name any container.
pub(crate) fn uploaded_container_of_spec<'a>(
    cluster: &Cluster,
    account: AccountId,
    spec: &'a JobSpec,
) -> Option<&'a str> {
    let name = files_container(&spec.metadata).filter(|name| name.starts_with(FILES_PREFIX))?;
    let container = cluster.blobs().container(account, name).ok()?;
    (container.owner() == spec.owner()).then_some(name)
}

/// The container with the files that were sent with a job.
fn files_container(metadata: &[MetadataItem]) -> Option<&str> {
    metadata.iter().find(|item| item.name == FILES_METADATA).map(|item| item.value.as_str())
}

/// Deletes one batch of an account's expired jobs; returns true if there are no more.
pub(crate) async fn sweep(
    engine: &Engine,
    account: AccountId,
    keep_ms: u64,
) -> Result<bool, Unavailable> {
    clock_steps::advance_time(engine).await?;

    let now = engine.age_time();
    let expired: Vec<(JobId, Option<String>)> =
        find_expired(engine, account, keep_ms, JOBS_PER_SWEEP_MAX)
            .await
            .into_iter()
            .filter_map(|id| {
                engine.read(|cluster| {
                    let job = cluster
                        .job_by_id(account, &id)
                        .filter(|job| cluster.is_outdated(job, now, keep_ms))?;
                    Some((id.clone(), uploaded_container(cluster, job).map(str::to_owned)))
                })
            })
            .collect();
    let is_complete = expired.len() < JOBS_PER_SWEEP_MAX;

    let mut containers = BTreeSet::new();
    for (job, container) in expired {
        let delete =
            Action::JobDelete { job: job.clone(), condition: Default::default(), force: false };
        match engine.propose(account, delete).await? {
            Ok(_) => containers.extend(container),
            Err(refusal) => tracing::debug!(%refusal, %job, "could not delete an expired job"),
        }
    }

    delete_unused_containers(engine, account, containers).await?;
    Ok(is_complete)
}

/// The containers that were uploaded for jobs or a schedule. They are looked up before those are
/// deleted, and cleaned up afterwards.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    containers: BTreeSet<String>,
    /// A schedule's jobs are deleted gradually, and must not count as users of the containers.
    leaving_jobs: BTreeSet<JobKey>,
}

impl Uploads {
    pub(crate) fn of(container: Option<&str>) -> Uploads {
        let containers = container.into_iter().map(str::to_owned).collect();
        Uploads { containers, ..Uploads::default() }
    }

    /// Includes the uploads for the schedule's earlier commands, which only its jobs still name.
    pub(crate) async fn of_schedule(
        engine: &Engine,
        account: AccountId,
        id: &ScheduleId,
    ) -> Uploads {
        let mut uploads = Uploads::default();
        let mut cursor = None;
        let scan = engine.read_in_batches(|cluster, budget| {
            let key = cluster.schedule_by_id(account, id);
            let Some(schedule) = key.and_then(|key| cluster.schedule(key)) else {
                return ControlFlow::Break(());
            };
            let current = uploaded_container_of_spec(cluster, account, &schedule.spec.job);
            uploads.containers.extend(current.map(str::to_owned));

            for job in cluster.jobs_of_schedule(schedule.key, cursor) {
                cursor = Some(job.key);
                if let Some(container) = uploaded_container(cluster, job) {
                    uploads.containers.insert(container.to_owned());
                    uploads.leaving_jobs.insert(job.key);
                }
                if budget.is_over() {
                    return ControlFlow::Continue(());
                }
            }
            ControlFlow::Break(())
        });

        scan.await;
        uploads
    }

    /// Only logs a failure, because the outcome of the request that asked for this is settled.
    pub(crate) async fn clean_up(self, engine: &Engine, account: AccountId) {
        if let Err(error) = self.delete_unused(engine, account).await {
            tracing::warn!(%error, "could not delete the files that were sent with a job");
        }
    }

    async fn delete_unused(self, engine: &Engine, account: AccountId) -> Result<(), Unavailable> {
        if self.containers.is_empty() {
            return Ok(());
        }

        let in_use = containers_in_use(engine, account, &self.leaving_jobs).await;
        for name in self.containers.into_iter().filter(|name| !in_use.contains(name)) {
            let delete = BlobAction::ContainerDelete { name, condition: Default::default() };
            let _ = engine.propose(account, Action::Blob(Box::new(delete))).await?;
        }
        Ok(())
    }
}

/// Deletes the containers of deleted jobs, except those that are still in use: jobs with the same
/// files share a container.
pub(crate) async fn delete_unused_containers(
    engine: &Engine,
    account: AccountId,
    containers: BTreeSet<String>,
) -> Result<(), Unavailable> {
    Uploads { containers, ..Uploads::default() }.delete_unused(engine, account).await
}

/// Returns the storage containers that are still used by remaining jobs or by job schedules.
async fn containers_in_use(
    engine: &Engine,
    account: AccountId,
    leaving_jobs: &BTreeSet<JobKey>,
) -> BTreeSet<String> {
    let mut in_use: BTreeSet<String> = engine.read(|cluster| {
        let schedules = cluster.schedules(account, None);
        schedules
            .filter(|schedule| schedule.state != ScheduleState::Deleting)
            .filter_map(|schedule| files_container(&schedule.spec.job.metadata))
            .map(str::to_owned)
            .collect()
    });

    for are_over in [false, true] {
        let mut cursor = None;
        let scan = engine.read_in_batches(|cluster, budget| {
            for job in cluster.newest_jobs(account, are_over, cursor) {
                cursor = Some(job.key);
                if job.state != JobState::Deleting && !leaving_jobs.contains(&job.key) {
                    in_use.extend(files_container(&job.spec.metadata).map(str::to_owned));
                }
                if budget.is_over() {
                    return ControlFlow::Continue(());
                }
            }
            ControlFlow::Break(())
        });
        scan.await;
    }
    in_use
}

/// Returns up to `limit` of an account's jobs that have expired under a retention period of
/// `keep_ms`.
pub(crate) async fn find_expired(
    engine: &Engine,
    account: AccountId,
    keep_ms: u64,
    limit: usize,
) -> Vec<JobId> {
    let now = clock::wall();
    let mut expired = Vec::new();
    let mut cursor = None;

    let scan = engine.read_in_batches(|cluster, budget| {
        for job in cluster.newest_jobs(account, true, cursor) {
            cursor = Some(job.key);
            if expired.len() == limit {
                break;
            }
            if cluster.is_outdated(job, now, keep_ms) {
                expired.push(job.id.clone());
            }
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });

    scan.await;
    expired
}
