//! Replaces a batch script that has changed since the submission by its copy.

use super::launching::path_text;
use super::{AttemptActor, AttemptPlan};
use crate::attempt::batch_script;
use crate::attempt::state_machine::AttemptEvent;
use crate::users::output_files::as_user;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::FailureInfo;
use lote_types::spec::process::BatchScript;
use std::path::{Path, PathBuf};

impl AttemptPlan {
    /// The script that has to be compared. A snapshot has its own copy of a script in its folder,
    /// and the worker does not see the files of a node's system as the task does.
    pub(super) fn batch_script(&self) -> Option<&BatchScript> {
        let script = self.process()?.batch_script.as_deref()?;
        let is_in_snapshot = self.mounted().is_some_and(|mounted| {
            let folder = Path::new(&mounted.snapshot.folder.path);
            folder.join(&script.path).starts_with(folder)
        });
        (self.sees_machine_files() && !is_in_snapshot).then_some(script)
    }

    /// Returns whether the task runs the copy. Blocks.
    fn prepare_batch_script(&self) -> Result<bool, FailureInfo> {
        let Some(script) = self.batch_script() else { return Ok(false) };
        let working_dir = self.directories.working();
        let folder = self.process().and_then(|process| process.folder.as_ref());
        let folder = folder.map_or_else(|| working_dir.clone(), PathBuf::from);

        let prepare = || batch_script::prepare(script, &folder, &working_dir);
        as_user(self.task_user(), prepare).map_err(|error| {
            let message =
                format!("the submitted version of the script could not be provided: {error}");
            crate::attempt::fetch::local_failure(&error, "ResourceFileWriteFailed", message)
        })
    }
}

impl AttemptActor {
    pub(super) fn compare_batch_script(&mut self, ctx: &mut Context<Self>) {
        let plan = self.plan.clone();
        let comparison = crate::spans::spawn_blocking(move || plan.prepare_batch_script());

        let step = comparison.into_actor(self).map(|joined, actor, ctx| match joined {
            Ok(runs_copy) => {
                actor.runs_script_copy = matches!(runs_copy, Ok(true));
                actor.on_event(AttemptEvent::Prepared(runs_copy.map(drop)), ctx);
            }
            Err(join_error) => actor.crash(&join_error.to_string(), ctx),
        });
        self.cancellable = Some(ctx.spawn(step));
    }

    /// Puts the path of the copy into the command, if the script has changed.
    pub(super) fn use_script_copy(&self, arguments: &mut [String]) -> Result<(), &'static str> {
        if let Some(script) = self.plan.batch_script().filter(|_| self.runs_script_copy)
            && let Some(word) = arguments.iter_mut().find(|word| **word == script.path)
        {
            *word = path_text(self.plan.directories.working().join(script.copy_name()))?;
        }
        Ok(())
    }
}
