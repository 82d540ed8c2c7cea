//! The worker's end of the keeper's socket: finds or starts the keeper, does the handshake, and
//! requests the list of attempts.
//!
//! [`connect`] returns once it has the boot id and the list. Requests then go through a
//! [`KeeperLink`], batched into frames, and batches of events arrive on a bounded channel. That
//! channel closes when the connection is lost. Only reconnecting shows whether the keeper survived:
//! the same boot id means that everything still runs.

use super::other_builds::{KeeperFeatures, greeting};
use super::request_queue::RequestQueue;
use super::sockets::socket_path;
use super::wire::{self, AttemptExit, KeeperEvent, KeeperRequest, ListedAttempt};
use crate::isolation::systemd_scope;
use crate::{BOOT_VARIABLE, SOCKET};
use std::ffi::OsString;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// The time limit for a new keeper to open its socket, and for any keeper to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How many times to try starting the keeper in a systemd scope. The first tries may fail while the
/// previous keeper is still exiting.
const SCOPE_TRIES: u32 = 12;
const EVENT_BATCHES_QUEUED_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("could not start the task supervisor (keeper) with `{command}`: {source}")]
    Start { command: String, source: io::Error },
    #[error("the task supervisor (keeper) in `{0}` is not responding")]
    NoAnswer(PathBuf),
    #[error("the connection to the task supervisor (keeper) failed: {0}")]
    Io(#[from] io::Error),
    #[error("could not parse the response from the task supervisor (keeper): {0}")]
    Wire(#[from] wire::Error),
    #[error("the task supervisor (keeper) has exited or is overloaded")]
    Gone,
    #[error(
        "the task supervisor (keeper) is too old for this worker, and still runs \
         tasks; the worker starts once they have ended, and `kill {process}` stops them"
    )]
    TooOld { process: u32 },
}

/// Where the keeper is and how to start one.
#[derive(Debug, Clone)]
pub struct KeeperConfig {
    pub directory: PathBuf,
    /// Program and first arguments; `--dir <directory>` is added.
    pub command: Vec<OsString>,
    /// The variables that a new keeper gets in addition to the worker's.
    pub environment: Vec<(&'static str, String)>,
    /// Whether to start the keeper in a systemd scope, if systemd is available; see
    /// [`systemd_scope`].
    pub wants_scope: bool,
    /// The longest grace period of any task. systemd waits that long for the scope.
    pub longest_grace: Duration,
}

/// Sends requests to the keeper. Cheap to clone.
#[derive(Debug, Clone)]
pub struct KeeperLink {
    requests: Option<RequestQueue>,
}

impl KeeperLink {
    /// A link to no keeper.
    pub fn closed() -> KeeperLink {
        KeeperLink { requests: None }
    }

    /// Whether the connection has ended, as it does at a shutdown while attempts still report.
    pub fn is_closed(&self) -> bool {
        self.requests.as_ref().is_none_or(RequestQueue::is_closed)
    }

    /// Queues a request. An error means that the connection is unusable.
    ///
    /// A full queue closes the connection. The worker then reconnects and reads the keeper's list,
    /// instead of waiting for the effect of a request that the keeper never received.
    pub fn send(&self, request: KeeperRequest) -> Result<(), Error> {
        self.requests.as_ref().ok_or(Error::Gone)?.send(request)
    }
}

/// A new connection, and the attempts that the keeper tracks.
#[derive(Debug)]
pub struct KeeperConnection {
    pub boot: u64,
    /// The keeper's process id.
    pub process: u32,
    pub is_shutting_down: bool,
    pub running: Vec<ListedAttempt>,
    /// Exits not yet acknowledged, each with the data that the worker saved for the attempt (empty
    /// for an earlier keeper's exits).
    pub exited: Vec<(AttemptExit, Vec<u8>)>,
    /// Further events about the exited attempts, such as [`KeeperEvent::Used`].
    pub told: Vec<KeeperEvent>,
    pub features: KeeperFeatures,
    pub link: KeeperLink,
    pub events: mpsc::Receiver<Vec<KeeperEvent>>,
}

/// Connects to the keeper of `config.directory`, starting one if none listens there.
pub async fn connect(config: &KeeperConfig) -> Result<KeeperConnection, Error> {
    connect_with_boot(config, None).await
}

/// Like [`connect`], and a keeper that has to be started takes this boot id instead of a random
/// one.
pub(crate) async fn connect_with_boot(
    config: &KeeperConfig,
    boot: Option<u64>,
) -> Result<KeeperConnection, Error> {
    connect_with_writer(config, boot, &Handle::current()).await
}

/// Like [`connect_with_boot`], and queued requests are written on the runtime `writer`. So they
/// reach the keeper even while the caller's thread, which reads the events, is blocked.
pub async fn connect_with_writer(
    config: &KeeperConfig,
    boot: Option<u64>,
    writer: &Handle,
) -> Result<KeeperConnection, Error> {
    let started = Instant::now();
    let mut pause = Duration::from_millis(2);
    let mut starts = 0;
    let mut child: Option<std::process::Child> = None;

    loop {
        if let Ok(stream) = open_socket(config).await {
            let remaining =
                RESPONSE_TIMEOUT.saturating_sub(started.elapsed()).max(Duration::from_secs(1));
            match timeout(remaining, handshake(stream, writer)).await {
                Ok(Ok(connection)) => {
                    reap_in_background(child);
                    return Ok(connection);
                }
                // Retry: the keeper may be exiting, and its socket will then disappear.
                Ok(Err(_)) => {}
                Err(_) => return Err(Error::NoAnswer(config.directory.clone())),
            }
        }

        let is_running = child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)));
        if !is_running {
            starts += 1;
            if config.wants_scope && starts == SCOPE_TRIES + 1 {
                tracing::warn!(
                    "the task supervisor (keeper) did not start; retrying without a systemd scope, \
                     and therefore without kernel limits (see keeper.log)"
                );
            }
            child = Some(start_keeper(config, config.wants_scope && starts <= SCOPE_TRIES, boot)?);
        }

        if started.elapsed() > RESPONSE_TIMEOUT {
            reap_in_background(child);
            return Err(Error::NoAnswer(config.directory.clone()));
        }

        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_millis(100));
    }
}

/// Connects to the keeper of `config.directory` if one listens there; starts none.
pub async fn find(config: &KeeperConfig) -> Result<KeeperConnection, Error> {
    let no_answer = |_| Error::NoAnswer(config.directory.clone());
    let stream = open_socket(config).await?;
    timeout(RESPONSE_TIMEOUT, handshake(stream, &Handle::current())).await.map_err(no_answer)?
}

/// Reaps the keeper, which is the worker's child, when it exits. The keeper outlives the worker or
/// ends at its request, so a blocked thread with a 16 KiB stack is the simplest way to wait.
fn reap_in_background(child: Option<std::process::Child>) {
    let Some(mut child) = child else { return };
    let waiter = std::thread::Builder::new().name("keeper-wait".into()).stack_size(16 * 1024);
    let _ = waiter.spawn(move || child.wait());
}

async fn open_socket(config: &KeeperConfig) -> io::Result<UnixStream> {
    if !config.directory.join(SOCKET).exists() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let (path, _directory) = socket_path(&config.directory, SOCKET)?;
    UnixStream::connect(path).await
}

/// Starts the keeper detached: in its own session, and without the worker's standard streams.
fn start_keeper(
    config: &KeeperConfig,
    in_scope: bool,
    boot: Option<u64>,
) -> Result<std::process::Child, Error> {
    let start_error = |source: io::Error| {
        let command_line: Vec<_> = config.command.iter().map(|w| w.to_string_lossy()).collect();
        Error::Start { command: command_line.join(" "), source }
    };

    let (program, arguments) = config
        .command
        .split_first()
        .ok_or_else(|| start_error(io::ErrorKind::InvalidInput.into()))?;

    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&config.directory)
        .map_err(start_error)?;
    let log = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(config.directory.join("keeper.log"))
        .map_err(start_error)?;

    in_scope
        .then(|| systemd_scope::scoped_command(program, config.longest_grace))
        .flatten()
        .unwrap_or_else(|| Command::new(program))
        .args(arguments)
        .arg("--dir")
        .arg(&config.directory)
        .envs(config.environment.iter().cloned())
        .envs(boot.map(|boot| (BOOT_VARIABLE, boot.to_string())))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .map_err(start_error)
}

async fn handshake(mut stream: UnixStream, writer: &Handle) -> Result<KeeperConnection, Error> {
    stream.write_all(&greeting::first_frame()?).await?;

    // As a pipe, the socket wakes this thread only for events, and not whenever the keeper reads.
    let stream = stream.into_std()?;
    let reader = pipe::Receiver::from_owned_fd_unchecked(stream.try_clone()?.into())?;
    let mut reader = BufReader::new(reader);

    let mut hello = None;
    let mut exit_events = Vec::new();
    let mut is_shutting_down = false;
    let mut features = KeeperFeatures::default();

    loop {
        let Some(batch) = read_batch(&mut reader).await? else { return Err(Error::Gone) };
        let mut batch = batch.into_iter();
        while let Some(event) = batch.next() {
            match event {
                KeeperEvent::Hello { boot, process } => hello = Some((boot, process)),
                KeeperEvent::ShuttingDown => is_shutting_down = true,
                KeeperEvent::Used { .. }
                | KeeperEvent::UsedAtMost { .. }
                | KeeperEvent::Result { .. } => exit_events.push(event),
                KeeperEvent::Listing { running, exited } => {
                    let Some((boot, process)) = hello else { return Err(Error::Gone) };
                    let (sender, events) = mpsc::channel(EVENT_BATCHES_QUEUED_MAX);
                    // Newer events may follow the listing in its frame.
                    if !batch.as_slice().is_empty() {
                        sender.try_send(batch.collect()).map_err(|_| Error::Gone)?;
                    }

                    tokio::spawn(read_events(reader, sender));
                    let requests = Some(RequestQueue::start(stream, features, writer));
                    let link = KeeperLink { requests };
                    return Ok(KeeperConnection {
                        boot,
                        process,
                        is_shutting_down,
                        running,
                        exited,
                        told: exit_events,
                        features,
                        link,
                        events,
                    });
                }
                // Any event that names no feature is covered by the listing that follows.
                other => features.record_feature(&other),
            }
        }
    }
}

async fn read_batch(
    stream: &mut BufReader<pipe::Receiver>,
) -> Result<Option<Vec<KeeperEvent>>, Error> {
    let mut prefix = [0_u8; 4];
    match stream.read_exact(&mut prefix).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    };

    let mut body = vec![0; wire::frame_length(prefix)?];
    stream.read_exact(&mut body).await?;
    Ok(Some(wire::decode(&body)?))
}

async fn read_events(
    mut stream: BufReader<pipe::Receiver>,
    events: mpsc::Sender<Vec<KeeperEvent>>,
) {
    loop {
        match read_batch(&mut stream).await {
            Ok(Some(batch)) => {
                if events.send(batch).await.is_err() {
                    return;
                }
            }
            Ok(None) => return,
            Err(error) => {
                return tracing::warn!(
                    %error,
                    "lost the connection to the task supervisor (keeper)"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::ProcessSpec;
    use crate::protocol::request_queue::REQUESTS_QUEUED_MAX;

    /// Returns a connection, and the keeper's end of it.
    async fn connected() -> (KeeperConnection, UnixStream) {
        let (worker_end, mut keeper_end) = UnixStream::pair().unwrap();
        let greeting = [
            KeeperEvent::Hello { boot: 1, process: 2 },
            KeeperEvent::Listing { running: Vec::new(), exited: Vec::new() },
        ];
        keeper_end.write_all(&wire::encode(&greeting).unwrap()).await.unwrap();
        (handshake(worker_end, &Handle::current()).await.unwrap(), keeper_end)
    }

    #[tokio::test]
    async fn starts_that_do_not_fit_in_the_socket_arrive_whole_and_in_order() {
        let (KeeperConnection { link, features, .. }, mut keeper_end) = connected().await;
        let start = |number: u32| {
            let context = vec![0; 100_000];
            let spec = ProcessSpec { key: number.to_string(), context, ..ProcessSpec::default() };
            KeeperRequest::Start(Box::new(spec))
        };
        for number in 0..20 {
            link.send(start(number)).unwrap();
        }
        drop(link);

        let mut received = Vec::new();
        keeper_end.read_to_end(&mut received).await.unwrap();
        let mut frames = received.strip_prefix(&greeting::first_frame().unwrap()[..]).unwrap();
        let mut requests = Vec::new();
        while let Some(batch) = crate::protocol::other_builds::read_requests(&mut frames).unwrap() {
            requests.extend(batch);
        }

        let sent: Vec<KeeperRequest> = (0..20).map(start).collect();
        assert!(features.encode(&requests).unwrap() == features.encode(&sent).unwrap());
    }

    #[tokio::test]
    async fn a_request_that_does_not_fit_in_the_queue_closes_the_connection() {
        let (KeeperConnection { link, mut events, .. }, _keeper_end) = connected().await;

        // The writer shares this thread, so it takes nothing from the queue during the loop.
        for _ in 0..REQUESTS_QUEUED_MAX {
            link.send(KeeperRequest::Hello).unwrap();
        }
        assert!(link.send(KeeperRequest::Hello).is_err());

        assert!(timeout(RESPONSE_TIMEOUT, events.recv()).await.unwrap().is_none());
    }
}
