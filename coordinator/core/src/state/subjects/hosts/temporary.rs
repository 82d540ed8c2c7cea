//! Temporary hosts, and when they are forgotten.

use super::{Hosts, IndexedHost};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster_version::ClusterVersion;
use crate::state::persistence::keys;
use crate::state::records::{Deadline, Deadlines, HostRecord, HostState};
use crate::state::stored_formats::since;
use lote_types::model::{AllocationId, HostKey, RemoteName, Timestamp};
use serde::{Deserialize, Serialize};

/// How long a lost temporary worker without a remote may still return.
pub const LOST_WORKER_KEPT_MS: u64 = 3_600_000;

/// The same for a remote's worker. It keeps working while its connection is down, and a new
/// connection may need the user.
const LOST_REMOTE_WORKER_KEPT_MS: u64 = 7 * 86_400_000;

/// How long the tasks of such a worker wait for it, beyond its lifetime if that is limited.
const REMOTE_WORKER_WAIT_MS: u64 = 86_400_000;

/// How many forgotten hosts keep their record, which names the machine on which a task ran.
const FORGOTTEN_HOSTS_MAX: usize = 1_000;

/// What the cluster knows about a temporary host beyond its [`HostRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemporaryHost {
    /// The remote with whose token the worker joined.
    pub remote: Option<RemoteName>,
    pub allocation: Option<AllocationId>,
    /// When the worker stops its tasks; `None` if it has no time limit.
    pub stops_at: Option<Timestamp>,
    /// When the worker has exited at the latest; `None` if it has no time limit.
    pub ends_at: Option<Timestamp>,
}

impl TemporaryHost {
    /// When the host is forgotten unless it connects before; `None` while it is connected.
    fn forgotten_at(&self, host: &HostRecord, version: ClusterVersion) -> Option<Timestamp> {
        let after_loss =
            |kept_ms| (host.state == HostState::Lost).then(|| host.changed.plus_ms(kept_ms));

        match (host.state, &self.remote) {
            (HostState::Joined, _) => None,
            (_, Some(_)) if version >= since::LATE_REMOTE_RESULTS => {
                after_loss(LOST_REMOTE_WORKER_KEPT_MS)
            }
            (_, Some(_)) => self.ends_at.or(after_loss(LOST_REMOTE_WORKER_KEPT_MS)),
            (_, None) => self.ends_at.into_iter().chain(after_loss(LOST_WORKER_KEPT_MS)).min(),
        }
    }

    /// How long the tasks of an unreachable host wait for it, given their pool's usual time.
    ///
    /// All workers of a remote share one connection. After an outage, an idle worker would
    /// otherwise take over a task that still runs on its neighbour.
    pub(in crate::state) fn wait_ms(
        &self,
        host: &HostRecord,
        usual_ms: u64,
        version: ClusterVersion,
    ) -> u64 {
        match (&self.remote, self.ends_at) {
            (None, _) => usual_ms,
            (Some(_), None) => usual_ms.max(REMOTE_WORKER_WAIT_MS),
            (Some(_), Some(ends_at)) if version >= since::LATE_REMOTE_RESULTS => {
                usual_ms.max(ends_at.since_ms(host.joined).saturating_add(REMOTE_WORKER_WAIT_MS))
            }
            // The wait ends when the host is forgotten.
            (Some(_), Some(_)) => u64::MAX,
        }
    }
}

impl IndexedHost {
    /// Brings the time at which the host is forgotten up to date, after its record has changed.
    pub(super) fn index_forget_deadline(
        &mut self,
        deadlines: &mut Deadlines,
        version: ClusterVersion,
    ) {
        let after =
            self.temporary.as_ref().and_then(|known| known.forgotten_at(&self.record, version));
        let before = std::mem::replace(&mut self.forgotten_at, after);

        let deadline = |at| (at, Deadline::ForgetHost(self.record.key));
        deadlines.replace(before.map(deadline), after.map(deadline));
    }

    /// When the host is forgotten, unless it connects before.
    pub fn forgotten_at(&self) -> Option<Timestamp> {
        self.forgotten_at
    }
}

impl Hosts {
    pub fn forgotten(&self) -> impl Iterator<Item = &HostRecord> {
        self.forgotten.values()
    }

    /// The host's record, or its last one if it was forgotten recently.
    pub fn last_record(&self, key: HostKey) -> Option<&HostRecord> {
        self.by_key.get(&key).map(|host| &host.record).or_else(|| self.forgotten.get(&key))
    }

    pub fn set_temporary(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        temporary: Option<TemporaryHost>,
    ) {
        let Some(host) = self.by_key.get_mut(&key) else { return };
        match (&temporary, &host.temporary) {
            (Some(temporary), _) => context.put(keys::temporary_host(key), temporary),
            (None, Some(_)) => context.delete(keys::temporary_host(key)),
            (None, None) => return,
        }

        host.temporary = temporary;
        host.index_forget_deadline(&mut self.deadlines, context.version);
    }

    /// Applies the rules of a new cluster version to the times at which hosts are forgotten.
    pub fn index_forget_deadlines(&mut self, version: ClusterVersion) {
        for host in self.by_key.values_mut() {
            host.index_forget_deadline(&mut self.deadlines, version);
        }
    }

    pub(super) fn keep_last_record(&mut self, context: &mut ApplyContext, record: HostRecord) {
        if self.forgotten.len() >= FORGOTTEN_HOSTS_MAX
            && let Some((oldest, _)) = self.forgotten.pop_first()
        {
            context.delete(keys::forgotten_host(oldest));
        }

        let record = HostRecord { state: HostState::Lost, changed: context.now, ..record };
        context.put(keys::forgotten_host(record.key), &record);
        self.forgotten.insert(record.key, record);
    }
}
