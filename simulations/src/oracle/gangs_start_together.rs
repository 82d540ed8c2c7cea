//! Checks that a multi-node task's main command starts only after the coordination command has
//! returned on every node, and that processes of two attempts never run at the same time
//! (`task-execution.md` §13). The parts of a divided task must add up to its cores.
//!
//! Subtasks that outlive the lease may overlap, as far as `real_folders_have_one_writer` allows.

use lote_types::model::{AttemptRef, TaskKey};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct GangStartChecker {
    /// Maps each subtask's attempt to the attempt of its multi-node task.
    parts: BTreeMap<AttemptRef, AttemptRef>,
    /// The subtasks that keep running without a lease.
    outliving: BTreeSet<AttemptRef>,
    /// For each attempt of a multi-node task, the subtasks whose coordination command has returned.
    returned: BTreeMap<AttemptRef, BTreeSet<TaskKey>>,
    /// The number of nodes needed by each attempt whose main command may start.
    needed_nodes: BTreeMap<AttemptRef, u16>,
    /// The cores that each subtask was granted.
    cores: BTreeMap<AttemptRef, u32>,
    /// The total cores needed by each divided attempt whose main command may start.
    needed_cores: BTreeMap<AttemptRef, u32>,
}

impl GangStartChecker {
    /// Records that `part` is a subtask of the multi-node attempt `gang`.
    pub fn record_subtask(&mut self, gang: AttemptRef, part: AttemptRef, outlives_lease: bool) {
        self.parts.insert(part, gang);
        if outlives_lease {
            self.outliving.insert(part);
        }
    }

    pub fn record_coordinated(&mut self, part: AttemptRef) {
        if let Some(gang) = self.parts.get(&part) {
            self.returned.entry(*gang).or_default().insert(part.task);
        }
    }

    /// Records that the main command of a task on `instances` nodes is about to start.
    pub fn expect_nodes(&mut self, gang: AttemptRef, instances: u16) {
        self.needed_nodes.insert(gang, instances);
    }

    pub fn record_cores(&mut self, part: AttemptRef, cores: u32) {
        self.cores.insert(part, cores);
    }

    /// Like [`GangStartChecker::expect_nodes`], for a divided task.
    pub fn expect_cores(&mut self, gang: AttemptRef, cores: u32) {
        self.needed_cores.insert(gang, cores);
    }

    fn check_parts(&self, gang: AttemptRef) -> Result<(), String> {
        let Some(needed) = self.needed_cores.get(&gang) else { return Ok(()) };
        let parts = self.returned.get(&gang).into_iter().flatten();
        let cores: u32 =
            parts.filter_map(|&task| self.cores.get(&AttemptRef { task, ..gang })).sum();
        if cores != *needed {
            return Err(format!("{gang} started with {cores} of {needed} cores"));
        }
        Ok(())
    }

    /// Checks the start of a process. `is_running` tells whether another attempt's process is
    /// running.
    pub fn check_start(
        &self,
        attempt: AttemptRef,
        is_running: impl Fn(AttemptRef) -> bool,
    ) -> Result<(), String> {
        let gang = match (self.parts.get(&attempt), self.needed_nodes.get(&attempt)) {
            (Some(gang), _) => *gang,
            (None, Some(needed)) => {
                let returned = self.returned.get(&attempt).map_or(0, BTreeSet::len);
                if returned != usize::from(*needed) {
                    return Err(format!(
                        "{attempt} started when only {returned} of {needed} nodes had finished the \
                         coordination command"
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
            |other: &AttemptRef| other.task == gang.task && other.attempt < gang.attempt;
        let overlaps = |part: &AttemptRef| is_running(*part) && !self.outliving.contains(part);
        match self.parts.iter().find(|(part, primary)| is_earlier(primary) && overlaps(part)) {
            Some((part, _)) => Err(format!(
                "{attempt} started while {part}, which belongs to an earlier attempt, was still \
                 running"
            )),
            None => Ok(()),
        }
    }
}
