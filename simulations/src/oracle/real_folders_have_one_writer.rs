//! Checks that two attempts of a task in a real folder never run at the same time.
//!
//! The writers of an attempt are the process of its command and, once that has started, its
//! subtasks on the other machines. A process on a frozen machine counts when the machine resumes:
//! the keeper must have killed it by then if a later attempt has started.

use lote_types::model::{AttemptRef, TaskKey};
use lote_types::protocol::host::AttemptRole;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct WriterChecker {
    /// The writers of each launched attempt of a task in a real folder.
    writers: BTreeMap<AttemptRef, Vec<AttemptRef>>,
    /// The attempt of each such task whose command has started last.
    latest: BTreeMap<TaskKey, AttemptRef>,
    /// The writers of the attempts that a later one has followed.
    replaced: BTreeSet<AttemptRef>,
}

impl WriterChecker {
    pub fn record_launch(&mut self, process: AttemptRef, role: AttemptRole) {
        let attempt = match role {
            AttemptRole::Coordination { number: 0, .. } => return,
            AttemptRole::Coordination { task, .. } => AttemptRef { task, ..process },
            AttemptRole::Whole | AttemptRole::Application => process,
        };
        self.writers.entry(attempt).or_default().push(process);
    }

    pub fn check_start(
        &mut self,
        attempt: AttemptRef,
        is_running: impl Fn(AttemptRef) -> bool,
    ) -> Result<(), String> {
        if !self.writers.contains_key(&attempt) {
            return Ok(());
        }

        let previous = self.latest.insert(attempt.task, attempt);
        let writers = previous.and_then(|previous| self.writers.remove(&previous));
        for writer in writers.unwrap_or_default() {
            if is_running(writer) {
                return Err(format!("{attempt} started while {writer} still writes in its folder"));
            }
            self.replaced.insert(writer);
        }
        Ok(())
    }

    pub fn check_thaw(&self, process: AttemptRef) -> Result<(), String> {
        if self.replaced.contains(&process) {
            return Err(format!("{process} continued after its task had started again"));
        }
        Ok(())
    }
}
