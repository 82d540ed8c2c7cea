//! The messages between a worker and a user's child process. Both are of the same build, so the
//! format may change freely.

use lote_keeper::protocol::wire::{UnixCredentials, read_frame, write_frame};
use lote_types::protocol::results_delivery::Delivery;
use lote_types::protocol::snapshot_results::DeliveryRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::unix::net::UnixStream;

/// The first message: the user to become, with the supplementary groups. `None` stays the worker's
/// user.
pub type ChildIdentity = Option<(UnixCredentials, Vec<u32>)>;
/// The answer to [`ChildMessage::Read`]. So many raw bytes follow it.
pub type BlockLength = Result<usize, String>;

#[derive(Debug, Serialize, Deserialize)]
pub enum ChildRequest {
    Deliver { folder: String, order: Box<DeliveryRequest> },
    ReadEnd { path: String },
    Append { path: String, line: String },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ChildMessage {
    Read { tree: TreeName, offset: u64 },
    Delivered(Vec<Result<Delivery, String>>),
    Output(Result<String, String>),
}

/// A tree of the current order. The child cannot name any other content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TreeName {
    Snapshot,
    Result(usize),
}

pub fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    write_frame(&mut stream, &[message]).map_err(io::Error::other)
}

pub fn receive<T: DeserializeOwned>(mut stream: &UnixStream) -> io::Result<T> {
    let batch = read_frame(&mut stream).map_err(io::Error::other)?;
    batch
        .and_then(|mut batch| batch.pop())
        .ok_or_else(|| io::Error::other("the worker's helper process has exited"))
}

pub fn unexpected_message() -> io::Error {
    io::Error::other(
        "internal error: the process that writes the user's files sent an unexpected response",
    )
}
