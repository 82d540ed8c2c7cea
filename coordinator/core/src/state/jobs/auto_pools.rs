//! Pools that are made for a job, or for all jobs of a schedule (`jobs-and-tasks.md` §8).

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::persistence::spec_rows::ScheduleRowChange;
use crate::state::reply::{Refusal, RefusalCode};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{AccountId, FailureInfo, JobKey, JobState, PoolId, PoolState, ScheduleKey};
use lote_types::spec::{AutoPool, JobSpec, PoolLifetime, PoolSpec};

/// Refuses a patch that changes the job's auto pool, except a change of `keepAlive` on a pool whose
/// lifetime is the job (§3.4).
pub(super) fn check_auto_pool_patch(
    job: &JobSpec,
    requested: &AutoPool,
    version: ClusterVersion,
) -> Result<(), Refusal> {
    let refuse = |reason: String| {
        Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(reason))
    };
    let Some(auto_pool) = &job.auto_pool else {
        return refuse(StoredMessage::NoAutoPool.text(version));
    };

    // Ignore passwords in the comparison: clients send back the spec that they read, which omits
    // passwords. It also omits what the cluster has noted about the job's creation.
    let comparable = |other: &AutoPool| {
        let pool = PoolSpec {
            id: auto_pool.pool.id.clone(),
            uses_azure_names: auto_pool.pool.uses_azure_names,
            system: auto_pool.pool.system,
            ..without_passwords(&other.pool)
        };
        AutoPool { keep_alive: false, pool, ..other.clone() }
    };
    let changes_keep_alive = requested.keep_alive != auto_pool.keep_alive;
    if comparable(requested) != comparable(auto_pool)
        || (changes_keep_alive && auto_pool.lifetime != PoolLifetime::Job)
    {
        return refuse(StoredMessage::AutoPoolChanged.text(version));
    }

    Ok(())
}

fn without_passwords(pool: &PoolSpec) -> PoolSpec {
    let mut pool = pool.clone();
    let containers = pool.start_task.iter_mut().flat_map(|task| &mut task.container);
    let start_task_registries = containers.flat_map(|containers| &mut containers.registries);
    pool.registries
        .iter_mut()
        .chain(start_task_registries)
        .for_each(|registry| registry.password.clear());
    pool
}

/// Derives the id of an auto pool: as unique as its job or schedule, and the same on every
/// coordinator.
fn auto_pool_id(prefix: &str, parts: [u64; 3]) -> Option<PoolId> {
    let mut hasher = blake3::Hasher::new_derive_key("lote auto pool id 1");
    for part in parts {
        hasher.update(&part.to_be_bytes());
    }

    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    let guid = uuid::Builder::from_custom_bytes(bytes).into_uuid();
    let guid = guid.hyphenated().to_string().to_uppercase();
    PoolId::new(&if prefix.is_empty() { guid } else { format!("{prefix}_{guid}") }).ok()
}

/// Whether [`auto_pool_id`] made this id. Tools that make random GUIDs use version 4, not the
/// custom version.
pub(in crate::state) fn is_auto_pool(id: &PoolId) -> bool {
    let guid = id.as_str().rsplit('_').next().and_then(|guid| uuid::Uuid::try_parse(guid).ok());
    guid.is_some_and(|guid| guid.get_version() == Some(uuid::Version::Custom))
}

/// Returns the hash inputs for the id of a single job's auto pool.
fn job_pool_parts(account: AccountId, job: JobKey) -> [u64; 3] {
    [u64::from(account.0), 0, u64::from(job.0)]
}

impl Cluster {
    /// Creates or reuses the auto pool for a new job. Returns the pool's id, and the failure if the
    /// pool could not be created.
    pub(in crate::state) fn ensure_auto_pool(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        auto_pool: &AutoPool,
        job: JobKey,
        schedule: Option<ScheduleKey>,
    ) -> (Option<PoolId>, Option<FailureInfo>) {
        let sharing_schedule = schedule.filter(|_| auto_pool.lifetime == PoolLifetime::JobSchedule);
        if let Some(pool) =
            sharing_schedule.and_then(|schedule| self.shared_pool(account, schedule))
        {
            return (Some(pool), None);
        }

        let parts = match sharing_schedule {
            Some(schedule) => {
                [u64::from(account.0), 1 << 32 | u64::from(schedule.0), u64::from(job.0)]
            }
            None => job_pool_parts(account, job),
        };

        let Some(id) = auto_pool_id(&auto_pool.prefix, parts) else {
            let error = FailureInfo::user(
                "InvalidAutoPoolSettings",
                StoredMessage::InvalidAutoPoolPrefix.text(context.version),
            );
            return (None, Some(error));
        };

        let spec = PoolSpec { id: id.clone(), ..auto_pool.pool.clone() };
        let failure = match self.insert_pool(context, account, spec) {
            Ok(_) => None,
            Err(refusal) if refusal.code == RefusalCode::PoolQuotaReached => {
                Some(FailureInfo::user(
                    "AutoPoolCreationFailedWithQuotaReached",
                    StoredMessage::TooManyPools.text(context.version),
                ))
            }
            Err(refusal) if refusal.code == RefusalCode::InvalidApplicationPackageReferences => {
                Some(FailureInfo::user(
                    "InvalidApplicationPackageReferencesInAutoPool",
                    refusal.detail,
                ))
            }
            Err(refusal) => Some(FailureInfo::server("Unknown", refusal.to_string())),
        };

        if failure.is_none()
            && let Some(schedule) = sharing_schedule
        {
            self.set_shared_pool(context, schedule, Some(id.clone()));
        }

        (Some(id), failure)
    }

    /// Returns the pool that the jobs of a schedule share, if it is still active.
    fn shared_pool(&self, account: AccountId, schedule: ScheduleKey) -> Option<PoolId> {
        let id = self.schedules.get(&schedule)?.record.shared_pool.clone()?;
        self.pool_by_id(account, &id).filter(|pool| pool.state == PoolState::Active).map(|_| id)
    }

    fn set_shared_pool(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
        pool: Option<PoolId>,
    ) {
        let rows = ScheduleRowChange::SharedPool;
        self.schedules
            .change(context, key, rows, &mut self.jobs, |schedule| schedule.shared_pool = pool);
    }

    /// Deletes the job's auto pool unless `keepAlive` is set. A schedule's shared pool is deleted
    /// only if the schedule no longer needs it.
    pub(in crate::state) fn delete_job_auto_pool(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
    ) {
        let Some(job) = self.jobs.get(&key) else { return };
        let Some(auto_pool) =
            job.record.spec.auto_pool.as_deref().filter(|auto_pool| !auto_pool.keep_alive)
        else {
            return;
        };

        let account = job.record.account;
        let pool = match auto_pool.lifetime {
            PoolLifetime::Job => auto_pool_id(&auto_pool.prefix, job_pool_parts(account, key)),
            PoolLifetime::JobSchedule
                if self.version() < since::SCHEDULE_POOL_CLEANUP
                    || self.is_pool_needed_by_schedule(job) =>
            {
                return;
            }
            PoolLifetime::JobSchedule => None,
        };

        let pool = pool.unwrap_or_else(|| job.record.spec.pool.clone());
        self.begin_pool_delete(context, account, &pool);
    }

    /// Whether the schedule's next job, or another of its unfinished jobs, uses this job's pool.
    fn is_pool_needed_by_schedule(&self, job: &IndexedJob) -> bool {
        let record = &job.record;
        let schedules = &self.schedules;
        let schedule =
            self.schedule_of(record.account, &record.id).and_then(|key| schedules.get(&key));
        schedule.is_some_and(|schedule| {
            let other_jobs = schedule.jobs.iter().filter(|other| **other != record.key);
            schedule.record.shared_pool.as_ref() == Some(&record.spec.pool)
                || self.any_job_uses_pool(other_jobs, &record.spec.pool)
        })
    }

    /// Whether any of `jobs` uses `pool` and is not completed.
    fn any_job_uses_pool<'a>(
        &self,
        jobs: impl IntoIterator<Item = &'a JobKey>,
        pool: &PoolId,
    ) -> bool {
        let mut records =
            jobs.into_iter().filter_map(|key| self.jobs.get(key)).map(|job| &job.record);
        records.any(|job| job.state != JobState::Completed && job.spec.pool == *pool)
    }

    /// Deletes the pool that the jobs of a schedule share, unless `job` sets `keepAlive`.
    pub(super) fn delete_schedule_auto_pool(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
        job: &JobSpec,
    ) {
        let Some(schedule) = self.schedules.get(&key) else { return };
        let should_delete = job.auto_pool.as_ref().is_some_and(|auto_pool| !auto_pool.keep_alive);
        let Some(pool) = schedule.record.shared_pool.clone().filter(|_| should_delete) else {
            return;
        };

        let account = schedule.record.account;
        self.set_shared_pool(context, key, None);
        self.begin_pool_delete(context, account, &pool);
    }

    /// Handles a change of a schedule's job spec. If its auto pool differs from the one in
    /// `old_spec`, the schedule stops using its shared pool. That pool is deleted now, or when the
    /// job that still uses it ends.
    pub(super) fn replace_schedule_pool(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
        old_spec: &JobSpec,
    ) {
        let Some(schedule) = self.schedules.get(&key) else { return };
        let settings = |job: &JobSpec| {
            job.auto_pool.clone().map(|auto_pool| AutoPool { keep_alive: false, ..*auto_pool })
        };
        if settings(old_spec) == settings(&schedule.record.spec.job) {
            return;
        }

        let pool = schedule.record.shared_pool.as_ref();
        let is_used = pool.is_some_and(|pool| self.any_job_uses_pool(&schedule.jobs, pool));
        if self.version() < since::SCHEDULE_POOL_CLEANUP || !is_used {
            self.delete_schedule_auto_pool(context, key, old_spec);
        }

        // Detach the pool from the schedule even if it was not deleted.
        self.set_shared_pool(context, key, None);
    }
}
