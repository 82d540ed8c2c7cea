//! A host's simulated keeper. It follows the real keeper's rules, but its processes are simulated.
//!
//! The keeper survives a crash of its worker, but not a power loss, which also loses some
//! unacknowledged exits. At the lease deadline that the worker last set, the keeper kills all
//! processes that must not outlive the lease, without the worker's help.

use super::process::ProcessBehaviour;
use litemap::LiteMap;
use lote_keeper::protocol::wire::ExitCause;
use lote_types::model::AttemptRef;
use smallvec::{SmallVec, smallvec};

/// The grace period for processes at the lease deadline, as in the real keeper.
const DEADLINE_GRACE_MS: u64 = 200;
/// Exit code of a process that SIGTERM ended.
const EXIT_TERM: i32 = 143;
/// Exit code of a process that SIGKILL ended.
const EXIT_KILL: i32 = 137;

/// The keeper's timers. A timer for a process that has already ended is ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeeperTimer {
    /// The process ends by itself, with this code.
    Ends {
        attempt: AttemptRef,
        exit_code: i32,
    },
    /// The process exits in response to SIGTERM.
    Terminated(AttemptRef),
    /// The grace period is over, so the process is killed.
    Killed(AttemptRef),
    Deadline,
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeeperExit {
    pub attempt: AttemptRef,
    pub exit_code: i32,
    pub cause: ExitCause,
}

/// An action or notification that the keeper returns to its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeeperEffect {
    /// Tell the worker that a process has exited.
    Exited(KeeperExit),
    /// Tell the worker that the process was not started, because the lease has expired.
    Refused(AttemptRef),
    At(u64, KeeperTimer),
    /// A process has started, and uses this number of slots.
    Born(AttemptRef, u16),
    /// A process has ended with this exit code.
    Died(AttemptRef, i32),
}

/// The effects of one call; usually one or two.
pub type KeeperEffects = SmallVec<[KeeperEffect; 2]>;

#[derive(Debug)]
struct KeeperProcess<C> {
    lifetime: ProcessBehaviour,
    context: C,
    ending: Option<ExitCause>,
    /// Until when the process survives an expired lease.
    spared_until_ms: u64,
}

/// The simulated keeper. `C` is opaque data that a worker stores with each attempt, so that a
/// restarted worker can adopt the attempt.
#[derive(Debug)]
pub struct SimulatedKeeper<C> {
    running: LiteMap<AttemptRef, KeeperProcess<C>>,
    /// Unacknowledged exits. Exits from an earlier boot have no context.
    exits: LiteMap<AttemptRef, (KeeperExit, Option<C>)>,
    deadline_ms: Option<u64>,
    pub is_shutting_down: bool,
}

impl<C: Clone> SimulatedKeeper<C> {
    /// Creates a keeper with no running processes. `saved_exits` holds the exits that were saved on
    /// disk.
    pub fn new(saved_exits: Vec<KeeperExit>) -> SimulatedKeeper<C> {
        let exits = saved_exits.into_iter().map(|exit| (exit.attempt, (exit, None))).collect();
        SimulatedKeeper {
            running: LiteMap::new(),
            exits,
            deadline_ms: None,
            is_shutting_down: false,
        }
    }

    /// Simulates a power loss, and returns the exits that survive. `on_disk` decides whether each
    /// exit had reached the disk.
    pub fn power_loss(self, mut on_disk: impl FnMut() -> bool) -> Vec<KeeperExit> {
        self.exits.values().map(|(exit, _)| *exit).filter(|_| on_disk()).collect()
    }

    pub fn attempts(&self) -> impl Iterator<Item = AttemptRef> {
        self.running.keys().copied()
    }

    /// Sets the time at which the lease expires.
    pub fn set_deadline(&mut self, at_ms: u64) -> KeeperEffects {
        self.deadline_ms = Some(at_ms);
        smallvec![KeeperEffect::At(at_ms, KeeperTimer::Deadline)]
    }

    /// Forgets an exit that the worker has processed.
    pub fn acknowledge(&mut self, attempt: AttemptRef) -> KeeperEffects {
        self.exits.remove(&attempt);
        KeeperEffects::new()
    }

    /// Ends a process at the worker's request: SIGTERM first, then a kill after `grace_ms`.
    pub fn end(&mut self, now_ms: u64, attempt: AttemptRef, grace_ms: u64) -> KeeperEffects {
        self.terminate(now_ms, attempt, ExitCause::Asked, grace_ms)
    }

    /// Ends all processes, and refuses new ones.
    pub fn shut_down(&mut self, now_ms: u64, grace_ms: u64) -> KeeperEffects {
        self.is_shutting_down = true;
        let attempts: Vec<AttemptRef> = self.attempts().collect();
        attempts.into_iter().flat_map(|attempt| self.end(now_ms, attempt, grace_ms)).collect()
    }

    /// Starts a process. An attempt that is known is not started again.
    pub fn spawn(
        &mut self,
        now_ms: u64,
        attempt: AttemptRef,
        context: C,
        lifetime: ProcessBehaviour,
    ) -> KeeperEffects {
        if self.running.contains_key(&attempt) || self.exits.contains_key(&attempt) {
            return KeeperEffects::new();
        }

        // Refuse to start a process after the lease deadline: a worker that was paused may not know
        // that the deadline has passed.
        if self.is_shutting_down || self.deadline_ms.is_some_and(|deadline| deadline <= now_ms) {
            return smallvec![KeeperEffect::Refused(attempt)];
        }

        let mut effects = smallvec![KeeperEffect::Born(attempt, lifetime.slots)];
        if let Some(run_ms) = lifetime.run_ms {
            let ends = KeeperTimer::Ends { attempt, exit_code: lifetime.exit_code };
            effects.push(KeeperEffect::At(now_ms + run_ms, ends));
        }

        self.running
            .insert(attempt, KeeperProcess { lifetime, context, ending: None, spared_until_ms: 0 });
        effects
    }

    /// Lets a process that has just started keep running after the lease expires, for ever or
    /// until `until_ms`.
    pub fn spare(&mut self, attempt: AttemptRef, until_ms: Option<u64>) -> Option<KeeperEffect> {
        self.running.get_mut(&attempt)?.spared_until_ms = until_ms.unwrap_or(u64::MAX);
        until_ms.map(|at_ms| KeeperEffect::At(at_ms, KeeperTimer::Deadline))
    }

    /// Returns the attempts whose processes are killed when the lease expires.
    fn lease_bound_attempts(&self, now_ms: u64) -> Vec<AttemptRef> {
        self.running
            .iter()
            .filter(|(_, process)| process.spared_until_ms <= now_ms)
            .map(|(attempt, _)| *attempt)
            .collect()
    }

    pub fn tick(&mut self, now_ms: u64, timer: KeeperTimer) -> KeeperEffects {
        match timer {
            KeeperTimer::Ends { attempt, exit_code } => {
                self.record_exit(attempt, exit_code, ExitCause::Itself)
            }
            KeeperTimer::Terminated(attempt) => {
                self.record_exit(attempt, EXIT_TERM, ExitCause::Asked)
            }
            KeeperTimer::Killed(attempt) => self.record_exit(attempt, EXIT_KILL, ExitCause::Asked),
            KeeperTimer::Deadline => self.check_deadline(now_ms, DEADLINE_GRACE_MS),
        }
    }

    /// Resumes after a machine freeze. If the lease expired during the freeze, the affected
    /// processes die before they can run again.
    pub fn thaw(&mut self, now_ms: u64) -> KeeperEffects {
        if self.deadline_ms.is_none_or(|deadline| deadline > now_ms) {
            return KeeperEffects::new();
        }

        let mut effects = KeeperEffects::new();
        for attempt in self.lease_bound_attempts(now_ms) {
            if let Some(process) = self.running.get_mut(&attempt) {
                process.ending = Some(ExitCause::Deadline);
            }
            effects.extend(self.record_exit(attempt, EXIT_KILL, ExitCause::Deadline));
        }
        effects
    }

    fn check_deadline(&mut self, now_ms: u64, grace_ms: u64) -> KeeperEffects {
        if self.deadline_ms.is_none_or(|deadline| deadline > now_ms) {
            return KeeperEffects::new(); // The deadline was extended after this timer was set.
        }

        let attempts = self.lease_bound_attempts(now_ms);
        let end = |attempt| self.terminate(now_ms, attempt, ExitCause::Deadline, grace_ms);
        attempts.into_iter().flat_map(end).collect()
    }

    fn terminate(
        &mut self,
        now_ms: u64,
        attempt: AttemptRef,
        cause: ExitCause,
        grace_ms: u64,
    ) -> KeeperEffects {
        let Some(process) = self.running.get_mut(&attempt) else { return KeeperEffects::new() };
        if process.ending.is_none() || cause == ExitCause::Deadline {
            process.ending = Some(cause);
        }

        let mut effects =
            smallvec![KeeperEffect::At(now_ms + grace_ms, KeeperTimer::Killed(attempt))];
        if let Some(term_ms) = process.lifetime.term_ms {
            effects.push(KeeperEffect::At(now_ms + term_ms, KeeperTimer::Terminated(attempt)));
        }
        effects
    }

    fn record_exit(
        &mut self,
        attempt: AttemptRef,
        exit_code: i32,
        cause: ExitCause,
    ) -> KeeperEffects {
        let Some(process) = self.running.remove(&attempt) else { return KeeperEffects::new() };
        // Once SIGTERM was sent, report the reason for the signal as the cause, even if the process
        // ended by itself.
        let exit = KeeperExit { attempt, exit_code, cause: process.ending.unwrap_or(cause) };
        self.exits.insert(attempt, (exit, Some(process.context)));
        smallvec![KeeperEffect::Died(attempt, exit_code), KeeperEffect::Exited(exit)]
    }

    /// Returns the contexts of the running processes.
    pub fn running(&self) -> impl Iterator<Item = &C> {
        self.running.values().map(|process| &process.context)
    }

    pub fn exits(&self) -> impl Iterator<Item = &(KeeperExit, Option<C>)> {
        self.exits.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{Attempt, TaskKey};

    fn attempt(task: u64) -> AttemptRef {
        AttemptRef { task: TaskKey(task), attempt: Attempt(1) }
    }

    /// Fires the keeper's timers up to `until_ms`. Returns the process exits as (time, task,
    /// cause).
    fn run(
        keeper: &mut SimulatedKeeper<u64>,
        mut timers: Vec<(u64, KeeperTimer)>,
        until_ms: u64,
    ) -> Vec<(u64, u64, ExitCause)> {
        let mut deaths = Vec::new();
        timers.sort_by_key(|(at_ms, _)| *at_ms);
        while let Some((at_ms, timer)) =
            (!timers.is_empty()).then(|| timers.remove(0)).filter(|(at, _)| *at <= until_ms)
        {
            for effect in keeper.tick(at_ms, timer) {
                match effect {
                    KeeperEffect::At(at_ms, timer) => timers.push((at_ms, timer)),
                    KeeperEffect::Exited(exit) => {
                        deaths.push((at_ms, exit.attempt.task.0, exit.cause))
                    }
                    _ => {}
                }
            }
            timers.sort_by_key(|(at_ms, _)| *at_ms);
        }
        deaths
    }

    fn spawn(
        keeper: &mut SimulatedKeeper<u64>,
        task: u64,
        run_ms: Option<u64>,
        term_ms: Option<u64>,
    ) -> Vec<(u64, KeeperTimer)> {
        let lifetime = ProcessBehaviour { run_ms, exit_code: 0, term_ms, slots: 1 };
        timers(keeper.spawn(0, attempt(task), task, lifetime))
    }

    fn timers(effects: KeeperEffects) -> Vec<(u64, KeeperTimer)> {
        let timer = |effect| match effect {
            KeeperEffect::At(at_ms, timer) => Some((at_ms, timer)),
            _ => None,
        };
        effects.into_iter().filter_map(timer).collect()
    }

    #[test]
    fn the_deadline_ends_everything_and_a_later_one_moves_it() {
        let mut keeper = SimulatedKeeper::new(Vec::new());
        let mut all = spawn(&mut keeper, 1, None, None);
        all.extend(spawn(&mut keeper, 2, None, Some(7)));
        all.extend(spawn(&mut keeper, 3, Some(900), Some(7)));
        all.extend(timers(keeper.set_deadline(500)));
        all.extend(timers(keeper.set_deadline(1_000)));
        let deaths = run(&mut keeper, all, 10_000);
        assert_eq!(
            deaths,
            [
                (900, 3, ExitCause::Itself),
                (1_007, 2, ExitCause::Deadline),
                (1_200, 1, ExitCause::Deadline)
            ]
        );
        // No process starts after the deadline.
        let late = spawn(&mut keeper, 4, None, None);
        assert_eq!(late, []);
        let lifetime = ProcessBehaviour { run_ms: None, exit_code: 0, term_ms: None, slots: 1 };
        let late = keeper.spawn(1_300, attempt(5), 5, lifetime);
        assert_eq!(*late, [KeeperEffect::Refused(attempt(5))]);
    }

    #[test]
    fn exits_are_kept_until_acknowledged_and_a_worker_finds_what_runs() {
        let mut keeper = SimulatedKeeper::new(Vec::new());
        let mut all = spawn(&mut keeper, 1, Some(10), None);
        all.extend(spawn(&mut keeper, 2, Some(500), None));
        run(&mut keeper, all, 100);
        let there = |keeper: &SimulatedKeeper<u64>| {
            let running: Vec<u64> = keeper.running().copied().collect();
            let exited: Vec<_> = keeper.exits().map(|(exit, task)| (exit.attempt, *task)).collect();
            (running, exited)
        };
        assert_eq!(there(&keeper), (vec![2], vec![(attempt(1), Some(1))]));
        assert!(spawn(&mut keeper, 1, Some(1), None).is_empty(), "an attempt runs once");
        keeper.acknowledge(attempt(1));
        assert_eq!(there(&keeper), (vec![2], vec![]));
        assert!(keeper.power_loss(|| true).is_empty());
    }

    #[test]
    fn a_machine_that_stood_still_past_the_deadline_runs_nothing_on() {
        let mut keeper = SimulatedKeeper::new(Vec::new());
        spawn(&mut keeper, 1, None, Some(5));
        keeper.set_deadline(500);
        assert!(keeper.thaw(499).is_empty());
        let effects = keeper.thaw(2_000);
        assert_eq!(effects[0], KeeperEffect::Died(attempt(1), EXIT_KILL));
        assert_eq!(keeper.attempts().count(), 0);
    }
}
