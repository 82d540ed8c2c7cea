//! A simulated host: a machine with a disk, a keeper that owns the processes, and a worker that can
//! crash separately.
//!
//! ```text
//!   crash    machine off: processes, keeper and worker gone, another boot id;
//!            of unsynced files only some are left
//!   shutdown the keeper ends all processes, with or without a worker to report that;
//!            then the machine is off
//!   kill     worker gone and started again; the keeper and its processes keep running,
//!            the boot id stays
//!   pause    worker stands still; the keeper does not, and ends everything at the deadline
//!   freeze   the whole machine stands still; its clock is right again when it resumes
//! ```

pub mod keeper;
pub mod process;
mod worker;

use crate::planted_bugs::Sabotage;
use crate::simulation::{Packet, SimulationEvent, World};
use crate::workload::find_job;
use crate::world::{MachineId, NetworkSessionId, Side, TraceSource};
use keeper::{KeeperExit, SimulatedKeeper};
use lote_keeper::protocol::wire::ExitCause;
use lote_types::model::{AttemptRef, BootId, NodeKey, Timestamp};
use lote_types::protocol::host::{AttemptRole, NodeGrant};
use lote_worker::node::state_machine::JournalRecord;
use std::collections::BTreeMap;
use worker::{ProcessContext, SimulatedWorker, StartRun};

pub(crate) use worker::Upload;

#[derive(Debug)]
pub enum HostTimer {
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
        timer: keeper::KeeperTimer,
    },
    Worker {
        worker: u64,
        timer: worker::WorkerTimer,
    },
}

impl HostTimer {
    /// Returns the timer event that delivers a piece of a large file to `worker`.
    pub fn piece(worker: u64, token: u64) -> HostTimer {
        HostTimer::Worker { worker, timer: worker::WorkerTimer::Piece(token) }
    }
}

/// A node's grant and journal records, which survive a restart of the worker.
#[derive(Debug, Clone)]
struct SavedNodeState {
    grant: NodeGrant,
    journal: Vec<JournalRecord>,
    /// The boot during which the grant arrived.
    boot: u64,
}

#[derive(Debug, Default)]
struct HostDisk {
    nodes: BTreeMap<NodeKey, SavedNodeState>,
    /// Process exits that the keeper saved to disk.
    exits: Vec<KeeperExit>,
    /// The simulation time until which the files of attempts cannot be read or written.
    broken_until_ms: u64,
    /// The mark of the worker's latest sync, and the boot in which it was saved.
    sync_mark: Option<(u64, Timestamp)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PauseState {
    No,
    Worker,
    Machine,
}

pub struct SimulatedHost {
    number: u32,
    boot: u64,
    /// The simulation time at which the machine booted.
    booted_at_ms: u64,
    /// The clock's drift in parts per million; positive if it runs fast.
    clock_error_ppm: i64,
    disk: HostDisk,
    keeper: Option<SimulatedKeeper<ProcessContext>>,
    worker: Option<Box<SimulatedWorker>>,
    /// The number of the latest worker process; events for earlier processes are ignored.
    worker_number: u64,
    pause_state: PauseState,
    /// Events held back until the paused worker or frozen machine resumes.
    held_events: Vec<SimulationEvent>,
}

impl SimulatedHost {
    pub fn new(number: u32, world: &mut World) -> SimulatedHost {
        let error = u64::from(world.scenario.cluster.clock_error_ppm);
        let host = SimulatedHost {
            number,
            boot: 0,
            booted_at_ms: 0,
            clock_error_ppm: world.chance.between(0, 2 * error) as i64 - error as i64,
            disk: HostDisk::default(),
            keeper: None,
            worker: None,
            worker_number: 0,
            pause_state: PauseState::No,
            held_events: Vec::new(),
        };

        let wait_ms = world.chance.between(0, 1_000);
        world.schedule_in(
            wait_ms,
            SimulationEvent::Host { host: number, timer: HostTimer::PowerOn },
        );
        host
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    /// Whether the machine is on, and has a node.
    pub(crate) fn runs_nodes(&self) -> bool {
        self.keeper.is_some() && !self.disk.nodes.is_empty()
    }

    fn serves(&self, world: &mut World, set_serving: bool) {
        world.serves(MachineId::Host(self.number), set_serving);
    }

    /// Whether the worker is paused or the machine frozen, so that incoming events must wait.
    pub fn is_paused(&self) -> bool {
        self.pause_state != PauseState::No
    }

    pub fn hold(&mut self, event: SimulationEvent) {
        self.held_events.push(event);
    }

    /// Returns the boot clock: milliseconds since the machine booted, including drift.
    fn clock_ms(&self, world: &World) -> u64 {
        let elapsed_ms = (world.now_ms() - self.booted_at_ms) as i64;
        (elapsed_ms + elapsed_ms * self.clock_error_ppm / 1_000_000) as u64
    }

    /// Sets a timer for when the boot clock shows `clock_ms`.
    fn set_timer_at(&self, world: &mut World, clock_ms: u64, timer: HostTimer) {
        let speed = 1_000_000_u64.saturating_add_signed(self.clock_error_ppm);
        // The product saturates only beyond five hundred years, where the exact time does not
        // matter.
        let elapsed_ms = clock_ms.saturating_mul(1_000_000).div_ceil(speed);
        let at_ms = self.booted_at_ms.saturating_add(elapsed_ms);
        world.queue.at(at_ms, SimulationEvent::Host { host: self.number, timer });
    }

    fn trace(&self, world: &mut World, kind: &'static str) {
        world.note(TraceSource::Host(self.number), kind, &self.boot.to_le_bytes(), String::new);
    }

    pub fn on_timer(&mut self, world: &mut World, timer: HostTimer) {
        let is_held = match (&timer, self.pause_state) {
            (HostTimer::Worker { worker, .. }, PauseState::Worker | PauseState::Machine) => {
                *worker == self.worker_number
            }
            (HostTimer::Keeper { boot, .. }, PauseState::Machine) => *boot == self.boot,
            (HostTimer::WorkerStarts, PauseState::Machine) => true,
            _ => false,
        };

        if is_held {
            return self.hold(SimulationEvent::Host { host: self.number, timer });
        }

        match timer {
            HostTimer::PowerOn if self.keeper.is_none() => self.power_on(world),
            HostTimer::PowerOff { boot, outage_ms } if boot == self.boot => {
                self.with_worker(world, SimulatedWorker::finish_syncing);
                self.crash(world, Some(outage_ms))
            }
            HostTimer::WorkerStarts if self.keeper.is_some() && self.worker.is_none() => {
                self.start_worker(world)
            }
            HostTimer::WorkerResumes { worker }
                if worker == self.worker_number && self.pause_state == PauseState::Worker =>
            {
                self.trace(world, "worker-resumes");
                self.resume(world);
            }
            HostTimer::Thaws if self.pause_state == PauseState::Machine => self.thaw(world),
            HostTimer::Keeper { boot, timer } if boot == self.boot => {
                let clock_ms = self.clock_ms(world);
                if let Some(keeper) = &mut self.keeper {
                    if timer == keeper::KeeperTimer::Deadline
                        && world.has_bug(Sabotage::IgnoreDeadline)
                    {
                        return;
                    }

                    let effects = keeper.tick(clock_ms, timer);
                    self.apply_keeper_effects(world, effects);
                }
            }
            HostTimer::Worker { worker, timer } if worker == self.worker_number => {
                self.with_worker(world, |worker, environment| worker.on_timer(environment, timer));
            }
            _ => {}
        }
    }

    // ---- the machine ----

    fn power_on(&mut self, world: &mut World) {
        self.boot = world.chance.number();
        self.booted_at_ms = world.now_ms();
        self.trace(world, "power-on");
        for node in self.disk.nodes.keys() {
            world.oracle.start_tasks.record_restart(self.number, *node);
        }

        self.keeper = Some(SimulatedKeeper::new(std::mem::take(&mut self.disk.exits)));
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
            world.oracle.restarts.record_exit(attempt);
        }

        world.oracle.files.record_power_cut(self.number, BootId(self.boot));
        self.disk.exits = keeper.power_loss(|| world.chance.coin());
        if let Some(session) = self.worker.take().and_then(|worker| worker.connection())
            && let Some((at_ms, notice)) =
                world.network.vanish(world.queue.now_ms(), session, Side::Host)
        {
            world.queue.at(at_ms, SimulationEvent::Notice(notice));
        }

        self.worker_number += 1;
        self.pause_state = PauseState::No;
        self.held_events.clear();

        if let Some(outage_ms) = outage_ms {
            world.schedule_in(
                outage_ms,
                SimulationEvent::Host { host: self.number, timer: HostTimer::PowerOn },
            );
        }
    }

    /// Shuts the machine down in good order; it then stays off for `outage_ms`.
    pub fn shut_down(&mut self, world: &mut World, outage_ms: u64) {
        if self.is_paused() {
            return;
        }

        let clock_ms = self.clock_ms(world);
        let Some(keeper) = &mut self.keeper else { return };
        keeper.attempts().for_each(|attempt| world.oracle.restarts.record_exit(attempt));
        let effects = keeper.shut_down(clock_ms, worker::GRACE_MS);
        self.apply_keeper_effects(world, effects);

        let shutdown_ms = world.chance.between(1, 2 * worker::GRACE_MS);
        if world.chance.coin() {
            self.kill_worker(world, shutdown_ms + outage_ms);
        } else {
            self.with_worker(world, SimulatedWorker::shut_down);
        }

        let timer = HostTimer::PowerOff { boot: self.boot, outage_ms };
        world.schedule_in(shutdown_ms, SimulationEvent::Host { host: self.number, timer });
    }

    pub(crate) fn break_disk(&mut self, world: &mut World, outage_ms: u64) {
        self.disk.broken_until_ms = self.disk.broken_until_ms.max(world.now_ms() + outage_ms);
        self.with_worker(world, |_, environment| environment.plan_disk_probe());
    }

    /// Freezes the whole machine for `outage_ms`.
    pub fn freeze(&mut self, world: &mut World, outage_ms: u64) {
        if self.keeper.is_none() || self.pause_state == PauseState::Machine {
            return;
        }

        self.pause_state = PauseState::Machine;
        self.serves(world, false);
        world.oracle.frozen(self.number);
        world.schedule_in(
            outage_ms,
            SimulationEvent::Host { host: self.number, timer: HostTimer::Thaws },
        );
    }

    fn thaw(&mut self, world: &mut World) {
        self.trace(world, "thaws");
        let clock_ms = self.clock_ms(world);
        self.pause_state = PauseState::No;

        let ignores_deadline = world.has_bug(Sabotage::IgnoreDeadline);
        let effects =
            self.keeper.as_mut().filter(|_| !ignores_deadline).map(|keeper| keeper.thaw(clock_ms));
        self.apply_keeper_effects(world, effects.unwrap_or_default());

        let attempts: Vec<_> = self.keeper.iter().flat_map(SimulatedKeeper::attempts).collect();
        for attempt in attempts {
            world.oracle.thawed(world.queue.now_ms(), attempt);
        }
        self.resume(world);
    }

    fn resume(&mut self, world: &mut World) {
        self.pause_state = PauseState::No;
        self.serves(world, self.worker.is_some());
        for event in std::mem::take(&mut self.held_events) {
            world.schedule_in(0, event);
        }
    }

    // ---- the worker process ----

    fn start_worker(&mut self, world: &mut World) {
        self.worker_number += 1;
        self.trace(world, "worker-starts");
        self.worker = Some(Box::default());
        self.serves(world, true);
        self.with_worker(world, SimulatedWorker::start);
    }

    /// Kills the worker process for `outage_ms`; the operating system closes its connection.
    pub fn kill_worker(&mut self, world: &mut World, outage_ms: u64) {
        if self.pause_state == PauseState::Machine {
            return;
        }

        let Some(worker) = self.worker.take() else { return };
        self.serves(world, false);
        world.links.end(self.number);
        if let Some(session) = worker.connection() {
            world.close(session, Side::Host, true);
        }

        self.worker_number += 1;
        self.pause_state = PauseState::No;
        self.held_events.clear();
        world.schedule_in(
            outage_ms.max(1),
            SimulationEvent::Host { host: self.number, timer: HostTimer::WorkerStarts },
        );
    }

    pub fn pause_worker(&mut self, world: &mut World, outage_ms: u64) {
        if self.worker.is_none() || self.pause_state != PauseState::No {
            return;
        }

        self.pause_state = PauseState::Worker;
        self.serves(world, false);
        let timer = HostTimer::WorkerResumes { worker: self.worker_number };
        world.schedule_in(outage_ms, SimulationEvent::Host { host: self.number, timer });
    }

    /// Breaks the connection; the coordinator notices either at once or only by a timeout.
    pub fn disconnect(&mut self, world: &mut World) {
        if self.is_paused() {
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
            world.queue.at(at_ms, SimulationEvent::Notice(notice));
        }

        self.session_over(world, session);
    }

    pub fn dialled(&mut self, world: &mut World, worker: u64, session: Option<NetworkSessionId>) {
        if worker != self.worker_number || self.worker.is_none() {
            // Close the new session: the worker process that dialled has died.
            if let Some(session) = session {
                world.close(session, Side::Host, true);
            }
            return;
        }

        self.with_worker(world, |worker, environment| worker.dialled(environment, session));
    }

    pub fn on_packet(&mut self, world: &mut World, session: NetworkSessionId, packet: Packet) {
        self.with_worker(world, |worker, environment| {
            worker.on_packet(environment, session, packet)
        });
    }

    pub fn session_over(&mut self, world: &mut World, session: NetworkSessionId) {
        self.with_worker(world, |worker, environment| worker.session_over(environment, session));
    }

    fn with_worker(
        &mut self,
        world: &mut World,
        action: impl FnOnce(&mut SimulatedWorker, &mut WorkerEnvironment),
    ) {
        let Some(mut worker) = self.worker.take() else { return };
        action(&mut worker, &mut WorkerEnvironment { host: self, world });
        self.worker = Some(worker);
    }

    // ---- the keeper ----

    fn notify_worker(&self, world: &mut World, timer: worker::WorkerTimer) {
        let timer = HostTimer::Worker { worker: self.worker_number, timer };
        world.schedule_in(0, SimulationEvent::Host { host: self.number, timer });
    }

    fn apply_keeper_effects(&mut self, world: &mut World, effects: keeper::KeeperEffects) {
        for effect in effects {
            match effect {
                keeper::KeeperEffect::At(clock_ms, timer) => {
                    let timer = HostTimer::Keeper { boot: self.boot, timer };
                    self.set_timer_at(world, clock_ms, timer);
                }
                keeper::KeeperEffect::Exited(exit) => {
                    world.counts.deadline_kills += u64::from(exit.cause == ExitCause::Deadline);
                    if exit.cause == ExitCause::Itself {
                        world.oracle.restarts.record_exit(exit.attempt);
                    }
                    self.notify_worker(world, worker::WorkerTimer::Exited(exit));
                }
                keeper::KeeperEffect::Refused(attempt) => {
                    self.notify_worker(world, worker::WorkerTimer::Refused(attempt));
                }
                keeper::KeeperEffect::Born(key, _) if StartRun::from_key(key).is_some() => {
                    self.trace(world, "start-task");
                }
                keeper::KeeperEffect::Died(key, exit_code)
                    if let Some(run) = StartRun::from_key(key) =>
                {
                    if exit_code == 0 {
                        world.oracle.start_tasks.record_success(self.number, run.node);
                    }
                }
                keeper::KeeperEffect::Born(attempt, slots) => {
                    world.counts.attempts += 1;
                    let host_slots = u32::from(world.scenario.pool.slots_per_node)
                        * self.disk.nodes.len() as u32;
                    world.oracle.born(
                        world.queue.now_ms(),
                        self.number,
                        attempt,
                        slots,
                        host_slots,
                    );

                    let number = attempt.task.0.to_le_bytes();
                    world.note(TraceSource::Host(self.number), "born", &number, || {
                        attempt.to_string()
                    });
                }
                keeper::KeeperEffect::Died(attempt, exit_code) => {
                    world.oracle.died(attempt, Some(exit_code));
                    if world.scenario.hosts.sync_ms.is_some() {
                        world.oracle.files.record_exit(self.number, attempt);
                    }
                    let number = attempt.task.0.to_le_bytes();
                    world.note(TraceSource::Host(self.number), "died", &number, || {
                        format!("{attempt} with {exit_code}")
                    });
                }
            }
        }
    }
}

/// Gives a simulated worker access to its host and to the rest of the simulation.
struct WorkerEnvironment<'a> {
    host: &'a mut SimulatedHost,
    world: &'a mut World,
}

impl WorkerEnvironment<'_> {
    fn clock_ms(&self) -> u64 {
        self.host.clock_ms(self.world)
    }

    /// Sets a timer of this worker for a time on the boot clock.
    fn set_timer_at(&mut self, clock_ms: u64, timer: worker::WorkerTimer) {
        let timer = HostTimer::Worker { worker: self.host.worker_number, timer };
        self.host.set_timer_at(self.world, clock_ms, timer);
    }

    fn set_timer_in(&mut self, delay_ms: u64, timer: worker::WorkerTimer) {
        self.set_timer_at(self.clock_ms() + delay_ms, timer);
    }

    fn with_keeper(
        &mut self,
        action: impl FnOnce(&mut SimulatedKeeper<ProcessContext>, u64) -> keeper::KeeperEffects,
    ) {
        let clock_ms = self.clock_ms();
        let effects = self.host.keeper.as_mut().map(|keeper| action(keeper, clock_ms));
        self.host.apply_keeper_effects(self.world, effects.unwrap_or_default());
    }

    fn spawn(&mut self, context: worker::SimulatedAttemptContext) {
        let work = &context.work;
        let clock_ms = self.clock_ms();
        let attempt = work.launch.attempt;

        let job = find_job(&self.world.scenario, &work.job.job_id);
        let mut lifetime =
            process::ProcessBehaviour::of(self.world.random, job, attempt, work.launch.slots);

        match work.launch.part {
            AttemptRole::Whole => {}
            AttemptRole::Coordination { task, number, .. } => {
                if job.native && number > 0 {
                    self.world
                        .oracle
                        .whole_gangs
                        .add_subtask(AttemptRef { task, ..attempt }, attempt);
                }
                let gang = AttemptRef { task, ..attempt };
                self.world.oracle.gangs.record_subtask(gang, attempt, job.outlives_lease);
                self.world.oracle.gangs.record_cores(attempt, work.launch.grant.resources.cores);
                lifetime = lifetime.without_end();
            }
            AttemptRole::Application if job.ranks > 0 => {
                self.world.oracle.gangs.expect_cores(attempt, job.cores)
            }
            AttemptRole::Application => {
                self.world.oracle.gangs.expect_nodes(attempt, job.instances)
            }
        }

        if job.in_real_folder {
            self.world.oracle.writers.record_launch(attempt, work.launch.part);
        }
        // A multi-node task starts again if any of its machines fails.
        if work.launch.part != AttemptRole::Whole {
            self.world.oracle.restarts.allow_restart(attempt.task);
        }

        let node = context.node;
        self.world.oracle.outputs.record_launch(&work.launch);

        let rules = job.fault_rules();
        let outlives_lease = work.launch.spec.outlives_lease();
        let bounds = work.launch.spec.assignment.as_ref().and_then(|task| task.cut_off_bounds);
        let spared_until_ms = bounds
            .zip(work.launch.wall_clock_ms)
            .map(|(bounds, limit_ms)| clock_ms + limit_ms + bounds.overtime_ms);

        let Some(keeper) = self.host.keeper.as_mut() else { return };
        let mut effects = keeper.spawn(clock_ms, attempt, ProcessContext::Task(context), lifetime);
        if outlives_lease {
            effects.extend(keeper.spare(attempt, spared_until_ms));
        }

        if matches!(effects.first(), Some(keeper::KeeperEffect::Born(..))) {
            let now_ms = self.world.queue.now_ms();
            let silence_ms = self.world.scenario.silence_ms();
            let oracle = &mut self.world.oracle;
            if let Err((invariant, message)) =
                oracle.restarts.check_start(now_ms, (self.host.number, attempt), rules, silence_ms)
            {
                oracle.violated(now_ms, invariant, message);
            }

            if self.world.scenario.workflow.is_some() {
                let result = oracle.start_tasks.check_start(self.host.number, node, attempt);
                oracle.record_result(now_ms, "start_tasks_come_first", result);
            }
        }

        self.host.apply_keeper_effects(self.world, effects);
    }

    fn set_deadline(&mut self, at_ms: u64) {
        let now_ms = self.world.queue.now_ms();
        let silence_ms = self.world.scenario.silence_ms();
        self.world.oracle.restarts.record_renewal(now_ms, self.host.number, silence_ms);
        self.with_keeper(|keeper, _| keeper.set_deadline(at_ms));
    }
}
