//! The programs that own the jobs with `warm_tasks`, as `lote.Executor` does.
//!
//! Every live process of such a job borrows tasks, and runs their calls one at a time. Commands are
//! sent once and without waiting, so they may be lost, repeated or late. Some programs die, and
//! leave their loans to the cluster.

use crate::oracle::Oracle;
use crate::scenario::{JobScenario, Scenario};
use crate::workload::{self, ACCOUNT};
use crate::world::{Random, RandomStream};
use lote_core::state::tasks::warm_tasks::LoanChange;
use lote_core::state::{Action, Cluster, Command, HostState, IdempotencyKey, TaskRecord};
use lote_types::model::{AttemptRef, TaskKey};
use std::collections::BTreeMap;

pub const POLL_INTERVAL_MS: u64 = 400;
/// The coordinators' own idempotency keys are all lower.
const FIRST_KEY: u128 = 1 << 126;
const LOANS_MAX: u64 = 4;
/// The chances for each look at a warm task, per million.
const CALL_ENDS: u32 = 150_000;
const GIVES_BACK: u32 = 200_000;
const PROGRAM_DIES: u32 = 5_000;

/// What a program knows about one warm attempt.
#[derive(Debug, Default)]
struct Link {
    /// The task whose call is running.
    current: Option<TaskKey>,
    /// How each loan that the attempt is done with has to end.
    finished: BTreeMap<TaskKey, LoanChange>,
    is_dead: bool,
}

pub(crate) struct Executors {
    links: BTreeMap<AttemptRef, Link>,
    choices: RandomStream,
    next_key: u128,
    /// The planted bug of that name.
    returns_running_calls: bool,
}

impl Executors {
    pub fn new(random: Random, returns_running_calls: bool) -> Executors {
        Executors {
            links: BTreeMap::new(),
            choices: random.stream("executors", &[]),
            next_key: FIRST_KEY,
            returns_running_calls,
        }
    }

    /// Advances the calls of all warm tasks, and returns the commands to send.
    pub fn poll(
        &mut self,
        now_ms: u64,
        scenario: &Scenario,
        cluster: &Cluster,
        oracle: &mut Oracle,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        for job in cluster.all_jobs() {
            let settings = workload::find_job(scenario, job.id.as_str());
            if !settings.warm_tasks {
                continue;
            }

            for task in cluster.tasks_on_nodes(job.key, TaskKey::default()) {
                let Some(change) = self.advance(now_ms, settings, cluster, oracle, task) else {
                    continue;
                };
                self.next_key += 1;
                let action = Action::Loans { borrower: task.attempt_ref(), change };
                let key = IdempotencyKey(self.next_key);
                commands.push(Command { account: ACCOUNT, key, action });
            }
        }
        commands
    }

    fn advance(
        &mut self,
        now_ms: u64,
        settings: &JobScenario,
        cluster: &Cluster,
        oracle: &mut Oracle,
        task: &TaskRecord,
    ) -> Option<LoanChange> {
        let borrower = task.attempt_ref();
        let host = cluster.host_of_node(task.held_by()?)?;
        // While a machine is silent, its current call continues.
        if host.state != HostState::Joined || !oracle.is_running(borrower) {
            return None;
        }

        let link = self.links.entry(borrower).or_default();
        link.is_dead |= self.choices.chance(PROGRAM_DIES);
        if link.is_dead {
            return None;
        }

        // A job that may overlap stands for one in a snapshot.
        let awaits_files = settings.fault_rules().may_overlap;
        if let Some(key) = link.current {
            if self.returns_running_calls {
                return Some(LoanChange::GiveBack { tasks: vec![key] });
            }
            if !self.choices.chance(CALL_ENDS) {
                return None;
            }

            let exit_code = u8::from(self.choices.chance(settings.failing));
            oracle.calls.record_end(key, borrower, exit_code, awaits_files);
            link.current = None;
            let end = LoanChange::End { tasks: vec![key], exit_code, awaits_files };
            link.finished.insert(key, end);
        }

        let Some(key) = cluster.open_loans(borrower).map(|loan| loan.key).next() else {
            let count = self.choices.between(1, LOANS_MAX) as u32;
            let except = link.finished.keys().copied().collect();
            return Some(LoanChange::Take { count, except });
        };

        if self.choices.chance(GIVES_BACK) {
            link.finished.entry(key).or_insert(LoanChange::GiveBack { tasks: vec![key] });
        }
        if let Some(change) = link.finished.get(&key) {
            return Some(change.clone());
        }

        link.current = Some(key);
        if !awaits_files {
            oracle.call_began(now_ms, key, borrower);
        }
        None
    }
}
