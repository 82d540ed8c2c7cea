//! Keeps a retry away from the machine on which its task has just failed within seconds.
//!
//! A machine that lacks a program, a mount or a driver fails every task at once. So it is always
//! free, and would get all retries if other machines were merely preferred. A task that ran for
//! longer still prefers its old node, where it may have left a checkpoint.
//!
//! Only scheduling and its explanations use this rule. `apply` must not, because the rule depends
//! on no cluster version.

use crate::state::cluster::Cluster;
use crate::state::query::{ReadyPool, WaitReason};
use crate::state::records::TaskRecord;
use lote_types::model::{HostKey, Timestamp};

/// An attempt that fails within this time casts doubt on its machine.
const QUICK_FAILURE_MS: u64 = 10_000;
/// How long a retry waits for another machine. The task itself may be at fault, after all.
const AVOIDANCE_MS: u64 = 5 * 60_000;

impl ReadyPool<'_> {
    /// The machine ([`Cluster::machine_key`]) on which a ready task must not start now. There is
    /// none unless another machine, busy or not, could run the task.
    pub(crate) fn avoided_machine(&self, record: &TaskRecord, now: Timestamp) -> Option<HostKey> {
        if record.retry_count == 0 || record.affinity.is_some() {
            return None;
        }

        let failed = self.cluster.tasks.failed_at(record)?;
        let was_quick = failed.since_ms(record.started?) <= QUICK_FAILURE_MS;
        if !was_quick || now.since_ms(failed) >= AVOIDANCE_MS {
            return None;
        }

        // A whole job waits for its manager, and a multi-node task may have failed on any node.
        let task = self.waiting_task(record.key)?;
        let is_manager = self.manager(record.job).is_some_and(|(key, _)| key == record.key);
        if is_manager || self.cluster.instances(record.key).is_some() {
            return None;
        }

        let machine = self.cluster.machine_key(self.cluster.host_of_node(record.last_node?)?.key);
        let has_alternative = self.planned_nodes().any(|node| {
            node.machine != machine
                && self.suits(&task, &node)
                && task.ends_before_worker(&node, now)
        });
        has_alternative.then_some(machine)
    }
}

impl Cluster {
    /// Explains the wait of a ready task that avoids a machine.
    pub(in crate::state) fn explain_avoidance(&self, task: &TaskRecord) -> Option<WaitReason> {
        self.pool_ready(self.pool_of(task.job)?)?.avoided_machine(task, self.clock())?;

        Some(WaitReason::AvoidsMachine {
            machine: self.host_of_node(task.last_node?)?.name.clone(),
            minutes_max: AVOIDANCE_MS / 60_000,
        })
    }
}
