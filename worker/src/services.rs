//! Answers requests that arrive outside the session with the leader.
//!
//! This file serves the requests of coordinators about a node (`protocol::files`): for its files,
//! logs and logins, for signals and measurements, and about users' folders.

pub mod identity_socket;
pub mod ssh_logins;
pub mod tunnel;

use crate::attempt::actor::{AttemptName, key};
use crate::machine::MachineResources;
use crate::node_files::log_uploads::LogUploads;
use crate::node_files::output_requests::StoreOutput;
use crate::node_files::{ServedNodes, task_signals};
use crate::snapshots::requests::FolderRequests;
use lote_keeper::monitoring::measure_usage;
use lote_keeper::monitoring::measure_usage::MeasuredUsage;
use lote_shared::network::{IncomingStreams, PeerStream};
use lote_types::model::{LiveUsage, NodeKey};
use lote_types::protocol::files::{Error, NodeFileOperation, NodeFileRequest, NodeFileResponse};
use lote_types::protocol::output_archives::StoringProgress;
use ssh_logins::Logins;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

const BLOCK_BYTES: usize = 128 * 1024;
/// The timeout for the request on a new stream.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Handlers for requests about files, logs, logins, signals and a task's resource usage.
#[derive(Clone)]
pub struct Services {
    pub roots: ServedNodes,
    pub logs: LogUploads,
    /// Manages SSH logins to nodes; `None` if logins are disabled on this host.
    pub logins: Option<Arc<Logins>>,
    pub machine: MachineResources,
    pub folders: Arc<FolderRequests>,
    /// The directory of the keeper.
    pub keeper: PathBuf,
}

/// Accepts streams until the network shuts down. The network layer limits the number of streams.
pub async fn serve(mut incoming: IncomingStreams, services: Services) {
    let mut cleanup_timer = tokio::time::interval(Duration::from_secs(60));
    loop {
        tokio::select! {
            stream = incoming.next() => match stream {
                Some((_, stream)) => drop(tokio::spawn(serve_stream(stream, services.clone()))),
                None => return,
            },
            _ = cleanup_timer.tick() => {
                services.roots.forget_old_listings();
                if let Some(logins) = services.logins.clone() {
                    tokio::spawn(async move { logins.remove_ended().await });
                }
            }
        }
    }
}

async fn serve_stream(mut stream: PeerStream, services: Services) {
    let Ok(Ok(Some(request))) =
        tokio::time::timeout(REQUEST_TIMEOUT, stream.receive::<NodeFileRequest>()).await
    else {
        return;
    };

    let (response, content) = services
        .handle(request)
        .await
        .unwrap_or_else(|error| (NodeFileResponse::Error(error), None));
    if stream.send(&response).await.is_err() {
        return;
    }

    if let (Some(file), NodeFileResponse::Content { start, length, .. }) = (content, &response)
        && send_content(&mut stream, file, *start, *length).await.is_err()
    {
        // Dropping the stream without closing it tells the reader that bytes are missing.
        return;
    }

    stream.close().await;
}

impl Services {
    async fn store_output(
        &self,
        node: NodeKey,
        request: u64,
        is_forced: bool,
    ) -> Result<StoringProgress, Error> {
        let output = self.roots.get(node)?.output.ok_or(Error::NodeUnavailable)?;
        let asking = output.store.send(StoreOutput { request, is_forced });
        asking.await.map_err(|_| Error::NodeUnavailable)
    }

    async fn handle(
        &self,
        request: NodeFileRequest,
    ) -> Result<(NodeFileResponse, Option<File>), Error> {
        if let NodeFileOperation::Folder(_, request) = request.operation {
            return Ok((NodeFileResponse::Folder(self.folders.answer(request).await), None));
        }

        if let NodeFileOperation::StoreOutput { request: number, is_forced } = request.operation {
            let progress = self.store_output(request.node, number, is_forced).await?;
            return Ok((NodeFileResponse::Storing(progress), None));
        }

        let node = self.roots.get(request.node)?;
        match request.operation {
            NodeFileOperation::UploadLogs { container, directory, from, until } => {
                let files = self.logs.begin(&node, container, directory, (from, until)).await?;
                Ok((NodeFileResponse::Uploading { files }, None))
            }
            NodeFileOperation::Login(login) => {
                let disabled =
                    || Error::Refused("logins to this machine's nodes are disabled".to_owned());
                self.logins.as_ref().ok_or_else(disabled)?.carry_out(&node.root, login).await?;
                Ok((NodeFileResponse::LoginDone, None))
            }
            NodeFileOperation::Measure { task, attempts } => {
                let keys: Vec<String> = attempts
                    .into_iter()
                    .map(|attempt| key(request.node, AttemptName::Task(attempt)))
                    .collect();

                let keeper = self.keeper.clone();
                let measured = tokio::task::spawn_blocking(move || {
                    measure_usage::request_usage(&keeper, &keys)
                })
                .await;
                let MeasuredUsage { cpu_percent, memory_mib, cpu_ms, peak_kib } = measured
                    .map_err(|error| Error::Io(error.to_string()))?
                    .map_err(Error::Refused)?;

                let gpus = self.machine.gpus().usage((request.node, task));
                Ok((
                    NodeFileResponse::Measured(LiveUsage {
                        cpu_percent,
                        memory_mib,
                        cpu_ms,
                        peak_kib,
                        gpus,
                    }),
                    None,
                ))
            }
            NodeFileOperation::Signal { attempt, directory, signal, to } => {
                let key = key(request.node, AttemptName::Task(attempt));
                let sent = tokio::task::spawn_blocking(move || {
                    task_signals::send(&node, key, &directory, signal, to)
                });
                Ok((
                    NodeFileResponse::Signalled(
                        sent.await.map_err(|error| Error::Io(error.to_string()))??,
                    ),
                    None,
                ))
            }
            operation => {
                let roots = self.roots.clone();
                let job = move || roots.execute(&node.packs, request.node, operation);
                let result = tokio::task::spawn_blocking(job).await;
                result.unwrap_or_else(|error| Err(Error::Io(error.to_string())))
            }
        }
    }
}

async fn send_content(
    stream: &mut PeerStream,
    file: File,
    start: u64,
    length: u64,
) -> std::io::Result<()> {
    let file = Arc::new(file);
    let mut sent = 0;
    while sent < length {
        let file = Arc::clone(&file);
        let block_length = usize::try_from(length - sent).unwrap_or(BLOCK_BYTES).min(BLOCK_BYTES);
        let offset = start + sent;
        let block = tokio::task::spawn_blocking(move || {
            let mut block = vec![0; block_length];
            file.read_exact_at(&mut block, offset).map(|()| block)
        });

        let block = block.await.map_err(std::io::Error::other)??;
        stream.write_all(&block).await?;
        sent += block.len() as u64;
    }
    stream.flush().await
}
