//! What the connection process and the gateway say to each other.
//!
//! A request has a stream of its own: one line of JSON, answered by one line with a `Result` of the
//! type that the request names. The streams of workers carry their bytes unchanged.

use super::slurm::SlurmRequest;
use anyhow::ensure;
use lote_types::model::AllocationId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

/// Goes up with each change of these messages. The two ends differ only with `--program`.
pub const VERSION: u32 = 2;
/// The first version with [`Request::DeliverParcels`].
pub const PARCELS_VERSION: u32 = 2;
/// Starts the lines that precede the multiplexed streams, to tell them from whatever the start-up
/// files of the remote's shell print.
pub const MARKER: &str = "lote-remote:";
/// How long a new connection of a worker may take to send its first byte.
pub const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(10);
const MESSAGE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Each request can be repeated safely, except for those of Slurm.
#[derive(Serialize, Deserialize)]
pub enum Request {
    Ping,
    /// Listen for workers, on loopback unless they run on other nodes, and write the token and the
    /// address into the remote's folder.
    Listen {
        token: String,
        is_for_other_nodes: bool,
    },
    /// Answered by a [`WorkerProcess`].
    FindWorker,
    /// Start the worker of a plain host, unless it is running. Answered by its [`AllocationId`].
    StartWorker {
        options: Vec<String>,
    },
    /// Ask the worker of a plain host to stop.
    StopWorker,
    /// Answered by a `SlurmReply`.
    Slurm(SlurmRequest),
    /// Let workers pack parcels, and start to deliver those of the named workers, which the
    /// coordinator lists. All other parcels are rescued. Answered by an [`OutboxState`].
    DeliverParcels {
        workers: Vec<String>,
    },
    /// Answered by a [`FolderState`].
    InspectFolder,
    /// Answered by the folder of rescued results, if there are any. They are kept.
    RemoveFolder,
}

/// The worker of a plain host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerProcess {
    /// Each start has an id of its own, by which the coordinator can be told that it has ended.
    Running(AllocationId),
    Gone {
        last_lines: Vec<String>,
    },
}

/// What the user should know about the remote's folder.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FolderState {
    pub rescued_results: Vec<String>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OutboxState {
    /// The names of the workers whose parcels have not been delivered yet.
    pub waiting: Vec<String>,
    pub warnings: Vec<String>,
}

/// The two ports of the coordinator that a gateway leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoordinatorPort {
    Join,
    Member,
}

impl CoordinatorPort {
    /// Tells the port from the first byte that the caller sends, so that the gateway needs only one
    /// port of its own.
    pub fn from_first_byte(byte: u8) -> Option<CoordinatorPort> {
        const TLS_HANDSHAKE: u8 = 0x16;
        /// libp2p opens with the length of this line.
        const MULTISTREAM_HEADER: u8 = b"/multistream/1.0.0\n".len() as u8;

        match byte {
            TLS_HANDSHAKE => Some(CoordinatorPort::Join),
            MULTISTREAM_HEADER => Some(CoordinatorPort::Member),
            _ => None,
        }
    }
}

pub async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> anyhow::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');

    stream.write_all(&line).await?;
    Ok(stream.shutdown().await?)
}

pub async fn read_message<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> anyhow::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MESSAGE_BYTES_MAX)).read_until(b'\n', &mut line).await?;

    ensure!(
        line.len() as u64 != MESSAGE_BYTES_MAX,
        "a message on the remote's connection exceeds the size limit"
    );
    ensure!(line.ends_with(b"\n"), "the connection is closed");
    Ok(serde_json::from_slice(&line)?)
}
