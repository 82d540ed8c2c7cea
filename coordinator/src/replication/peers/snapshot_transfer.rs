//! Transfers snapshots between coordinators, each on a stream of its own, so that heartbeats do not
//! wait behind it.
//!
//! The file is sent unchanged, after a small header. The receiver trusts nothing: it bounds the
//! length, reads position and membership from the file itself, verifies every byte, and fills a
//! fresh store before it replaces the state. A failure before then, such as a full disk, changes
//! nothing, and the sender retries.

use super::wire::{SnapshotTransferHeader, SnapshotTransferResponse};
use crate::private_file;
use crate::replication::apply::applier;
use crate::replication::apply::command_machine::CommandMachine;
use crate::replication::apply::snapshot::{self, SnapshotFile};
use crate::replication::apply::state_machine::StateMachine;
use crate::replication::data_dir::blocking_thread::BlockingMode;
use crate::replication::openraft_types::{MemberId, RaftTypes};
use lote_shared::network::{Network, OpenError, PeerId, PeerStream, PeerStreamError, Protocol};
use openraft::{Raft, Snapshot, Vote};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The largest snapshot that is accepted.
const SIZE_MAX: u64 = 1024 * 1024 * 1024 * 1024;
const BUFFER_BYTES: usize = 256 * 1024;
/// Bytes written between two checks of the free disk space.
const SPACE_CHECK_INTERVAL_BYTES: u64 = 4 * 1024 * 1024;
/// A snapshot and its new store need this many times the snapshot's size.
const SPACE_FACTOR: u64 = 3;
/// A transfer is aborted after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for installing a snapshot. It is long because every row is written to a new store.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Why a snapshot transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Stream(#[from] PeerStreamError),
    #[error("could not read or write the snapshot file: {0}")]
    File(#[from] io::Error),
    #[error("no data was transferred for {} s", STALL_TIMEOUT.as_secs())]
    Stalled,
    #[error("the snapshot was refused: {0}")]
    Refused(String),
    #[error("the snapshot is too large ({0} bytes)")]
    TooLarge(u64),
    #[error("replication error: {0}")]
    Raft(String),
    #[error("the connection was closed before the transfer was complete")]
    Ended,
    #[error(transparent)]
    Snapshot(#[from] snapshot::Error),
    #[error("there is no room on the disk for a snapshot of {0} bytes")]
    NoRoom(u64),
    #[error("the snapshot cannot be prepared for installation: {0}")]
    Prepare(#[from] applier::Error),
}

async fn with_stall_timeout<T, E: Into<Error>>(
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, Error> {
    match tokio::time::timeout(STALL_TIMEOUT, step).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(Error::Stalled),
    }
}

/// Sends a snapshot and waits until it is installed; returns the receiver's vote.
pub async fn send(
    network: &Network,
    blocking: BlockingMode,
    to: PeerId,
    vote: Vote<MemberId>,
    name: &str,
    snapshot: &SnapshotFile,
) -> Result<Vote<MemberId>, Error> {
    // An open file stays readable, even if a newer snapshot replaces it.
    let path = snapshot.path.clone();
    let open = move || File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
    let (size_bytes, mut file) = blocking.run(open).await??;

    let mut stream = network.open(to, Protocol::Snapshot).await?;
    with_stall_timeout(stream.send(&SnapshotTransferHeader {
        vote: vote.into(),
        name: name.to_owned(),
        size_bytes,
    }))
    .await?;

    let mut buffer = vec![0; BUFFER_BYTES];
    let mut remaining = size_bytes;
    while remaining > 0 {
        let length = usize::try_from(remaining).unwrap_or(BUFFER_BYTES).min(BUFFER_BYTES);
        let read = move || {
            buffer.truncate(length);
            file.read_exact(&mut buffer).map(|()| (file, buffer))
        };
        (file, buffer) = blocking.run(read).await??;
        with_stall_timeout(stream.write_all(&buffer)).await?;
        remaining -= length as u64;
    }
    with_stall_timeout(stream.flush()).await?;

    let answer =
        tokio::time::timeout(INSTALL_TIMEOUT, stream.receive::<SnapshotTransferResponse>()).await;
    match answer.map_err(|_| Error::Stalled)?? {
        Some(SnapshotTransferResponse::Done(vote)) => Ok(vote.into()),
        Some(SnapshotTransferResponse::Refused(reason)) => Err(Error::Refused(reason)),
        None => Err(Error::Ended),
    }
}

/// Receives a snapshot from a stream, and replies to the sender.
pub async fn receive<C: RaftTypes, M: CommandMachine>(
    raft: &Raft<C>,
    machine: &StateMachine<M>,
    stream: &mut PeerStream,
    is_sender: impl Fn(MemberId) -> bool,
) -> Result<(), Error> {
    let header: SnapshotTransferHeader =
        with_stall_timeout(stream.receive()).await?.ok_or(Error::Ended)?;
    let result = if is_sender(header.vote.member) {
        receive_and_install(raft, machine, stream, &header).await
    } else {
        Err(Error::Refused(format!(
            "the sender is not member {}, although it claims to be",
            header.vote.member
        )))
    };

    let answer = match &result {
        Ok(vote) => SnapshotTransferResponse::Done((*vote).into()),
        Err(error) => SnapshotTransferResponse::Refused(error.to_string()),
    };
    with_stall_timeout(stream.send(&answer)).await?;
    stream.close().await;
    result.map(drop)
}

async fn receive_and_install<C: RaftTypes, M: CommandMachine>(
    raft: &Raft<C>,
    machine: &StateMachine<M>,
    stream: &mut PeerStream,
    header: &SnapshotTransferHeader,
) -> Result<Vote<MemberId>, Error> {
    if header.size_bytes > SIZE_MAX {
        return Err(Error::TooLarge(header.size_bytes));
    }

    // Check for disk space before the transfer, so that the sender's retries do not resend the
    // whole file.
    if !machine.room().has_space_for(header.size_bytes.saturating_mul(SPACE_FACTOR)) {
        return Err(Error::NoRoom(header.size_bytes));
    }

    let file =
        raft.begin_receiving_snapshot().await.map_err(|error| Error::Raft(error.to_string()))?;
    let path = file.path.clone();
    let installed = fill_and_install(raft, machine, stream, header, file).await;

    // Discard the prepared store. This does nothing if the snapshot was installed.
    let _ = machine.discard().await;
    // Delete the file of an unneeded or invalid snapshot, if it exists. An installed snapshot was
    // already renamed.
    let _ = machine.place().run(move || fs::remove_file(path)).await;
    installed
}

async fn fill_and_install<C: RaftTypes, M: CommandMachine>(
    raft: &Raft<C>,
    machine: &StateMachine<M>,
    stream: &mut PeerStream,
    header: &SnapshotTransferHeader,
    file: Box<SnapshotFile>,
) -> Result<Vote<MemberId>, Error> {
    let blocking = machine.place();
    let path = file.path.clone();
    let mut out = blocking.run(move || private_file::create(&path)).await??;

    let mut buffer = vec![0; BUFFER_BYTES];
    let mut remaining = header.size_bytes;
    let mut bytes_until_check = 0;
    while remaining > 0 {
        if bytes_until_check == 0 {
            if !machine.room().has_space_for(SPACE_CHECK_INTERVAL_BYTES) {
                return Err(Error::NoRoom(header.size_bytes));
            }
            bytes_until_check = SPACE_CHECK_INTERVAL_BYTES;
        }

        let length = usize::try_from(remaining).unwrap_or(BUFFER_BYTES).min(BUFFER_BYTES);
        let received = with_stall_timeout(stream.read(&mut buffer[..length])).await?;
        if received == 0 {
            return Err(Error::Ended);
        }

        let write = move || out.write_all(&buffer[..received]).map(|()| (out, buffer));
        (out, buffer) = blocking.run(write).await??;
        remaining -= received as u64;
        bytes_until_check = bytes_until_check.saturating_sub(received as u64);
    }

    let received_file = file.clone();
    let verify = move || {
        drop(out);
        snapshot::verify(&received_file)
    };
    let position = blocking.run(verify).await??;

    let meta = position.snapshot_meta();
    if meta.snapshot_id != header.name {
        let reason = format!(
            "expected snapshot `{}`, but received snapshot `{}`",
            header.name, meta.snapshot_id
        );
        return Err(Error::Refused(reason));
    }

    machine.prepare((*file).clone()).await?;
    let snapshot = Snapshot { meta, snapshot: file };
    let installing = raft.install_full_snapshot(header.vote.into(), snapshot);
    let response =
        tokio::time::timeout(INSTALL_TIMEOUT, installing).await.map_err(|_| Error::Stalled)?;
    Ok(response.map_err(|error| Error::Raft(error.to_string()))?.vote)
}
