//! The machine resources and named limits that tasks have claimed.

use super::UsageAccounting;
use crate::state::subjects::hosts::Hosts;
use lote_types::model::{HostKey, Resources};
use std::collections::BTreeMap;

/// The machine resources and limits that one task holds, or will hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceClaim {
    pub(in crate::state) host: HostKey,
    pub(in crate::state) resources: Resources,
    pub(in crate::state) limits: Vec<String>,
}

/// The machine resources in use, by host, and the units of limits in use, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TakenResources {
    hosts: BTreeMap<HostKey, Resources>,
    limits: BTreeMap<String, u32>,
}

impl TakenResources {
    pub fn take(&mut self, claim: &ResourceClaim) {
        if !claim.resources.is_nothing() {
            let on_host = self.hosts.entry(claim.host).or_default();
            *on_host = on_host.plus(&claim.resources);
        }

        for name in &claim.limits {
            *self.limits.entry(name.clone()).or_default() += 1;
        }
    }

    /// Releases a claim, and removes entries that drop to zero.
    pub fn release(&mut self, claim: &ResourceClaim) {
        if let Some(on_host) = self.hosts.get_mut(&claim.host) {
            *on_host = on_host.minus(&claim.resources);
            if on_host.is_nothing() {
                self.hosts.remove(&claim.host);
            }
        }

        for name in &claim.limits {
            if let Some(taken) = self.limits.get_mut(name) {
                *taken = taken.saturating_sub(1);
                if *taken == 0 {
                    self.limits.remove(name);
                }
            }
        }
    }

    fn on_host(&self, host: HostKey) -> Resources {
        self.hosts.get(&host).copied().unwrap_or_default()
    }

    pub fn limit_usage(&self, name: &str) -> u32 {
        self.limits.get(name).copied().unwrap_or(0)
    }
}

impl UsageAccounting {
    pub fn taken(&self) -> &TakenResources {
        &self.taken
    }

    /// The resources reserved on a host's machine, plus `pending`: reservations that are not yet
    /// recorded in the cluster state.
    pub fn taken_on(&self, hosts: &Hosts, host: HostKey, pending: &TakenResources) -> Resources {
        hosts.hosts_of_machine(host).fold(Resources::default(), |sum, host| {
            sum.plus(&self.taken.on_host(host)).plus(&pending.on_host(host))
        })
    }

    /// The total and the free resources of a host's machine, if the host reports them.
    pub fn total_and_free(
        &self,
        hosts: &Hosts,
        host: HostKey,
        pending: &TakenResources,
    ) -> Option<(Resources, Resources)> {
        let total = hosts.machine(host)?.has;
        Some((total, total.minus(&self.taken_on(hosts, host, pending))))
    }

    pub fn count_claim(&mut self, claim: &ResourceClaim, is_added: bool) {
        if is_added {
            self.taken.take(claim);
        } else {
            self.taken.release(claim);
            self.has_released = true;
        }
    }

    /// Whether any claim was released since the last call.
    pub fn take_has_released(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }
}
