//! Deletes trees a week after their last job, and results a week after their delivery. Other results go only with their job.

use crate::api::blob::reserved::SNAPSHOTS;
use crate::clock;
use crate::engine::{Engine, Unavailable};
use crate::state::blobs::BlobAction;
use crate::state::folders::{CONTAINERS, StoredResult};
use crate::state::{Cluster, Condition, JobFilter, NOT_YET};
use lote_shared::model::{AccountId, Timestamp};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

const KEPT_MS: u64 = 7 * 24 * 3_600_000;
const LOOK_EVERY: Duration = Duration::from_secs(10 * 60);
/// Blobs that are looked at while the state is locked.
const PAGE: usize = 500;

pub async fn run(engine: &Engine) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let (accounts, now): (Vec<AccountId>, _) =
            engine.read(|cluster| (cluster.accounts().map(|(id, _)| id).collect(), cluster.age_clock()));
        for account in accounts {
            if let Err(error) =
                sweep(engine, account, Timestamp(now.min(clock::wall()).0.saturating_sub(KEPT_MS))).await
            {
                tracing::debug!(%error, "could not delete old snapshots; will retry later");
            }
        }
    }
}

/// Returns the trees of the jobs that had not ended by `before`, and the time from which on open jobs start with delivered results.
async fn in_use(engine: &Engine, account: AccountId, before: Timestamp) -> (BTreeSet<String>, Timestamp) {
    let (mut trees, mut needed, mut seen) = (BTreeSet::new(), before, None);
    let looking = engine.by_turns(|cluster, turn| {
        for (end, job) in cluster.jobs_in(account, JobFilter::All, before, seen) {
            seen = Some((end, job.key));
            if let Some(snapshot) = &job.spec.snapshot {
                trees.extend(snapshot.trees().map(|tree| tree.id.clone()));
                needed = if end == NOT_YET { needed.min(snapshot.taken) } else { needed };
            }
            if turn.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    looking.await;
    (trees, needed)
}

/// Deletes the trees and results that were last of use before this time.
pub(crate) async fn sweep(engine: &Engine, account: AccountId, before: Timestamp) -> Result<(), Unavailable> {
    let containers: Vec<String> = engine.read(|cluster| {
        let all = [SNAPSHOTS, CONTAINERS]
            .into_iter()
            .flat_map(|prefix| cluster.blobs().containers_with(account, prefix));
        all.map(|container| container.name.to_string()).collect()
    });
    if containers.is_empty() {
        return Ok(());
    }
    let (trees, needed) = in_use(engine, account, before).await;
    for name in containers {
        // The container would keep its account from being removed.
        if name.starts_with(CONTAINERS) && engine.read(|cluster| cluster.job_count(account)) == 0 {
            super::propose(
                engine,
                account,
                vec![BlobAction::ContainerDelete { name, condition: Condition::default() }],
            )
            .await?;
            continue;
        }
        let page = |cluster: &Cluster, after: &str| -> Vec<(String, Vec<BlobAction>)> {
            let Ok(container) = cluster.blobs().container(account, &name) else { return Vec::new() };
            if name.starts_with(CONTAINERS) {
                let judged = StoredResult::all_in(container, after).take(PAGE).map(|result| {
                    let is_old = cluster.job(result.job).is_none()
                        || ((result.is_delivered() || result.is_log()) && result.changed < needed);
                    (result.name.clone(), if is_old { result.removal() } else { Vec::new() })
                });
                return judged.collect();
            }
            let judged =
                container.blobs_from(String::new(), &format!("{after}\0")).take(PAGE).map(|(id, blob)| {
                    // With a release a user may have made a container of this name, and the files in it stay.
                    let is_old = blake3::Hash::from_hex(id).is_ok()
                        && blob.version.modified < before
                        && !trees.contains(id);
                    let delete = BlobAction::Delete {
                        container: name.clone(),
                        blob: id.to_owned(),
                        condition: Condition::default(),
                    };
                    (id.to_owned(), is_old.then_some(delete).into_iter().collect())
                });
            judged.collect()
        };
        let mut after = String::new();
        loop {
            let judged = engine.read(|cluster| page(cluster, &after));
            let Some((last, _)) = judged.last() else { break };
            after.clone_from(last);
            futures::future::try_join_all(
                judged.into_iter().map(|(_, actions)| super::propose(engine, account, actions)),
            )
            .await?;
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}
