//! `lote logs --tail`: finds where the last lines of a file begin, without downloading all of it.

use lote_client::{Client, azure_routes};
use std::collections::VecDeque;
use std::io::{self, Write};

/// The size of the first part that is searched, at the file's end.
const FIRST_WINDOW_BYTES: u64 = 64 * 1_024;
/// Each further part is this many times as large.
const WINDOW_GROWTH: u64 = 8;

/// Returns the offset of the last `lines` lines of a task's file.
pub(super) async fn find_in_file(
    client: &Client,
    run: &str,
    task: &str,
    name: &str,
    lines: usize,
) -> anyhow::Result<u64> {
    let folder = azure_routes::LIST_TASK_FOLDER.at([run, task]);
    let listed = client.ask_list(azure_routes::with_name_prefix(folder, name), 1).await?;
    let length = listed
        .iter()
        .find(|file| file.name == name)
        .and_then(|file| file.properties.content_length.as_ref()?.parse::<u64>().ok());

    let file = azure_routes::TASK_FILE.at([run, task, name]);
    let mut window = FIRST_WINDOW_BYTES;
    loop {
        // A file whose length is not known is searched as a whole.
        let start = length.unwrap_or(0).saturating_sub(window);
        let mut search = LineSearch::new(start, lines);
        let mut offset = start;
        client.get_after(&file, &mut offset, &mut search).await?;

        if let Some(offset) = search.result() {
            return Ok(offset);
        }
        window = window.saturating_mul(WINDOW_GROWTH);
    }
}

/// Returns the last `lines` lines of `text`.
pub(super) fn last_lines(text: &[u8], lines: usize) -> &[u8] {
    let mut search = LineSearch::new(0, lines);
    search.scan(text);
    &text[search.result().unwrap_or(0) as usize..]
}

/// Notes where the last lines begin in the bytes that are written to it.
struct LineSearch {
    wanted: usize,
    is_whole_file: bool,
    position: u64,
    is_at_line_start: bool,
    line_starts: VecDeque<u64>,
}

impl LineSearch {
    fn new(start: u64, wanted: usize) -> LineSearch {
        LineSearch {
            wanted,
            is_whole_file: start == 0,
            position: start,
            is_at_line_start: start == 0,
            line_starts: VecDeque::new(),
        }
    }

    fn scan(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.is_at_line_start {
                self.line_starts.push_back(self.position);
            }
            if self.line_starts.len() > self.wanted {
                self.line_starts.pop_front();
            }

            self.position += piece.len() as u64;
            self.is_at_line_start = piece.ends_with(b"\n");
        }
    }

    /// `None` if the wanted lines begin before the searched part.
    fn result(&self) -> Option<u64> {
        let is_complete = self.is_whole_file || self.line_starts.len() == self.wanted;
        is_complete.then(|| self.line_starts.front().copied().unwrap_or(self.position))
    }
}

impl Write for LineSearch {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.scan(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_count_as_in_tail() {
        for (text, lines, expected) in [
            ("a\nb\nc\n", 2, "b\nc\n"),
            ("a\nb\nc", 2, "b\nc"),
            ("a\n\n\n", 2, "\n\n"),
            ("a\nb\n", 5, "a\nb\n"),
            ("a\nb\n", 0, ""),
            ("", 3, ""),
        ] {
            assert_eq!(last_lines(text.as_bytes(), lines), expected.as_bytes(), "{text:?}");
        }
    }

    #[test]
    fn a_line_that_begins_before_the_searched_part_does_not_count() {
        let search = |wanted| {
            let mut search = LineSearch::new(100, wanted);
            search.scan(b"end\nla");
            search.scan(b"st\n");
            search.result()
        };
        assert_eq!([search(1), search(2)], [Some(104), None]);
    }
}
