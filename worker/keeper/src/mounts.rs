//! Makes the mount namespace in which an attempt sees its snapshot. The worker plans the mounts (its module `folders`).
//!
//! A keeper that is not root needs a user namespace, which a multi-threaded process cannot create. So a short-lived forked child mounts,
//! and the keeper opens the child's namespaces. The child must not allocate or lock, so [`NamespacePlan::carry_out`] prepares every string
//! beforehand.

#![allow(unsafe_code)]

use super::unmount::DeferredUnmount;
use super::users::Credentials;
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::io::{Errno, Result};
use rustix::mount::{self, MountFlags, MountPropagationFlags};
use rustix::process::{Pid, Signal, WaitOptions, getegid, geteuid};
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

#[doc(hidden)]
pub use {MountStep as Step, NamespacePlan as Plan};

/// The timeout for mounting, because a path may be on an unreachable file server.
const MOUNT_WITHIN: Duration = Duration::from_secs(30);
const HARMLESS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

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
    /// A bind mount. With `is_optional` a missing source is ignored, as it may have been deleted since the plan was made.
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
    pub(super) unmount: Option<DeferredUnmount>,
}

impl Namespaces {
    pub(super) fn with_deferred_unmount(self) -> io::Result<Namespaces> {
        Ok(Namespaces { unmount: Some(DeferredUnmount::new(self.mount.try_clone()?)), ..self })
    }

    /// Moves the calling process into the namespaces. It must have one thread.
    pub fn enter(&self) -> bool {
        // SAFETY: a plain system call on an open descriptor.
        let enter = |namespace: &File| unsafe { libc::setns(namespace.as_raw_fd(), 0) } == 0;
        self.user.iter().chain([&self.mount]).all(enter)
    }
}

fn check(result: libc::c_long) -> Result<()> {
    if result == -1 {
        Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO))
    } else {
        Ok(())
    }
}

impl NamespacePlan {
    /// Performs the mounts in a new namespace, derived from `within`. `user` is the attempt's user with its supplementary groups.
    pub fn carry_out(
        &self,
        within: Option<&Namespaces>,
        user: Option<(Credentials, &[u32])>,
    ) -> io::Result<Namespaces> {
        let own = |id: u32| format!("{id} {id} 1");
        let maps = (!geteuid().is_root()).then(|| {
            [
                (c"/proc/self/setgroups", "deny".to_owned()),
                (c"/proc/self/uid_map", own(geteuid().as_raw())),
                (c"/proc/self/gid_map", own(getegid().as_raw())),
            ]
        });
        let user = user.map(|(credentials, groups)| (credentials, [groups, &[credentials.also]].concat()));
        let (mut ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(MOUNT_WITHIN))?;
        // SAFETY: the child makes only plain system calls on memory that was prepared before, and never returns.
        let child = unsafe { libc::fork() };
        check(child.into())?;
        let Some(child) = Pid::from_raw(child) else {
            let is_inside = within.is_none_or(Namespaces::enter);
            // SAFETY: as above. The child must not hold the keeper's lock and sockets. The child exits at the latest when the keeper closes
            // its end of their connection.
            unsafe {
                libc::dup2(theirs.as_raw_fd(), 0);
                libc::close(ours.as_raw_fd());
                libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, 0_u32);
                let mounted =
                    if is_inside { self.mount(maps.as_ref(), user.as_ref()) } else { Err(Errno::PERM) };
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
            return Err(io::Error::other("a file system on the folder's path does not answer"));
        }
        let open = |kind: &str| File::open(format!("/proc/{}/ns/{kind}", child.as_raw_nonzero()));
        let made = match i32::from_ne_bytes(code) {
            0 => open("mnt").and_then(|mount| {
                Ok(Namespaces { mount, unmount: None, user: maps.map(|_| open("user")).transpose()? })
            }),
            errno => Err(io::Error::from_raw_os_error(errno)),
        };
        ours.shutdown(std::net::Shutdown::Both)?;
        // Ignore errors: the keeper's reaper thread may reap the child first.
        let _ = rustix::process::waitpid(Some(child), WaitOptions::empty());
        made
    }

    fn mount(
        &self,
        maps: Option<&[(&CStr, String); 3]>,
        user: Option<&(Credentials, Vec<u32>)>,
    ) -> Result<()> {
        let kinds = libc::CLONE_NEWNS | if maps.is_some() { libc::CLONE_NEWUSER } else { 0 };
        if maps.is_some() {
            // Make the process dumpable, or the files in `/proc/self` would belong to root.
            rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable)?;
        }
        // SAFETY: a plain system call on a number.
        check(unsafe { libc::unshare(kinds) }.into())?;
        for (path, text) in maps.into_iter().flatten() {
            rustix::io::write(rustix::fs::open(*path, OFlags::WRONLY, Mode::empty())?, text.as_bytes())?;
        }
        mount::mount_change(c"/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        rustix::process::chdir(&self.stage)?;
        for (options, target) in &self.overlays {
            mount::mount(c"lote", target, c"overlay", HARMLESS, options.as_c_str())?;
        }
        if let Some((credentials, groups)) = user {
            // SAFETY: plain system calls on numbers and a list of them. They take away root's rights to files, and leave the right to mount.
            unsafe {
                check(libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()))?;
                libc::setfsgid(credentials.group);
                libc::setfsuid(credentials.user);
            }
        }
        self.steps.iter().try_for_each(|step| match step {
            MountStep::Bind { source, target, is_optional } => mount::mount_bind_recursive(source, target)
                .or_else(|error| if *is_optional { Ok(()) } else { Err(error) }),
            MountStep::ReadOnly(folder) => {
                mount::mount_bind_recursive(folder, folder)?;
                // Keep the mount's existing flags, because a user namespace may not clear them.
                let mut flags = MountFlags::BIND | MountFlags::RDONLY | HARMLESS;
                flags.set(
                    MountFlags::NOEXEC,
                    rustix::fs::statvfs(folder)?.f_flag.contains(StatVfsMountFlags::NOEXEC),
                );
                mount::mount_remount(folder, flags, c"")
            }
        })
    }
}
