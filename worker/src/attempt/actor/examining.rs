//! Examines the end of an attempt, and the files of a failed one for the cause of the failure.

use super::AttemptActor;
use crate::attempt::coordination_command;
use crate::attempt::diagnose::{self, DiagnosisSources};
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_keeper::protocol::wire::ExitCause;
use lote_types::protocol::host::AttemptRole;
use std::time::Duration;

/// The time limit for examining a failed attempt's files.
pub(super) const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(10);

impl AttemptActor {
    pub(super) fn examine(&mut self, end: ProcessEnd, ctx: &mut Context<Self>) {
        let end = self.discount_tracer_memory(end);
        match self.stop_disk_watch(&end) {
            Some(explained) => self.examine_leftovers(explained, ctx),
            None if end.needs_diagnosis() => self.diagnose(end, ctx),
            None => self.examine_leftovers(self.detect_container_failure(end, ""), ctx),
        }
    }

    /// Works on another thread, because opening a task's file may block.
    fn diagnose(&self, failure: ProcessEnd, ctx: &mut Context<Self>) {
        let sources = DiagnosisSources {
            node_root: self.plan.node.layout.root.clone(),
            directories: self.plan.directories.clone(),
            stage: self.stage().0,
            reserved_disk_bytes: self.host.reserved_disk_bytes,
            output: self.written_output().map(|to| (to, self.plan.task_user().cloned())),
            is_excused_by_overlap: self.is_excused_by_overlap(),
        };

        let plan = self.plan.clone();
        let end = failure.clone();
        let examine = move || {
            if matches!(plan.role(), AttemptRole::Coordination { number: 0, .. }) {
                coordination_command::expose_primary_streams(&plan.directories);
            }
            (diagnose::examine(&sources), plan.find_tracer_exit(&end))
        };
        let diagnosis = crate::spans::spawn_blocking(examine);
        let diagnosis = tokio::time::timeout(DIAGNOSIS_TIMEOUT, diagnosis);
        ctx.spawn(diagnosis.into_actor(self).map(move |result, actor, ctx| {
            // If the attempt has ended by now, its report must not get these findings.
            if actor.is_done {
                return;
            }

            let (findings, tracer_exit) = result.ok().and_then(Result::ok).unwrap_or_default();
            let failure = actor.detect_container_failure(failure, findings.stderr_tail());
            let (failure, failure_line) = findings.apply_to(failure);
            let has_exited = matches!(failure, ProcessEnd::Exited { cause: ExitCause::Itself, .. });
            actor.failure_line = if has_exited && actor.plan.is_users_coordination() {
                coordination_command::label_failure(&failure_line)
            } else {
                failure_line
            };
            actor.failed_step = findings.failed_step;

            let failure = actor.detect_launch_failure(failure);
            let failure = actor.apply_tracer_exit(failure, tracer_exit);
            actor.on_event(AttemptEvent::Examined(failure), ctx);
        }));
    }
}
