//! Tests of remotes and temporary hosts, in a personal queue with the real allocator and
//! dispatcher. The queue has the pool `main`, the machine `desk` and the remote `uni`.

mod demand;
mod ending;
mod membership;
mod placement;
mod visibility;

use super::RemoteChange;
use crate::leader::due_commands;
use crate::scheduling::{Allocator, DispatchDecision, Dispatcher};
use crate::state::command::{FirstTasks, JobWithTasks, TaskAdd};
use crate::state::invariants::InvariantChecker;
use crate::state::pools::per_machine_pools::SLOTS_MAX;
use crate::state::testing::*;
use crate::state::{Action, CommandOutcome, ReplacementMode, TaskPlace, TokenClaim};
use lote_types::model::*;
use lote_types::protocol::host::{PROTOCOL, PROTOCOL_LABEL};
use lote_types::spec::{JobSpec, PoolSpec};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DESK: Resources = Resources { cores: 2, memory_mib: 8_192, gpus: 0 };
const GPU_NODE: Resources = Resources { cores: 4, memory_mib: 32_768, gpus: 1 };
const UNI_TOKEN: TokenClaim = TokenClaim { token: TokenId(1), secret_hash: [1; 32] };

fn uni() -> RemoteName {
    "uni".parse().unwrap()
}

fn cores(cores: u32) -> Resources {
    Resources { cores, ..Resources::default() }
}

fn admit(peer: &str, token: TokenClaim) -> Action {
    Action::MemberAdmit {
        token: Some(token),
        admission: Box::new(worker(peer)),
        replacing: ReplacementMode::AtOnce,
    }
}

fn machine(id: &str, has: Resources) -> HostCapacity {
    let mut capacity = capacity(has.cores);
    capacity.labels.push(Machine { id: id.to_owned(), has }.label());
    capacity.labels.push((PROTOCOL_LABEL.to_owned(), PROTOCOL.to_string()));
    capacity
}

/// A temporary [`GPU_NODE`], whose name is also the id of its allocation.
fn temporary_machine(name: &str, limit_ms: Option<u64>) -> HostCapacity {
    let mut capacity = machine(name, GPU_NODE);
    capacity.set_temporary(&TemporaryWorker {
        remaining: limit_ms.map(|limit_ms| RemainingTime::new(limit_ms, 0)),
        allocation: name.parse().ok(),
    });
    capacity
}

/// A job to submit.
struct Job {
    spec: JobSpec,
    tasks: Vec<TaskAdd>,
}

impl Job {
    /// A job with one task. `remotes` is written as for `--remote`, and may be empty.
    fn new(id: &str, remotes: &str, resources: Resources) -> Job {
        let spec = JobSpec {
            remotes: remotes.parse().ok().map(Box::new),
            request: Some(Box::new(TaskResources { resources, ..TaskResources::default() })),
            faults: FaultRules { outlives_lease: true, ..FaultRules::default() },
            ..job_spec(id, "main")
        };
        Job { spec, tasks: vec![task_add("0")] }
    }

    fn tasks(self, count: usize) -> Job {
        Job { tasks: (0..count).map(|number| task_add(&number.to_string())).collect(), ..self }
    }

    fn time_limit(mut self, minutes: i64) -> Job {
        for task in &mut self.tasks {
            task.max_wall_clock = Span::from_secs(minutes * 60);
        }
        self
    }

    fn request(&mut self) -> &mut TaskResources {
        self.spec.request.get_or_insert_default()
    }
}

struct Queue {
    w: World,
    pool: PoolKey,
    desk: HostKey,
    checker: InvariantChecker,
}

impl Queue {
    fn new() -> Queue {
        Queue::in_world(World::new())
    }

    fn in_world(mut w: World) -> Queue {
        let spec = PoolSpec { follows_machines: true, ..pool_spec("main", 0, SLOTS_MAX) };
        w.ok(Action::PoolAdd { spec: Box::new(spec) });
        w.ok(admit_worker("desk"));

        let pool = w.pool_key("main");
        let checker = InvariantChecker::every_step();
        let mut queue = Queue { w, pool, desk: HostKey::default(), checker };
        queue.desk = queue.connect("desk", machine("desk", DESK));

        let TokenClaim { token, secret_hash } = UNI_TOKEN;
        queue.change_uni(RemoteChange::Add { token, secret_hash });
        queue
    }

    fn change_uni(&mut self, change: RemoteChange) {
        self.w.ok(Action::RemoteChange { remote: uni(), change });
        self.settle();
    }

    /// Connects a member, whose name is also its peer id.
    fn connect(&mut self, name: &str, capacity: HostCapacity) -> HostKey {
        let outcome = self.w.ok(host_joined(name, name, 1, capacity));
        let CommandOutcome::HostJoined(host) = outcome else { panic!("{outcome:?}") };
        self.settle();
        host
    }

    fn start_allocation(&mut self, name: &str, limit_ms: Option<u64>) -> HostKey {
        self.w.ok(admit(name, UNI_TOKEN));
        self.connect(name, temporary_machine(name, limit_ms))
    }

    /// Starts a temporary worker that belongs to no remote.
    fn start_pod(&mut self, name: &str, limit_ms: Option<u64>) -> HostKey {
        self.w.ok(admit_worker(name));
        self.connect(name, temporary_machine(name, limit_ms))
    }

    /// Proposes what is due and what the allocator decides, and checks the resulting state.
    fn settle(&mut self) {
        loop {
            let due = due_commands::commands(self.w.now, &self.w.cluster);
            let allocations = Allocator::default().plan(self.w.now, &self.w.cluster);
            let mut actions: Vec<Action> = due.into_iter().map(|(_, action)| action).collect();
            actions.extend(allocations.iter().map(|allocation| allocation.action()));

            let mut has_changed = false;
            for action in actions {
                let reply = self.w.act(action);
                has_changed |= reply.is_ok();
                if let Ok(CommandOutcome::NodeGranted(node)) = reply {
                    self.w.ready(node);
                }
            }
            if !has_changed {
                break;
            }
        }

        self.checker.check(&self.w.cluster).unwrap();
        assert_eq!(self.w.reload().digest(), self.w.cluster.digest());
    }

    fn pass_ms(&mut self, ms: u64) {
        self.w.pass_ms(ms);
        // Any command advances the clock of the state, by which waits are explained.
        self.w.ok(Action::BackupTaken);
        self.settle();
    }

    /// Returns the job's first task.
    fn submit(&mut self, job: Job) -> TaskKey {
        let id = job.spec.id.clone();
        let tasks = FirstTasks::Few(job.tasks);
        let jobs = vec![JobWithTasks { spec: job.spec, after: Vec::new(), tasks }];
        self.w.ok(Action::JobsMake { jobs });
        self.w.task_named(id.as_str(), "0").key
    }

    /// The decisions of a dispatcher whose nodes each ask for `rounds` tasks per slot.
    fn plan(&self, rounds: u32) -> Vec<DispatchDecision> {
        let mut dispatcher = Dispatcher::new(self.pool);
        for node in self.w.cluster.nodes_of(self.pool, None) {
            dispatcher.on_ask(node.key, rounds * u32::from(node.slots));
        }
        dispatcher.plan(self.w.now, &self.w.cluster)
    }

    /// Starts the tasks that the dispatcher assigns.
    fn dispatch(&mut self) {
        for decision in self.plan(1) {
            let DispatchDecision::Assign { node, tasks } = decision else { panic!("{decision:?}") };
            let attempts = self.w.assign(node, &tasks);
            assert_eq!(attempts.len(), tasks.len(), "the state accepts what is planned");
            for attempt in attempts {
                self.w.report(node, attempt, true, None);
            }
        }
        self.settle();
    }

    fn end(&mut self, task: TaskKey, outcome: AttemptOutcome) {
        let record = self.w.record(task);
        let node = record.held_by().unwrap();
        let attempt = record.attempt_ref();
        self.w.end(node, attempt, outcome);
    }

    /// The host on which the task runs.
    fn host_of(&self, task: TaskKey) -> Option<HostKey> {
        let TaskPlace::Running { node } = self.w.record(task).place else { return None };
        Some(self.w.node(node).host)
    }

    fn why(&self, task: TaskKey) -> String {
        self.w.cluster.explain_task(task).unwrap().to_string()
    }
}
