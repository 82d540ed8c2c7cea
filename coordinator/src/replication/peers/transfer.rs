//! Transfers snapshots between coordinators, each on a stream of its own, so that heartbeats do not
//! wait behind it.
//!
//! The file is sent unchanged, after a small header. The receiver trusts nothing: it bounds the
//! length, reads position and membership from the file itself, verifies every byte, and fills a
//! fresh store before it replaces the state. A failure before then, such as a full disk, changes
//! nothing, and the sender retries.

use super::wire::{SnapshotAnswer, SnapshotHead};
use crate::private_file;
use crate::replication::apply::applier;
use crate::replication::apply::machine::Machine;
use crate::replication::apply::snapshot::{self, SnapshotFile};
use crate::replication::apply::state_machine::StateMachine;
use crate::replication::folder::blocking::Blocking;
use crate::replication::types::{MemberId, Types};
use lote_shared::network::{Network, OpenError, PeerId, Protocol, Stream, StreamError};
use openraft::{Raft, Snapshot, Vote};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The largest snapshot that is accepted.
const SIZE_MAX: u64 = 1024 * 1024 * 1024 * 1024;
const PIECE_BYTES: usize = 256 * 1024;
/// Bytes written between two checks of the free disk space.
const LOOK_EVERY_BYTES: u64 = 4 * 1024 * 1024;
/// A snapshot and its new store need this many times the snapshot's size.
const ROOM_FACTOR: u64 = 3;
/// A transfer is aborted after this long without progress.
const STALL_AFTER: Duration = Duration::from_secs(20);
/// Timeout for installing a snapshot. It is long because every row is written to a new store.
const INSTALL_WITHIN: Duration = Duration::from_secs(30 * 60);

/// Why a snapshot transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("snapshot file: {0}")]
    File(#[from] io::Error),
    #[error("nothing moved for {} s", STALL_AFTER.as_secs())]
    Stalled,
    #[error("refused: {0}")]
    Refused(String),
    #[error("it is said to have {0} bytes")]
    TooLarge(u64),
    #[error("raft: {0}")]
    Raft(String),
    #[error("the stream ended before the transfer did")]
    Ended,
    #[error(transparent)]
    Snapshot(#[from] snapshot::Error),
    #[error("there is no room on the disk for a snapshot of {0} bytes")]
    NoRoom(u64),
    #[error("it cannot be prepared: {0}")]
    Prepare(#[from] applier::Error),
}

async fn moving<T, E: Into<Error>>(step: impl Future<Output = Result<T, E>>) -> Result<T, Error> {
    match tokio::time::timeout(STALL_AFTER, step).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(Error::Stalled),
    }
}

/// Sends a snapshot and waits until it is installed; returns the receiver's vote.
pub async fn send(
    network: &Network,
    place: Blocking,
    to: PeerId,
    vote: Vote<MemberId>,
    name: &str,
    snapshot: &SnapshotFile,
) -> Result<Vote<MemberId>, Error> {
    // An open file stays readable, even if a newer snapshot replaces it.
    let path = snapshot.path.clone();
    let open = move || File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
    let (size_bytes, mut file) = place.run(open).await??;

    let mut stream = network.open(to, Protocol::Snapshot).await?;
    moving(stream.send(&SnapshotHead { vote: vote.into(), name: name.to_owned(), size_bytes }))
        .await?;

    let mut piece = vec![0; PIECE_BYTES];
    let mut left = size_bytes;
    while left > 0 {
        let take = usize::try_from(left).unwrap_or(PIECE_BYTES).min(PIECE_BYTES);
        let read = move || {
            piece.truncate(take);
            file.read_exact(&mut piece).map(|()| (file, piece))
        };
        (file, piece) = place.run(read).await??;
        moving(stream.write_all(&piece)).await?;
        left -= take as u64;
    }
    moving(stream.flush()).await?;

    let answer = tokio::time::timeout(INSTALL_WITHIN, stream.receive::<SnapshotAnswer>()).await;
    match answer.map_err(|_| Error::Stalled)?? {
        Some(SnapshotAnswer::Done(vote)) => Ok(vote.into()),
        Some(SnapshotAnswer::Refused(why)) => Err(Error::Refused(why)),
        None => Err(Error::Ended),
    }
}

/// Receives a snapshot from a stream, and replies to the sender.
pub async fn receive<C: Types, M: Machine>(
    raft: &Raft<C>,
    machine: &StateMachine<M>,
    stream: &mut Stream,
    is_speaker: impl Fn(MemberId) -> bool,
) -> Result<(), Error> {
    let head: SnapshotHead = moving(stream.receive()).await?.ok_or(Error::Ended)?;
    let result = if is_speaker(head.vote.member) {
        take_in(raft, machine, stream, &head).await
    } else {
        Err(Error::Refused(format!("this peer is not member {}", head.vote.member)))
    };

    let answer = match &result {
        Ok(vote) => SnapshotAnswer::Done((*vote).into()),
        Err(error) => SnapshotAnswer::Refused(error.to_string()),
    };
    moving(stream.send(&answer)).await?;
    stream.close().await;
    result.map(drop)
}

async fn take_in<C: Types, M: Machine>(
    raft: &Raft<C>,
    machine: &StateMachine<M>,
    stream: &mut Stream,
    head: &SnapshotHead,
) -> Result<Vote<MemberId>, Error> {
    if head.size_bytes > SIZE_MAX {
        return Err(Error::TooLarge(head.size_bytes));
    }

    // Check for disk space before the transfer, so that the sender's retries do not resend the
    // whole file.
    if !machine.room().has(head.size_bytes.saturating_mul(ROOM_FACTOR)) {
        return Err(Error::NoRoom(head.size_bytes));
    }

    let file =
        raft.begin_receiving_snapshot().await.map_err(|error| Error::Raft(error.to_string()))?;
    let path = file.path.clone();
    let installed = fill_and_install(raft, machine, stream, head, file).await;

    // Discard the prepared store. This does nothing if the snapshot was installed.
    let _ = machine.discard().await;
    // Delete the file of an unneeded or invalid snapshot, if it exists. An installed snapshot was
    // already renamed.
    let _ = machine.place().run(move || fs::remove_file(path)).await;
    installed
}

async fn fill_and_install<C: Types, M: Machine>(
    raft: &Raft<C>,
    machine: &StateMachine<M>,
    stream: &mut Stream,
    head: &SnapshotHead,
    file: Box<SnapshotFile>,
) -> Result<Vote<MemberId>, Error> {
    let place = machine.place();
    let path = file.path.clone();
    let mut out = place.run(move || private_file::create(&path)).await??;

    let mut piece = vec![0; PIECE_BYTES];
    let mut left = head.size_bytes;
    let mut allowed = 0;
    while left > 0 {
        if allowed == 0 {
            if !machine.room().has(LOOK_EVERY_BYTES) {
                return Err(Error::NoRoom(head.size_bytes));
            }
            allowed = LOOK_EVERY_BYTES;
        }

        let room = usize::try_from(left).unwrap_or(PIECE_BYTES).min(PIECE_BYTES);
        let taken = moving(stream.read(&mut piece[..room])).await?;
        if taken == 0 {
            return Err(Error::Ended);
        }

        let write = move || out.write_all(&piece[..taken]).map(|()| (out, piece));
        (out, piece) = place.run(write).await??;
        left -= taken as u64;
        allowed = allowed.saturating_sub(taken as u64);
    }

    let arrived = file.clone();
    let verify = move || {
        drop(out);
        snapshot::verify(&arrived)
    };
    let position = place.run(verify).await??;

    let meta = position.snapshot_meta();
    if meta.snapshot_id != head.name {
        let why = format!("`{}` was announced and `{}` arrived", head.name, meta.snapshot_id);
        return Err(Error::Refused(why));
    }

    machine.prepare((*file).clone()).await?;
    let snapshot = Snapshot { meta, snapshot: file };
    let installing = raft.install_full_snapshot(head.vote.into(), snapshot);
    let response =
        tokio::time::timeout(INSTALL_WITHIN, installing).await.map_err(|_| Error::Stalled)?;
    Ok(response.map_err(|error| Error::Raft(error.to_string()))?.vote)
}
