//! Pool operations: add, patch, resize, stop a resize, delete, and detect the end of a resize
//! (`pools-and-nodes.md` §4–§6).

pub mod autoscale;
pub(super) mod claims;
pub(super) mod giving_way;
pub(super) mod hosts;
pub mod machines;
pub(super) mod node_changes;
pub(super) mod nodes;
pub(super) mod resources;
mod rules;
mod successors;

use self::autoscale::Scaling;
use super::cluster::{Cluster, Event, LoadError};
use super::command::Condition;
use super::cursors::Work;
use super::index::Pool;
use super::records::PoolRecord;
use super::reply::{Outcome, Refusal, RefusalCode, Reply, Version};
use super::rows::PoolChange;
use super::step::Step;
use super::version::ClusterVersion;
use crate::autoscale::Targets;
use lote_types::model::{
    AccountId, AllocationState, DeallocationOption, IfCutOff, NodeKey, Others, PoolId, PoolKey,
    PoolState, ResizeError, Span,
};
use lote_types::spec::{PoolPatch, PoolSpec};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use lote_types::model::pool::POOLS_MAX;

impl Cluster {
    pub(super) fn add_pool(&mut self, step: &mut Step, spec: &PoolSpec) -> Reply {
        self.insert_pool(step, step.account, spec.clone())
    }

    /// Creates a pool in the account `owner`.
    pub(super) fn insert_pool(
        &mut self,
        step: &mut Step,
        owner: AccountId,
        mut spec: PoolSpec,
    ) -> Reply {
        self.check_packages(owner, &spec.packages)?;
        let account = self.account_mut(owner)?;
        if let Some(existing) = account.pools.get(&spec.id).copied() {
            let deleting = self
                .pools
                .get(&existing)
                .is_some_and(|pool| pool.record.state == PoolState::Deleting);
            let code =
                if deleting { RefusalCode::PoolBeingDeleted } else { RefusalCode::PoolExists };
            return Err(code.into());
        }
        if account.pools.len() >= POOLS_MAX {
            return Err(RefusalCode::PoolQuotaReached.into());
        }

        self.meta.last_pool = self.meta.last_pool.next();
        let version = self.next_version(step);
        if spec.follows_machines {
            spec.target_dedicated = self.machines_for(self.meta.last_pool);
            if self.version() >= crate::state::ClusterVersion::V11 {
                spec.rules.if_cut_off.get_or_insert(IfCutOff::Run);
            }
        }

        spec.task_slots_per_node = spec.task_slots_per_node.max(1);
        let scaling = Scaling::new(spec.auto_scale.take(), version);
        let steady = spec.target_dedicated == 0 && spec.target_low_priority == 0;
        let record = PoolRecord {
            key: self.meta.last_pool,
            account: owner,
            id: spec.id.clone(),
            spec: Arc::new(spec),
            version,
            created: step.now,
            state: PoolState::Active,
            state_changed: step.now,
            allocation: if steady { AllocationState::Steady } else { AllocationState::Resizing },
            allocation_changed: step.now,
            deallocation: DeallocationOption::Requeue,
            resize_errors: Vec::new(),
            next_node_number: 1,
        };

        let key = record.key;
        let mut pool = Pool { scaling, ..Pool::new(record) };
        pool.store(step, PoolChange::New);
        // Cannot fail: the account was found above.
        let _ = self.enter_pool(pool);

        step.event(Event::PoolAdded(key));
        step.dispatch.insert(key);
        Ok(Outcome::Record(version))
    }

    /// Adds a pool to the in-memory state and to its account's indexes.
    pub(super) fn enter_pool(&mut self, pool: Pool) -> Result<(), LoadError> {
        let record = &pool.record;
        let account = self.accounts.get_mut(&record.account);
        let account = account.ok_or_else(|| {
            LoadError::Inconsistent(format!("pool {} has no account", record.key))
        })?;

        account.pools.insert(record.id.clone(), record.key);
        account.pools_in_order.insert(record.key);
        self.pools.insert(record.key, pool);
        Ok(())
    }

    /// Looks up a pool in the command's account for an update. Refuses if the pool is being deleted
    /// or the precondition fails.
    pub(super) fn pool_to_change(
        &mut self,
        step: &Step,
        id: &PoolId,
        condition: &Condition,
    ) -> Result<&mut Pool, Refusal> {
        let missing = || Refusal::new(RefusalCode::PoolNotFound);
        let key = self.account_mut(step.account)?.pools.get(id).copied().ok_or_else(missing)?;
        let pool = self.pools.get_mut(&key).ok_or_else(missing)?;

        condition.check(pool.record.version)?;
        if pool.record.state == PoolState::Deleting {
            return Err(RefusalCode::PoolBeingDeleted.into());
        }
        Ok(pool)
    }

    pub(super) fn patch_pool(
        &mut self,
        step: &mut Step,
        id: &PoolId,
        condition: &Condition,
        patch: &PoolPatch,
    ) -> Reply {
        patch
            .packages
            .iter()
            .try_for_each(|packages| self.check_packages(step.account, packages))?;

        let version = self.peek_version(step);
        let knows_images = self.version() >= ClusterVersion::V9;
        let pool = self.pool_to_change(step, id, condition)?;
        let empty = pool.nodes.is_empty() && pool.record.allocation == AllocationState::Steady;
        if !empty && !is_allowed_with_nodes(&pool.record.spec, patch) {
            return Err(Refusal::new(RefusalCode::OperationNotValidOnPool)
                .because("only a pool without nodes can be changed that way"));
        }

        let mut spec = pool.record.spec.patched(patch);
        spec.task_slots_per_node = spec.task_slots_per_node.max(1);
        // Mark the image as servable: a patch only ever names an image that hosts can serve.
        spec.image_servable |= knows_images && patch.others.as_ref().is_some_and(names_image);
        pool.record.spec = Arc::new(spec);
        pool.record.version = version;

        pool.store(step, PoolChange::Spec { has_packages: patch.packages.is_some() });
        step.event(Event::PoolChanged(pool.record.key));
        self.meta.last_etag = version.etag;
        Ok(Outcome::Record(version))
    }

    pub(super) fn resize_pool(
        &mut self,
        step: &mut Step,
        id: &PoolId,
        condition: &Condition,
        (dedicated, low_priority): (Option<u32>, Option<u32>),
        timeout: Span,
        option: DeallocationOption,
    ) -> Reply {
        if self.pool_to_change(step, id, condition)?.scaling.is_on() {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
                .because("the pool is scaled by its formula; disable that first"));
        }

        self.begin_resize(step, id, condition, (dedicated, low_priority), timeout, option)
    }

    fn begin_resize(
        &mut self,
        step: &mut Step,
        id: &PoolId,
        condition: &Condition,
        (dedicated, low_priority): (Option<u32>, Option<u32>),
        timeout: Span,
        option: DeallocationOption,
    ) -> Reply {
        let version = self.peek_version(step);
        let pool = self.pool_to_change(step, id, condition)?;
        if pool.record.spec.follows_machines {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(
                "the pool has a node on each machine; `lote host drain` takes tasks from one of \
                 them",
            ));
        }

        let record = &mut pool.record;
        if record.allocation != AllocationState::Steady {
            return Err(RefusalCode::PoolBeingResized.into());
        }

        let dedicated = dedicated.unwrap_or(record.spec.target_dedicated);
        let low_priority = low_priority.unwrap_or(record.spec.target_low_priority);
        record.spec_mut().resize_timeout = timeout;
        record.begin_resize(version, Targets { dedicated, low_priority }, option);
        self.meta.last_etag = version.etag;

        let key = self.store_pool(step, id);
        step.pools.extend(key);
        Ok(Outcome::Record(version))
    }

    /// Removes nodes and lowers the target node counts to match, so that the nodes are not replaced
    /// (`pools-and-nodes.md` §6).
    pub(super) fn remove_nodes(
        &mut self,
        step: &mut Step,
        id: &PoolId,
        condition: &Condition,
        nodes: &[String],
        timeout: Span,
        option: DeallocationOption,
    ) -> Reply {
        let key = self.pool_to_change(step, id, condition)?.record.key;
        let find = |id: &String| {
            let node =
                self.node_by_id(key, id).ok_or_else(|| Refusal::new(RefusalCode::NodeNotFound))?;
            Ok((node.key, node.dedicated))
        };

        let leaving =
            nodes.iter().map(find).collect::<Result<BTreeMap<NodeKey, bool>, Refusal>>()?;

        let of = |kind| leaving.values().filter(|dedicated| **dedicated == kind).count() as u32;
        let targets = self.pools.get(&key).map(|pool| {
            let dedicated = pool.record.spec.target_dedicated;
            let low_priority = pool.record.spec.target_low_priority;
            (dedicated.saturating_sub(of(true)), low_priority.saturating_sub(of(false)))
        });
        let (dedicated, low_priority) = targets.unwrap_or_default();
        let targets = (Some(dedicated), Some(low_priority));

        let reply = self.begin_resize(step, id, condition, targets, timeout, option)?;
        for node in leaving.into_keys() {
            self.revoke_node(step, node, option)?;
        }
        Ok(reply)
    }

    pub(super) fn stop_resize(
        &mut self,
        step: &mut Step,
        id: &PoolId,
        condition: &Condition,
    ) -> Reply {
        let version = self.peek_version(step);
        let record = &mut self.pool_to_change(step, id, condition)?.record;
        match record.allocation {
            AllocationState::Steady => Err(RefusalCode::OperationInvalidForCurrentState.into()),
            AllocationState::Stopping => Ok(Outcome::Record(record.version)),
            AllocationState::Resizing => {
                record.allocation = AllocationState::Stopping;
                record.allocation_changed = step.now;
                record.version = version;
                let key = record.key;

                self.meta.last_etag = version.etag;
                self.store_pool(step, id);
                self.start_pool_cursor(step, key, Work::PoolKeepNodes);
                Ok(Outcome::Record(version))
            }
        }
    }

    pub(super) fn delete_pool(
        &mut self,
        step: &mut Step,
        id: &PoolId,
        condition: &Condition,
    ) -> Reply {
        let key = self.pool_to_change(step, id, condition)?.record.key;
        Ok(Outcome::Record(self.empty_pool(step, key)))
    }

    /// Begins to delete a pool; no-op if it does not exist or is already being deleted.
    pub(super) fn begin_pool_delete(&mut self, step: &mut Step, account: AccountId, id: &PoolId) {
        let pool = self.pool_by_id(account, id).filter(|pool| pool.state == PoolState::Active);
        if let Some(key) = pool.map(|pool| pool.key) {
            self.empty_pool(step, key);
        }
    }

    fn empty_pool(&mut self, step: &mut Step, key: PoolKey) -> Version {
        let version = self.peek_version(step);
        let Some(pool) = self.pools.get_mut(&key) else { return version };

        let record = &mut pool.record;
        record.state = PoolState::Deleting;
        record.state_changed = step.now;
        record.begin_resize(version, Targets::default(), DeallocationOption::Requeue);

        pool.store(step, PoolChange::Status);
        step.event(Event::PoolChanged(key));
        self.meta.last_etag = version.etag;
        self.start_pool_cursor(step, key, Work::PoolDelete);
        version
    }

    /// Ends the resize in progress when the allocator reports its end. No-op while nodes are still
    /// leaving.
    pub(super) fn settled_pool(
        &mut self,
        step: &mut Step,
        key: PoolKey,
        errors: &[ResizeError],
    ) -> Reply {
        let pool = self.pools.get(&key).ok_or_else(|| Refusal::new(RefusalCode::Fenced))?;
        let settles = pool.record.state == PoolState::Active
            && pool.record.allocation != AllocationState::Steady
            && pool.leaving == [0, 0];
        if !settles {
            return Err(RefusalCode::Fenced.into());
        }

        self.make_steady(step, key, errors.to_vec());
        Ok(Outcome::Done)
    }

    fn make_steady(&mut self, step: &mut Step, key: PoolKey, errors: Vec<ResizeError>) {
        let Some(pool) = self.pools.get_mut(&key) else { return };
        pool.record.allocation = AllocationState::Steady;
        pool.record.allocation_changed = step.now;
        pool.record.resize_errors = errors;
        pool.store(step, PoolChange::Status);
        step.event(Event::PoolChanged(key));
    }

    /// Ends a resize that has reached its targets, and removes a deleted pool that has no nodes
    /// left.
    pub(super) fn settle_pool(&mut self, step: &mut Step, key: PoolKey) {
        let Some(pool) = self.pools.get(&key) else { return };
        if pool.record.state == PoolState::Deleting {
            if pool.nodes.is_empty() {
                self.remove_pool(step, key);
            }
            return;
        }

        let reached = |dedicated| pool.current(dedicated) == pool.target(dedicated);
        if pool.record.allocation == AllocationState::Resizing
            && pool.leaving == [0, 0]
            && reached(true)
            && reached(false)
        {
            self.make_steady(step, key, Vec::new());
        }
    }

    fn remove_pool(&mut self, step: &mut Step, key: PoolKey) {
        self.drop_cursor(step, super::command::CursorKey::Pool(key));
        let Some(pool) = self.pools.remove(&key) else { return };
        let record = &pool.record;

        if let Some(account) = self.accounts.get_mut(&record.account) {
            account.pools.remove(&record.id);
            account.pools_in_order.remove(&key);
        }

        pool.delete_rows(step);
        pool.scaling.forget(step, record.account, key);
        step.dispatch.remove(&key);
        step.event(Event::PoolRemoved(key));
    }

    pub(super) fn store_pool(&mut self, step: &mut Step, id: &PoolId) -> Option<PoolKey> {
        let key = *self.accounts.get(&step.account)?.pools.get(id)?;
        self.pools.get_mut(&key)?.store(step, PoolChange::Status);
        step.event(Event::PoolChanged(key));
        Some(key)
    }

    /// Returns the next version without allocating it, so a refused command uses none. To allocate
    /// it, store its etag in `meta.last_etag`.
    pub(super) fn peek_version(&self, step: &Step) -> super::reply::Version {
        super::reply::Version { etag: self.meta.last_etag + 1, modified: step.now }
    }
}

/// Pool properties that have no effect, and so may change even while the pool has nodes
/// (`pools-and-nodes.md` §4.2).
const FREE: [&str; 2] = ["targetNodeCommunicationMode", "resourceTags"];

/// Whether `patch` may be applied while the pool has nodes.
fn is_allowed_with_nodes(spec: &PoolSpec, patch: &PoolPatch) -> bool {
    let rest = PoolPatch {
        start_task: None,
        metadata: None,
        packages: None,
        others: None,
        ..patch.clone()
    };
    rest == PoolPatch::default()
        && patch.others.as_ref().is_none_or(|others| is_free(&spec.others, others))
}

/// Whether all property changes in `change` are allowed while the pool has nodes.
fn is_free(old: &Others, change: &Others) -> bool {
    let old = old.members();
    // Removing a property that is not set changes nothing.
    let is_free = |name: &String, value: &Value| {
        FREE.contains(&name.as_str()) || (value.is_null() && !old.contains_key(name))
    };
    change.members().iter().all(|(name, value)| is_free(name, value))
}

fn names_image(change: &Others) -> bool {
    change.get::<Value>("virtualMachineConfiguration").is_some()
}
