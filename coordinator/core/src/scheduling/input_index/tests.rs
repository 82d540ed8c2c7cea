//! Drives a pool's scheduler as its actor does, with tasks whose inputs lie on chosen machines.

mod hints;
mod spread_downloads;
mod task_choice;

use super::HintChange;
use crate::leader::{LeaderTime, NextAction, PoolScheduler};
use crate::scheduling::DispatchDecision;
use crate::scheduling::locality::ContentHolders;
use crate::scheduling::locality_rank::InputFile;
use crate::state::Action;
use crate::state::pools::per_machine_pools::SLOTS_MAX;
use crate::state::testing::*;
use lote_types::content::ChunkId;
use lote_types::model::*;
use lote_types::spec::stored_job::StoredJob;
use lote_types::spec::{JobSpec, PoolSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

const FILE_BYTES: u64 = 16 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PoolKind {
    Machines,
    Slots,
}

const POOL_KINDS: [PoolKind; 2] = [PoolKind::Machines, PoolKind::Slots];

#[derive(Default)]
struct Holdings {
    peers_by_file: BTreeMap<ChunkId, Vec<String>>,
    slow_peers: Vec<String>,
}

impl ContentHolders for Holdings {
    fn is_empty(&self) -> bool {
        self.peers_by_file.is_empty()
    }

    fn of(&self, content: ChunkId) -> Vec<(String, u64)> {
        let peers = self.peers_by_file.get(&content).into_iter().flatten();
        peers.map(|peer| (peer.clone(), u64::MAX)).collect()
    }

    fn is_slow(&self, peer: &str) -> bool {
        self.slow_peers.iter().any(|slow| slow == peer)
    }
}

fn peer(machine: usize) -> String {
    format!("peer-m{machine}")
}

fn file(number: u64) -> InputFile {
    let mut content = [0; 32];
    content[..8].copy_from_slice(&number.to_le_bytes());
    InputFile { content: ChunkId(content), length: FILE_BYTES }
}

fn machine(cores: u32, gpus: u32) -> Resources {
    Resources { cores, memory_mib: 65_536, gpus }
}

/// A job as `--each lote:inputs/` makes it.
fn each_job(id: &str) -> JobSpec {
    let stored = StoredJob { each: Some("inputs/".to_owned()), ..StoredJob::default() };
    JobSpec { stored: Some(Box::new(stored)), ..job_spec(id, "p") }
}

/// A pool `p` with a node on each of the machines `m0`, `m1`, ….
struct Rig {
    w: World,
    scheduler: PoolScheduler,
    nodes: Vec<NodeKey>,
    holdings: Holdings,
    inputs: BTreeMap<TaskKey, Vec<InputFile>>,
    lookup_count: usize,
    /// The machine and the task of each assignment, in order.
    started: Vec<(usize, TaskKey)>,
    /// What each machine was last told.
    hints: Vec<Vec<TaskKey>>,
    hinted_files: BTreeMap<TaskKey, Arc<[InputFile]>>,
}

impl Rig {
    /// The workers are too old for hints, until they are upgraded.
    fn new(kind: PoolKind, machines: &[Resources]) -> Rig {
        let mut w = World::new();
        let mut hosts = Vec::new();
        for (number, size) in machines.iter().enumerate() {
            hosts.push(w.host(&format!("m{number}"), 4));
            w.machine(&format!("m{number}"), *size);
        }

        let spec = match kind {
            PoolKind::Machines => {
                PoolSpec { follows_machines: true, ..pool_spec("p", 0, SLOTS_MAX) }
            }
            PoolKind::Slots => pool_spec("p", machines.len() as u32, machines[0].cores as u16),
        };
        w.ok(Action::PoolAdd { spec: Box::new(spec) });
        let pool = w.pool_key("p");

        let mut scheduler = PoolScheduler::new(pool);
        let mut nodes = Vec::new();
        for host in hosts {
            let node = w.grant(pool, host, true);
            w.ready(node);
            scheduler.on_slot_request(node, w.node(node).slots.into());
            nodes.push(node);
        }

        Rig {
            w,
            scheduler,
            nodes,
            holdings: Holdings::default(),
            inputs: BTreeMap::new(),
            lookup_count: 0,
            started: Vec::new(),
            hints: vec![Vec::new(); machines.len()],
            hinted_files: BTreeMap::new(),
        }
    }

    /// Adds a job with a task for each of `holders`, which is the machine that has the task's file.
    fn submit(&mut self, spec: JobSpec, holders: &[Option<usize>]) -> Vec<TaskKey> {
        let id = spec.id.to_string();
        self.w.job_with(spec);
        let tasks = self.w.tasks(&id, holders.len());

        for (task, holder) in tasks.iter().zip(holders) {
            self.inputs.insert(*task, vec![file(task.0)]);
            if let Some(machine) = holder {
                self.holdings.peers_by_file.insert(file(task.0).content, vec![peer(*machine)]);
            }
        }
        tasks
    }

    /// Plans until nothing more is assigned.
    fn settle(&mut self) {
        while self.plan() > 0 {}
    }

    fn plan(&mut self) -> usize {
        let now = LeaderTime { time: self.w.now, ms: 0 };
        let mut action = self.scheduler.plan(now, &self.w.cluster, &self.holdings).unwrap();
        if let NextAction::LookUp(tasks) = &action {
            self.lookup_count += tasks.len();
            let files = |task: &TaskKey| self.inputs.get(task).cloned().unwrap_or_default();
            let found = tasks.iter().map(|task| (*task, files(task).into())).collect();
            action = self.scheduler.on_inputs_found(now, &self.w.cluster, &self.holdings, found);
        }
        let NextAction::Do { decisions, .. } = action else { panic!("{action:?}") };

        for HintChange { node, kept, added } in self.scheduler.take_hint_changes() {
            let machine = self.machine_of(node);
            assert!(kept.iter().all(|task| self.hints[machine].contains(task)));
            self.hints[machine] = kept;
            for hint in added {
                self.hints[machine].push(hint.task);
                self.hinted_files.insert(hint.task, hint.files);
            }
        }

        for decision in &decisions {
            let DispatchDecision::Assign { node, tasks } = decision else { panic!("{decision:?}") };
            let attempts = self.w.assign(*node, tasks);
            assert_eq!(attempts.len(), tasks.len());
            for attempt in attempts {
                self.started.push((self.machine_of(*node), attempt.task));
                self.w.report(*node, attempt, true, None);
            }
            self.scheduler.on_answer(decision);
        }
        decisions.len()
    }

    fn machine_of(&self, node: NodeKey) -> usize {
        self.nodes.iter().position(|known| *known == node).unwrap()
    }

    fn running_on(&self, machine: usize) -> Vec<TaskKey> {
        self.w.cluster.attempts_on(self.nodes[machine]).map(|run| run.attempt.task).collect()
    }

    /// Ends the machine's oldest task, and returns the task that starts in its place.
    fn finish_on(&mut self, machine: usize) -> Option<TaskKey> {
        let node = self.nodes[machine];
        let attempt = self.w.cluster.attempts_on(node).next().unwrap().attempt;
        self.w.pass_ms(300);
        self.w.exit(node, attempt, 0);
        self.scheduler.on_node_changed(node);

        let count_before = self.started.len();
        self.settle();
        self.started.get(count_before).map(|(_, task)| *task)
    }
}
