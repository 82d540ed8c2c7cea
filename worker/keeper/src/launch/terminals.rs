//! Pseudo-terminals of attempts. The keeper holds the master end, so that it survives a restart of
//! the worker. Workers get a copy of the descriptor through a separate socket, because frames
//! cannot carry descriptors.

use crate::Keeper;
use crate::protocol::sockets::socket_path;
use crate::protocol::wire;
use crate::protocol::wire::KEY_LENGTH_MAX;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{InputModes, OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Name of the socket in the keeper's directory.
pub(crate) const SOCKET: &str = "terminals.sock";
/// The timeout for the request on a new connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Both ends of a terminal.
#[derive(Debug)]
pub struct PseudoTerminal {
    pub master: Arc<OwnedFd>,
    /// The end that the task's program uses.
    pub slave: OwnedFd,
}

impl PseudoTerminal {
    pub fn open(rows: u16, columns: u16) -> io::Result<PseudoTerminal> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags)?;
        unlockpt(&master)?;
        let slave = ioctl_tiocgptpeer(&master, flags)?;
        resize(&master, rows, columns)?;

        // Without UTF-8 mode, backspace would erase only one byte of a multi-byte character.
        let mut modes = tcgetattr(&master)?;
        modes.input_modes |= InputModes::IUTF8;
        tcsetattr(&master, OptionalActions::Now, &modes)?;
        Ok(PseudoTerminal { master: Arc::new(master), slave })
    }
}

/// Sets the terminal's size. Its programs get SIGWINCH if the size changes.
pub fn resize(terminal: impl AsFd, rows: u16, columns: u16) -> io::Result<()> {
    let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    Ok(tcsetwinsize(terminal, size)?)
}

/// Serves workers' requests for terminal descriptors, one request at a time.
pub(crate) fn serve(keeper: &Keeper, listener: &UnixListener) {
    for stream in listener.incoming().flatten() {
        // Ignore errors: the worker is either gone or will ask again.
        let _ = send_terminal(keeper, stream);
    }
}

fn send_terminal(keeper: &Keeper, mut stream: UnixStream) -> Result<(), wire::Error> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let keys: Vec<String> = wire::read_frame(&mut stream)?.unwrap_or_default();
    let Some(key) = keys.first().filter(|key| key.len() <= KEY_LENGTH_MAX) else { return Ok(()) };
    let Some(terminal) = keeper.lock().terminals.get(key).cloned() else { return Ok(()) };

    let descriptors = [terminal.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(&stream, &[IoSlice::new(&[1])], &mut control, SendFlags::NOSIGNAL)
        .map_err(io::Error::from)?;
    Ok(())
}

/// Gets an attempt's terminal from the keeper in `directory`. `None` if the keeper has no terminal
/// for `key` yet. Blocking.
pub fn request_terminal(directory: &Path, key: &str) -> io::Result<Option<OwnedFd>> {
    let (path, _directory) = socket_path(directory, SOCKET)?;
    let mut stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    wire::write_frame(&mut stream, &[key]).map_err(io::Error::other)?;

    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(&stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let terminal = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok(terminal)
}
