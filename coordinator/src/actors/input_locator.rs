//! Finds the files that tasks read from the cluster's own storage, and the nodes that hold them.
//! Used by [`lote_core::scheduling::locality`], for hints, and by `lote inspect task`.
//!
//! Counts only whole files that hosts fetch from one another. Small files are left out, and URL
//! signatures are not checked for expiry: neither makes much difference.

use super::message_builder::MessageBuilder;
use crate::chunks::blob_address;
use crate::chunks::swarm::Holdings;
use crate::engine::Engine;
use crate::stored_jobs::fingerprint::{Fingerprinters, input_path};
use lote_core::scheduling::locality::{ContentHolders, TaskInputs};
use lote_core::scheduling::locality_rank::{InputFile, NodeLocality, NodesByHost};
use lote_core::scheduling::{HintChange, TaskToHint};
use lote_core::state::Cluster;
use lote_core::state::blobs::BlobListEntry;
use lote_shared::chunks::Manifest;
use lote_types::model::{AccountId, JobKey, PoolKey, ResourceFile, ResourceSource, TaskKey};
use lote_types::protocol::input_hints::{HINTED_FILES_MAX, HintedFile, HintedTask, InputHints};
use lote_types::protocol::swarm::SWARM_BYTES_MIN;
use lote_types::spec::TaskSpec;
use lote_types::spec::stored_job::is_folder;

/// Maximum number of files considered per task; later files are ignored.
const FILES_MAX: usize = HINTED_FILES_MAX;

/// Finds the inputs of tasks and the hosts that hold them. Clones share their state.
#[derive(Debug, Clone)]
pub struct InputLocator {
    engine: Engine,
    builder: MessageBuilder,
    holdings: Holdings,
}

impl InputLocator {
    pub fn new(engine: Engine, builder: MessageBuilder, holdings: Holdings) -> InputLocator {
        InputLocator { engine, builder, holdings }
    }

    /// Returns the large input files of each of `tasks`. Reads the store, so it runs on a blocking
    /// thread.
    pub(crate) fn find_inputs(&self, tasks: &[TaskKey]) -> TaskInputs {
        let endpoints = self.builder.storage_endpoints(&self.engine);
        let inputs = |task: TaskKey| {
            let (job, mut spec) = self.load_task(task)?;
            for file in spec.resource_files.iter_mut().take(FILES_MAX) {
                if let ResourceSource::HttpUrl(url) | ResourceSource::ContainerUrl { url, .. } =
                    &mut file.source
                {
                    self.builder.redirect_own_url(&self.engine, url);
                }
            }

            let files = self
                .engine
                .read(|cluster| large_inputs(cluster, job, &endpoints, &spec.resource_files));
            Some(files.iter().map(input_file).collect::<Vec<_>>())
        };
        tasks.iter().map(|task| (*task, inputs(*task).unwrap_or_default().into())).collect()
    }

    /// Turns changes of hints into messages. A task is left out unless a launch would give it its
    /// inputs now. Reads the store, so it runs on a blocking thread.
    pub(super) fn permitted_hints(&self, changes: Vec<HintChange>) -> Vec<InputHints> {
        let mut fingerprinters = Fingerprinters::new(&self.engine);
        let mut messages = Vec::with_capacity(changes.len());
        for HintChange { node, kept, added } in changes {
            let permit = |hint: &TaskToHint| self.permitted_hint(&mut fingerprinters, hint);
            let added = added.iter().filter_map(permit).collect();
            messages.push(InputHints { node, kept, added });
        }
        messages
    }

    fn permitted_hint(
        &self,
        fingerprinters: &mut Fingerprinters<'_>,
        hint: &TaskToHint,
    ) -> Option<HintedTask> {
        let (job, mut spec) = self.load_task(hint.task)?;

        // As at a launch, the fingerprint shows that the job's owner may read the inputs. It does
        // not cover any other files.
        if let Err(reason) = fingerprinters.of(job)?.fingerprint(&spec) {
            tracing::debug!(task = %spec.id, reason, "a task's inputs are not fetched in advance");
            return None;
        }
        spec.resource_files.retain(|file| input_path(file).is_some());

        let mut files =
            self.engine.read(|cluster| large_inputs(cluster, job, &[], &spec.resource_files));
        files.retain(|file| hint.files.contains(&input_file(file)));
        Some(HintedTask { task: hint.task, files })
    }

    fn load_task(&self, task: TaskKey) -> Option<(JobKey, TaskSpec)> {
        let (account, job) =
            self.engine.read(|cluster| cluster.task(task).map(|task| (task.account, task.job)))?;
        Some((job, self.engine.task_spec(account, task).ok()??))
    }

    /// Resolves a URL of this cluster's storage to account, container and blob (empty for a
    /// container URL).
    pub fn resolve_url(&self, url: &str) -> Option<(AccountId, String, String)> {
        let endpoints = self.builder.storage_endpoints(&self.engine);
        let mut url = url.to_owned();
        self.builder.redirect_own_url(&self.engine, &mut url);
        self.engine.read(|cluster| resolve_storage_url(cluster, &endpoints, &url))
    }

    pub fn holdings(&self) -> &Holdings {
        &self.holdings
    }

    /// Ranks a pool's nodes by how much of `inputs` their hosts hold.
    pub fn held(&self, pool: PoolKey, inputs: &[InputFile]) -> Vec<NodeLocality> {
        let nodes = self.engine.read(|cluster| NodesByHost::for_pool(cluster, pool));
        nodes.rank(inputs, |content| self.holdings.of(content))
    }
}

fn input_file(file: &HintedFile) -> InputFile {
    InputFile { content: file.content.root, length: file.content.length }
}

/// Returns the large blobs among the `files` of a task of `job`, each content once.
fn large_inputs(
    cluster: &Cluster,
    job: JobKey,
    endpoints: &[String],
    files: &[ResourceFile],
) -> Vec<HintedFile> {
    let Some(job) = cluster.job(job) else { return Vec::new() };
    let account = job.account;
    // In other jobs, a name stands for all files that begin with it.
    let is_one_file = |file: &ResourceFile| {
        job.spec.stored.is_some() && input_path(file).is_some_and(|input| !is_folder(input.name))
    };

    let mut inputs: Vec<HintedFile> = Vec::new();
    for file in files.iter().take(FILES_MAX) {
        match &file.source {
            ResourceSource::HttpUrl(url) => {
                if let Some((account, container, name)) =
                    resolve_storage_url(cluster, endpoints, url)
                {
                    inputs.extend(large_blob(cluster, account, &container, &name));
                }
            }
            ResourceSource::ContainerUrl { url, prefix } => {
                if let Some((account, container, _)) = resolve_storage_url(cluster, endpoints, url)
                {
                    inputs.extend(large_blobs(cluster, account, &container, prefix));
                }
            }
            ResourceSource::AutoStorage { container, prefix: name } if is_one_file(file) => {
                inputs.extend(large_blob(cluster, account, container, name));
            }
            ResourceSource::AutoStorage { container, prefix } => {
                inputs.extend(large_blobs(cluster, account, container, prefix));
            }
            ResourceSource::Package { .. }
            | ResourceSource::NoPackage { .. }
            | ResourceSource::Mount { .. } => {}
        }

        if inputs.len() >= FILES_MAX {
            break;
        }
    }

    inputs.sort_unstable_by_key(input_file);
    inputs.dedup_by_key(|file| input_file(file));
    inputs.truncate(FILES_MAX);
    inputs
}

fn large_blob(
    cluster: &Cluster,
    account: AccountId,
    container: &str,
    name: &str,
) -> Option<HintedFile> {
    let blob = cluster.blobs().blob(account, container, name).ok()?;
    if_large(container, name, blob.content)
}

/// Returns the large blobs among the first whose names begin with `prefix`.
fn large_blobs(
    cluster: &Cluster,
    account: AccountId,
    container: &str,
    prefix: &str,
) -> Vec<HintedFile> {
    let page = cluster.blobs().list_blobs(account, container, prefix, None, "", FILES_MAX);
    let blob = |item: BlobListEntry| match item {
        BlobListEntry::Blob(name, blob) => if_large(container, name, blob.content),
        BlobListEntry::Prefix(_) => None,
    };
    page.map(|page| page.items.into_iter().filter_map(blob).collect()).unwrap_or_default()
}

fn if_large(container: &str, name: &str, content: Manifest) -> Option<HintedFile> {
    let is_large = content.length >= SWARM_BYTES_MIN;
    is_large.then(|| HintedFile { blob: format!("{container}/{name}"), content })
}

/// Resolves a URL below one of `endpoints` to account, container and blob (empty for a container
/// URL).
fn resolve_storage_url(
    cluster: &Cluster,
    endpoints: &[String],
    url: &str,
) -> Option<(AccountId, String, String)> {
    let located = blob_address::locate_below(endpoints, url)?;
    let (account, _) = cluster.account_by_name(&located.account)?;
    Some((account, located.container?, located.blob.unwrap_or_default()))
}
