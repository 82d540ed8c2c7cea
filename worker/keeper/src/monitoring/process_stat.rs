//! Reads a process's status from `/proc/PID/stat`.

use procfs::FromRead;
use procfs::process::Stat;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Linux reports process times in ticks of 10 ms on every architecture we build for.
pub const TICK_MS: u64 = 10;

/// The fields of `/proc/PID/stat` that Lote uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessStat {
    /// Whether the main thread has exited. Other threads may still run.
    pub has_exited: bool,
    pub parent: u32,
    pub group: u32,
    pub session: u32,
    /// The foreground process group of the controlling terminal, if there is one.
    pub foreground_group: Option<u32>,
    /// The processor time of the process itself.
    pub cpu_ms: u64,
    /// The processor time of the children that the process has waited for.
    pub children_cpu_ms: u64,
    pub threads: u32,
    /// The start time in clock ticks since boot.
    pub start_ticks: u64,
    /// The signals that have a handler, with signal 1 in the lowest bit.
    pub caught_signals: u64,
}

impl ProcessStat {
    /// Returns `None` if there is no such process.
    pub fn read(pid: u32) -> Option<ProcessStat> {
        ProcessStat::from_stat(Stat::from_file(format!("/proc/{pid}/stat")).ok()?)
    }

    /// Reads this process, even if `/proc` belongs to another PID namespace.
    pub fn read_own() -> Option<ProcessStat> {
        ProcessStat::from_stat(Stat::from_file("/proc/self/stat").ok()?)
    }

    /// Reads an open `/proc/PID/stat` again. Returns `None` once its process is gone.
    pub fn read_open(file: &File) -> Option<ProcessStat> {
        let mut line = [0; 4_096];
        let length = file.read_at(&mut line, 0).ok()?;
        ProcessStat::from_stat(Stat::from_read(&line[..length]).ok()?)
    }

    fn from_stat(stat: Stat) -> Option<ProcessStat> {
        Some(ProcessStat {
            has_exited: matches!(stat.state, 'Z' | 'X' | 'x'),
            parent: stat.ppid.try_into().ok()?,
            group: stat.pgrp.try_into().ok()?,
            session: stat.session.try_into().ok()?,
            // The kernel writes -1 for a process without a terminal.
            foreground_group: stat.tpgid.try_into().ok(),
            cpu_ms: (stat.utime + stat.stime) * TICK_MS,
            children_cpu_ms: u64::try_from(stat.cutime + stat.cstime).ok()? * TICK_MS,
            threads: stat.num_threads.try_into().ok()?,
            start_ticks: stat.starttime,
            caught_signals: stat.sigcatch,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_read() {
        let own = ProcessStat::read_own().unwrap();

        assert_eq!(own.parent, std::os::unix::process::parent_id());
        assert_eq!(ProcessStat::read(std::process::id()).unwrap().start_ticks, own.start_ticks);
    }
}
