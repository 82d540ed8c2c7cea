//! Records the main processes of attempts on disk.
//!
//! If this keeper dies, its watchdog and the next keeper use the file to kill them. The marker in
//! their environment is not reliable: `env -i` clears it, and some programs write over it. Nothing
//! is synced, as no process outlives the machine.
//!
//! The first line holds the machine's boot id, and each further line a process. Lines have a fixed
//! length. The line of an ended process matches no process until it is reused.

use super::monitoring::process_stat::TICK_MS;
use super::monitoring::process_tree::{self, ProcessInfo};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The file's name in the keeper's directory.
pub const FILE_NAME: &str = "mains";
const LINE_BYTES: u64 = 43;
/// The maximum number of bytes to read; only a corrupt file is larger.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Identifies a process by its id and its approximate start time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MainProcessId {
    pub pid: u32,
    /// The earliest possible start time, in milliseconds since boot.
    pub from_ms: u64,
    pub to_ms: u64,
}

impl MainProcessId {
    /// Whether this is the recorded process, and not a later process that reuses its id.
    pub fn matches(&self, pid: u32, process: &ProcessInfo) -> bool {
        let started_ms = process.start_ticks * TICK_MS;
        pid == self.pid && started_ms <= self.to_ms && started_ms + TICK_MS > self.from_ms
    }

    fn to_line(self) -> String {
        format!("{:>10} {:>15} {:>15}\n", self.pid, self.from_ms, self.to_ms)
    }

    fn parse(line: &str) -> Option<MainProcessId> {
        let mut fields = line.split_ascii_whitespace();
        let main = MainProcessId {
            pid: fields.next()?.parse().ok()?,
            from_ms: fields.next()?.parse().ok()?,
            to_ms: fields.next()?.parse().ok()?,
        };
        fields.next().is_none().then_some(main)
    }
}

fn boot_id_line() -> String {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    format!("{}\n", id.trim())
}

/// Kills the processes that an earlier keeper of this directory has left.
pub fn kill_earlier(keeper_id: &str, directory: &Path) {
    process_tree::kill_leftovers(&format!("{keeper_id}/"), &read(&directory.join(FILE_NAME)));
}

/// Returns the processes that an earlier keeper recorded since boot. Some may have ended long ago.
fn read(path: &Path) -> Vec<MainProcessId> {
    let mut text = Vec::new();
    // Ignore errors: the file does not exist in a new directory.
    let _ = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut text));
    let text = String::from_utf8_lossy(&text);
    text.strip_prefix(&boot_id_line())
        .into_iter()
        .flat_map(str::lines)
        .filter_map(MainProcessId::parse)
        .collect()
}

/// New contents for lines of the file, by their numbers.
pub type ChangedLines = BTreeMap<u64, MainProcessId>;

/// Assigns the file's lines to processes, in memory.
#[derive(Debug, Default)]
pub struct PidRecords {
    /// The line of the file that records each living process, by process id.
    lines: BTreeMap<u32, u64>,
    free: Vec<u64>,
    changed: ChangedLines,
}

impl PidRecords {
    pub fn add(&mut self, main: MainProcessId) {
        let line = self.free.pop().unwrap_or(self.lines.len() as u64);
        self.free.extend(self.lines.insert(main.pid, line));
        self.changed.insert(line, main);
    }

    /// Frees the line of a process that has ended, if it has a line.
    pub fn remove(&mut self, pid: u32) {
        self.free.extend(self.lines.remove(&pid));
    }

    pub fn take_changes(&mut self) -> ChangedLines {
        std::mem::take(&mut self.changed)
    }
}

/// The file. A failed write is ignored, because the next keeper can work without it.
#[derive(Debug)]
pub struct PidFile {
    file: File,
    header_bytes: u64,
}

impl PidFile {
    /// Creates an empty file, replacing the file of any earlier keeper.
    pub fn create(path: &Path) -> io::Result<PidFile> {
        let file = File::create(path)?;
        let header = boot_id_line();
        let _ = file.write_all_at(header.as_bytes(), 0);
        Ok(PidFile { file, header_bytes: header.len() as u64 })
    }

    pub fn write(&self, changes: &ChangedLines) {
        for (line, main) in changes {
            let offset = self.header_bytes + line * LINE_BYTES;
            let _ = self.file.write_all_at(main.to_line().as_bytes(), offset);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_keeper_reads_who_lived() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("mains");
        assert_eq!(read(&path), []);
        let main = |process, from_ms| MainProcessId { pid: process, from_ms, to_ms: from_ms + 3 };
        let file = PidFile::create(&path).unwrap();
        let mut mains = PidRecords::default();
        (1..=3).for_each(|process| mains.add(main(process, 1_000)));
        file.write(&mains.take_changes());
        mains.remove(2);
        mains.remove(77);
        mains.add(main(u32::MAX, 99_999_999_999_999));
        mains.add(main(5, 2_000));
        file.write(&mains.take_changes());
        let found: Vec<u32> = read(&path).iter().map(|main| main.pid).collect();
        assert_eq!(found, [1, u32::MAX, 3, 5]);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replacen(boot_id_line().trim(), "another boot", 1)).unwrap();
        assert_eq!(read(&path), []);
        drop(PidFile::create(&path).unwrap());
        assert_eq!(read(&path), []);
    }

    #[test]
    fn another_process_with_the_id_is_not_meant() {
        let main = MainProcessId { pid: 7, from_ms: 1_009, to_ms: 1_011 };
        let began = |start_ticks| ProcessInfo { parent: 1, group: 7, session: 7, start_ticks };
        let meant: Vec<u64> = (98..104).filter(|ticks| main.matches(7, &began(*ticks))).collect();
        assert_eq!(meant, [100, 101]);
        assert!(!main.matches(8, &began(100)));
    }
}
