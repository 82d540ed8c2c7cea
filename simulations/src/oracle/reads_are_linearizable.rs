//! Checks that a read reflects every answer that any client received before the read began. Tasks
//! are only added and completed, so a read must never return lower counts than were known at its
//! start.

/// The numbers of added and completed tasks at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskTally {
    pub tasks: u64,
    pub completed: u64,
}

#[derive(Debug, Default)]
pub struct ReadChecker {
    known: TaskTally,
}

impl ReadChecker {
    /// Returns the minimum task counts that a read starting now must see.
    pub fn known(&self) -> TaskTally {
        self.known
    }

    /// Records the total number of acknowledged tasks.
    pub fn record_added(&mut self, tasks: u64) {
        self.known.tasks = self.known.tasks.max(tasks);
    }

    /// Checks the counts that a read returned against the counts known `before` the read began.
    pub fn check_read(&mut self, before: TaskTally, seen: TaskTally) -> Result<(), String> {
        if seen.tasks < before.tasks || seen.completed < before.completed {
            return Err(format!(
                "a read returned {seen:?} after an earlier request had returned {before:?}"
            ));
        }

        self.known.tasks = self.known.tasks.max(seen.tasks);
        self.known.completed = self.known.completed.max(seen.completed);
        Ok(())
    }
}
