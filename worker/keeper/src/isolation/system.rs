//! Starts processes in a node's operating system, by entering the user and mount namespaces of its
//! container.
//!
//! Root inside sees the machine's processes, and has every capability over those in its user
//! namespace. A new process arrives there with the keeper's user, descriptors and memory. So it is
//! forked, and stays untraceable until `exec` has discarded all that.

#![allow(unsafe_code)]

use super::mounts::Namespaces;
use crate::launch::spawn::{SpawnFailure, launch_failure};
use crate::launch::vfork_choice;
use crate::monitoring::process_stat::ProcessStat;
use crate::monitoring::process_tree;
use crate::protocol::wire::SpawnError;
use rustix::fs::{Mode, OFlags};
use rustix::io::DupFlags;
use rustix::process::{
    DumpableBehavior, Gid, Pid, Signal, Uid, WaitOptions, geteuid, set_dumpable_behavior, waitpid,
};
use rustix::thread::{
    move_into_link_name_space, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};
use serde::{Deserialize, Serialize};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

/// Why the attempts in a system are lost when its container dies.
pub const SYSTEM_LOST: &str = "the container with the node's operating system has stopped";

/// The first process of a container, which holds its namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemProcess {
    pub pid: u32,
    /// Distinguishes the process from a later one with the same id.
    start_ticks: u64,
}

/// The system that a new process enters, and its ids there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SystemEntry {
    pub process: SystemProcess,
    /// The id of both the user and the primary group.
    pub id: u32,
    pub supplementary_group: u32,
}

impl SystemProcess {
    pub fn find(pid: u32) -> Option<SystemProcess> {
        let stat = ProcessStat::read(pid).filter(|stat| !stat.has_exited)?;
        Some(SystemProcess { pid, start_ticks: stat.start_ticks })
    }

    pub fn is_alive(self) -> bool {
        SystemProcess::find(self.pid) == Some(self)
    }

    pub fn kill(self) {
        if let Some(process) = process_tree::read_process(self.pid)
            && process.start_ticks == self.start_ticks
        {
            process_tree::signal(self.pid, &process, Signal::KILL);
        }
    }

    /// Whether any other process runs in the container. Reads all of `/proc`.
    pub fn has_neighbours(self) -> bool {
        let namespace = |pid: u32| std::fs::read_link(format!("/proc/{pid}/ns/user")).ok();
        let own = namespace(self.pid);
        let is_neighbour = |pid: u32| pid != self.pid && namespace(pid) == own;
        own.is_some() && process_tree::list_processes().into_keys().any(is_neighbour)
    }

    pub(crate) fn open_namespaces(self) -> Result<Namespaces, SpawnFailure> {
        if !vfork_choice::change_of_user_forbids_tracing() {
            let message = "with `fs.suid_dumpable = 1`, root in a node's operating system could \
                           take over a starting task; set it to 0 or 2 on the node's machine";
            return Err((SpawnError::Launch, message.to_owned()));
        }

        let open = |kind: &str| File::open(format!("/proc/{}/ns/{kind}", self.pid));
        let user = open("user");
        let mount = open("mnt");
        // Check afterwards, so that the namespaces cannot be those of a later process.
        if !self.is_alive() {
            return Err((SpawnError::Refused, SYSTEM_LOST.to_owned()));
        }

        let failure = |error: io::Error| match error.kind() {
            // An exiting process gives up its namespaces before it becomes a zombie.
            io::ErrorKind::NotFound => (SpawnError::Refused, SYSTEM_LOST.to_owned()),
            _ => launch_failure("could not enter the node's operating system")(error),
        };
        let user = user.map_err(failure)?;
        Ok(Namespaces { user: Some(user), mount: mount.map_err(failure)?, unmount: None })
    }
}

impl SystemEntry {
    /// Moves a forked child into the system. Does not allocate.
    pub(crate) fn enter(self, namespaces: Option<&Namespaces>) -> io::Result<()> {
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        if geteuid().is_root() {
            set_thread_groups(&[])?;
        }
        if !namespaces.ok_or(io::ErrorKind::InvalidInput)?.enter() {
            return Err(io::Error::last_os_error());
        }

        let group = Gid::from_raw(self.id);
        set_thread_groups(&[Gid::from_raw(self.supplementary_group)])?;
        set_thread_res_gid(group, group, group)?;

        // Entering has granted all capabilities, and only a change away from root drops them.
        for user in [Uid::ROOT, Uid::from_raw(self.id)] {
            set_thread_res_uid(user, user, user)?;
        }
        Ok(())
    }
}

/// Opens the environment of a process that runs under one of this user's subordinate ids. That
/// takes the capabilities of its user namespace, which only a process with one thread can enter.
pub(crate) fn open_environment(pid: u32) -> io::Result<File> {
    let mut descriptor = OwnedFd::from(File::open(format!("/proc/{pid}/ns/user"))?);
    let path = CString::new(format!("/proc/{pid}/environ"))?;
    let mut replace_descriptor = || {
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        move_into_link_name_space(descriptor.as_fd(), None)?;
        let file = rustix::fs::open(path.as_c_str(), OFlags::CLOEXEC, Mode::empty())?;
        rustix::io::dup3(file, &mut descriptor, DupFlags::CLOEXEC)
    };

    // The child shares our descriptors. It has no exit signal, so the reaper does not see it.
    let flags = libc::c_long::from(libc::CLONE_FILES);
    let unused: libc::c_long = 0;
    // SAFETY: as in a fork, the child has a copy of our memory. It makes only plain system calls,
    // and never returns.
    let child = unsafe {
        match libc::syscall(libc::SYS_clone, flags, unused, unused, unused, unused) {
            0 => libc::_exit(replace_descriptor().is_err().into()),
            -1 => return Err(io::Error::last_os_error()),
            child => Pid::from_raw(child as i32),
        }
    };

    let options = WaitOptions::from_bits_retain(libc::__WCLONE.cast_unsigned());
    match rustix::io::retry_on_intr(|| waitpid(child, options))? {
        Some((_, status)) if status.exit_status() == Some(0) => Ok(descriptor.into()),
        _ => Err(io::ErrorKind::PermissionDenied.into()),
    }
}
