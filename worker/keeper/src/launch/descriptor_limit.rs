//! The keeper's soft limit on open files, which its tasks inherit.
//!
//! The logs of 170 tasks exhaust the usual limit, so the keeper raises it. Tasks still get the
//! original one, because old programs loop over every possible descriptor. `posix_spawn` cannot set
//! a limit, so the keeper raises it only when it has to.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::{LazyLock, OnceLock};

static ORIGINAL: LazyLock<Rlimit> = LazyLock::new(|| getrlimit(Resource::Nofile));
static RAISED_FROM: OnceLock<Rlimit> = OnceLock::new();

/// Raises the limit once half of it is used. A new descriptor gets the lowest free number.
pub(crate) fn raise_if_near(newest: &File) {
    let used = u64::from(newest.as_raw_fd().unsigned_abs());
    let is_near = ORIGINAL.current.is_some_and(|limit| used > limit / 2);
    if is_near && ORIGINAL.current != ORIGINAL.maximum && RAISED_FROM.set(*ORIGINAL).is_ok() {
        // If this fails, a later start reports that too many files are open.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: ORIGINAL.maximum, ..*ORIGINAL });
    }
}

pub(crate) fn is_raised() -> bool {
    RAISED_FROM.get().is_some()
}

/// Gives a new process the original limit. Neither allocates nor locks.
pub(crate) fn restore() {
    if let Some(original) = RAISED_FROM.get() {
        let _ = setrlimit(Resource::Nofile, *original);
    }
}
