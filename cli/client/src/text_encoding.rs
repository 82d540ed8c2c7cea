//! Decodes text files with the encodings and line ends of any operating system.

use anyhow::{Context, anyhow, ensure};
use encoding_rs_io::DecodeReaderBytesBuilder;
use lote_api::job_control::size_limits::{LIST_FILE_BYTES_MAX, TEXT_FILE_BYTES_MAX};
use std::fs::File;
use std::io::Read;
use std::path::Path;

const FIRST_READ_BYTES: u64 = 64 << 10;

/// Reads and decodes a text file.
pub fn read(file: &Path) -> anyhow::Result<String> {
    // A generated file may be large. Only a device or a pipe can be endless.
    read_up_to(file, if file.is_file() { LIST_FILE_BYTES_MAX } else { TEXT_FILE_BYTES_MAX })
}

/// Like [`read`], with another limit. The limit also stops endless input, such as `/dev/zero`.
pub fn read_up_to(file: &Path, bytes_max: u64) -> anyhow::Result<String> {
    decode(&read_bytes(file, bytes_max)?)
        .with_context(|| format!("could not read {}", file.display()))
}

/// Fills the empty `bytes` with at most `bytes_max` bytes. Returns whether `input` has more.
pub fn read_limited(
    mut input: impl Read,
    bytes_max: u64,
    bytes: &mut Vec<u8>,
) -> std::io::Result<bool> {
    loop {
        // On its own, `read_to_end` could double the buffer to twice the limit.
        let length = bytes.len() as u64;
        let step = length.max(FIRST_READ_BYTES).min(bytes_max - length);
        if step == 0 {
            return Ok(input.read(&mut [0])? > 0);
        }

        bytes.try_reserve_exact(step as usize)?;
        if (input.by_ref().take(step).read_to_end(bytes)? as u64) < step {
            return Ok(false);
        }
    }
}

pub fn read_bytes(file: &Path, bytes_max: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let has_more = File::open(file).and_then(|opened| {
        if opened.metadata()?.len() > bytes_max {
            return Ok(true);
        }
        read_limited(opened, bytes_max, &mut bytes)
    });
    let has_more = has_more.with_context(|| format!("could not read {}", file.display()))?;
    ensure!(!has_more, "{} is larger than {} MiB; split it", file.display(), bytes_max >> 20);
    Ok(bytes)
}

/// Yields UTF-16 with a byte order mark as UTF-8, and all else as it is, without such a mark.
pub fn reader(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

fn transcode(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len());
    reader(bytes).read_to_end(&mut text).expect("reading from memory cannot fail");
    text
}

/// Decodes text and converts its line ends to `\n`.
pub fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    let text = String::from_utf8(transcode(bytes))
        .map_err(|_| anyhow!("the text is not valid UTF-8; save the file as UTF-8"))?;
    ensure!(
        !text.contains('\0'),
        "the file is binary, or is UTF-16 without a byte order mark; save it as UTF-8"
    );
    Ok(with_line_feeds(&text))
}

/// Like [`decode`], but replaces what is not UTF-8.
pub fn decode_lossy(bytes: &[u8]) -> String {
    with_line_feeds(&String::from_utf8_lossy(&transcode(bytes)))
}

fn with_line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Converts a text whose lines end in lone carriage returns. Any other text stays as it is.
pub fn convert_cr_line_ends(text: &str) -> String {
    let has_cr_line_ends = !text.contains('\n') && text.trim_end().contains('\r');
    if has_cr_line_ends { text.replace('\r', "\n") } else { text.to_owned() }
}

/// Converts the line ends of a script. Where line feeds end the lines, a lone carriage return
/// stays, because it may be an argument of `tr`. A script with binary data stays as it is.
pub fn normalize_script(bytes: Vec<u8>) -> Vec<u8> {
    let mut text = transcode(&bytes);
    if text.contains(&0) {
        return bytes;
    }

    // `<<<"$(cat FILE)"` adds one line feed to a script that has none.
    let inner = text.strip_suffix(b"\n").filter(|_| text.starts_with(b"#")).unwrap_or(&text);
    let has_cr_line_ends = !inner.contains(&b'\n');

    let is_crlf = |index: usize| text[index..].starts_with(b"\r\n");
    text = (0..text.len()).filter(|index| !is_crlf(*index)).map(|index| text[index]).collect();
    if has_cr_line_ends {
        text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    text
}

/// Whether the `#!` line ends in a carriage return, so that the kernel cannot find the interpreter.
pub fn has_crlf_shebang(script: &Path) -> bool {
    let mut head = Vec::new();
    let read = File::open(script).and_then(|file| file.take(256).read_to_end(&mut head));
    let line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
    read.is_ok() && line.starts_with(b"#!") && line.ends_with(b"\r")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        let error = read(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.to_string(), "/dev/zero is larger than 16 MiB; split it");
    }

    #[test]
    fn a_regular_file_may_be_larger_than_a_stream() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "x".repeat(17 << 20)).unwrap();
        assert_eq!(read(file.path()).unwrap().len(), 17 << 20);
    }

    #[test]
    fn a_script_keeps_the_carriage_returns_that_end_no_line() {
        for (saved, expected) in [
            ("#!/bin/sh\ntr -d '\r'\n", "#!/bin/sh\ntr -d '\r'\n"),
            ("#!/bin/sh\r\ntr -d '\r'\r\n", "#!/bin/sh\ntr -d '\r'\n"),
            ("tr -d '\r'\n", "tr -d '\r'\n"),
            ("#!/bin/sh\rtrue\n", "#!/bin/sh\ntrue\n"),
            ("true\rtrue\r", "true\ntrue\n"),
            ("\u{feff}true\r\n", "true\n"),
            ("#!/bin/sh\nexit\n\0\r\n", "#!/bin/sh\nexit\n\0\r\n"),
        ] {
            assert_eq!(normalize_script(saved.into()), expected.as_bytes(), "{saved:?}");
        }
    }

    #[test]
    fn text_is_read_however_it_was_saved() {
        let wide = |unit: fn(u16) -> [u8; 2]| {
            "\u{feff}é\r\nb".encode_utf16().flat_map(unit).collect::<Vec<u8>>()
        };
        for saved in
            ["é\nb".into(), "\u{feff}é\rb".into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)]
                as [Vec<u8>; 4]
        {
            assert_eq!(decode(&saved).unwrap(), "é\nb", "{saved:?}");
        }
        assert!(
            decode(b"\xe9").unwrap_err().to_string().contains("not valid UTF-8; save the file")
        );
        assert!(decode(b"a\0\n\0").unwrap_err().to_string().contains("save it as UTF-8"));
    }
}
