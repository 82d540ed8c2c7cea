//! Decodes the calls of a task, and passes their paths to a [`Witness`].

use crate::calls::{Arguments, Call, PathArgument};
use crate::operation::{Access, OpenFlags, Operation, Witness};
use crate::sys;
use libc::pid_t;
use lote_reads::journal::RECORD_FOLDER;
use lote_shared::machine_id::is_nosuid;
use lote_shared::snapshots::index::split;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

/// The major number of `/dev/null`, `/dev/urandom` and the other devices that never block.
const MEMORY_DEVICES: u32 = 1;
/// The kernel reads no more of a script.
const INTERPRETER_LINE_BYTES: usize = 256;
/// Python's import looks at a new folder this often, by its absolute path, before it lists it.
const LOOKS_BEFORE_IMPORT: u8 = 3;

pub struct CallDecoder {
    pub witness: Box<dyn Witness>,
    threads: BTreeMap<pid_t, RecentCalls>,
    /// Whether the filter keeps set-ID programs from privileges that they would otherwise get.
    loses_privileges: bool,
    working_folder: WorkingFolder,
}

/// All threads of a task have the same working directory, until one changes or renames it.
enum WorkingFolder {
    Unread,
    Common(Vec<u8>),
    Changed,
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

/// Why the observer cannot follow a call.
pub enum Obstacle {
    /// The task works as it would without the observer.
    Hidden(&'static str),
    /// It would not, so it has to start again.
    Conflict,
    /// The call fails, or its thread has been killed.
    Harmless,
    /// The call lists the record of `lote make`, which has to look empty.
    ListsRecord,
}

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Obstacle {
        match error.raw_os_error() {
            Some(libc::ESRCH | libc::EFAULT | libc::ENOENT) => Obstacle::Harmless,
            _ => Obstacle::Hidden("one of its processes hides itself"),
        }
    }
}

impl CallDecoder {
    pub fn new(witness: Box<dyn Witness>, loses_privileges: bool) -> CallDecoder {
        let working_folder = WorkingFolder::Unread;
        CallDecoder { witness, threads: BTreeMap::new(), loses_privileges, working_folder }
    }

    /// Records the search for the task's program, which the filter has let pass.
    pub fn on_start(&mut self, thread: pid_t, program_paths: &[String]) -> Result<(), Obstacle> {
        for path in program_paths {
            let path = self.make_absolute(thread, None, path.clone().into_bytes())?;
            self.on_execute(thread, &path)?;

            let file = self.witness.resolver().locate(thread, &path);
            if file.is_file() && rustix::fs::access(&file, rustix::fs::Access::EXEC_OK).is_ok() {
                break;
            }
        }
        Ok(())
    }

    /// Records the program that a thread now runs, which for a script is its interpreter.
    pub fn on_executed(&mut self, thread: pid_t) -> Result<(), Obstacle> {
        self.forget_thread(thread);
        self.witness.record(thread, Operation::Look(&read_link(thread, "exe")?, Access::Execute));
        Ok(())
    }

    pub fn forget_thread(&mut self, thread: pid_t) {
        self.threads.remove(&thread);
    }

    pub fn on_call(
        &mut self,
        thread: pid_t,
        call: Call,
        arguments: &Arguments,
    ) -> Result<(), Obstacle> {
        if matches!(call, Call::Enter(_) | Call::EnterDescriptor | Call::Rename(..)) {
            self.working_folder = WorkingFolder::Changed;
        }

        let number = |position: usize| arguments[position] as i32;
        let mut path_of =
            |argument| self.read_path(thread, arguments, argument).map(|(path, _)| path);
        match call {
            // Without a program, the call only asks whether the kernel has listeners.
            Call::Listen if arguments[2] != 0 => return Err(Obstacle::Conflict),
            Call::Listen | Call::Debug | Call::Exit | Call::EnterDescriptor => {}
            Call::Mount => return Err(Obstacle::Hidden("it mounts files, or changes its root")),
            Call::Execute(argument) => {
                let path = path_of(argument)?;
                self.on_execute(thread, &path)?;
            }

            Call::TestRights(argument) if number(argument.text + 1) & libc::R_OK != 0 => {
                let path = path_of(argument)?;
                self.witness.record(thread, Operation::TestReading(&path));
                self.count_look(thread, path, Access::Look);
            }
            Call::Look(argument) | Call::Enter(argument) | Call::TestRights(argument) => {
                let path = path_of(argument)?;
                self.on_look(thread, path, Access::Look);
            }
            Call::LookAtLink(argument) => {
                let path = path_of(argument)?;
                self.on_look(thread, path, Access::Link);
            }
            Call::LookWithFlags(argument, flags) => {
                let path = path_of(argument)?;
                let follows = number(flags) & libc::AT_SYMLINK_NOFOLLOW == 0;
                self.on_look(thread, path, if follows { Access::Look } else { Access::Link });
            }
            Call::Open(argument) | Call::OpenHow(argument) => {
                let flags = read_open_flags(thread, call, arguments, argument)?;
                let path = self.read_path(thread, arguments, argument)?;
                self.on_open(thread, path, OpenFlags(flags));
            }
            Call::List => {
                let folder = read_link(thread, &format!("fd/{}", number(0)))?;
                if split(&folder).1 == RECORD_FOLDER.as_bytes() && self.witness.hides_record() {
                    return Err(Obstacle::ListsRecord);
                }
                let is_import = self.threads.get(&thread).is_some_and(|it| it.is_importing);
                self.witness.record(thread, Operation::List { folder: &folder, is_import });
            }

            Call::Create(argument) => {
                let path = path_of(argument)?;
                self.witness.record(thread, Operation::Open(&path, OpenFlags::REPLACE));
            }
            Call::Truncate(argument) => {
                let path = path_of(argument)?;
                let flags = if arguments[1] == 0 { OpenFlags::REPLACE } else { OpenFlags::AMEND };
                self.witness.record(thread, Operation::Open(&path, flags));
            }
            Call::TruncateDescriptor if arguments[1] != 0 => {}
            Call::TruncateDescriptor => {
                let path = read_link(thread, &format!("fd/{}", number(0)))?;
                self.witness.record(thread, Operation::EmptyOpenFile(&path));
            }
            Call::MakeName(argument) => {
                let path = path_of(argument)?;
                self.witness.record(thread, Operation::MakeName(&path));
            }
            Call::MakeFolder(argument) => {
                let path = path_of(argument)?;
                self.witness.record(thread, Operation::MakeFolder(&path));
            }
            Call::Remove(argument) => {
                let path = path_of(argument)?;
                self.witness.record(thread, Operation::Remove(&path));
            }
            Call::SetMode(argument) => {
                let path = path_of(argument)?;
                self.witness.record(thread, Operation::SetMode(&path));
            }
            // A link to an unnamed file, which `O_TMPFILE` has made, has no path as its source.
            Call::Link(source, target) => match (path_of(source), path_of(target)?) {
                (Err(Obstacle::Harmless), target) => {
                    self.witness.record(thread, Operation::MakeName(&target));
                }
                (source, target) => {
                    self.witness
                        .record(thread, Operation::Link { source: &source?, target: &target });
                }
            },
            Call::Rename(source, target) => {
                let source = path_of(source)?;
                let target = path_of(target)?;
                self.witness.record(thread, Operation::Rename { source: &source, target: &target });
            }
        }
        Ok(())
    }

    /// Whether the call may wait in the kernel for a named pipe or a terminal.
    pub fn opens_slow_file(&mut self, thread: pid_t, call: Call, arguments: &Arguments) -> bool {
        let (Call::Open(argument) | Call::OpenHow(argument)) = call else { return false };
        let may_wait = read_open_flags(thread, call, arguments, argument)
            .is_ok_and(|flags| flags & (libc::O_NONBLOCK | libc::O_PATH) == 0);
        let Ok((path, _)) = self.read_path(thread, arguments, argument) else { return false };

        let is_slow = |file: fs::Metadata| {
            let is_slow_device = file.file_type().is_char_device()
                && rustix::fs::major(file.rdev()) != MEMORY_DEVICES;
            file.file_type().is_fifo() || is_slow_device
        };
        may_wait && self.witness.resolver().locate(thread, &path).metadata().is_ok_and(is_slow)
    }

    fn on_look(&mut self, thread: pid_t, path: Vec<u8>, access: Access) {
        self.witness.record(thread, Operation::Look(&path, access));
        self.count_look(thread, path, access);
    }

    fn count_look(&mut self, thread: pid_t, path: Vec<u8>, access: Access) {
        let recent = self.threads.entry(thread).or_default();
        let earlier_looks = if recent.path == path { recent.looks } else { 0 };
        recent.looks = if access == Access::Look { earlier_looks.saturating_add(1) } else { 0 };
        recent.is_importing = false;
        recent.path = path;
    }

    fn on_open(&mut self, thread: pid_t, (path, is_absolute): (Vec<u8>, bool), flags: OpenFlags) {
        let recent = self.threads.entry(thread).or_default();
        recent.is_importing = is_absolute
            && recent.path == path
            && recent.looks == LOOKS_BEFORE_IMPORT
            && recent.imported.insert(path.clone());
        recent.looks = 0;

        self.witness.record(thread, Operation::Open(&path, flags));
    }

    fn on_execute(&mut self, thread: pid_t, path: &[u8]) -> Result<(), Obstacle> {
        let program = self.witness.resolver().locate(thread, path);
        if self.loses_privileges && would_gain_privileges(thread, &program) {
            return Err(Obstacle::Conflict);
        }
        self.witness.record(thread, Operation::Look(path, Access::Execute));

        // The kernel follows the links of this path without a call of the task.
        if let Some(interpreter) = read_interpreter(&program) {
            let interpreter = self.make_absolute(thread, None, interpreter)?;
            self.witness.record(thread, Operation::Look(&interpreter, Access::Execute));
        }
        Ok(())
    }

    /// Returns the absolute path, and whether the task has passed it as such.
    fn read_path(
        &mut self,
        thread: pid_t,
        arguments: &Arguments,
        argument: PathArgument,
    ) -> Result<(Vec<u8>, bool), Obstacle> {
        let path = sys::read_path(thread, arguments[argument.text] as usize)?;
        let is_absolute = path.starts_with(b"/");
        let descriptor = argument.folder.map(|position| arguments[position] as i32);
        Ok((self.make_absolute(thread, descriptor, path)?, is_absolute))
    }

    fn make_absolute(
        &mut self,
        thread: pid_t,
        descriptor: Option<i32>,
        path: Vec<u8>,
    ) -> Result<Vec<u8>, Obstacle> {
        match path.first() {
            None => return Err(Obstacle::Harmless),
            Some(b'/') => return Ok(path),
            Some(_) => {}
        }

        let folder = match descriptor {
            None | Some(libc::AT_FDCWD) => self.working_folder(thread)?,
            Some(descriptor) => read_link(thread, &format!("fd/{descriptor}"))?,
        };
        if !folder.starts_with(b"/") {
            return Err(Obstacle::Harmless);
        }
        Ok([folder, path].join(&b'/'))
    }

    fn working_folder(&mut self, thread: pid_t) -> io::Result<Vec<u8>> {
        match &self.working_folder {
            WorkingFolder::Common(folder) => Ok(folder.clone()),
            WorkingFolder::Changed => read_link(thread, "cwd"),
            WorkingFolder::Unread => {
                let folder = read_link(thread, "cwd")?;
                self.working_folder = WorkingFolder::Common(folder.clone());
                Ok(folder)
            }
        }
    }
}

/// Reads a link below `/proc/THREAD`.
fn read_link(thread: pid_t, name: &str) -> io::Result<Vec<u8>> {
    Ok(fs::read_link(format!("/proc/{thread}/{name}"))?.into_os_string().into_vec())
}

/// The path in the `#!` line of a script.
fn read_interpreter(program: &Path) -> Option<Vec<u8>> {
    // Opening a device may have effects.
    program.metadata().ok().filter(fs::Metadata::is_file)?;
    let mut start = [0; INTERPRETER_LINE_BYTES];
    let length = fs::File::open(program).ok()?.read(&mut start).ok()?;

    let line = start[..length].strip_prefix(b"#!")?.trim_ascii_start();
    line.split(u8::is_ascii_whitespace).next().map(<[u8]>::to_vec)
}

fn read_open_flags(
    thread: pid_t,
    call: Call,
    arguments: &Arguments,
    path: PathArgument,
) -> io::Result<i32> {
    let value = arguments[path.text + 1];
    if matches!(call, Call::Open(_)) {
        return Ok(value as i32);
    }

    let mut flags = [0; 4];
    sys::read_memory(thread, value as usize, &mut flags)?;
    Ok(i32::from_le_bytes(flags))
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
