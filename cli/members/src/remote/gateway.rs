//! The gateway: the end of a remote's connection on its host. It serves the requests of the
//! connection process, relays the connections of workers, and exits when the connection ends.

mod listener;
mod parcel_delivery;
mod worker_process;

use self::parcel_delivery::ParcelDelivery;
use super::folder::RemoteFolder;
use super::multiplexer::{Multiplexer, Stream, StreamOpener};
use super::protocol::{self, FolderState, MARKER, Request, read_message, write_message};
use super::slurm;
use anyhow::Context;
use lote_worker::transfer::chunk_folder;
use serde::Serialize;
use serde_json::Value;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;

/// How many folders of rescued results are reported.
const RESCUED_RESULTS_MAX: usize = 100;

#[derive(Debug, clap::Args)]
pub struct GatewayArguments {
    folder: PathBuf,
    /// The path of this program. Unlike the resolved path, it is the same on all nodes.
    program: PathBuf,
}

struct Gateway {
    folder: RemoteFolder,
    program: PathBuf,
    streams: StreamOpener,
    /// Lets only one request at a time work in the folder, so that no worker is started twice.
    folder_lock: Mutex<()>,
    delivery: tokio::sync::Mutex<ParcelDelivery>,
}

pub fn main(arguments: GatewayArguments) -> anyhow::Result<()> {
    // One thread, because a login node is shared by many users.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(serve(arguments));

    // A request that hangs in a network file system must not keep the process alive.
    runtime.shutdown_background();
    result
}

async fn serve(arguments: GatewayArguments) -> anyhow::Result<()> {
    // The ssh server may use sockets instead of pipes, which work in the same way.
    let input = pipe::Receiver::from_owned_fd_unchecked(non_blocking(io::stdin())?)?;
    let mut output = pipe::Sender::from_owned_fd_unchecked(non_blocking(io::stdout())?)?;
    output.write_all(format!("\n{MARKER} gateway {}\n", protocol::VERSION).as_bytes()).await?;

    let (multiplexer, streams) = Multiplexer::new(yamux::Mode::Server);
    let gateway = Arc::new(Gateway {
        folder: RemoteFolder::at(arguments.folder),
        program: arguments.program,
        streams,
        folder_lock: Mutex::new(()),
        delivery: tokio::sync::Mutex::default(),
    });

    let on_stream = |stream| {
        tokio::spawn(Arc::clone(&gateway).answer(stream));
    };
    multiplexer.run(input, output, on_stream).await
}

fn non_blocking(descriptor: impl AsFd) -> io::Result<OwnedFd> {
    let descriptor = descriptor.as_fd().try_clone_to_owned()?;
    rustix::io::ioctl_fionbio(&descriptor, true)?;
    Ok(descriptor)
}

impl Gateway {
    async fn answer(self: Arc<Self>, mut stream: Stream) {
        let reply = match read_message(&mut stream).await {
            Ok(request) => self.carry_out(request).await,
            Err(error) => Err(error),
        };

        // If the reply cannot be sent, the requester has given up or the connection has ended.
        let _ = write_message(&mut stream, &reply.map_err(|error| format!("{error:#}"))).await;
    }

    async fn carry_out(self: Arc<Self>, request: Request) -> anyhow::Result<Value> {
        match request {
            Request::Ping => Ok(Value::Null),
            Request::Listen { token, is_for_other_nodes } => {
                let addresses = listener::start(is_for_other_nodes, self.streams.clone())
                    .await
                    .context("could not open a port for the workers")?;
                self.delivery.lock().await.port = addresses.first().map(|address| address.port);

                self.in_folder(move |gateway| {
                    std::fs::create_dir_all(gateway.folder.logs())?;
                    gateway.folder.write_token(&token)?;
                    gateway.folder.write_addresses(&addresses)
                })
                .await
            }
            Request::FindWorker => {
                self.in_folder(|gateway| worker_process::find(&gateway.folder)).await
            }
            Request::StartWorker { options } => {
                self.in_folder(move |gateway| {
                    worker_process::start(&gateway.folder, &gateway.program, &options)
                })
                .await
            }
            Request::StopWorker => {
                self.in_folder(|gateway| worker_process::stop(&gateway.folder)).await
            }
            Request::Slurm(request) => {
                let reply = slurm::serve(request, &self.folder, &self.program).await;
                Ok(serde_json::to_value(reply)?)
            }
            Request::DeliverParcels { workers } => {
                let mut delivery = self.delivery.lock().await;
                let state = delivery.start_and_report(self.folder.outbox(), workers).await?;
                Ok(serde_json::to_value(state)?)
            }
            Request::InspectFolder => self.in_folder(Gateway::inspect_folder).await,
            Request::RemoveFolder => {
                self.delivery.lock().await.stop();
                self.in_folder(Gateway::remove_folder).await
            }
        }
    }

    /// Works with files on another thread, so that a slow file system does not stall the relays.
    async fn in_folder<T: Serialize>(
        self: Arc<Self>,
        work: impl FnOnce(&Gateway) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<Value> {
        let task = tokio::task::spawn_blocking(move || -> anyhow::Result<Value> {
            let _lock = self.folder_lock.lock().unwrap_or_else(PoisonError::into_inner);
            Ok(serde_json::to_value(work(&self)?)?)
        });
        task.await?
    }

    fn inspect_folder(&self) -> anyhow::Result<FolderState> {
        let results = self.folder.rescued_results();
        let results = results
            .with_context(|| format!("could not read {}", self.folder.rescued().display()))?;

        let reported = results.iter().take(RESCUED_RESULTS_MAX);
        let rescued_results = reported.map(|path| path.display().to_string()).collect();

        let chunks = self.folder.chunks();
        let warning = chunk_folder::write_failure(&chunks).map(|error| {
            format!(
                "could not write to the cache {} ({error}), so half of the cached data was \
                 deleted; free some space there, or set a smaller --cache-size",
                chunks.display()
            )
        });
        Ok(FolderState { rescued_results, warnings: warning.into_iter().collect() })
    }

    fn remove_folder(&self) -> anyhow::Result<Option<String>> {
        let kept = self.folder.remove();
        let kept =
            kept.with_context(|| format!("could not delete {}", self.folder.path().display()))?;
        Ok(kept.map(|path| path.display().to_string()))
    }
}
