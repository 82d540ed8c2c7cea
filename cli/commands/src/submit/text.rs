//! Decodes text files with the encodings and line ends of any operating system.

use anyhow::{Context, ensure};
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The size limit of a text file. It allows ten million lines, and stops endless input such as `/dev/zero`.
const BYTES_MAX: u64 = 1 << 30;

/// Reads and decodes a text file.
pub fn read(file: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|opened| opened.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    read.with_context(|| format!("reading {}", file.display()))?;
    ensure!(bytes.len() as u64 <= BYTES_MAX, "{} has more than 1 GiB; split it", file.display());
    decoded(&bytes).with_context(|| format!("reading {}", file.display()))
}

/// Decodes text and converts its line ends to `\n`. UTF-16 is recognised by its byte order mark.
pub fn decoded(bytes: &[u8]) -> anyhow::Result<String> {
    let wide = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest.as_chunks().0.iter().map(|pair| unit(*pair)).collect();
        String::from_utf16(&units).context("its text is neither UTF-8 nor UTF-16; save it as UTF-8")
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes)?,
        _ => {
            let plain = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            std::str::from_utf8(plain).context("its text is not in UTF-8; save it as that")?.to_owned()
        }
    };
    ensure!(!text.contains('\0'), "it is no text, or UTF-16 without a mark; save it as UTF-8");
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Normalises a script for sending. In an unknown encoding, only Windows line ends are converted.
pub fn of_script(bytes: Vec<u8>) -> Vec<u8> {
    let lines = || bytes.split(|byte| *byte == b'\n');
    match decoded(&bytes) {
        Ok(text) => text.into_bytes(),
        Err(_) if bytes.starts_with(b"#!") && lines().next().is_some_and(|first| first.ends_with(b"\r")) => {
            lines().map(|line| line.strip_suffix(b"\r").unwrap_or(line)).collect::<Vec<_>>().join(&b'\n')
        }
        Err(_) => bytes,
    }
}

/// Whether the `#!` line ends in a carriage return, so that the kernel cannot find the interpreter.
pub fn has_foreign_first_line(script: &Path) -> bool {
    let mut begin = Vec::new();
    let read = File::open(script).and_then(|file| file.take(256).read_to_end(&mut begin));
    let line = begin.split(|byte| *byte == b'\n').next().unwrap_or_default();
    read.is_ok() && line.starts_with(b"#!") && line.ends_with(b"\r")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_however_it_was_saved() {
        let wide =
            |unit: fn(u16) -> [u8; 2]| "\u{feff}é\r\nb".encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for saved in ["é\nb".into(), "\u{feff}é\rb".into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)]
            as [Vec<u8>; 4]
        {
            assert_eq!(decoded(&saved).unwrap(), "é\nb", "{saved:?}");
        }
        assert!(decoded(b"\xe9").unwrap_err().to_string().contains("save it as that"));
        assert!(decoded(b"a\0\n\0").unwrap_err().to_string().contains("save it as UTF-8"));
    }
}
