//! Tells the user of a file that a leftover process had open for writing when it was stopped.

use super::AttemptActor;
use crate::attempt::upload::UploadContext;
use crate::attempt::upload::cut_results::first_among_results;
use lote_keeper::leftovers::StoppedWriter;
use lote_types::model::{FailureInfo, OutputFile, StoreRules};
use lote_types::protocol::host::AttemptRole;
use std::path::Path;
use std::sync::Arc;

impl AttemptActor {
    /// Azure and Slurm stop such processes at once, and the kernel does so in a container.
    pub(super) fn waits_for_leftovers(&self) -> bool {
        self.plan.subject.follows_own_rules()
            && !self.plan.subject.is_slurm_job()
            && !self.plan.is_in_container()
            && self.plan.role() == AttemptRole::Whole
            && self.host.keeper_features.waits_for_leftovers()
    }

    fn take_stopped_writers(&self) -> Vec<StoppedWriter> {
        self.host.stopped_writers.lock().remove(&self.plan.key()).unwrap_or_default()
    }

    /// Returns the blocking check that no result is cut; `None` if no writer was stopped.
    pub(super) fn cut_results_check(
        &self,
        files: &[OutputFile],
        context: &UploadContext,
        rules: &StoreRules,
    ) -> Option<impl FnOnce() -> Result<(), FailureInfo> + Send + use<>> {
        let mut writers = self.take_stopped_writers();
        if writers.is_empty() {
            return None;
        }
        for writer in &mut writers {
            writer.path = self.written_path(std::mem::take(&mut writer.path));
        }

        let files = files.to_vec();
        let context = context.clone();
        let rules = rules.clone();
        let unfinished_file = Arc::clone(&self.unfinished_file);
        Some(move || {
            let Some(writer) = first_among_results(writers, &files, &context, &rules)? else {
                return Ok(());
            };

            let name = shown_name(&writer.path, &context.directories.working());
            if writer.is_cut {
                return Err(cut_failure(&name));
            }
            unfinished_file.get_or_init(|| name);
            Ok(())
        })
    }

    /// The file to warn of. If the attempt has stored nothing, any file may be its result.
    pub(super) fn file_of_stopped_writer(&self) -> Option<String> {
        let writers = self.take_stopped_writers();
        let any_file =
            writers.first().map(|it| shown_name(&it.path, &self.plan.directories.working()));
        self.unfinished_file.get().cloned().or(any_file)
    }
}

fn shown_name(path: &str, working_dir: &Path) -> String {
    let path = Path::new(path);
    path.strip_prefix(working_dir).unwrap_or(path).display().to_string()
}

fn cut_failure(name: &str) -> FailureInfo {
    let message = format!(
        "nothing was stored: a background process was still writing `{name}` long after the \
         command had ended; let the command wait for it, for example with `wait`"
    );
    FailureInfo::user("FileUploadIncomplete", message).with("FilePath", name)
}
