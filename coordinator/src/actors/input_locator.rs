//! Finds the files that tasks read from the cluster's own storage, and the nodes that hold them.
//! Used by [`lote_core::scheduling::locality`] and `lote inspect task`.
//!
//! Counts only whole files that hosts fetch from one another. Small files are left out, and URL
//! signatures are not checked for expiry: neither makes much difference.

use super::message_builder::MessageBuilder;
use crate::chunks::blob_address;
use crate::chunks::swarm::Holdings;
use crate::engine::Engine;
use lote_core::scheduling::locality::{ContentHolders, TaskInputs};
use lote_core::scheduling::locality_rank::{InputFile, NodeLocality, NodesByHost};
use lote_core::state::Cluster;
use lote_core::state::blobs::BlobListEntry;
use lote_shared::chunks::Manifest;
use lote_types::model::{AccountId, PoolKey, ResourceFile, ResourceSource, TaskKey};
use lote_types::protocol::swarm::SWARM_BYTES_MIN;

/// Maximum number of files considered per task; later files are ignored.
const FILES_MAX: usize = 256;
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
    pub fn find_inputs(&self, tasks: &[TaskKey]) -> TaskInputs {
        let endpoints = self.builder.storage_endpoints(&self.engine);
        let inputs = |task: TaskKey| {
            let account =
                self.engine.read(|cluster| Some(cluster.job(cluster.task(task)?.job)?.account))?;
            let mut spec = self.engine.task_spec(account, task).ok()??;
            for file in spec.resource_files.iter_mut().take(FILES_MAX) {
                if let ResourceSource::HttpUrl(url) | ResourceSource::ContainerUrl { url, .. } =
                    &mut file.source
                {
                    self.builder.redirect_own_url(&self.engine, url);
                }
            }

            Some(
                self.engine.read(|cluster| {
                    large_inputs(cluster, account, &endpoints, &spec.resource_files)
                }),
            )
        };
        tasks.iter().map(|task| (*task, inputs(*task).unwrap_or_default().into())).collect()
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

fn large_inputs(
    cluster: &Cluster,
    account: AccountId,
    endpoints: &[String],
    files: &[ResourceFile],
) -> Vec<InputFile> {
    let mut inputs = Vec::new();
    for file in files.iter().take(FILES_MAX) {
        let manifests = match &file.source {
            ResourceSource::HttpUrl(url) => resolve_storage_url(cluster, endpoints, url)
                .and_then(|(account, container, blob)| {
                    cluster.blobs().blob(account, &container, &blob).ok()
                })
                .map(|blob| vec![blob.content]),
            ResourceSource::ContainerUrl { url, prefix } => {
                resolve_storage_url(cluster, endpoints, url).map(|(account, container, _)| {
                    list_manifests(cluster, account, &container, prefix)
                })
            }
            ResourceSource::AutoStorage { container, prefix } => {
                Some(list_manifests(cluster, account, container, prefix))
            }
            ResourceSource::Package { .. }
            | ResourceSource::NoPackage { .. }
            | ResourceSource::Mount { .. } => None,
        };

        let large =
            manifests.into_iter().flatten().filter(|content| content.length >= SWARM_BYTES_MIN);
        inputs.extend(
            large.map(|content| InputFile { content: content.root, length: content.length }),
        );
        if inputs.len() >= FILES_MAX {
            break;
        }
    }

    inputs.sort_unstable();
    inputs.dedup();
    inputs.truncate(FILES_MAX);
    inputs
}

fn list_manifests(
    cluster: &Cluster,
    account: AccountId,
    container: &str,
    prefix: &str,
) -> Vec<Manifest> {
    let page = cluster.blobs().list_blobs(account, container, prefix, None, "", FILES_MAX);
    let blob = |item: BlobListEntry| match item {
        BlobListEntry::Blob(_, blob) => Some(blob.content),
        BlobListEntry::Prefix(_) => None,
    };
    page.map(|page| page.items.into_iter().filter_map(blob).collect()).unwrap_or_default()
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
