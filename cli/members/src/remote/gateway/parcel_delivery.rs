//! Sends the cluster the results that workers have left on the remote, in the background.
//!
//! A worker that has to leave before it could upload everything packs the rest into a folder, a
//! [`Parcel`]. The cluster accepts it only while it still lists that worker. Otherwise, the tasks'
//! files are moved to the remote's folder of rescued results.

use crate::remote::protocol::OutboxState;
use anyhow::Context;
use lote_shared::network::multiaddr;
use lote_worker::parcels::{Outbox, Parcel};
use lote_worker::snapshots::blocking;
use std::time::Duration;
use tokio::task::JoinHandle;

const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct ParcelDelivery {
    /// The gateway's own port, once it listens. A delivery connects to it as a worker would.
    pub port: Option<u16>,
    /// The running task, which tries each parcel once and returns a message for each failure.
    sending: Option<JoinHandle<Vec<String>>>,
    /// The messages of the last such task that has finished.
    last_failures: Vec<String>,
}

impl ParcelDelivery {
    /// Starts sending unless that is already in progress, and reports what is left to send.
    pub async fn start_and_report(
        &mut self,
        outbox: Outbox,
        listed_workers: Vec<String>,
    ) -> anyhow::Result<OutboxState> {
        let port = self.port.context("internal error: the gateway does not listen")?;
        if let Some(finished) = self.sending.take_if(|task| task.is_finished()) {
            self.last_failures = finished.await?;
        }

        let (created, parcels) = blocking(move || Ok((outbox.open(), outbox.parcels()?))).await?;
        let mut warnings = self.last_failures.clone();
        if let Err(error) = created {
            warnings.push(format!("could not create the folder for unsent results: {error}"));
        }

        let (mut deliverable, undeliverable): (Vec<Parcel>, Vec<Parcel>) =
            parcels.into_iter().partition(|parcel| listed_workers.contains(&parcel.worker));
        deliverable.retain(Parcel::is_ready);
        let waiting = deliverable.iter().map(|parcel| parcel.worker.clone()).collect();

        if self.sending.is_none() {
            self.sending = Some(tokio::spawn(try_each_parcel(deliverable, undeliverable, port)));
        }
        Ok(OutboxState { waiting, warnings })
    }

    pub fn stop(&mut self) {
        if let Some(task) = self.sending.take() {
            task.abort();
        }
    }
}

async fn try_each_parcel(
    deliverable: Vec<Parcel>,
    undeliverable: Vec<Parcel>,
    port: u16,
) -> Vec<String> {
    let mut failures = Vec::new();
    for parcel in undeliverable {
        let path = parcel.path();
        if let Err(error) = blocking(move || parcel.rescue()).await {
            failures.push(format!("could not move the results in {}: {error}", path.display()));
        }
    }

    for parcel in deliverable {
        let path = parcel.path();
        if let Err(error) = parcel.deliver(multiaddr("127.0.0.1", port)).await {
            failures.push(format!("could not deliver {} yet: {error}", path.display()));
        }
    }

    if !failures.is_empty() {
        tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
    }
    failures
}
