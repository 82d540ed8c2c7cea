//! Records when a job became *eligible*: from then on it waited only for machines or limits. No
//! rule depends on it.

use crate::state::cluster::Cluster;
use crate::state::keys;
use crate::state::records::JobRecord;
use crate::state::step::Step;
use crate::state::version::ClusterVersion;
use lote_types::model::{JobKey, Timestamp};

impl Cluster {
    /// Called for a job outside its pool's queue. Records the time if it is about to enter, unless
    /// a task of it runs or has ended.
    pub(super) fn note_eligible(&mut self, step: &mut Step, key: JobKey) {
        let Some(job) = self.jobs.get(&key) else { return };
        let is_late = job.record.spec.faults.is_native() && step.now > job.record.created;
        let has_begun = job.live > 0 || job.record.counts.completed() > 0;
        if is_late && !has_begun && job.may_start() && step.version >= ClusterVersion::V12 {
            let now = step.now;
            step.put(keys::eligible(job.record.account, key), &now);
            self.eligible.insert(key, now);
        }
    }

    pub(super) fn forget_eligible(&mut self, step: &mut Step, job: &JobRecord) {
        if self.eligible.remove(&job.key).is_some() {
            step.delete(keys::eligible(job.account, job.key));
        }
    }

    /// When the job became eligible; `None` if it was so at its submission, or has never been.
    pub fn eligible_since(&self, job: JobKey) -> Option<Timestamp> {
        self.eligible.get(&job).copied()
    }
}
