//! Hosts: the workers that have connected, each with all that is known about it.

pub mod drains;
pub mod history;
pub mod machines;
pub mod reboots;
pub mod temporary;

use self::drains::{Draining, HookFaults, PlannedDrain};
use self::history::{HostEvent, HostEventLog};
use self::machines::MachineIndex;
use self::reboots::{BootRecord, PendingReboot};
use self::temporary::TemporaryHost;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster_version::ClusterVersion;
use crate::state::events::StateEvent;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::records::{Deadlines, HostRecord, HostState};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::protocols::SURVEY_PROTOCOL;
use lote_types::model::{
    HostCapacity, HostHealth, HostKey, HostSurvey, MachineLoad, NodeKey, Timestamp,
};
use lote_types::protocol::host::PROTOCOL_LABEL;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

#[derive(Debug, Clone, Default)]
pub struct Hosts {
    by_key: BTreeMap<HostKey, IndexedHost>,
    /// The last records of the latest temporary hosts that have been forgotten.
    forgotten: BTreeMap<HostKey, HostRecord>,
    by_peer: BTreeMap<String, HostKey>,
    machines: MachineIndex,
    with_hook_faults: BTreeSet<HostKey>,
    with_pending_reboot: BTreeSet<HostKey>,
    deadlines: Deadlines,
}

/// A host. Each of its facts has a row of its own.
#[derive(Debug, Clone)]
pub struct IndexedHost {
    pub record: HostRecord,
    /// The machine load that the worker last reported.
    pub load: Option<MachineLoad>,
    pub condition: Option<HostHealth>,
    pub survey: Option<HostSurvey>,
    pub boot: Option<BootRecord>,
    pub history: HostEventLog,
    pub temporary: Option<TemporaryHost>,
    /// When and why the host is drained.
    pub drain: Option<PlannedDrain>,
    /// Set while the host gets no new nodes.
    pub draining: Option<Draining>,
    pub hook_faults: Option<HookFaults>,
    pub reboot: Option<PendingReboot>,
    /// An index of the nodes that the host carries.
    pub nodes: BTreeSet<NodeKey>,
    /// The time of the host's `Deadline::ForgetHost`, if it has one.
    forgotten_at: Option<Timestamp>,
}

impl IndexedHost {
    fn new(record: HostRecord) -> IndexedHost {
        IndexedHost {
            record,
            load: None,
            condition: None,
            survey: None,
            boot: None,
            history: HostEventLog::new(),
            temporary: None,
            drain: None,
            draining: None,
            hook_faults: None,
            reboot: None,
            nodes: BTreeSet::new(),
            forgotten_at: None,
        }
    }
}

impl Hosts {
    pub fn get(&self, key: &HostKey) -> Option<&IndexedHost> {
        self.by_key.get(key)
    }

    pub fn key_of(&self, peer: &str) -> Option<HostKey> {
        self.by_peer.get(peer).copied()
    }

    /// The hosts in the order of joining.
    pub fn values(&self) -> impl Iterator<Item = &IndexedHost> {
        self.by_key.values()
    }

    pub fn after(&self, key: HostKey) -> impl Iterator<Item = &IndexedHost> {
        self.by_key.range((Bound::Excluded(key), Bound::Unbounded)).map(|(_, host)| host)
    }

    pub fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    /// The host that a report is about, or the refusal of an outdated report.
    fn reporting_host(&mut self, key: HostKey) -> Result<&mut IndexedHost, Refusal> {
        self.by_key.get_mut(&key).ok_or_else(|| Refusal::new(RefusalCode::Fenced))
    }

    /// Stores the record of a host that has connected, and adds `events` to its history.
    pub fn join(&mut self, context: &mut ApplyContext, record: HostRecord, events: Vec<HostEvent>) {
        let key = record.key;
        self.by_peer.insert(record.peer.clone(), key);
        self.machines.insert(key, &record.capacity);

        let host = self.by_key.entry(key).or_insert_with(|| IndexedHost::new(record.clone()));
        host.record = record;
        for event in events {
            host.record_event(context, event);
        }
        context.put(keys::host(key), &host.record);

        // The worker may run another build now, and will report its condition again.
        if host.condition.take().is_some() {
            context.delete(keys::host_condition(key));
        }

        // The survey stays if the worker can renew it, so that a job's machines meet at one port
        // across a change of leader.
        if host.record.capacity.number(PROTOCOL_LABEL) < SURVEY_PROTOCOL
            && host.survey.take().is_some()
        {
            context.delete(keys::host_survey(key));
        }
    }

    pub fn set_state(&mut self, context: &mut ApplyContext, key: HostKey, state: HostState) {
        let Some(host) = self.by_key.get_mut(&key) else { return };
        if host.record.state != state {
            host.record.state = state;
            host.record.changed = context.now;
            context.put(keys::host(key), &host.record);
        }

        host.index_forget_deadline(&mut self.deadlines, context.version);
        context.event(StateEvent::HostsChanged);
    }

    pub fn set_capacity(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        capacity: HostCapacity,
    ) {
        let Some(host) = self.by_key.get_mut(&key) else { return };
        self.machines.insert(key, &capacity);
        host.record.capacity = capacity;
        context.put(keys::host(key), &host.record);
    }

    pub fn record_load(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        load: MachineLoad,
    ) -> Reply {
        self.reporting_host(key)?.load = Some(load);
        context.put(keys::host_load(key), &load);
        Ok(CommandOutcome::Done)
    }

    pub fn record_condition(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        condition: &HostHealth,
    ) -> Result<&HostRecord, Refusal> {
        let host = self.reporting_host(key)?;
        host.condition = Some(condition.clone());
        context.put(keys::host_condition(key), condition);
        Ok(&host.record)
    }

    pub fn record_survey(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        survey: &HostSurvey,
    ) -> Result<&HostRecord, Refusal> {
        let host = self.reporting_host(key)?;
        host.survey = Some(survey.clone());
        context.put(keys::host_survey(key), survey);
        Ok(&host.record)
    }

    /// Returns false if there is no such host.
    pub fn attach_node(&mut self, key: HostKey, node: NodeKey) -> bool {
        let Some(host) = self.by_key.get_mut(&key) else { return false };
        host.nodes.insert(node);
        true
    }

    pub fn detach_node(&mut self, key: HostKey, node: NodeKey) {
        if let Some(host) = self.by_key.get_mut(&key) {
            host.nodes.remove(&node);
        }
    }

    /// Deletes all facts of a host that has no nodes, and keeps its last record for a while.
    pub fn forget(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        forget_start_failures: impl FnOnce(&mut ApplyContext),
    ) {
        self.set_drain(context, key, None);
        self.clear_draining(context, key);
        self.set_hook_faults(context, key, None);
        forget_start_failures(context);
        self.set_temporary(context, key, None);

        let Some(host) = self.by_key.remove(&key) else { return };
        self.by_peer.remove(&host.record.peer);
        self.machines.remove(key);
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

    pub fn load_row(&mut self, row: &StoredRow) -> Result<(), LoadError> {
        let key = HostKey(row.number()?);
        match row.kind {
            RowKind::Table(StoreTable::Host) => {
                _ = self.by_key.insert(key, IndexedHost::new(row.decode()?))
            }
            RowKind::Table(StoreTable::ForgottenHost) => {
                _ = self.forgotten.insert(key, row.decode()?)
            }
            // A host's own row comes before those of its facts.
            kind => match self.by_key.get_mut(&key) {
                Some(host) => host.load_fact(row)?,
                None if may_outlive_host(kind) => {}
                None => return Err(row.missing("host")),
            },
        }
        Ok(())
    }

    /// Builds the indexes once all rows are loaded.
    pub fn finish_loading(&mut self, version: ClusterVersion) {
        for (key, host) in &mut self.by_key {
            self.by_peer.insert(host.record.peer.clone(), *key);
            self.machines.insert(*key, &host.record.capacity);
            self.with_hook_faults.extend(host.hook_faults.is_some().then_some(*key));
            self.with_pending_reboot.extend(host.reboot.is_some().then_some(*key));
            self.deadlines.replace(None, host.drain_deadline());
            host.index_forget_deadline(&mut self.deadlines, version);
        }
    }
}

impl IndexedHost {
    fn load_fact(&mut self, row: &StoredRow) -> Result<(), LoadError> {
        match row.kind {
            RowKind::Table(StoreTable::HostLoad) => self.load = Some(row.decode()?),
            RowKind::Table(StoreTable::HostCondition) => self.condition = Some(row.decode()?),
            RowKind::Table(StoreTable::HostSurvey) => self.survey = Some(row.decode()?),
            RowKind::Table(StoreTable::HostBoot) => self.boot = Some(row.decode()?),
            RowKind::Table(StoreTable::HostHistory) => self.history = row.decode()?,
            RowKind::Table(StoreTable::TemporaryHost) => self.temporary = Some(row.decode()?),
            RowKind::Table(StoreTable::PlannedDrain) => self.drain = Some(row.decode()?),
            RowKind::SubTable(SubTable::Draining) => self.draining = Some(row.decode()?),
            RowKind::Table(StoreTable::HookFaults) => self.hook_faults = Some(row.decode()?),
            RowKind::Table(StoreTable::PendingReboot) => self.reboot = Some(row.decode()?),
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }
}

/// Earlier releases opened a state that has such a row without its host. Keys are never reused, so
/// the row concerns no other host.
fn may_outlive_host(kind: RowKind) -> bool {
    matches!(
        kind,
        RowKind::SubTable(SubTable::Draining)
            | RowKind::Table(
                StoreTable::HostBoot
                    | StoreTable::HostHistory
                    | StoreTable::HookFaults
                    | StoreTable::PendingReboot
            )
    )
}
