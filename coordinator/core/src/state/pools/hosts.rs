//! Tracks the hosts that have joined the cluster (`pools-and-nodes.md` §1, §7.2, §9.5).

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::events::StateEvent;
use crate::state::records::{HostRecord, HostState};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::subjects::hosts::history::HostEvent;
use crate::state::subjects::operations::cursors::AttemptEndCause;
use lote_types::model::{
    BootId, FaultSubject, HostCapacity, HostHealth, HostKey, HostSurvey, Machine, MachineFault,
    MachineLoad, NodeKey,
};
use lote_types::protocol::host::PROTOCOL_LABEL;

/// The details that a host reports when it joins.
pub(in crate::state) struct ReportedHost<'a> {
    pub peer: &'a str,
    pub name: &'a str,
    pub boot: BootId,
    pub capacity: &'a HostCapacity,
    pub address: &'a str,
    pub software: &'a str,
}

impl Cluster {
    /// Handles a host that joined or reconnected. A new boot id means that its processes are gone:
    /// its attempts are requeued without counting as retries, and its nodes restart.
    pub(in crate::state) fn join_host(
        &mut self,
        context: &mut ApplyContext,
        reported: &ReportedHost,
    ) -> Reply {
        let temporary = self.read_temporary_host(context.now, reported.peer, reported.capacity)?;
        let remote = self.remote_of_peer(reported.peer).cloned();

        // A remote's worker must not pass for another machine, whose resources it would share.
        let mut capacity = reported.capacity.clone();
        if remote.is_some() {
            capacity.set_machine_id(reported.peer);
        }

        let key = self.hosts.key_of(reported.peer).unwrap_or_else(|| self.counters.issue_host());

        let existing = self.hosts.get(&key);
        let has_rebooted = existing.is_some_and(|host| host.record.boot != reported.boot);
        // A build that does not sync leaves an outdated mark on the worker's disk.
        let has_synced = existing.is_some_and(|host| host.record.capacity.syncs_files());
        let record = HostRecord {
            key,
            peer: reported.peer.to_owned(),
            name: reported.name.to_owned(),
            address: reported.address.to_owned(),
            software: reported.software.to_owned(),
            boot: reported.boot,
            capacity,
            state: HostState::Joined,
            joined: existing.map_or(context.now, |host| host.record.joined),
            changed: context.now,
        };

        let is_new = existing.is_none();
        let events = self.arrival_events(&record);
        let machine = Machine::of(&record.capacity);
        self.change_machine(key, machine, |hosts| hosts.join(context, record, events));

        if let Some(remote) = remote.filter(|_| is_new) {
            self.members.record_worker_size(context, &remote, reported.capacity);
        }
        self.hosts.set_temporary(context, key, temporary);

        if has_rebooted {
            self.jobs.forget_unfit_host(context, key, &self.pools);
        }

        for node in self.host_node_keys(key) {
            self.grow_to_machine(context, node);
            if has_rebooted {
                self.pools.change_node(context, node, |node| {
                    node.phase = None;
                    node.booted = None;
                    node.start_task = None;
                    node.errors.clear();
                });
                self.record_start_packages(context, node);
                self.end_node_attempts(context, node, AttemptEndCause::Rebooted);
            }
            context.nodes.insert(node);
        }

        if has_rebooted
            && has_synced
            && let Some(since) = reported.capacity.unsynced_since()
        {
            self.fail_unsynced_successes(context, key, since);
        }

        context.event(StateEvent::HostsChanged);
        Ok(CommandOutcome::HostJoined(key))
    }

    pub(in crate::state) fn mark_host_unknown(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
    ) -> Reply {
        self.change_host_state(context, key, HostState::Joined, HostState::Unknown)?;
        context.nodes.extend(self.host_node_keys(key));
        Ok(CommandOutcome::Done)
    }

    /// Handles a host's expired lease: its tasks run elsewhere, unless their copies are awaited,
    /// and its nodes are unusable until it returns.
    pub(in crate::state) fn mark_host_lost(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
    ) -> Reply {
        if self.change_host_state(context, key, HostState::Unknown, HostState::Lost).is_err() {
            self.change_host_state(context, key, HostState::Joined, HostState::Lost)?;
        }

        self.hosts.record_event(context, key, HostEvent::Lost);
        for node in self.host_node_keys(key) {
            self.end_node_attempts(context, node, AttemptEndCause::Lost);
            context.nodes.insert(node);
        }
        Ok(CommandOutcome::Done)
    }

    /// The load that the host last reported; `None` if it reported no load or no longer answers.
    pub fn machine_load(&self, key: HostKey) -> Option<MachineLoad> {
        let host = self.hosts.get(&key).filter(|host| host.record.state == HostState::Joined)?;
        host.load
    }

    /// Records how a host enforces limits and which GPUs are faulty. Lost GPUs are subtracted from
    /// the machine's resources.
    pub(in crate::state) fn record_host_condition(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        condition: &HostHealth,
    ) -> Reply {
        let capacity = &self.hosts.record_condition(context, key, condition)?.capacity;

        if Machine::of(capacity).is_some_and(|machine| machine.has.gpus != condition.usable_gpus) {
            let mut capacity = capacity.clone();
            capacity.set_gpus(condition.usable_gpus);
            self.save_capacity(context, key, capacity);

            let offer = HostEvent::Offers(self.hosts.total_resources(key));
            self.hosts.record_event(context, key, offer);
        }
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn record_host_survey(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        survey: &HostSurvey,
    ) -> Reply {
        let mut capacity = self.hosts.record_survey(context, key, survey)?.capacity.clone();
        if capacity.set_gpu_model(survey.gpu_model.as_deref()) {
            self.save_capacity(context, key, capacity);
        }
        Ok(CommandOutcome::Done)
    }

    /// Stores a host's changed capacity, and lets waiting tasks use it.
    fn save_capacity(&mut self, context: &mut ApplyContext, key: HostKey, capacity: HostCapacity) {
        let machine = Machine::of(&capacity);
        self.change_machine(key, machine, |hosts| hosts.set_capacity(context, key, capacity));
        context.dispatch.extend(self.pools.keys());
        context.event(StateEvent::HostsChanged);
    }

    /// The host's last survey, even if the host does not answer; `None` for the worker of a
    /// release.
    pub fn host_survey(&self, key: HostKey) -> Option<&HostSurvey> {
        self.hosts.get(&key)?.survey.as_ref()
    }

    /// The faults that the host's survey found; empty if the host does not answer.
    pub fn machine_faults(&self, key: HostKey) -> &[MachineFault] {
        let host = self.hosts.get(&key).filter(|host| host.record.state == HostState::Joined);
        host.and_then(|host| host.survey.as_ref()).map_or(&[], |survey| &survey.faults)
    }

    /// Those of [`Cluster::machine_faults`] that matter for the host's pools.
    pub fn relevant_machine_faults(&self, key: HostKey) -> impl Iterator<Item = &MachineFault> {
        let reclaims_idle_gpus = move || {
            let mut pools = self.nodes_on_host(key).filter_map(|node| self.pool(node.pool));
            pools.any(|pool| pool.spec.rules.reclaim_idle_s.is_some())
        };
        let faults = self.machine_faults(key).iter();
        faults.filter(move |fault| {
            fault.subject != FaultSubject::GpuPersistence || reclaims_idle_gpus()
        })
    }

    /// The host's last reported condition; `None` if it has not reported any or does not answer.
    pub fn host_condition(&self, key: HostKey) -> Option<&HostHealth> {
        self.hosts
            .get(&key)
            .filter(|host| host.record.state == HostState::Joined)?
            .condition
            .as_ref()
    }

    /// Whether the host's worker speaks this version of the protocol, or a later one.
    pub fn host_speaks(&self, key: HostKey, protocol: u32) -> bool {
        self.hosts
            .get(&key)
            .is_some_and(|host| host.record.capacity.number(PROTOCOL_LABEL) >= protocol)
    }

    fn change_host_state(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        from: HostState,
        to: HostState,
    ) -> Result<(), Refusal> {
        self.host(key).filter(|host| host.state == from).ok_or(RefusalCode::Fenced)?;
        self.hosts.set_state(context, key, to);
        Ok(())
    }

    fn host_node_keys(&self, key: HostKey) -> Vec<NodeKey> {
        self.hosts.get(&key).map(|host| host.nodes.iter().copied().collect()).unwrap_or_default()
    }
}
