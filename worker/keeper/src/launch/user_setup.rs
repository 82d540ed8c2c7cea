//! Carries out a [`UserSetup`] in the new process, after the switch to the task's user and before
//! `exec`.
//!
//! The steps access the user's paths, and an unreachable file server can block them for ever. So
//! the keeper does not wait for them: the process is forked, or it blocks only its own thread
//! ([`super::spawner_threads`]). The process must not allocate or lock, so [`PreparedSetup::new`]
//! prepares every string beforehand.

#![allow(unsafe_code)]

use crate::observers::attachment::{Attachment, unobserved_call};
use crate::process::{ProcessSpec, UserSetup};
use libc::c_long;
use lote_types::model::OutputTo;
use lote_types::spec::process::ProcessLimit;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::cell::Cell;
use std::ffi::{CStr, CString, NulError};
use std::path::Path;
use std::sync::LazyLock;
use std::{io, ptr};

/// The exit code that shells use for a program that cannot be executed.
const CANNOT_RUN: i32 = 126;
/// The exit code that shells use for a program that does not exist.
pub const NOT_FOUND: i32 = 127;
const OBSERVER_FAILURE: &str = "lote: could not hand this task to its observer";
const NO_ERRNO: i32 = -1;
const SHELL: &CStr = c"/bin/sh";
/// How many descriptors are closed one by one where the kernel has no `close_range`.
const DESCRIPTORS_MAX: i32 = 65_536;

/// Room for the digits of a process id and the final NUL.
const ID_BYTES: usize = 11;

/// The text of each `errno`.
static ERRNO_MESSAGES: LazyLock<Vec<String>> = LazyLock::new(|| {
    (0..=libc::EHWPOISON)
        .map(|code| format!(": {}\n", io::Error::from_raw_os_error(code)))
        .collect()
});

/// The setup step that failed, stored as a letter in the marker file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum SetupStep {
    Folder = b'd',
    File = b'f',
    Program = b'p',
}

impl SetupStep {
    pub fn from_letter(letter: u8) -> Option<SetupStep> {
        [SetupStep::Folder, SetupStep::File, SetupStep::Program]
            .into_iter()
            .find(|step| *step as u8 == letter)
    }
}

/// A path, and the error message to print if using the path fails.
struct PreparedPath {
    path: CString,
    failure: String,
}

struct PreparedOutput {
    file: PreparedPath,
    /// The path to which the previous run's file is renamed.
    backup_path: Option<CString>,
    /// The folders above the file, the outermost first.
    folders: Vec<CString>,
    /// The standard streams to redirect to the file.
    descriptors: Vec<i32>,
}

/// The variables of the process, as null-terminated lists for `execve`.
struct PreparedEnvironment {
    variables: Vec<*const libc::c_char>,
    /// The environment to use if `TMPDIR` is not an existing folder.
    without_tmpdir: Vec<*const libc::c_char>,
    /// The environment variable that holds the process's id; the environment lists point into this
    /// buffer. The buffer ends in [`ID_BYTES`] zeros, which the process overwrites with its id.
    pid_variable: Option<Box<[Cell<u8>]>>,
    /// The fallback `TMPDIR` variable, kept alive because `without_tmpdir` points to it.
    _other_tmpdir: Option<CString>,
}

/// A [`UserSetup`] in the form that system calls take.
pub struct PreparedSetup<'a> {
    file: Option<(PreparedPath, Vec<u8>)>,
    umask: Option<u32>,
    folder: Option<PreparedPath>,
    /// The folder's expected inode, and the error message for a mismatch.
    folder_inode: Option<(u64, String)>,
    input: Option<PreparedPath>,
    streams: Vec<PreparedOutput>,
    output_flags: i32,
    tmpdir: Option<CString>,
    attachment: Option<&'a Attachment>,
    limits: Vec<(Resource, Rlimit)>,
    /// The paths at which the program may be, in the order of `PATH`.
    programs: Vec<CString>,
    program_failure: String,
    falls_back_to_sh: bool,
    /// [`SHELL`], then the program's name and arguments, then null. The shell is used only for a
    /// script without a `#!` line.
    arguments: Vec<Cell<*const libc::c_char>>,
    environment: PreparedEnvironment,
    failure_mark: Option<CString>,
    errno_messages: &'static [String],
}

fn capped_limit(limit: ProcessLimit, requested: Option<u64>) -> (Resource, Rlimit) {
    let maximum = getrlimit(limit.resource()).maximum;
    (limit.resource(), Rlimit { current: requested.into_iter().chain(maximum).min(), maximum })
}

/// The paths at which a shell would look for a program.
pub fn program_paths(name: &str, search_path: &str) -> Vec<String> {
    if name.is_empty() || name.contains('/') {
        return vec![name.to_owned()];
    }

    // An empty `PATH` entry means the current folder.
    let folders = search_path.split(':').map(|folder| if folder.is_empty() { "." } else { folder });
    folders.map(|folder| format!("{folder}/{name}")).collect()
}

/// The start of the message for a step that fails. The text of the `errno` follows it.
fn failure_message(setup: &UserSetup, action: &str, path: &str) -> String {
    format!("lote: this task runs as {}, who cannot {action} {path}", setup.user_and_host)
}

impl PreparedPath {
    fn new(setup: &UserSetup, action: &str, path: &str) -> Result<PreparedPath, NulError> {
        Ok(PreparedPath {
            path: CString::new(path)?,
            failure: failure_message(setup, action, path),
        })
    }
}

impl PreparedOutput {
    /// Prepares the file at `path`, which is one of the paths of `output`.
    fn new(setup: &UserSetup, output: &OutputTo, path: &str) -> Result<PreparedOutput, NulError> {
        let folders =
            Path::new(path).ancestors().skip(1).filter_map(Path::to_str).map(CString::new);
        let mut folders = folders.collect::<Result<Vec<_>, NulError>>()?;
        folders.reverse();

        let descriptors = [(1, &output.stdout), (2, &output.stderr)]
            .into_iter()
            .filter(|(_, output)| output.as_deref() == Some(path))
            .map(|(number, _)| number);
        let suffix = if output.append { None } else { setup.earlier_output_suffix.as_ref() };

        Ok(PreparedOutput {
            file: PreparedPath::new(setup, "write its output to", path)?,
            backup_path: suffix
                .map(|suffix| CString::new(format!("{path}{suffix}")))
                .transpose()?,
            folders,
            descriptors: descriptors.collect(),
        })
    }
}

impl PreparedEnvironment {
    /// The lists point into `environment`, which must outlive them.
    fn new(setup: &UserSetup, environment: &[CString]) -> Result<PreparedEnvironment, NulError> {
        let pid_variable: Option<Box<[Cell<u8>]>> = (setup.id_variable.as_ref())
            .map(|name| name.bytes().chain([b'=']).chain([0; ID_BYTES]).map(Cell::new).collect());
        let other_tmpdir = setup
            .other_tmpdir
            .as_ref()
            .map(|path| CString::new(format!("TMPDIR={path}")))
            .transpose()?;

        let tail = pid_variable
            .iter()
            .map(|pair| pair.as_ptr().cast::<libc::c_char>())
            .chain([ptr::null()]);
        let other_variables =
            environment.iter().filter(|pair| !pair.as_bytes().starts_with(b"TMPDIR="));
        let without_tmpdir = other_variables
            .chain(&other_tmpdir)
            .map(|pair| pair.as_ptr())
            .chain(tail.clone())
            .collect();
        let variables = environment.iter().map(|pair| pair.as_ptr()).chain(tail).collect();

        Ok(PreparedEnvironment {
            variables,
            without_tmpdir,
            pid_variable,
            _other_tmpdir: other_tmpdir,
        })
    }
}

impl<'a> PreparedSetup<'a> {
    /// Prepares the steps. `arguments` and `environment` must come from `spec`, and must outlive
    /// the steps.
    pub(crate) fn new(
        setup: &UserSetup,
        spec: &ProcessSpec,
        arguments: &[CString],
        environment: &[CString],
        attachment: Option<&'a Attachment>,
    ) -> Result<PreparedSetup<'a>, NulError> {
        let environment = PreparedEnvironment::new(setup, environment)?;
        let variable = |name: &str| spec.environment.iter().rfind(|(known, _)| known == name);
        let variable = |name: &str| variable(name).map(|(_, value)| value.as_str());

        let prepare_path = |action: &str, path: &str| PreparedPath::new(setup, action, path);
        let file = match &setup.file {
            Some((path, text)) => Some((prepare_path("write", path)?, text.clone().into_bytes())),
            None => None,
        };
        let folder = setup.folder.as_deref().map(|path| prepare_path("enter", path)).transpose()?;
        let folder_inode = setup.folder_inode.zip(setup.folder.as_ref()).map(|(inode, folder)| {
            let failure = format!(
                "{}: this machine has another folder there, not the one that you submitted from; \
                 use `--bring always` to send a copy of yours",
                failure_message(setup, "enter", folder)
            );
            (inode, failure)
        });

        let input = setup.input.as_deref().map(|path| prepare_path("read", path)).transpose()?;
        let output = setup.output.clone().unwrap_or_default();
        let streams = output.paths().map(|path| PreparedOutput::new(setup, &output, path));
        let streams = streams.collect::<Result<_, NulError>>()?;
        let truncate = if output.append { 0 } else { libc::O_TRUNC };

        let tmpdir = if setup.checks_tmpdir { variable("TMPDIR") } else { None };
        let limits = setup.limits.iter().map(|(limit, wanted)| capped_limit(*limit, *wanted));

        let name = spec.arguments.first().map_or("", String::as_str);
        let programs = program_paths(name, variable("PATH").unwrap_or_default());
        let arguments =
            [SHELL].into_iter().chain(arguments.iter().map(CString::as_c_str)).map(CStr::as_ptr);

        Ok(PreparedSetup {
            file,
            umask: setup.umask,
            folder,
            folder_inode,
            input,
            streams,
            output_flags: libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND | truncate,
            tmpdir: tmpdir.map(CString::new).transpose()?,
            attachment,
            limits: limits.collect(),
            programs: programs.into_iter().map(CString::new).collect::<Result<_, _>>()?,
            program_failure: failure_message(setup, "run", &format!("`{name}`")),
            falls_back_to_sh: setup.falls_back_to_sh,
            // Append two nulls, so that the list has an element for the program's name even without
            // arguments.
            arguments: arguments.chain([ptr::null(); 2]).map(Cell::new).collect(),
            environment,
            failure_mark: setup.failure_mark.as_deref().map(CString::new).transpose()?,
            errno_messages: &ERRNO_MESSAGES,
        })
    }

    /// Runs the steps and executes the program, or exits. The descriptors in `kept`, which are in
    /// ascending order, stay open.
    ///
    /// # Safety
    /// Only in a new process, while no thread of the keeper uses these steps.
    pub(crate) unsafe fn run(&self, kept: &[i32]) -> ! {
        // SAFETY: plain system calls on strings, buffers and lists that were prepared before the
        // fork.
        unsafe {
            // Close inherited descriptors: this ends the keeper's wait, and a hanging process
            // cannot hold the keeper's lock and sockets.
            close_all_but(kept);

            if let Some((file, text)) = &self.file {
                let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_TRUNC;
                let descriptor = self.open(file, flags, 0o700);
                if !write_all(descriptor, text) || libc::close(descriptor) == -1 {
                    self.fail(SetupStep::File, &file.failure, errno(), CANNOT_RUN);
                }
            }

            if let Some(umask) = self.umask {
                libc::umask(umask);
            }
            if let Some(folder) =
                self.folder.as_ref().filter(|folder| libc::chdir(folder.path.as_ptr()) == -1)
            {
                self.fail(SetupStep::Folder, &folder.failure, errno(), CANNOT_RUN);
            }
            if let Some((inode, failure)) = &self.folder_inode
                && rustix::fs::stat(c".").is_ok_and(|metadata| metadata.st_ino != *inode)
            {
                self.fail(SetupStep::Folder, failure, NO_ERRNO, CANNOT_RUN);
            }

            if let Some(input) = &self.input {
                redirect(self.open(input, libc::O_RDONLY, 0), &[0]);
            }
            for PreparedOutput { file, backup_path, folders, descriptors } in &self.streams {
                if let Some(backup_path) =
                    backup_path.as_ref().filter(|_| is_regular_file(&file.path))
                {
                    libc::rename(file.path.as_ptr(), backup_path.as_ptr());
                }

                let mut descriptor =
                    libc::open(file.path.as_ptr(), self.output_flags | libc::O_NOCTTY, 0o666);
                if descriptor == -1 {
                    for folder in folders {
                        // Tolerate an existing folder: another task may create it at the same time.
                        if !is_folder(folder)
                            && libc::mkdir(folder.as_ptr(), 0o777) == -1
                            && errno() != libc::EEXIST
                        {
                            self.fail(SetupStep::File, &file.failure, errno(), CANNOT_RUN);
                        }
                    }
                    descriptor = self.open(file, self.output_flags, 0o666);
                }

                redirect(descriptor, descriptors);
            }

            let lacks_tmpdir = self.tmpdir.as_deref().is_some_and(|folder| !is_folder(folder));

            // A low limit on open files would hinder this step.
            if let Some(Err(error)) = self.attachment.map(|attachment| attachment.attach()) {
                self.fail(SetupStep::Program, OBSERVER_FAILURE, error.raw_os_error(), CANNOT_RUN);
            }
            for (resource, limit) in &self.limits {
                // Cannot fail: the soft limit is at most the hard limit, which stays.
                let _ = setrlimit(*resource, *limit);
            }

            let PreparedEnvironment { variables, without_tmpdir, pid_variable, .. } =
                &self.environment;
            if let Some(digits) =
                pid_variable.as_ref().and_then(|pair| pair.last_chunk::<ID_BYTES>())
            {
                let pid = libc::syscall(libc::SYS_getpid).unsigned_abs();
                for (digit, power) in digits.iter().zip((0..=pid.max(1).ilog10()).rev()) {
                    digit.set(b'0' + (pid / 10_u64.pow(power) % 10) as u8);
                }
            }

            self.execute(if lacks_tmpdir { without_tmpdir } else { variables }.as_ptr())
        }
    }

    /// Executes the program, searching `PATH` as a shell does.
    unsafe fn execute(&self, environment: *const *const libc::c_char) -> ! {
        let shell_argv = self.arguments.as_ptr().cast::<*const libc::c_char>();
        let mut reason = libc::ENOENT;

        // SAFETY: a `Cell` has the layout of its content. The list has at least three elements, and
        // ends in null.
        unsafe {
            let program_argv = shell_argv.add(1);
            for program in &self.programs {
                execute_file(program, program_argv, environment);
                match errno() {
                    libc::ENOENT | libc::ENOTDIR => {}
                    // Skip a folder of `PATH` that the user cannot search.
                    libc::EACCES if self.programs.len() > 1 && !exists(program) => {}
                    libc::EACCES => reason = libc::EACCES,
                    libc::ENOEXEC => {
                        self.arguments[1].set(program.as_ptr());
                        execute_file(SHELL, shell_argv, environment);
                        self.fail(SetupStep::Program, &self.program_failure, errno(), CANNOT_RUN);
                    }
                    other => {
                        self.fail(SetupStep::Program, &self.program_failure, other, CANNOT_RUN)
                    }
                }
            }

            if self.falls_back_to_sh {
                self.arguments[1].set(SHELL.as_ptr());
                execute_file(SHELL, program_argv, environment);
            }
        }

        self.fail(
            SetupStep::Program,
            &self.program_failure,
            reason,
            if reason == libc::ENOENT { NOT_FOUND } else { CANNOT_RUN },
        )
    }

    fn open(&self, file: &PreparedPath, flags: i32, mode: libc::c_uint) -> i32 {
        // SAFETY: a plain system call on a string.
        match unsafe { libc::open(file.path.as_ptr(), flags | libc::O_NOCTTY, mode) } {
            -1 => self.fail(SetupStep::File, &file.failure, errno(), CANNOT_RUN),
            descriptor => descriptor,
        }
    }

    fn fail(&self, step: SetupStep, message: &str, errno: i32, exit_code: i32) -> ! {
        let reason = usize::try_from(errno).ok().and_then(|errno| self.errno_messages.get(errno));
        write_all(2, message.as_bytes());
        write_all(2, reason.map_or("\n", String::as_str).as_bytes());

        if let Some(attachment) = self.attachment {
            attachment.remove_trace();
        }

        // SAFETY: plain system calls on a string and on numbers. The forked child must not return
        // into the keeper's code.
        unsafe {
            if let Some(failure_mark) = &self.failure_mark {
                let path = failure_mark.as_ptr() as c_long;
                let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL;
                let arguments = [libc::AT_FDCWD.into(), path, flags.into(), 0o644];
                write_all(unobserved_call(libc::SYS_openat, arguments) as i32, &[step as u8]);
            }

            unobserved_call(libc::SYS_exit_group, [exit_code.into(), 0, 0, 0]);
            libc::_exit(exit_code)
        }
    }
}

/// Returns only if that fails.
///
/// # Safety
/// Both lists must end in null.
unsafe fn execute_file(
    program: &CStr,
    arguments: *const *const libc::c_char,
    environment: *const *const libc::c_char,
) {
    let pointers = [program.as_ptr() as c_long, arguments as c_long, environment as c_long, 0];
    // SAFETY: the caller vouches for the lists.
    unsafe { unobserved_call(libc::SYS_execve, pointers) };
}

fn exists(path: &CStr) -> bool {
    let arguments = [libc::AT_FDCWD.into(), path.as_ptr() as c_long, libc::F_OK.into(), 0];
    // SAFETY: a plain system call on a string.
    unsafe { unobserved_call(libc::SYS_faccessat, arguments) == 0 }
}

/// Closes all descriptors but the standard streams and `kept`.
unsafe fn close_all_but(kept: &[i32]) {
    let mut first = 3;
    for &end in kept.iter().chain(&[i32::MAX]) {
        // SAFETY: plain system calls on numbers, in a process that no longer uses these files.
        unsafe {
            if first < end && libc::syscall(libc::SYS_close_range, first, end - 1, 0_u32) == -1 {
                (first..end.min(DESCRIPTORS_MAX)).for_each(|number| _ = libc::close(number));
            }
        }
        first = end.saturating_add(1);
    }
}

fn errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)
}

fn is_folder(path: &CStr) -> bool {
    use rustix::fs::{FileType, stat};
    stat(path)
        .is_ok_and(|metadata| FileType::from_raw_mode(metadata.st_mode) == FileType::Directory)
}

/// Whether the path is a regular file, and not a symlink or a device such as `/dev/null`.
fn is_regular_file(path: &CStr) -> bool {
    use rustix::fs::{FileType, lstat};
    lstat(path)
        .is_ok_and(|metadata| FileType::from_raw_mode(metadata.st_mode) == FileType::RegularFile)
}

fn write_all(descriptor: i32, mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        // SAFETY: the buffer has that length.
        let written = unsafe { libc::write(descriptor, bytes.as_ptr().cast(), bytes.len()) };
        let Some(rest) = usize::try_from(written).ok().and_then(|count| bytes.get(count..)) else {
            return false;
        };
        bytes = rest;
    }
    true
}

/// Redirects standard streams to an open file.
fn redirect(descriptor: i32, streams: &[i32]) {
    // SAFETY: plain system calls on descriptors of this process, which has one thread.
    unsafe {
        streams.iter().for_each(|stream| _ = libc::dup2(descriptor, *stream));
        libc::close(descriptor);
    }
}
