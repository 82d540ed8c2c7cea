//! The tracer's loop. It decodes each call of the task, and passes its paths to the [`Recorder`].

use crate::calls::{self, ARCHITECTURE, Call, FOREIGN_NUMBER_MIN, PathArgument};
use crate::places::Places;
use crate::recorder::{Access, Recorder};
use crate::sys::{self, CallInfo, Event};
use crate::write_trace;
use libc::pid_t;
use lote_reads::trace::Trace;
use lote_shared::machine_id::is_nosuid;
use lote_shared::snapshots::index::as_path;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Python's import looks at a new folder this often, by its absolute path, before it lists it.
const LOOKS_BEFORE_IMPORT: u8 = 3;

pub struct Follower {
    task: pid_t,
    recorder: Recorder,
    threads: BTreeMap<pid_t, RecentCalls>,
    /// The live threads. Unlike `threads`, it includes new ones that have made no call yet.
    thread_count: i64,
    /// Whether the filter keeps set-ID programs from privileges that they would otherwise get.
    loses_privileges: bool,
    has_seen_call: bool,
    /// Why the recorder has missed something.
    blindness: Option<&'static str>,
    /// Whether the task's first process has exited.
    has_ended: bool,
    /// Whether the background processes have been asked to stop since then.
    is_stopping: bool,
}

/// What a thread has done last, by which Python's import is recognised.
#[derive(Default)]
struct RecentCalls {
    path: Vec<u8>,
    looks: u8,
    is_importing: bool,
    /// An import lists each folder once, so another listing is the program's own.
    imported: BTreeSet<Vec<u8>>,
}

/// Why the tracer cannot follow a call.
enum Obstacle {
    /// The task works as it would without the tracer.
    Hidden(&'static str),
    /// It would not, so it has to start again.
    Conflict,
    /// The call fails, or its thread has been killed.
    Harmless,
}

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Obstacle {
        match error.raw_os_error() {
            Some(libc::ESRCH | libc::EFAULT | libc::ENOENT) => Obstacle::Harmless,
            _ if error.kind() == ErrorKind::PermissionDenied => {
                Obstacle::Hidden("one of its processes hides itself")
            }
            _ => Obstacle::Hidden("its machine needs Linux 5.3 or later"),
        }
    }
}

impl Follower {
    pub fn new(task: pid_t, places: Places, loses_privileges: bool) -> Follower {
        Follower {
            task,
            recorder: Recorder::new(places),
            threads: BTreeMap::new(),
            thread_count: 1,
            loses_privileges,
            has_seen_call: false,
            blindness: None,
            has_ended: false,
            is_stopping: false,
        }
    }

    /// Returns when the task's last process has ended, or to kill the task.
    pub fn run(mut self, output: &Path) {
        let mut saved = None;
        while let Some((thread, event)) = sys::next_event() {
            match self.on_event(thread, event) {
                Err(Obstacle::Conflict) if !self.has_ended => {
                    let _ = write_trace(output, &Trace::Conflict);
                    return;
                }
                Err(Obstacle::Conflict) => self.blindness = Some("it starts a debugger"),
                Err(Obstacle::Hidden(reason)) => _ = self.blindness.get_or_insert(reason),
                Err(Obstacle::Harmless) | Ok(()) => {}
            }

            let version = Some((self.recorder.version, self.blindness));
            let is_over = self.has_ended && (self.thread_count <= 0 || self.is_stopping);
            if is_over && matches!(event, Event::Exited | Event::Signal(_)) && saved != version {
                if write_trace(output, &self.trace()).is_err() {
                    return;
                }
                saved = version;
            }
            sys::resume(thread, event);
        }

        // `thread_count` stays too high after an `exec` in a thread other than the main one,
        // because the kernel reports no exit for the main thread that it replaces.
        if saved.is_none() {
            let _ = write_trace(output, &self.trace());
        }
    }

    fn trace(&self) -> Trace {
        match self.blindness {
            Some(reason) => Trace::Blind(reason.to_owned()),
            None if !self.has_seen_call => {
                Trace::Blind("its machine does not allow seccomp filters".to_owned())
            }
            None => self.recorder.trace(),
        }
    }

    fn on_event(&mut self, thread: pid_t, event: Event) -> Result<(), Obstacle> {
        match event {
            Event::Call => self.on_call(thread, &sys::read_call(thread)?)?,
            // This is the interpreter of a script.
            Event::Executed => {
                self.threads.remove(&thread);
                self.recorder.read(thread, &read_link(thread, "exe")?, Access::Execute);
            }
            Event::Exited => {
                self.threads.remove(&thread);
                self.thread_count -= 1;
                self.has_ended |= thread == self.task;
            }
            Event::Signal(signal) => self.is_stopping |= self.has_ended && signal == libc::SIGTERM,
            Event::Cloned => self.thread_count += 1,
            Event::Suspended | Event::Other => {}
        }
        Ok(())
    }

    fn on_call(&mut self, thread: pid_t, info: &CallInfo) -> Result<(), Obstacle> {
        self.has_seen_call = true;
        if info.architecture != ARCHITECTURE || info.number >= u64::from(FOREIGN_NUMBER_MIN) {
            return Err(Obstacle::Hidden("it runs a 32-bit program"));
        }

        let number = |position: usize| info.arguments[position] as i32;
        let path_of = |argument| read_path(thread, info, argument).map(|(path, _)| path);
        match calls::find(info.number).ok_or(Obstacle::Harmless)? {
            Call::Debug => return Err(Obstacle::Conflict),
            Call::Mount => return Err(Obstacle::Hidden("it mounts files, or changes its root")),
            Call::Execute(argument) => self.on_execute(thread, &path_of(argument)?)?,
            _ if self.blindness.is_some() => {}

            Call::Look(argument) => self.on_look(thread, path_of(argument)?, Access::Look),
            Call::LookAtLink(argument) => self.on_look(thread, path_of(argument)?, Access::Link),
            Call::LookWithFlags(argument, flags) => {
                let follows = number(flags) & libc::AT_SYMLINK_NOFOLLOW == 0;
                let access = if follows { Access::Look } else { Access::Link };
                self.on_look(thread, path_of(argument)?, access);
            }
            Call::Open(argument) => {
                self.on_open(thread, read_path(thread, info, argument)?, number(argument.text + 1));
            }
            Call::OpenHow(argument) => {
                let mut flags = [0; 4];
                sys::read_memory(thread, info.arguments[argument.text + 1] as usize, &mut flags)?;
                self.on_open(thread, read_path(thread, info, argument)?, i32::from_le_bytes(flags));
            }
            Call::List => {
                let folder = read_link(thread, &format!("fd/{}", number(0)))?;
                let is_import = self.threads.get(&thread).is_some_and(|it| it.is_importing);
                self.recorder.list(&folder, is_import);
            }

            Call::Write(argument) => self.recorder.write(thread, &path_of(argument)?, Access::Link),
            Call::SetMode(argument) => self.recorder.touch(thread, &path_of(argument)?),
            Call::Link(source, target) => {
                self.recorder.touch(thread, &path_of(source)?);
                self.recorder.write(thread, &path_of(target)?, Access::Link);
            }
            Call::Rename(source, target) => {
                self.recorder.move_away(thread, &path_of(source)?);
                self.recorder.write(thread, &path_of(target)?, Access::Link);
            }
        }
        Ok(())
    }

    fn on_look(&mut self, thread: pid_t, path: Vec<u8>, access: Access) {
        self.recorder.read(thread, &path, access);

        let recent = self.threads.entry(thread).or_default();
        let earlier_looks = if recent.path == path { recent.looks } else { 0 };
        recent.looks = if access == Access::Look { earlier_looks.saturating_add(1) } else { 0 };
        recent.is_importing = false;
        recent.path = path;
    }

    fn on_open(&mut self, thread: pid_t, (path, is_absolute): (Vec<u8>, bool), flags: i32) {
        let recent = self.threads.entry(thread).or_default();
        recent.is_importing = is_absolute
            && recent.path == path
            && recent.looks == LOOKS_BEFORE_IMPORT
            && recent.imported.insert(path.clone());
        recent.looks = 0;

        let access = if flags & libc::O_NOFOLLOW == 0 { Access::Look } else { Access::Link };
        let opens_content = flags & (libc::O_DIRECTORY | libc::O_PATH) == 0;
        let empties = opens_content && flags & libc::O_TRUNC != 0;
        let only_writes = opens_content && flags & 0b11 == libc::O_WRONLY;
        let is_missing = if opens_content && !empties && !only_writes {
            self.recorder.read_content(thread, &path, access)
        } else {
            !empties && self.recorder.read(thread, &path, access)
        };

        if empties || only_writes || (is_missing && flags & libc::O_CREAT != 0) {
            self.recorder.write(thread, &path, access);
        }
    }

    fn on_execute(&mut self, thread: pid_t, path: &[u8]) -> Result<(), Obstacle> {
        if self.loses_privileges && would_gain_privileges(thread, as_path(path)) {
            return Err(Obstacle::Conflict);
        }
        self.recorder.read(thread, path, Access::Execute);
        Ok(())
    }
}

/// Reads a link below `/proc/THREAD`.
fn read_link(thread: pid_t, name: &str) -> io::Result<Vec<u8>> {
    Ok(fs::read_link(format!("/proc/{thread}/{name}"))?.into_os_string().into_vec())
}

/// Returns the absolute path, and whether the task has passed it as such.
fn read_path(
    thread: pid_t,
    info: &CallInfo,
    argument: PathArgument,
) -> Result<(Vec<u8>, bool), Obstacle> {
    let path = sys::read_path(thread, info.arguments[argument.text] as usize)?;
    match path.first() {
        None => return Err(Obstacle::Harmless),
        Some(b'/') => return Ok((path, true)),
        Some(_) => {}
    }

    let folder = match argument.folder.map(|position| info.arguments[position] as i32) {
        None | Some(libc::AT_FDCWD) => read_link(thread, "cwd")?,
        Some(descriptor) => read_link(thread, &format!("fd/{descriptor}"))?,
    };
    if !folder.starts_with(b"/") {
        return Err(Obstacle::Harmless);
    }
    Ok(([folder, path].join(&b'/'), false))
}

/// Whether a program has a set-ID bit or capabilities that would take effect without the filter. In
/// a user namespace of the task's own, they have none.
fn would_gain_privileges(thread: pid_t, program: &Path) -> bool {
    let Ok(metadata) = program.metadata() else { return false };
    let changes_user = metadata.mode() & libc::S_ISUID != 0
        && metadata.uid() != rustix::process::geteuid().as_raw();
    let changes_group = metadata.mode() & libc::S_ISGID != 0
        && metadata.gid() != rustix::process::getegid().as_raw();
    let has_capabilities =
        || rustix::fs::getxattr(program, "security.capability", &mut [0_u8; 32]).is_ok();

    metadata.is_file()
        && (changes_user || changes_group || has_capabilities())
        && !is_nosuid(program)
        && fs::read_link(format!("/proc/{thread}/ns/user")).ok()
            == fs::read_link("/proc/self/ns/user").ok()
}
