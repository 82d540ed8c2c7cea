//! A simulated host: a machine with a disk, a keeper that owns the processes, and a worker that can
//! crash separately.
//!
//! ```text
//!   crash    machine off: processes, keeper and worker gone, another boot id; of unsynced files only some are left
//!   shutdown the keeper ends all processes, with or without a worker to report that; then the machine is off
//!   kill     worker gone and started again; the keeper and its processes keep running, the boot id stays
//!   pause    worker stands still; the keeper does not, and ends everything at the deadline
//!   freeze   the whole machine stands still; its clock is right again when it resumes
//! ```

pub mod keeper;
pub mod process;
mod worker;

use crate::sabotage::Sabotage;
use crate::simulation::{Event, Packet, World};
use crate::work::job_named;
use crate::world::{Machine, SessionId, Side, Source};
use keeper::{Exit, Keeper};
use lote_keeper::wire::Cause;
use lote_types::model::{AttemptRef, NodeKey};
use lote_types::protocol::host::{NodeGrant, Part};
use lote_worker::node::machine::Note;
use std::collections::BTreeMap;
use worker::Worker;

#[derive(Debug)]
pub enum Timer {
    PowerOn,
    /// A shutdown is complete.
    PowerOff {
        boot: u64,
        outage_ms: u64,
    },
    WorkerStarts,
    /// A paused worker resumes.
    WorkerResumes {
        worker: u64,
    },
    /// A frozen machine resumes.
    Thaws,
    Keeper {
        boot: u64,
        timer: keeper::Timer,
    },
    Worker {
        worker: u64,
        timer: worker::Timer,
    },
}

impl Timer {
    /// Returns the timer event that delivers a piece of a large file to `worker`.
    pub fn piece(worker: u64, token: u64) -> Timer {
        Timer::Worker { worker, timer: worker::Timer::Piece(token) }
    }
}

/// A node's grant and journal records, which survive a restart of the worker.
#[derive(Debug, Clone)]
struct SavedNodeState {
    grant: NodeGrant,
    notes: Vec<Note>,
}

#[derive(Debug, Default)]
struct Disk {
    nodes: BTreeMap<NodeKey, SavedNodeState>,
    /// Process exits that the keeper saved to disk.
    exits: Vec<Exit>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PauseState {
    No,
    Worker,
    Machine,
}

pub struct Host {
    number: u32,
    boot: u64,
    /// The simulation time at which the machine booted.
    booted_at_ms: u64,
    /// The clock's drift in parts per million; positive if it runs fast.
    clock_error_ppm: i64,
    disk: Disk,
    keeper: Option<Keeper<worker::Context>>,
    worker: Option<Box<Worker>>,
    /// The number of the latest worker process; events for earlier processes are ignored.
    workers: u64,
    still: PauseState,
    /// Events held back until the paused worker or frozen machine resumes.
    held: Vec<Event>,
}

impl Host {
    pub fn new(number: u32, world: &mut World) -> Host {
        let error = u64::from(world.scenario.cluster.clock_error_ppm);
        let host = Host {
            number,
            boot: 0,
            booted_at_ms: 0,
            clock_error_ppm: world.chance.between(0, 2 * error) as i64 - error as i64,
            disk: Disk::default(),
            keeper: None,
            worker: None,
            workers: 0,
            still: PauseState::No,
            held: Vec::new(),
        };

        let wait_ms = world.chance.between(0, 1_000);
        world.in_ms(wait_ms, Event::Host { host: number, timer: Timer::PowerOn });
        host
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    fn serves(&self, world: &mut World, serves: bool) {
        world.serves(Machine::Host(self.number), serves);
    }

    /// Whether the worker is paused or the machine frozen, so that incoming events must wait.
    pub fn is_still(&self) -> bool {
        self.still != PauseState::No
    }

    pub fn hold(&mut self, event: Event) {
        self.held.push(event);
    }

    /// Returns the boot clock: milliseconds since the machine booted, including drift.
    fn clock_ms(&self, world: &World) -> u64 {
        let passed_ms = (world.now_ms() - self.booted_at_ms) as i64;
        (passed_ms + passed_ms * self.clock_error_ppm / 1_000_000) as u64
    }

    /// Sets a timer for when the boot clock shows `clock_ms`.
    fn at_clock(&self, world: &mut World, clock_ms: u64, timer: Timer) {
        let speed = 1_000_000_u64.saturating_add_signed(self.clock_error_ppm);
        // The product saturates only beyond five hundred years, where the exact time does not
        // matter.
        let passed_ms = clock_ms.saturating_mul(1_000_000).div_ceil(speed);
        let at_ms = self.booted_at_ms.saturating_add(passed_ms);
        world.queue.at(at_ms, Event::Host { host: self.number, timer });
    }

    fn note(&self, world: &mut World, kind: &'static str) {
        world.note(Source::Host(self.number), kind, &self.boot.to_le_bytes(), String::new);
    }

    pub fn on_timer(&mut self, world: &mut World, timer: Timer) {
        let is_held = match (&timer, self.still) {
            (Timer::Worker { worker, .. }, PauseState::Worker | PauseState::Machine) => {
                *worker == self.workers
            }
            (Timer::Keeper { boot, .. }, PauseState::Machine) => *boot == self.boot,
            (Timer::WorkerStarts, PauseState::Machine) => true,
            _ => false,
        };

        if is_held {
            return self.hold(Event::Host { host: self.number, timer });
        }

        match timer {
            Timer::PowerOn if self.keeper.is_none() => self.power_on(world),
            Timer::PowerOff { boot, outage_ms } if boot == self.boot => {
                self.crash(world, Some(outage_ms))
            }
            Timer::WorkerStarts if self.keeper.is_some() && self.worker.is_none() => {
                self.start_worker(world)
            }
            Timer::WorkerResumes { worker }
                if worker == self.workers && self.still == PauseState::Worker =>
            {
                self.note(world, "worker-resumes");
                self.move_again(world);
            }
            Timer::Thaws if self.still == PauseState::Machine => self.thaw(world),
            Timer::Keeper { boot, timer } if boot == self.boot => {
                let clock_ms = self.clock_ms(world);
                if let Some(keeper) = &mut self.keeper {
                    if timer == keeper::Timer::Deadline
                        && world.is_sabotaged(Sabotage::IgnoreDeadline)
                    {
                        return;
                    }

                    let effects = keeper.tick(clock_ms, timer);
                    self.keeper_effects(world, effects);
                }
            }
            Timer::Worker { worker, timer } if worker == self.workers => {
                self.with_worker(world, |worker, bench| worker.on_timer(bench, timer));
            }
            _ => {}
        }
    }

    // ---- the machine ----

    fn power_on(&mut self, world: &mut World) {
        self.boot = world.chance.number();
        self.booted_at_ms = world.now_ms();
        self.note(world, "power-on");
        self.keeper = Some(Keeper::new(std::mem::take(&mut self.disk.exits)));
        self.start_worker(world);
    }

    /// Simulates a power failure; it is permanent if `outage_ms` is `None`.
    pub fn crash(&mut self, world: &mut World, outage_ms: Option<u64>) {
        let Some(keeper) = self.keeper.take() else { return };
        world.counts.host_crashes += 1;
        self.serves(world, false);
        world.links.end(self.number);

        for attempt in keeper.attempts().collect::<Vec<_>>() {
            world.oracle.died(attempt, None);
            world.oracle.restarts.is_over(attempt);
        }

        self.disk.exits = keeper.power_loss(|| world.chance.coin());
        if let Some(session) = self.worker.take().and_then(|worker| worker.connection())
            && let Some((at_ms, notice)) =
                world.network.vanish(world.queue.now_ms(), session, Side::Host)
        {
            world.queue.at(at_ms, Event::Notice(notice));
        }

        self.workers += 1;
        self.still = PauseState::No;
        self.held.clear();

        if let Some(outage_ms) = outage_ms {
            world.in_ms(outage_ms, Event::Host { host: self.number, timer: Timer::PowerOn });
        }
    }

    /// Shuts the machine down in good order; it then stays off for `outage_ms`.
    pub fn shut_down(&mut self, world: &mut World, outage_ms: u64) {
        if self.is_still() {
            return;
        }

        let clock_ms = self.clock_ms(world);
        let Some(keeper) = &mut self.keeper else { return };
        keeper.attempts().for_each(|attempt| world.oracle.restarts.is_over(attempt));
        let effects = keeper.shut_down(clock_ms, worker::GRACE_MS);
        self.keeper_effects(world, effects);

        let takes_ms = world.chance.between(1, 2 * worker::GRACE_MS);
        if world.chance.coin() {
            self.kill_worker(world, takes_ms + outage_ms);
        } else {
            self.with_worker(world, Worker::shut_down);
        }

        let timer = Timer::PowerOff { boot: self.boot, outage_ms };
        world.in_ms(takes_ms, Event::Host { host: self.number, timer });
    }

    /// Freezes the whole machine for `outage_ms`.
    pub fn freeze(&mut self, world: &mut World, outage_ms: u64) {
        if self.keeper.is_none() || self.still == PauseState::Machine {
            return;
        }

        self.still = PauseState::Machine;
        self.serves(world, false);
        world.oracle.frozen(self.number);
        world.in_ms(outage_ms, Event::Host { host: self.number, timer: Timer::Thaws });
    }

    fn thaw(&mut self, world: &mut World) {
        self.note(world, "thaws");
        let clock_ms = self.clock_ms(world);
        self.still = PauseState::No;

        let ignore = world.is_sabotaged(Sabotage::IgnoreDeadline);
        let effects = self.keeper.as_mut().filter(|_| !ignore).map(|keeper| keeper.thaw(clock_ms));
        self.keeper_effects(world, effects.unwrap_or_default());

        let attempts: Vec<_> = self.keeper.iter().flat_map(Keeper::attempts).collect();
        for attempt in attempts {
            world.oracle.thawed(world.queue.now_ms(), attempt);
        }
        self.move_again(world);
    }

    fn move_again(&mut self, world: &mut World) {
        self.still = PauseState::No;
        self.serves(world, self.worker.is_some());
        for event in std::mem::take(&mut self.held) {
            world.in_ms(0, event);
        }
    }

    // ---- the worker process ----

    fn start_worker(&mut self, world: &mut World) {
        self.workers += 1;
        self.note(world, "worker-starts");
        self.worker = Some(Box::default());
        self.serves(world, true);
        self.with_worker(world, Worker::start);
    }

    /// Kills the worker process for `outage_ms`; the operating system closes its connection.
    pub fn kill_worker(&mut self, world: &mut World, outage_ms: u64) {
        if self.still == PauseState::Machine {
            return;
        }

        let Some(worker) = self.worker.take() else { return };
        self.serves(world, false);
        world.links.end(self.number);
        if let Some(session) = worker.connection() {
            world.close(session, Side::Host, true);
        }

        self.workers += 1;
        self.still = PauseState::No;
        self.held.clear();
        world
            .in_ms(outage_ms.max(1), Event::Host { host: self.number, timer: Timer::WorkerStarts });
    }

    pub fn pause_worker(&mut self, world: &mut World, outage_ms: u64) {
        if self.worker.is_none() || self.still != PauseState::No {
            return;
        }

        self.still = PauseState::Worker;
        self.serves(world, false);
        let timer = Timer::WorkerResumes { worker: self.workers };
        world.in_ms(outage_ms, Event::Host { host: self.number, timer });
    }

    /// Breaks the connection; the coordinator notices either at once or only by a timeout.
    pub fn disconnect(&mut self, world: &mut World) {
        if self.is_still() {
            return;
        }
        let Some(session) = self.worker.as_ref().and_then(|worker| worker.connection()) else {
            return;
        };

        if world.chance.coin() {
            world.close(session, Side::Host, true);
        } else if let Some((at_ms, notice)) =
            world.network.vanish(world.queue.now_ms(), session, Side::Host)
        {
            world.queue.at(at_ms, Event::Notice(notice));
        }

        self.session_over(world, session);
    }

    pub fn dialled(&mut self, world: &mut World, worker: u64, session: Option<SessionId>) {
        if worker != self.workers || self.worker.is_none() {
            // Close the new session: the worker process that dialled has died.
            if let Some(session) = session {
                world.close(session, Side::Host, true);
            }
            return;
        }

        self.with_worker(world, |worker, bench| worker.dialled(bench, session));
    }

    pub fn on_packet(&mut self, world: &mut World, session: SessionId, packet: Packet) {
        self.with_worker(world, |worker, bench| worker.on_packet(bench, session, packet));
    }

    pub fn session_over(&mut self, world: &mut World, session: SessionId) {
        self.with_worker(world, |worker, bench| worker.session_over(bench, session));
    }

    fn with_worker(
        &mut self,
        world: &mut World,
        act: impl FnOnce(&mut Worker, &mut WorkerEnvironment),
    ) {
        let Some(mut worker) = self.worker.take() else { return };
        act(&mut worker, &mut WorkerEnvironment { host: self, world });
        self.worker = Some(worker);
    }

    // ---- the keeper ----

    fn tell_worker(&self, world: &mut World, timer: worker::Timer) {
        let timer = Timer::Worker { worker: self.workers, timer };
        world.in_ms(0, Event::Host { host: self.number, timer });
    }

    fn keeper_effects(&mut self, world: &mut World, effects: keeper::Effects) {
        for effect in effects {
            match effect {
                keeper::Effect::At(clock_ms, timer) => {
                    let timer = Timer::Keeper { boot: self.boot, timer };
                    self.at_clock(world, clock_ms, timer);
                }
                keeper::Effect::Exited(exit) => {
                    world.counts.deadline_kills += u64::from(exit.cause == Cause::Deadline);
                    if exit.cause == Cause::Itself {
                        world.oracle.restarts.is_over(exit.attempt);
                    }
                    self.tell_worker(world, worker::Timer::Exited(exit));
                }
                keeper::Effect::Refused(attempt) => {
                    self.tell_worker(world, worker::Timer::Refused(attempt));
                }
                keeper::Effect::Born(attempt, slots) => {
                    world.counts.attempts += 1;
                    let there = u32::from(world.scenario.pool.slots_per_node)
                        * self.disk.nodes.len() as u32;
                    world.oracle.born(world.queue.now_ms(), self.number, attempt, slots, there);

                    let number = attempt.task.0.to_le_bytes();
                    world.note(Source::Host(self.number), "born", &number, || attempt.to_string());
                }
                keeper::Effect::Died(attempt, exit_code) => {
                    world.oracle.died(attempt, Some(exit_code));
                    let number = attempt.task.0.to_le_bytes();
                    world.note(Source::Host(self.number), "died", &number, || {
                        format!("{attempt} with {exit_code}")
                    });
                }
            }
        }
    }
}

/// Gives a simulated worker access to its host and to the rest of the simulation.
struct WorkerEnvironment<'a> {
    host: &'a mut Host,
    world: &'a mut World,
}

impl WorkerEnvironment<'_> {
    fn clock_ms(&self) -> u64 {
        self.host.clock_ms(self.world)
    }

    /// Sets a timer of this worker for a time on the boot clock.
    fn at(&mut self, clock_ms: u64, timer: worker::Timer) {
        let timer = Timer::Worker { worker: self.host.workers, timer };
        self.host.at_clock(self.world, clock_ms, timer);
    }

    fn in_ms(&mut self, delay_ms: u64, timer: worker::Timer) {
        self.at(self.clock_ms() + delay_ms, timer);
    }

    fn with_keeper(
        &mut self,
        act: impl FnOnce(&mut Keeper<worker::Context>, u64) -> keeper::Effects,
    ) {
        let clock_ms = self.clock_ms();
        let effects = self.host.keeper.as_mut().map(|keeper| act(keeper, clock_ms));
        self.host.keeper_effects(self.world, effects.unwrap_or_default());
    }

    fn spawn(&mut self, context: worker::Context) {
        let work = &context.work;
        let clock_ms = self.clock_ms();
        let attempt = work.launch.attempt;

        let job = job_named(&self.world.scenario, &work.job.job_id);
        let mut lifetime =
            process::Lifetime::of(self.world.random, job, attempt, work.launch.slots);

        match work.launch.part {
            Part::Whole => {}
            Part::Coordination { task, number, .. } => {
                if job.native && number > 0 {
                    self.world.oracle.whole_gangs.needs(AttemptRef { task, ..attempt }, attempt);
                }
                self.world.oracle.gangs.coordinates(AttemptRef { task, ..attempt }, attempt);
                self.world.oracle.gangs.holds_cores(attempt, work.launch.grant.resources.cores);
                lifetime = lifetime.without_end();
            }
            Part::Application if job.ranks > 0 => {
                self.world.oracle.gangs.gathered_in_parts(attempt, job.cores)
            }
            Part::Application => self.world.oracle.gangs.gathered(attempt, job.instances),
        }

        let rules = job.fault_rules();
        let outlives_lease = work.launch.spec.outlives_lease();
        let Some(keeper) = self.host.keeper.as_mut() else { return };
        let effects = keeper.spawn(clock_ms, attempt, context, lifetime);
        if outlives_lease {
            keeper.spare(attempt);
        }

        if matches!(effects.first(), Some(keeper::Effect::Born(..))) {
            let now_ms = self.world.queue.now_ms();
            let silence_ms = self.world.scenario.silence_ms();
            let oracle = &mut self.world.oracle;
            if let Err((invariant, what)) =
                oracle.restarts.born(now_ms, (self.host.number, attempt), rules, silence_ms)
            {
                oracle.violated(now_ms, invariant, what);
            }
        }

        self.host.keeper_effects(self.world, effects);
    }

    fn set_deadline(&mut self, at_ms: u64) {
        let now_ms = self.world.queue.now_ms();
        let silence_ms = self.world.scenario.silence_ms();
        self.world.oracle.restarts.renewed(now_ms, self.host.number, silence_ms);
        self.with_keeper(|keeper, _| keeper.set_deadline(at_ms));
    }
}
