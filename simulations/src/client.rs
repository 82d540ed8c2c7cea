//! Two API clients that follow the retry rules of the SDKs. After a temporary refusal or a timeout
//! a client repeats the request at another coordinator, after a pause that doubles. So an add may
//! be applied twice.
//!
//! One client creates the pool, the job and the tasks. The other counts tasks in a loop. The
//! answers that both receive are the history that the oracle checks.

use crate::coordinator::{ClientQuery, SimulatedCoordinator};
use crate::oracle::{Oracle, TaskTally};
use crate::scenario::Scenario;
use crate::simulation::{SimulationEvent, World};
use crate::workload::{self, WorkloadRequest};
use crate::world::TraceSource;
use lote_core::state::{Action, CommandOutcome, RefusalCode, Reply};

const TIMEOUT_MS: u64 = 3_000;
/// The first pause before a retry, as in azure-core: 0.8 s. It doubles with each retry.
const PAUSE_MS: u64 = 800;
const PAUSE_MAX_MS: u64 = 10_000;

#[derive(Debug)]
pub enum ClientTimer {
    /// Time to send the next request: from the client that counts tasks if `reads`, else from the
    /// client that adds them.
    Next {
        reads: bool,
    },
    /// A request reaches a coordinator.
    Request(u64),
    Answer(u64, Box<ClientResponse>),
    Timeout(u64),
}

/// A coordinator's answer to a client.
#[derive(Debug, Clone)]
pub enum ClientResponse {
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
struct ClientState {
    /// The id of the request that is waiting for an answer.
    request: Option<u64>,
    coordinator: u32,
    tries: u32,
    /// The oracle's task counts when the request was sent.
    counts_at_send: TaskTally,
}

pub struct SimulatedClients {
    /// The workload request being sent.
    step: Option<WorkloadRequest>,
    /// The index of `step` in the workload.
    step_index: usize,
    /// The workload requests after `step`.
    steps: Box<dyn Iterator<Item = WorkloadRequest>>,
    requests: u64,
    writer: ClientState,
    reader: ClientState,
    /// The number of tasks whose add was acknowledged.
    added: u64,
    done_at_ms: Option<u64>,
}

impl SimulatedClients {
    pub fn new(scenario: &Scenario) -> SimulatedClients {
        let writer = ClientState::default();
        let reader = ClientState::default();
        let mut steps = workload::requests(scenario);
        let step = steps.next();
        let steps = Box::new(steps);
        SimulatedClients {
            step,
            step_index: 0,
            steps,
            requests: 0,
            writer,
            reader,
            added: 0,
            done_at_ms: None,
        }
    }

    /// When the last task was acknowledged.
    pub fn done_at_ms(&self) -> Option<u64> {
        self.done_at_ms
    }

    fn client_mut(&mut self, is_reader: bool) -> &mut ClientState {
        if is_reader { &mut self.reader } else { &mut self.writer }
    }

    /// Returns which client sent a pending request: `true` for the reading client, `false` for the
    /// adding one, `None` if it is not pending.
    fn find_sender(&self, request: u64) -> Option<bool> {
        [false, true].into_iter().find(|is_reader| {
            let client = if *is_reader { &self.reader } else { &self.writer };
            client.request == Some(request)
        })
    }

    pub fn on_timer(
        &mut self,
        world: &mut World,
        coordinators: &mut [SimulatedCoordinator],
        timer: ClientTimer,
    ) {
        match timer {
            ClientTimer::Next { reads: is_reader } => {
                self.requests += 1;
                let request = self.requests;
                let known = world.oracle.known();
                let random_coordinator = world.any_coordinator();

                let client = self.client_mut(is_reader);
                if is_reader {
                    // Pick any coordinator, as a load balancer would: answers must be consistent
                    // across coordinators.
                    client.coordinator = random_coordinator;
                }
                client.request = Some(request);
                client.counts_at_send = known;

                let delay_ms = world.scenario.cluster.delay_ms.draw(&mut world.chance);
                world.schedule_in(delay_ms, SimulationEvent::Client(ClientTimer::Request(request)));
                world.schedule_in(
                    TIMEOUT_MS,
                    SimulationEvent::Client(ClientTimer::Timeout(request)),
                );
            }
            ClientTimer::Request(request) => {
                let Some(is_reader) = self.find_sender(request) else { return };
                let query = match &self.step {
                    _ if is_reader => ClientQuery::Count,
                    Some(step) => {
                        if let Action::TasksAdd { tasks, .. } = &step.action {
                            for task in tasks.iter().filter(|task| !task.ties.is_empty()) {
                                let number = task.spec.id.number().unwrap_or_default();
                                world.oracle.depends(number, task.ties.depends_on.clone());
                            }
                        }
                        ClientQuery::Change(step.account, step.action.clone())
                    }
                    None => return,
                };

                let index = self.client_mut(is_reader).coordinator as usize % coordinators.len();
                if let Some(coordinator) =
                    coordinators.get_mut(index).filter(|one| !one.is_paused())
                {
                    coordinator.on_client_request(world, request, query);
                }
            }
            ClientTimer::Answer(request, answer) => {
                let Some(is_reader) = self.find_sender(request) else { return };
                world.note(TraceSource::Client, "answer", &request.to_le_bytes(), || {
                    format!("{answer:?}")
                });

                match *answer {
                    ClientResponse::Unavailable => self.retry(world, is_reader),
                    ClientResponse::Reply(reply) => self.on_change_reply(world, &reply),
                    ClientResponse::Count { tasks, completed } => {
                        world.counts.reads += 1;
                        let counts_at_send = self.reader.counts_at_send;
                        world.oracle.read(
                            world.queue.now_ms(),
                            counts_at_send,
                            TaskTally { tasks, completed },
                        );

                        let wait_ms = world.scenario.cluster.read_every_ms;
                        self.schedule_next(world, true, wait_ms);
                    }
                }
            }
            ClientTimer::Timeout(request) => {
                if let Some(is_reader) = self.find_sender(request) {
                    world.note(TraceSource::Client, "timeout", &request.to_le_bytes(), String::new);
                    self.retry(world, is_reader);
                }
            }
        }
    }

    fn schedule_next(&mut self, world: &mut World, is_reader: bool, wait_ms: u64) {
        let client = self.client_mut(is_reader);
        (client.request, client.tries) = (None, 0);
        world.schedule_in(wait_ms, SimulationEvent::Client(ClientTimer::Next { reads: is_reader }));
    }

    fn retry(&mut self, world: &mut World, is_reader: bool) {
        let client = self.client_mut(is_reader);
        client.request = None;
        client.coordinator += 1;
        let pause_ms = (PAUSE_MS << client.tries.min(8)).min(PAUSE_MAX_MS);
        client.tries += 1;
        world
            .schedule_in(pause_ms, SimulationEvent::Client(ClientTimer::Next { reads: is_reader }));
    }

    /// Handles the reply to a change: moves to the next step if the whole change succeeded, else
    /// retries.
    fn on_change_reply(&mut self, world: &mut World, reply: &Reply) {
        let already_exists = |code: RefusalCode| {
            matches!(
                code,
                RefusalCode::PoolExists | RefusalCode::JobExists | RefusalCode::TaskExists
            )
        };

        let is_done = match reply {
            Ok(CommandOutcome::TasksAdded(added)) => {
                let is_accepted = |result: &Result<_, lote_core::state::Refusal>| match result {
                    Ok(_) => true,
                    Err(refusal) => already_exists(refusal.code),
                };
                let is_done = added.iter().all(|(_, result)| is_accepted(result));
                if is_done {
                    self.added += added.len() as u64;
                    world.oracle.added(added.iter().map(|(id, _)| id.clone()), self.added);
                }
                is_done
            }
            Ok(_) => true,
            Err(refusal) => already_exists(refusal.code),
        };

        if !is_done {
            return self.retry(world, false);
        }

        self.step_index += 1;
        self.step = self.steps.next();
        if let Some(next) = &self.step {
            let wait_ms = next.from_ms.saturating_sub(world.now_ms()).max(1);
            return self.schedule_next(world, false, wait_ms);
        }

        self.writer.request = None;
        self.done_at_ms = Some(world.now_ms());
    }

    /// Reports a violation unless all steps were sent and acknowledged.
    pub fn check(&self, oracle: &mut Oracle, now_ms: u64) {
        if self.done_at_ms.is_none() {
            oracle.violated(
                now_ms,
                "everything_finishes",
                format!(
                    "the client did not finish its workload; it stopped at step {}",
                    self.step_index
                ),
            );
        }
    }
}
