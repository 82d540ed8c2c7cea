//! Limits how many attempts get large pipes.
//!
//! Once a user's pipes exceed `fs.pipe-user-pages-soft`, all new pipes of that user shrink to two
//! pages. So the logs take at most a quarter of that allowance, divided into shares. A user may run
//! several keepers, which claim a share by binding an abstract socket to its name. The kernel frees
//! that name even if the keeper is killed.

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, socket_with};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};

/// The most that the kernel grants an ordinary user by default.
pub(super) const LARGE_PIPE_BYTES: usize = 1 << 20;
const ALLOWANCE_PATH: &str = "/proc/sys/fs/pipe-user-pages-soft";
const ALLOWANCE_DEFAULT_PAGES: u64 = 16_384;
const ALLOWANCE_DIVISOR: u64 = 4;
/// How many shares are tried for one claim.
const TRIES_MAX: u64 = 16;

pub(super) struct PipeAllowance {
    user: u32,
    share_count: u64,
    /// The share to try first. The one that was claimed longest ago is most likely to be free.
    next_share: AtomicU64,
}

/// The right to two pipes of [`LARGE_PIPE_BYTES`].
pub(super) struct PipeShare {
    _socket: OwnedFd,
}

impl PipeAllowance {
    pub fn read() -> PipeAllowance {
        let text = std::fs::read_to_string(ALLOWANCE_PATH).unwrap_or_default();
        let pages = text.trim().parse().unwrap_or(ALLOWANCE_DEFAULT_PAGES);
        PipeAllowance::new(rustix::process::getuid().as_raw(), pages, procfs::page_size())
    }

    fn new(user: u32, pages: u64, page_bytes: u64) -> PipeAllowance {
        // The kernel takes 0 for no limit.
        let allowance_bytes = if pages == 0 { u64::MAX } else { pages.saturating_mul(page_bytes) };
        let share_bytes = super::STREAMS * LARGE_PIPE_BYTES as u64;
        let share_count = allowance_bytes / ALLOWANCE_DIVISOR / share_bytes;
        PipeAllowance { user, share_count, next_share: AtomicU64::new(0) }
    }

    pub fn claim(&self) -> Option<PipeShare> {
        let socket =
            socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)
                .ok()?;

        for _ in 0..self.share_count.min(TRIES_MAX) {
            let share = self.next_share.fetch_add(1, Ordering::Relaxed) % self.share_count;
            let name = format!("lote-pipes-{}-{share}", self.user);
            match bind(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes()).ok()?) {
                Ok(()) => return Some(PipeShare { _socket: socket }),
                Err(Errno::ADDRINUSE) => {}
                Err(_) => return None,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keepers_of_a_user_share_a_quarter_of_the_allowance() {
        let user = rand::random();
        let first = PipeAllowance::new(user, ALLOWANCE_DEFAULT_PAGES, 4_096);
        let second = PipeAllowance::new(user, ALLOWANCE_DEFAULT_PAGES, 4_096);

        let shares: Vec<PipeShare> = std::iter::from_fn(|| first.claim()).collect();
        assert_eq!(shares.len(), 8);
        assert!(second.claim().is_none());
        assert!(PipeAllowance::new(user, 0, 4_096).claim().is_some());
    }
}
