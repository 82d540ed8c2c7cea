//! Asks the cluster which hosts have the submitter's folder.

use super::placement::{JobRequirements, is_silent};
use anyhow::Context;
use lote_api::submission::Submission;
use lote_api::submitter_folder::{FolderProbe, FolderProbeResults, PROBE_PATH, WAIT_FOR_ALL_QUERY};
use lote_client::api_error::UNKNOWN_ROUTE_CODES;
use lote_client::run_as_submitter::{self, VouchedSubmitter};
use lote_client::{Client, error_code, outage_retry};
use lote_shared::machine_id;
use lote_types::protocol::folder::marker_name;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// A marker file that tells the submitter's folder apart from a copy or a cloned disk.
struct MarkerFile(PathBuf);

impl Drop for MarkerFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Asks the hosts that the job may use. If a missing answer matters, asks again and waits longer.
pub async fn probe(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    submission: &Submission,
    folder: &str,
    requirements: &JobRequirements,
) -> anyhow::Result<FolderProbeResults> {
    let (request, _marker) = prepare_probe(submission, folder);

    let mut results = send_probe(client, person, PROBE_PATH, &request).await?;
    if requirements.depends_on_silent_hosts(&results) {
        results =
            send_probe(client, person, &format!("{PROBE_PATH}?{WAIT_FOR_ALL_QUERY}"), &request)
                .await?;
    }

    // A lost host counts only if the job has to wait for it.
    if !requirements.can_run_on(results.hosts.iter()) {
        results.hosts.extend(
            results.lost.drain(..).filter(|host| is_silent(host) && requirements.fits(host)),
        );
    }
    Ok(results)
}

/// Asks the hosts that the job may use, and waits for all their answers.
pub async fn probe_and_wait(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    submission: &Submission,
    folder: &str,
) -> anyhow::Result<FolderProbeResults> {
    let (request, _marker) = prepare_probe(submission, folder);
    send_probe(client, person, &format!("{PROBE_PATH}?{WAIT_FOR_ALL_QUERY}"), &request).await
}

/// Puts a marker into the folder, and builds the request that looks for the marker.
fn prepare_probe(submission: &Submission, folder: &str) -> (FolderProbe, Option<MarkerFile>) {
    let number = rand::random();
    let path = Path::new(folder).join(marker_name(number));
    let marker = File::create_new(&path).ok().map(|_| MarkerFile(path));

    let machine = match machine_id::hash() {
        id if id.is_empty() => vec![machine_id::kernel()],
        id => vec![machine_id::with_name(&id), id],
    };
    let request = FolderProbe {
        folder: folder.to_owned(),
        marker: marker.is_some().then_some(number),
        machine,
        pool: submission.pool.clone(),
        hosts: submission.hosts.clone().unwrap_or_default(),
        name: submission.name.clone().unwrap_or_default(),
        after: submission.start.after.clone(),
    };
    (request, marker)
}

/// Returns what the coordinator knows about a pool's hosts without asking them.
pub async fn query_coordinator(client: &Client, pool: &str) -> anyhow::Result<FolderProbeResults> {
    send_probe(
        client,
        None,
        PROBE_PATH,
        &FolderProbe { pool: pool.to_owned(), ..FolderProbe::default() },
    )
    .await
}

/// An older coordinator lacks the route, which yields an empty answer.
async fn send_probe(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    path: &str,
    request: &FolderProbe,
) -> anyhow::Result<FolderProbeResults> {
    let body = run_as_submitter::vouched_body(person, request).await?;
    match outage_retry::with_retries(|| client.post_repeatable(path, &body)).await {
        Err(error) if UNKNOWN_ROUTE_CODES.contains(&error_code(&error)) => {
            Ok(FolderProbeResults::default())
        }
        response => serde_json::from_slice(&response?).context("reading the cluster's answer"),
    }
}
