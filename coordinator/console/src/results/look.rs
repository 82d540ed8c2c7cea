//! Detects a file's type from its first bytes, and previews it as a picture, a table or text.

use super::{Made, Pieces, ResultLocation, open};
use crate::{PageRequest, guarded};
use actix_web::HttpResponse;
use actix_web::body::SizedStream;
use actix_web::http::{StatusCode, header};
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use lote_types::words::size;
use maud::{Markup, html};
use std::io;

/// Number of leading bytes from which a file's type is detected.
const JUDGED_BY: usize = 4 * 1024;
/// Maximum number of bytes in the preview of a text file.
const SHOWN: u64 = 32 * 1024;
const ROWS: usize = 200;
const COLUMNS: usize = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// A picture, with its MIME type.
    Picture(&'static str),
    Text,
    Other,
}

impl FileKind {
    /// Detects the type from the content, because a task can give a file any name.
    pub fn of(first: &[u8]) -> FileKind {
        match first {
            [0x89, b'P', b'N', b'G', b'\r', b'\n', 0x1a, b'\n', ..] => {
                FileKind::Picture("image/png")
            }
            [0xff, 0xd8, 0xff, ..] => FileKind::Picture("image/jpeg"),
            [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => FileKind::Picture("image/gif"),
            [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => {
                FileKind::Picture("image/webp")
            }
            _ if is_text(first) => FileKind::Text,
            _ => FileKind::Other,
        }
    }
}

fn is_text(first: &[u8]) -> bool {
    let is_cut = |error: std::str::Utf8Error| error.error_len().is_none();
    let is_plain =
        |byte: &u8| *byte >= b' ' || matches!(byte, b'\t' | b'\n' | b'\r' | 0x08 | 0x0c | 0x1b);
    first.iter().all(is_plain) && std::str::from_utf8(first).err().is_none_or(is_cut)
}

/// Reads at least `least` bytes from the start of a file, or all of a shorter file.
async fn first(pieces: &mut Pieces, least: usize) -> io::Result<Bytes> {
    let mut first = BytesMut::new();
    while first.len() < least {
        let Some(piece) = pieces.next().await else { break };
        first.extend_from_slice(&piece?);
    }
    Ok(first.freeze())
}

/// Whether browsers can show the file as a picture.
pub async fn is_picture(ask: &PageRequest, made: &Made) -> bool {
    let Ok((_, mut pieces)) = open(ask, &made.place, &made.path, Some(16)).await else {
        return false;
    };
    first(&mut pieces, 16)
        .await
        .is_ok_and(|first| matches!(FileKind::of(&first), FileKind::Picture(_)))
}

/// Serves a file for display, or as a download if the browser cannot show it. No script in the file
/// can run.
pub async fn serve(
    ask: &PageRequest,
    place: &ResultLocation,
    path: &str,
    is_download: bool,
) -> HttpResponse {
    let opened = open(ask, place, path, None).await;
    let (length, mut pieces) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            let status =
                StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            return guarded(HttpResponse::build(status))
                .content_type("text/plain; charset=utf-8")
                .body(error.text());
        }
    };
    let Ok(first) = first(&mut pieces, JUDGED_BY).await else {
        return guarded(HttpResponse::BadGateway()).body("The file could not be read.");
    };

    let mut response = guarded(HttpResponse::Ok());
    response.insert_header((header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"));
    match FileKind::of(&first) {
        FileKind::Picture(kind) if !is_download => response.content_type(kind),
        FileKind::Text if !is_download => response.content_type("text/plain; charset=utf-8"),
        _ => response
            .content_type("application/octet-stream")
            .insert_header((header::CONTENT_DISPOSITION, attachment(path))),
    };

    response
        .body(SizedStream::new(length, futures::stream::once(async { Ok(first) }).chain(pieces)))
}

/// The `Content-Disposition` value that makes a browser save the file under its name.
pub fn attachment(path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or_default();
    format!("attachment; filename*=UTF-8''{}", crate::address::encoded(name))
}

/// Renders the preview of a file.
pub async fn shown(ask: &PageRequest, made: &Made) -> Markup {
    let read = async {
        let (_, mut pieces) =
            open(ask, &made.place, &made.path, Some(SHOWN)).await.map_err(|error| error.text())?;
        first(&mut pieces, SHOWN as usize).await.map_err(|error| error.to_string())
    };

    let url = made.url();
    let inside = match read.await {
        Err(why) => html! { p.warning { (why) } },
        Ok(first) => match FileKind::of(&first[..first.len().min(JUDGED_BY)]) {
            FileKind::Picture(_) => {
                html! { a href=(format!("{url}?show=yes")) { img.whole src=(format!("{url}?show=yes")) alt=(made.name()); } }
            }
            FileKind::Text => text(made, &String::from_utf8_lossy(&first)),
            FileKind::Other => html! { p { "It is neither a picture nor text." } },
        },
    };

    html! {
        div.head { h2 { (made.name()) } a.button href=(format!("{url}?whole=yes")) { "Download" } span.note { (size(made.length)) } }
        (inside)
    }
}

fn text(made: &Made, text: &str) -> Markup {
    let is_cut = made.length > SHOWN;
    // Drop the incomplete last line of a truncated text.
    let text = if is_cut { text.rsplit_once('\n').map_or(text, |(whole, _)| whole) } else { text };

    let name = made.path.to_lowercase();
    let rows =
        if name.ends_with(".csv") || name.ends_with(".tsv") { table(text) } else { Vec::new() };
    let is_short = rows.len() > ROWS || rows.iter().any(|row| row.len() > COLUMNS);

    html! {
        @if let [head, rest @ ..] = &rows[..] {
            div.scrolled tabindex="0" role="group" aria-label=(made.name()) {
                table.data {
                    thead { tr { @for cell in head.iter().take(COLUMNS) { th { (cell) } } } }
                    tbody { @for row in rest.iter().take(ROWS) { tr { @for cell in row.iter().take(COLUMNS) { td { (cell) } } } } }
                }
            }
        } @else { pre tabindex="0" { (text) } }
        @if is_cut || is_short { p.note { "This is its beginning; the download has all of it." } }
    }
}

/// Parses CSV with commas, semicolons or tabs as separators. Cells may be quoted, and a doubled
/// quote stands for one quote.
fn table(text: &str) -> Vec<Vec<String>> {
    let head = text.lines().next().unwrap_or_default();
    let between =
        [',', ';', '\t'].into_iter().max_by_key(|one| head.matches(*one).count()).unwrap_or(',');

    let mut rows = Vec::new();
    let mut row = Vec::new();
    let mut cell = String::new();
    let mut is_quoted = false;
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '"' if is_quoted && letters.next_if_eq(&'"').is_some() => cell.push('"'),
            '"' if is_quoted || cell.is_empty() => is_quoted = !is_quoted,
            '\r' if !is_quoted && letters.peek() == Some(&'\n') => {}
            '\n' if !is_quoted => {
                row.push(std::mem::take(&mut cell));
                rows.push(std::mem::take(&mut row));
            }
            letter if letter == between && !is_quoted => row.push(std::mem::take(&mut cell)),
            letter => cell.push(letter),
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
        for (first, expected) in cases {
            assert_eq!(FileKind::of(first), expected, "{first:?}");
        }
    }

    #[test]
    fn a_table_has_cells() {
        let cells = |text| table(text).into_iter().map(|row| row.join("|")).collect::<Vec<_>>();
        assert_eq!(cells("a,b\r\n1,\"x, \"\"y\"\"\"\n"), ["a|b", "1|x, \"y\""]);
        assert_eq!(cells("a;b\n1,5;\"two\nlines\""), ["a|b", "1,5|two\nlines"]);
        assert_eq!(cells("a\tb\n\n5\" disk\t"), ["a|b", "", "5\" disk|"]);
        assert!(cells("").is_empty());
    }
}
