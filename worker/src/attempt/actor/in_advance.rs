//! Prepares a batch of queued tasks: one request reads their small inputs, and one blocking call
//! makes their directories.
//!
//! Nothing here fails a task. One that could not be prepared takes the usual steps when it starts,
//! and these report the reason.

use super::{AttemptActor, AttemptName, AttemptRecipients, AttemptSubject, plan};
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::attempt::stamped_inputs::with_digests;
use crate::context::{HostContext, NodeContext};
use crate::disk::layout::safe_relative_path;
use crate::node::state_machine::prepared_tasks::{EarlyInputFacts, Preparation};
use crate::transfer;
use crate::transfer::cluster_store::SmallInput;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{AttemptRef, FailureInfo, ResourceSource};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

type BlockingStep = Box<dyn FnOnce() -> Result<(), FailureInfo> + Send>;

/// The blocking work for one task.
struct TaskPreparation {
    attempt: AttemptRef,
    make_directories: BlockingStep,
    working_dir: PathBuf,
    /// `None` if the task fetches its inputs when it starts.
    inputs: Option<Vec<InputFile>>,
    finish_directories: Option<BlockingStep>,
    lacks_home: Arc<OnceLock<bool>>,
}

struct InputFile {
    /// Relative to the working directory.
    path: PathBuf,
    mode: u32,
    content: SmallInput,
}

/// Returns the tasks that are prepared.
pub(crate) async fn prepare_in_advance(
    host: Arc<HostContext>,
    node: Arc<NodeContext>,
    tasks: Vec<Arc<AssignedAttempt>>,
    parent: AttemptRecipients,
) -> Vec<(AttemptRef, Preparation)> {
    // These actors never start. They only describe the work, as they would for themselves.
    let now = host.clock.now();
    let describe = |work| {
        let subject = AttemptSubject::Task(work);
        AttemptActor::without_resources(host.clone(), node.clone(), subject, now, parent.clone())
    };
    let mut actors: Vec<AttemptActor> = tasks.into_iter().filter_map(describe).collect();
    for actor in actors.iter_mut().filter(|actor| plan::runs_as_person(&actor.subject)) {
        actor.user = actor.find_local_user().await;
    }

    let urls_by_task = Vec::from_iter(actors.iter().map(AttemptActor::early_urls));
    let urls: BTreeSet<&str> = urls_by_task.iter().flatten().flatten().copied().collect();
    let contents = host.store.read_small_inputs(urls).await;

    let mut work = Vec::new();
    for (actor, urls) in actors.iter().zip(&urls_by_task) {
        let inputs = if urls.is_some() { actor.early_inputs(&contents) } else { None };
        work.extend(actor.plan_preparation(inputs));
    }

    // If the node's actor is dropped, its successor may start these tasks in the same directories.
    let cancel = CancellationToken::new();
    let _cancel_on_drop = cancel.clone().drop_guard();
    let prepared = crate::spans::spawn_blocking(move || prepare_all(work, &cancel)).await;
    prepared.unwrap_or_else(|error| {
        tracing::warn!(%error, "could not prepare queued tasks");
        Vec::new()
    })
}

/// Blocks.
fn prepare_all(
    tasks: Vec<TaskPreparation>,
    cancel: &CancellationToken,
) -> Vec<(AttemptRef, Preparation)> {
    let mut written = Vec::new();
    for task in tasks.into_iter().take_while(|_| !cancel.is_cancelled()) {
        if let Err(failure) = (task.make_directories)() {
            log_failure(task.attempt, &failure.message);
            continue;
        }
        let write = |file: &InputFile| file.write_below(&task.working_dir);
        if let Err(error) = task.inputs.iter().flatten().try_for_each(write) {
            log_failure(task.attempt, &error);
            continue;
        }

        let preparation = Preparation {
            has_inputs: task.inputs.is_some(),
            lacks_home: task.lacks_home.get() == Some(&true),
        };
        written.push((task.attempt, preparation, task.finish_directories));
    }

    // A record of inputs waits for the next step of the file system's clock. In this order, only
    // one record of the batch does.
    let mut prepared = Vec::new();
    for (attempt, preparation, finish) in written.into_iter().take_while(|_| !cancel.is_cancelled())
    {
        match finish.map_or(Ok(()), |finish| finish()) {
            Ok(()) => prepared.push((attempt, preparation)),
            Err(failure) => log_failure(attempt, &failure.message),
        }
    }
    prepared
}

fn log_failure(attempt: AttemptRef, error: &dyn Display) {
    tracing::debug!(?attempt, %error, "could not prepare a queued task");
}

impl InputFile {
    /// Blocks.
    fn write_below(&self, working_dir: &Path) -> Result<(), transfer::Error> {
        if let Some(folder) = self.path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            std::fs::create_dir_all(working_dir.join(folder)).map_err(transfer::Error::Write)?;
        }
        self.content.write_to(&working_dir.join(&self.path), self.mode)
    }
}

impl AttemptActor {
    pub(crate) fn use_preparation(&mut self, preparation: Preparation) {
        // A task may clean up after earlier ones, by removing the directories beside its own.
        if !self.directories.working().is_dir() {
            return;
        }

        self.lacks_home.get_or_init(|| preparation.lacks_home);
        self.preparation = Some(preparation);
    }

    /// The URLs of all inputs, if they may be fetched early.
    fn early_urls(&self) -> Option<Vec<&str>> {
        let files = self.resource_files();
        let facts = EarlyInputFacts {
            files: files.len(),
            has_tree: self.subject.has_tree(),
            is_stamped: !self.subject.expected_contents().is_empty(),
            runs_beside_others: self.concurrent_task_count() > 1,
            may_free_slots: plan::may_free_slots(&self.host, &self.subject),
        };
        if !facts.may_fetch_early() {
            return None;
        }
        files.iter().map(|file| url_of(&file.source)).collect()
    }

    /// All inputs, if each has been read and is the one that the task's stamp describes.
    fn early_inputs(&self, contents: &BTreeMap<String, SmallInput>) -> Option<Vec<InputFile>> {
        let mut inputs = Vec::new();
        for (file, digest) in with_digests(self.resource_files(), self.subject.expected_contents())
        {
            let content = contents.get(url_of(&file.source)?)?.clone();
            let path = safe_relative_path(&file.file_path)?;
            if digest.is_some_and(|digest| digest != Digest::of_file(&content.manifest)) {
                return None;
            }
            inputs.push(InputFile { path, mode: file.file_mode, content });
        }
        Some(inputs)
    }

    fn plan_preparation(&self, inputs: Option<Vec<InputFile>>) -> Option<TaskPreparation> {
        let AttemptName::Task(attempt) = self.name else { return None };
        let finish = inputs.as_ref().and_then(|_| self.finish_directories());

        Some(TaskPreparation {
            attempt,
            make_directories: Box::new(self.make_directories()),
            working_dir: self.directories.working(),
            inputs,
            finish_directories: finish.map(|finish| Box::new(finish) as BlockingStep),
            lacks_home: Arc::clone(&self.lacks_home),
        })
    }
}

fn url_of(source: &ResourceSource) -> Option<&str> {
    let ResourceSource::HttpUrl(url) = source else { return None };
    Some(url)
}
