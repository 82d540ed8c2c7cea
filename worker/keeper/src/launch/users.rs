//! The Unix users that attempts run as, and how one thread takes their file permissions for a
//! while.

use rustix::process::{Gid, Uid, getegid, getgroups};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use serde::{Deserialize, Serialize};
use std::{io, iter};

/// The user and groups that an attempt's processes run as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnixCredentials {
    pub user: u32,
    pub group: u32,
    /// A supplementary group.
    pub also: u32,
}

/// The first id of the range for pools' users and groups.
pub const POOL_IDS_FIRST: u32 = 0x7000_0000;
/// The mask of the bits that vary within the id range for pools' users and groups.
pub const POOL_IDS_MASK: u32 = 0x0fff_ffff;

/// The umask with which the users in that range start. It closes their files to other owners, also
/// in folders that all share, such as `/tmp`.
pub(crate) const POOL_UMASK: libc::mode_t = 0o027;

/// Whether this id lies in the range of pools' users and groups. Active Directory and FreeIPA give
/// such ids to people, too.
pub fn is_pool_id(id: u32) -> bool {
    id & !POOL_IDS_MASK == POOL_IDS_FIRST
}

/// Runs `work` with a user's file permissions. Only this thread changes its ids, and only for the
/// call.
pub fn acting_as<T>(credentials: UnixCredentials, work: impl FnOnce() -> T) -> io::Result<T> {
    acting_with_groups(credentials, &[], work)
}

/// Like [`acting_as`], with supplementary groups.
pub fn acting_with_groups<T>(
    credentials: UnixCredentials,
    groups: &[u32],
    work: impl FnOnce() -> T,
) -> io::Result<T> {
    let _guard = RootGuard::become_user(credentials, groups)?;
    Ok(work())
}

/// A guard that makes the thread root again when dropped.
struct RootGuard {
    group: Gid,
    groups: Vec<Gid>,
}

impl RootGuard {
    fn become_user(credentials: UnixCredentials, groups: &[u32]) -> io::Result<RootGuard> {
        let guard = RootGuard { group: getegid(), groups: getgroups()? };
        let groups = iter::once(&credentials.also).chain(groups);
        set_thread_groups(&groups.copied().map(Gid::from_raw).collect::<Vec<_>>())?;
        set_thread_res_gid(None, Gid::from_raw(credentials.group), None)?;
        // The real user id stays root, so the task's user cannot signal the worker.
        set_thread_res_uid(None, Uid::from_raw(credentials.user), None)?;
        Ok(guard)
    }
}

impl Drop for RootGuard {
    fn drop(&mut self) {
        let restored = set_thread_res_uid(None, Uid::ROOT, None)
            .and_then(|()| set_thread_res_gid(None, self.group, None))
            .and_then(|()| set_thread_groups(&self.groups));
        if let Err(error) = restored {
            // Abort, or this thread would run later work with the wrong permissions.
            tracing::error!(
                %error,
                "a thread could not switch back to root; the worker is stopping, but its tasks \
                 keep running"
            );
            std::process::abort();
        }
    }
}
