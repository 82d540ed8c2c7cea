//! Decides which operating system a node gets.
//!
//! The decision is made when the node is placed on a host, and is stored with the node. So a worker
//! that restarts with other images changes none of its nodes until they are reimaged.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::records::{HostState, PoolRecord};
use lote_types::model::pools::node_system::{NodeSystem, SystemChoice, SystemObstacle};
use lote_types::model::{HostKey, NodeKey, PoolKey};

impl Cluster {
    /// The node's own system; `None` if it uses the machine's.
    pub fn node_system(&self, node: NodeKey) -> Option<&NodeSystem> {
        self.pools.node(node)?.system.as_deref()
    }

    /// Why a node of this pool has no system of its own on this host; `None` if nothing but an offer
    /// of images is lacking.
    pub fn system_obstacle(&self, host: HostKey, pool: &PoolRecord) -> Option<SystemObstacle> {
        if pool.spec.others.has_container_configuration() {
            return Some(SystemObstacle::ContainerPool);
        }
        let Some(name) = pool.spec.system_name() else { return Some(SystemObstacle::NotRequested) };

        let capacity = &self.host(host)?.capacity;
        if capacity.offered_system(name).is_some() {
            return Some(SystemObstacle::OlderNode);
        }
        capacity.offers_systems().then(|| SystemObstacle::NotOffered(name.to_owned()))
    }

    /// Whether a task of this pool may run in a system other than its machine's.
    pub fn has_own_system(&self, pool: &PoolRecord) -> bool {
        pool.spec.required_system().is_some() || self.has_node_with_system(pool)
    }

    /// Whether some nodes of the pool have a system of their own, and others use their machine's.
    pub fn has_mixed_systems(&self, pool: &PoolRecord) -> bool {
        let uses_machine = |node| self.node_system(node).is_none() && !self.has_no_host(node);
        self.has_node_with_system(pool)
            && self.nodes_of(pool.key, None).any(|node| uses_machine(node.key))
    }

    fn has_node_with_system(&self, pool: &PoolRecord) -> bool {
        pool.spec.system != SystemChoice::Machine
            && self.nodes_of(pool.key, None).any(|node| self.node_system(node.key).is_some())
    }

    /// The system that the pool requires, if no connected worker offers an image for it.
    pub fn unoffered_system(&self, pool: &PoolRecord) -> Option<String> {
        let name = pool.spec.required_system()?;
        let mut joined = self.hosts().filter(|host| host.state == HostState::Joined);
        let is_offered = joined.any(|host| host.capacity.offered_system(name).is_some());
        (!is_offered).then(|| name.to_owned())
    }

    /// Whether the pool requires a system for which the host has no image.
    pub(crate) fn lacks_image(&self, host: HostKey, pool: PoolKey) -> bool {
        self.pool(pool).is_some_and(|pool| pool.spec.required_system().is_some())
            && self.offered_system(host, pool).is_none()
    }

    /// Whether other hosts should come first, because the pool's start task wants to be root, and
    /// would not get a system of its own here. A pool with mounts is better off without one, since
    /// a node's own system may be refused the shares.
    pub(crate) fn lacks_preferred_system(&self, host: HostKey, pool: &PoolRecord) -> bool {
        let start_task = pool.spec.start_task.as_ref();
        start_task.is_some_and(|task| task.user_identity.is_admin())
            && !pool.spec.others.has_mounts()
            && self.offered_system(host, pool.key).is_none()
    }

    fn offered_system(&self, host: HostKey, pool: PoolKey) -> Option<NodeSystem> {
        let name = self.pool(pool)?.spec.system_name()?;
        self.host(host)?.capacity.offered_system(name)
    }

    /// Records the system of a node that has just been placed on its host. A reimaged node cannot
    /// move, so it gets its `previous` system again if the host has withdrawn a required image.
    pub(super) fn choose_system(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        previous: Option<&NodeSystem>,
    ) {
        let Some(node) = self.node(key) else { return };
        let system = if self.lacks_image(node.host, node.pool) {
            previous.cloned()
        } else {
            self.offered_system(node.host, node.pool)
        };

        if let Some(system) = system {
            self.pools.set_system(context, key, system);
        }
    }
}
