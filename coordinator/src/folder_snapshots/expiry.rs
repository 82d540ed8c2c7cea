//! Deletes folder snapshots (trees) a week after their last job, and task results a week after
//! their delivery. Undelivered results are deleted a week after their job. The output that nodes
//! have stored is deleted with its tasks, or after their retention time.

use crate::engine::{Engine, Unavailable};
use lote_core::state::blobs::BlobAction;
use lote_core::state::blobs::owners::SNAPSHOTS;
use lote_core::state::jobs::results::{CONTAINER_PREFIX, StoredResult};
use lote_core::state::{Cluster, JobFilter, NOT_ENDED, Precondition};
use lote_types::model::{AccountId, Timestamp};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

const RETENTION_MS: u64 = 7 * 24 * 3_600_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The number of blobs examined each time the state's lock is taken.
const BATCH_SIZE: usize = 500;

pub async fn run(engine: &Engine) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;

        let accounts: Vec<AccountId> =
            engine.read(|cluster| cluster.accounts().map(|(id, _)| id).collect());
        for account in accounts {
            if let Err(error) = sweep_now(engine, account).await {
                tracing::debug!(%error, "could not delete old snapshots; will retry later");
            }
        }
    }
}

pub(crate) async fn sweep_now(engine: &Engine, account: AccountId) -> Result<(), Unavailable> {
    let before = Timestamp(engine.age_time().0.saturating_sub(RETENTION_MS));
    sweep(engine, account, before).await
}

/// Returns the folder snapshots (trees) of the jobs that had not ended by `before`. Also returns
/// the earliest snapshot time of an unfinished job, capped at `before`: results delivered since
/// then are still needed.
pub(super) async fn trees_in_use(
    engine: &Engine,
    account: AccountId,
    before: Timestamp,
) -> (BTreeSet<String>, Timestamp) {
    let mut trees = BTreeSet::new();
    let mut needed_since = before;
    let mut cursor = None;

    let scan = engine.read_in_batches(|cluster, budget| {
        for (end, job) in cluster.jobs_in(account, JobFilter::All, before, cursor) {
            cursor = Some((end, job.key));
            if let Some(snapshot) = &job.spec.snapshot {
                trees.extend(snapshot.trees().map(|tree| tree.id.clone()));
                needed_since =
                    if end == NOT_ENDED { needed_since.min(snapshot.taken) } else { needed_since };
            }
            if let Some(project) = job.spec.project() {
                trees.extend(project.snapshot.trees().map(|tree| tree.id.clone()));
            }
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });

    scan.await;
    (trees, needed_since)
}

/// Deletes the folder snapshots (trees) and task results that have been unused since `before`.
async fn sweep(engine: &Engine, account: AccountId, before: Timestamp) -> Result<(), Unavailable> {
    let containers: Vec<String> = engine.read(|cluster| {
        let all = [SNAPSHOTS, CONTAINER_PREFIX]
            .into_iter()
            .flat_map(|prefix| cluster.blobs().containers_with(account, prefix));
        all.map(|container| container.name.to_string()).collect()
    });
    if containers.is_empty() {
        return Ok(());
    }

    let (trees, needed_since) = trees_in_use(engine, account, before).await;
    for name in containers {
        let read_page = |cluster: &Cluster, after: &str| -> Vec<(String, Vec<BlobAction>)> {
            let Ok(container) = cluster.blobs().container(account, &name) else {
                return Vec::new();
            };

            if name.starts_with(CONTAINER_PREFIX) {
                let blobs =
                    container.blobs_from(String::new(), &format!("{after}\0")).take(BATCH_SIZE);
                let expirations = blobs.map(|blob| {
                    (blob.0.to_owned(), cluster.expiry_of(container, blob, before, needed_since))
                });
                return expirations.collect();
            }

            let expirations = container
                .blobs_from(String::new(), &format!("{after}\0"))
                .take(BATCH_SIZE)
                .map(|(id, blob)| {
                    // Delete only blobs named by a hash: under an older release, a user may have
                    // stored files in a container of this name.
                    let is_old = blake3::Hash::from_hex(id).is_ok()
                        && blob.version.modified < before
                        && !trees.contains(id);
                    let delete = BlobAction::Delete {
                        container: name.clone(),
                        blob: id.to_owned(),
                        condition: Precondition::default(),
                    };
                    (id.to_owned(), is_old.then_some(delete).into_iter().collect())
                });
            expirations.collect()
        };

        let mut after = String::new();
        loop {
            let expirations = engine.read(|cluster| read_page(cluster, &after));
            let Some((last, _)) = expirations.last() else { break };
            after.clone_from(last);

            futures::future::try_join_all(
                expirations
                    .into_iter()
                    .map(|(_, actions)| super::propose(engine, account, actions)),
            )
            .await?;
            tokio::task::yield_now().await;
        }

        // An empty container would block the account's removal.
        let is_removable = |cluster: &Cluster| {
            let container = cluster.blobs().container(account, &name);
            cluster.job_count(account) == 0
                && container
                    .is_ok_and(|container| StoredResult::all_in(container, "").next().is_none())
        };
        if name.starts_with(CONTAINER_PREFIX) && engine.read(is_removable) {
            super::propose(
                engine,
                account,
                vec![BlobAction::ContainerDelete { name, condition: Precondition::default() }],
            )
            .await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sled_store::MemoryStore;
    use lote_core::state::Action;
    use lote_core::state::testing::{
        ACCOUNT, World, admit_worker, capacity, host_joined, job_id, job_spec, pool_spec,
    };
    use lote_shared::chunks::Manifest;
    use lote_types::model::{DeallocationOption, Producer};
    use lote_types::spec::JobSpec;
    use lote_types::spec::folder_snapshot::{MOUNTS_LABEL, SentTree, Snapshot};
    use std::sync::Arc;

    fn apply(w: &mut World, actions: impl IntoIterator<Item = BlobAction>) {
        actions.into_iter().for_each(|action| _ = w.ok(Action::Blob(Box::new(action))));
    }

    fn job(w: &mut World, id: &str) {
        let folder =
            SentTree { path: "/p".to_owned(), id: blake3::hash(id.as_bytes()).to_string() };
        let put = BlobAction::Put {
            container: SNAPSHOTS.to_owned(),
            blob: folder.id.clone(),
            condition: Precondition::default(),
            content: Manifest::empty(),
            headers: Default::default(),
            metadata: Vec::new(),
            composed: None,
        };
        apply(w, [put]);
        let snapshot = Snapshot {
            folder,
            container: SNAPSHOTS.to_owned(),
            taken: w.cluster.clock(),
            ..Snapshot::default()
        };
        w.job_with(JobSpec { snapshot: Some(Box::new(snapshot)), ..job_spec(id, "p") });
    }

    #[tokio::test]
    async fn waiting_results_and_the_trees_of_open_jobs_never_expire() {
        let mut w = World::new();
        let mut machine = capacity(8);
        machine.labels.push((MOUNTS_LABEL.to_owned(), String::new()));
        w.ok(admit_worker("own"));
        w.ok(host_joined("own", "own", 1, machine));
        w.ok(Action::PoolAdd { spec: Box::new(pool_spec("p", 1, 1)) });
        let node = w.grant(w.pool_key("p"), w.cluster.host_by_peer("own").unwrap().key, true);
        w.ready(node);
        apply(
            &mut w,
            [BlobAction::ContainerCreate { name: SNAPSHOTS.to_owned(), metadata: Vec::new() }],
        );
        for id in ["delivered", "waiting"] {
            job(&mut w, id);
            let task = w.task(id, "1");
            let attempt = w.run(node, task);
            let producer = Producer { node, attempt };
            let ticket = w.cluster.result_ticket(producer);
            let admits =
                |w: &World, ticket, peer| w.cluster.result_slot(producer, ticket, peer).is_some();
            assert!(!admits(&w, None, "other"));

            let slot = w.cluster.result_slot(producer, None, "own").unwrap();
            let actions = slot.store(Manifest::empty(), Default::default()).unwrap();
            apply(&mut w, actions);
            w.exit(node, attempt, 0);
            assert!(!admits(&w, None, "own"), "the attempt has ended");
            assert!(admits(&w, ticket.as_ref(), "own") && !admits(&w, ticket.as_ref(), "other"));
            w.terminate(id).unwrap();
        }
        let result = w.cluster.results(w.job_record("delivered"), None, "").next().unwrap();
        apply(&mut w, result.record(&Ok(Default::default())));
        w.obey();
        w.pass_ms(1_000);
        job(&mut w, "open");
        let later = w.cluster.clock().plus_ms(1_000);
        assert_eq!(
            ["delivered", "waiting"].map(|id| w.cluster.is_outdated(w.job_record(id), later, 0)),
            [true, false]
        );

        let engine =
            crate::engine::direct::start(w.reload(), Arc::new(MemoryStore::new()), move || later);
        let stored = |id| {
            engine.read(|cluster| {
                let job = cluster.job_by_id(ACCOUNT, &job_id(id)).unwrap();
                (
                    cluster.trees_of(ACCOUNT, job.spec.snapshot.as_ref().unwrap()).is_ok(),
                    cluster.results(job, None, "").count(),
                )
            })
        };
        for (before, expected) in [
            (Timestamp(0), [(true, 1), (true, 1), (true, 0)]),
            (later, [(false, 0), (false, 1), (true, 0)]),
        ] {
            sweep(&engine, ACCOUNT, before).await.unwrap();
            assert_eq!(["delivered", "waiting", "open"].map(stored), expected);
        }

        // The week of a deleted job's results begins with the first sweep that misses the job.
        w.ok(Action::JobDelete {
            job: job_id("waiting"),
            condition: Precondition::default(),
            force: false,
        });
        w.obey();
        let engine =
            crate::engine::direct::start(w.reload(), Arc::new(MemoryStore::new()), move || later);
        for (before, is_kept) in [(later, true), (later, true), (later.plus_ms(1_000), false)] {
            sweep(&engine, ACCOUNT, before).await.unwrap();
            assert_eq!(
                engine
                    .read(|cluster| cluster.results_of_deleted(ACCOUNT, None, "waiting").is_some()),
                is_kept
            );
        }
    }

    #[tokio::test]
    async fn the_project_of_an_open_job_is_in_use() {
        let mut w = World::new();
        let project = serde_json::json!({ "snapshot": { "folder": { "path": "/p", "id": "t" } } });
        let stored = serde_json::from_value(serde_json::json!({ "project": project })).unwrap();
        w.job_with(JobSpec { stored, ..job_spec("open", "p") });

        let now = w.cluster.clock();
        let engine =
            crate::engine::direct::start(w.reload(), Arc::new(MemoryStore::new()), move || now);
        assert!(trees_in_use(&engine, ACCOUNT, now).await.0.contains("t"));
    }

    #[tokio::test]
    async fn stored_logs_come_from_the_tasks_host_and_last_as_long_as_its_files() {
        let mut w = World::new();
        w.ok(admit_worker("own"));
        w.ok(host_joined("own", "own", 1, capacity(8)));
        w.ok(Action::PoolAdd { spec: Box::new(pool_spec("p", 1, 1)) });
        let node = w.grant(w.pool_key("p"), w.cluster.host_by_peer("own").unwrap().key, true);
        w.ready(node);
        w.job("logged", "p");
        let task = w.task("logged", "1");
        let attempt = w.run(node, task);

        let store = |w: &World, peer| {
            let producer = Producer { node, attempt };
            w.cluster.store_logs(producer, peer, Manifest::empty(), Default::default())
        };
        assert!(store(&w, "other").is_none());
        let (_, actions) = store(&w, "own").unwrap();
        apply(&mut w, actions);
        w.exit(node, attempt, 0);
        w.ok(Action::NodeRevoke { node, option: DeallocationOption::Requeue });
        w.obey();

        for (id, days, is_kept) in [("soon", 6, true), ("leap", 2, true), ("later", 1, false)] {
            // Only a command advances the cluster's clock.
            w.pass_ms(days * 24 * 3_600_000);
            w.job(id, "p");

            let now = w.cluster.clock();
            let engine =
                crate::engine::direct::start(w.reload(), Arc::new(MemoryStore::new()), move || now);
            sweep(&engine, ACCOUNT, Timestamp(0)).await.unwrap();
            assert_eq!(engine.read(|cluster| cluster.stored_logs(attempt).is_some()), is_kept);
        }
    }
}
