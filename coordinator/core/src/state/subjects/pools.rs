//! Pools and their nodes.

pub mod indexed_node;
pub mod nodes;
pub mod scaling;

use self::indexed_node::{IndexedNode, NodeTransition};
use self::nodes::DepartedNode;
use self::scaling::AutoscaleState;
use super::ensure;
use super::hosts::Hosts;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::collections::dense_map::DenseMap;
use crate::state::events::StateEvent;
use crate::state::persistence::digest_writer::DigestWriter;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::spec_rows::PoolRowChange;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::records::{NodeRecord, PoolRecord};
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::stored_formats::rows as released;
use crate::state::stored_formats::rows::PoolRows;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::pools::node_system::NodeSystem;
use lote_types::model::{AccountId, HostKey, NodeKey, NodeState, PoolId, PoolKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

#[derive(Debug, Clone, Default)]
pub struct Pools {
    by_key: BTreeMap<PoolKey, IndexedPool>,
    by_account: BTreeMap<AccountId, AccountPools>,
    nodes: DenseMap<NodeKey, IndexedNode>,
    /// The latest [`nodes::DEPARTED_MAX`] removed nodes.
    departed_nodes: BTreeMap<NodeKey, DepartedNode>,
    /// The hosts of those that were removed since cluster version 12.
    departed_hosts: BTreeMap<NodeKey, HostKey>,
    /// Whether users may reimage nodes.
    is_reimage_allowed: bool,
}

#[derive(Debug, Clone, Default)]
struct AccountPools {
    by_id: BTreeMap<PoolId, PoolKey>,
    in_order: BTreeSet<PoolKey>,
}

#[derive(Debug, Clone)]
pub struct IndexedPool {
    pub record: PoolRecord,
    /// The data needed to write the pool's rows in an older release's format; `None` once the rows
    /// use the current format.
    pub legacy_rows: Option<PoolRows>,
    pub nodes: BTreeSet<NodeKey>,
    pub by_name: BTreeMap<String, NodeKey>,
    /// Nodes in listing order: by allocation time, then id.
    pub in_order: BTreeMap<(Timestamp, String), NodeKey>,
    pub counts: NodeCounts,
    /// Number of nodes that are leaving the pool: dedicated, then low priority.
    pub leaving: [u32; 2],
    pub scaling: AutoscaleState,
}

impl IndexedPool {
    pub fn new(record: PoolRecord) -> IndexedPool {
        IndexedPool {
            record,
            legacy_rows: None,
            nodes: BTreeSet::new(),
            by_name: BTreeMap::new(),
            in_order: BTreeMap::new(),
            counts: NodeCounts::default(),
            leaving: [0; 2],
            scaling: AutoscaleState::default(),
        }
    }

    /// Returns the number of dedicated or low-priority nodes, including nodes that are leaving.
    pub fn current(&self, dedicated: bool) -> u32 {
        self.counts.total(dedicated)
    }

    pub fn leaving(&self, dedicated: bool) -> u32 {
        self.leaving[usize::from(!dedicated)]
    }

    pub fn target(&self, dedicated: bool) -> u32 {
        if dedicated {
            self.record.spec.target_dedicated
        } else {
            self.record.spec.target_low_priority
        }
    }

    fn store(&mut self, context: &mut ApplyContext, change: PoolRowChange) {
        if context.writes_released_rows() {
            return released::put_pool(context, self, change);
        }

        let record = &self.record;
        let replaced = self.legacy_rows.take().map(|_| released::pool_side_keys(record));
        context.replace(keys::pool(record.account, record.key), record, replaced);
        if change == PoolRowChange::New {
            self.scaling.store_new(context, record);
        }
    }

    fn delete_rows(&self, context: &mut ApplyContext) {
        match &self.legacy_rows {
            Some(rows) => released::delete_pool(context, &self.record, rows),
            None => context.delete(keys::pool(self.record.account, self.record.key)),
        }
    }
}

/// How many nodes are in each state, in the order of [`NodeState::ALL`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeCounts {
    pub dedicated: [u32; NodeState::ALL.len()],
    pub low_priority: [u32; NodeState::ALL.len()],
}

impl NodeCounts {
    pub fn count(&self, dedicated: bool, state: NodeState) -> u32 {
        self.counts_by_state(dedicated)[state as usize]
    }

    pub fn total(&self, dedicated: bool) -> u32 {
        self.counts_by_state(dedicated).iter().sum()
    }

    fn counts_by_state(&self, dedicated: bool) -> &[u32; NodeState::ALL.len()] {
        if dedicated { &self.dedicated } else { &self.low_priority }
    }

    pub(in crate::state) fn adjust(&mut self, dedicated: bool, state: NodeState, delta: i32) {
        let counts = if dedicated { &mut self.dedicated } else { &mut self.low_priority };
        let count = &mut counts[state as usize];
        *count = count.saturating_add_signed(delta);
    }
}

impl Pools {
    pub fn get(&self, key: &PoolKey) -> Option<&IndexedPool> {
        self.by_key.get(key)
    }

    /// Finds a pool by id, ignoring case.
    pub fn key_of(&self, account: AccountId, id: &PoolId) -> Option<PoolKey> {
        self.by_account.get(&account)?.by_id.get(id).copied()
    }

    pub fn named(&self, account: AccountId, id: &PoolId) -> Option<&IndexedPool> {
        self.get(&self.key_of(account, id)?)
    }

    pub fn values(&self) -> impl Iterator<Item = &IndexedPool> {
        self.by_key.values()
    }

    pub fn keys(&self) -> impl Iterator<Item = PoolKey> {
        self.by_key.keys().copied()
    }

    /// An account's pools in the order of creation, starting after `position`.
    pub fn of_account(
        &self,
        account: AccountId,
        position: Option<PoolKey>,
    ) -> impl Iterator<Item = &IndexedPool> {
        let start = position.map_or(Bound::Unbounded, Bound::Excluded);
        let pools = self
            .by_account
            .get(&account)
            .map(|pools| pools.in_order.range((start, Bound::Unbounded)));
        pools.into_iter().flatten().filter_map(|key| self.get(key))
    }

    pub fn count_of(&self, account: AccountId) -> usize {
        self.by_account.get(&account).map_or(0, |pools| pools.by_id.len())
    }

    pub fn is_reimage_allowed(&self) -> bool {
        self.is_reimage_allowed
    }

    pub fn open_account(&mut self, account: AccountId) {
        self.by_account.insert(account, AccountPools::default());
    }

    pub fn close_account(&mut self, account: AccountId) {
        self.by_account.remove(&account);
    }

    /// Adds a pool to an account that exists.
    pub fn add(&mut self, context: &mut ApplyContext, record: PoolRecord, scaling: AutoscaleState) {
        let key = record.key;
        let mut pool = IndexedPool { scaling, ..IndexedPool::new(record) };
        pool.store(context, PoolRowChange::New);

        // Cannot fail: the caller has found the account.
        let _ = self.insert(pool);
        context.event(StateEvent::PoolAdded(key));
    }

    fn insert(&mut self, pool: IndexedPool) -> Result<(), LoadError> {
        let record = &pool.record;
        let missing = || LoadError::Inconsistent(format!("pool {} has no account", record.key));
        let account = self.by_account.get_mut(&record.account).ok_or_else(missing)?;

        account.by_id.insert(record.id.clone(), record.key);
        account.in_order.insert(record.key);
        self.by_key.insert(record.key, pool);
        Ok(())
    }

    /// Changes a pool's record, apart from its id, and writes its row.
    pub fn change(
        &mut self,
        context: &mut ApplyContext,
        key: PoolKey,
        rows: PoolRowChange,
        change: impl FnOnce(&mut PoolRecord),
    ) {
        let Some(pool) = self.by_key.get_mut(&key) else { return };
        let followed_machines = pool.record.spec.follows_machines;
        change(&mut pool.record);
        pool.store(context, rows);
        context.event(StateEvent::PoolChanged(key));

        if pool.record.spec.follows_machines != followed_machines {
            for node in &pool.nodes {
                if let Some(node) = self.nodes.get_mut(node) {
                    node.size_slots(&pool.record);
                }
            }
        }
    }

    /// Removes a pool that has no nodes, with all its rows.
    pub fn remove(&mut self, context: &mut ApplyContext, key: PoolKey) {
        let Some(pool) = self.by_key.remove(&key) else { return };
        let record = &pool.record;
        if let Some(account) = self.by_account.get_mut(&record.account) {
            account.by_id.remove(&record.id);
            account.in_order.remove(&key);
        }

        pool.delete_rows(context);
        pool.scaling.delete_rows(context, record.account, key);
        context.dispatch.remove(&key);
        context.event(StateEvent::PoolRemoved(key));
    }

    pub fn allow_reimage(&mut self, context: &mut ApplyContext, is_allowed: bool) -> Reply {
        self.is_reimage_allowed = is_allowed;
        context.put(keys::reimage_allowed(), &is_allowed);
        Ok(CommandOutcome::Done)
    }
}

/// Loaded rows that wait for the pool or node to which they belong.
#[derive(Default)]
pub struct PendingPools {
    records: Vec<IndexedPool>,
    nodes: BTreeMap<NodeKey, IndexedNode>,
    scaling: BTreeMap<PoolKey, AutoscaleState>,
    transitions: Vec<(NodeKey, NodeTransition)>,
    systems: Vec<(NodeKey, NodeSystem)>,
    start_packages: Vec<(NodeKey, Digest)>,
}

/// Loading and checking.
impl Pools {
    pub fn load_row(
        &mut self,
        row: &StoredRow,
        pending: &mut PendingPools,
    ) -> Result<(), LoadError> {
        let node = || row.number().map(NodeKey);
        match row.kind {
            RowKind::Table(StoreTable::Pool) => {
                pending.records.push(IndexedPool::new(row.decode_with_spec()?))
            }
            RowKind::Table(StoreTable::PoolScaling) => {
                pending.scaling.entry(PoolKey(row.number()?)).or_default().record = row.decode()?;
            }
            RowKind::Table(StoreTable::PoolSamples) => {
                let (pool, block) = row.two_numbers()?;
                let scaling = pending.scaling.entry(PoolKey(pool)).or_default();
                scaling.samples.insert(block, row.decode()?);
            }

            RowKind::Table(StoreTable::Node) => {
                let record: NodeRecord = row.decode()?;
                pending.nodes.insert(record.key, IndexedNode::new(record));
            }
            RowKind::SubTable(SubTable::NodeTransition) => {
                pending.transitions.push((node()?, row.decode()?))
            }
            RowKind::SubTable(SubTable::NodeSystem) => {
                pending.systems.push((node()?, row.decode()?))
            }
            RowKind::SubTable(SubTable::StartPackages) => {
                pending.start_packages.push((node()?, row.decode()?))
            }

            RowKind::SubTable(SubTable::DepartedNode) => {
                _ = self.departed_nodes.insert(node()?, row.decode()?)
            }
            RowKind::Table(StoreTable::DepartedHost) => {
                _ = self.departed_hosts.insert(node()?, row.decode()?)
            }
            RowKind::SubTable(SubTable::ReimageAllowed) => {
                self.is_reimage_allowed = row.decode()?
            }
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }

    /// Joins the loaded rows. `released` are the pools in the format of older releases.
    pub fn finish_loading(
        &mut self,
        mut pending: PendingPools,
        released: impl Iterator<Item = IndexedPool>,
        hosts: &mut Hosts,
    ) -> Result<(), LoadError> {
        for mut pool in pending.records.into_iter().chain(released) {
            pool.scaling = pending.scaling.remove(&pool.record.key).unwrap_or_default();
            self.insert(pool)?;
        }

        let mut nodes = pending.nodes;
        let missing = |key: NodeKey, part: &str| {
            LoadError::Inconsistent(format!("node {key} has {part}, but does not exist"))
        };
        for (key, transition) in pending.transitions {
            let node = nodes.get_mut(&key).ok_or_else(|| missing(key, "a pending restart"))?;
            node.transition = Some(transition);
        }
        for (key, system) in pending.systems {
            let node = nodes.get_mut(&key).ok_or_else(|| missing(key, "a system"))?;
            node.system = Some(Box::new(system));
        }
        for (key, packages) in pending.start_packages {
            let node = nodes.get_mut(&key).ok_or_else(|| missing(key, "packages"))?;
            node.start_packages = Some(packages);
        }

        nodes.into_values().try_for_each(|node| self.insert_node(node, hosts))
    }

    pub fn add_to_digest(&self, digest: &mut DigestWriter) {
        let Pools { by_key, by_account, nodes, departed_nodes, departed_hosts, is_reimage_allowed } =
            self;
        digest.add((by_key, by_account, departed_nodes, departed_hosts, is_reimage_allowed));
        nodes.values().for_each(|node| node.add_to_digest(digest));
    }

    /// Checks the pools' counts and lists of nodes against the nodes' records.
    pub fn check_indexes(&self) -> Result<(), String> {
        let mut pools: BTreeMap<PoolKey, (NodeCounts, [u32; 2], BTreeSet<NodeKey>)> =
            BTreeMap::new();
        for IndexedNode { record: node, transition, .. } in self.nodes() {
            let (counts, leaving, nodes) = pools.entry(node.pool).or_default();
            counts.adjust(node.dedicated, node.state, 1);
            leaving[usize::from(!node.dedicated)] +=
                u32::from(node.leaving.is_some() && transition.is_none());
            nodes.insert(node.key);
        }

        for (key, pool) in &self.by_key {
            let expected = pools.remove(key).unwrap_or_default();
            let actual = (pool.counts, pool.leaving, pool.nodes.clone());
            ensure(actual == expected, || {
                format!("pool {key} has {actual:?}, its nodes give {expected:?}")
            })?;
            let listed: BTreeSet<_> = pool.in_order.values().copied().collect();
            ensure(listed == pool.nodes, || {
                format!("pool {key} lists {listed:?} of {:?}", pool.nodes)
            })?;
        }
        ensure(pools.is_empty(), || format!("nodes of pools that do not exist: {pools:?}"))
    }
}
