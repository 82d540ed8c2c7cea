//! Starts an extra process (a guest) in a running attempt, with the attempt's user, limits, devices
//! and mounts. Guests end with the attempt.
//!
//! The worker connects to a socket and names the attempt. After the keeper's answer the connection
//! is the guest's standard input.

use super::spawn::{self, ProcessHandles};
use crate::Keeper;
use crate::isolation::priorities;
use crate::process::ProcessSpec;
use crate::protocol::sockets::socket_path;
use crate::protocol::wire;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const SOCKET: &str = "guests.sock";
const GUESTS_NOT_ALLOWED: &str =
    "steps can be started only in a running job that was submitted with Slurm's commands";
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

/// Asks the keeper in `directory` to start an extra process (guest) in an attempt, and returns the
/// connection to the guest. Blocking; the error is a user message.
pub fn request_guest(directory: &Path, key: &str) -> Result<UnixStream, String> {
    let exchange = || {
        let (path, _directory) = socket_path(directory, SOCKET)?;
        let mut stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        wire::write_frame(&mut stream, &[key])?;
        let refusals = wire::read_frame::<String>(&mut stream)?;
        Ok::<_, wire::Error>((stream, refusals))
    };

    match exchange() {
        Ok((stream, Some(mut refusals))) => refusals.pop().map_or(Ok(stream), Err),
        _ => Err("the task supervisor (keeper) on the job's machine is not responding, or is too \
                  old to start steps"
            .to_owned()),
    }
}

pub(crate) fn serve(keeper: &Arc<Keeper>, listener: &UnixListener) {
    priorities::lower_thread_priority();
    for mut stream in listener.incoming().flatten() {
        let _ = stream.set_read_timeout(Some(RESPONSE_TIMEOUT));
        if let Some(key) =
            wire::read_frame::<String>(&mut stream).ok().flatten().and_then(|mut keys| keys.pop())
        {
            let refusal = start_guest(keeper, &key, &stream).err();
            // Ignore a failed write: the worker may have stopped waiting.
            let _ = wire::write_frame(&mut stream, refusal.as_slice());
        }
    }
}

fn start_guest(keeper: &Keeper, key: &str, stream: &UnixStream) -> Result<(), String> {
    let admit = || {
        let mut state = keeper.lock();
        let entry = state.table.entries.get_mut(key).filter(|entry| entry.ending.is_none());
        let entry = entry.ok_or("the job's script is not running")?;
        entry.has_guests = true;
        entry.guest_template.clone().ok_or(GUESTS_NOT_ALLOWED)
    };

    let GuestTemplate { main, handles } = &*admit()?;
    let guest = main.guest_process().ok_or(GUESTS_NOT_ALLOWED)?;

    let input = stream
        .set_read_timeout(None)
        .and_then(|()| stream.try_clone())
        .map_err(|error| error.to_string())?;
    let input = File::from(OwnedFd::from(input));
    let process =
        spawn::spawn(&guest, handles, &keeper.marker(key), &input).map_err(|(_, reason)| reason)?;
    priorities::lower_session_priority(process);

    // If the attempt has already ended, the worker closes the connection and the guest exits
    // without running anything.
    Ok(admit().map(drop)?)
}
