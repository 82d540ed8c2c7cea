//! Starts an extra process (a guest) in a running attempt, with the attempt's user, limits, devices
//! and mounts. Guests end with the attempt.
//!
//! The worker connects to a socket and names the attempt. After the keeper's answer the connection
//! is the guest's standard input.
//!
//! A keeper may be older than its worker, so the two frames never change: the first has the
//! attempt's key, and the second is empty or has the reason for a refusal.

use super::spawn::{self, ProcessHandles};
use crate::Keeper;
use crate::isolation::priorities;
use crate::process::ProcessSpec;
use crate::protocol::sockets::socket_path;
use crate::protocol::wire;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const SOCKET: &str = "guests.sock";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings for starting extra processes (guests) in an attempt.
#[derive(Debug)]
pub struct GuestTemplate {
    main: Arc<ProcessSpec>,
    handles: ProcessHandles,
}

impl GuestTemplate {
    /// `None` if the attempt allows no guests.
    pub(crate) fn for_process(
        main: &Arc<ProcessSpec>,
        handles: &ProcessHandles,
    ) -> Option<GuestTemplate> {
        main.guest_command.as_ref()?;

        let handles = ProcessHandles {
            namespaces: handles.namespaces.clone(),
            control_group: handles.control_group.clone(),
            ..ProcessHandles::default()
        };
        Some(GuestTemplate { main: Arc::clone(main), handles })
    }
}

/// Why a worker got no connection to a guest. The messages are for the user of `srun`.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(
        "the task supervisor (keeper) on the job's machine is not responding, or is too old to \
         start steps: {0}"
    )]
    NoAnswer(#[from] wire::Error),
    /// The keeper's reason arrives as text.
    #[error("{0}")]
    Refused(String),
}

/// Why the keeper starts no guest.
#[derive(Debug, thiserror::Error)]
enum GuestRefusal {
    #[error("the job's script is not running")]
    NotRunning,
    #[error("steps can be started only in a running job that was submitted with Slurm's commands")]
    NotAllowed,
    #[error("could not pass the connection to the step: {0}")]
    Connection(#[from] io::Error),
    #[error("{reason}")]
    NotSpawned { reason: String },
}

/// Asks the keeper in `directory` to start a guest in an attempt, and returns the connection to the
/// guest. Blocking.
pub fn request_guest(directory: &Path, key: &str) -> Result<UnixStream, RequestError> {
    let mut stream = connect(directory).map_err(wire::Error::Io)?;
    write_text(&mut stream, Some(key))?;

    match read_text(&mut stream)? {
        None => Ok(stream),
        Some(reason) => Err(RequestError::Refused(reason)),
    }
}

fn connect(directory: &Path) -> io::Result<UnixStream> {
    let (path, _directory) = socket_path(directory, SOCKET)?;
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}

pub(crate) fn serve(keeper: &Arc<Keeper>, listener: &UnixListener) {
    priorities::lower_thread_priority();
    for mut stream in listener.incoming().flatten() {
        // The worker may have stopped waiting, and then reports the failure itself.
        if let Err(error) = answer(keeper, &mut stream) {
            tracing::debug!(%error, "could not answer a request to start a step");
        }
    }
}

fn answer(keeper: &Keeper, stream: &mut UnixStream) -> Result<(), wire::Error> {
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let Some(key) = read_text(stream)? else { return Ok(()) };

    let reason = start_guest(keeper, &key, stream).err().map(|refusal| refusal.to_string());
    write_text(stream, reason.as_deref())
}

fn start_guest(keeper: &Keeper, key: &str, stream: &UnixStream) -> Result<(), GuestRefusal> {
    let template = admit_guest(keeper, key)?;
    let guest = template.main.guest_process().ok_or(GuestRefusal::NotAllowed)?;

    stream.set_read_timeout(None)?;
    let input = File::from(OwnedFd::from(stream.try_clone()?));
    let process = spawn::spawn(&guest, &template.handles, &keeper.marker(key), &input)
        .map_err(|(_, reason)| GuestRefusal::NotSpawned { reason })?;
    priorities::lower_session_priority(process);

    // If the attempt ended while the guest was starting, the worker closes the connection, and the
    // guest exits without running anything.
    admit_guest(keeper, key)?;
    Ok(())
}

/// Notes that a running attempt has guests, and returns their settings.
fn admit_guest(keeper: &Keeper, key: &str) -> Result<Arc<GuestTemplate>, GuestRefusal> {
    let mut state = keeper.lock();
    let running = state.table.entries.get_mut(key).filter(|entry| entry.ending.is_none());
    let entry = running.ok_or(GuestRefusal::NotRunning)?;

    entry.has_guests = true;
    entry.guest_template.clone().ok_or(GuestRefusal::NotAllowed)
}

/// The keeper's frames are batches. On this socket, a batch has at most one text.
fn write_text(stream: &mut UnixStream, text: Option<&str>) -> Result<(), wire::Error> {
    wire::write_frame(stream, text.as_slice())
}

/// Returns `None` for an empty frame. A closed connection is an error.
fn read_text(stream: &mut UnixStream) -> Result<Option<String>, wire::Error> {
    let batch = wire::read_frame::<String>(stream)?;
    let mut batch = batch.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
    Ok(batch.pop())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a request to a keeper that writes these frames, and then closes the connection.
    fn request_answered_by(frames: &'static [&'static [&'static str]]) -> Result<(), RequestError> {
        let directory = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(directory.path().join(SOCKET)).unwrap();
        let keeper = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert_eq!(wire::read_frame::<String>(&mut stream).unwrap().unwrap(), ["key"]);
            frames.iter().for_each(|frame| wire::write_frame(&mut stream, frame).unwrap());
        });

        let result = request_guest(directory.path(), "key").map(drop);
        keeper.join().unwrap();
        result
    }

    #[test]
    fn only_an_empty_frame_grants_a_guest() {
        assert!(request_answered_by(&[&[]]).is_ok());
        assert_eq!(request_answered_by(&[&["no"]]).unwrap_err().to_string(), "no");
        assert!(matches!(request_answered_by(&[]), Err(RequestError::NoAnswer(_))));
    }
}
