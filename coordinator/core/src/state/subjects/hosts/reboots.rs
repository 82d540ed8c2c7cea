//! Which boot of its machine a host runs in, and the reboot that it waits for.

use super::Hosts;
use super::drains::PlannedDrain;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use lote_types::model::{HostKey, MachineBoot, REBOOT_TIMEOUT_MS, RebootOrder, Timestamp};
use serde::{Deserialize, Serialize};

/// A machine's current boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootRecord {
    pub boot: MachineBoot,
    /// How many other boots the worker has reported before.
    pub reboots: u32,
}

/// A reboot that was requested and has not happened yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingReboot {
    /// `None` until the machine is idle.
    pub order: Option<RebootOrder>,
    pub(in crate::state) drain_afterwards: Option<PlannedDrain>,
}

impl PendingReboot {
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        self.order.is_some_and(|order| now.since_ms(order.issued) > REBOOT_TIMEOUT_MS)
    }
}

impl Hosts {
    pub fn pending_reboot(&self, key: HostKey) -> Option<&PendingReboot> {
        self.by_key.get(&key)?.reboot.as_ref()
    }

    pub fn pending_reboots(&self) -> impl Iterator<Item = (HostKey, &PendingReboot)> {
        self.with_pending_reboot.iter().filter_map(|key| Some((*key, self.pending_reboot(*key)?)))
    }

    /// Records the boot that a host reports, and returns whether the machine has rebooted.
    pub fn record_boot(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        boot: &MachineBoot,
    ) -> bool {
        let Some(host) = self.by_key.get_mut(&key) else { return false };
        let stored = host.boot.as_ref();
        let has_rebooted = stored.is_some_and(|stored| stored.boot.id != boot.id);
        let reboots = stored.map_or(0, |stored| stored.reboots.saturating_add(has_rebooted.into()));

        let record = host.boot.insert(BootRecord { boot: boot.clone(), reboots });
        context.put(keys::host_boot(key), record);
        has_rebooted
    }

    pub fn store_reboot(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        reboot: PendingReboot,
    ) {
        if let Some(host) = self.by_key.get_mut(&key) {
            context.put(keys::reboot(key), host.reboot.insert(reboot));
            self.with_pending_reboot.insert(key);
        }
    }

    pub fn take_reboot(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
    ) -> Option<PendingReboot> {
        let reboot = self.by_key.get_mut(&key)?.reboot.take()?;
        self.with_pending_reboot.remove(&key);
        context.delete(keys::reboot(key));
        Some(reboot)
    }
}
