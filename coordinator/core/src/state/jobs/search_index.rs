//! Search index of an account's jobs: by name, owner and end time.

use crate::state::cluster::Cluster;
use crate::state::records::JobRecord;
use crate::state::subjects::jobs::search_index::{EndTime, JobFilter, display_name_or_id};
use lote_types::model::{AccountId, JobKey};

impl Cluster {
    /// A job's display name, or its id if it has none.
    pub fn job_name(&self, key: JobKey) -> Option<&str> {
        self.jobs.get(&key).map(|job| display_name_or_id(&job.record))
    }

    /// Lists jobs that match `filter` and are unfinished or ended at or after `since`, latest end
    /// first. `before` is the paging position.
    pub fn jobs_in(
        &self,
        account: AccountId,
        filter: JobFilter<'_>,
        since: EndTime,
        before: Option<(EndTime, JobKey)>,
    ) -> impl Iterator<Item = (EndTime, &JobRecord)> {
        self.jobs.search(account, filter, since, before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::subjects::jobs::search_index::NOT_ENDED;
    use crate::state::testing::*;
    use lote_types::model::{Resources, Timestamp};

    #[test]
    fn jobs_are_found_by_name_by_owner_and_by_end() {
        let mut w = World::new();
        w.job("other", "p");
        for (owner, id) in [("anna", "fit"), ("ben", "old"), ("anna", "late")] {
            w.job_of(owner, id, 1, Resources::default());
        }
        for job in ["old", "late"] {
            w.pass_ms(1_000);
            w.terminate(job).unwrap();
        }
        let found = |filter, since, before| -> Vec<String> {
            let jobs = w.cluster.jobs_in(ACCOUNT, filter, since, before);
            jobs.map(|(_, job)| job.id.to_string()).collect()
        };
        let late = w.job_record("late");
        let all = Timestamp(0);
        let end = late.ended.unwrap();
        assert_eq!(found(JobFilter::All, all, None), ["fit", "other", "late", "old"]);
        assert_eq!(found(JobFilter::All, end, None), ["fit", "other", "late"]);
        assert_eq!(found(JobFilter::All, all, Some((end, late.key))), ["old"]);
        assert_eq!(found(JobFilter::Named("late"), all, None), ["late"]);
        assert_eq!(found(JobFilter::Of(Some("anna")), all, None), ["fit", "late"]);
        assert_eq!(found(JobFilter::Of(None), NOT_ENDED, None), ["other"]);
    }
}
