//! What a remote's worker may know of: only the jobs that name its remote. To such a worker, every
//! other job and task looks as if it did not exist.

use crate::state::cluster::Cluster;
use lote_types::model::{AttemptRef, HostKey, JobKey};

impl Cluster {
    /// Whether the host may learn that the job exists.
    pub(in crate::state) fn may_know_job(&self, host: HostKey, job: JobKey) -> bool {
        self.remote_of_host(host).is_none() || self.is_place_of_job(host, job)
    }

    /// Whether the host may report details of the attempt, such as its usage and last error line.
    pub(crate) fn may_report_details(&self, host: HostKey, attempt: AttemptRef) -> bool {
        self.remote_of_host(host).is_none()
            || self.tasks.job_of(attempt).is_some_and(|(_, job)| self.may_know_job(host, job))
    }
}
