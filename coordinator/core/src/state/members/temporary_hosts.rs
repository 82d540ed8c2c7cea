//! Temporary hosts: workers that are meant to end, such as those in allocations and pods.
//!
//! Each allocation adds a host, so the cluster *forgets* a temporary host as soon as it is not a
//! member and has no nodes. A host stops being a member when it leaves, when it is removed, when
//! its allocation is reported as ended, or when it has been unreachable for so long that it cannot
//! return. None of this affects the token with which it joined.
//!
//! From version 14 on, a remote's worker outlasts its end time, because it may have left results on
//! the remote. Its allocation is reported as ended only after these have been delivered.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::{Cluster, StateEvent};
use crate::state::cluster_version::ClusterVersion;
use crate::state::index::Deadline;
use crate::state::persistence::keys;
use crate::state::records::{HostRecord, HostState};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::{AllocationId, HostCapacity, HostKey, RemoteName, Timestamp};
use serde::{Deserialize, Serialize};

/// How long a lost temporary worker without a remote may still return.
pub(in crate::state) const LOST_WORKER_KEPT_MS: u64 = 3_600_000;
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

impl Cluster {
    /// `None` if the host is not temporary, or has been forgotten.
    pub fn temporary_host(&self, host: HostKey) -> Option<&TemporaryHost> {
        self.hosts.get(&host)?.temporary.as_ref()
    }

    /// The last records of the temporary hosts that were forgotten most recently.
    pub fn forgotten_hosts(&self) -> impl Iterator<Item = &HostRecord> {
        self.forgotten_hosts.values()
    }

    /// Reads the announcement of a connecting host; `None` if the host is not temporary.
    pub(in crate::state) fn read_temporary_host(
        &self,
        now: Timestamp,
        peer: &str,
        capacity: &HostCapacity,
    ) -> Result<Option<TemporaryHost>, Refusal> {
        if self.version() < since::TEMPORARY_HOSTS {
            return Ok(None);
        }

        let announced = capacity.temporary().transpose().map_err(|error| {
            let detail = format!("the temporary worker's announcement cannot be read: {error}");
            Refusal::new(RefusalCode::InvalidPropertyValue).because(detail)
        })?;
        let remote = self.remote_of_peer(peer).cloned();
        if announced.is_none() && remote.is_none() {
            return Ok(None);
        }

        let worker = announced.unwrap_or_default();
        Ok(Some(TemporaryHost {
            remote,
            allocation: worker.allocation,
            stops_at: worker.remaining.map(|remaining| now.plus_ms(remaining.stops_in_ms)),
            ends_at: worker.remaining.map(|remaining| now.plus_ms(remaining.ends_in_ms)),
        }))
    }

    pub(in crate::state) fn set_temporary_host(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        temporary: Option<TemporaryHost>,
    ) {
        let Some(host) = self.hosts.get_mut(&key) else { return };
        match (&temporary, &host.temporary) {
            (Some(temporary), _) => context.put(keys::temporary_host(key), temporary),
            (None, Some(_)) => context.delete(keys::temporary_host(key)),
            (None, None) => return,
        }

        host.temporary = temporary;
        self.index_forget_deadline(key);
    }

    /// Brings the time at which the host is forgotten up to date, after its record has changed.
    pub(in crate::state) fn index_forget_deadline(&mut self, key: HostKey) {
        let version = self.version();
        let Some(host) = self.hosts.get_mut(&key) else { return };
        let deadline =
            host.temporary.as_ref().and_then(|known| known.forgotten_at(&host.record, version));

        if let Some(old) = std::mem::replace(&mut host.forgotten_at, deadline) {
            self.deadlines.remove(&(old, Deadline::ForgetHost(key)));
        }
        self.deadlines.extend(deadline.map(|at| (at, Deadline::ForgetHost(key))));
    }

    /// The same for all hosts, after the cluster version has changed.
    pub(in crate::state) fn index_forget_deadlines(&mut self) {
        let keys: Vec<HostKey> = self.hosts.keys().copied().collect();
        for key in keys {
            self.index_forget_deadline(key);
        }
    }

    /// Handles a temporary worker's last message.
    pub(in crate::state) fn leave_host(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
    ) -> Reply {
        self.temporary_host(key).ok_or(RefusalCode::Fenced)?;
        self.drop_temporary_host(context, key);
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn forget_host_if_due(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
    ) -> Reply {
        let deadline = self.hosts.get(&key).and_then(|host| host.forgotten_at);
        if deadline.is_none_or(|at| at > context.now) {
            return Err(RefusalCode::Fenced.into());
        }

        self.drop_vanished_host(context, key);
        Ok(CommandOutcome::Done)
    }

    /// Drops a temporary host that has ended without leaving.
    pub(in crate::state) fn drop_vanished_host(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
    ) {
        // The loss gives the host's tasks the cause of their restart. It is refused only if the
        // host is lost already.
        let _ = self.mark_host_lost(context, key);
        self.drop_temporary_host(context, key);
    }

    fn drop_temporary_host(&mut self, context: &mut ApplyContext, key: HostKey) {
        let Some(peer) = self.host(key).map(|host| host.peer.clone()) else { return };
        self.remove_from_allow_list(context, &peer);
        self.drop_host(context, &peer);
    }

    /// Forgets the host if it is temporary, and neither is a member nor has nodes.
    pub(in crate::state) fn forget_host_if_gone(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
    ) {
        let is_gone = self
            .hosts
            .get(&key)
            .is_some_and(|host| host.temporary.is_some() && !self.is_present(&host.record));
        if !is_gone {
            return;
        }

        self.set_drain(context, key, None);
        self.clear_draining(context, key);
        self.clear_hook_faults(context, key);
        self.forget_unfit_host(context, key);
        self.set_temporary_host(context, key, None);

        let Some(host) = self.hosts.remove(&key) else { return };
        self.peers.remove(&host.record.peer);
        self.resource_accounting.remove_host(key);
        self.host_histories.remove(&key);
        self.boots.remove(&key);
        for row in [
            keys::host,
            keys::host_load,
            keys::host_condition,
            keys::host_survey,
            keys::host_history,
            keys::host_boot,
        ] {
            context.delete(row(key));
        }

        self.keep_last_record(context, host.record);
        context.event(StateEvent::HostsChanged);
    }

    fn keep_last_record(&mut self, context: &mut ApplyContext, record: HostRecord) {
        if self.forgotten_hosts.len() >= FORGOTTEN_HOSTS_MAX
            && let Some((oldest, _)) = self.forgotten_hosts.pop_first()
        {
            context.delete(keys::forgotten_host(oldest));
        }

        let record = HostRecord { state: HostState::Lost, changed: context.now, ..record };
        context.put(keys::forgotten_host(record.key), &record);
        self.forgotten_hosts.insert(record.key, record);
    }
}
