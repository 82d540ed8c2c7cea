//! An index of an account's jobs by name, owner and end time.

use super::Jobs;
use crate::state::records::{JobRecord, Person};
use lote_types::model::{AccountId, JobKey, JobState, Timestamp};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Selects the jobs that a search returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JobFilter<'a> {
    All,
    /// Jobs with this display name, or with this id if they have none.
    Named(&'a str),
    /// Jobs of this user; `None` selects jobs without an owner.
    Of(Option<&'a str>),
}

impl JobFilter<'_> {
    fn hash(self) -> u32 {
        let mut hasher = DefaultHasher::new();
        Hash::hash(&self, &mut hasher);
        u32::try_from(hasher.finish() >> 32).unwrap_or_default()
    }
}

/// A job's end time. A job that has not ended sorts after all ended jobs.
pub type EndTime = Timestamp;

pub const NOT_ENDED: EndTime = Timestamp(u64::MAX);

/// Index of jobs by filter ([`JobFilter`]) and end time. Only a hash of the filter is stored, to
/// save memory with long names and many jobs. After a hash collision, a search also returns jobs
/// that do not match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobSearchIndex(BTreeSet<(u32, EndTime, JobKey)>);

impl JobSearchIndex {
    /// Moves a job in the index from end time `from` to `to`. `from` is `None` for a new job, `to`
    /// is `None` for a removed job.
    pub fn update(
        &mut self,
        record: &JobRecord,
        owner: &Person,
        from: Option<EndTime>,
        to: Option<EndTime>,
    ) {
        for filter in [
            JobFilter::All,
            JobFilter::Named(display_name_or_id(record)),
            JobFilter::Of(owner.as_deref()),
        ] {
            let filter = filter.hash();
            if let Some(end) = from {
                self.0.remove(&(filter, end, record.key));
            }
            if let Some(end) = to {
                self.0.insert((filter, end, record.key));
            }
        }
    }
}

/// A job's display name, or its id if it has none. Not unique.
pub fn display_name_or_id(record: &JobRecord) -> &str {
    let display_name = record.spec.display_name.as_deref().filter(|name| !name.is_empty());
    display_name.unwrap_or(record.id.as_str())
}

pub fn end_time(record: &JobRecord) -> EndTime {
    record.ended.filter(|_| record.state == JobState::Completed).unwrap_or(NOT_ENDED)
}

impl Jobs {
    /// The jobs that match `filter` and are unfinished or ended at or after `since`, latest end
    /// first. `before` is the paging position.
    pub fn search(
        &self,
        account: AccountId,
        filter: JobFilter<'_>,
        since: EndTime,
        before: Option<(EndTime, JobKey)>,
    ) -> impl Iterator<Item = (EndTime, &JobRecord)> + use<'_> {
        let hash = filter.hash();
        let (end, key) = before.unwrap_or((NOT_ENDED, JobKey(u32::MAX)));
        let from = (hash, since.min(end), JobKey(0));

        let jobs = self
            .of_account(account)
            .map(|account| account.search_index.0.range(from..(hash, end, key)));
        let jobs = jobs.into_iter().flat_map(Iterator::rev);
        jobs.filter_map(|(_, end, key)| Some((*end, &self.get(key)?.record)))
    }

    /// Changes a job's display name in its record and in the index. The caller stores the record.
    pub fn rename(&mut self, key: JobKey, name: &str) {
        let Some(job) = self.by_key.get_mut(&key) else { return };
        let Some(account) = self.by_account.get_mut(&job.record.account) else { return };

        let end = Some(end_time(&job.record));
        account.search_index.update(&job.record, &job.owner, end, None);
        job.record.spec_mut().display_name = Some(name.to_owned());
        account.search_index.update(&job.record, &job.owner, None, end);
    }
}
