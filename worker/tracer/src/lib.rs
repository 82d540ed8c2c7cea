//! Records what a task reads, with ptrace and a seccomp filter.
//!
//! ```text
//!   keeper ─┬─► lote observe SETTINGS COMMAND… ─► exec ─► the task, and its children
//!           └─► the tracer, a clone of that process ◄──── stops at each call that names a path
//! ```
//!
//! The tracer is the task's sibling, so the keeper still gets the task's own signals and exit code.
//! It writes a [`Trace`] before the keeper learns of the last exit, or when the keeper stops the
//! background processes. Until then the file is empty, and the tracer's death kills them all. So an
//! empty file always means that the task has to run again.

mod calls;
mod follow;
mod places;
mod recorder;
mod sys;

use lote_reads::trace::Trace;
use rustix::fs::FallocateFlags;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The first argument of `lote` that selects [`run`].
pub const COMMAND: &str = "observe";
/// In a process that the keeper starts, this is the keeper's own program. It can be executed even
/// if the file has been replaced, or is in a folder that the task's user cannot enter.
pub const OWN_PROGRAM: &str = "/proc/self/exe";

/// The exit codes of a shell for a program that cannot be executed, or does not exist.
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
/// Room for most traces, which is taken at the start in case the disk fills up.
const RESERVED_BYTES: u64 = 256 << 10;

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
    /// Begins the message for a command that cannot be executed.
    pub failure_message: String,
    /// A file to write in that case, with its content.
    pub failure_mark: Option<(PathBuf, u8)>,
    /// Whether to run `/bin/sh` in place of a program that does not exist.
    pub falls_back_to_sh: bool,
}

impl TraceSettings {
    /// The words that precede the task's command.
    pub fn prefix(&self) -> serde_json::Result<[String; 3]> {
        Ok([OWN_PROGRAM.to_owned(), COMMAND.to_owned(), serde_json::to_string(self)?])
    }
}

/// Becomes the task's command, and returns only if that fails. `arguments` follow [`COMMAND`]. The
/// process must have a single thread.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let parse = |text: &OsString| serde_json::from_slice(text.as_encoded_bytes()).ok();
    let (Some(settings), [_, program, arguments @ ..]) =
        (arguments.first().and_then(parse), arguments)
    else {
        let _ = writeln!(io::stderr(), "lote: only a worker can run `lote {COMMAND}`");
        return ExitCode::from(CANNOT_RUN);
    };

    if let Err(error) = start_tracer(&settings) {
        // The worker takes a missing file for a task that was not observed too.
        let reason = format!("its machine does not allow ptrace: {error}");
        let _ = write_trace(&settings.output, &Trace::Blind(reason));
    }

    let mut error = Command::new(program).args(arguments).exec();
    if settings.falls_back_to_sh && error.kind() == ErrorKind::NotFound {
        error = Command::new("/bin/sh").args(arguments).exec();
    }
    let _ = writeln!(io::stderr(), "{} `{}`: {error}", settings.failure_message, program.display());
    if let Some((path, letter)) = &settings.failure_mark {
        let _ = fs::write(path, [*letter]);
    }
    ExitCode::from(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN })
}

fn start_tracer(settings: &TraceSettings) -> io::Result<()> {
    let output = open_trace(&settings.output)?;
    let _ = rustix::fs::fallocate(output, FallocateFlags::KEEP_SIZE, 0, RESERVED_BYTES);

    let task = rustix::process::getpid().as_raw_nonzero().get();
    let loses_privileges =
        !rustix::process::geteuid().is_root() && !rustix::thread::no_new_privs()?;
    let (mut task_end, mut tracer_end) = UnixStream::pair()?;

    let tracer = sys::start_sibling(move || {
        let places = places::Places::new(settings);
        sys::leave_task(&tracer_end);

        let attached = tracer_end.read_exact(&mut [0]).and_then(|()| sys::attach(task));
        let errno = attached.as_ref().map_or_else(|it| it.raw_os_error().unwrap_or(-1), |()| 0);
        if tracer_end.write_all(&errno.to_le_bytes()).is_ok() && attached.is_ok() {
            drop(tracer_end);
            follow::Follower::new(task, places, loses_privileges).run(&settings.output);
        }
    })?;

    sys::allow_tracer(tracer);
    task_end.write_all(&[0])?;
    let mut errno = [0; 4];
    task_end.read_exact(&mut errno)?;
    if errno != [0; 4] {
        return Err(io::Error::from_raw_os_error(i32::from_le_bytes(errno)));
    }

    // A tracer that never sees a call reports the task as unobserved.
    let _ = sys::install_filter(&calls::filter());
    Ok(())
}

/// The file is overwritten in place, because ext4 syncs a file that is truncated or replaced.
fn open_trace(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn write_trace(path: &Path, trace: &Trace) -> io::Result<()> {
    let too_large = || Trace::Blind("it uses too many files".to_owned()).encode();
    let bytes = trace.encode().or_else(|_| too_large()).map_err(io::Error::other)?;
    open_trace(path)?.write_all_at(&bytes, 0)
}

/// Traces a trivial command, and returns why that did not work. Only `lote` may call this.
pub fn find_obstacle() -> Option<String> {
    let try_tracing = || {
        let output = tempfile::NamedTempFile::new()?;
        let settings = TraceSettings { output: output.path().into(), ..TraceSettings::default() };
        let [program, arguments @ ..] = settings.prefix()?;
        Command::new(program).args(arguments).args(["/bin/sh", "-c", ":"]).status()?;
        io::Result::Ok(Trace::decode(&fs::read(output.path())?))
    };
    match try_tracing() {
        Ok(Some(Trace::Observed { .. })) => None,
        Ok(Some(Trace::Blind(reason) | Trace::BlindForNow(reason))) => Some(reason),
        Ok(None | Some(Trace::Conflict)) => Some("the tracer was killed".to_owned()),
        Err(error) => Some(format!("the tracer could not be started: {error}")),
    }
}
