//! Quotas: how much one person may queue, store and keep open, so that no person exhausts shared
//! resources.
//!
//! Operators set them like the limits of [`super::user_limits`]. A task beyond such a limit waits;
//! a request beyond a quota is refused.

use crate::state::applying::apply_context::{ApplyContext, LogStamp};
use crate::state::applying::stored_message::StoredMessage;
use crate::state::blobs::BlobAction;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::reply::{Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::account_jobs::QueuedCounts;
use crate::state::{ARRAY_MAX, JOBS_ACTIVE_MAX};
use lote_types::model::jobs::task_resources::STORAGE_QUOTA;
use lote_types::model::{AccountId, Mib};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quota {
    /// The number of unfinished jobs and schedules.
    OpenJobs,
    WaitingTasks,
    /// The size of stored files, in MiB.
    Storage,
    Shells,
    /// The number of connections that the user has open through the `lote forward` command.
    Connections,
}

impl Quota {
    pub const ALL: [Quota; 5] =
        [Quota::OpenJobs, Quota::WaitingTasks, Quota::Storage, Quota::Shells, Quota::Connections];

    /// What the quota counts, as it follows an amount in a message.
    pub(in crate::state) fn subject(self) -> &'static str {
        match self {
            Quota::OpenJobs => "open jobs and schedules",
            Quota::WaitingTasks => "waiting tasks",
            Quota::Storage => "of stored files",
            Quota::Shells => "open shells",
            Quota::Connections => "forwarded connections",
        }
    }

    /// What a user who has reached the quota can do.
    pub(in crate::state) fn remedy(self) -> &'static str {
        match self {
            Quota::OpenJobs => "Wait for some jobs to end, cancel some",
            Quota::WaitingTasks => "Submit fewer tasks at a time",
            Quota::Storage => "Delete files or old jobs",
            Quota::Shells => "Close a shell",
            Quota::Connections => "Close some connections",
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Quota::OpenJobs => "open-jobs",
            Quota::WaitingTasks => "waiting-tasks",
            Quota::Storage => STORAGE_QUOTA,
            Quota::Shells => "shells",
            Quota::Connections => "connections",
        }
    }

    /// The quota that applies until an operator sets it; `None` means unlimited.
    pub fn by_default(self) -> Option<u32> {
        match self {
            Quota::OpenJobs => Some(JOBS_ACTIVE_MAX),
            Quota::WaitingTasks => Some(ARRAY_MAX),
            Quota::Storage => None,
            Quota::Shells | Quota::Connections => Some(256),
        }
    }
}

impl Cluster {
    /// Returns the quota with this name. An existing named limit takes precedence, because older
    /// releases allowed any name for a limit.
    pub(crate) fn quota_named(&self, name: &str) -> Option<Quota> {
        let quota = Quota::ALL.into_iter().find(|quota| quota.name() == name)?;
        (self.version() >= since::USER_QUOTAS
            && self.limits().all(|(limit_name, ..)| limit_name != name))
        .then_some(quota)
    }

    fn quota(&self, quota: Quota) -> Option<u32> {
        let configured = self
            .usage
            .user_limits()
            .get(quota.name())
            .filter(|_| self.quota_named(quota.name()).is_some());
        configured.copied().or(quota.by_default())
    }

    /// Refuses a request if the user's resulting `total` would exceed the quota.
    pub fn check_quota(&self, quota: Quota, person: &str, total: u64) -> Result<(), Refusal> {
        let Some(limit) = self.quota(quota).map(u64::from).filter(|limit| total > *limit) else {
            return Ok(());
        };

        let format_amount = |amount| {
            if quota == Quota::Storage { Mib(amount).to_string() } else { amount.to_string() }
        };
        let code = match quota {
            Quota::OpenJobs => RefusalCode::ActiveJobAndScheduleQuotaReached,
            _ => RefusalCode::PersonalLimitReached,
        };

        let message = StoredMessage::QuotaExceeded {
            user: person,
            quota,
            total: &format_amount(total),
            limit: &format_amount(limit),
        };
        Err(Refusal::new(code).because(message.text(self.version())))
    }

    pub fn queued(&self, account: AccountId, person: &str) -> QueuedCounts {
        self.jobs
            .of_account(account)
            .and_then(|account| account.queued.get(person))
            .copied()
            .unwrap_or_default()
    }

    /// Refuses if `added` more jobs or schedules would exceed the owner's quota.
    pub(in crate::state) fn check_open_jobs(
        &self,
        account: AccountId,
        owner: Option<&str>,
        added: u64,
    ) -> Result<(), Refusal> {
        let account_state = self.jobs.of_account(account).ok_or(RefusalCode::AccountNotFound)?;
        let active = match owner {
            _ if self.version() < since::USER_QUOTAS => account_state.jobs_active,
            None => account_state.own_active_jobs(),
            Some(person) => {
                self.check_not_removed(person)?;
                return self.check_quota(
                    Quota::OpenJobs,
                    person,
                    u64::from(self.queued(account, person).jobs) + added,
                );
            }
        };

        if u64::from(active) + added > u64::from(self.jobs_active_max()) {
            Err(RefusalCode::ActiveJobAndScheduleQuotaReached.into())
        } else {
            Ok(())
        }
    }

    /// Refuses if `added` more waiting tasks would exceed the owner's quota. Array tasks that are
    /// still being added count too.
    pub(in crate::state) fn check_waiting_tasks(
        &self,
        account: AccountId,
        owner: Option<&str>,
        added: u64,
    ) -> Result<(), Refusal> {
        let Some(person) = owner.filter(|_| added > 0 && self.version() >= since::USER_QUOTAS)
        else {
            return Ok(());
        };

        let is_owners_job = |job| {
            self.owner(job) == owner && self.job(job).is_some_and(|job| job.account == account)
        };
        let pending_array_tasks = self.cursors().map(|cursor| match cursor {
            CursorKey::Array(job) if is_owners_job(job) => self.array_left(job),
            _ => 0,
        });

        self.check_quota(
            Quota::WaitingTasks,
            person,
            self.queued(account, person).tasks + pending_array_tasks.sum::<u64>() + added,
        )
    }

    pub fn limits_storage(&self) -> bool {
        self.quota(Quota::Storage).is_some()
    }

    /// Whether equal chunks of a person's snapshots and results count once. The state does not know
    /// the chunks, so the coordinator that proposes a write then counts them, and `apply` counts
    /// only the other files.
    pub fn counts_distinct_chunks(&self) -> bool {
        self.version() >= since::DISTINCT_CHUNKS
    }

    /// Refuses to let a person store this many bytes in all.
    pub fn check_storage(&self, person: &str, bytes: u64) -> Result<(), Refusal> {
        self.check_quota(Quota::Storage, person, bytes.div_ceil(1 << 20))
    }

    /// Applies a blob action, unless the container's owner would exceed the storage quota.
    pub(in crate::state) fn change_blobs(
        &mut self,
        context: &mut ApplyContext,
        action: &BlobAction,
    ) -> Reply {
        if let Some((container, growth)) = self.blobs.growth(context.account, action)
            && let Some(person) = container.owner_name()
        {
            // Refuse writes for a removed user, who may still hold a valid signed URL.
            self.check_not_removed(person)?;
            if growth > 0 && self.limits_storage() {
                if !self.counts_distinct_chunks() {
                    self.check_storage(
                        person,
                        self.blobs.bytes_of(context.account, person).saturating_add(growth),
                    )?;
                } else if !container.holds_trees() {
                    self.check_storage(
                        person,
                        self.blobs.file_bytes_of(context.account, person).saturating_add(growth),
                    )?;
                }
            }
        }

        let is_sweep = matches!(action, BlobAction::Sweep);
        let now = if is_sweep { self.age_clock_since_v14() } else { context.now };
        self.blobs.apply(
            LogStamp { index: context.index, now },
            context.account,
            action,
            context.batch,
        )
    }

    fn check_not_removed(&self, person: &str) -> Result<(), Refusal> {
        if self.is_removed(person) {
            Err(Refusal::new(RefusalCode::PersonalLimitReached)
                .because(StoredMessage::UserRemoved { name: person }.text(self.version())))
        } else {
            Ok(())
        }
    }
}
