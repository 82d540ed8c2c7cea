//! The protocol between a worker and its keeper, over a Unix socket.
//!
//! **Frozen.** A newer worker talks to the keeper that an older build started, so this protocol has
//! its own version and only grows at the end of its enums. A keeper that reads an unknown request
//! drops the connection and keeps its processes. The keeper knows nothing of jobs and tasks: an
//! attempt is a `key` (a short text) and a `context` (bytes that only the worker understands,
//! handed back after a restart).
//!
//! A frame is a 32-bit little-endian length and that many bytes, the codec's encoding of a *batch*
//! of messages. Times are milliseconds of `CLOCK_BOOTTIME`, which both sides read and which counts
//! on while a machine sleeps.

use crate::process::{self, ProcessSpec};
use lote_types::protocol::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

pub use crate::launch::users::UnixCredentials;

/// The version of the frames of events, and of a worker's greeting.
pub const VERSION: u8 = 1;
/// The version of the other frames with a [`KeeperRequest`]. In version 1, a process was described
/// in another way.
pub(crate) const REQUEST_VERSION: u8 = 2;

/// The maximum size of a frame, far more than one spawn request with its context needs.
pub(crate) const FRAME_LIMIT_BYTES: u32 = 16 * 1024 * 1024;

/// The maximum length of a key, which goes into the environment of every process of an attempt.
pub const KEY_LENGTH_MAX: usize = 120;
/// The message of [`SpawnError::Refused`] after the deadline, in every release.
pub const LEASE_OVER: &str = "the lease has run out";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeeperRequest {
    /// The first request on a connection. The new connection replaces any older connection.
    Hello,
    /// Start the main process of an attempt.
    Start(#[serde(with = "process::encoding")] Box<ProcessSpec>),
    /// Send one signal to every process of an attempt. A negated number targets only the main
    /// process.
    Signal { key: String, signal: i32 },
    /// End an attempt's processes: SIGTERM, `grace_ms`, SIGKILL until none is left.
    End { key: String, grace_ms: u64 },
    /// List all tracked attempts; answered by [`KeeperEvent::Listing`].
    List,
    /// Every attempt is killed when `CLOCK_BOOTTIME` reaches `at_ms`; a later request replaces an
    /// earlier one. `lease_ms` is also how long the keeper outlives its last connection while
    /// nothing runs.
    Deadline { at_ms: u64, lease_ms: u64 },
    /// The exit of this attempt need not be kept any longer. In a greeting, the key names a feature
    /// instead.
    Acknowledge { key: String },
    /// End all attempts with this grace period, then exit.
    Shutdown { grace_ms: u64 },
    /// Sets the cores for attempts without reserved cores; empty = all.
    ShareCores(Vec<u32>),
    /// Replaces [`ProcessSpec::spared_until_ms`]. Only for keepers that know
    /// [`ProcessSpec::cut_off_bounds`].
    Spare { key: String, until_ms: u64 },
}

/// A feature probe: a worker acknowledges this key after its `Hello` request to ask for
/// [`KeeperEvent::KnowsMore`]. Older keepers ignore it.
pub(crate) const CREDENTIALS_PROBE: &str = "more";
/// The feature probe for [`KeeperEvent::KnowsTerminals`].
pub(crate) const TERMINALS_PROBE: &str = "terminals";
/// The feature probe for [`KeeperEvent::KnowsStart`].
pub(crate) const START_PROBE: &str = "start";

/// Why an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitCause {
    /// The attempt's main process exited on its own.
    Itself,
    /// The attempt was ended by [`KeeperRequest::End`], [`KeeperRequest::Shutdown`] or the shutdown
    /// of the machine.
    Asked,
    /// The deadline of the host's lease passed.
    Deadline,
    /// The attempt exceeded the memory limit in its [`ProcessSpec`].
    Memory { used_mib: u64, limit_mib: u64 },
}

/// How an attempt's processes ended. No process of the attempt is left, but for `survivors`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptExit {
    pub key: String,
    /// The main process's exit code; 128 + n for death by signal n.
    pub exit_code: i32,
    pub cause: ExitCause,
    pub started_ms: u64,
    /// When the main process ended.
    pub ended_ms: u64,
    /// Processes that did not die of SIGKILL in time (stuck in the kernel).
    pub survivors: u32,
}

/// Why a process was not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpawnError {
    /// There is no such program.
    NotFound,
    /// The program exists but could not be executed, or its streams could not be opened.
    Launch,
    /// The keeper is shutting down or overloaded, or the lease has expired.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedAttempt {
    pub key: String,
    pub started_ms: u64,
    pub context: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeeperEvent {
    /// Answer to [`KeeperRequest::Hello`]. `boot` is a random id, chosen when this keeper started
    /// with nothing running.
    Hello {
        boot: u64,
        process: u32,
    },
    NotSpawned {
        key: String,
        error: SpawnError,
        message: String,
    },
    Exited(AttemptExit),
    /// All running attempts and unacknowledged exits. An exit comes with its context if this keeper
    /// started the attempt.
    Listing {
        running: Vec<ListedAttempt>,
        exited: Vec<(AttemptExit, Vec<u8>)>,
    },
    /// The last event before the keeper exits.
    Bye,
    /// An attempt's resource usage, sent before its exit and before a listing that contains the
    /// exit. Workers opt in by acknowledging [`USAGE_PROBE`] after their `Hello` request, which
    /// older keepers ignore.
    Used {
        key: String,
        usage: ProcessUsage,
    },
    /// This keeper supports credentials and a clean-up command.
    KnowsMore,
    /// Never sent; it keeps the positions of the later variants.
    KnowsTerms,
    /// Replaces [`KeeperEvent::Used`], and adds the peak memory of the largest process (0: too
    /// small to measure). Only for workers that acknowledge [`PEAKS_PROBE`] after their `Hello`
    /// request.
    UsedAtMost {
        key: String,
        usage: ProcessUsage,
        peak_mib: u32,
    },
    /// Never sent; it keeps the positions of the later variants.
    KnowsBounds,
    /// This keeper supports terminals.
    KnowsTerminals,
    /// Further properties of an attempt's result, as a JSON object; not sent if there are none.
    /// Comes after [`KeeperEvent::Used`]. Only for workers that acknowledge [`RESULTS_PROBE`] after
    /// their `Hello` request. New properties need no new event type.
    Result {
        key: String,
        members: String,
    },
    /// This keeper supports the settings of this [`process::LEVEL`].
    KnowsStart(u32),
    /// The control group features that this keeper can use; sent after [`KeeperEvent::KnowsStart`].
    KnowsGroups(CgroupSupport),
    /// The machine shuts down, so the keeper ends all attempts and exits. Comes before their exits,
    /// and before a listing. Only for workers that acknowledge [`SHUTDOWNS_PROBE`] after their
    /// `Hello` request.
    ShuttingDown,
}

/// The kernel features available to the control groups of this keeper's attempts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CgroupSupport {
    /// Whether the groups can limit memory, cores and processes.
    pub has_controllers: bool,
    pub filters_devices: bool,
}

/// A worker acknowledges this key to opt in to [`KeeperEvent::UsedAtMost`].
pub(crate) const PEAKS_PROBE: &str = "peaks";

/// A worker acknowledges this key to opt in to [`KeeperEvent::Result`].
pub(crate) const RESULTS_PROBE: &str = "results";

/// A worker acknowledges this key to opt in to [`KeeperEvent::ShuttingDown`].
pub(crate) const SHUTDOWNS_PROBE: &str = "shutdowns";

/// A worker acknowledges this key, which no attempt has, to opt in to [`KeeperEvent::Used`].
pub(crate) const USAGE_PROBE: &str = "";

/// The resource usage of the main process and its reaped descendants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessUsage {
    pub user_ms: u64,
    pub kernel_ms: u64,
    /// The number of read system calls.
    pub reads: u64,
    /// The number of write system calls.
    pub writes: u64,
    /// The bytes read from disks.
    pub read_bytes: u64,
    /// The bytes written to disks.
    pub written_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a message of {0} bytes exceeds the size limit")]
    TooLarge(u64),
    #[error(transparent)]
    Codec(#[from] codec::Error),
}

/// Encodes a batch of messages as a length-prefixed frame.
pub fn encode<T: Serialize>(batch: &[T]) -> Result<Vec<u8>, Error> {
    encode_as(VERSION, batch)
}

pub(crate) fn encode_as<T: Serialize>(version: u8, batch: &[T]) -> Result<Vec<u8>, Error> {
    let body = codec::encode_within(version, &batch, u64::from(FRAME_LIMIT_BYTES))?;
    let length = u32::try_from(body.len())
        .ok()
        .filter(|l| *l <= FRAME_LIMIT_BYTES)
        .ok_or(Error::TooLarge(body.len() as u64))?;

    let mut frame = Vec::with_capacity(body.len() + 4);
    frame.extend_from_slice(&length.to_le_bytes());
    frame.extend_from_slice(&body);
    Ok(frame)
}

/// Decodes a frame's body into a batch of messages.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<Vec<T>, Error> {
    decode_as(VERSION, body)
}

pub(crate) fn decode_as<T: DeserializeOwned>(version: u8, body: &[u8]) -> Result<Vec<T>, Error> {
    Ok(codec::decode(version, body, u64::from(FRAME_LIMIT_BYTES))?)
}

/// Parses a frame's length prefix, and checks it against the size limit.
pub fn frame_length(prefix: [u8; 4]) -> Result<usize, Error> {
    let length = u32::from_le_bytes(prefix);
    if length > FRAME_LIMIT_BYTES {
        return Err(Error::TooLarge(u64::from(length)));
    }
    Ok(length as usize)
}

/// Blocking read of one frame; `None` at the end of the stream.
pub fn read_frame<T: DeserializeOwned>(stream: &mut impl Read) -> Result<Option<Vec<T>>, Error> {
    read_body(stream)?.map(|body| decode(&body)).transpose()
}

pub(crate) fn read_body(stream: &mut impl Read) -> Result<Option<Vec<u8>>, Error> {
    let mut prefix = [0_u8; 4];
    match stream.read_exact(&mut prefix) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }
    let length = frame_length(prefix)?;

    // The buffer grows with the bytes received, so a false length allocates nothing.
    let mut body = Vec::new();
    stream.take(length as u64).read_to_end(&mut body)?;
    if body.len() < length {
        return Ok(None);
    }
    Ok(Some(body))
}

/// Blocking write of one frame.
pub fn write_frame<T: Serialize>(stream: &mut impl Write, batch: &[T]) -> Result<(), Error> {
    Ok(stream.write_all(&encode(batch)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Workers of all releases read these bytes.
    #[test]
    fn events_are_frozen() {
        assert_eq!(
            encode(&[KeeperEvent::KnowsBounds, KeeperEvent::KnowsTerminals]).unwrap(),
            [5, 0, 0, 0, 1, 1, 2, 9, 10]
        );

        let exit = AttemptExit {
            key: "k".into(),
            exit_code: 143,
            cause: ExitCause::Deadline,
            started_ms: 1,
            ended_ms: 2,
            survivors: 0,
        };
        let events = [
            KeeperEvent::Hello { boot: 9, process: 4 },
            KeeperEvent::NotSpawned {
                key: "k".into(),
                error: SpawnError::Launch,
                message: "m".into(),
            },
            KeeperEvent::Exited(exit.clone()),
            KeeperEvent::Listing {
                running: vec![ListedAttempt { key: "k".into(), started_ms: 1, context: vec![1] }],
                exited: vec![(exit, vec![])],
            },
            KeeperEvent::Bye,
        ];
        let hex: String = encode(&events).unwrap().iter().map(|b| format!("{b:02x}")).collect();
        expect_test::expect![
            "2900000001010500090401016b01016d02016bfb1e01020102000301016b01010101016bfb1e01020102000004"
        ]
        .assert_eq(&hex);
    }

    #[test]
    fn frames_are_bounded_and_whole() {
        let bytes = encode(&[KeeperRequest::List, KeeperRequest::Hello]).unwrap();
        assert_eq!(
            read_frame::<KeeperRequest>(&mut &bytes[..]).unwrap(),
            Some(vec![KeeperRequest::List, KeeperRequest::Hello])
        );
        assert_eq!(read_frame::<KeeperRequest>(&mut &bytes[..bytes.len() - 1]).unwrap(), None);
        assert_eq!(read_frame::<KeeperRequest>(&mut &[][..]).unwrap(), None);
        assert!(matches!(
            read_frame::<KeeperRequest>(&mut &[255, 255, 255, 255, 0][..]),
            Err(Error::TooLarge(_))
        ));
    }
}
