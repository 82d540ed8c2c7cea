//! Checks that two processes of one task never run at the same time, and that no host uses more
//! slots than it has.
//!
//! A process on a frozen machine does not count until the machine resumes. By then the keeper has
//! killed the process if the lease has expired. Tasks that outlive the lease have their own rule,
//! `restarts_are_allowed`.

use crate::dense_map::get_or_grow;
use lote_types::model::{Attempt, AttemptRef, TaskKey};
use smallvec::SmallVec;

#[derive(Debug)]
struct LiveProcess {
    attempt: Attempt,
    host: u32,
    slots: u16,
    is_frozen: bool,
    outlives_lease: bool,
}

#[derive(Debug, Default)]
pub struct LiveProcesses {
    /// The live processes of each task, indexed by task key. A task seldom has more than one.
    by_task: Vec<SmallVec<[LiveProcess; 1]>>,
    count: u64,
    /// The slots in use, indexed by host number.
    slots_used: Vec<u32>,
}

impl LiveProcesses {
    pub fn record_start(
        &mut self,
        host: u32,
        attempt: AttemptRef,
        (slots, host_slots): (u16, u32),
        outlives_lease: bool,
    ) -> Result<(), String> {
        if !outlives_lease {
            self.check_exclusive(attempt, host)?;
        }
        if self.find(attempt).is_some() {
            return Err(format!(
                "{attempt} was started again on host {host} while it was still running"
            ));
        }

        let process =
            LiveProcess { attempt: attempt.attempt, host, slots, is_frozen: false, outlives_lease };
        get_or_grow(&mut self.by_task, attempt.task.0 as usize).push(process);
        self.count += 1;

        let used = get_or_grow(&mut self.slots_used, host as usize);
        *used += u32::from(slots);
        if *used > host_slots {
            return Err(format!(
                "the tasks on host {host} use {used} slots, but the host has only {host_slots}"
            ));
        }
        Ok(())
    }

    pub fn record_exit(&mut self, attempt: AttemptRef) {
        let Some(processes) = self.by_task.get_mut(attempt.task.0 as usize) else { return };
        let Some(index) = processes.iter().position(|process| process.attempt == attempt.attempt)
        else {
            return;
        };

        let process = processes.remove(index);
        self.count -= 1;
        self.slots_used[process.host as usize] -= u32::from(process.slots);
    }

    pub fn record_freeze(&mut self, host: u32) {
        let processes = self.by_task.iter_mut().flatten();
        processes
            .filter(|process| process.host == host)
            .for_each(|process| process.is_frozen = true);
    }

    pub fn record_thaw(&mut self, attempt: AttemptRef) -> Result<(), String> {
        let mut processes = self.by_task.get_mut(attempt.task.0 as usize).into_iter().flatten();
        let Some(process) = processes.find(|process| process.attempt == attempt.attempt) else {
            return Ok(());
        };

        process.is_frozen = false;
        let host = process.host;
        if process.outlives_lease { Ok(()) } else { self.check_exclusive(attempt, host) }
    }

    fn processes(&self, task: TaskKey) -> &[LiveProcess] {
        self.by_task.get(task.0 as usize).map_or(&[], SmallVec::as_slice)
    }

    fn find(&self, attempt: AttemptRef) -> Option<&LiveProcess> {
        self.processes(attempt.task).iter().find(|process| process.attempt == attempt.attempt)
    }

    /// Whether the attempt has a live process that is not frozen.
    pub fn is_running(&self, attempt: AttemptRef) -> bool {
        self.find(attempt).is_some_and(|process| !process.is_frozen)
    }

    pub fn has_process(&self, task: TaskKey) -> bool {
        !self.processes(task).is_empty()
    }

    /// How many processes there are.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn any_attempt(&self) -> Option<AttemptRef> {
        let tasks = (0..).map(TaskKey).zip(&self.by_task);
        let mut first_attempts = tasks.filter_map(|(task, processes)| {
            processes.first().map(|process| (task, process.attempt))
        });
        first_attempts.next().map(|(task, attempt)| AttemptRef { task, attempt })
    }

    fn check_exclusive(&self, attempt: AttemptRef, host: u32) -> Result<(), String> {
        let is_other = |other: &&LiveProcess| other.attempt != attempt.attempt && !other.is_frozen;
        match self.processes(attempt.task).iter().find(is_other) {
            None => Ok(()),
            Some(LiveProcess { attempt: other, host: other_host, .. }) => Err(format!(
                "{attempt} runs on host {host} while attempt {other} runs on host {other_host}"
            )),
        }
    }
}
