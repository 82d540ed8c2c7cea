//! The process's limit on open files and connections (`RLIMIT_NOFILE`).
//!
//! The soft limit is usually 1 024, and the hard limit much higher. A server raises its soft limit.
//! Tasks get the worker's original limit, because old programs loop over every possible descriptor.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::OnceLock;

const LIMIT_MAX: u64 = 1 << 20;
const LIMIT_MIN: u64 = 1_024;
/// The variable that passes the original limit to a child process.
pub const ORIGINAL_LIMIT_VARIABLE: &str = "LOTE_OPEN_FILES_BEFORE";

static ORIGINAL_LIMIT: OnceLock<u64> = OnceLock::new();

/// Raises the soft limit to the hard limit, but at most to `LIMIT_MAX`.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    let soft_limit = limit.current.unwrap_or(LIMIT_MAX);
    let hard_limit = limit.maximum.unwrap_or(LIMIT_MAX);

    let _ = ORIGINAL_LIMIT.set(soft_limit);
    if soft_limit < hard_limit.min(LIMIT_MAX) {
        let _ = setrlimit(
            Resource::Nofile,
            Rlimit { current: Some(hard_limit.min(LIMIT_MAX)), ..limit },
        );
    }
}

/// The original limit, for [`ORIGINAL_LIMIT_VARIABLE`]; `None` if nothing was changed.
pub fn original_limit() -> Option<String> {
    ORIGINAL_LIMIT.get().map(u64::to_string)
}

/// Restores the original limit, which the parent process raised.
pub fn restore_limit() {
    let original =
        std::env::var(ORIGINAL_LIMIT_VARIABLE).ok().and_then(|original| original.parse().ok());
    if let Some(original) = original {
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(original), ..limit });
    }
}

/// The current soft limit.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(LIMIT_MAX).max(LIMIT_MIN)
}
