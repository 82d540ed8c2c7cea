//! Gives each part of the history its own pool, machines and users, so that the parts do not affect
//! each other.

use lote_core::state::per_machine_pools::SLOTS_MAX;
use lote_core::state::testing::*;
use lote_core::state::{Action, CommandOutcome};
use lote_types::model::*;
use lote_types::protocol::host::PROTOCOL_LABEL;
use lote_types::spec::{JobSpec, PoolRulesPatch, PoolSpec};

pub const MACHINE: Resources = Resources { cores: 4, memory_mib: 8_192, gpus: 2 };
const WORKER_PROTOCOL: u32 = 13;

pub struct Lab {
    pool: String,
}

impl Lab {
    /// Adds a pool of `N` machines, and returns it with its nodes.
    pub fn new<const N: usize>(w: &mut World, name: &str) -> (Lab, [NodeKey; N]) {
        let lab = Lab { pool: format!("{name}-{}", w.cluster.version()) };
        let spec = PoolSpec { follows_machines: true, ..pool_spec(&lab.pool, 0, SLOTS_MAX) };
        w.ok(Action::PoolAdd { spec: Box::new(spec) });

        let nodes = std::array::from_fn(|number| {
            let name = format!("{}-{number}", lab.pool);
            w.ok(admit_worker(&name));
            let host = connect(w, &name, machine(&name));
            lab.add_node(w, host)
        });
        (lab, nodes)
    }

    pub fn add_node(&self, w: &mut World, host: HostKey) -> NodeKey {
        let pool = w.pool_key(&self.pool);
        if w.cluster.needs_per_machine_resize(pool) {
            w.ok(Action::PoolMachines { pool });
        }

        let node = w.grant(pool, host, true);
        w.ready(node);
        node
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

    pub fn set_rules(&self, w: &mut World, patch: PoolRulesPatch) {
        w.ok(Action::PoolRulesSet { pool: pool_id(&self.pool), patch: Box::new(patch) });
    }
}

/// Adds a job with the task `t`.
pub fn submit(w: &mut World, spec: JobSpec) -> TaskKey {
    let id = spec.id.clone();
    w.job_with(spec);
    w.task(id.as_str(), "t")
}

/// What a worker reports about its [`MACHINE`].
pub fn machine(name: &str) -> HostCapacity {
    let mut capacity = capacity(MACHINE.cores);
    capacity.labels.push(Machine { id: name.to_owned(), has: MACHINE }.label());
    capacity.labels.push((PROTOCOL_LABEL.to_owned(), WORKER_PROTOCOL.to_string()));
    capacity
}

/// Connects a member, whose name is also its peer id.
pub fn connect(w: &mut World, name: &str, capacity: HostCapacity) -> HostKey {
    let outcome = w.ok(host_joined(name, name, 1, capacity));
    let CommandOutcome::HostJoined(host) = outcome else { panic!("{outcome:?}") };
    host
}

pub fn cores(cores: u32) -> TaskResources {
    TaskResources {
        resources: Resources { cores, ..Resources::default() },
        ..TaskResources::default()
    }
}
