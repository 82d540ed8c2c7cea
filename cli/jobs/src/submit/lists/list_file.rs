//! Reads the file of `--each`, `--table` or `::::` within the limits of a list.
//!
//! A parsed row takes hundreds of bytes, so a data file that is named by mistake must be refused
//! before it is parsed. A regular file is counted before it is loaded. A pipe or a device can be
//! read only once, so it is kept in memory while it is counted.

use anyhow::{Context, ensure};
use lote_api::job_control::size_limits::{INPUT_BYTES_MAX, LIST_FILE_BYTES_MAX};
use lote_client::text_encoding;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The file name that means standard input.
pub const STDIN: &str = "-";
const CHUNK_BYTES: usize = 1 << 20;
/// Linux passes a program no argument and no variable of even half this size.
const ROW_BYTES_MAX: usize = 256 << 10;

/// How a list's rows are delimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::submit) enum ListFormat {
    /// The first `header_lines` lines are no rows.
    Lines {
        header_lines: usize,
    },
    NullTerminated,
}

pub(in crate::submit) fn display_name(file: &Path) -> String {
    if file == Path::new(STDIN) { "standard input".to_owned() } else { file.display().to_string() }
}

pub fn read_text(file: &Path, header_lines: usize, rows_max: usize) -> anyhow::Result<String> {
    let bytes = read_bytes(file, ListFormat::Lines { header_lines }, rows_max)?;
    let hint = if bytes.ends_with(&[0]) { " (the output of `find -print0` needs -0)" } else { "" };
    text_encoding::decode(&bytes)
        .with_context(|| format!("could not read {}{hint}", display_name(file)))
}

pub(in crate::submit) fn read_bytes(
    file: &Path,
    format: ListFormat,
    rows_max: usize,
) -> anyhow::Result<Vec<u8>> {
    let name = display_name(file);
    let is_stdin = file == Path::new(STDIN);
    let bytes_max = if is_stdin { INPUT_BYTES_MAX } else { LIST_FILE_BYTES_MAX };
    let scan = ListScan { name: &name, format, bytes_max, rows_max };
    let open = || File::open(file).with_context(|| format!("could not read {name}"));

    let mut chunks = Vec::new();
    if is_stdin {
        scan.run(std::io::stdin().lock(), |chunk| chunks.push(chunk))?;
    } else if file.is_file() {
        scan.run(open()?, drop)?;
        return text_encoding::read_bytes(file, bytes_max);
    } else {
        scan.run(open()?, |chunk| chunks.push(chunk))?;
    }
    Ok(chunks.concat())
}

pub(in crate::submit) fn check_row_count(
    name: &str,
    count: usize,
    rows_max: usize,
) -> anyhow::Result<()> {
    ensure!(
        count <= rows_max,
        "{name} has too many rows: a list may have at most {rows_max}; split it, or give each task \
         several rows"
    );
    Ok(())
}

/// One pass over a list, which stops as soon as the list exceeds a limit.
struct ListScan<'a> {
    name: &'a str,
    format: ListFormat,
    bytes_max: u64,
    rows_max: usize,
}

impl ListScan<'_> {
    /// Reads `input` to its end, and passes each chunk to `keep`.
    fn run(&self, input: impl Read, mut keep: impl FnMut(Vec<u8>)) -> anyhow::Result<()> {
        let ListScan { name, format, bytes_max, rows_max } = *self;
        let mut input: Box<dyn Read + '_> = match format {
            ListFormat::Lines { .. } => Box::new(text_encoding::reader(input)),
            ListFormat::NullTerminated => Box::new(input),
        };
        let mut counter = RowCounter { format, count: 0, row_length: 0, longest_row: 0 };
        let mut total_bytes = 0;

        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let read = input.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
            total_bytes += read.with_context(|| format!("could not read {name}"))? as u64;
            let is_last = chunk.len() < CHUNK_BYTES;

            chunk.iter().for_each(|byte| counter.add(*byte));
            check_row_count(name, counter.rows(), rows_max)?;
            ensure!(
                total_bytes <= bytes_max,
                "{name} is larger than {} MiB; split it",
                bytes_max >> 20
            );
            // A device such as `/dev/zero` has no rows, and would fill the memory up to the limit.
            ensure!(
                is_last || chunk.iter().any(|byte| *byte != 0),
                "{name} is not a list of inputs: it contains a long run of NUL bytes"
            );
            ensure!(
                counter.longest_row <= ROW_BYTES_MAX,
                "{name} has a row of more than {} KiB, which no program can get as an argument; \
                 put such data into files, and list their names",
                ROW_BYTES_MAX >> 10
            );

            keep(chunk);
            if is_last {
                return Ok(());
            }
        }
    }
}

/// Counts the non-empty lines or values of a list that arrives in chunks.
struct RowCounter {
    format: ListFormat,
    count: usize,
    /// The number of bytes that the current row has so far.
    row_length: usize,
    longest_row: usize,
}

impl RowCounter {
    fn add(&mut self, byte: u8) {
        let ends_row = match self.format {
            ListFormat::Lines { .. } => matches!(byte, b'\n' | b'\r'),
            ListFormat::NullTerminated => byte == 0,
        };

        if !ends_row && self.row_length == 0 {
            self.count += 1;
        }
        self.row_length = if ends_row { 0 } else { self.row_length + 1 };
        self.longest_row = self.longest_row.max(self.row_length);
    }

    fn rows(&self) -> usize {
        match self.format {
            ListFormat::Lines { header_lines } => self.count.saturating_sub(header_lines),
            ListFormat::NullTerminated => self.count,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: ListFormat = ListFormat::Lines { header_lines: 0 };

    /// The error of a scan that allows two rows and 2 MiB; empty if there is none.
    fn refusal(input: impl Read, format: ListFormat) -> String {
        let scan = ListScan { name: "list", format, bytes_max: 2 << 20, rows_max: 2 };
        scan.run(input, drop).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn only_non_empty_rows_below_the_header_count() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let across_chunks = format!("{}aa\nb\n", "\n".repeat(CHUNK_BYTES - 1));
        let cases: [(Vec<u8>, ListFormat, bool); 9] = [
            ("a\r\n\r\nb\r\n\n".into(), LINES, true),
            ("a\rb\rc".into(), LINES, false),
            ("id\na\nb\n".into(), ListFormat::Lines { header_lines: 1 }, true),
            ("id\na\nb\nc\n".into(), ListFormat::Lines { header_lines: 1 }, false),
            ("a\nb\0\0c\n\0".into(), ListFormat::NullTerminated, true),
            ("a\0b\0c".into(), ListFormat::NullTerminated, false),
            (utf16("\u{feff}上上\r\nb\r\n"), LINES, true),
            (utf16("\u{feff}a\nb\nc"), LINES, false),
            (across_chunks.into(), LINES, true),
        ];

        for (index, (bytes, format, is_accepted)) in cases.into_iter().enumerate() {
            let error = refusal(&bytes[..], format);
            assert_eq!(error.is_empty(), is_accepted, "case {index}: {error}");
            assert_eq!(error.contains("at most 2"), !is_accepted, "case {index}: {error}");
        }
    }

    #[test]
    fn endless_input_is_refused() {
        assert!(refusal(std::io::repeat(b'\n'), LINES).contains("larger than 2 MiB"));
        assert!(refusal(std::io::repeat(b'a'), LINES).contains("a row of more than"));
        assert!(refusal(std::io::repeat(0), LINES).contains("NUL bytes"));
        assert!(refusal(std::io::repeat(0), ListFormat::NullTerminated).contains("NUL bytes"));
    }
}
