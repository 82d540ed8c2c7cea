//! The process's limit on open files and connections (`RLIMIT_NOFILE`).
//!
//! The soft limit is usually 1 024, and the hard limit much higher. A server raises its soft limit.
//! Tasks get the worker's original limit, because old programs loop over every possible descriptor.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::OnceLock;

const ENOUGH: u64 = 1 << 20;
const LEAST: u64 = 1_024;
/// The variable that passes the original limit to a child process.
pub const VARIABLE: &str = "LOTE_OPEN_FILES_BEFORE";

static BEFORE: OnceLock<u64> = OnceLock::new();

/// Raises the soft limit to the hard limit, but at most to `ENOUGH`.
pub fn take_all() {
    let limit = getrlimit(Resource::Nofile);
    let now = limit.current.unwrap_or(ENOUGH);
    let allowed = limit.maximum.unwrap_or(ENOUGH);

    let _ = BEFORE.set(now);
    if now < allowed.min(ENOUGH) {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(allowed.min(ENOUGH)), ..limit });
    }
}

/// The original limit, for [`VARIABLE`]; `None` if nothing was changed.
pub fn before() -> Option<String> {
    BEFORE.get().map(u64::to_string)
}

/// Restores the original limit, which the parent process raised.
pub fn go_back() {
    let before = std::env::var(VARIABLE).ok().and_then(|before| before.parse().ok());
    if let Some(before) = before {
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(before), ..limit });
    }
}

/// The current soft limit.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(ENOUGH).max(LEAST)
}
