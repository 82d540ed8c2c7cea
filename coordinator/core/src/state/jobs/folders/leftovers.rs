//! Decides when the blobs of a results container expire, and finds the results that have outlived
//! their job.

use super::jobs_with_marks;
use super::stored::{
    DELETED, RESULT, StoredResult, UNSENT, WAITING, blob_in, container_of, delete, job_of, prefix,
    put,
};
use crate::state::Cluster;
use crate::state::blobs::{Blob, BlobAction, Container};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, JobKey, Owner, Timestamp};

/// The results of one job, which may be deleted.
#[derive(Clone, Copy)]
pub struct JobResults<'a> {
    pub container: &'a Container,
    pub job: JobKey,
}

impl<'a> JobResults<'a> {
    pub fn named(self, name: &str) -> Option<StoredResult> {
        StoredResult::named(self.container, name).filter(|result| result.job == self.job)
    }

    pub fn after(self, name: &str) -> impl Iterator<Item = StoredResult> + use<'a> {
        StoredResult::starting_with(self.container, &prefix("", self.job, None), name)
    }

    /// The actions that give up the results that have not reached the folder, for each of them.
    pub fn discarding(self) -> impl Iterator<Item = Vec<BlobAction>> + use<'a> {
        let marks = [WAITING, UNSENT]
            .into_iter()
            .flat_map(move |kind| self.container.blobs_from(prefix(kind, self.job, None), ""));
        marks.map(move |(mark, _)| {
            match mark.strip_prefix(WAITING).and_then(|name| self.named(name)) {
                Some(result) => result.removal(),
                None => vec![delete(&self.container.name, mark.to_owned())],
            }
        })
    }
}

impl Cluster {
    /// Finds the owner's newest deleted job with this id or number that still has undelivered
    /// results.
    pub fn results_of_deleted(
        &self,
        account: AccountId,
        owner: Option<&Owner>,
        name: &str,
    ) -> Option<JobResults<'_>> {
        let container = self.blobs().container(account, &container_of(owner)).ok()?;
        let is_meant = |results: &JobResults| {
            let id = results.after("").next().and_then(|result| result.job_id);
            name.parse() == Ok(results.job.0)
                || id.is_some_and(|id| id.as_str().eq_ignore_ascii_case(name))
        };

        let deleted = jobs_with_marks(container).filter(|job| self.job(*job).is_none());
        deleted.map(|job| JobResults { container, job }).filter(is_meant).last()
    }

    /// Returns the actions that are due for one blob. Nothing expires that has changed since
    /// `before`, nor a result that was delivered since `needed`, because an open job may still
    /// start with it.
    pub fn expiry_of(
        &self,
        container: &Container,
        (name, blob): (&str, &Blob),
        before: Timestamp,
        needed: Timestamp,
    ) -> Vec<BlobAction> {
        let Some(job) = job_of(name) else { return Vec::new() };
        let is_deleted = self.job(job).is_none();

        let Some(result) = StoredResult::new(container, (name, blob)) else {
            let has_no_result = |start: String| container.blobs_from(start, "").next().is_none();
            let is_useless = match name.strip_prefix(WAITING) {
                Some(result) => {
                    has_no_result(format!("{RESULT}{result}"))
                        && (is_deleted || blob.version.modified < before)
                }
                None => is_deleted && has_no_result(prefix(RESULT, job, None)),
            };
            return if is_useless {
                vec![delete(&container.name, name.to_owned())]
            } else {
                Vec::new()
            };
        };

        if result.is_delivered() || result.is_log() {
            return if is_deleted || result.changed < needed {
                result.removal()
            } else {
                Vec::new()
            };
        }

        let mark = prefix(DELETED, job, None);
        match blob_in(container, &mark) {
            None if is_deleted => vec![put(&container.name, mark, Manifest::empty(), Vec::new())],
            Some(since) if since.created < before => result.removal(),
            _ => Vec::new(),
        }
    }
}
