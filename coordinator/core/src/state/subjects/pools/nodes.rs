//! Adds, changes and removes nodes, and keeps the indexes of their pools and hosts in step.
//!
//! A changed node's row is written once, at the end of the command.

use super::indexed_node::{IndexedNode, NodeTransition};
use super::{IndexedPool, Pools};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::collections::set_membership;
use crate::state::events::StateEvent;
use crate::state::persistence::keys;
use crate::state::persistence::spec_rows::PoolRowChange;
use crate::state::persistence::stored_row::LoadError;
use crate::state::records::{ChoreRecord, NodeRecord, RecentTask, SubtaskRecord};
use crate::state::stored_formats::since;
use crate::state::subjects::hosts::Hosts;
use crate::state::subjects::tasks::index_entry::{TaskIndexEntry, stays_on_node};
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::pools::node_system::NodeSystem;
use lote_types::model::{HostKey, NodeKey, NodeState, PoolId, TaskKey};
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;

/// Maximum number of removed nodes whose names are remembered.
pub const DEPARTED_MAX: usize = 10_000;

/// Maximum number of recent tasks in a node's record.
const RECENT_TASKS_MAX: usize = 10;

/// A removed node. Its ids are kept for the `nodeInfo` of tasks that ran on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DepartedNode {
    pub pool: PoolId,
    pub id: String,
}

/// How a node counts in its pool.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CountedAs {
    dedicated: bool,
    state: NodeState,
    is_leaving: bool,
}

impl CountedAs {
    fn of(node: &IndexedNode) -> CountedAs {
        let NodeRecord { dedicated, state, .. } = node.record;
        CountedAs { dedicated, state, is_leaving: node.is_leaving() }
    }

    fn adjust(self, pool: &mut IndexedPool, delta: i32) {
        pool.counts.adjust(self.dedicated, self.state, delta);
        if self.is_leaving {
            let leaving = &mut pool.leaving[usize::from(!self.dedicated)];
            *leaving = leaving.saturating_add_signed(delta);
        }
    }
}

impl Pools {
    pub fn node(&self, key: impl Borrow<NodeKey>) -> Option<&IndexedNode> {
        self.nodes.get(key)
    }

    pub fn has_node(&self, key: impl Borrow<NodeKey>) -> bool {
        self.nodes.contains_key(key)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &IndexedNode> {
        self.nodes.values()
    }

    pub fn departed_node(&self, key: NodeKey) -> Option<&DepartedNode> {
        self.departed_nodes.get(&key)
    }

    /// The removed nodes that are remembered, oldest first.
    pub fn departed_nodes(
        &self,
    ) -> impl DoubleEndedIterator<Item = (NodeKey, &DepartedNode)> + ExactSizeIterator {
        self.departed_nodes.iter().map(|(key, node)| (*key, node))
    }

    /// The host of a node, also of a removed one.
    pub fn host_of_node(&self, key: NodeKey) -> Option<HostKey> {
        self.node(key)
            .map(|node| node.record.host)
            .or_else(|| self.departed_hosts.get(&key).copied())
    }

    /// Adds a new node to a pool and a host that exist.
    pub fn grant_node(
        &mut self,
        context: &mut ApplyContext,
        record: NodeRecord,
        hosts: &mut Hosts,
    ) {
        let Some(pool) = self.by_key.get_mut(&record.pool) else { return };
        pool.record.next_node_number = pool.record.next_node_number.saturating_add(1);
        pool.store(context, PoolRowChange::Status);
        context.put(keys::node(record.account, record.key), &record);

        // Cannot fail: the caller has found the host.
        let _ = self.insert_node(IndexedNode::new(record), hosts);
    }

    /// Adds the node that takes the place of a wiped one.
    pub fn add_replacement(
        &mut self,
        context: &mut ApplyContext,
        record: NodeRecord,
        transition: NodeTransition,
        hosts: &mut Hosts,
    ) {
        let key = record.key;
        // Cannot fail: the new node has the same host and pool as the old node.
        let _ = self.insert_node(
            IndexedNode { transition: Some(transition), ..IndexedNode::new(record) },
            hosts,
        );
        self.set_transition(context, key, transition);
    }

    pub(super) fn insert_node(
        &mut self,
        mut node: IndexedNode,
        hosts: &mut Hosts,
    ) -> Result<(), LoadError> {
        let record = &node.record;
        let key = record.key;
        let missing = || LoadError::Inconsistent(format!("node {key} has no pool or no host"));
        let pool = self.by_key.get_mut(&record.pool).ok_or_else(missing)?;
        if !node.has_no_host() && !hosts.attach_node(record.host, key) {
            return Err(missing());
        }

        pool.nodes.insert(key);
        pool.by_name.insert(record.id.clone(), key);
        pool.in_order.insert((record.allocated, record.id.clone()), key);
        CountedAs::of(&node).adjust(pool, 1);

        node.size_slots(&pool.record);
        self.nodes.insert(key, node);
        Ok(())
    }

    /// Changes a node's record, apart from its id, pool and host.
    pub fn change_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        change: impl FnOnce(&mut NodeRecord),
    ) {
        if self.update_node(key, |node| change(&mut node.record)).is_some() {
            context.node_rows.insert(key);
        }
    }

    /// Changes a node in memory, and its pool's counts with it.
    fn update_node<T>(
        &mut self,
        key: NodeKey,
        change: impl FnOnce(&mut IndexedNode) -> T,
    ) -> Option<T> {
        let node = self.nodes.get_mut(key)?;
        let before = CountedAs::of(node);
        let result = change(node);
        let after = CountedAs::of(node);

        if before != after
            && let Some(pool) = self.by_key.get_mut(&node.record.pool)
        {
            before.adjust(pool, -1);
            after.adjust(pool, 1);
        }
        Some(result)
    }

    /// Places a node that has no host on one.
    pub fn place_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        host: HostKey,
        hosts: &mut Hosts,
    ) {
        self.change_node(context, key, |node| node.host = host);
        hosts.attach_node(host, key);
        context.nodes.insert(key);
    }

    pub fn set_transition(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        transition: NodeTransition,
    ) {
        self.update_node(key, |node| node.transition = Some(transition));
        context.put(keys::renewal(key), &transition);
        context.node_rows.insert(key);
        context.nodes.insert(key);
    }

    /// Clears a node's pending reimage, reboot or similar operation, because it has finished or the
    /// node will not return.
    pub fn clear_transition(&mut self, context: &mut ApplyContext, key: NodeKey) {
        if self.update_node(key, |node| node.transition.take()).flatten().is_some() {
            context.delete(keys::renewal(key));
        }
    }

    pub fn set_system(&mut self, context: &mut ApplyContext, key: NodeKey, system: NodeSystem) {
        if let Some(node) = self.nodes.get_mut(key) {
            context.put(keys::node_system(key), &system);
            node.system = Some(Box::new(system));
        }
    }

    pub fn set_start_packages(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        packages: Option<Digest>,
    ) {
        let Some(node) = self.nodes.get_mut(key) else { return };
        match packages {
            _ if packages == node.start_packages => {}
            Some(packages) => context.put(keys::start_packages(key), &packages),
            None => context.delete(keys::start_packages(key)),
        }
        node.start_packages = packages;
    }

    /// Counts the start of a task or subtask, and returns the node's record.
    pub fn record_task_start(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        task: TaskKey,
    ) -> Option<&NodeRecord> {
        let record = &mut self.nodes.get_mut(key)?.record;
        record.tasks_run = record.tasks_run.saturating_add(1);
        record.recent.push_front(RecentTask { task });
        record.recent.truncate(RECENT_TASKS_MAX);
        context.node_rows.insert(key);
        Some(record)
    }

    /// Writes the rows of the nodes that the command has changed.
    pub fn write_changed_nodes(&self, context: &mut ApplyContext) {
        while let Some(key) = context.node_rows.pop_first() {
            if let Some(node) = self.node(key) {
                context.put(keys::node(node.record.account, key), &node.record);
            }
        }
    }

    /// Removes a node with all its rows, and remembers its name for a while.
    pub fn remove_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        hosts: &mut Hosts,
    ) -> Option<Box<IndexedNode>> {
        let node = self.nodes.remove(key)?;
        let record = &node.record;
        hosts.detach_node(record.host, key);

        if let Some(pool) = self.by_key.get_mut(&record.pool) {
            pool.nodes.remove(&key);
            pool.by_name.remove(&record.id);
            pool.in_order.remove(&(record.allocated, record.id.clone()));
            CountedAs::of(&node).adjust(pool, -1);

            let pool = pool.record.id.clone();
            self.remember_departure(context, record, pool);
        }

        if node.transition.is_some() {
            context.delete(keys::renewal(key));
        }
        if node.start_packages.is_some() {
            context.delete(keys::start_packages(key));
        }
        if node.system.is_some() {
            context.delete(keys::node_system(key));
        }
        context.delete(keys::node(record.account, key));

        context.node_rows.remove(&key);
        context.nodes.remove(&key);
        context.freed.remove(&(key, record.pool));
        context.pools.insert(record.pool);
        context.event(StateEvent::NodeRemoved { pool: record.pool, node: key });
        context.event(StateEvent::HostsChanged);
        Some(node)
    }

    fn remember_departure(&mut self, context: &mut ApplyContext, node: &NodeRecord, pool: PoolId) {
        let departed = DepartedNode { pool, id: node.id.clone() };
        context.put(keys::departed_node(node.key), &departed);
        self.departed_nodes.insert(node.key, departed);
        if context.version >= since::HOST_HISTORIES {
            context.put(keys::departed_host(node.key), &node.host);
            self.departed_hosts.insert(node.key, node.host);
        }

        if self.departed_nodes.len() > DEPARTED_MAX
            && let Some((oldest, _)) = self.departed_nodes.pop_first()
        {
            context.delete(keys::departed_node(oldest));
            if self.departed_hosts.remove(&oldest).is_some() {
                context.delete(keys::departed_host(oldest));
            }
        }
    }
}

/// The indexes of what each node holds.
impl Pools {
    /// Follows a task that has changed from `before` to `after`; `None`: the task does not exist.
    pub fn count_task(
        &mut self,
        key: TaskKey,
        before: Option<&TaskIndexEntry>,
        after: Option<&TaskIndexEntry>,
    ) {
        let stays_on_node = stays_on_node(before, after);
        for (entry, is_added) in [(before, false), (after, true)] {
            if let Some(entry) = entry
                && let Some((node, phase)) = entry.held
                && let Some(node) = self.nodes.get_mut(node)
            {
                if !stays_on_node {
                    node.held.set_membership(key, is_added);
                }
                node.load.adjust(phase, entry.held_slots(), is_added);
            }
        }
    }

    pub fn count_subtask(&mut self, subtask: &SubtaskRecord, is_added: bool) {
        let Some(node) = self.nodes.get_mut(subtask.node) else { return };
        set_membership(&mut node.subtasks, subtask.key, is_added && subtask.is_open());
        if let Some(phase) = subtask.hold() {
            node.load.adjust(phase, 1, is_added);
        }
    }

    pub fn index_chore(&mut self, chore: &ChoreRecord, is_open: bool) {
        if let Some(node) = self.nodes.get_mut(chore.node) {
            set_membership(&mut node.open_chores, chore.key, is_open);
        }
    }
}
