//! Detects a file's type from its first bytes, and previews it as a picture, a table or text.

use super::{FileStream, ResultFile, ResultLocation, open};
use crate::{PageRequest, format, with_security_headers};
use actix_web::HttpResponse;
use actix_web::body::SizedStream;
use actix_web::http::{StatusCode, header};
use bytes::{Bytes, BytesMut};
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use futures::StreamExt;
use lote_sweeps::table::split_for_preview;
use lote_types::format::size;
use maud::{Markup, html};
use std::io;

/// Number of leading bytes from which a file's type is detected.
const SNIFF_BYTES: usize = 4 * 1024;
/// Maximum number of bytes in the preview of a text file.
const PREVIEW_BYTES_MAX: u64 = 32 * 1024;
const ROWS_MAX: usize = 200;
const COLUMNS_MAX: usize = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// A picture, with its MIME type.
    Picture(&'static str),
    Text(&'static Encoding),
    Other,
}

impl FileKind {
    /// Detects the type from the content, because a task can give a file any name.
    pub fn detect(prefix: &[u8]) -> FileKind {
        match prefix {
            [0x89, b'P', b'N', b'G', b'\r', b'\n', 0x1a, b'\n', ..] => {
                FileKind::Picture("image/png")
            }
            [0xff, 0xd8, 0xff, ..] => FileKind::Picture("image/jpeg"),
            [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => FileKind::Picture("image/gif"),
            [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => {
                FileKind::Picture("image/webp")
            }
            _ => text_encoding(prefix).map_or(FileKind::Other, FileKind::Text),
        }
    }
}

/// `None` if the bytes are no text. A text without a byte order mark that is not UTF-8 is taken to
/// come from Windows.
fn text_encoding(prefix: &[u8]) -> Option<&'static Encoding> {
    let is_truncated = |error: std::str::Utf8Error| error.error_len().is_none();
    let is_utf8 = std::str::from_utf8(prefix).err().is_none_or(is_truncated);
    let (text, encoding, _) = if is_utf8 { UTF_8 } else { WINDOWS_1252 }.decode(prefix);

    let is_plain = |letter: char| letter >= ' ' || "\t\n\r\x08\x0c\x1b".contains(letter);
    text.chars().all(is_plain).then_some(encoding)
}

/// Reads at least `min_bytes` bytes from the start of a file, or all of a shorter file.
async fn read_prefix(stream: &mut FileStream, min_bytes: usize) -> io::Result<Bytes> {
    let mut prefix = BytesMut::new();
    while prefix.len() < min_bytes {
        let Some(piece) = stream.next().await else { break };
        prefix.extend_from_slice(&piece?);
    }
    Ok(prefix.freeze())
}

/// Whether browsers can show the file as a picture.
pub async fn is_picture(request: &PageRequest, file: &ResultFile) -> bool {
    let Ok((_, mut stream)) = open(request, &file.location, &file.path, Some(16)).await else {
        return false;
    };
    read_prefix(&mut stream, 16)
        .await
        .is_ok_and(|prefix| matches!(FileKind::detect(&prefix), FileKind::Picture(_)))
}

/// Serves a file for display, or as a download if the browser cannot show it. No script in the file
/// can run.
pub async fn serve(
    request: &PageRequest,
    location: &ResultLocation,
    path: &str,
    is_download: bool,
) -> HttpResponse {
    let opened = open(request, location, path, None).await;
    let (length, mut stream) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            let status =
                StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            return with_security_headers(HttpResponse::build(status))
                .content_type("text/plain; charset=utf-8")
                .body(format::error_text(&error));
        }
    };
    let Ok(prefix) = read_prefix(&mut stream, SNIFF_BYTES).await else {
        return with_security_headers(HttpResponse::BadGateway())
            .body("The file could not be read.");
    };

    let mut response = with_security_headers(HttpResponse::Ok());
    response.insert_header((header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"));
    match FileKind::detect(&prefix) {
        FileKind::Picture(mime_type) if !is_download => response.content_type(mime_type),
        FileKind::Text(encoding) if !is_download => {
            response.content_type(format!("text/plain; charset={}", encoding.name().to_lowercase()))
        }
        _ => response
            .content_type("application/octet-stream")
            .insert_header((header::CONTENT_DISPOSITION, attachment(path))),
    };

    response
        .body(SizedStream::new(length, futures::stream::once(async { Ok(prefix) }).chain(stream)))
}

/// The `Content-Disposition` value that makes a browser save the file under its name.
pub fn attachment(path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or_default();
    format!("attachment; filename*=UTF-8''{}", crate::page_url::encode(name))
}

/// Renders the preview of a file.
pub async fn render(request: &PageRequest, file: &ResultFile) -> Markup {
    let read = async {
        let (_, mut stream) = open(request, &file.location, &file.path, Some(PREVIEW_BYTES_MAX))
            .await
            .map_err(|error| format::error_text(&error))?;
        read_prefix(&mut stream, PREVIEW_BYTES_MAX as usize)
            .await
            .map_err(|error| error.to_string())
    };

    let url = file.url();
    let content = match read.await {
        Err(message) => html! { p.warning { (message) } },
        Ok(prefix) => match FileKind::detect(&prefix[..prefix.len().min(SNIFF_BYTES)]) {
            FileKind::Picture(_) => {
                html! {
                    a href=(format!("{url}?show=yes")) {
                        img.whole src=(format!("{url}?show=yes")) alt=(file.name());
                    }
                }
            }
            FileKind::Text(encoding) => text(file, &encoding.decode(&prefix).0),
            FileKind::Other => html! {
                p { "No preview is available, because the file is neither an image nor text." }
            },
        },
    };

    html! {
        div.head {
            h2 { (file.name()) }
            a.button href=(format!("{url}?whole=yes")) { "Download" }
            span.note { (size(file.length)) }
        }
        (content)
    }
}

fn text(file: &ResultFile, text: &str) -> Markup {
    let is_truncated = file.length > PREVIEW_BYTES_MAX;
    let table = read_table(&file.path, text, is_truncated);
    let rows = table.as_deref().unwrap_or_default();
    let is_table_truncated =
        rows.len() > 1 + ROWS_MAX || rows.iter().any(|row| row.len() > COLUMNS_MAX);

    html! {
        @if let Err(reason) = &table {
            p.note { "The file cannot be read as a table, because " (reason) "." }
        }
        @if let [head, rest @ ..] = rows {
            div.scrolled tabindex="0" role="group" aria-label=(file.name()) {
                table.data {
                    thead { tr { @for cell in head.iter().take(COLUMNS_MAX) { th { (cell) } } } }
                    tbody {
                        @for row in rest.iter().take(ROWS_MAX) {
                            tr { @for cell in row.iter().take(COLUMNS_MAX) { td { (cell) } } }
                        }
                    }
                }
            }
        } @else { pre tabindex="0" { (text) } }
        @if is_truncated || is_table_truncated {
            p.note { "Only the beginning is shown; download the file to see all of it." }
        }
    }
}

/// The rows as `--table` reads them, or its reason for refusing the file. A file that is not named
/// like a table has no rows.
fn read_table(path: &str, text: &str, is_truncated: bool) -> Result<Vec<Vec<String>>, String> {
    let extension = path.rsplit_once('.').map(|(_, extension)| extension.to_lowercase());
    let is_tsv = match extension.as_deref() {
        Some("tsv") => true,
        Some("csv") => false,
        _ => return Ok(Vec::new()),
    };

    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let split = |separator| {
        split_for_preview(&text, separator, is_truncated).map_err(|error| error.to_string())
    };

    // `--table` learns from the command's names that a file has one column, whose commas are text.
    let rows = split(None)?;
    if is_tsv && rows.first().is_some_and(|header| header.len() == 1) {
        return split(Some("\t"));
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_what_its_first_bytes_say() {
        let cases: [(&[u8], FileKind); 11] = [
            (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", FileKind::Picture("image/png")),
            (b"\xff\xd8\xff\xe0\0\x10JFIF", FileKind::Picture("image/jpeg")),
            (b"GIF89a\x01\0", FileKind::Picture("image/gif")),
            (b"RIFF\x24\0\0\0WEBPVP8 ", FileKind::Picture("image/webp")),
            (b"<svg onload='alert(1)'>", FileKind::Text(UTF_8)),
            ("zw\u{f6}lf".as_bytes(), FileKind::Text(UTF_8)),
            (b"zw\xc3", FileKind::Text(UTF_8)),
            (b"zw\xf6lf", FileKind::Text(WINDOWS_1252)),
            (b"\xff\xfea\0b\0", FileKind::Text(encoding_rs::UTF_16LE)),
            (b"", FileKind::Text(UTF_8)),
            (b"\x7fELF\x02\x01\x01\0", FileKind::Other),
        ];
        for (prefix, expected) in cases {
            assert_eq!(FileKind::detect(prefix), expected, "{prefix:?}");
        }
    }

    #[test]
    fn a_table_has_cells() {
        let cells = |path: &str, bytes: &[u8]| {
            let (text, ..) = UTF_8.decode(bytes);
            let rows = read_table(path, &text, false).unwrap();
            rows.iter().map(|row| row.join("|")).collect::<Vec<_>>()
        };
        assert_eq!(cells("a.csv", b"a,b\r\n1,\"x, \"\"y\"\"\"\n"), ["a|b", "1|x, \"y\""]);
        assert_eq!(cells("a.CSV", b"a;b\n1,5;\"two\nlines\""), ["a|b", "1,5|two\nlines"]);
        assert_eq!(cells("a.csv", b"\xef\xbb\xbf\"a;b;c, d\",e"), ["a;b;c, d|e"]);
        assert_eq!(cells("a.tsv", b"(x,y,z)\tb\n5\" disk\t"), ["(x,y,z)|b", "5\" disk|"]);
        assert_eq!(cells("a.csv", b"# by tool; seed 3\na,b"), ["# by tool; seed 3", "a|b"]);
        assert!(cells("a.csv", b"").is_empty());
        assert_eq!(cells("a.tsv", b"name\rDoe, Jane"), ["name", "Doe, Jane"]);
        assert!(cells("a.txt", b"a,b").is_empty());
    }
}
