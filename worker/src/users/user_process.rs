//! Does the worker's work on a user's own files in a child process of that user. Blocking.
//!
//! The child has only the user's rights, and none of the worker's descriptors, caches or keys. It
//! asks for the bytes of stored trees over its socket. A child serves one request at a time, and
//! then waits a minute for the user's next one.

mod child;
pub(crate) mod wire;

pub(crate) use child::become_user;
pub use child::serve;

use crate::users::TaskUser;
use lote_keeper::sys::boottime_ms;
use lote_shared::chunks::{CHUNK, Manifest};
use lote_types::protocol::results_delivery::Delivery;
use lote_types::protocol::snapshot_results::DeliveryRequest;
use parking_lot::Mutex;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use wire::{ChildIdentity, ChildMessage, ChildRequest, TreeName};

/// The hidden command of `lote` that calls [`serve`].
pub const COMMAND: &str = "user-files";
const IDLE_MS_MAX: u64 = 60_000;
const IDLE_CHILDREN_MAX: usize = 32;
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(10);
/// A child is silent while it hashes the user's files, which may be large.
const DELIVERY_IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The children without work, each with the time of its last answer. The workers of one process
/// share them.
static IDLE_CHILDREN: Mutex<Vec<(UserProcess, u64)>> = Mutex::new(Vec::new());

/// Writes results into `folder`, and stops at the first failure. `open` returns a reader of one of
/// the order's trees.
pub fn deliver<R: Read + Seek>(
    user: Option<&TaskUser>,
    folder: String,
    order: &DeliveryRequest,
    open: impl Fn(Manifest) -> R,
) -> io::Result<Vec<Result<Delivery, String>>> {
    let mut process = UserProcess::acquire(user)?;
    let mut message = process.request(
        &ChildRequest::Deliver { folder, order: Box::new(order.clone()) },
        DELIVERY_IDLE_TIMEOUT,
    )?;

    let mut current = None;
    while let ChildMessage::Read { tree, offset } = message {
        let content = match tree {
            TreeName::Snapshot => order.snapshot.as_ref().map(|(_, content)| *content),
            TreeName::Result(number) => order.results.get(number).map(|(_, content)| *content),
        };
        let content = content.ok_or_else(wire::unexpected_message)?;
        current.take_if(|(name, _)| *name != tree);
        let (_, reader) = current.get_or_insert_with(|| (tree, open(content)));

        process.send_block(reader, offset)?;
        message = wire::receive(&process.stream)?;
    }

    let ChildMessage::Delivered(outcomes) = message else { return Err(wire::unexpected_message()) };
    process.release();
    Ok(outcomes)
}

/// Reads the end of one of the user's output files.
pub fn read_tail(user: &TaskUser, path: &str) -> io::Result<String> {
    request_output(user, &ChildRequest::ReadEnd { path: path.to_owned() })
}

/// Adds a line to one of the user's output files.
pub fn append(user: &TaskUser, path: &str, line: &str) -> io::Result<()> {
    request_output(user, &ChildRequest::Append { path: path.to_owned(), line: line.to_owned() })
        .map(drop)
}

fn request_output(user: &TaskUser, request: &ChildRequest) -> io::Result<String> {
    let mut process = UserProcess::acquire(Some(user))?;
    let ChildMessage::Output(answer) = process.request(request, OUTPUT_TIMEOUT)? else {
        return Err(wire::unexpected_message());
    };
    process.release();
    answer.map_err(io::Error::other)
}

/// Ends the children that have had no work for a while.
pub(crate) fn stop_idle_children() {
    let is_old = |(_, since_ms): &mut (UserProcess, u64)| boottime_ms() > *since_ms + IDLE_MS_MAX;
    let old: Vec<_> = IDLE_CHILDREN.lock().extract_if(.., is_old).collect();
    drop(old);
}

struct UserProcess {
    identity: ChildIdentity,
    child: Child,
    stream: UnixStream,
}

impl UserProcess {
    fn acquire(user: Option<&TaskUser>) -> io::Result<UserProcess> {
        let identity = user.map(|user| (user.credentials, user.groups.clone()));
        let idle =
            IDLE_CHILDREN.lock().extract_if(.., |(process, _)| process.identity == identity).next();
        // The user may have killed the child.
        if let Some((mut process, _)) = idle
            && matches!(process.child.try_wait(), Ok(None))
        {
            return Ok(process);
        }
        UserProcess::start(identity)
    }

    /// The child gives up root itself, because the user may be unable to reach the program's file.
    fn start(identity: ChildIdentity) -> io::Result<UserProcess> {
        let (stream, child_end) = UnixStream::pair()?;
        let child = helper_command(COMMAND, child_end).stderr(Stdio::null()).spawn()?;

        let process = UserProcess { identity, child, stream };
        wire::send(&process.stream, &process.identity)?;
        Ok(process)
    }

    fn request(&mut self, request: &ChildRequest, timeout: Duration) -> io::Result<ChildMessage> {
        self.stream.set_read_timeout(Some(timeout))?;
        self.stream.set_write_timeout(Some(timeout))?;
        wire::send(&self.stream, request)?;
        wire::receive(&self.stream)
    }

    /// A failed read goes to the child, so that the child can remove its draft and save its record.
    fn send_block(&mut self, tree: &mut (impl Read + Seek), offset: u64) -> io::Result<()> {
        let mut block = Vec::new();
        let read = tree
            .seek(SeekFrom::Start(offset))
            .and_then(|_| tree.take(CHUNK as u64).read_to_end(&mut block));
        let length: wire::BlockLength =
            read.map_err(|error| format!("the stored result cannot be fetched: {error}"));

        wire::send(&self.stream, &length)?;
        self.stream.write_all(&block[..length.unwrap_or(0)])
    }

    fn release(self) {
        let mut idle = IDLE_CHILDREN.lock();
        if idle.len() < IDLE_CHILDREN_MAX {
            idle.push((self, boottime_ms()));
        }
    }
}

impl Drop for UserProcess {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The command that starts a helper process of this build, which talks to the worker over `socket`.
pub(crate) fn helper_command(name: &str, socket: UnixStream) -> Command {
    // This link names the running build even after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("lote").arg(name).env_clear().current_dir("/");
    command.stdin(OwnedFd::from(socket)).stdout(Stdio::null());
    command
}
