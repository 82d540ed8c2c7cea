//! Finds workers that get no node of a per-machine pool, because a lost worker of the same machine
//! still has one. That happens when a machine joins again with a new data folder.
//!
//! The lost worker may return with its tasks' files, so only an operator can give it up.

use crate::state::cluster::Cluster;
use crate::state::query::WaitReason;
use crate::state::records::{HostRecord, HostState};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{HostKey, Machine, PoolKey, is_gpu_type};
use std::collections::BTreeMap;
use std::fmt;

/// A worker that gets no tasks until a lost one is removed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockedWorker {
    pub host: HostKey,
    pub name: String,
    /// The lost worker, as `lote host` commands name it.
    pub lost: String,
}

impl fmt::Display for BlockedWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "worker {} will not be given tasks until an operator removes the lost worker on the \
             same machine (`lote host remove {}`)",
            self.name, self.lost
        )
    }
}

impl Cluster {
    /// The workers that would get a node of this pool if its lost workers were removed.
    pub fn blocked_workers(&self, pool: PoolKey) -> Vec<BlockedWorker> {
        if !self.is_per_machine_pool(pool) || self.nodes_failed(pool) == 0 {
            return Vec::new();
        }

        let machine_id = |host: &HostRecord| Some(Machine::of(&host.capacity)?.id);
        let chosen = self.hosts_for(pool).into_iter().filter_map(|host| self.host(host));
        let lost_by_machine: BTreeMap<String, &HostRecord> = chosen
            .filter(|host| host.state == HostState::Lost && self.member(&host.peer).is_some())
            .filter_map(|host| Some((machine_id(host)?, host)))
            .collect();

        let takes_nodes =
            |host: &&HostRecord| host.state == HostState::Joined && !self.is_draining(host.key);
        let blocked = self.hosts().filter(takes_nodes).filter_map(|host| {
            let lost = lost_by_machine.get(&machine_id(host)?)?;
            let lost = self.unique_member_name(&lost.peer);
            Some(BlockedWorker { host: host.key, name: host.name.clone(), lost })
        });
        blocked.collect()
    }

    /// A blocked worker that has what the job's pool lacks according to `reason`.
    pub(in crate::state) fn blocked_worker_for(
        &self,
        job: &IndexedJob,
        reason: &WaitReason,
    ) -> Option<BlockedWorker> {
        // Most tasks wait only for their turn, and need no search of the hosts.
        let lacks_hosts =
            matches!(reason, WaitReason::NoReadyNode { .. } | WaitReason::NoChosenHost);
        if !lacks_hosts && !reason.needs_a_change() {
            return None;
        }

        let pool = self.pool_by_id(job.record.account, &job.record.spec.pool)?;
        let choice = job.host_choice();

        let would_help = |host: &HostRecord| {
            choice.is_none_or(|choice| choice.admits(&host.name, &host.capacity))
                && remedies(host, reason)
        };
        let mut blocked = self.blocked_workers(pool.key).into_iter();
        blocked.find(|worker| self.host(worker.host).is_some_and(would_help))
    }
}

/// Whether a node on this host would supply what no node of the pool has.
pub(in crate::state) fn remedies(host: &HostRecord, reason: &WaitReason) -> bool {
    match reason {
        WaitReason::MachineTooSmall { needs, .. } => {
            Machine::of(&host.capacity).is_some_and(|machine| needs.fit_in(&machine.has))
        }
        WaitReason::NoGpuType { wanted } => {
            host.capacity.gpu_type().is_some_and(|name| is_gpu_type(name, wanted))
        }
        WaitReason::NoReadyNode { .. }
        | WaitReason::NoChosenHost
        | WaitReason::TooFewNodes { .. }
        | WaitReason::Ranks { is_too_large: true, .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::testing::*;
    use lote_types::model::{Resources, TaskResources};
    use lote_types::spec::PoolSpec;

    fn join(w: &mut World, name: &str, machine: &str, gpus: u32) -> HostKey {
        let host = w.host(name, 4);
        let has = Resources { cores: 4, memory_mib: 8_192, gpus };
        let mut capacity = capacity(4);
        capacity.labels.push(Machine { id: machine.to_owned(), has }.label());
        w.ok(host_joined(&format!("peer-{name}"), name, 1, capacity));
        host
    }

    #[test]
    fn a_job_that_needs_the_blocked_machine_names_the_lost_worker() {
        let mut w = World::new();
        let desk = join(&mut w, "desk", "desk", 0);
        let old = join(&mut w, "old", "gpu1", 1);
        let spec = PoolSpec { follows_machines: true, ..pool_spec("main", 0, 256) };
        w.ok(Action::PoolAdd { spec: Box::new(spec) });
        let pool = w.pool_key("main");
        for host in [desk, old] {
            let node = w.grant(pool, host, true);
            w.ready(node);
        }

        let new = join(&mut w, "new", "gpu1", 1);
        assert_eq!(w.cluster.blocked_workers(pool), [], "two live workers may share a machine");
        w.ok(Action::HostLost { host: old });

        let mut reason_with_gpus = |gpus: u32| {
            let job = format!("gpus-{gpus}");
            let resources = Resources { cores: 1, memory_mib: 0, gpus };
            w.asking_job(&job, "main", TaskResources { resources, ..TaskResources::default() });
            let task = w.task(&job, "t");
            w.cluster.explain_task(task).unwrap()
        };
        let fitting = reason_with_gpus(1);
        let too_large = reason_with_gpus(2);

        let lost = w.cluster.unique_member_name("peer-old");
        let blocked = BlockedWorker { host: new, name: "new".to_owned(), lost };
        assert_eq!(fitting, WaitReason::BlockedWorker(blocked));
        assert!(matches!(too_large, WaitReason::MachineTooSmall { .. }), "{too_large}");

        w.ok(Action::HostDrain { peer: "peer-old".to_owned(), forced: false });
        assert_eq!(w.cluster.blocked_workers(pool), []);
        assert!(w.cluster.hosts_for(pool).contains(&new));
    }
}
