//! The connection process's side of the routes for remotes. Reports go out at a steady pace,
//! however long a login or a call of Slurm takes.

use super::local_folder::LocalFolder;
use anyhow::anyhow;
use lote_api::cluster::remotes::{
    OpenRequest, OpenedRemote, REPORT_INTERVAL_MS, RemotePorts, RemoteReport, ReportAnswer,
};
use lote_api::routes;
use lote_client::identity::env_file::ENV_FILE;
use lote_client::{Client, error_status};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long a connection waits for a queue that was stopped without `lote down`.
const QUEUE_OUTAGE_MAX: Duration = Duration::from_secs(60 * 60);

#[derive(Clone)]
pub struct Reporter {
    folder: LocalFolder,
    report: watch::Sender<RemoteReport>,
    /// The latest report with its answer; `None` while the queue does not answer.
    exchange: watch::Sender<Option<(RemoteReport, ReportAnswer)>>,
}

impl Reporter {
    pub fn new(folder: LocalFolder, destination: &str) -> Reporter {
        let report = RemoteReport { destination: destination.to_owned(), ..Default::default() };
        Reporter { folder, report: watch::Sender::new(report), exchange: watch::Sender::new(None) }
    }

    /// Changes the report that is sent from here on.
    pub fn update(&self, change: impl FnOnce(&mut RemoteReport)) {
        self.report.send_modify(change);
    }

    pub fn ports(&self) -> Option<RemotePorts> {
        self.exchange.borrow().as_ref().map(|(_, answer)| answer.ports)
    }

    /// Waits for the next answer that takes all earlier updates into account.
    pub async fn next_answer(&self) -> ReportAnswer {
        let mut exchanges = self.exchange.subscribe();
        loop {
            // This cannot fail while `self` holds the sender.
            let _ = exchanges.changed().await;
            if let Some((report, answer)) = &*exchanges.borrow_and_update()
                && *report == *self.report.borrow()
            {
                return answer.clone();
            }
        }
    }

    /// Creates the remote in the queue, unless it exists.
    pub async fn open_remote(&self, request: OpenRequest) -> anyhow::Result<OpenedRemote> {
        let open = routes::OPEN_REMOTE.at([self.folder.name().as_str()]).body(&request)?;
        self.client()?.ask(open).await
    }

    pub async fn delete_remote(&self) -> anyhow::Result<()> {
        self.client()?.call(routes::REMOVE_REMOTE.at([self.folder.name().as_str()])).await.map(drop)
    }

    /// Reports until the remote or its queue is gone, and returns the reason.
    pub async fn run(&self) -> anyhow::Error {
        let mut client = None;
        let mut last_answer = Instant::now();

        loop {
            match self.send_report(&mut client).await {
                Ok(()) => last_answer = Instant::now(),
                Err(error) if error_status(&error) == Some(404) => {
                    return anyhow!("the remote has been removed");
                }
                Err(error)
                    if last_answer.elapsed() > QUEUE_OUTAGE_MAX || !self.folder.path().exists() =>
                {
                    return error.context("the personal queue is no longer running");
                }
                Err(error) => {
                    if self.exchange.send_replace(None).is_some() {
                        tracing::warn!("the personal queue is not responding: {error:#}");
                    }
                }
            }

            sleep(Duration::from_millis(REPORT_INTERVAL_MS)).await;
        }
    }

    /// Keeps `client` only if it works, because a restarted queue may have another port or key.
    async fn send_report(&self, client: &mut Option<Client>) -> anyhow::Result<()> {
        let current = client.take().map_or_else(|| self.client(), Ok)?;
        let report = self.report.borrow().clone();

        let request = routes::REPORT_REMOTE.at([self.folder.name().as_str()]).body(&report)?;
        let answer = current.ask(request).await?;

        self.exchange.send_replace(Some((report, answer)));
        *client = Some(current);
        Ok(())
    }

    fn client(&self) -> anyhow::Result<Client> {
        Client::from_env_file(&self.folder.data_dir().join(ENV_FILE))
    }
}
