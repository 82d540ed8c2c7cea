//! Asks the worker on the submitting machine to write task results back to the job's folder. Each
//! folder gets its results in order, one request at a time.

use crate::clock;
use crate::engine::Engine;
use crate::node_files::HostFiles;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lote_core::state::folders::{CONTAINERS, Outcome, REASON_MAX, StoredResult};
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{AccountId, HostKey, JobKey};
use lote_types::protocol::delivery::Delivery;
use lote_types::protocol::folder::{Action, Request, Response};
use lote_types::protocol::results::{DeliveryOrder, DeliveryTarget, RESULTS_PROTOCOL};
use lote_types::spec::folder::Snapshot;
use std::collections::BTreeSet;
use std::time::Duration;

/// The polling interval while the cluster state records task results. The interval is short because
/// `lote run` waits for their delivery.
const LOOK_OFTEN: Duration = Duration::from_millis(40);
const LOOK_SELDOM: Duration = Duration::from_millis(500);
const REPEAT_FAILED_MS: u64 = 30_000;
const RESULTS_AT_ONCE: usize = 128;
const FOLDERS_AT_ONCE: usize = 32;

type Destination = (HostKey, String);

struct Parcel {
    account: AccountId,
    host: HostKey,
    request: Request,
    job: JobKey,
    results: Vec<StoredResult>,
    /// Rounds and pieces of output that a later result has overtaken.
    outdated: Vec<StoredResult>,
}

pub async fn run(engine: &Engine, hosts: &HostFiles) {
    let mut busy = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        let begun = clock::monotonic();
        let (parcels, has_results) = engine.read(|cluster| {
            let jobs = cluster
                .accounts()
                .flat_map(|(account, _)| cluster.jobs_with_waiting_results(account));
            let room = FOLDERS_AT_ONCE - busy.len();
            let parcels: Vec<Parcel> =
                jobs.filter_map(|job| Parcel::of(cluster, job, &mut busy)).take(room).collect();
            (
                parcels,
                cluster.accounts().any(|(account, _)| {
                    cluster.blobs().containers_with(account, CONTAINERS).next().is_some()
                }),
            )
        });
        running.extend(parcels.into_iter().map(|parcel| parcel.send(engine, hosts)));

        // Pause at least 50 times as long as the scan took, because thousands of jobs may be
        // waiting for an offline machine.
        let pause = if has_results { LOOK_OFTEN } else { LOOK_SELDOM }
            .max(clock::monotonic().saturating_sub(begun) * 50);
        tokio::select! {
            Some(done) = running.next() => { busy.remove(&done); }
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl Parcel {
    fn of(cluster: &Cluster, job: &JobRecord, busy: &mut BTreeSet<Destination>) -> Option<Parcel> {
        let host = cluster.courier(job)?;
        let snapshot = job.spec.snapshot.as_deref()?;
        let destination = (host, snapshot.folder.path.clone());
        if busy.contains(&destination)
            || cluster
                .delivery_failure(job)
                .is_some_and(|(_, at)| clock::wall() < at.plus_ms(REPEAT_FAILED_MS))
        {
            return None;
        }

        let container = cluster.results_container(job)?;
        let due = cluster.due_results(job, RESULTS_AT_ONCE);
        let (outdated, mut results): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|result| result.is_outdated(container));

        let action = if cluster.host_speaks(host, RESULTS_PROTOCOL) {
            Action::Write(Box::new(order(cluster, job, snapshot, &results)))
        } else {
            results.retain(|result| cluster.can_deliver(job, result));
            let contents =
                results.iter().map(|result| (result.task.clone(), result.content)).collect();
            Action::Deliver { job: job.id.clone(), results: contents }
        };

        if results.is_empty() && outdated.is_empty() {
            return None;
        }

        busy.insert(destination);
        let request = Request {
            folder: snapshot.folder.path.clone(),
            person: snapshot.person.clone(),
            action,
        };
        Some(Parcel { account: job.account, host, request, job: job.key, results, outdated })
    }

    async fn send(self, engine: &Engine, hosts: &HostFiles) -> Destination {
        let Parcel { account, host, request, job, results, outdated } = self;
        let folder = request.folder.clone();
        let outcomes: Vec<Outcome> = match hosts.ask_about_folder(host, request).await {
            Ok(Response::Written(outcomes)) => outcomes,
            Ok(Response::Delivered(outcomes)) => {
                outcomes.into_iter().map(|outcome| outcome.map(Delivery::from)).collect()
            }
            _ => Vec::new(),
        };

        let mut records: Vec<_> =
            outdated.iter().map(|result| result.record(&Ok(Delivery::default()))).collect();
        let mut failure = None;
        for (result, outcome) in results.iter().zip(outcomes) {
            match outcome {
                Ok(delivery) => records.push(result.record(&Ok(super::bounded(&delivery)))),
                Err(_) if result.is_log() => records.push(result.removal()),
                Err(why) => failure = Some(why.chars().take(REASON_MAX).collect()),
            }
        }

        let has_progress = !records.is_empty();
        let recorded = futures::future::try_join_all(
            records.into_iter().map(|actions| super::propose(engine, account, actions)),
        )
        .await;

        if let Some(why) = failure
            && let Some(holder) = engine.read(|cluster| cluster.failure_holder(cluster.job(job)?))
        {
            // Without this record the delivery is only repeated sooner.
            let _ = super::propose(engine, account, holder.record(&Err(why))).await;
        }

        if !has_progress || recorded.is_err() {
            tokio::time::sleep(LOOK_SELDOM).await;
        }
        (host, folder)
    }
}

fn order(
    cluster: &Cluster,
    job: &JobRecord,
    snapshot: &Snapshot,
    results: &[StoredResult],
) -> DeliveryOrder {
    let sent = cluster.blobs().blob(job.account, &snapshot.container, &snapshot.folder.id).ok();
    // A snapshot counts as taken one millisecond after the cluster's last command.
    let now = clock::wall().max(cluster.clock().plus_ms(1));

    DeliveryOrder {
        target: DeliveryTarget {
            job: job.id.clone(),
            identity: snapshot.identity,
            home: snapshot.home.clone(),
            now,
        },
        snapshot: sent.map(|blob| (snapshot.folder.id.clone(), blob.content)),
        results: results
            .iter()
            .map(|result| (cluster.origin_of(job, result), result.content))
            .collect(),
    }
}
