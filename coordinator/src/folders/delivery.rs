//! Asks the worker on the submitting machine to write task results back to the job's folder. Each folder gets its results in order, one
//! request at a time.

use crate::clock;
use crate::engine::Engine;
use crate::node_files::HostFiles;
use crate::state::folders::{CONTAINERS, Outcome, StoredResult};
use crate::state::{Cluster, JobRecord};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lote_shared::model::{AccountId, HostKey};
use lote_shared::protocol::folder::{Action, Request, Response};
use std::collections::BTreeSet;
use std::time::Duration;

/// The polling interval while the cluster state records task results. The interval is short because `lote run` waits for their delivery.
const LOOK_OFTEN: Duration = Duration::from_millis(40);
const LOOK_SELDOM: Duration = Duration::from_millis(500);
const REPEAT_FAILED_MS: u64 = 30_000;
const RESULTS_AT_ONCE: usize = 128;
const FOLDERS_AT_ONCE: usize = 32;
const REASON_MAX: usize = 500;

type Destination = (HostKey, String);

struct Parcel {
    account: AccountId,
    host: HostKey,
    request: Request,
    results: Vec<StoredResult>,
}

pub async fn run(engine: &Engine, hosts: &HostFiles) {
    let (mut busy, mut running) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let begun = clock::monotonic();
        let (parcels, has_results) = engine.read(|cluster| {
            let jobs = cluster.accounts().flat_map(|(account, _)| cluster.jobs_with_waiting_results(account));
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
        // Pause at least 50 times as long as the scan took, because thousands of jobs may be waiting for an offline machine.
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
        let (host, snapshot) = (cluster.courier(job)?, job.spec.snapshot.as_deref()?);
        let first = cluster.waiting_results(job, None).next()?;
        let has_just_failed =
            matches!(first.outcome, Some(Err(_))) && clock::wall() < first.changed.plus_ms(REPEAT_FAILED_MS);
        if has_just_failed || !busy.insert((host, snapshot.folder.path.clone())) {
            return None;
        }
        let results: Vec<StoredResult> = cluster.waiting_results(job, None).take(RESULTS_AT_ONCE).collect();
        let contents = results.iter().map(|result| (result.task.clone(), result.content)).collect();
        let action = Action::Deliver { job: job.id.clone(), results: contents };
        let request =
            Request { folder: snapshot.folder.path.clone(), person: snapshot.person.clone(), action };
        Some(Parcel { account: job.account, host, request, results })
    }

    async fn send(self, engine: &Engine, hosts: &HostFiles) -> Destination {
        let Parcel { account, host, request, results } = self;
        let folder = request.folder.clone();
        let outcomes = match hosts.ask_about_folder(host, request).await {
            Ok(Response::Delivered(outcomes)) => outcomes,
            _ => Vec::new(),
        };
        let record = |(result, outcome): (&StoredResult, Outcome)| {
            super::propose(
                engine,
                account,
                result.record(
                    &outcome
                        .as_ref()
                        .map(super::bounded)
                        .map_err(|why| why.chars().take(REASON_MAX).collect()),
                ),
            )
        };
        let records: Vec<_> = results.iter().zip(outcomes).map(record).collect();
        if records.is_empty() || futures::future::try_join_all(records).await.is_err() {
            tokio::time::sleep(LOOK_SELDOM).await;
        }
        (host, folder)
    }
}
