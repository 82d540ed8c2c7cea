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
use crate::state::cluster::Cluster;
use crate::state::records::HostRecord;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::hosts::temporary::TemporaryHost;
use lote_types::model::{HostCapacity, HostKey, Timestamp};

impl Cluster {
    /// `None` if the host is not temporary, or has been forgotten.
    pub fn temporary_host(&self, host: HostKey) -> Option<&TemporaryHost> {
        self.hosts.get(&host)?.temporary.as_ref()
    }

    /// The last records of the temporary hosts that were forgotten most recently.
    pub fn forgotten_hosts(&self) -> impl Iterator<Item = &HostRecord> {
        self.hosts.forgotten()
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
        let deadline = self.hosts.get(&key).and_then(|host| host.forgotten_at());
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
        self.members.remove(context, &peer, &mut self.hosts);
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
        if is_gone {
            self.hosts.forget(context, key, |context| {
                self.jobs.forget_unfit_host(context, key, &self.pools);
            });
        }
    }
}
