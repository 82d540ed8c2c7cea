//! The messages between `srun`, the launcher of a step, and the step's part on each machine.

use super::mpi::MpiWorld;
use lote_keeper::protocol::wire::{encode, read_frame, write_frame};
use lote_types::model::TerminalSize;
use lote_types::spec::process::ProcessLimit;
use lote_types::spec::slurm::steps::{OverMemory, StepEnd};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader};
use std::marker::PhantomData;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

/// Maximum size of a piece of input or output.
pub const BLOCK_BYTES: usize = 64 * 1024;

/// The processes that one machine starts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PartSpec {
    pub tasks: Vec<RankSpec>,
    /// The tasks' environment. The receiving machine adds the variables that describe that machine.
    pub environment: Vec<(OsString, OsString)>,
    /// Whether the launcher is outside the job. If so, the receiving machine also adds the job's
    /// variables.
    pub is_from_outside: bool,
    pub folder: PathBuf,
    pub umask: u32,
    pub limits: Vec<(ProcessLimit, Option<u64>)>,
    /// The cores to use, as indexes into the job's cores on this machine; `None` means all of them.
    pub cores: Option<Vec<u32>>,
    /// If set, each line of output begins with its task's rank, padded to this width.
    pub label_width: Option<usize>,
    pub world: Option<MpiWorld>,
}

impl PartSpec {
    /// The hash of this message, which the launcher signs.
    pub fn hash(&self) -> anyhow::Result<String> {
        Ok(blake3::hash(&encode(&[self])?).to_string())
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RankSpec {
    pub rank: u32,
    /// The program to run; `None` means `lote` itself.
    pub program: Option<PathBuf>,
    /// The command line, starting with the program's name.
    pub command: Vec<String>,
    pub variables: Vec<(String, String)>,
    /// The GPUs to use, as indexes into the job's GPUs on this machine; `None` means all of them.
    pub gpus: Option<Vec<u32>>,
    /// If set, the task's three streams use a new terminal of this size, which is forwarded to the
    /// launcher.
    pub terminal: Option<TerminalSize>,
    pub input: StreamRoute,
    pub outputs: [StreamRoute; 2],
}

/// The other end of a task's stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamRoute {
    #[default]
    Null,
    /// The task inherits the stream of the process that starts it.
    Inherited,
    Launcher,
    File {
        path: PathBuf,
        is_emptied: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ToPart {
    Launch(Box<PartSpec>),
    /// A piece of input; empty means end-of-file. The launcher waits for [`FromPart::InputTaken`]
    /// before the next piece, so that input never delays a signal.
    Input(Vec<u8>),
    Signal(i32),
    Resize(TerminalSize),
    Pmi {
        rank: u32,
        line: String,
    },
    Fence(PmixFence),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum FromPart {
    Output {
        is_error: bool,
        bytes: Vec<u8>,
    },
    InputTaken,
    Pmi {
        rank: u32,
        line: String,
    },
    Fence(PmixFence),
    Task(u32, RankEvent),
    /// All tasks have ended, and their output is sent.
    Done,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RankEvent {
    /// The task has called `MPI_Init`.
    Joined,
    Finalized,
    /// The task ends the step with this code, for this reason.
    Aborted(u8, String),
    NotStarted(u8, String),
    /// The task was killed because the job exceeded its memory. Its exit is reported next.
    OverMemory(OverMemory),
    Ended(StepEnd),
}

/// A collective call of PMIx: the data of one machine on its way to the launcher, or that of all
/// machines on its way back.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PmixFence {
    /// The participating ranks, sorted; empty means all ranks.
    pub ranks: Vec<u32>,
    pub data: Vec<u8>,
}

/// The writing half of a connection, which threads share.
#[derive(Debug)]
pub struct MessageSender<T>(Mutex<File>, PhantomData<fn(T)>);

impl<T: Serialize> MessageSender<T> {
    /// Sends a message. A failure closes the connection, so that the readers on both sides notice.
    pub fn send(&self, message: T) {
        let mut socket = self.0.lock();
        if let Err(error) = write_frame(&mut *socket, &[message]) {
            if !matches!(error, lote_keeper::protocol::wire::Error::Io(_)) {
                eprintln!("srun: error: could not send an internal message for the step: {error}");
            }
            let _ = rustix::net::shutdown(&*socket, rustix::net::Shutdown::Write);
        }
    }
}

/// Splits a socket into a sender and the incoming messages, which end when the connection closes.
pub fn split<Out, In: DeserializeOwned>(
    socket: OwnedFd,
) -> io::Result<(Arc<MessageSender<Out>>, impl Iterator<Item = In>)> {
    let mut reader = BufReader::new(File::from(socket.try_clone()?));
    let messages = std::iter::from_fn(move || read_frame::<In>(&mut reader).ok()?).flatten();
    Ok((Arc::new(MessageSender(Mutex::new(socket.into()), PhantomData)), messages))
}
