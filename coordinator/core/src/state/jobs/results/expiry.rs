//! Decides when the blobs of a results container expire, and finds the results that have outlived
//! their job.

use super::container_layout::{
    DELETED_PREFIX, RESULT_PREFIX, StoredResult, UNSENT_PREFIX, WAITING_PREFIX, blob_prefix,
    container_name, delete_action, find_blob, job_from_blob_name, put_action,
};
use super::jobs_with_waiting_markers;
use crate::state::Cluster;
use crate::state::blobs::{BlobAction, BlobContainer, BlobRecord};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, JobKey, Owner, Timestamp};

/// The results of one job, which may be deleted.
#[derive(Clone, Copy)]
pub struct JobResults<'a> {
    pub container: &'a BlobContainer,
    pub job: JobKey,
}

impl<'a> JobResults<'a> {
    pub fn named(self, name: &str) -> Option<StoredResult> {
        StoredResult::named(self.container, name).filter(|result| result.job == self.job)
    }

    pub fn after(self, name: &str) -> impl Iterator<Item = StoredResult> + use<'a> {
        StoredResult::starting_with(self.container, &blob_prefix("", self.job, None), name)
    }

    /// The actions that give up the results that have not reached the folder, for each of them.
    pub fn discarding(self) -> impl Iterator<Item = Vec<BlobAction>> + use<'a> {
        let markers = [WAITING_PREFIX, UNSENT_PREFIX]
            .into_iter()
            .flat_map(move |kind| self.container.blobs_from(blob_prefix(kind, self.job, None), ""));
        markers.map(move |(marker, _)| {
            match marker.strip_prefix(WAITING_PREFIX).and_then(|name| self.named(name)) {
                Some(result) => result.removal(),
                None => vec![delete_action(&self.container.name, marker.to_owned())],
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
        let container = self.blobs().container(account, &container_name(owner)).ok()?;
        let matches_name = |results: &JobResults| {
            let id = results.after("").next().and_then(|result| result.job_id);
            name.parse() == Ok(results.job.0)
                || id.is_some_and(|id| id.as_str().eq_ignore_ascii_case(name))
        };

        let deleted = jobs_with_waiting_markers(container).filter(|job| self.job(*job).is_none());
        deleted.map(|job| JobResults { container, job }).filter(matches_name).last()
    }

    /// Returns the actions that are due for one blob. Nothing expires that has changed since
    /// `changed_before`, nor a result that was delivered since `needed_since`, because an open job
    /// may still start with it.
    pub fn expiry_of(
        &self,
        container: &BlobContainer,
        (name, blob): (&str, &BlobRecord),
        changed_before: Timestamp,
        needed_since: Timestamp,
    ) -> Vec<BlobAction> {
        let Some(job) = job_from_blob_name(name) else { return Vec::new() };
        let is_deleted = self.job(job).is_none();

        let Some(result) = StoredResult::new(container, name, blob) else {
            let has_no_result =
                |name_prefix: String| container.blobs_from(name_prefix, "").next().is_none();
            let is_orphaned = match name.strip_prefix(WAITING_PREFIX) {
                Some(result) => {
                    has_no_result(format!("{RESULT_PREFIX}{result}"))
                        && (is_deleted || blob.version.modified < changed_before)
                }
                None if self.is_expired_output(name, blob) => true,
                None => is_deleted && has_no_result(blob_prefix(RESULT_PREFIX, job, None)),
            };
            return if is_orphaned {
                vec![delete_action(&container.name, name.to_owned())]
            } else {
                Vec::new()
            };
        };

        if result.is_delivered() || result.is_log() {
            return if is_deleted || result.changed < needed_since {
                result.removal()
            } else {
                Vec::new()
            };
        }

        let marker = blob_prefix(DELETED_PREFIX, job, None);
        match find_blob(container, &marker) {
            None if is_deleted => {
                vec![put_action(&container.name, marker, Manifest::empty(), Vec::new())]
            }
            Some(deletion_marker) if deletion_marker.created < changed_before => result.removal(),
            _ => Vec::new(),
        }
    }
}
