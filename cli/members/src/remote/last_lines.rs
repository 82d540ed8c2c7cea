//! The end of a worker's log or of an error, in a size that fits a report.

use lote_types::format::printable;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::Path;

const LAST_LINES_MAX: usize = 10;
const LINE_CHARACTERS_MAX: usize = 500;
const LOG_TAIL_BYTES: u64 = 8 * 1024;

pub fn last_lines(text: &str) -> Vec<String> {
    let lines = text.lines().rev().filter(|line| !line.trim().is_empty()).take(LAST_LINES_MAX);
    let mut lines: Vec<String> = lines.map(|line| printable(line, LINE_CHARACTERS_MAX)).collect();
    lines.reverse();
    lines
}

/// A worker that never started has no log, and so no lines.
pub fn last_lines_of_log(path: &Path) -> Vec<String> {
    match read_tail(path) {
        Ok(bytes) => last_lines(&String::from_utf8_lossy(&bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => vec![format!("the worker's log {} cannot be read: {error}", path.display())],
    }
}

fn read_tail(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;

    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_the_end_of_a_log_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("7.log");
        assert!(last_lines_of_log(&log).is_empty());

        fs::write(&log, "early\n".repeat(10_000) + "\x07last\n\n").unwrap();
        let lines = last_lines_of_log(&log);
        assert_eq!(lines.len(), LAST_LINES_MAX);
        assert_eq!(lines.last().unwrap(), "last");
    }
}
