//! The keeper's children that belong to no attempt: its [`watchdog`](crate::watchdog), and the
//! [`observers`](crate::observers).
//!
//! A helper is started by a thread that never exits, because a child of the main thread would look
//! like a leftover of an attempt.

use crate::launch::spawn::{self, ProcessHandles};
use crate::monitoring::process_tree;
use crate::process::ProcessSpec;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;

/// The value of [`MARKER`](crate::MARKER) in a helper. That of a task has a slash.
const HELPER_MARKER: &str = "helper";

/// The ids of the helpers that have not been reaped.
#[derive(Default)]
pub(crate) struct Helpers(Mutex<BTreeSet<u32>>);

impl Helpers {
    pub fn start(
        &self,
        spec: &ProcessSpec,
        handles: &ProcessHandles,
        input: &File,
    ) -> io::Result<u32> {
        let pid = spawn::spawn(spec, handles, HELPER_MARKER, input)
            .map_err(|(_, message)| io::Error::other(message))?;

        // A helper that has been reaped already must not leave its id to another process.
        let mut pids = self.0.lock();
        let is_child = |process: process_tree::ProcessInfo| process.parent == std::process::id();
        if process_tree::read_process(pid).is_some_and(is_child) {
            pids.insert(pid);
        }
        Ok(pid)
    }

    pub fn contains(&self, pid: u32) -> bool {
        self.0.lock().contains(&pid)
    }

    /// Call this before a child is reaped, which frees its id. Returns whether it was a helper.
    pub fn forget(&self, pid: u32) -> bool {
        self.0.lock().remove(&pid)
    }

    pub fn kill(&self, pid: u32) {
        self.0.lock().get(&pid).into_iter().for_each(kill);
    }

    pub fn kill_all(&self) {
        self.0.lock().iter().for_each(kill);
    }
}

fn kill(pid: &u32) {
    if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Whether a keeper has a living child other than its helpers. Reads all of `/proc`.
pub fn has_task_processes(keeper: u32) -> bool {
    let is_helper = |pid| process_tree::read_marker(pid).as_deref() == Some(HELPER_MARKER);
    let processes = process_tree::list_processes();
    processes.iter().any(|(pid, process)| process.parent == keeper && !is_helper(*pid))
}
