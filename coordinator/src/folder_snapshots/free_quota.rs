//! Makes room for a person who has reached the storage limit, or on a full disk. Deletes at once
//! what [`super::expiry`] would delete later, if no job has it.

use super::expiry::trees_in_use;
use crate::engine::{Engine, Unavailable};
use futures::{StreamExt, TryStreamExt, stream};
use lote_core::state::blobs::owners::SNAPSHOTS;
use lote_core::state::blobs::{BlobAction, BlobContainer, Headers};
use lote_core::state::jobs::results::{CONTAINER_PREFIX, StoredResult};
use lote_core::state::{Cluster, Precondition};
use lote_shared::chunks::Manifest;
use lote_types::model::{AccountId, Timestamp};
use std::collections::BTreeSet;

/// The end of a refusal for the storage limit.
pub const QUOTA_HINT: &str = " `lote job delete` frees the space of a job's snapshot and its \
                              returned results within a minute.";
/// A newer snapshot stays, because its job may be about to be submitted.
const SNAPSHOT_AGE_MIN_MS: u64 = 20_000;
/// The most blobs that one call deletes, because a write waits for it.
const REMOVALS_MAX: usize = 10_000;
const CONCURRENT_PROPOSALS_MAX: usize = 256;

/// Makes room for one person. After a failure, the next refused write tries again.
pub async fn delete_unused_of(engine: &Engine, account: AccountId, person: &str) {
    let is_theirs = |container: &BlobContainer| container.owner_name() == Some(person);
    if let Err(error) = delete_unused(engine, account, is_theirs).await {
        tracing::debug!(%error, person, "could not delete unused snapshots");
    }
}

/// Makes room in all accounts.
pub async fn delete_all_unused(engine: &Engine) -> Result<(), Unavailable> {
    let accounts: Vec<AccountId> =
        engine.read(|cluster| cluster.accounts().map(|(id, _)| id).collect());
    for account in accounts {
        delete_unused(engine, account, |_| true).await?;
    }
    Ok(())
}

async fn delete_unused(
    engine: &Engine,
    account: AccountId,
    is_selected: impl Fn(&BlobContainer) -> bool,
) -> Result<(), Unavailable> {
    // A follower may not know yet of a job that uses a snapshot.
    engine.linearize().await?;
    let before = Timestamp(engine.now().0.saturating_sub(SNAPSHOT_AGE_MIN_MS));
    let (used, _) = trees_in_use(engine, account, Timestamp(0)).await;

    let mut removals = Vec::new();
    engine.read(|cluster| {
        let containers = [SNAPSHOTS, CONTAINER_PREFIX]
            .into_iter()
            .flat_map(|prefix| cluster.blobs().containers_with(account, prefix));
        for container in containers.filter(|container| is_selected(container)) {
            if container.name.starts_with(SNAPSHOTS) {
                removals.extend(
                    unused_trees(cluster, account, container, &used, before)
                        .into_iter()
                        .map(|action| vec![action]),
                );
            } else {
                let orphans = StoredResult::all_in(container, "")
                    .filter(|result| result.is_delivered() && cluster.job(result.job).is_none());
                removals.extend(orphans.take(REMOVALS_MAX).map(|result| result.removal()));

                let blobs = container.blobs_from(String::new(), "");
                let expired = blobs.filter(|(name, blob)| cluster.is_expired_output(name, blob));
                removals.extend(expired.take(REMOVALS_MAX).map(|(name, _)| {
                    vec![BlobAction::Delete {
                        container: container.name.to_string(),
                        blob: name.to_owned(),
                        condition: Precondition::default(),
                    }]
                }));
            }
        }
    });

    removals.truncate(REMOVALS_MAX);
    let proposed = stream::iter(removals).map(|actions| super::propose(engine, account, actions));
    proposed.buffer_unordered(CONCURRENT_PROPOSALS_MAX).try_collect().await
}

/// The actions that remove the trees that are not `used`, and abandoned uploads, unless they were
/// written since `before`.
fn unused_trees(
    cluster: &Cluster,
    account: AccountId,
    container: &BlobContainer,
    used: &BTreeSet<String>,
    before: Timestamp,
) -> Vec<BlobAction> {
    // Under an older release, a user may have stored other files in a container of this name.
    let is_unused = |name: &str| blake3::Hash::from_hex(name).is_ok() && !used.contains(name);
    let blobs = || container.blobs_from(String::new(), "");
    // A copy of a used tree takes no room, and spares the next upload the unchanged blocks.
    let used_roots: BTreeSet<_> = blobs()
        .filter(|(name, _)| used.contains(*name))
        .map(|(_, blob)| blob.content.root)
        .collect();

    let mut actions = Vec::new();
    for (name, blob) in blobs() {
        if is_unused(name)
            && blob.version.modified < before
            && !used_roots.contains(&blob.content.root)
        {
            // A tree that is uploaded again in the meantime has a new job.
            let if_match = Some(vec![blob.version.etag_text()]);
            actions.push(BlobAction::Delete {
                container: container.name.to_string(),
                blob: name.to_owned(),
                condition: Precondition { if_match, ..Precondition::default() },
            });
        }
    }

    for (name, blocks) in cluster.blobs().staged_in(account, container) {
        if is_unused(name) && blocks.modified() < before {
            // Only writing a blob drops its staged blocks.
            actions.push(BlobAction::Put {
                container: container.name.to_string(),
                blob: name.to_owned(),
                condition: Precondition::default(),
                content: Manifest::empty(),
                headers: Headers::default(),
                metadata: Vec::new(),
                composed: None,
            });
        }
    }
    actions
}
