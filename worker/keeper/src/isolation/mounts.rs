//! Makes the mount namespace in which an attempt sees its snapshot. The worker plans the mounts
//! (its module `folders`).
//!
//! Root mounts on a short-lived thread, because a fork takes as long as a short task. Any other
//! keeper needs a user namespace, which a multi-threaded process cannot create. There a forked
//! child mounts, and the keeper opens the child's namespaces. The child must not allocate or lock,
//! so every string is prepared beforehand.

#![allow(unsafe_code)]

use super::unmount::DeferredUnmount;
use crate::launch::users::UnixCredentials;
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::io::{Errno, Result};
use rustix::mount::{self, MountFlags, MountPropagationFlags};
use rustix::process::{Pid, Signal, WaitOptions, getegid, geteuid};
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The timeout for mounting, because a path may be on an unreachable file server.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);
/// A thread that hangs cannot be ended, so their number is limited.
static MOUNT_THREAD_PERMITS: Semaphore = Semaphore::const_new(1_024);
const TIMEOUT_MESSAGE: &str = "a file system on the folder's path is not responding";
const NOSUID_NODEV: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespacePlan {
    /// The directory against which the plan's relative paths are resolved.
    pub stage: CString,
    /// The options and the target of each overlay. These mounts have the keeper's rights.
    pub overlays: Vec<(CString, CString)>,
    /// The remaining mounts, whose paths are resolved with the permissions of the attempt's user.
    pub steps: Vec<MountStep>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountStep {
    /// A bind mount. With `is_optional` a missing source is ignored, as it may have been deleted
    /// since the plan was made.
    Bind { source: CString, target: CString, is_optional: bool },
    /// Makes a folder read-only, but not the mounts below it.
    ReadOnly(CString),
}

/// The namespaces that an attempt's processes enter.
#[derive(Debug)]
pub struct Namespaces {
    pub user: Option<File>,
    pub mount: File,
    /// Set if the namespace has overlays. It is dropped after `mount`.
    pub(crate) unmount: Option<DeferredUnmount>,
}

impl Namespaces {
    pub(crate) fn with_deferred_unmount(self) -> io::Result<Namespaces> {
        Ok(Namespaces { unmount: Some(DeferredUnmount::new(self.mount.try_clone()?)), ..self })
    }

    /// Moves the calling process into the namespaces. It must have one thread.
    pub fn enter(&self) -> bool {
        // SAFETY: a plain system call on an open descriptor.
        let enter = |namespace: &File| unsafe { libc::setns(namespace.as_raw_fd(), 0) } == 0;
        self.user.iter().chain([&self.mount]).all(enter)
    }
}

fn syscall_result(result: libc::c_long) -> Result<()> {
    if result == -1 {
        Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO))
    } else {
        Ok(())
    }
}

pub(crate) fn unshare(flags: libc::c_int) -> Result<()> {
    // SAFETY: a plain system call on a number; no caller unshares its descriptors.
    syscall_result(unsafe { libc::unshare(flags) }.into())
}

/// Moves the calling process into new user and mount namespaces. `maps` are the files to write
/// there, each with its text.
fn enter_user_namespace(maps: &[(&CStr, String)]) -> Result<()> {
    // Make the process dumpable, or the files in `/proc/self` would belong to root.
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable)?;
    unshare(libc::CLONE_NEWNS | libc::CLONE_NEWUSER)?;

    for (path, text) in maps {
        rustix::io::write(
            rustix::fs::open(*path, OFlags::WRONLY, Mode::empty())?,
            text.as_bytes(),
        )?;
    }
    Ok(())
}

impl NamespacePlan {
    /// Performs the mounts in a new namespace, derived from `parent`. `user` is the attempt's user
    /// with its supplementary groups.
    pub fn execute(
        &self,
        parent: Option<&Namespaces>,
        user: Option<(UnixCredentials, &[u32])>,
    ) -> io::Result<Namespaces> {
        if geteuid().is_root() {
            self.mount_on_thread(parent, user)
        } else if parent.is_none() && user.is_none() {
            self.mount_in_child()
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    }

    fn mount_on_thread(
        &self,
        parent: Option<&Namespaces>,
        user: Option<(UnixCredentials, &[u32])>,
    ) -> io::Result<Namespaces> {
        let permit = MOUNT_THREAD_PERMITS.try_acquire().map_err(|_| {
            io::Error::other("too many earlier mount operations are hanging on this machine")
        })?;

        let plan = self.clone();
        let parent = parent.map(|parent| parent.mount.try_clone()).transpose()?;
        let user =
            user.map(|(credentials, groups)| (credentials, [groups, &[credentials.also]].concat()));

        let mount_all = move || {
            let _permit = permit;
            if let Some(parent) = parent {
                // A thread can enter a mount namespace only with a working directory of its own.
                unshare(libc::CLONE_FS)?;
                rustix::thread::move_into_link_name_space(parent.as_fd(), None)?;
            }
            unshare(libc::CLONE_NEWNS)?;

            let mount = File::open("/proc/thread-self/ns/mnt")?;
            plan.mount(user.as_ref())?;
            Ok(Namespaces { user: None, mount, unmount: None })
        };

        let (sender, receiver) = sync_channel(1);
        thread::Builder::new()
            .name("mounter".into())
            .spawn(move || _ = sender.send(mount_all()))?;
        receiver.recv_timeout(MOUNT_TIMEOUT).map_err(|_| io::Error::other(TIMEOUT_MESSAGE))?
    }

    fn mount_in_child(&self) -> io::Result<Namespaces> {
        let identity_map = |id: u32| format!("{id} {id} 1");
        let maps = [
            (c"/proc/self/setgroups", "deny".to_owned()),
            (c"/proc/self/uid_map", identity_map(geteuid().as_raw())),
            (c"/proc/self/gid_map", identity_map(getegid().as_raw())),
        ];
        let (mut ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(MOUNT_TIMEOUT))?;

        // SAFETY: the child makes only plain system calls on memory that was prepared before, and
        // never returns.
        let child = unsafe { libc::fork() };
        syscall_result(child.into())?;
        let Some(child) = Pid::from_raw(child) else {
            // SAFETY: as above. The child must not hold the keeper's lock and sockets. The child
            // exits at the latest when the keeper closes its end of their connection.
            unsafe {
                libc::dup2(theirs.as_raw_fd(), 0);
                libc::close(ours.as_raw_fd());
                libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, 0_u32);
                let mounted = enter_user_namespace(&maps).and_then(|()| self.mount(None));
                let mut code = mounted.err().map_or(0, Errno::raw_os_error).to_ne_bytes();
                libc::write(0, code.as_ptr().cast(), code.len());
                libc::read(0, code.as_mut_ptr().cast(), 1);
                libc::_exit(0)
            }
        };
        drop(theirs);

        let mut code = [0; 4];
        if let Err(error) = ours.read_exact(&mut code) {
            if error.kind() == io::ErrorKind::WouldBlock {
                rustix::process::kill_process(child, Signal::KILL)?;
            }
            return Err(io::Error::other(TIMEOUT_MESSAGE));
        }

        let open = |kind: &str| File::open(format!("/proc/{}/ns/{kind}", child.as_raw_nonzero()));
        let namespaces = match i32::from_ne_bytes(code) {
            0 => open("mnt").and_then(|mount| {
                Ok(Namespaces { mount, unmount: None, user: Some(open("user")?) })
            }),
            errno => Err(io::Error::from_raw_os_error(errno)),
        };

        ours.shutdown(std::net::Shutdown::Both)?;
        // Ignore errors: the keeper's reaper thread may reap the child first.
        let _ = rustix::process::waitpid(Some(child), WaitOptions::empty());
        namespaces
    }

    /// The calling thread must be in a mount namespace of its own, and keeps the user's rights to
    /// files.
    fn mount(&self, user: Option<&(UnixCredentials, Vec<u32>)>) -> Result<()> {
        mount::mount_change(c"/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        rustix::process::chdir(&self.stage)?;
        for (options, target) in &self.overlays {
            mount::mount(c"lote", target, c"overlay", NOSUID_NODEV, options.as_c_str())?;

            // An upper layer may be a scratch folder. Its user could have replaced it by a link to
            // another user's folder, which the keeper has followed with its own rights.
            if let Some((credentials, _)) = user
                && rustix::fs::stat(target)?.st_uid != credentials.user
            {
                return Err(Errno::ACCESS);
            }
        }

        if let Some((credentials, groups)) = user {
            // SAFETY: plain system calls on numbers and a list of them. They take away root's
            // rights to files, and leave the right to mount.
            unsafe {
                syscall_result(libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()))?;
                libc::setfsgid(credentials.group);
                libc::setfsuid(credentials.user);
            }
        }

        self.steps.iter().try_for_each(|step| match step {
            MountStep::Bind { source, target, is_optional } => {
                mount::mount_bind_recursive(source, target)
                    .or_else(|error| if *is_optional { Ok(()) } else { Err(error) })
            }
            MountStep::ReadOnly(folder) => {
                mount::mount_bind_recursive(folder, folder)?;
                // Keep the mount's existing flags, because a user namespace may not clear them.
                #[expect(clippy::disallowed_methods, reason = "only the task's own process waits")]
                let mount_flags = rustix::fs::statvfs(folder)?.f_flag;
                let mut flags = MountFlags::BIND | MountFlags::RDONLY | NOSUID_NODEV;
                flags.set(MountFlags::NOEXEC, mount_flags.contains(StatVfsMountFlags::NOEXEC));
                mount::mount_remount(folder, flags, c"")
            }
        })
    }
}
