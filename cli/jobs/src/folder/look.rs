//! Asks the cluster which hosts have the submitter's folder.

use super::choice::{JobNeeds, is_silent};
use anyhow::Context;
use lote_api::folder::{LOOK_PATH, Look, PATIENT_QUERY, Sights};
use lote_api::submission::Submission;
use lote_client::person::{self, Person};
use lote_client::refused::NO_ROUTE;
use lote_client::{Client, code_of, outage};
use lote_shared::machine;
use lote_types::protocol::folder::marker_name;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// A marker file that tells the submitter's folder apart from a copy or a cloned disk.
struct Marker(PathBuf);

impl Drop for Marker {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Asks the hosts that the job may use. If a missing answer matters, asks again and waits longer.
pub async fn ask_hosts(
    client: &Client,
    person: Option<&Person>,
    submission: &Submission,
    folder: &str,
    needs: &JobNeeds,
) -> anyhow::Result<Sights> {
    let (request, _marker) = mark(submission, folder);

    let mut sights = post(client, person, LOOK_PATH, &request).await?;
    if needs.depends_on_silent_hosts(&sights) {
        sights = post(client, person, &format!("{LOOK_PATH}?{PATIENT_QUERY}"), &request).await?;
    }

    // A lost host counts only if the job has to wait for it.
    if !needs.has_enough(sights.hosts.iter()) {
        sights
            .hosts
            .extend(sights.lost.drain(..).filter(|host| is_silent(host) && needs.fits(host)));
    }
    Ok(sights)
}

/// Asks the hosts that the job may use, and waits for all their answers.
pub async fn ask_patiently(
    client: &Client,
    person: Option<&Person>,
    submission: &Submission,
    folder: &str,
) -> anyhow::Result<Sights> {
    let (request, _marker) = mark(submission, folder);
    post(client, person, &format!("{LOOK_PATH}?{PATIENT_QUERY}"), &request).await
}

/// Puts a marker into the folder, and builds the request that looks for the marker.
fn mark(submission: &Submission, folder: &str) -> (Look, Option<Marker>) {
    let number = rand::random();
    let path = Path::new(folder).join(marker_name(number));
    let marker = File::create_new(&path).ok().map(|_| Marker(path));

    let machine = match machine::hash() {
        id if id.is_empty() => vec![machine::kernel()],
        id => vec![machine::with_name(&id), id],
    };
    let request = Look {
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
pub async fn ask_coordinator(client: &Client, pool: &str) -> anyhow::Result<Sights> {
    post(client, None, LOOK_PATH, &Look { pool: pool.to_owned(), ..Look::default() }).await
}

/// An older coordinator lacks the route, which yields an empty answer.
async fn post(
    client: &Client,
    person: Option<&Person>,
    path: &str,
    look: &Look,
) -> anyhow::Result<Sights> {
    let body = person::vouched_body(person, look).await?;
    match outage::repeating(|| client.post_repeatable(path, &body)).await {
        Err(error) if NO_ROUTE.contains(&code_of(&error)) => Ok(Sights::default()),
        answer => serde_json::from_slice(&answer?).context("reading the cluster's answer"),
    }
}
