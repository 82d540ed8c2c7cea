//! Starts the process for a [`ProcessSpec`]: finds the program, builds the environment and
//! classifies failures.

use super::user_setup::PreparedSetup;
use super::users::acting_with_groups;
use crate::isolation::core_pinning::with_affinity;
use crate::isolation::mounts::Namespaces;
use crate::observers::attachment::Attachment;
use crate::process::{DEV_NULL, ProcessSpec};
use crate::protocol::wire::SpawnError;
use crate::sys;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use std::ffi::{CString, NulError};
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

/// Name of the variable that marks every process of an attempt. Its value is `<keeper's id>/<key>`.
pub const MARKER: &str = "LOTE_ATTEMPT";

/// An error and its message for the user.
pub type SpawnFailure = (SpawnError, String);

/// The kernel objects that the keeper has opened for a new process.
#[derive(Debug, Default)]
pub struct ProcessHandles {
    /// The slave end of its terminal.
    pub terminal: Option<OwnedFd>,
    /// The pipe of its log. Without one or a terminal, the output is discarded.
    pub stdout: Option<Arc<File>>,
    pub stderr: Option<Arc<File>>,
    /// The descriptors that stay open in the process, under their present numbers.
    pub inherited: Vec<Arc<File>>,
    pub namespaces: Option<Arc<Namespaces>>,
    pub control_group: Option<Arc<File>>,
    pub attachment: Option<Attachment>,
    /// See [`sys::ExecCall::pid_slot`].
    pub pid_slot: Option<Arc<AtomicU32>>,
}

/// Starts the process and returns its id. `marker` is the value of [`MARKER`].
pub fn spawn(
    spec: &ProcessSpec,
    handles: &ProcessHandles,
    marker: &str,
    input: &File,
) -> Result<u32, SpawnFailure> {
    spawn_after(|| Ok(()), spec, handles, marker, input)
}

/// Like [`spawn`], but lets `last_check` prevent the start. It runs after the program has been
/// looked up, which may take long.
pub(crate) fn spawn_after(
    last_check: impl FnOnce() -> Result<(), SpawnFailure>,
    spec: &ProcessSpec,
    handles: &ProcessHandles,
    marker: &str,
    input: &File,
) -> Result<u32, SpawnFailure> {
    let terminal = handles.terminal.as_ref().map(AsFd::as_fd);
    if let (Some(terminal), Some(owner)) = (terminal, spec.credentials) {
        // Give the terminal to the task's user, or programs like `tmux` could not open it by its
        // path.
        fchown(terminal, Some(owner.user), None)
            .map_err(launch_failure("could not make the task's user the owner of the terminal"))?;
    }

    let stdout = output_stream(handles.stdout.as_ref())?;
    let stderr = output_stream(handles.stderr.as_ref())?;

    let program = program_path(spec)?;
    let arguments = spec.arguments.iter().map(c_string).collect::<Result<Vec<_>, _>>()?;
    let environment = marked_environment(spec, marker)?;
    let attachment = handles.attachment.as_ref();
    let prepare = |setup| PreparedSetup::new(setup, spec, &arguments, &environment, attachment);
    let setup = spec.setup.as_deref().map(prepare);
    let setup = setup.transpose().map_err(nul_failure)?;

    let mut inherited: Vec<RawFd> = handles.inherited.iter().map(AsRawFd::as_raw_fd).collect();
    inherited.sort_unstable();

    let call = sys::ExecCall {
        spec,
        program: &c_string(program.as_os_str().as_bytes())?,
        arguments: &arguments,
        environment: &environment,
        directory: &c_string(&spec.directory)?,
        stdin: terminal.unwrap_or(input.as_fd()),
        stdout: terminal.unwrap_or(stdout.as_fd()),
        stderr: terminal.unwrap_or(stderr.as_fd()),
        inherited: &inherited,
        setup: setup.as_ref(),
        pid_slot: handles.pid_slot.as_deref(),
        namespaces: handles.namespaces.as_deref(),
        control_group: handles.control_group.as_ref().map(AsFd::as_fd),
    };
    last_check()?;
    with_affinity(&spec.cores, || sys::spawn(&call))
        .map_err(|error| exec_failure(spec, &program, &error))
}

fn output_stream(pipe: Option<&Arc<File>>) -> Result<Arc<File>, SpawnFailure> {
    let discard = || OpenOptions::new().write(true).open(DEV_NULL).map(Arc::new);
    pipe.cloned().map_or_else(discard, Ok).map_err(launch_failure("could not open /dev/null"))
}

pub(crate) fn launch_failure(what: &'static str) -> impl Fn(io::Error) -> SpawnFailure {
    move |error| (SpawnError::Launch, format!("{what}: {error}"))
}

fn nul_failure(_: NulError) -> SpawnFailure {
    (SpawnError::Launch, "the command line or the environment contains a NUL character".to_owned())
}

fn c_string(text: impl AsRef<[u8]>) -> Result<CString, SpawnFailure> {
    CString::new(text.as_ref()).map_err(nul_failure)
}

/// Accesses files as the process's user, because a file server may refuse root.
fn as_process_user<T>(spec: &ProcessSpec, action: impl FnOnce() -> T) -> io::Result<T> {
    match spec.credentials {
        None => Ok(action()),
        Some(credentials) => acting_with_groups(credentials, &spec.supplementary_groups, action),
    }
}

/// The program to execute; only its name, if the process looks it up during its setup.
fn program_path(spec: &ProcessSpec) -> Result<PathBuf, SpawnFailure> {
    let find = |name| {
        as_process_user(spec, || find_program(spec, name))
            .map_err(launch_failure("could not look up the program as the task's user"))?
    };

    if let Some(name) = &spec.wrapped_program {
        find(Some(name))?;
    }
    if spec.setup.is_some() {
        return Ok(spec.arguments.first().map(PathBuf::from).unwrap_or_default());
    }
    find(spec.arguments.first())
}

fn marked_environment(spec: &ProcessSpec, marker: &str) -> Result<Vec<CString>, SpawnFailure> {
    let mut environment = Vec::with_capacity(spec.environment.len() + 1);
    for (name, value) in &spec.environment {
        if name.is_empty() || name.contains('=') {
            let message = format!("`{name}` is not a valid name for an environment variable");
            return Err((SpawnError::Launch, message));
        }
        if name != MARKER {
            environment.push(c_string(format!("{name}={value}"))?);
        }
    }

    environment.push(c_string(format!("{MARKER}={marker}"))?);
    Ok(environment)
}

fn exec_failure(spec: &ProcessSpec, program: &Path, error: &io::Error) -> SpawnFailure {
    let has_crlf = || as_process_user(spec, || has_windows_line_end(program)).unwrap_or(false);
    let reason = match error.raw_os_error() {
        Some(libc::ENOEXEC) => {
            "it is neither a binary that this machine can run nor a script with a `#!` line"
        }
        Some(libc::ENOENT) if has_crlf() => {
            "its `#!` line has a Windows line ending; convert the script with `dos2unix`"
        }
        Some(libc::ENOENT) => "its interpreter does not exist",
        Some(libc::E2BIG) => "the command line and environment are too long",
        _ => &error.to_string(),
    };
    (SpawnError::Launch, format!("`{}` cannot be executed: {reason}", program.display()))
}

fn has_windows_line_end(script: &Path) -> bool {
    let mut start = Vec::new();
    let _ = File::open(script).and_then(|file| file.take(256).read_to_end(&mut start));
    start
        .split(|byte| *byte == b'\n')
        .next()
        .is_some_and(|line| line.starts_with(b"#!") && line.ends_with(b"\r"))
}

/// The program's path by the rules of `task-execution.md` §5: absolute, relative to the working
/// directory, else along `PATH`.
fn find_program(spec: &ProcessSpec, name: Option<&String>) -> Result<PathBuf, SpawnFailure> {
    let Some(name) = name.filter(|name| !name.is_empty()) else {
        return Err((
            SpawnError::NotFound,
            "the command line does not specify a program to run".to_owned(),
        ));
    };

    if name.contains('/') {
        let path = Path::new(&spec.directory).join(name);
        return match std::fs::metadata(&path) {
            Ok(metadata) if metadata.is_dir() => {
                Err((SpawnError::Launch, format!("`{name}` is a directory")))
            }
            Ok(_) => Ok(path),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err((
                SpawnError::Launch,
                format!("`{}` cannot be executed: {error}", path.display()),
            )),
            Err(_) => Err((SpawnError::NotFound, format!("there is no program `{name}`"))),
        };
    }

    let search_path = variable(spec, "PATH").unwrap_or_default();
    let mut denied = None;
    for directory in search_path.split(':') {
        let path = Path::new(&spec.directory).join(directory).join(name);
        if directory.is_empty() || !path.is_file() {
            continue;
        }
        if accessat(CWD, &path, Access::EXEC_OK, AtFlags::EACCESS).is_ok() {
            return Ok(path);
        }
        denied = Some(path);
    }

    match denied {
        Some(path) => Err((SpawnError::Launch, format!("`{}` is not executable", path.display()))),
        None => {
            // Leave out the node's own directories. They differ for each task, so that equal
            // failures would not be grouped.
            let node_root = variable(spec, "AZ_BATCH_NODE_ROOT_DIR");
            let mut directories: Vec<&str> = search_path.split(':').collect();
            directories.retain(|path| node_root.is_none_or(|root| !path.starts_with(root)));

            let searched = directories.join(":");
            Err((SpawnError::NotFound, format!("there is no program `{name}` in `{searched}`")))
        }
    }
}

pub(crate) fn variable<'a>(spec: &'a ProcessSpec, wanted: &str) -> Option<&'a str> {
    let (_, value) = spec.environment.iter().rfind(|(name, _)| name == wanted)?;
    Some(value)
}
