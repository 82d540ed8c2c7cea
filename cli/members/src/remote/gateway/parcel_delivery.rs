//! Works through the remote's outbox in the background, one parcel after the other.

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
    /// The running pass through the outbox, which yields its failures.
    pass: Option<JoinHandle<Vec<String>>>,
    /// Those of the last pass.
    failures: Vec<String>,
}

impl ParcelDelivery {
    /// Starts a pass unless one is running. `workers` are those that the coordinator lists.
    pub async fn advance(
        &mut self,
        outbox: Outbox,
        workers: Vec<String>,
    ) -> anyhow::Result<OutboxState> {
        let port = self.port.context("internal error: the gateway does not listen")?;
        if let Some(pass) = self.pass.take_if(|pass| pass.is_finished()) {
            self.failures = pass.await?;
        }

        let (opened, parcels) = blocking(move || Ok((outbox.open(), outbox.parcels()?))).await?;
        let mut warnings = self.failures.clone();
        if let Err(error) = opened {
            warnings.push(format!("could not create the folder for unsent results: {error}"));
        }

        let (mut awaited, orphans): (Vec<Parcel>, Vec<Parcel>) =
            parcels.into_iter().partition(|parcel| workers.contains(&parcel.worker));
        awaited.retain(Parcel::is_ready);
        let waiting = awaited.iter().map(|parcel| parcel.worker.clone()).collect();

        if self.pass.is_none() {
            self.pass = Some(tokio::spawn(run_pass(awaited, orphans, port)));
        }
        Ok(OutboxState { waiting, warnings })
    }

    pub fn stop(&mut self) {
        if let Some(pass) = self.pass.take() {
            pass.abort();
        }
    }
}

async fn run_pass(awaited: Vec<Parcel>, orphans: Vec<Parcel>, port: u16) -> Vec<String> {
    let mut failures = Vec::new();
    for parcel in orphans {
        let path = parcel.path();
        if let Err(error) = blocking(move || parcel.rescue()).await {
            failures.push(format!("could not move the results in {}: {error}", path.display()));
        }
    }

    for parcel in awaited {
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
