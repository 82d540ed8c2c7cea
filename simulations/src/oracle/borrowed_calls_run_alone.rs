//! Checks that a borrowed task's call never runs at the same time as another copy of it, and that a
//! task ends in a warm task only with the exit code of a call that really ran there.
//!
//! A call on a frozen machine counts when the machine resumes. Calls in snapshots may overlap, but
//! count only if their warm task has succeeded.

use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{AttemptRef, TaskKey};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
struct EndedCall {
    borrower: AttemptRef,
    exit_code: i32,
    awaits_files: bool,
}

#[derive(Debug, Default)]
pub struct CallChecker {
    /// The warm attempt in which each task's call has begun and not ended.
    running: BTreeMap<TaskKey, AttemptRef>,
    ended: BTreeMap<TaskKey, Vec<EndedCall>>,
    /// The warm attempts whose current call has been started again.
    replaced: BTreeSet<AttemptRef>,
}

impl CallChecker {
    /// Checks the start of a task's call: in a process of its own, or in `borrower`.
    pub fn check_start(
        &mut self,
        task: TaskKey,
        borrower: Option<AttemptRef>,
        is_running: impl Fn(AttemptRef) -> bool,
    ) -> Result<(), String> {
        let previous = self.running.remove(&task);
        self.running.extend(borrower.map(|borrower| (task, borrower)));

        let Some(previous) = previous else { return Ok(()) };
        if is_running(previous) {
            return Err(format!("task {task} started while {previous} still runs its call"));
        }
        self.replaced.insert(previous);
        Ok(())
    }

    pub fn record_end(
        &mut self,
        task: TaskKey,
        borrower: AttemptRef,
        exit_code: u8,
        awaits_files: bool,
    ) {
        self.running.remove(&task);
        let call = EndedCall { borrower, exit_code: exit_code.into(), awaits_files };
        self.ended.entry(task).or_default().push(call);
    }

    pub fn check_thaw(&self, process: AttemptRef) -> Result<(), String> {
        if self.replaced.contains(&process) {
            return Err(format!("{process} continued a call that had been started again"));
        }
        Ok(())
    }

    pub fn check_result(&self, cluster: &Cluster, task: &TaskRecord) -> Result<(), String> {
        let Some(warm_task) = cluster.ran_in(task.key) else { return Ok(()) };

        let is_source = |call: &EndedCall| {
            let has_files = warm_task.attempt_ref() == call.borrower && warm_task.ended.is_some();
            call.borrower.task == warm_task.key
                && Some(call.exit_code) == task.exit_code
                && (has_files || !call.awaits_files)
        };
        if self.ended.get(&task.key).is_some_and(|calls| calls.iter().any(is_source)) {
            return Ok(());
        }
        Err(format!("task {} ended in task {}, which has no such result", task.key, warm_task.key))
    }
}
