//! Answers requests that arrive outside the session with the leader.
//!
//! This file serves the requests of coordinators about a node (`protocol::files`): for its files,
//! logs and logins, for signals and measurements, and about users' folders.

pub mod logins;
pub mod people;
pub mod tunnel;

use crate::attempt::actor::{AttemptName, key};
use crate::files::logs::LogUploads;
use crate::files::{Roots, signals};
use crate::folders::requests::FolderRequests;
use crate::machine::Machine;
use logins::Logins;
use lote_keeper::measure::{self, Measured};
use lote_shared::network::{Incoming, Stream};
use lote_types::model::LiveUse;
use lote_types::protocol::files::{Error, Operation, Request, Response};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

const BLOCK_BYTES: usize = 128 * 1024;
/// The timeout for the request on a new stream.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);

/// Handlers for requests about files, logs, logins, signals and a task's resource usage.
#[derive(Clone)]
pub struct Services {
    pub roots: Roots,
    pub logs: LogUploads,
    /// Manages SSH logins to nodes; `None` if logins are disabled on this host.
    pub logins: Option<Arc<Logins>>,
    pub machine: Machine,
    pub folders: Arc<FolderRequests>,
    /// The directory of the keeper.
    pub keeper: PathBuf,
}

/// Accepts streams until the network shuts down. The network layer limits the number of streams.
pub async fn serve(mut incoming: Incoming, services: Services) {
    let mut minutes = tokio::time::interval(Duration::from_secs(60));
    loop {
        tokio::select! {
            stream = incoming.next() => match stream {
                Some((_, stream)) => drop(tokio::spawn(answer(stream, services.clone()))),
                None => return,
            },
            _ = minutes.tick() => {
                services.roots.forget_old_listings();
                if let Some(logins) = services.logins.clone() {
                    tokio::spawn(async move { logins.remove_ended().await });
                }
            }
        }
    }
}

async fn answer(mut stream: Stream, services: Services) {
    let Ok(Ok(Some(request))) =
        tokio::time::timeout(REQUEST_WITHIN, stream.receive::<Request>()).await
    else {
        return;
    };

    let (response, content) =
        services.do_it(request).await.unwrap_or_else(|error| (Response::Error(error), None));
    if stream.send(&response).await.is_err() {
        return;
    }

    if let (Some(file), Response::Content { start, length, .. }) = (content, &response)
        && send_content(&mut stream, file, *start, *length).await.is_err()
    {
        // Dropping the stream without closing it tells the reader that bytes are missing.
        return;
    }

    stream.close().await;
}

impl Services {
    async fn do_it(&self, request: Request) -> Result<(Response, Option<File>), Error> {
        if let Operation::Folder(_, request) = request.operation {
            return Ok((Response::Folder(self.folders.answer(request).await), None));
        }

        let served = self.roots.get(request.node)?;
        match request.operation {
            Operation::UploadLogs { container, directory, from, until } => {
                let files = self.logs.begin(&served, container, directory, (from, until)).await?;
                Ok((Response::Uploading { files }, None))
            }
            Operation::Login(login) => {
                let closed =
                    || Error::Refused("nobody may log in to this machine's nodes".to_owned());
                self.logins.as_ref().ok_or_else(closed)?.carry_out(&served.root, login).await?;
                Ok((Response::LoginDone, None))
            }
            Operation::Measure { task, attempts } => {
                let keys: Vec<String> = attempts
                    .into_iter()
                    .map(|attempt| key(request.node, AttemptName::Task(attempt)))
                    .collect();

                let keeper = self.keeper.clone();
                let measured =
                    tokio::task::spawn_blocking(move || measure::ask(&keeper, &keys)).await;
                let Measured { cpu_percent, memory_mib, cpu_ms, peak_kib } = measured
                    .map_err(|fault| Error::Io(fault.to_string()))?
                    .map_err(Error::Refused)?;

                let gpus = self.machine.gpus().use_of((request.node, task));
                Ok((
                    Response::Measured(LiveUse { cpu_percent, memory_mib, cpu_ms, peak_kib, gpus }),
                    None,
                ))
            }
            Operation::Signal { attempt, directory, signal, to } => {
                let key = key(request.node, AttemptName::Task(attempt));
                let sent = tokio::task::spawn_blocking(move || {
                    signals::send(&served, (key, &directory), signal, to)
                });
                Ok((
                    Response::Signalled(sent.await.map_err(|fault| Error::Io(fault.to_string()))??),
                    None,
                ))
            }
            operation => {
                let roots = self.roots.clone();
                let work = move || roots.carry_out(&served.packs, request.node, operation);
                let done = tokio::task::spawn_blocking(work).await;
                done.unwrap_or_else(|fault| Err(Error::Io(fault.to_string())))
            }
        }
    }
}

async fn send_content(
    stream: &mut Stream,
    file: File,
    start: u64,
    length: u64,
) -> std::io::Result<()> {
    let file = Arc::new(file);
    let mut sent = 0;
    while sent < length {
        let file = Arc::clone(&file);
        let wanted = usize::try_from(length - sent).unwrap_or(BLOCK_BYTES).min(BLOCK_BYTES);
        let at = start + sent;
        let block = tokio::task::spawn_blocking(move || {
            let mut block = vec![0; wanted];
            file.read_exact_at(&mut block, at).map(|()| block)
        });

        let block = block.await.map_err(std::io::Error::other)??;
        stream.write_all(&block).await?;
        sent += block.len() as u64;
    }
    stream.flush().await
}
