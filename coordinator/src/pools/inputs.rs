//! Finds the files that tasks read from the cluster's own storage, and the nodes that hold them.
//! Used by [`lote_core::scheduling::locality`] and `lote inspect task`.
//!
//! Counts only whole files that hosts fetch from one another. Small files are left out, and URL
//! signatures are not checked for expiry: neither makes much difference.

use super::messages::MessageBuilder;
use crate::data::address;
use crate::data::swarm::Holdings;
use crate::engine::Engine;
use lote_core::scheduling::locality::{Holders, TaskInputs};
use lote_core::scheduling::near::{Held, Input, NodesOfHosts};
use lote_core::state::Cluster;
use lote_core::state::blobs::Item;
use lote_shared::chunks::Manifest;
use lote_types::model::{AccountId, PoolKey, ResourceFile, ResourceSource, TaskKey};
use lote_types::protocol::swarm::LEAST;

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
    pub fn of(&self, tasks: &[TaskKey]) -> TaskInputs {
        let endpoints = self.builder.storage_endpoints(&self.engine);
        let inputs = |task: TaskKey| {
            let account =
                self.engine.read(|cluster| Some(cluster.job(cluster.task(task)?.job)?.account))?;
            let spec = self.engine.task_spec(account, task).ok()??;
            Some(
                self.engine
                    .read(|cluster| of_files(cluster, account, &endpoints, &spec.resource_files)),
            )
        };
        tasks.iter().map(|task| (*task, inputs(*task).unwrap_or_default().into())).collect()
    }

    /// Resolves a URL of this cluster's storage to account, container and blob (empty for a
    /// container URL).
    pub fn named(&self, url: &str) -> Option<(AccountId, String, String)> {
        let endpoints = self.builder.storage_endpoints(&self.engine);
        self.engine.read(|cluster| named(cluster, &endpoints, url))
    }

    pub fn holdings(&self) -> &Holdings {
        &self.holdings
    }

    /// Ranks a pool's nodes by how much of `inputs` their hosts hold.
    pub fn held(&self, pool: PoolKey, inputs: &[Input]) -> Vec<Held> {
        let nodes = self.engine.read(|cluster| NodesOfHosts::of(cluster, pool));
        nodes.rank(inputs, |content| self.holdings.of(content))
    }
}

fn of_files(
    cluster: &Cluster,
    account: AccountId,
    endpoints: &[String],
    files: &[ResourceFile],
) -> Vec<Input> {
    let mut inputs = Vec::new();
    for file in files.iter().take(FILES_MAX) {
        let found = match &file.source {
            ResourceSource::HttpUrl(url) => named(cluster, endpoints, url)
                .and_then(|(account, container, blob)| {
                    cluster.blobs().blob(account, &container, &blob).ok()
                })
                .map(|blob| vec![blob.content]),
            ResourceSource::ContainerUrl { url, prefix } => named(cluster, endpoints, url)
                .map(|(account, container, _)| contents(cluster, account, &container, prefix)),
            ResourceSource::AutoStorage { container, prefix } => {
                Some(contents(cluster, account, container, prefix))
            }
            ResourceSource::Package { .. }
            | ResourceSource::NoPackage { .. }
            | ResourceSource::Mount { .. } => None,
        };

        let large = found.into_iter().flatten().filter(|content| content.length >= LEAST);
        inputs.extend(large.map(|content| Input { content: content.root, length: content.length }));
        if inputs.len() >= FILES_MAX {
            break;
        }
    }

    inputs.sort_unstable();
    inputs.dedup();
    inputs.truncate(FILES_MAX);
    inputs
}

fn contents(cluster: &Cluster, account: AccountId, container: &str, prefix: &str) -> Vec<Manifest> {
    let page = cluster.blobs().list_blobs(account, container, prefix, None, "", FILES_MAX);
    let blob = |item: Item| match item {
        Item::Blob(_, blob) => Some(blob.content),
        Item::Prefix(_) => None,
    };
    page.map(|page| page.items.into_iter().filter_map(blob).collect()).unwrap_or_default()
}

/// Resolves a URL below one of `endpoints` to account, container and blob (empty for a container
/// URL).
fn named(
    cluster: &Cluster,
    endpoints: &[String],
    url: &str,
) -> Option<(AccountId, String, String)> {
    let end = endpoints
        .iter()
        .find(|end| url.strip_prefix(*end).is_some_and(|rest| rest.starts_with('/')))?;
    let (_, name) = end.rsplit_once('/')?;
    let (account, _) = cluster.account_by_name(name)?;

    let parts = address::split(url)?;
    let hints = address::Hints { host: None, claimed: None, default: name };
    let named = address::locate(parts.path, hints, |it| it == name).ok()?;
    Some((account, named.container?, named.blob.unwrap_or_default()))
}
