//! The tasks that occupy a machine, with the cores and GPUs that each holds there.

use crate::state::cluster::Cluster;
use crate::state::records::{HostRecord, TaskRecord};
use crate::state::subjects::usage::amounts::HeldAmounts;
use lote_types::model::{HostKey, TaskKey};
use std::collections::BTreeSet;

impl Cluster {
    /// The cluster's current hosts, grouped by machine. A host that does not report its machine is
    /// a group of its own.
    pub fn hosts_by_machine(&self) -> impl Iterator<Item = Vec<&HostRecord>> {
        self.present_hosts().filter_map(|host| {
            let group = self.hosts.hosts_of_machine(host.key).filter_map(|key| self.host(key));
            let group: Vec<&HostRecord> = group.filter(|host| self.is_present(host)).collect();
            match group.first() {
                None => Some(vec![host]),
                Some(first) => (first.key == host.key).then_some(group),
            }
        })
    }

    /// The tasks on a host's nodes, including tasks that take only slots. A multi-node task appears
    /// once on each of its nodes.
    pub fn occupants(&self, host: HostKey) -> impl Iterator<Item = (&TaskRecord, HeldAmounts)> {
        self.nodes_on_host(host).filter_map(|node| self.pools.node(node.key)).flat_map(
            move |node| {
                let subtasks = node.subtasks.iter().filter_map(|key| self.tasks.subtask(*key));
                let gang_tasks =
                    subtasks.filter(|subtask| subtask.is_open()).map(|subtask| subtask.task);
                let tasks: BTreeSet<TaskKey> = node.held.iter().chain(gang_tasks).collect();

                tasks.into_iter().filter_map(move |key| {
                    let task = self.tasks.get(key)?;
                    let job = self.jobs.get(&task.job)?;
                    if self.is_storing(key) {
                        return Some((task, HeldAmounts::default()));
                    }
                    if let Some(part) = self.part_on(key, node.record.key) {
                        return Some((
                            task,
                            self.amounts_for_claim(job, node, 1, Some(part.resources)),
                        ));
                    }
                    Some((
                        task,
                        self.amounts_on_node(
                            job,
                            node,
                            job.node_requirements(task).slots(node.record.slots),
                        ),
                    ))
                })
            },
        )
    }
}
