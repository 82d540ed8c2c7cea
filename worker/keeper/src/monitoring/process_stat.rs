//! Reads a process's status from `/proc/PID/stat`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::str::FromStr;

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
        ProcessStat::read_file(&format!("/proc/{pid}/stat"))
    }

    /// Reads this process, even if `/proc` belongs to another PID namespace.
    pub fn read_own() -> Option<ProcessStat> {
        ProcessStat::read_file("/proc/self/stat")
    }

    /// Reads an open `/proc/PID/stat` again. Returns `None` once its process is gone.
    pub fn read_open(file: &File) -> Option<ProcessStat> {
        let mut line = [0; 4_096];
        let length = file.read_at(&mut line, 0).ok()?;
        ProcessStat::parse(&String::from_utf8_lossy(&line[..length]))
    }

    fn read_file(path: &str) -> Option<ProcessStat> {
        ProcessStat::parse(&String::from_utf8_lossy(&std::fs::read(path).ok()?))
    }

    fn parse(line: &str) -> Option<ProcessStat> {
        // The name, field 2, may itself contain spaces and parentheses.
        let fields: Vec<&str> = line.rsplit_once(')')?.1.split_ascii_whitespace().collect();
        let ticks_ms = |user, system| {
            Some((field::<u64>(&fields, user)? + field::<u64>(&fields, system)?) * TICK_MS)
        };

        Some(ProcessStat {
            has_exited: matches!(field(&fields, 3)?, 'Z' | 'X' | 'x'),
            parent: field(&fields, 4)?,
            group: field(&fields, 5)?,
            session: field(&fields, 6)?,
            // The kernel writes -1 for a process without a terminal.
            foreground_group: field(&fields, 8),
            cpu_ms: ticks_ms(14, 15)?,
            children_cpu_ms: ticks_ms(16, 17)?,
            threads: field(&fields, 20)?,
            start_ticks: field(&fields, 22)?,
            caught_signals: field(&fields, 34)?,
        })
    }
}

/// Parses a field by its number in `proc_pid_stat(5)`. The slice begins with field 3.
fn field<T: FromStr>(fields: &[&str], number: usize) -> Option<T> {
    fields.get(number - 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_spaces_and_parentheses_does_not_shift_the_fields() {
        let line = "42 (a) b (c) S 7 8 9 0 -1 4194304 1 0 0 0 3 4 5 6 20 0 2 0 12345 100 10 \
                    18446744073709551615 0 0 0 0 0 0 0 0 16384 0 0 0 17 1 0 0";
        let expected = ProcessStat {
            has_exited: false,
            parent: 7,
            group: 8,
            session: 9,
            foreground_group: None,
            cpu_ms: 70,
            children_cpu_ms: 110,
            threads: 2,
            start_ticks: 12_345,
            caught_signals: 16_384,
        };

        assert_eq!(ProcessStat::parse(line), Some(expected));
        assert!(ProcessStat::parse(&line.replace(" S ", " Z ")).unwrap().has_exited);
        assert_eq!(ProcessStat::parse("garbage"), None);
    }

    #[test]
    fn this_process_is_read() {
        let own = ProcessStat::read_own().unwrap();

        assert_eq!(own.parent, std::os::unix::process::parent_id());
        assert_eq!(ProcessStat::read(std::process::id()).unwrap().start_ticks, own.start_ticks);
    }
}
