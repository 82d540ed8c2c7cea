//! Keeps the history of an attempt's task: saves the logs that the attempt replaces, records its
//! usage, and notes an end after which the task may run again.

use super::{AttemptActor, AttemptPlan, AttemptSubject};
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::node_files::task_history::TaskHistory;
use crate::node_files::usage_recorder::RecordedAttempt;
use crate::temporary::TemporaryHandle;
use crate::users::{TaskUser, output_files};
use actix::{AsyncContext, Context};
use lote_types::model::{Attempt, AttemptOutcome, OutputTo};
use lote_types::protocol::files::AttemptRecord;
use lote_types::protocol::host::AttemptRole;
use std::io;
use std::time::Duration;

/// An attempt that ends sooner than this is never sampled.
const SAMPLING_DELAY: Duration = Duration::from_secs(1);
/// The time limit for noting an attempt's end. A user's output file may be on a server that hangs.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

impl AttemptPlan {
    /// The attempt, unless it is a start task, a job preparation or a job release.
    fn task_attempt(&self) -> Option<&AssignedAttempt> {
        match &self.subject {
            AttemptSubject::Task(work) if !work.is_chore() => Some(work),
            _ => None,
        }
    }

    /// The attempt's number, if it runs the task's own command. A coordination command has the
    /// number of its subtask instead.
    pub(super) fn history_number(&self) -> Option<Attempt> {
        let work = self.task_attempt()?;
        let is_own_command = !matches!(work.launch.part, AttemptRole::Coordination { .. });
        is_own_command.then_some(work.launch.attempt.attempt)
    }

    fn history(&self) -> Option<TaskHistory> {
        let root = &self.node.layout.root;
        let task_path = self.directories.directory.strip_prefix(root).ok()?;
        Some(TaskHistory::new(root, task_path, self.task_attempt()?.owner()))
    }

    /// Saves an earlier attempt's logs before this attempt replaces them. A failure does not stop
    /// the attempt. Blocks.
    pub(super) fn save_earlier_logs(&self) {
        let number = self.history_number();
        if number != Some(Attempt(1))
            && let Some(history) = self.history()
            && let Err(error) = history.save_logs_before(number)
        {
            let attempt = self.key();
            tracing::warn!(attempt, %error, "could not save an earlier attempt's logs");
        }
    }
}

impl AttemptActor {
    /// Called when the attempt's process has been started or adopted.
    pub(super) fn record_usage(&mut self, ctx: &mut Context<Self>) {
        self.counted_process = self.host.temporary.as_ref().map(TemporaryHandle::count_process);

        ctx.run_later(SAMPLING_DELAY, |actor, _| {
            let subject = actor.recorded_attempt().filter(|_| !actor.is_done);
            actor.recording = subject.map(|subject| actor.host.usage_recorder.record(subject));
        });
    }

    fn recorded_attempt(&self) -> Option<RecordedAttempt> {
        let work = self.plan.task_attempt()?;
        Some(RecordedAttempt {
            key: self.plan.key(),
            attempt: self.plan.history_number()?,
            history: self.plan.history()?,
            holder: (self.plan.node.grant.node, work.owner()),
            reserved: work.launch.grant.resources,
            started_ms: self.started.ms,
        })
    }

    /// Returns the work that notes the end of an attempt that did not succeed, so that its logs are
    /// saved if the task runs again.
    pub(super) fn note_end(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let has_succeeded =
            matches!(outcome, AttemptOutcome::Exited { exit_code: 0, upload: None });
        if has_succeeded || !self.machine.has_launched() {
            return None;
        }

        let attempt = self.plan.history_number()?;
        let history = self.plan.history()?;
        let user = self.plan.user.clone().ok()?;
        // After a failed setup the files still hold the output of an earlier run.
        let has_own_files = !self.plan.is_in_container() && self.failed_step.is_none();
        let output = self.written_output().filter(|output| has_own_files && !output.append);

        let key = self.plan.key();
        let note = move || {
            let noted = history.mark(attempt).and_then(|()| match &output {
                Some(output) => save_redirected(&history, attempt, output, user.as_ref()),
                None => Ok(()),
            });
            if let Err(error) = noted {
                tracing::warn!(attempt = key, %error, "could not record the end of an attempt");
            }
        };
        Some(async move {
            let _ = tokio::time::timeout(SAVE_TIMEOUT, crate::spans::spawn_blocking(note)).await;
        })
    }
}

/// Saves the ends of the user's output files, which the task's next run replaces.
fn save_redirected(
    history: &TaskHistory,
    attempt: Attempt,
    output: &OutputTo,
    user: Option<&TaskUser>,
) -> io::Result<()> {
    let stderr = output.stderr.as_ref().filter(|path| output.stdout.as_ref() != Some(*path));
    for (record, path) in
        [(AttemptRecord::Stdout, output.stdout.as_ref()), (AttemptRecord::Stderr, stderr)]
    {
        // The path need not be a regular file: `/dev/null` is common.
        if let Some(Ok(tail)) = path.map(|path| output_files::read_tail(path, user)) {
            history.save(attempt, record, tail.as_bytes())?;
        }
    }
    Ok(())
}
