//! A download's conversation with the coordinator that chooses its sources.
//!
//! The download never waits for the answer to a progress report: on a slow link it queues behind
//! the file's data, and a frozen coordinator sends none.

use super::WantedContent;
use super::probe::DownloadPace;
use crate::transfer::Error;
use futures::future::BoxFuture;
use lote_shared::network::PeerStream;
use lote_shared::protocol_io::data::{self, DataStreamError};
use lote_types::protocol::swarm::{
    SOURCES_MAX, SourceFault, SwarmRequest, SwarmResponse, SwarmSource,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

/// The time between the answer to a progress report and the next report.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// The number of reports over which the download's recent speed is measured.
const RECENT_REPORTS_MAX: usize = 5;

pub(super) struct Planner {
    /// `None` during a report, and once the stream breaks. The download then uses only the sources
    /// that it already knows.
    stream: Option<PeerStream>,
    /// The running report. It owns the stream, so that a wait for it can be cancelled.
    report: Option<BoxFuture<'static, Result<AnsweredReport, DataStreamError>>>,
    next_report: Instant,
    /// False for a coordinator before version 17, which refuses a repeated `Want`.
    can_move_hosts: bool,
    wanted: WantedContent,
    received_bytes: Arc<AtomicU64>,
    /// The time and the received bytes of the latest reports, the oldest first.
    recent_reports: VecDeque<(Instant, u64)>,
    response_timeout: Duration,
}

struct AnsweredReport {
    stream: PeerStream,
    answer: Option<SwarmResponse>,
}

impl Planner {
    pub fn new(stream: PeerStream, wanted: WantedContent, response_timeout: Duration) -> Planner {
        Planner {
            stream: Some(stream),
            report: None,
            next_report: Instant::now() + REPORT_INTERVAL,
            can_move_hosts: true,
            wanted,
            received_bytes: Arc::default(),
            recent_reports: VecDeque::new(),
            response_timeout,
        }
    }

    /// The counter whose value is reported as the download's progress.
    pub fn received_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.received_bytes)
    }

    /// Begins the conversation. Peers can reach this host at `addresses`.
    pub async fn first_sources(
        &mut self,
        addresses: Vec<String>,
    ) -> Result<VecDeque<SwarmSource>, Error> {
        let WantedContent { content, length } = self.wanted;
        self.ask(&SwarmRequest::Want { content, length, have: 0, addresses }).await
    }

    /// Sends a request whose answer is a list of sources.
    pub async fn ask(&mut self, request: &SwarmRequest) -> Result<VecDeque<SwarmSource>, Error> {
        let failed = |reason: &str| {
            Error::Broken(format!(
                "could not get the list of download sources from a coordinator: {reason}"
            ))
        };

        let mut stream = self.take_stream().await.ok_or_else(|| failed("the connection broke"))?;
        let answer = tokio::time::timeout(self.response_timeout, exchange(&mut stream, request));
        let sources = match answer.await {
            Ok(Ok(Some(SwarmResponse::Sources(sources)))) => sources,
            Ok(Ok(_)) => return Err(failed("it did not list any")),
            Ok(Err(error)) => return Err(failed(&error.to_string())),
            Err(_) => return Err(failed("it did not answer")),
        };

        self.stream = Some(stream);
        Ok(sources.into_iter().take(SOURCES_MAX).collect())
    }

    /// Reports the progress until the coordinator offers other sources. May be cancelled.
    pub async fn report_until_offered(&mut self) -> VecDeque<SwarmSource> {
        loop {
            if self.report.is_none() {
                tokio::time::sleep_until(self.next_report).await;
                let Some(stream) = self.stream.take() else { return std::future::pending().await };
                let request = self.record_progress();
                self.report = Some(Box::pin(send_report(stream, request)));
            }

            match self.finish_report().await {
                Some(SwarmResponse::Sources(sources)) if !sources.is_empty() => {
                    return sources.into_iter().take(SOURCES_MAX).collect();
                }
                Some(SwarmResponse::Invalid(_)) => self.can_move_hosts = false,
                _ => {}
            }
        }
    }

    pub fn pace(&self) -> DownloadPace {
        let have = self.received_bytes.load(Ordering::Relaxed);
        let recent_rate = self.recent_reports.front().map_or(0, |(since, earlier)| {
            let elapsed_ms = (since.elapsed().as_millis() as u64).max(1);
            (have - earlier).saturating_mul(1_000) / elapsed_ms
        });
        DownloadPace { received_bytes: self.received_bytes(), recent_rate }
    }

    /// Tells the coordinator, with the next report, that the offered source is not much faster.
    pub fn decline(&mut self, offered: &SwarmSource) {
        let source = match offered {
            SwarmSource::Host { peer, .. } => Some(peer.clone()),
            SwarmSource::Coordinator => None,
        };
        if let Some(stream) = self.stream.take() {
            let request = SwarmRequest::Failed { source, why: SourceFault::Slow };
            self.report = Some(Box::pin(send_report(stream, request)));
        }
    }

    /// Ends the conversation, in the background if a report is still unanswered.
    pub async fn end(mut self, last_request: Option<SwarmRequest>) {
        let is_reporting = self.report.is_some();
        let ending = async move {
            let Some(mut stream) = self.take_stream().await else { return };
            if let Some(request) = last_request {
                let _ =
                    tokio::time::timeout(self.response_timeout, send(&mut stream, &request)).await;
            }
            stream.close().await;
        };

        if is_reporting {
            tokio::spawn(ending);
        } else {
            ending.await;
        }
    }

    /// Returns the request that reports the progress.
    fn record_progress(&mut self) -> SwarmRequest {
        let WantedContent { content, length } = self.wanted;
        let have = self.received_bytes.load(Ordering::Relaxed);
        if self.recent_reports.len() == RECENT_REPORTS_MAX {
            self.recent_reports.pop_front();
        }
        self.recent_reports.push_back((Instant::now(), have));

        if self.can_move_hosts {
            SwarmRequest::Want { content, length, have, addresses: Vec::new() }
        } else {
            SwarmRequest::Progress { have }
        }
    }

    /// Waits for the running report, and returns its answer. May be cancelled.
    async fn finish_report(&mut self) -> Option<SwarmResponse> {
        let answered = self.report.as_mut()?.await;
        self.report = None;
        self.next_report = Instant::now() + REPORT_INTERVAL;

        match answered {
            Ok(AnsweredReport { stream, answer }) => {
                self.stream = Some(stream);
                answer
            }
            Err(error) => {
                tracing::info!(
                    %error,
                    "lost the connection to the coordinator that chooses the sources for this \
                     download"
                );
                None
            }
        }
    }

    /// Takes the stream once no report uses it. That report's answer is outdated, and is dropped.
    async fn take_stream(&mut self) -> Option<PeerStream> {
        let timeout = self.response_timeout;
        let _ = tokio::time::timeout(timeout, self.finish_report()).await;
        self.report = None;
        self.stream.take()
    }
}

async fn send_report(
    mut stream: PeerStream,
    request: SwarmRequest,
) -> Result<AnsweredReport, DataStreamError> {
    let answer = match request {
        SwarmRequest::Progress { .. } => {
            send(&mut stream, &request).await?;
            None
        }
        // The answer to a declined offer names the source that the download still has.
        SwarmRequest::Failed { .. } => {
            exchange(&mut stream, &request).await?;
            None
        }
        _ => exchange(&mut stream, &request).await?,
    };
    Ok(AnsweredReport { stream, answer })
}

async fn exchange(
    stream: &mut PeerStream,
    request: &SwarmRequest,
) -> Result<Option<SwarmResponse>, DataStreamError> {
    send(stream, request).await?;
    data::receive(stream).await
}

async fn send(stream: &mut PeerStream, request: &SwarmRequest) -> Result<(), DataStreamError> {
    data::send(stream, request).await?;
    Ok(stream.flush().await?)
}
