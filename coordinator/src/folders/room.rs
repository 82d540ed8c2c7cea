//! Makes room for a person who has reached the storage limit. Deletes at once what
//! [`super::expiry`] would delete later, if no job has it.

use super::expiry::in_use;
use crate::clock;
use crate::engine::Engine;
use futures::{StreamExt, TryStreamExt, stream};
use lote_core::state::blobs::owners::SNAPSHOTS;
use lote_core::state::blobs::{BlobAction, Container, Headers};
use lote_core::state::folders::{CONTAINERS, StoredResult};
use lote_core::state::{Cluster, Condition};
use lote_shared::chunks::Manifest;
use lote_types::model::{AccountId, Timestamp};
use std::collections::BTreeSet;

/// The end of a refusal for the storage limit.
pub const ADVICE: &str =
    " Within a minute, `lote job delete` frees a job's snapshot and the results that came back.";
/// A newer snapshot stays, because its job may be about to be submitted.
const FRESH_MS: u64 = 20_000;
/// The most blobs that one call deletes, because a write waits for it.
const REMOVALS_MAX: usize = 10_000;
const AT_ONCE: usize = 256;

pub async fn free(engine: &Engine, account: AccountId, person: &str) {
    let before = Timestamp(clock::wall().0.saturating_sub(FRESH_MS));
    let (used, _) = in_use(engine, account, Timestamp(0)).await;

    let mut removals = Vec::new();
    engine.read(|cluster| {
        for container in cluster.blobs().containers_of(account, person) {
            if container.name.starts_with(SNAPSHOTS) {
                removals.extend(
                    unused_trees(cluster, account, container, &used, before)
                        .into_iter()
                        .map(|one| vec![one]),
                );
            } else if container.name.starts_with(CONTAINERS) {
                let orphans = StoredResult::all_in(container, "")
                    .filter(|result| result.is_delivered() && cluster.job(result.job).is_none());
                removals.extend(orphans.take(REMOVALS_MAX).map(|result| result.removal()));
            }
        }
    });

    removals.truncate(REMOVALS_MAX);
    let proposed = stream::iter(removals).map(|actions| super::propose(engine, account, actions));
    if let Err(error) = proposed.buffer_unordered(AT_ONCE).try_collect::<()>().await {
        tracing::debug!(%error, person, "could not delete unused snapshots; the next refused write tries again");
    }
}

/// The actions that remove the trees that are not `used`, and abandoned uploads, unless they were
/// written since `before`.
fn unused_trees(
    cluster: &Cluster,
    account: AccountId,
    container: &Container,
    used: &BTreeSet<String>,
    before: Timestamp,
) -> Vec<BlobAction> {
    // Under an older release, a user may have stored other files in a container of this name.
    let is_unused = |name: &str| blake3::Hash::from_hex(name).is_ok() && !used.contains(name);
    let blobs = || container.blobs_from(String::new(), "");
    // A copy of a used tree takes no room, and spares the next upload the unchanged blocks.
    let kept: BTreeSet<_> = blobs()
        .filter(|(name, _)| used.contains(*name))
        .map(|(_, blob)| blob.content.root)
        .collect();

    let mut actions = Vec::new();
    for (name, blob) in blobs() {
        if is_unused(name) && blob.version.modified < before && !kept.contains(&blob.content.root) {
            actions.push(BlobAction::Delete {
                container: container.name.to_string(),
                blob: name.to_owned(),
                condition: Condition::default(),
            });
        }
    }

    for (name, blocks) in cluster.blobs().staged_in(account, container) {
        if is_unused(name) && blocks.modified() < before {
            // Only writing a blob drops its staged blocks.
            actions.push(BlobAction::Put {
                container: container.name.to_string(),
                blob: name.to_owned(),
                condition: Condition::default(),
                content: Manifest::empty(),
                headers: Headers::default(),
                metadata: Vec::new(),
                composed: None,
            });
        }
    }
    actions
}
