//! Reads the text of code, in which the names of variables are searched. Blocking.

use flate2::bufread::ZlibDecoder;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;

/// A larger file is searched only if it is code.
const DATA_BYTES_MAX: u64 = 1 << 20;
/// No more of one file is searched.
const TEXT_BYTES_MAX: u64 = 256 << 20;
const CODE_ENDINGS: [&str; 3] = ["ipynb", "js", "py"];
const ZIPPED_ENDINGS: [&str; 5] = ["egg", "jar", "pex", "pyz", "whl"];
/// Marks a zip file as a program or a library of Python.
const PYTHON_ENDINGS: [&str; 2] = [".py", ".pyc"];

/// Returns nothing for a large file that is no code. Fails for code that cannot be read.
pub fn read(path: &Path, file: File, bytes: u64) -> io::Result<Vec<u8>> {
    let ending = path.extension().and_then(OsStr::to_str).unwrap_or_default();
    let mut file = BufReader::new(file);
    // A package keeps its data and its help in the same format, but in other folders.
    let is_r_code =
        path.parent().is_some_and(|it| it.ends_with("R")) && !path.ends_with("sysdata.rdb");
    if ending == "rdb" && is_r_code {
        return read_r_database(file);
    }

    // A zipped program may begin with `#!`, and have no ending.
    let start = file.fill_buf()?;
    let is_program = start.starts_with(b"\x7fELF") || start.starts_with(b"#!");
    let has_archive = start.starts_with(b"#!") && start.windows(4).any(|it| it == b"PK\x03\x04");
    if has_archive || ZIPPED_ENDINGS.contains(&ending) {
        return read_archive(zip::ZipArchive::new(file)?);
    }
    if ending == "zip" {
        let archive = zip::ZipArchive::new(file).ok().filter(has_python);
        return archive.map_or(Ok(Vec::new()), read_archive);
    }

    let mut text = Vec::new();
    if bytes <= DATA_BYTES_MAX || is_program || CODE_ENDINGS.contains(&ending) {
        file.take(TEXT_BYTES_MAX).read_to_end(&mut text)?;
    }
    Ok(text)
}

fn has_python<R: Read + Seek>(archive: &zip::ZipArchive<R>) -> bool {
    let mut names = archive.file_names().flatten();
    names.any(|name| PYTHON_ENDINGS.iter().any(|ending| name.ends_with(ending)))
}

fn read_archive<R: Read + Seek>(mut archive: zip::ZipArchive<R>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for index in 0..archive.len() {
        append(archive.by_index(index)?, &mut text)?;
    }
    Ok(text)
}

/// The functions of an R package are a series of zlib streams, each after its length in 4 bytes.
fn read_r_database(mut file: impl BufRead) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    while !file.fill_buf()?.is_empty() && (text.len() as u64) < TEXT_BYTES_MAX {
        file.read_exact(&mut [0; 4])?;
        append(ZlibDecoder::new(&mut file), &mut text)?;
    }
    Ok(text)
}

fn append(part: impl Read, text: &mut Vec<u8>) -> io::Result<()> {
    let room = TEXT_BYTES_MAX.saturating_sub(text.len() as u64);
    part.take(room).read_to_end(text)?;
    text.push(0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::ZlibEncoder;
    use std::io::Write;

    fn has_name(name: &str, content: &[u8]) -> io::Result<bool> {
        let mut file = tempfile::tempfile()?;
        file.write_all(content)?;
        file.rewind()?;

        let text = read(Path::new(name), file, content.len() as u64)?;
        Ok(text.windows(6).any(|part| part == b"CUTOFF"))
    }

    #[test]
    fn code_is_searched_whatever_its_size_or_packing() {
        let large = [&b"CUTOFF"[..], &[b' '; 2 << 20]].concat();
        assert!(has_name("study.ipynb", &large).unwrap());
        assert!(!has_name("table.csv", &large).unwrap());

        let mut archive = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        archive.start_file("__main__.py", zip::write::SimpleFileOptions::default()).unwrap();
        archive.write_all(&large).unwrap();
        let zipped = archive.finish().unwrap().into_inner();
        assert!(has_name("tool.zip", &zipped).unwrap());
        assert!(has_name("tool", &[b"#!/usr/bin/python3\n", &zipped[..]].concat()).unwrap());

        let mut database = Vec::new();
        for function in ["limit", "CUTOFF"] {
            let mut encoder = ZlibEncoder::new(vec![0; 4], Compression::default());
            encoder.write_all(function.as_bytes()).unwrap();
            database.extend(encoder.finish().unwrap());
        }
        assert!(has_name("own/R/own.rdb", &database).unwrap());
        assert!(has_name("own/R/own.rdb", b"0000Z in another compression").is_err());
    }
}
