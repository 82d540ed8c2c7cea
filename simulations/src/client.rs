//! Two API clients that follow the retry rules of the SDKs. After a temporary refusal or a timeout
//! a client repeats the request at another coordinator, after a pause that doubles. So an add may
//! be applied twice.
//!
//! One client creates the pool, the job and the tasks. The other counts tasks in a loop. The
//! answers that both receive are the history that the oracle checks.

use crate::coordinator::{Coordinator, Question};
use crate::oracle::{Oracle, TaskTally};
use crate::scenario::Scenario;
use crate::simulation::{Event, World};
use crate::work::{self, Step};
use crate::world::Source;
use lote_core::state::{Action, Outcome, RefusalCode, Reply};

const TIMEOUT_MS: u64 = 3_000;
/// The first pause before a retry, as in azure-core: 0.8 s. It doubles with each retry.
const PAUSE_MS: u64 = 800;
const PAUSE_MAX_MS: u64 = 10_000;

#[derive(Debug)]
pub enum Timer {
    /// Time to send the next request: from the client that counts tasks if `reads`, else from the
    /// client that adds them.
    Next {
        reads: bool,
    },
    /// A request reaches a coordinator.
    Request(u64),
    Answer(u64, Box<Answer>),
    Timeout(u64),
}

/// A coordinator's answer to a client.
#[derive(Debug, Clone)]
pub enum Answer {
    Reply(Reply),
    Count {
        tasks: u64,
        completed: u64,
    },
    /// 503: there is no leader, or no majority.
    Unavailable,
}

/// The state of one client, which has at most one open request.
#[derive(Debug, Default)]
struct Caller {
    /// The id of the request that is waiting for an answer.
    request: Option<u64>,
    coordinator: u32,
    tries: u32,
    /// The oracle's task counts when the request was sent.
    before: TaskTally,
}

pub struct Clients {
    /// The workload request being sent.
    step: Option<Step>,
    /// The index of `step` in the workload.
    at: usize,
    /// The workload requests after `step`.
    steps: Box<dyn Iterator<Item = Step>>,
    requests: u64,
    adds: Caller,
    reads: Caller,
    /// The number of tasks whose add was acknowledged.
    added: u64,
    done_at_ms: Option<u64>,
}

impl Clients {
    pub fn new(scenario: &Scenario) -> Clients {
        let adds = Caller::default();
        let reads = Caller::default();
        let mut steps = work::steps(scenario);
        let step = steps.next();
        let steps = Box::new(steps);
        Clients { step, at: 0, steps, requests: 0, adds, reads, added: 0, done_at_ms: None }
    }

    /// When the last task was acknowledged.
    pub fn done_at_ms(&self) -> Option<u64> {
        self.done_at_ms
    }

    fn caller(&mut self, reads: bool) -> &mut Caller {
        if reads { &mut self.reads } else { &mut self.adds }
    }

    /// Returns which client sent a pending request: `true` for the reading client, `false` for the
    /// adding one, `None` if it is not pending.
    fn asked_by(&self, request: u64) -> Option<bool> {
        [false, true].into_iter().find(|reads| {
            let caller = if *reads { &self.reads } else { &self.adds };
            caller.request == Some(request)
        })
    }

    pub fn on_timer(&mut self, world: &mut World, coordinators: &mut [Coordinator], timer: Timer) {
        match timer {
            Timer::Next { reads } => {
                self.requests += 1;
                let request = self.requests;
                let known = world.oracle.known();
                let any = world.chance.below(world.scenario.cluster.coordinators.into()) as u32;

                let caller = self.caller(reads);
                if reads {
                    // Pick any coordinator, as a load balancer would: answers must be consistent
                    // across coordinators.
                    caller.coordinator = any;
                }
                caller.request = Some(request);
                caller.before = known;

                let way_ms = world.scenario.cluster.delay_ms.draw(&mut world.chance);
                world.in_ms(way_ms, Event::Client(Timer::Request(request)));
                world.in_ms(TIMEOUT_MS, Event::Client(Timer::Timeout(request)));
            }
            Timer::Request(request) => {
                let Some(reads) = self.asked_by(request) else { return };
                let question = match &self.step {
                    _ if reads => Question::Count,
                    Some(step) => {
                        if let Action::TasksAdd { tasks, .. } = &step.action {
                            for task in tasks.iter().filter(|task| !task.ties.is_empty()) {
                                let number = task.spec.id.number().unwrap_or_default();
                                world.oracle.depends(number, task.ties.depends_on.clone());
                            }
                        }
                        Question::Change(step.account, step.action.clone())
                    }
                    None => return,
                };

                let at = self.caller(reads).coordinator as usize % coordinators.len();
                if let Some(coordinator) = coordinators.get_mut(at).filter(|one| !one.is_still()) {
                    coordinator.ask(world, request, question);
                }
            }
            Timer::Answer(request, answer) => {
                let Some(reads) = self.asked_by(request) else { return };
                world.note(Source::Client, "answer", &request.to_le_bytes(), || {
                    format!("{answer:?}")
                });

                match *answer {
                    Answer::Unavailable => self.try_again(world, reads),
                    Answer::Reply(reply) => self.added(world, &reply),
                    Answer::Count { tasks, completed } => {
                        world.counts.reads += 1;
                        let before = self.reads.before;
                        world.oracle.read(
                            world.queue.now_ms(),
                            before,
                            TaskTally { tasks, completed },
                        );

                        let wait_ms = world.scenario.cluster.read_every_ms;
                        self.go_on(world, true, wait_ms);
                    }
                }
            }
            Timer::Timeout(request) => {
                if let Some(reads) = self.asked_by(request) {
                    world.note(Source::Client, "timeout", &request.to_le_bytes(), String::new);
                    self.try_again(world, reads);
                }
            }
        }
    }

    fn go_on(&mut self, world: &mut World, reads: bool, wait_ms: u64) {
        let caller = self.caller(reads);
        (caller.request, caller.tries) = (None, 0);
        world.in_ms(wait_ms, Event::Client(Timer::Next { reads }));
    }

    fn try_again(&mut self, world: &mut World, reads: bool) {
        let caller = self.caller(reads);
        caller.request = None;
        caller.coordinator += 1;
        let pause_ms = (PAUSE_MS << caller.tries.min(8)).min(PAUSE_MAX_MS);
        caller.tries += 1;
        world.in_ms(pause_ms, Event::Client(Timer::Next { reads }));
    }

    /// Handles the reply to a change: moves to the next step if the whole change succeeded, else
    /// retries.
    fn added(&mut self, world: &mut World, reply: &Reply) {
        let there = |code: RefusalCode| {
            matches!(
                code,
                RefusalCode::PoolExists | RefusalCode::JobExists | RefusalCode::TaskExists
            )
        };

        let is_done = match reply {
            Ok(Outcome::TasksAdded(added)) => {
                let good = |result: &Result<_, lote_core::state::Refusal>| match result {
                    Ok(_) => true,
                    Err(refusal) => there(refusal.code),
                };
                let is_done = added.iter().all(|(_, result)| good(result));
                if is_done {
                    self.added += added.len() as u64;
                    world.oracle.added(added.iter().map(|(id, _)| id.clone()), self.added);
                }
                is_done
            }
            Ok(_) => true,
            Err(refusal) => there(refusal.code),
        };

        if !is_done {
            return self.try_again(world, false);
        }

        self.at += 1;
        self.step = self.steps.next();
        if let Some(next) = &self.step {
            let wait_ms = next.from_ms.saturating_sub(world.now_ms()).max(1);
            return self.go_on(world, false, wait_ms);
        }

        self.adds.request = None;
        self.done_at_ms = Some(world.now_ms());
    }

    /// Reports a violation unless all steps were sent and acknowledged.
    pub fn check(&self, oracle: &mut Oracle, now_ms: u64) {
        if self.done_at_ms.is_none() {
            oracle.violated(
                now_ms,
                "everything_finishes",
                format!("the client is at step {}", self.at),
            );
        }
    }
}
