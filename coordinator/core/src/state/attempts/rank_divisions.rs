//! Tasks whose [`Ranks`] are divided among machines when they start.
//!
//! Such a task waits as an ordinary task, and runs as one if it gets a single machine. Otherwise it
//! is a [gang](super::gangs) for one attempt, with a part of its own size on each node. The parts
//! are kept for display until the next attempt is assigned.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::records::{GangRecord, TaskRecord};
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::stored_formats::protocols::RANKS_PROTOCOL;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::indexed_node::IndexedNode;
use crate::state::subjects::tasks::gangs::TaskPart;
use crate::state::subjects::usage::claims::TakenResources;
use lote_types::model::{NodeKey, Ranks, Resources, TaskKey};
use std::collections::{BTreeMap, BTreeSet};

impl Cluster {
    /// The task's part on a node, if its latest attempt was divided.
    pub fn part_on(&self, task: TaskKey, node: NodeKey) -> Option<TaskPart> {
        self.tasks.division(task)?.get(&node).copied()
    }

    pub fn is_divided(&self, task: TaskKey) -> bool {
        self.tasks.division(task).is_some()
    }

    /// The ranks of a task that may be divided in a pool of machines. Azure's interface can add
    /// other tasks to the same job.
    pub(in crate::state) fn ranks_of(&self, job: &IndexedJob, task: &TaskRecord) -> Option<Ranks> {
        let ranks = job.request()?.ranks?;
        (task.slots == 1 && self.instances(task.key).is_none()).then_some(ranks)
    }

    /// Assigns a task to these nodes, with the given number of ranks on each. Assigns none if any
    /// part no longer fits.
    pub(in crate::state) fn assign_parts(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        parts: &[(NodeKey, u32)],
    ) -> Reply {
        context.spend_all(parts.len())?;
        let nothing_assigned = Ok(CommandOutcome::Assigned(Vec::new()));
        let Some(task) = self.tasks.get(key) else { return nothing_assigned };
        let Some(division) = self.checked_division(task, parts) else { return nothing_assigned };
        let TaskRecord { account, job, .. } = *task;
        if self.park_if_too_old(context, key) {
            return nothing_assigned;
        }

        self.forget_division(context, key);
        self.tasks.divide(context, account, key, division);
        self.add_gang(context, GangRecord { task: key, job, instances: parts.len() as u16 });

        let nodes = self.sort_in_rank_order(key, parts.iter().map(|(node, _)| *node).collect());
        self.place_gang(context, key, &nodes)
    }

    fn checked_division(
        &self,
        task: &TaskRecord,
        parts: &[(NodeKey, u32)],
    ) -> Option<BTreeMap<NodeKey, TaskPart>> {
        let job = self.jobs.get(&task.job)?;
        let all_ranks = self.ranks_of(job, task)?;
        let total = job.request()?.resources;

        let mut division = BTreeMap::new();
        let mut machines = BTreeSet::new();
        for &(key, ranks) in parts {
            let node = self.pools.node(key)?;
            let resources = all_ranks.part(&total, ranks);
            let is_other_machine =
                machines.insert(self.hosts.hosts_of_machine(node.record.host).next());
            if ranks == 0 || !is_other_machine || !self.part_fits(job, node, &resources) {
                return None;
            }
            division.insert(key, TaskPart { ranks, resources });
        }

        let first = self.pools.node(parts.first()?.0)?;
        let amounts =
            self.amounts_for_parts(job, first, division.values().map(|part| part.resources));
        let fits = (2..=usize::from(all_ranks.machines_max)).contains(&parts.len())
            && parts.iter().map(|(_, ranks)| u64::from(*ranks)).sum::<u64>()
                == u64::from(all_ranks.count)
            && self.may_take_nodes(job, task)
            && job.limits().iter().all(|name| self.limit_reached(name, 0).is_none())
            && self.owner_exceeds(job, amounts).is_none();
        fits.then_some(division)
    }

    fn part_fits(&self, job: &IndexedJob, node: &IndexedNode, part: &Resources) -> bool {
        let host = node.record.host;
        let free = self.hosts.total_resources(host).minus(&self.usage.taken_on(
            &self.hosts,
            host,
            &TakenResources::default(),
        ));

        part.fit_in(&free)
            && node.load.slots() < node.record.slots.into()
            && self.is_per_machine_pool(node.record.pool)
            && self.suits_gangs(job, node)
            && self.host_speaks(host, RANKS_PROTOCOL)
    }

    /// Makes a divided task an ordinary one again. All of its subtasks must have ended.
    pub(super) fn forget_division(&mut self, context: &mut ApplyContext, key: TaskKey) {
        if self.is_divided(key)
            && let Some(task) = self.tasks.get(key)
        {
            self.remove_gang(context, task.account, key);
        }
    }
}
