//! Pool operations: add, patch, resize, stop a resize, delete, and detect the end of a resize
//! (`pools-and-nodes.md` §4–§6).

pub mod autoscale;
pub(super) mod blocked_workers;
pub(super) mod hosts;
pub(super) mod node_changes;
pub(super) mod node_preemption;
mod node_systems;
pub(super) mod nodes;
pub mod per_machine_pools;
mod prefetch;
pub(super) mod resource_claims;
pub(super) mod resources;
mod rules;
mod start_packages;

use super::applying::apply_context::ApplyContext;
use super::applying::stored_message::StoredMessage;
use super::cluster::Cluster;
use super::cluster_version::ClusterVersion;
use super::command::Precondition;
use super::persistence::spec_rows::PoolRowChange;
use super::records::PoolRecord;
use super::reply::{CommandOutcome, RecordVersion, Refusal, RefusalCode, Reply};
use super::subjects::operations::cursors::CursorOperation;
use super::subjects::pools::IndexedPool;
use super::subjects::pools::scaling::AutoscaleState;
use crate::autoscale::Targets;
use crate::state::stored_formats::since;
use lote_types::model::{
    AccountId, AllocationState, DeallocationOption, ExtraProperties, IfCutOff, NodeKey, PoolId,
    PoolKey, PoolState, ResizeError, Span,
};
use lote_types::spec::{PoolPatch, PoolSpec};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use lote_types::model::pools::pool::POOLS_MAX;

/// Decides [`PoolSpec::identity_opens_containers`] for a pool that is created, or that gains or
/// loses its identity.
fn new_identity_opens_containers(spec: &PoolSpec, version: ClusterVersion) -> bool {
    version >= since::IDENTITIES_OPEN_CONTAINERS
        && spec.others.has_identity()
        && !spec.lists_containers()
}

/// What a resize asks for. A target that is `None` stays as it is.
pub(super) struct ResizeRequest {
    pub dedicated: Option<u32>,
    pub low_priority: Option<u32>,
    pub timeout: Span,
    pub option: DeallocationOption,
}

impl Cluster {
    pub(super) fn add_pool(&mut self, context: &mut ApplyContext, spec: &PoolSpec) -> Reply {
        self.insert_pool(context, context.account, spec.clone())
    }

    /// Creates a pool in the account `owner`.
    pub(super) fn insert_pool(
        &mut self,
        context: &mut ApplyContext,
        owner: AccountId,
        mut spec: PoolSpec,
    ) -> Reply {
        self.check_packages(owner, &spec.packages)?;
        self.accounts.find(owner)?;
        if let Some(existing) = self.pools.named(owner, &spec.id) {
            let is_deleting = existing.record.state == PoolState::Deleting;
            let code =
                if is_deleting { RefusalCode::PoolBeingDeleted } else { RefusalCode::PoolExists };
            return Err(code.into());
        }
        if self.pools.count_of(owner) >= POOLS_MAX {
            return Err(RefusalCode::PoolQuotaReached.into());
        }

        let key = self.counters.issue_pool();
        let version = self.next_version(context);
        if spec.follows_machines {
            spec.target_dedicated = self.target_node_count(key);
            if self.version() >= since::OUTLIVING_OUTAGES {
                spec.rules.if_cut_off.get_or_insert(IfCutOff::Run);
            }
        }

        spec.task_slots_per_node = spec.task_slots_per_node.max(1);
        spec.identity_opens_containers = new_identity_opens_containers(&spec, self.version());
        let scaling = AutoscaleState::new(spec.auto_scale.take(), version);
        let is_steady = spec.target_dedicated == 0 && spec.target_low_priority == 0;
        let record = PoolRecord {
            key,
            account: owner,
            id: spec.id.clone(),
            spec: Arc::new(spec),
            version,
            created: context.now,
            state: PoolState::Active,
            state_changed: context.now,
            allocation: if is_steady { AllocationState::Steady } else { AllocationState::Resizing },
            allocation_changed: context.now,
            deallocation: DeallocationOption::Requeue,
            resize_errors: Vec::new(),
            next_node_number: 1,
        };

        self.pools.add(context, record, scaling);
        context.dispatch.insert(key);
        Ok(CommandOutcome::Record(version))
    }

    /// Looks up a pool in the command's account for an update. Refuses if the pool is being deleted
    /// or the precondition fails.
    pub(super) fn pool_to_change(
        &self,
        context: &ApplyContext,
        id: &PoolId,
        condition: &Precondition,
    ) -> Result<&IndexedPool, Refusal> {
        self.accounts.find(context.account)?;
        let pool = self.pools.named(context.account, id).ok_or(RefusalCode::PoolNotFound)?;

        condition.check(pool.record.version)?;
        if pool.record.state == PoolState::Deleting {
            return Err(RefusalCode::PoolBeingDeleted.into());
        }
        Ok(pool)
    }

    pub(super) fn patch_pool(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        condition: &Precondition,
        patch: &PoolPatch,
    ) -> Reply {
        patch
            .packages
            .iter()
            .try_for_each(|packages| self.check_packages(context.account, packages))?;

        let supports_images = self.version() >= since::POOL_IMAGE_CHANGES;
        let pool = self.pool_to_change(context, id, condition)?;
        let is_empty = pool.nodes.is_empty() && pool.record.allocation == AllocationState::Steady;
        if !is_empty && !is_allowed_with_nodes(&pool.record.spec, patch) {
            return Err(Refusal::new(RefusalCode::OperationNotValidOnPool)
                .because(StoredMessage::PoolHasNodes.text(context.version)));
        }

        let mut spec = pool.record.spec.patched(patch)?;
        spec.task_slots_per_node = spec.task_slots_per_node.max(1);
        // Mark the image as servable: a patch only ever names an image that hosts can serve.
        spec.image_servable |= supports_images && patch.others.as_ref().is_some_and(names_image);
        if spec.others.has_identity() != pool.record.spec.others.has_identity() {
            spec.identity_opens_containers = new_identity_opens_containers(&spec, context.version);
        }
        let key = pool.record.key;
        let version = self.next_version(context);
        let rows = PoolRowChange::Spec { has_packages: patch.packages.is_some() };
        self.pools.change(context, key, rows, |pool| {
            pool.spec = Arc::new(spec);
            pool.version = version;
        });
        Ok(CommandOutcome::Record(version))
    }

    pub(super) fn resize_pool(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        condition: &Precondition,
        resize: ResizeRequest,
    ) -> Reply {
        if self.pool_to_change(context, id, condition)?.scaling.is_enabled() {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
                .because(StoredMessage::PoolAutoscales.text(context.version)));
        }

        self.begin_resize(context, id, condition, resize)
    }

    fn begin_resize(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        condition: &Precondition,
        ResizeRequest { dedicated, low_priority, timeout, option }: ResizeRequest,
    ) -> Reply {
        let pool = self.pool_to_change(context, id, condition)?;
        if pool.record.spec.follows_machines {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
                .because(StoredMessage::PoolFollowsMachines.text(context.version)));
        }

        let record = &pool.record;
        if record.allocation != AllocationState::Steady {
            return Err(RefusalCode::PoolBeingResized.into());
        }

        let dedicated = dedicated.unwrap_or(record.spec.target_dedicated);
        let low_priority = low_priority.unwrap_or(record.spec.target_low_priority);
        let key = record.key;

        let version = self.next_version(context);
        self.pools.change(context, key, PoolRowChange::Status, |pool| {
            pool.spec_mut().resize_timeout = timeout;
            pool.begin_resize(version, Targets { dedicated, low_priority }, option);
        });
        context.pools.insert(key);
        Ok(CommandOutcome::Record(version))
    }

    /// Removes nodes and lowers the target node counts to match, so that the nodes are not replaced
    /// (`pools-and-nodes.md` §6).
    pub(super) fn remove_nodes(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        condition: &Precondition,
        nodes: &[String],
        timeout: Span,
        option: DeallocationOption,
    ) -> Reply {
        let key = self.pool_to_change(context, id, condition)?.record.key;
        let find_node = |id: &String| {
            let node =
                self.node_by_id(key, id).ok_or_else(|| Refusal::new(RefusalCode::NodeNotFound))?;
            Ok((node.key, node.dedicated))
        };

        let leaving =
            nodes.iter().map(find_node).collect::<Result<BTreeMap<NodeKey, bool>, Refusal>>()?;

        let leaving_count = |is_dedicated| {
            leaving.values().filter(|dedicated| **dedicated == is_dedicated).count() as u32
        };
        let targets = self.pools.get(&key).map(|pool| {
            let dedicated = pool.record.spec.target_dedicated;
            let low_priority = pool.record.spec.target_low_priority;
            (
                dedicated.saturating_sub(leaving_count(true)),
                low_priority.saturating_sub(leaving_count(false)),
            )
        });
        let (dedicated, low_priority) = targets.unwrap_or_default();
        let resize = ResizeRequest {
            dedicated: Some(dedicated),
            low_priority: Some(low_priority),
            timeout,
            option,
        };

        let reply = self.begin_resize(context, id, condition, resize)?;
        for node in leaving.into_keys() {
            self.revoke_node(context, node, option)?;
        }
        Ok(reply)
    }

    pub(super) fn stop_resize(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        condition: &Precondition,
    ) -> Reply {
        let record = &self.pool_to_change(context, id, condition)?.record;
        match record.allocation {
            AllocationState::Steady => Err(RefusalCode::OperationInvalidForCurrentState.into()),
            AllocationState::Stopping => Ok(CommandOutcome::Record(record.version)),
            AllocationState::Resizing => {
                let key = record.key;
                let version = self.next_version(context);
                self.pools.change(context, key, PoolRowChange::Status, |pool| {
                    pool.allocation = AllocationState::Stopping;
                    pool.allocation_changed = version.modified;
                    pool.version = version;
                });

                self.start_pool_cursor(context, key, CursorOperation::PoolKeepNodes);
                Ok(CommandOutcome::Record(version))
            }
        }
    }

    pub(super) fn delete_pool(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        condition: &Precondition,
    ) -> Reply {
        let key = self.pool_to_change(context, id, condition)?.record.key;
        Ok(CommandOutcome::Record(self.start_deleting_pool(context, key)))
    }

    /// Begins to delete a pool; no-op if it does not exist or is already being deleted.
    pub(super) fn begin_pool_delete(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        id: &PoolId,
    ) {
        let pool = self.pool_by_id(account, id).filter(|pool| pool.state == PoolState::Active);
        if let Some(key) = pool.map(|pool| pool.key) {
            self.start_deleting_pool(context, key);
        }
    }

    fn start_deleting_pool(&mut self, context: &mut ApplyContext, key: PoolKey) -> RecordVersion {
        let version = self.next_version(context);
        self.pools.change(context, key, PoolRowChange::Status, |pool| {
            pool.state = PoolState::Deleting;
            pool.state_changed = version.modified;
            pool.begin_resize(version, Targets::default(), DeallocationOption::Requeue);
        });
        self.review_delayed_removals(context);
        self.start_pool_cursor(context, key, CursorOperation::PoolDelete);
        version
    }

    /// Ends the resize in progress when the allocator reports its end. No-op while nodes are still
    /// leaving.
    pub(super) fn finish_resize(
        &mut self,
        context: &mut ApplyContext,
        key: PoolKey,
        errors: &[ResizeError],
    ) -> Reply {
        let pool = self.pools.get(&key).ok_or_else(|| Refusal::new(RefusalCode::Fenced))?;
        let can_finish = pool.record.state == PoolState::Active
            && pool.record.allocation != AllocationState::Steady
            && pool.leaving == [0, 0];
        if !can_finish {
            return Err(RefusalCode::Fenced.into());
        }

        self.make_steady(context, key, errors.to_vec());
        Ok(CommandOutcome::Done)
    }

    fn make_steady(&mut self, context: &mut ApplyContext, key: PoolKey, errors: Vec<ResizeError>) {
        let now = context.now;
        self.pools.change(context, key, PoolRowChange::Status, |pool| {
            pool.allocation = AllocationState::Steady;
            pool.allocation_changed = now;
            pool.resize_errors = errors;
        });
    }

    /// Ends a resize that has reached its targets, and removes a deleted pool that has no nodes
    /// left.
    pub(super) fn settle_pool(&mut self, context: &mut ApplyContext, key: PoolKey) {
        let Some(pool) = self.pools.get(&key) else { return };
        if pool.record.state == PoolState::Deleting {
            if pool.nodes.is_empty() {
                self.remove_pool(context, key);
            }
            return;
        }

        let reached = |dedicated| pool.current(dedicated) == pool.target(dedicated);
        if pool.record.allocation == AllocationState::Resizing
            && pool.leaving == [0, 0]
            && reached(true)
            && reached(false)
        {
            self.make_steady(context, key, Vec::new());
        }
    }

    fn remove_pool(&mut self, context: &mut ApplyContext, key: PoolKey) {
        self.operations.drop_cursor(context, super::command::CursorKey::Pool(key));
        self.pools.remove(context, key);
    }
}

/// Pool properties that have no effect, and so may change even while the pool has nodes
/// (`pools-and-nodes.md` §4.2).
const INERT_PROPERTIES: [&str; 2] = ["targetNodeCommunicationMode", "resourceTags"];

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
        && patch
            .others
            .as_ref()
            .is_none_or(|properties| changes_only_inert_properties(spec.others.text(), properties))
}

/// Whether all property changes in `change` are allowed while the pool has nodes.
fn changes_only_inert_properties(old: &ExtraProperties, change: &ExtraProperties) -> bool {
    let old = old.members();
    // Removing a property that is not set changes nothing.
    let is_inert = |name: &String, value: &Value| {
        INERT_PROPERTIES.contains(&name.as_str()) || (value.is_null() && !old.contains_key(name))
    };
    change.members().iter().all(|(name, value)| is_inert(name, value))
}

fn names_image(change: &ExtraProperties) -> bool {
    change.get::<Value>("virtualMachineConfiguration").is_some()
}
