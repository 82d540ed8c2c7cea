//! Decodes text files with the encodings and line ends of any operating system.

use anyhow::{Context, anyhow, ensure};
use lote_api::job_control::size_limits::{LIST_FILE_BYTES_MAX, TEXT_FILE_BYTES_MAX};
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Reads and decodes a text file.
pub fn read(file: &Path) -> anyhow::Result<String> {
    // A generated file may be large. Only a device or a pipe can be endless.
    read_up_to(file, if file.is_file() { LIST_FILE_BYTES_MAX } else { TEXT_FILE_BYTES_MAX })
}

/// Like [`read`], with another limit. The limit also stops endless input, such as `/dev/zero`.
pub(crate) fn read_up_to(file: &Path, bytes_max: u64) -> anyhow::Result<String> {
    decode(&read_bytes(file, bytes_max)?)
        .with_context(|| format!("could not read {}", file.display()))
}

pub fn read_bytes(file: &Path, bytes_max: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let has_more = File::open(file).and_then(|mut opened| {
        if opened.metadata()?.len() > bytes_max {
            return Ok(true);
        }
        (&mut opened).take(bytes_max).read_to_end(&mut bytes)?;
        // One more byte in `bytes` would double its memory.
        Ok(bytes.len() as u64 == bytes_max && opened.read(&mut [0])? > 0)
    });
    let has_more = has_more.with_context(|| format!("could not read {}", file.display()))?;
    ensure!(!has_more, "{} is larger than {} MiB; split it", file.display(), bytes_max >> 20);
    Ok(bytes)
}

/// Decodes text and converts its line ends to `\n`.
pub fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    Ok(decode_unicode(bytes)?.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Converts a text whose lines end in lone carriage returns. Any other text stays as it is.
pub fn convert_cr_line_ends(text: &str) -> String {
    let has_cr_line_ends = !text.contains('\n') && text.trim_end().contains('\r');
    if has_cr_line_ends { text.replace('\r', "\n") } else { text.to_owned() }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark.
fn decode_unicode(bytes: &[u8]) -> anyhow::Result<String> {
    let decode_utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest.as_chunks().0.iter().map(|pair| unit(*pair)).collect();
        String::from_utf16(&units)
            .map_err(|_| anyhow!("the text is neither UTF-8 nor UTF-16; save it as UTF-8"))
    };

    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes)?,
        _ => {
            let without_bom = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            std::str::from_utf8(without_bom)
                .map_err(|_| anyhow!("the text is not valid UTF-8; save the file as UTF-8"))?
                .to_owned()
        }
    };

    ensure!(
        !text.contains('\0'),
        "the file is binary, or is UTF-16 without a byte order mark; save it as UTF-8"
    );
    Ok(text)
}

/// Normalises a script for sending. In an unknown encoding, only Windows line ends are converted.
pub fn normalize_script(bytes: Vec<u8>) -> Vec<u8> {
    let lines = || bytes.split(|byte| *byte == b'\n');
    match decode_unicode(&bytes) {
        Ok(text) => with_unix_line_ends(&text).into_bytes(),
        Err(_)
            if bytes.starts_with(b"#!")
                && lines().next().is_some_and(|first| first.ends_with(b"\r")) =>
        {
            lines()
                .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
                .collect::<Vec<_>>()
                .join(&b'\n')
        }
        Err(_) => bytes,
    }
}

/// Converts a script's line ends. Where line feeds end the lines, a lone carriage return is the
/// user's text, such as an argument of `tr`.
fn with_unix_line_ends(script: &str) -> String {
    let script = script.replace("\r\n", "\n");
    let has_cr_line_ends = script
        .split_once('\n')
        .is_none_or(|(first, _)| first.starts_with('#') && first.contains('\r'));
    if has_cr_line_ends { script.replace('\r', "\n") } else { script }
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
    fn only_lone_carriage_returns_between_lines_are_converted() {
        for (given, expected) in [("a\rb\r", "a\nb\n"), ("a\r\nb\r", "a\r\nb\r"), ("a\r", "a\r")] {
            assert_eq!(convert_cr_line_ends(given), expected, "{given:?}");
        }
    }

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
