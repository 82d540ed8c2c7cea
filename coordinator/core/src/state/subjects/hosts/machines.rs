//! An index of what the hosts report about their machines. Several hosts may share one machine.

use super::Hosts;
use lote_types::model::{HostCapacity, HostKey, Machine, Resources};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default)]
pub(super) struct MachineIndex {
    of_host: BTreeMap<HostKey, Machine>,
    hosts_by_id: BTreeMap<String, BTreeSet<HostKey>>,
    /// The hosts that know the type of their GPUs.
    with_gpu_type: BTreeSet<HostKey>,
    /// The hosts that run tasks as the users who submit them.
    for_people: BTreeSet<HostKey>,
    /// The hosts that run all tasks as one Unix user.
    with_single_user: BTreeSet<HostKey>,
}

impl MachineIndex {
    /// Records the machine that a host reports, replacing its earlier report.
    pub fn insert(&mut self, host: HostKey, capacity: &HostCapacity) {
        self.remove(host);
        self.for_people.extend(capacity.runs_people().then_some(host));
        self.with_single_user.extend(capacity.has_single_user().then_some(host));

        if let Some(machine) = Machine::of(capacity) {
            let knows_gpu_type = machine.has.gpus > 0 && capacity.gpu_type().is_some();
            self.with_gpu_type.extend(knows_gpu_type.then_some(host));
            self.hosts_by_id.entry(machine.id.clone()).or_default().insert(host);
            self.of_host.insert(host, machine);
        }
    }

    pub fn remove(&mut self, host: HostKey) {
        self.with_gpu_type.remove(&host);
        self.for_people.remove(&host);
        self.with_single_user.remove(&host);

        if let Some(old) = self.of_host.remove(&host)
            && let Some(hosts) = self.hosts_by_id.get_mut(&old.id)
        {
            hosts.remove(&host);
            if hosts.is_empty() {
                self.hosts_by_id.remove(&old.id);
            }
        }
    }
}

impl Hosts {
    /// The host's machine, if the host reports it.
    pub fn machine(&self, host: HostKey) -> Option<&Machine> {
        self.machines.of_host.get(&host)
    }

    /// All hosts on the same machine as `host`, including `host`. Empty if `host` does not report
    /// its machine.
    pub fn hosts_of_machine(&self, host: HostKey) -> impl Iterator<Item = HostKey> {
        let hosts =
            self.machine(host).and_then(|machine| self.machines.hosts_by_id.get(&machine.id));
        hosts.into_iter().flatten().copied()
    }

    /// The machine resources that a host offers; zero if it does not report its machine.
    pub fn total_resources(&self, host: HostKey) -> Resources {
        self.machine(host).map(|machine| machine.has).unwrap_or_default()
    }

    /// The hosts that know the type of their GPUs.
    pub fn with_gpu_type(&self) -> &BTreeSet<HostKey> {
        &self.machines.with_gpu_type
    }

    /// The hosts that run all tasks as one Unix user.
    pub fn with_single_user(&self) -> &BTreeSet<HostKey> {
        &self.machines.with_single_user
    }

    /// Whether any host runs tasks as the users who submit them.
    pub fn any_runs_people(&self) -> bool {
        !self.machines.for_people.is_empty()
    }
}
