//! Checks that a multi-node task's main command starts only after the coordination command has returned on every node,
//! and that processes of two attempts never run at the same time (`task-execution.md` §13).

use lote_shared::model::{AttemptRef, TaskKey};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct Gangs {
    /// Maps each subtask's attempt to the attempt of its multi-node task.
    parts: BTreeMap<AttemptRef, AttemptRef>,
    /// For each attempt of a multi-node task, the subtasks whose coordination command has returned.
    returned: BTreeMap<AttemptRef, BTreeSet<TaskKey>>,
    /// The number of nodes needed by each attempt whose main command may start.
    needed: BTreeMap<AttemptRef, u16>,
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

    /// Checks the start of a process. `runs` tells whether another attempt's process is running.
    pub fn born(&self, attempt: AttemptRef, runs: impl Fn(AttemptRef) -> bool) -> Result<(), String> {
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
            (None, None) => return Ok(()),
        };
        let is_earlier = |other: &AttemptRef| other.task == whole.task && other.attempt < whole.attempt;
        match self.parts.iter().find(|(part, of)| is_earlier(of) && runs(**part)) {
            Some((part, _)) => {
                Err(format!("{attempt} started while {part} runs, which is of an earlier attempt"))
            }
            None => Ok(()),
        }
    }
}
