//! Checks that two processes of one task never run at the same time, and that no host uses more
//! slots than it has.
//!
//! A process on a frozen machine does not count until the machine resumes. By then the keeper has
//! killed the process if the lease has expired. Tasks that outlive the lease have their own rule,
//! `restarts_are_allowed`.

use crate::numbered::of_number;
use lote_types::model::{Attempt, AttemptRef, TaskKey};
use smallvec::SmallVec;

#[derive(Debug)]
struct Process {
    attempt: Attempt,
    host: u32,
    slots: u16,
    still: bool,
    outlives_lease: bool,
}

#[derive(Debug, Default)]
pub struct LiveProcesses {
    /// The live processes of each task, indexed by task key. A task seldom has more than one.
    of_task: Vec<SmallVec<[Process; 1]>>,
    count: u64,
    /// The slots in use, indexed by host number.
    slots_used: Vec<u32>,
}

impl LiveProcesses {
    pub fn born(
        &mut self,
        host: u32,
        attempt: AttemptRef,
        (slots, host_slots): (u16, u32),
        outlives_lease: bool,
    ) -> Result<(), String> {
        if !outlives_lease {
            self.alone(attempt, host)?;
        }
        if self.find(attempt).is_some() {
            return Err(format!("{attempt} was started again on host {host} while it runs"));
        }

        let process =
            Process { attempt: attempt.attempt, host, slots, still: false, outlives_lease };
        of_number(&mut self.of_task, attempt.task.0 as usize).push(process);
        self.count += 1;

        let used = of_number(&mut self.slots_used, host as usize);
        *used += u32::from(slots);
        if *used > host_slots {
            return Err(format!(
                "host {host} runs {used} slots' worth of tasks and has {host_slots}"
            ));
        }
        Ok(())
    }

    pub fn died(&mut self, attempt: AttemptRef) {
        let Some(processes) = self.of_task.get_mut(attempt.task.0 as usize) else { return };
        let Some(at) = processes.iter().position(|process| process.attempt == attempt.attempt)
        else {
            return;
        };

        let process = processes.remove(at);
        self.count -= 1;
        self.slots_used[process.host as usize] -= u32::from(process.slots);
    }

    pub fn frozen(&mut self, host: u32) {
        let processes = self.of_task.iter_mut().flatten();
        processes.filter(|process| process.host == host).for_each(|process| process.still = true);
    }

    pub fn thawed(&mut self, attempt: AttemptRef) -> Result<(), String> {
        let mut processes = self.of_task.get_mut(attempt.task.0 as usize).into_iter().flatten();
        let Some(process) = processes.find(|process| process.attempt == attempt.attempt) else {
            return Ok(());
        };

        process.still = false;
        let host = process.host;
        if process.outlives_lease { Ok(()) } else { self.alone(attempt, host) }
    }

    fn of(&self, task: TaskKey) -> &[Process] {
        self.of_task.get(task.0 as usize).map_or(&[], SmallVec::as_slice)
    }

    fn find(&self, attempt: AttemptRef) -> Option<&Process> {
        self.of(attempt.task).iter().find(|process| process.attempt == attempt.attempt)
    }

    /// Whether the attempt has a live process that is not frozen.
    pub fn runs(&self, attempt: AttemptRef) -> bool {
        self.find(attempt).is_some_and(|process| !process.still)
    }

    /// How many processes there are.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn any(&self) -> Option<AttemptRef> {
        let tasks = (0..).map(TaskKey).zip(&self.of_task);
        let mut first = tasks.filter_map(|(task, all)| all.first().map(|one| (task, one.attempt)));
        first.next().map(|(task, attempt)| AttemptRef { task, attempt })
    }

    fn alone(&self, attempt: AttemptRef, host: u32) -> Result<(), String> {
        let is_other = |other: &&Process| other.attempt != attempt.attempt && !other.still;
        match self.of(attempt.task).iter().find(is_other) {
            None => Ok(()),
            Some(Process { attempt: other, host: there, .. }) => Err(format!(
                "{attempt} runs on host {host} while attempt {other} runs on host {there}"
            )),
        }
    }
}
