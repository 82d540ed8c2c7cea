//! Tracks the hosts that have joined the cluster (`pools-and-nodes.md` §1, §7.2, §9.5).

use crate::state::cluster::{Cluster, Event};
use crate::state::cursors::NodeWork;
use crate::state::index::Host;
use crate::state::keys;
use crate::state::members::history::HostEvent;
use crate::state::records::{HostRecord, HostState};
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::step::Step;
use lote_types::model::{
    BootId, HostCapacity, HostCondition, HostKey, HostSurvey, Machine, MachineFault, MachineLoad,
    NodeKey, SURVEY_PROTOCOL,
};
use lote_types::protocol::host::PROTOCOL_LABEL;

/// The details that a host reports when it joins.
pub(in crate::state) struct Seen<'a> {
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
    pub(in crate::state) fn join_host(&mut self, step: &mut Step, seen: &Seen) -> Reply {
        let key = match self.peers.get(seen.peer) {
            Some(key) => *key,
            None => {
                self.meta.last_host = self.meta.last_host.next();
                self.meta.last_host
            }
        };

        let known = self.hosts.get(&key);
        let rebooted = known.is_some_and(|host| host.record.boot != seen.boot);
        let record = HostRecord {
            key,
            peer: seen.peer.to_owned(),
            name: seen.name.to_owned(),
            address: seen.address.to_owned(),
            software: seen.software.to_owned(),
            boot: seen.boot,
            capacity: seen.capacity.clone(),
            state: HostState::Joined,
            joined: known.map_or(step.now, |host| host.record.joined),
            changed: step.now,
        };

        self.note_arrival(step, &record);
        step.put(keys::host(key), &record);
        self.change_machine(key, &record.capacity);
        self.peers.insert(record.peer.clone(), key);

        match self.hosts.get_mut(&key) {
            Some(host) => {
                host.record = record;
                // Clear the stored condition: the worker may run another build now, and will report
                // its condition again.
                if host.condition.take().is_some() {
                    step.delete(keys::host_condition(key));
                }

                // The survey stays if the worker can renew it, so that a job's machines meet at one
                // port across a change of leader.
                if seen.capacity.number(PROTOCOL_LABEL) < SURVEY_PROTOCOL
                    && host.survey.take().is_some()
                {
                    step.delete(keys::host_survey(key));
                }
            }
            None => {
                self.hosts.insert(key, Host::new(record));
            }
        }

        if rebooted {
            self.forget_unfit_host(step, key);
        }

        for node in self.nodes_of_host(key) {
            self.grow_to_machine(step, node);
            if rebooted {
                if let Some(node) = self.nodes.get_mut(node) {
                    node.record.phase = None;
                    node.record.booted = None;
                    node.record.start_task = None;
                    node.record.errors.clear();
                }
                step.node_rows.insert(node);
                self.end_attempts_of(step, node, NodeWork::Rebooted);
            }
            step.nodes.insert(node);
        }

        step.event(Event::HostsChanged);
        Ok(Outcome::HostJoined(key))
    }

    pub(in crate::state) fn host_unknown(&mut self, step: &mut Step, key: HostKey) -> Reply {
        self.move_host(step, key, HostState::Joined, HostState::Unknown)?;
        step.nodes.extend(self.nodes_of_host(key));
        Ok(Outcome::Done)
    }

    /// Handles a host's expired lease: its tasks run elsewhere, and its nodes are unusable until it
    /// returns.
    pub(in crate::state) fn host_lost(&mut self, step: &mut Step, key: HostKey) -> Reply {
        if self.move_host(step, key, HostState::Unknown, HostState::Lost).is_err() {
            self.move_host(step, key, HostState::Joined, HostState::Lost)?;
        }

        self.note_host_event(step, key, HostEvent::Lost);
        for node in self.nodes_of_host(key) {
            self.end_attempts_of(step, node, NodeWork::Lost);
            step.nodes.insert(node);
        }
        Ok(Outcome::Done)
    }

    /// Records the load of a host's machine.
    pub(in crate::state) fn load_host(
        &mut self,
        step: &mut Step,
        key: HostKey,
        load: MachineLoad,
    ) -> Reply {
        let host = self.hosts.get_mut(&key).ok_or_else(|| Refusal::new(RefusalCode::Fenced))?;
        host.load = Some(load);
        step.put(keys::host_load(key), &load);
        Ok(Outcome::Done)
    }

    /// The load that the host last reported; `None` if it reported no load or no longer answers.
    pub fn machine_load(&self, key: HostKey) -> Option<MachineLoad> {
        let host = self.hosts.get(&key).filter(|host| host.record.state == HostState::Joined)?;
        host.load
    }

    /// Records how a host enforces limits and which GPUs are faulty. Lost GPUs are subtracted from
    /// the machine's resources.
    pub(in crate::state) fn note_host_condition(
        &mut self,
        step: &mut Step,
        key: HostKey,
        condition: &HostCondition,
    ) -> Reply {
        let host = self.hosts.get_mut(&key).ok_or_else(|| Refusal::new(RefusalCode::Fenced))?;
        host.condition = Some(condition.clone());
        step.put(keys::host_condition(key), condition);

        let machine = Machine::of(&host.record.capacity)
            .filter(|machine| machine.has.gpus != condition.usable_gpus);
        if machine.is_some() {
            host.record.capacity.set_gpus(condition.usable_gpus);
            self.save_capacity(step, key);
            self.note_host_event(step, key, HostEvent::Offers(self.supplies.has(key)));
        }
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn note_host_survey(
        &mut self,
        step: &mut Step,
        key: HostKey,
        survey: &HostSurvey,
    ) -> Reply {
        let host = self.hosts.get_mut(&key).ok_or_else(|| Refusal::new(RefusalCode::Fenced))?;
        host.survey = Some(survey.clone());
        step.put(keys::host_survey(key), survey);

        if host.record.capacity.set_gpu_model(survey.gpu_model.as_deref()) {
            self.save_capacity(step, key);
        }
        Ok(Outcome::Done)
    }

    /// Stores a host's changed capacity, and lets waiting tasks use it.
    fn save_capacity(&mut self, step: &mut Step, key: HostKey) {
        let Some(host) = self.hosts.get(&key) else { return };
        step.put(keys::host(key), &host.record);

        let capacity = host.record.capacity.clone();
        self.change_machine(key, &capacity);
        step.dispatch.extend(self.pools.keys().copied());
        step.event(Event::HostsChanged);
    }

    /// The host's last survey, even if the host does not answer; `None` for the worker of a
    /// release.
    pub fn host_survey(&self, key: HostKey) -> Option<&HostSurvey> {
        self.hosts.get(&key)?.survey.as_ref()
    }

    /// The failed looks of a host that answers.
    pub fn machine_faults(&self, key: HostKey) -> &[MachineFault] {
        let host = self.hosts.get(&key).filter(|host| host.record.state == HostState::Joined);
        host.and_then(|host| host.survey.as_ref()).map_or(&[], |survey| &survey.faults)
    }

    /// The host's last reported condition; `None` if it has not reported any or does not answer.
    pub fn host_condition(&self, key: HostKey) -> Option<&HostCondition> {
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

    fn move_host(
        &mut self,
        step: &mut Step,
        key: HostKey,
        from: HostState,
        to: HostState,
    ) -> Result<(), Refusal> {
        let host = self.hosts.get_mut(&key).filter(|host| host.record.state == from);
        let host = host.ok_or_else(|| Refusal::new(RefusalCode::Fenced))?;

        host.record.state = to;
        host.record.changed = step.now;
        step.put(keys::host(key), &host.record);
        step.event(Event::HostsChanged);
        Ok(())
    }

    fn nodes_of_host(&self, key: HostKey) -> Vec<NodeKey> {
        self.hosts.get(&key).map(|host| host.nodes.iter().copied().collect()).unwrap_or_default()
    }
}
