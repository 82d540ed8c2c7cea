//! Asks the worker on the submitting machine to write task results back to the job's folder. Each
//! folder gets its results in order, one request at a time.

use crate::clock;
use crate::engine::Engine;
use crate::node_files::HostFiles;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lote_core::state::jobs::results::{
    CONTAINER_PREFIX, DeliveryOutcome, REASON_MAX, StoredResult,
};
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{AccountId, HostKey, JobKey};
use lote_types::protocol::folder::{FolderAction, FolderRequest, FolderResponse};
use lote_types::protocol::results_delivery::Delivery;
use lote_types::protocol::snapshot_results::{DeliveryRequest, DeliveryTarget};
use lote_types::spec::folder_snapshot::Snapshot;
use std::collections::BTreeSet;
use std::time::Duration;

/// The polling interval while the cluster state records task results. The interval is short because
/// `lote run` waits for their delivery.
const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(40);
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY_MS: u64 = 30_000;
const RESULTS_PER_REQUEST_MAX: usize = 128;
const CONCURRENT_FOLDERS_MAX: usize = 32;

type Destination = (HostKey, String);

struct DeliveryBatch {
    account: AccountId,
    host: HostKey,
    request: FolderRequest,
    job: JobKey,
    results: Vec<StoredResult>,
    /// Rounds and pieces of output that a later result has overtaken.
    outdated: Vec<StoredResult>,
}

pub async fn run(engine: &Engine, hosts: &HostFiles) {
    let mut busy = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    let mut changes = engine.watch_changes();
    loop {
        let started_at = clock::monotonic();
        let (batches, has_results) = engine.read(|cluster| {
            let jobs = cluster
                .accounts()
                .flat_map(|(account, _)| cluster.jobs_with_waiting_results(account));
            let free_slots = CONCURRENT_FOLDERS_MAX - busy.len();
            let batches: Vec<DeliveryBatch> = jobs
                .filter_map(|job| DeliveryBatch::for_job(cluster, job, &mut busy))
                .take(free_slots)
                .collect();
            (
                batches,
                cluster.accounts().any(|(account, _)| {
                    cluster.blobs().containers_with(account, CONTAINER_PREFIX).next().is_some()
                }),
            )
        });
        running.extend(batches.into_iter().map(|batch| batch.send(engine, hosts)));

        // Pause at least 50 times as long as the scan took, because thousands of jobs may be
        // waiting for an offline machine.
        let pause = if has_results { ACTIVE_POLL_INTERVAL } else { IDLE_POLL_INTERVAL }
            .max(clock::monotonic().saturating_sub(started_at) * 50);
        tokio::select! {
            Some(done) = running.next() => { busy.remove(&done); }
            () = tokio::time::sleep(pause), if has_results => {}
            () = changes.wait_after(pause) => {}
        }
    }
}

impl DeliveryBatch {
    fn for_job(
        cluster: &Cluster,
        job: &JobRecord,
        busy: &mut BTreeSet<Destination>,
    ) -> Option<DeliveryBatch> {
        let host = cluster.courier(job)?;
        let snapshot = job.spec.snapshot.as_deref()?;
        let destination = (host, snapshot.folder.path.clone());
        if busy.contains(&destination)
            || cluster
                .delivery_failure(job)
                .is_some_and(|(_, failed_at)| clock::wall() < failed_at.plus_ms(RETRY_DELAY_MS))
        {
            return None;
        }

        let container = cluster.results_container(job)?;
        let due = cluster.due_results(job, RESULTS_PER_REQUEST_MAX);
        let (outdated, results): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|result| result.is_outdated(container));

        let action =
            FolderAction::Write(Box::new(delivery_order(cluster, job, snapshot, &results)));

        if results.is_empty() && outdated.is_empty() {
            return None;
        }

        busy.insert(destination);
        let request = FolderRequest {
            folder: snapshot.folder.path.clone(),
            person: snapshot.person.clone(),
            action,
        };
        Some(DeliveryBatch { account: job.account, host, request, job: job.key, results, outdated })
    }

    async fn send(self, engine: &Engine, hosts: &HostFiles) -> Destination {
        let DeliveryBatch { account, host, request, job, results, outdated } = self;
        let folder = request.folder.clone();
        let outcomes: Vec<DeliveryOutcome> = match hosts.ask_about_folder(host, request).await {
            Ok(FolderResponse::Written(outcomes)) => outcomes,
            _ => Vec::new(),
        };

        let mut records: Vec<_> =
            outdated.iter().map(|result| result.record(&Ok(Delivery::default()))).collect();
        let mut failure = None;
        for (result, outcome) in results.iter().zip(outcomes) {
            match outcome {
                Ok(delivery) => {
                    records.push(result.record(&Ok(super::bounded_delivery(&delivery))))
                }
                Err(_) if result.is_log() => records.push(result.removal()),
                Err(reason) => failure = Some(reason.chars().take(REASON_MAX).collect()),
            }
        }

        let has_progress = !records.is_empty();
        let recorded = futures::future::try_join_all(
            records.into_iter().map(|actions| super::propose(engine, account, actions)),
        )
        .await;

        if let Some(reason) = failure
            && let Some(holder) = engine.read(|cluster| cluster.failure_holder(cluster.job(job)?))
        {
            // Without this record the delivery is only repeated sooner.
            let _ = super::propose(engine, account, holder.record(&Err(reason))).await;
        }

        if !has_progress || recorded.is_err() {
            tokio::time::sleep(IDLE_POLL_INTERVAL).await;
        }
        (host, folder)
    }
}

fn delivery_order(
    cluster: &Cluster,
    job: &JobRecord,
    snapshot: &Snapshot,
    results: &[StoredResult],
) -> DeliveryRequest {
    let snapshot_blob =
        cluster.blobs().blob(job.account, &snapshot.container, &snapshot.folder.id).ok();
    // A snapshot counts as taken one millisecond after the cluster's last command.
    let now = clock::wall().max(cluster.clock().plus_ms(1));

    DeliveryRequest {
        target: DeliveryTarget {
            job: job.id.clone(),
            identity: snapshot.identity,
            home: snapshot.home.clone(),
            now,
        },
        snapshot: snapshot_blob.map(|blob| (snapshot.folder.id.clone(), blob.content)),
        results: results
            .iter()
            .map(|result| (cluster.result_origin(job, result), result.content))
            .collect(),
    }
}
