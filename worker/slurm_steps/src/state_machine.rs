//! The state machine of a running step: decides the signals for its tasks, the messages of `srun`,
//! and the result. Pure.

use super::mpi::load_pmix::PmixUnavailable;
use super::wire::RankEvent;
use libc::{SIGINT, SIGKILL, SIGTERM};
use lote_types::spec::slurm::GRACE_MS;
use lote_types::spec::slurm::steps::{OverMemory, StepCause, StepEnd, StepExit};

/// Within this time a second Ctrl-C ends the step.
const SECOND_INTERRUPT_MS: u64 = 1_000;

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
pub enum StepInput {
    Task(u32, RankEvent),
    JoinedByPmix(u32),
    /// This host cannot serve PMIx.
    NoPmix(String, PmixUnavailable),
    Signal(i32, SignalSender),
    /// The step cannot continue, for this reason.
    Fault(String),
    Tick,
}

#[derive(Debug, PartialEq, Eq)]
pub enum StepEffect {
    Say(String),
    Signal(i32),
    /// Sends the signal only to the tasks on other machines.
    SignalOthers(i32),
}

#[derive(Debug, Clone, Default)]
struct RankState {
    host: String,
    has_joined: bool,
    /// Whether the task is between `MPI_Init` and `MPI_Finalize`.
    is_in_mpi: bool,
    exit: Option<StepExit>,
}

/// The state machine of a running step. Times are in milliseconds since the step's start.
#[derive(Debug, Default)]
pub struct StepStateMachine {
    /// The step's id, such as `12.0`.
    id: String,
    rules: EndingRules,
    tasks: Vec<RankState>,
    end: StepEnd,
    pub over_memory: Option<OverMemory>,
    /// The exit that ended the step. The exits of tasks that `srun` then kills do not replace it.
    abort_exit: Option<StepExit>,
    /// The first rank that exited while the other MPI ranks still need it.
    departed_rank: Option<usize>,
    /// The error about the first machine that cannot serve PMIx.
    pmix_error: Option<String>,
    first_end_ms: Option<u64>,
    interrupted_ms: Option<u64>,
    is_ending: bool,
    kill_ms: Option<u64>,
    effects: Vec<StepEffect>,
}

impl StepStateMachine {
    /// Creates the state of a new step. `hosts` has the host of each rank.
    pub fn new(
        id: String,
        rules: EndingRules,
        hosts: impl Iterator<Item = String>,
    ) -> StepStateMachine {
        StepStateMachine {
            id,
            rules,
            tasks: hosts.map(|host| RankState { host, ..RankState::default() }).collect(),
            ..StepStateMachine::default()
        }
    }

    pub fn result(&self) -> StepEnd {
        StepEnd { exit: self.abort_exit.unwrap_or(self.end.exit), ..self.end }
    }

    pub fn next_tick_ms(&self) -> Option<u64> {
        let wait_deadline_ms = self
            .first_end_ms
            .zip(self.rules.patience_ms)
            .map(|(first_end_ms, wait_ms)| first_end_ms.saturating_add(wait_ms));
        if self.is_ending {
            self.kill_ms
        } else {
            wait_deadline_ms.into_iter().chain(self.rules.limit_ms).min()
        }
    }

    pub fn on(&mut self, now_ms: u64, input: StepInput) -> Vec<StepEffect> {
        match input {
            StepInput::Task(rank, event) => self.on_task(now_ms, rank as usize, event),
            StepInput::JoinedByPmix(rank) => {
                self.rules.needs_pmix = true;
                self.check_pmix(now_ms);
                self.on_task(now_ms, rank as usize, RankEvent::Joined);
            }
            StepInput::NoPmix(host, lack) => self.on_pmix_lack(now_ms, &host, &lack),
            StepInput::Signal(signal, sender) => self.on_signal(now_ms, signal, sender),
            StepInput::Fault(reason) => self.abort(now_ms, StepExit::of_code(1), &reason),
            StepInput::Tick => {}
        }

        if self.next_tick_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            self.on_deadline(now_ms);
        }
        std::mem::take(&mut self.effects)
    }

    fn on_pmix_lack(&mut self, now_ms: u64, host: &str, lack: &PmixUnavailable) {
        let error = format!("Open MPI cannot start on {host}, because {lack}");
        // Most steps use no MPI, so a machine without the library is no reason for a warning.
        if !self.rules.needs_pmix && *lack != PmixUnavailable::Missing {
            self.print(format!("warning: {error}"));
        }

        self.pmix_error.get_or_insert(error);
        self.check_pmix(now_ms);
    }

    /// Without PMIx each rank of Open MPI would run alone, as rank 0 of 1.
    fn check_pmix(&mut self, now_ms: u64) {
        if self.rules.needs_pmix
            && let Some(error) = self.pmix_error.take()
        {
            self.abort(now_ms, StepExit::of_code(1), &error);
        }
    }

    fn on_deadline(&mut self, now_ms: u64) {
        if self.kill_ms.take().is_some() {
            return self.effects.push(StepEffect::Signal(SIGKILL));
        }

        if self.rules.limit_ms.is_some_and(|due_ms| due_ms <= now_ms) {
            self.end.cause = StepCause::TimeLimit;
            self.print(format!("error: *** STEP {} CANCELLED DUE TO TIME LIMIT ***", self.id));
        }
        self.terminate(now_ms, SIGTERM);
    }

    fn on_task(&mut self, now_ms: u64, rank: usize, event: RankEvent) {
        let Some(task) = self.tasks.get_mut(rank) else { return };
        let name = format!("{}: task {rank}", task.host);
        match event {
            RankEvent::Joined => (task.has_joined, task.is_in_mpi) = (true, true),
            RankEvent::Finalized => task.is_in_mpi = false,
            RankEvent::Aborted(code, reason) => {
                self.abort(now_ms, StepExit::of_code(code), &format!("{name}: {reason}"))
            }
            RankEvent::OverMemory(_) if self.rules.is_relay => {}
            RankEvent::OverMemory(excess) => {
                (self.end.cause, self.over_memory) = (StepCause::Memory, Some(excess));
                self.print(format!("error: {name}: Out Of Memory"));
            }
            RankEvent::NotStarted(code, reason) => {
                self.print(format!("error: {name}: {reason}"));
                self.on_exit(now_ms, rank, StepExit::of_code(code));
            }
            RankEvent::Ended(end) => {
                if end.exit.shell_code() > 0 && !self.rules.is_relay {
                    self.print(format!("error: {name}: {}", describe_exit(end.exit)));
                }

                self.end.user_ms += end.user_ms;
                self.end.kernel_ms += end.kernel_ms;
                self.end.elsewhere_ms.0 += end.elsewhere_ms.0;
                self.end.elsewhere_ms.1 += end.elsewhere_ms.1;
                self.end.peak_kib = self.end.peak_kib.max(end.peak_kib);
                self.on_exit(now_ms, rank, end.exit);
            }
        }

        if let Some(rank) = self.departed_rank.filter(|_| !self.is_ending)
            && self.tasks.iter().any(|task| task.is_in_mpi && task.exit.is_none())
        {
            let (exit, reason) = match self.tasks[rank].exit.filter(|exit| exit.shell_code() > 0) {
                Some(exit) => {
                    (exit, "has failed, and the other MPI ranks would wait for it forever")
                }
                None => (
                    StepExit::of_code(1),
                    "exited without calling MPI_Init, which other tasks have called; use \
                     --mpi=none to start the tasks independently",
                ),
            };
            self.abort(now_ms, exit, &format!("task {rank} {reason}"));
        }
    }

    fn on_exit(&mut self, now_ms: u64, rank: usize, exit: StepExit) {
        let task = &mut self.tasks[rank];
        let has_failed = exit.shell_code() > 0;
        task.exit = Some(exit);

        if !task.has_joined || (task.is_in_mpi && has_failed) {
            self.departed_rank.get_or_insert(rank);
        }
        self.first_end_ms.get_or_insert(now_ms);
        self.end.exit = std::cmp::max_by_key(self.end.exit, exit, |exit| exit.shell_code());

        if has_failed
            && self.rules.ends_on_failure
            && !self.is_ending
            && self.running_ranks().next().is_some()
        {
            self.print(format!("Terminating StepId={}", self.id));
            self.terminate(now_ms, SIGTERM);
        }
    }

    fn on_signal(&mut self, now_ms: u64, signal: i32, sender: SignalSender) {
        match (signal, sender) {
            _ if self.rules.is_relay => self.effects.push(StepEffect::Signal(signal)),
            (_, SignalSender::Keeper) => self.effects.push(StepEffect::SignalOthers(signal)),
            (SIGKILL, SignalSender::Cluster) => {
                self.end.cause = StepCause::Cancelled;
                self.print(format!("error: *** STEP {} CANCELLED ***", self.id));
                self.terminate(now_ms, SIGKILL);
            }
            (SIGTERM, SignalSender::Process) => self.terminate(now_ms, SIGTERM),
            (SIGINT, SignalSender::Process) => self.interrupt(now_ms),
            _ => self.effects.push(StepEffect::Signal(signal)),
        }
    }

    /// The first Ctrl-C only prints a message, the second ends the tasks, and the third kills them.
    fn interrupt(&mut self, now_ms: u64) {
        let is_repeated = self
            .interrupted_ms
            .replace(now_ms)
            .is_some_and(|previous_ms| now_ms - previous_ms < SECOND_INTERRUPT_MS);

        if self.is_ending {
            self.print("forcing job termination".to_owned());
            self.terminate(now_ms, SIGKILL);
        } else if is_repeated || self.rules.ends_at_once {
            self.print(format!("sending Ctrl-C to StepId={}", self.id));
            self.terminate(now_ms, SIGINT);
        } else {
            let running: Vec<String> = self.running_ranks().map(|rank| rank.to_string()).collect();
            self.print("interrupt (one more within 1 sec to abort)".to_owned());
            self.print(format!("StepId={} tasks {}: running", self.id, running.join(",")));
        }
    }

    fn running_ranks(&self) -> impl Iterator<Item = usize> {
        (0..self.tasks.len()).filter(|rank| self.tasks[*rank].exit.is_none())
    }

    fn abort(&mut self, now_ms: u64, exit: StepExit, reason: &str) {
        if self.abort_exit.is_none() {
            self.abort_exit = Some(exit);
            self.print(format!("error: {reason}"));
            self.terminate(now_ms, SIGTERM);
        }
    }

    fn terminate(&mut self, now_ms: u64, signal: i32) {
        self.is_ending = true;
        self.kill_ms.get_or_insert(now_ms + GRACE_MS);
        self.effects.push(StepEffect::Signal(signal));
    }

    fn print(&mut self, text: String) {
        self.effects.push(StepEffect::Say(text));
    }
}

fn describe_exit(exit: StepExit) -> String {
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
    use RankEvent::{Finalized, Joined};

    fn course(rules: EndingRules) -> StepStateMachine {
        StepStateMachine::new("1.0".to_owned(), rules, ["n1", "n2"].map(str::to_owned).into_iter())
    }

    fn ended(code: u8) -> RankEvent {
        RankEvent::Ended(StepEnd { exit: StepExit::of_code(code), ..StepEnd::default() })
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
                .flat_map(|(rank, event)| course.on(0, StepInput::Task(*rank, event.clone())));
            assert_eq!(
                effects.any(|effect| effect == StepEffect::Signal(SIGTERM)),
                ends,
                "{events:?}"
            );
        }
    }

    #[test]
    fn a_machine_without_pmix_fails_only_a_step_that_needs_it() {
        let lack = || StepInput::NoPmix("n2".to_owned(), PmixUnavailable::Missing);
        for (needs_pmix, inputs, code) in [
            (true, vec![lack()], 1),
            (false, vec![lack(), StepInput::Task(0, Joined)], 0),
            (false, vec![lack(), StepInput::JoinedByPmix(0)], 1),
            (false, vec![StepInput::JoinedByPmix(0), lack()], 1),
        ] {
            let mut course = course(EndingRules { needs_pmix, ..EndingRules::default() });
            let effects: Vec<StepEffect> =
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
        course.on(50, StepInput::Task(0, ended(0)));
        assert_eq!(course.on(150, StepInput::Tick), [StepEffect::Signal(SIGTERM)]);
        assert_eq!(course.on(150 + GRACE_MS, StepInput::Tick), [StepEffect::Signal(SIGKILL)]);
        assert_eq!((course.next_tick_ms(), course.result().cause), (None, StepCause::Itself));
    }
}
