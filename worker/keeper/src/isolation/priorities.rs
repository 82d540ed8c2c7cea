//! Lowers the priority of tasks, so that the cluster's own processes and the machine's other users
//! get CPU time and memory first.
//!
//! Errors are ignored, since tasks still run without these settings.

use std::fs::OpenOptions;
use std::io::{self, Write};

/// The niceness of tasks, which gives them a slightly lower CPU priority.
const NICENESS: i32 = 5;
/// The tasks' `oom_score_adj`: the OOM killer adds this many thousandths of the machine's memory to
/// their usage.
const OOM_SCORE_ADJ: i32 = 500;
const OOM_SCORE_ADJ_MAX: i32 = 1_000;

/// Lowers the priority of the calling thread and of the processes that it starts.
pub fn lower_thread_priority() {
    let _ = rustix::process::setpriority_process(None, NICENESS);
}

/// Lowers the priority of a task's autogroup. Each task leads a session, and kernels with
/// autogroups give each session the same CPU share, whatever its processes' niceness. Non-root
/// users can renice an autogroup only ten times a second, machine-wide.
pub fn lower_session_priority(leader: u32) {
    let _ = write_number(&format!("/proc/{leader}/autogroup"), NICENESS);
}

/// Makes the OOM killer prefer tasks. By default it picks the largest process, which may be a
/// coordinator among many medium-sized tasks. The keeper raises its own score, so that tasks
/// inherit the score from the start; being tiny, the keeper is killed last. This also keeps tasks
/// from inheriting the worker's OOM protection from systemd.
pub fn raise_oom_score() {
    let path = "/proc/self/oom_score_adj";
    let current =
        std::fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<i32>().ok());
    let score = current.unwrap_or(0).max(0) + OOM_SCORE_ADJ;
    if let Err(error) = write_number(path, score.min(OOM_SCORE_ADJ_MAX)) {
        tracing::warn!(
            %error,
            "could not write {path}; when memory runs out, the kernel may kill services before \
             tasks"
        );
    }
}

fn write_number(path: &str, number: i32) -> io::Result<()> {
    OpenOptions::new().write(true).open(path)?.write_all(number.to_string().as_bytes())
}
