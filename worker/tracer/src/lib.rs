//! The observer: a helper of the keeper that records what tasks read, one task at a time.
//!
//! [`lote_keeper::observers`] starts it, and hands it each task's seccomp listener. Each call that
//! names a path then arrives as a notification ([`calls`]), and continues once the [`recorder`] has
//! looked at that path. ptrace sees no calls: it is only a [`guard`] against signals that would
//! make them fail.
//!
//! The observer writes a [`Trace`] before the keeper can learn of the task's end. Until then the
//! file holds none, and the observer's death kills the task. So a task that was killed without a
//! trace has to run again.
//!
//! For a task in its user's folder, the [`journal_writer`] takes the recorder's place.

mod calls;
mod follow;
mod guard;
mod journal_writer;
mod operation;
mod places;
mod recorder;
mod resolve;
mod shell_patterns;
mod sys;
mod trace_file;

use follow::{Follower, ObservedTask};
use guard::ChildSignals;
pub use lote_keeper::observers::messages::COMMAND;
use lote_keeper::observers::messages::{Greeting, OWN_PROGRAM, ObserverUser, TaskHeader};
use lote_reads::trace::Trace;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recv, recvmsg};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, ErrorKind, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::ExitCode;
use trace_file::TraceFile;

/// More than a socket's default buffer, which limits a datagram.
const DATAGRAM_BYTES_MAX: usize = 1 << 20;
/// The settings have to fit into a datagram.
const NAMED_PATHS_MAX: usize = 500;

/// A keeper outlives an upgrade, so its program may get these from a later worker.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TraceSettings {
    /// The file for the [`Trace`].
    pub output: PathBuf,
    /// The task's folder, and the path of a project that is beneath it.
    pub task_folders: Vec<PathBuf>,
    /// The other folders that were sent.
    pub project_folders: Vec<PathBuf>,
    /// The worker's data folder, whose paths change with each pool.
    pub worker_folder: Option<PathBuf>,
    /// The absolute paths in the task's command. They count even in the system's folders.
    pub named_paths: Vec<PathBuf>,
    /// Set if the task's folder is its user's. The trace is then empty.
    pub journal: Option<JournalSettings>,

    // Only the tracer of a keeper of version 19 reads the rest, because it executes the command.
    /// Begins the message for a command that cannot be executed.
    pub failure_message: String,
    /// A file to write in that case, with its content.
    pub failure_mark: Option<(PathBuf, u8)>,
    /// Whether to run `/bin/sh` in place of a program that does not exist.
    pub falls_back_to_sh: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct JournalSettings {
    /// The name of the file in [`lote_reads::journal::FOLDER`].
    pub name: String,
    pub machine: String,
    /// The folder of the task's node, whose packages and shared files no client can compare.
    pub node_folder: PathBuf,
}

/// Finds the absolute paths in the words of a command, which may be lines of shell. A path ends
/// before the first name that has a wildcard or a variable.
pub fn find_named_paths(words: &[String]) -> Vec<PathBuf> {
    let is_separator = |letter: char| letter.is_whitespace() || "\"'`<>|&;()=:,".contains(letter);
    let texts = words.iter().flat_map(|word| word.split(is_separator));
    let literal_start = |text: &str| {
        let end = text.find(['*', '?', '[', '{', '$']).and_then(|at| text[..at].rfind('/'));
        PathBuf::from(&text[..end.unwrap_or(text.len())])
    };

    let paths: BTreeSet<PathBuf> =
        texts.filter(|it| it.starts_with('/')).map(literal_start).collect();
    paths
        .into_iter()
        .filter(|path| places::is_in_system_folder(path))
        .take(NAMED_PATHS_MAX)
        .collect()
}

impl TraceSettings {
    /// The words before a task's command that ask the keeper to observe it.
    pub fn prefix(&self) -> serde_json::Result<[String; 3]> {
        Ok([OWN_PROGRAM.to_owned(), COMMAND.to_owned(), serde_json::to_string(self)?])
    }
}

/// Runs an observer. `arguments` follow [`COMMAND`]. The process must have a single thread.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let parse = |text: &OsString| serde_json::from_slice(text.as_encoded_bytes()).ok();
    let (Some(user), [_]) = (arguments.first().and_then(parse), arguments) else {
        let _ = writeln!(io::stderr(), "lote: only a worker can run `lote {COMMAND}`");
        return ExitCode::FAILURE;
    };

    // The keeper kills the task of an observer that exits, and the worker explains that.
    if serve(&user).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn serve(user: &ObserverUser) -> io::Result<()> {
    user.switch_to()?;
    rustix::thread::set_name(c"lote-observer")?;
    let child_signals = ChildSignals::block_all_others()?;

    let greeting = match find_obstacle() {
        None => Greeting::Ready { filter: calls::filter() },
        Some(reason) => {
            Greeting::Unable { trace: Trace::Blind(reason).encode().map_err(io::Error::other)? }
        }
    };
    io::stdout().write_all(&serde_json::to_vec(&greeting)?)?;
    io::stdout().flush()?;

    let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
    while let Some(task) = peek_at_next_task(&mut datagram)? {
        Follower::new(task)?.run(&child_signals)?;

        // Let go of the task's mounts, and then show the keeper that the next task may come.
        rustix::process::chdir("/")?;
        recv(io::stdin(), &mut [0_u8; 1], RecvFlags::empty())?;
    }
    Ok(())
}

/// Returns `None` once the keeper has closed the socket.
fn peek_at_next_task(datagram: &mut [u8]) -> io::Result<Option<ObservedTask>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let parts = &mut [IoSliceMut::new(datagram)];
    let length = recvmsg(io::stdin(), parts, &mut control, RecvFlags::PEEK)?.bytes;
    let Some((header, text)) = TaskHeader::decode(&datagram[..length]) else { return Ok(None) };

    let descriptors: Vec<OwnedFd> = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
        _ => Vec::new(),
    };
    let [listener, root, trace] =
        <[OwnedFd; 3]>::try_from(descriptors).map_err(|_| ErrorKind::InvalidData)?;

    let description = serde_json::from_slice(text)?;
    Ok(Some(ObservedTask { header, description, listener, root, trace: TraceFile::new(trace) }))
}

/// Returns why this process could not observe a task.
pub fn find_obstacle() -> Option<String> {
    if !guard::IS_SUPPORTED {
        return Some("its machine has no x86-64 processor".to_owned());
    }

    let tried = sys::TrialProcess::start(&calls::filter())
        .and_then(|process| Ok((process.filter_result()?, process)));
    match tried {
        Err(error) => Some(format!("its observer could not start a process: {error}")),
        Ok((Err(error), _)) if error.kind() == ErrorKind::InvalidInput => {
            Some("its machine needs Linux 5.5 or later".to_owned())
        }
        Ok((Err(error), _)) => Some(format!("its machine does not allow seccomp filters: {error}")),
        Ok((Ok(()), process)) => {
            let error = sys::seize(process.pid).err()?;
            Some(format!("its machine does not allow ptrace: {error}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_files_and_folders_of_the_system() {
        let line = "cat '/etc/app.conf' /var/lib/data/run*/x </proc/stat /home/a a/usr/b --in=/usr/share/dict";
        let found = find_named_paths(&["bash".to_owned(), line.to_owned()]);
        assert_eq!(found, ["/etc/app.conf", "/usr/share/dict", "/var/lib/data"].map(PathBuf::from));
    }
}
