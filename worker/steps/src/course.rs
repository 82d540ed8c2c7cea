//! The state machine of a running step: decides the signals for its tasks, the messages of `srun`,
//! and the result. Pure.

use super::mpi::library::PmixLack;
use super::wire::TaskEvent;
use libc::{SIGINT, SIGKILL, SIGTERM};
use lote_types::spec::slurm::GRACE_MS;
use lote_types::spec::slurm::steps::{Exit, OverMemory, StepCause, StepEnd};

/// Within this time a second Ctrl-C ends the step.
const AGAIN_WITHIN_MS: u64 = 1_000;

/// The rules for ending a step early.
#[derive(Debug, Clone, Copy, Default)]
pub struct EndingRules {
    pub ends_on_failure: bool,
    /// Whether the first Ctrl-C ends the step.
    pub ends_at_once: bool,
    pub limit_ms: Option<u64>,
    /// How long the other tasks may run after the first task has ended.
    pub patience_ms: Option<u64>,
    /// Whether the only task is another `srun`, which applies the rules and prints the messages.
    pub is_relay: bool,
    /// Whether the step fails if one of its machines cannot serve PMIx. It becomes true when a rank
    /// uses PMIx.
    pub needs_pmix: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalSender {
    /// The keeper has sent the signal to all of the job's processes on this machine.
    Keeper,
    /// `scancel` has sent the signal through the step's pipe.
    Cluster,
    Process,
}

#[derive(Debug)]
pub enum Input {
    Task(u32, TaskEvent),
    JoinedByPmix(u32),
    /// This host cannot serve PMIx.
    NoPmix(String, PmixLack),
    Signal(i32, SignalSender),
    /// The step cannot continue, for this reason.
    Fault(String),
    Tick,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    Say(String),
    Signal(i32),
    /// Sends the signal only to the tasks on other machines.
    SignalOthers(i32),
}

#[derive(Debug, Clone, Default)]
struct RankSpec {
    host: String,
    has_joined: bool,
    /// Whether the task is between `MPI_Init` and `MPI_Finalize`.
    is_in_mpi: bool,
    exit: Option<Exit>,
}

/// The state machine of a running step. Times are in milliseconds since the step's start.
#[derive(Debug, Default)]
pub struct StepCourse {
    /// The step's id, such as `12.0`.
    id: String,
    rules: EndingRules,
    tasks: Vec<RankSpec>,
    end: StepEnd,
    pub over_memory: Option<OverMemory>,
    /// The exit that ended the step. The exits of tasks that `srun` then kills do not replace it.
    verdict: Option<Exit>,
    /// The first rank that exited while the other MPI ranks still need it.
    deserter: Option<usize>,
    /// The error about the first machine that cannot serve PMIx.
    pmix_error: Option<String>,
    first_end_ms: Option<u64>,
    interrupted_ms: Option<u64>,
    is_ending: bool,
    kill_ms: Option<u64>,
    effects: Vec<Effect>,
}

impl StepCourse {
    /// Creates the state of a new step. `hosts` has the host of each rank.
    pub fn new(id: String, rules: EndingRules, hosts: impl Iterator<Item = String>) -> StepCourse {
        StepCourse {
            id,
            rules,
            tasks: hosts.map(|host| RankSpec { host, ..RankSpec::default() }).collect(),
            ..StepCourse::default()
        }
    }

    pub fn result(&self) -> StepEnd {
        StepEnd { exit: self.verdict.unwrap_or(self.end.exit), ..self.end }
    }

    pub fn next_tick_ms(&self) -> Option<u64> {
        let impatient =
            self.first_end_ms.zip(self.rules.patience_ms).map(|(at, more)| at.saturating_add(more));
        if self.is_ending {
            self.kill_ms
        } else {
            impatient.into_iter().chain(self.rules.limit_ms).min()
        }
    }

    pub fn on(&mut self, now_ms: u64, input: Input) -> Vec<Effect> {
        match input {
            Input::Task(rank, event) => self.on_task(now_ms, rank as usize, event),
            Input::JoinedByPmix(rank) => {
                self.rules.needs_pmix = true;
                self.check_pmix(now_ms);
                self.on_task(now_ms, rank as usize, TaskEvent::Joined);
            }
            Input::NoPmix(host, lack) => self.on_pmix_lack(now_ms, &host, &lack),
            Input::Signal(signal, sender) => self.on_signal(now_ms, signal, sender),
            Input::Fault(why) => self.abort(now_ms, Exit::of_code(1), &why),
            Input::Tick => {}
        }

        if self.next_tick_ms().is_some_and(|at| at <= now_ms) {
            self.on_time(now_ms);
        }
        std::mem::take(&mut self.effects)
    }

    fn on_pmix_lack(&mut self, now_ms: u64, host: &str, lack: &PmixLack) {
        let error = format!("Open MPI cannot start on {host}, because {lack}");
        // Most steps use no MPI, so a machine without the library is no reason for a warning.
        if !self.rules.needs_pmix && *lack != PmixLack::Missing {
            self.say(format!("warning: {error}"));
        }

        self.pmix_error.get_or_insert(error);
        self.check_pmix(now_ms);
    }

    /// Without PMIx each rank of Open MPI would run alone, as rank 0 of 1.
    fn check_pmix(&mut self, now_ms: u64) {
        if self.rules.needs_pmix
            && let Some(error) = self.pmix_error.take()
        {
            self.abort(now_ms, Exit::of_code(1), &error);
        }
    }

    fn on_time(&mut self, now_ms: u64) {
        if self.kill_ms.take().is_some() {
            return self.effects.push(Effect::Signal(SIGKILL));
        }

        if self.rules.limit_ms.is_some_and(|at| at <= now_ms) {
            self.end.cause = StepCause::TimeLimit;
            self.say(format!("error: *** STEP {} CANCELLED DUE TO TIME LIMIT ***", self.id));
        }
        self.terminate(now_ms, SIGTERM);
    }

    fn on_task(&mut self, now_ms: u64, rank: usize, event: TaskEvent) {
        let Some(task) = self.tasks.get_mut(rank) else { return };
        let name = format!("{}: task {rank}", task.host);
        match event {
            TaskEvent::Joined => (task.has_joined, task.is_in_mpi) = (true, true),
            TaskEvent::Finalized => task.is_in_mpi = false,
            TaskEvent::Aborted(code, why) => {
                self.abort(now_ms, Exit::of_code(code), &format!("{name}: {why}"))
            }
            TaskEvent::OverMemory(_) if self.rules.is_relay => {}
            TaskEvent::OverMemory(excess) => {
                (self.end.cause, self.over_memory) = (StepCause::Memory, Some(excess));
                self.say(format!("error: {name}: Out Of Memory"));
            }
            TaskEvent::NotStarted(code, why) => {
                self.say(format!("error: {name}: {why}"));
                self.on_exit(now_ms, rank, Exit::of_code(code));
            }
            TaskEvent::Ended(end) => {
                if end.exit.shell_code() > 0 && !self.rules.is_relay {
                    self.say(format!("error: {name}: {}", describe(end.exit)));
                }

                self.end.user_ms += end.user_ms;
                self.end.kernel_ms += end.kernel_ms;
                self.end.elsewhere_ms.0 += end.elsewhere_ms.0;
                self.end.elsewhere_ms.1 += end.elsewhere_ms.1;
                self.end.peak_kib = self.end.peak_kib.max(end.peak_kib);
                self.on_exit(now_ms, rank, end.exit);
            }
        }

        if let Some(rank) = self.deserter.filter(|_| !self.is_ending)
            && self.tasks.iter().any(|task| task.is_in_mpi && task.exit.is_none())
        {
            let (exit, why) = match self.tasks[rank].exit.filter(|exit| exit.shell_code() > 0) {
                Some(exit) => (exit, "has failed, and the other ranks of MPI would wait for it"),
                None => (
                    Exit::of_code(1),
                    "has ended without MPI_Init, which others have called; --mpi=none starts each \
                     task by itself",
                ),
            };
            self.abort(now_ms, exit, &format!("task {rank} {why}"));
        }
    }

    fn on_exit(&mut self, now_ms: u64, rank: usize, exit: Exit) {
        let task = &mut self.tasks[rank];
        let has_failed = exit.shell_code() > 0;
        task.exit = Some(exit);

        if !task.has_joined || (task.is_in_mpi && has_failed) {
            self.deserter.get_or_insert(rank);
        }
        self.first_end_ms.get_or_insert(now_ms);
        self.end.exit = std::cmp::max_by_key(self.end.exit, exit, |exit| exit.shell_code());

        if has_failed
            && self.rules.ends_on_failure
            && !self.is_ending
            && self.running().next().is_some()
        {
            self.say(format!("Terminating StepId={}", self.id));
            self.terminate(now_ms, SIGTERM);
        }
    }

    fn on_signal(&mut self, now_ms: u64, signal: i32, sender: SignalSender) {
        match (signal, sender) {
            _ if self.rules.is_relay => self.effects.push(Effect::Signal(signal)),
            (_, SignalSender::Keeper) => self.effects.push(Effect::SignalOthers(signal)),
            (SIGKILL, SignalSender::Cluster) => {
                self.end.cause = StepCause::Cancelled;
                self.say(format!("error: *** STEP {} CANCELLED ***", self.id));
                self.terminate(now_ms, SIGKILL);
            }
            (SIGTERM, SignalSender::Process) => self.terminate(now_ms, SIGTERM),
            (SIGINT, SignalSender::Process) => self.interrupt(now_ms),
            _ => self.effects.push(Effect::Signal(signal)),
        }
    }

    /// The first Ctrl-C only prints a message, the second ends the tasks, and the third kills them.
    fn interrupt(&mut self, now_ms: u64) {
        let is_again =
            self.interrupted_ms.replace(now_ms).is_some_and(|at| now_ms - at < AGAIN_WITHIN_MS);

        if self.is_ending {
            self.say("forcing job termination".to_owned());
            self.terminate(now_ms, SIGKILL);
        } else if is_again || self.rules.ends_at_once {
            self.say(format!("sending Ctrl-C to StepId={}", self.id));
            self.terminate(now_ms, SIGINT);
        } else {
            let running: Vec<String> = self.running().map(|rank| rank.to_string()).collect();
            self.say("interrupt (one more within 1 sec to abort)".to_owned());
            self.say(format!("StepId={} tasks {}: running", self.id, running.join(",")));
        }
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.tasks.len()).filter(|rank| self.tasks[*rank].exit.is_none())
    }

    fn abort(&mut self, now_ms: u64, exit: Exit, why: &str) {
        if self.verdict.is_none() {
            self.verdict = Some(exit);
            self.say(format!("error: {why}"));
            self.terminate(now_ms, SIGTERM);
        }
    }

    fn terminate(&mut self, now_ms: u64, signal: i32) {
        self.is_ending = true;
        self.kill_ms.get_or_insert(now_ms + GRACE_MS);
        self.effects.push(Effect::Signal(signal));
    }

    fn say(&mut self, text: String) {
        self.effects.push(Effect::Say(text));
    }
}

fn describe(exit: Exit) -> String {
    match exit.signal.into() {
        0 => format!("Exited with exit code {}", exit.code),
        libc::SIGABRT => "Aborted".to_owned(),
        libc::SIGBUS => "Bus error".to_owned(),
        libc::SIGSEGV => "Segmentation fault".to_owned(),
        SIGINT => "Interrupt".to_owned(),
        SIGKILL => "Killed".to_owned(),
        SIGTERM => "Terminated".to_owned(),
        signal => format!("Ended by signal {signal}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TaskEvent::{Finalized, Joined};

    fn course(rules: EndingRules) -> StepCourse {
        StepCourse::new("1.0".to_owned(), rules, ["n1", "n2"].map(str::to_owned).into_iter())
    }

    fn ended(code: u8) -> TaskEvent {
        TaskEvent::Ended(StepEnd { exit: Exit::of_code(code), ..StepEnd::default() })
    }

    #[test]
    fn a_step_ends_only_if_its_ranks_would_wait_for_ever() {
        for (events, ends) in [
            (vec![(0, ended(3))], false),
            (vec![(0, ended(3)), (1, Joined)], true),
            (vec![(1, Joined), (0, ended(0))], true),
            (vec![(0, Joined), (1, Joined), (0, ended(3))], true),
            (vec![(0, Joined), (1, Joined), (0, ended(0))], false),
            (vec![(0, Joined), (1, Joined), (0, Finalized), (0, ended(3))], false),
        ] {
            let mut course = course(EndingRules::default());
            let mut effects = events
                .iter()
                .flat_map(|(rank, event)| course.on(0, Input::Task(*rank, event.clone())));
            assert_eq!(effects.any(|effect| effect == Effect::Signal(SIGTERM)), ends, "{events:?}");
        }
    }

    #[test]
    fn a_machine_without_pmix_fails_only_a_step_that_needs_it() {
        let lack = || Input::NoPmix("n2".to_owned(), PmixLack::Missing);
        for (needs_pmix, inputs, code) in [
            (true, vec![lack()], 1),
            (false, vec![lack(), Input::Task(0, Joined)], 0),
            (false, vec![lack(), Input::JoinedByPmix(0)], 1),
            (false, vec![Input::JoinedByPmix(0), lack()], 1),
        ] {
            let mut course = course(EndingRules { needs_pmix, ..EndingRules::default() });
            let effects: Vec<Effect> =
                inputs.into_iter().flat_map(|input| course.on(0, input)).collect();
            assert_eq!((course.result().exit.shell_code(), effects.is_empty()), (code, code == 0));
        }
    }

    #[test]
    fn the_earlier_of_limit_and_patience_ends_a_step() {
        let mut course = course(EndingRules {
            limit_ms: Some(900),
            patience_ms: Some(100),
            ..EndingRules::default()
        });
        course.on(50, Input::Task(0, ended(0)));
        assert_eq!(course.on(150, Input::Tick), [Effect::Signal(SIGTERM)]);
        assert_eq!(course.on(150 + GRACE_MS, Input::Tick), [Effect::Signal(SIGKILL)]);
        assert_eq!((course.next_tick_ms(), course.result().cause), (None, StepCause::Itself));
    }
}
