//! Checks that a multi-node task's main command starts only after the coordination command has
//! returned on every node, and that processes of two attempts never run at the same time
//! (`task-execution.md` §13). The parts of a divided task must add up to its cores.

use lote_types::model::{AttemptRef, TaskKey};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct Gangs {
    /// Maps each subtask's attempt to the attempt of its multi-node task.
    parts: BTreeMap<AttemptRef, AttemptRef>,
    /// For each attempt of a multi-node task, the subtasks whose coordination command has returned.
    returned: BTreeMap<AttemptRef, BTreeSet<TaskKey>>,
    /// The number of nodes needed by each attempt whose main command may start.
    needed: BTreeMap<AttemptRef, u16>,
    /// The cores that each subtask was granted.
    cores: BTreeMap<AttemptRef, u32>,
    /// The total cores needed by each divided attempt whose main command may start.
    needed_cores: BTreeMap<AttemptRef, u32>,
}

impl Gangs {
    /// Records that `part` is a subtask of the multi-node attempt `whole`.
    pub fn coordinates(&mut self, whole: AttemptRef, part: AttemptRef) {
        self.parts.insert(part, whole);
    }

    pub fn coordinated(&mut self, part: AttemptRef) {
        if let Some(whole) = self.parts.get(&part) {
            self.returned.entry(*whole).or_default().insert(part.task);
        }
    }

    /// Records that the main command of a task on `instances` nodes is about to start.
    pub fn gathered(&mut self, whole: AttemptRef, instances: u16) {
        self.needed.insert(whole, instances);
    }

    pub fn holds_cores(&mut self, part: AttemptRef, cores: u32) {
        self.cores.insert(part, cores);
    }

    /// Like [`Gangs::gathered`], for a divided task.
    pub fn gathered_in_parts(&mut self, whole: AttemptRef, cores: u32) {
        self.needed_cores.insert(whole, cores);
    }

    fn check_parts(&self, whole: AttemptRef) -> Result<(), String> {
        let Some(needed) = self.needed_cores.get(&whole) else { return Ok(()) };
        let parts = self.returned.get(&whole).into_iter().flatten();
        let cores: u32 =
            parts.filter_map(|&task| self.cores.get(&AttemptRef { task, ..whole })).sum();
        if cores != *needed {
            return Err(format!("{whole} started with {cores} of {needed} cores"));
        }
        Ok(())
    }

    /// Checks the start of a process. `runs` tells whether another attempt's process is running.
    pub fn born(
        &self,
        attempt: AttemptRef,
        runs: impl Fn(AttemptRef) -> bool,
    ) -> Result<(), String> {
        let whole = match (self.parts.get(&attempt), self.needed.get(&attempt)) {
            (Some(whole), _) => *whole,
            (None, Some(needed)) => {
                let returned = self.returned.get(&attempt).map_or(0, BTreeSet::len);
                if returned != usize::from(*needed) {
                    return Err(format!(
                        "{attempt} started when {returned} of {needed} nodes were coordinated"
                    ));
                }
                attempt
            }
            (None, None) => {
                self.check_parts(attempt)?;
                attempt
            }
        };

        let is_earlier =
            |other: &AttemptRef| other.task == whole.task && other.attempt < whole.attempt;
        match self.parts.iter().find(|(part, of)| is_earlier(of) && runs(**part)) {
            Some((part, _)) => {
                Err(format!("{attempt} started while {part} runs, which is of an earlier attempt"))
            }
            None => Ok(()),
        }
    }
}
