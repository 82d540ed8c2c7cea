//! Detects a file's type from its first bytes, and previews it as a picture, a table or text.

use super::{FileStream, ResultFile, ResultLocation, open};
use crate::{PageRequest, format, with_security_headers};
use actix_web::HttpResponse;
use actix_web::body::SizedStream;
use actix_web::http::{StatusCode, header};
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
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
    Text,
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
            _ if is_text(prefix) => FileKind::Text,
            _ => FileKind::Other,
        }
    }
}

fn is_text(prefix: &[u8]) -> bool {
    let is_truncated = |error: std::str::Utf8Error| error.error_len().is_none();
    let is_plain =
        |byte: &u8| *byte >= b' ' || matches!(byte, b'\t' | b'\n' | b'\r' | 0x08 | 0x0c | 0x1b);
    prefix.iter().all(is_plain) && std::str::from_utf8(prefix).err().is_none_or(is_truncated)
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
        FileKind::Text if !is_download => response.content_type("text/plain; charset=utf-8"),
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
            FileKind::Text => text(file, &String::from_utf8_lossy(&prefix)),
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
    // Drop the incomplete last line of a truncated text.
    let text =
        if is_truncated { text.rsplit_once('\n').map_or(text, |(whole, _)| whole) } else { text };

    let name = file.path.to_lowercase();
    let rows =
        if name.ends_with(".csv") || name.ends_with(".tsv") { parse_csv(text) } else { Vec::new() };
    let is_table_truncated =
        rows.len() > ROWS_MAX || rows.iter().any(|row| row.len() > COLUMNS_MAX);

    html! {
        @if let [head, rest @ ..] = &rows[..] {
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

/// Parses CSV with commas, semicolons or tabs as separators. Cells may be quoted, and a doubled
/// quote stands for one quote.
fn parse_csv(text: &str) -> Vec<Vec<String>> {
    let head = text.lines().next().unwrap_or_default();
    let separator = [',', ';', '\t']
        .into_iter()
        .max_by_key(|candidate| head.matches(*candidate).count())
        .unwrap_or(',');

    let mut rows = Vec::new();
    let mut row = Vec::new();
    let mut cell = String::new();
    let mut is_quoted = false;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => cell.push('"'),
            '"' if is_quoted || cell.is_empty() => is_quoted = !is_quoted,
            '\r' if !is_quoted && characters.peek() == Some(&'\n') => {}
            '\n' if !is_quoted => {
                row.push(std::mem::take(&mut cell));
                rows.push(std::mem::take(&mut row));
            }
            character if character == separator && !is_quoted => {
                row.push(std::mem::take(&mut cell))
            }
            character => cell.push(character),
        }
    }

    if !(cell.is_empty() && row.is_empty()) {
        row.push(cell);
        rows.push(row);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_what_its_first_bytes_say() {
        let cases: [(&[u8], FileKind); 9] = [
            (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", FileKind::Picture("image/png")),
            (b"\xff\xd8\xff\xe0\0\x10JFIF", FileKind::Picture("image/jpeg")),
            (b"GIF89a\x01\0", FileKind::Picture("image/gif")),
            (b"RIFF\x24\0\0\0WEBPVP8 ", FileKind::Picture("image/webp")),
            (b"<svg onload='alert(1)'>", FileKind::Text),
            ("zw\u{f6}lf".as_bytes(), FileKind::Text),
            (b"zw\xc3", FileKind::Text),
            (b"", FileKind::Text),
            (b"\x7fELF\x02\x01\x01\0", FileKind::Other),
        ];
        for (prefix, expected) in cases {
            assert_eq!(FileKind::detect(prefix), expected, "{prefix:?}");
        }
    }

    #[test]
    fn a_table_has_cells() {
        let cells = |text| parse_csv(text).into_iter().map(|row| row.join("|")).collect::<Vec<_>>();
        assert_eq!(cells("a,b\r\n1,\"x, \"\"y\"\"\"\n"), ["a|b", "1|x, \"y\""]);
        assert_eq!(cells("a;b\n1,5;\"two\nlines\""), ["a|b", "1,5|two\nlines"]);
        assert_eq!(cells("a\tb\n\n5\" disk\t"), ["a|b", "", "5\" disk|"]);
        assert!(cells("").is_empty());
    }
}
