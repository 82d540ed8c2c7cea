//! Prepares a batch of queued tasks: one request reads their small inputs, and one blocking call
//! makes their directories.
//!
//! Nothing here fails a task. One that could not be prepared takes the usual steps when it starts,
//! and these report the reason.

use super::{AttemptName, AttemptPlan};
use crate::attempt::assigned_attempt::Preparation;
use crate::attempt::stamped_inputs::with_digests;
use crate::context::HostContext;
use crate::disk::layout::safe_relative_path;
use crate::transfer;
use crate::transfer::cluster_store::SmallInput;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{AttemptRef, ResourceSource};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A task with more inputs fetches them itself, because together they may come from other workers.
const EARLY_INPUTS_MAX: usize = 8;

struct InputFile<'a> {
    /// Relative to the working directory.
    path: PathBuf,
    mode: u32,
    content: &'a SmallInput,
}

/// Returns the tasks that are prepared.
pub(crate) async fn prepare_in_advance(
    host: Arc<HostContext>,
    mut plans: Vec<AttemptPlan>,
) -> Vec<(AttemptRef, Preparation)> {
    for plan in plans.iter_mut().filter(|plan| plan.runs_as_person()) {
        plan.user = plan.find_local_user().await;
    }

    let urls: BTreeSet<&str> = plans.iter().filter_map(AttemptPlan::early_urls).flatten().collect();
    let contents = host.store.read_small_inputs(urls).await;

    // If the node's actor is dropped, its successor may start these tasks in the same directories.
    let cancel = CancellationToken::new();
    let _cancel_on_drop = cancel.clone().drop_guard();
    let preparing = crate::spans::spawn_blocking(move || prepare_all(&plans, &contents, &cancel));
    preparing.await.unwrap_or_else(|error| {
        tracing::warn!(%error, "could not prepare queued tasks");
        Vec::new()
    })
}

/// Blocks.
fn prepare_all(
    plans: &[AttemptPlan],
    contents: &BTreeMap<String, SmallInput>,
    cancel: &CancellationToken,
) -> Vec<(AttemptRef, Preparation)> {
    let log_failure = |attempt: AttemptRef, error: &str| {
        tracing::debug!(?attempt, error, "could not prepare a queued task");
    };

    let mut written = Vec::new();
    for plan in plans.iter().take_while(|_| !cancel.is_cancelled()) {
        let AttemptName::Task(attempt) = plan.name else { continue };
        match plan.write_early(contents) {
            Ok(preparation) => written.push((plan, attempt, preparation)),
            Err(error) => log_failure(attempt, &error),
        }
    }

    // A record of inputs waits for the next step of the file system's clock. In this order, only
    // one record of the batch does.
    let mut prepared = Vec::new();
    for (plan, attempt, preparation) in written.into_iter().take_while(|_| !cancel.is_cancelled()) {
        if preparation.has_inputs
            && plan.has_work_after_downloads()
            && let Err(failure) = plan.finish_directories()
        {
            log_failure(attempt, &failure.message);
            continue;
        }
        prepared.push((attempt, preparation));
    }
    prepared
}

impl InputFile<'_> {
    /// Blocks.
    fn write_below(&self, working_dir: &Path) -> Result<(), transfer::Error> {
        if let Some(folder) = self.path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            std::fs::create_dir_all(working_dir.join(folder)).map_err(transfer::Error::Write)?;
        }
        self.content.write_to(&working_dir.join(&self.path), self.mode)
    }
}

impl AttemptPlan {
    /// Makes the directories, and writes the inputs if all of them have been read. Blocks.
    fn write_early(&self, contents: &BTreeMap<String, SmallInput>) -> Result<Preparation, String> {
        let preparation = self.make_directories().map_err(|failure| failure.message)?;
        let Some(inputs) = self.early_urls().and_then(|_| self.early_inputs(contents)) else {
            return Ok(preparation);
        };

        let working_dir = self.directories.working();
        for input in inputs {
            input.write_below(&working_dir).map_err(|error| error.to_string())?;
        }
        Ok(Preparation { has_inputs: true, ..preparation })
    }

    /// The URLs of all inputs, if they may be fetched early.
    fn early_urls(&self) -> Option<Vec<&str>> {
        let files = self.resource_files();
        let has_few_files = files.len() <= EARLY_INPUTS_MAX && !self.subject.has_tree();
        // Only a stamp can show later that a result was made from an outdated input.
        let is_stamped = !self.subject.expected_contents().is_empty();
        // Tasks that run one at a time may pass their state on through a stored file.
        let runs_beside_others = self.concurrent_task_count() > 1;

        if !(has_few_files && is_stamped && runs_beside_others && self.may_free_slots()) {
            return None;
        }
        files.iter().map(|file| url_of(&file.source)).collect()
    }

    /// All inputs, if each has been read and is the one that the task's stamp describes.
    fn early_inputs<'a>(
        &self,
        contents: &'a BTreeMap<String, SmallInput>,
    ) -> Option<Vec<InputFile<'a>>> {
        let mut inputs = Vec::new();
        for (file, digest) in with_digests(self.resource_files(), self.subject.expected_contents())
        {
            let content = contents.get(url_of(&file.source)?)?;
            let path = safe_relative_path(&file.file_path)?;
            if digest.is_some_and(|digest| digest != Digest::of_file(&content.manifest)) {
                return None;
            }
            inputs.push(InputFile { path, mode: file.file_mode, content });
        }
        Some(inputs)
    }
}

fn url_of(source: &ResourceSource) -> Option<&str> {
    let ResourceSource::HttpUrl(url) = source else { return None };
    Some(url)
}
