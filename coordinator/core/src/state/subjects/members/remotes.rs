//! The remotes that are known, and which workers belong to them.

use super::Members;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use lote_types::model::{
    AllocationId, HostCapacity, Machine, RemoteName, Resources, Timestamp, TokenId,
};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// How many of a remote's allocations are remembered as having run a task.
const USED_ALLOCATIONS_MAX: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteRecord {
    pub token: TokenId,
    pub added: Timestamp,
    /// The time limit of each allocation; `None` if there is none, or it is not known yet.
    pub time_limit_ms: Option<u64>,
    pub(in crate::state) newest_worker: Option<WorkerSize>,
    /// The latest allocations that have started a task, oldest first. They outlast their workers,
    /// because an allocation's end may be noticed minutes later.
    used_allocations: VecDeque<AllocationId>,
}

impl RemoteRecord {
    /// The resources of one worker; `None` until a worker has joined.
    pub fn size(&self) -> Option<Resources> {
        self.newest_worker.as_ref().map(|worker| worker.has)
    }

    /// The latest allocations that have started a task.
    pub fn used_allocations(&self) -> impl Iterator<Item = &AllocationId> {
        self.used_allocations.iter()
    }
}

/// What a worker offered when it joined. The remote's next workers are expected to offer the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerSize {
    pub has: Resources,
    pub gpu_type: Option<String>,
}

impl Members {
    pub fn remote(&self, name: &RemoteName) -> Option<&RemoteRecord> {
        self.remotes.get(name)
    }

    pub fn remotes(&self) -> impl ExactSizeIterator<Item = (&RemoteName, &RemoteRecord)> {
        self.remotes.iter()
    }

    pub fn remote_of(&self, peer: &str) -> Option<&RemoteName> {
        self.remote_of_worker.get(peer)
    }

    pub fn peers_of_remote(&self, name: &RemoteName) -> impl Iterator<Item = &String> {
        let workers = self.remote_of_worker.iter();
        workers.filter(move |(_, remote)| *remote == name).map(|(peer, _)| peer)
    }

    /// Adds a remote whose workers join with `token`, or replaces its token.
    pub fn store_remote(&mut self, context: &mut ApplyContext, name: &RemoteName, token: TokenId) {
        if let Some(earlier_token) = self.remote(name).map(|remote| remote.token) {
            self.delete_token(context, earlier_token);
        }

        let remote = self.remotes.entry(name.clone()).or_insert(RemoteRecord {
            token,
            added: context.now,
            time_limit_ms: None,
            newest_worker: None,
            used_allocations: VecDeque::new(),
        });
        remote.token = token;
        context.put(keys::remote(name), &*remote);
    }

    /// Removes a remote and its token. Its workers stay members.
    pub fn remove_remote(&mut self, context: &mut ApplyContext, name: &RemoteName) {
        if let Some(remote) = self.remotes.remove(name) {
            context.delete(keys::remote(name));
            self.delete_token(context, remote.token);
        }
    }

    pub fn assign_to_remote(&mut self, context: &mut ApplyContext, peer: &str, name: RemoteName) {
        context.put(keys::remote_member(peer), &name);
        self.remote_of_worker.insert(peer.to_owned(), name);
    }

    pub fn set_remote_time_limit(
        &mut self,
        context: &mut ApplyContext,
        name: &RemoteName,
        limit_ms: Option<u64>,
    ) {
        self.update_remote(context, name, |remote| remote.time_limit_ms = limit_ms);
    }

    /// Records the size of a remote's new worker.
    pub fn record_worker_size(
        &mut self,
        context: &mut ApplyContext,
        name: &RemoteName,
        capacity: &HostCapacity,
    ) {
        let Some(machine) = Machine::of(capacity) else { return };
        let size = WorkerSize { has: machine.has, gpu_type: capacity.gpu_type().map(Into::into) };
        self.update_remote(context, name, |remote| remote.newest_worker = Some(size));
    }

    pub fn forget_worker_size(&mut self, context: &mut ApplyContext, name: &RemoteName) {
        self.update_remote(context, name, |remote| remote.newest_worker = None);
    }

    /// Records that an allocation of the remote has started a task.
    pub fn record_allocation_use(
        &mut self,
        context: &mut ApplyContext,
        name: &RemoteName,
        allocation: AllocationId,
    ) {
        self.update_remote(context, name, |remote| {
            remote.used_allocations.retain(|used| *used != allocation);
            remote.used_allocations.push_back(allocation);
            if remote.used_allocations.len() > USED_ALLOCATIONS_MAX {
                remote.used_allocations.pop_front();
            }
        });
    }

    fn update_remote(
        &mut self,
        context: &mut ApplyContext,
        name: &RemoteName,
        change: impl FnOnce(&mut RemoteRecord),
    ) {
        let Some(remote) = self.remotes.get_mut(name) else { return };
        change(remote);
        context.put(keys::remote(name), &*remote);
    }
}
