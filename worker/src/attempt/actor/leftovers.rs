//! Fails an attempt whose command has succeeded, if the keeper had to stop a background process
//! that had not finished its work.

use super::AttemptActor;
use crate::attempt::environment::expand;
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use crate::attempt::upload::cut_results::first_among_results;
use actix::Context;
use lote_keeper::leftovers::StoppedWork;
use lote_keeper::protocol::wire::ExitCause;
use lote_types::model::{FailureInfo, OutputFile, UploadCondition};
use lote_types::protocol::host::AttemptRole;
use std::path::Path;

impl AttemptActor {
    /// Azure and Slurm stop such processes at once, and the kernel does so in a container.
    pub(super) fn waits_for_leftovers(&self) -> bool {
        self.plan.subject.follows_own_rules()
            && !self.plan.subject.is_slurm_job()
            && !self.plan.is_in_container()
            && self.plan.role() == AttemptRole::Whole
            && self.host.keeper_features.waits_for_leftovers()
    }

    /// The patterns of `--store` and `--collect`, for the keeper.
    pub(super) fn result_patterns(&self, environment: &[(String, String)]) -> Vec<String> {
        if !self.waits_for_leftovers() || !self.host.keeper_features.knows_result_patterns() {
            return Vec::new();
        }

        let value_of = |name: &str| {
            environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
        };
        let stored = self.results_of_success().map(|file| expand(&file.pattern, value_of));
        let collected = self.plan.process().into_iter().flat_map(|it| it.collected.clone());
        stored.chain(collected).collect()
    }

    fn results_of_success(&self) -> impl Iterator<Item = &OutputFile> {
        let files = self.plan.subject.results().iter();
        files.filter(|file| file.condition != UploadCondition::TaskFailure)
    }

    /// Ends the examination of a command that has not failed.
    pub(super) fn examine_leftovers(&mut self, end: ProcessEnd, ctx: &mut Context<Self>) {
        let stopped = self.host.stopped_work.lock().remove(&self.plan.key());
        let (Some(mut stopped), &ProcessEnd::Exited { cause: ExitCause::Itself, survivors, .. }) =
            (stopped, &end)
        else {
            return self.on_event(AttemptEvent::Examined(end), ctx);
        };
        for work in &mut stopped {
            work.path = work.path.take().map(|path| self.written_path(path));
        }

        let files: Vec<OutputFile> = self.results_of_success().cloned().collect();
        let context = self.upload_context(&files);
        let rules = self.plan.subject.store_rules().clone();
        let find_failure = move || {
            let cut = match stopped.iter().find(|work| work.is_cut) {
                Some(work) => Ok(Some(work.clone())),
                None if files.is_empty() => Ok(None),
                None => first_among_results(stopped, &files, &context, &rules),
            };
            let folder = context.folder.clone().unwrap_or_else(|| context.directories.working());
            cut.map_or_else(Some, |cut| Some(failure_of(&cut?, &folder)))
        };

        let search = crate::spans::spawn_blocking(find_failure);
        let to_event = move |failure: Option<FailureInfo>| {
            let unfinished = |failure| ProcessEnd::Unfinished { failure, survivors };
            AttemptEvent::Examined(failure.map_or(end, unfinished))
        };
        self.spawn_step(async { search.await.map_err(|error| error.to_string()) }, to_event, ctx);
    }
}

fn failure_of(work: &StoppedWork, folder: &Path) -> FailureInfo {
    let file = work.path.as_deref().map(Path::new).map(|it| it.strip_prefix(folder).unwrap_or(it));
    let activity = match file {
        Some(file) => format!("writing `{}`", file.display()),
        None => "working".to_owned(),
    };
    let message = format!(
        "the background process `{}` was still {activity} long after the command had ended, and \
         was stopped; end the command with `wait`, or with `kill $!` if the process is only a \
         helper",
        work.process
    );

    let failure = FailureInfo::user("FileUploadIncomplete", message);
    match file {
        Some(file) => failure.with("FilePath", file.display().to_string()),
        None => failure,
    }
}
