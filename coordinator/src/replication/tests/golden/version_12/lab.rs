//! Gives each part of the history its own pool, machines and people, so that the parts do not
//! affect each other.

use lote_core::state::per_machine_pools::SLOTS_MAX;
use lote_core::state::testing::*;
use lote_core::state::{Action, Precondition};
use lote_types::model::*;
use lote_types::protocol::host::PROTOCOL_LABEL;
use lote_types::spec::folder_snapshot::MOUNTS_LABEL;
use lote_types::spec::{JobPatch, JobSpec, PoolRulesPatch, PoolSpec};

pub const MACHINE: Resources = Resources { cores: 4, memory_mib: 8_192, gpus: 2 };
const WORKER_PROTOCOL: u32 = 12;

pub struct Lab {
    pool: String,
}

impl Lab {
    /// Adds a pool of `N` machines, and returns it with its nodes.
    pub fn new<const N: usize>(w: &mut World, name: &str) -> (Lab, [NodeKey; N]) {
        let pool = format!("{name}-{}", w.cluster.version());
        let hosts: [HostKey; N] =
            std::array::from_fn(|number| w.host(&format!("{pool}-{number}"), MACHINE.cores));
        let spec = PoolSpec { follows_machines: true, ..pool_spec(&pool, 0, SLOTS_MAX) };
        w.ok(Action::PoolAdd { spec: Box::new(spec) });

        let nodes = hosts.map(|host| {
            rejoin(w, host, MACHINE);
            let node = w.grant(w.pool_key(&pool), host, true);
            w.ready(node);
            node
        });
        (Lab { pool }, nodes)
    }

    /// The id of the job `name`, which is also the name of its owner.
    pub fn job(&self, name: &str) -> String {
        format!("{}-{name}", self.pool)
    }

    /// A job as Lote's own commands submit it.
    pub fn spec(&self, name: &str, demand: TaskResources) -> JobSpec {
        self.spec_of(name, name, demand)
    }

    /// A job that has the same owner as the job `owner`.
    pub fn spec_of(&self, owner: &str, name: &str, demand: TaskResources) -> JobSpec {
        let mut spec = job_spec(&self.job(name), &self.pool);
        spec.set_owner(Some(&Owner { name: self.job(owner), later_id: None }));
        spec.faults.tries_other_hosts = true;
        spec.request = Some(Box::new(demand));
        spec
    }

    /// Adds the job `name` with the task `t`.
    pub fn task(&self, w: &mut World, name: &str, demand: TaskResources) -> TaskKey {
        submit(w, self.spec(name, demand))
    }

    pub fn patch(&self, w: &mut World, name: &str, patch: JobPatch) {
        let job = job_id(&self.job(name));
        w.ok(Action::JobPatch { job, condition: Precondition::default(), patch: Box::new(patch) });
    }

    /// Changes the pool's rules, and returns all of them.
    pub fn set_rules(&self, w: &mut World, patch: PoolRulesPatch) -> PoolRules {
        w.ok(Action::PoolRulesSet { pool: pool_id(&self.pool), patch: Box::new(patch) });
        w.pool_record(&self.pool).spec.rules.clone()
    }
}

/// Adds a job with the task `t`.
pub fn submit(w: &mut World, spec: JobSpec) -> TaskKey {
    let id = spec.id.clone();
    w.job_with(spec);
    w.task(id.as_str(), "t")
}

/// Joins a host again, as an upgraded worker on a machine with these resources.
pub fn rejoin(w: &mut World, host: HostKey, has: Resources) {
    let host = w.cluster.host(host).unwrap().clone();
    let mut capacity = capacity(has.cores);
    capacity.labels.push(Machine { id: host.name.clone(), has }.label());
    capacity.labels.push((PROTOCOL_LABEL.to_owned(), WORKER_PROTOCOL.to_string()));
    capacity.labels.push((MOUNTS_LABEL.to_owned(), String::new()));
    w.ok(host_joined(&host.peer, &host.name, host.boot.0, capacity));
}

pub fn cores(cores: u32) -> TaskResources {
    TaskResources {
        resources: Resources { cores, ..Resources::default() },
        ..TaskResources::default()
    }
}

pub fn preemptible(count: u32) -> TaskResources {
    TaskResources { is_preemptible: true, ..cores(count) }
}

/// The line of the first failure group of the task's job.
pub fn failure_line(w: &World, task: TaskKey) -> Option<&str> {
    w.cluster.failure_groups(w.record(task).job).next().map(|(_, group, _)| group.line.as_str())
}
