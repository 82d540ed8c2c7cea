//! Reads from `/proc` what an attempt's leftover processes do, with the rights of the task's user.

use super::wait::{Leftover, WrittenFile};
use crate::launch::users::UnixCredentials;
use crate::monitoring::process_tree;
use crate::monitoring::process_tree::ProcessInfo;
use crate::process::ProcessSpec;
use crate::sys;
use rustix::fs::{FileType, Mode, OFlags};
use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// How many descriptors, and how many threads, of one process are read.
const ENTRIES_MAX: usize = 1_024;

/// A device and an inode.
type FileIdentity = (u64, u64);

/// What the keeper needs to know of an attempt to look at its leftovers.
#[derive(Debug)]
pub struct LeftoverView {
    credentials: Option<UnixCredentials>,
    /// The task's logs and its input, which all its processes inherit.
    streams: Vec<PathBuf>,
}

impl LeftoverView {
    pub fn of(spec: &ProcessSpec) -> LeftoverView {
        let mut streams = vec![PathBuf::from(&spec.stdout), PathBuf::from(&spec.stderr)];
        if let Some(setup) = &spec.setup {
            let folder = Path::new(setup.folder.as_ref().unwrap_or(&spec.directory));
            let logs = setup.output.iter().flat_map(|output| output.paths());
            streams.extend(logs.chain(setup.input.as_deref()).map(|path| folder.join(path)));
        }
        LeftoverView { credentials: spec.credentials, streams }
    }

    pub(super) fn observe(&self, processes: &[(u32, ProcessInfo)]) -> Vec<Leftover> {
        let observe_all = || {
            let streams = self.identify_streams(processes);
            let observe = |(pid, process): &(u32, ProcessInfo)| observe(*pid, process, &streams);
            processes.iter().map(observe).collect()
        };
        match self.credentials {
            Some(UnixCredentials { user, group, .. }) => sys::as_reader(user, group, observe_all),
            None => observe_all(),
        }
    }

    /// A task in a snapshot has its own mounts, so the paths are also looked up from a process.
    fn identify_streams(&self, processes: &[(u32, ProcessInfo)]) -> BTreeSet<FileIdentity> {
        let roots = processes.iter().map(|(pid, _)| PathBuf::from(format!("/proc/{pid}/root")));
        let task_root = roots.into_iter().find(|root| root.exists());

        let mut identities = BTreeSet::new();
        for root in task_root.iter().map(PathBuf::as_path).chain([Path::new("/")]) {
            let paths = self.streams.iter().flat_map(|path| path.strip_prefix("/"));
            let files = paths.flat_map(|path| fs::metadata(root.join(path)));
            identities.extend(files.map(|file| identity(&file)));
        }
        identities
    }
}

fn identity(file: &Metadata) -> FileIdentity {
    (file.dev(), file.ino())
}

/// A process that has exited, or that hides its descriptors as `ssh-agent` does, shows no files.
fn observe(pid: u32, process: &ProcessInfo, streams: &BTreeSet<FileIdentity>) -> Leftover {
    let mut leftover = Leftover {
        pid,
        parent: process.parent,
        cpu_ms: process_tree::cpu_ms(pid).unwrap_or(0),
        is_busy: names_in(pid, "task").any(|thread| is_thread_busy(pid, &thread)),
        ..Leftover::default()
    };
    for descriptor in names_in(pid, "fd") {
        // The process may have closed the descriptor since.
        let _ = add_descriptor(&mut leftover, &descriptor, streams);
    }
    leftover
}

fn names_in(pid: u32, folder: &str) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(format!("/proc/{pid}/{folder}")).into_iter().flatten().flatten();
    entries.take(ENTRIES_MAX).flat_map(|entry| entry.file_name().into_string())
}

fn is_thread_busy(pid: u32, thread: &str) -> bool {
    let stat = fs::read(format!("/proc/{pid}/task/{thread}/stat")).unwrap_or_default();
    // The state follows the thread's name, which may itself contain parentheses.
    let after_name = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
    matches!(after_name, [b' ', b'R' | b'D', ..])
}

fn add_descriptor(
    leftover: &mut Leftover,
    descriptor: &str,
    streams: &BTreeSet<FileIdentity>,
) -> io::Result<()> {
    let flags = open_flags(leftover.pid, descriptor)?;
    let is_written = flags & libc::O_ACCMODE != libc::O_RDONLY;
    if !is_written && descriptor != "0" {
        return Ok(());
    }

    let link = format!("/proc/{}/fd/{descriptor}", leftover.pid);
    let file = fs::metadata(&link)?;
    if streams.contains(&identity(&file)) {
        return Ok(());
    }

    if file.file_type().is_fifo() {
        if is_written {
            leftover.written_pipes.push(file.ino());
        } else {
            leftover.input_pipe = Some(file.ino());
            leftover.may_have_unread_input = may_have_unread_bytes(&link);
        }
    } else if file.is_file() && is_written && flags & libc::O_APPEND == 0 {
        leftover.written_files.push(if file.nlink() == 0 {
            WrittenFile::Deleted
        } else {
            WrittenFile::Named(fs::read_link(&link)?.display().to_string())
        });
    }
    Ok(())
}

/// A pipe that cannot be opened, such as another user's, may hold the rest of a result.
fn may_have_unread_bytes(link: &str) -> bool {
    match count_unread_bytes(link) {
        Ok(count) => count > 0,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

fn count_unread_bytes(link: &str) -> io::Result<u64> {
    // The process may have replaced its input by a device, and opening that could have effects.
    let handle = rustix::fs::open(link, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    if !FileType::from_raw_mode(rustix::fs::fstat(&handle)?.st_mode).is_fifo() {
        return Ok(0);
    }

    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let path = format!("/proc/self/fd/{}", handle.as_raw_fd());
    Ok(rustix::io::ioctl_fionread(rustix::fs::open(path, flags, Mode::empty())?)?)
}

fn open_flags(pid: u32, descriptor: &str) -> io::Result<i32> {
    let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{descriptor}"))?;
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:")).unwrap_or_default();
    i32::from_str_radix(flags.trim(), 8).map_err(io::Error::other)
}
