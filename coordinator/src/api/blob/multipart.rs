//! Parses the `multipart/mixed` body of a batch, in which each part is a request
//! (`blob-wire.md` §9). Does no I/O.

use super::error::{Code, Error};
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use httparse::Status;

/// Maximum number of parts in one request.
const PARTS_MAX: usize = 256;
/// Maximum size of a part, equal to the HTTP server's limit for the headers of an ordinary request.
const PART_BYTES_MAX: usize = 128 * 1024;
/// Maximum number of headers in a part, equal to the HTTP server's limit for an ordinary request.
const HEADERS_MAX: usize = 96;

/// One request of a batch.
#[derive(Debug)]
pub struct Subrequest {
    pub content_id: Option<String>,
    pub method: String,
    pub path: String,
    pub query: String,
    pub headers: HeaderMap,
}

/// Extracts the boundary from a content type. Accepts only characters that need no escaping in a
/// response.
pub fn parse_boundary(content_type: &str) -> Option<String> {
    let (kind, parameters) = content_type.split_once(';')?;
    if !kind.trim().eq_ignore_ascii_case("multipart/mixed") {
        return None;
    }

    let mut parameters = parameters.split(';').filter_map(|parameter| parameter.split_once('='));
    let (_, value) = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("boundary"))?;
    let value = value.trim().trim_matches('"');
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"'()+_,-./:=?".contains(&b);
    ((1..=70).contains(&value.len()) && value.bytes().all(is_plain)).then(|| value.to_owned())
}

/// A boundary line between two parts, or after the last part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delimiter {
    Next,
    Last,
}

/// A delimiter must be a whole line, because a blob's name may contain the same characters.
fn parse_delimiter(line: &str, boundary: &str) -> Option<Delimiter> {
    match line.strip_prefix("--")?.strip_prefix(boundary)?.trim_end() {
        "" => Some(Delimiter::Next),
        "--" => Some(Delimiter::Last),
        _ => None,
    }
}

pub fn parse(boundary: &str, body: &[u8]) -> Result<Vec<Subrequest>, Error> {
    let invalid = |reason: &str| Error::new(Code::InvalidInput).because(reason);
    let text =
        std::str::from_utf8(body).map_err(|_| invalid("The request body is not valid UTF-8."))?;
    let mut lines = text.lines();

    // Ignore the text before the first delimiter.
    let mut last_delimiter = lines.find_map(|line| parse_delimiter(line, boundary));
    let mut parts = Vec::new();
    while last_delimiter == Some(Delimiter::Next) {
        if parts.len() == PARTS_MAX {
            return Err(invalid("The batch has more than 256 parts."));
        }

        last_delimiter = None;
        let mut bytes = 0;
        let section = lines.by_ref().take_while(|line| {
            last_delimiter = parse_delimiter(line, boundary);
            bytes += line.len() + 1;
            last_delimiter.is_none() && bytes <= PART_BYTES_MAX
        });
        let section: Vec<&str> = section.collect();
        if bytes > PART_BYTES_MAX {
            return Err(invalid("A part of the batch request is longer than 128 KiB."));
        }

        parts.push(parse_part(&(section.join("\n") + "\n\n")).ok_or_else(|| {
            invalid(
                "A part of the batch request is not a valid HTTP request, or has more than 96 \
                 headers.",
            )
        })?);
    }

    match last_delimiter {
        None => Err(invalid("The closing boundary of the multipart body is missing.")),
        Some(_) if parts.is_empty() => Err(invalid("The batch has no parts.")),
        Some(_) => Ok(parts),
    }
}

/// Parses a part's own headers, and the request that follows them.
fn parse_part(text: &str) -> Option<Subrequest> {
    let mut slots = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let Status::Complete((length, own)) =
        httparse::parse_headers(text.as_bytes(), &mut slots).ok()?
    else {
        return None;
    };
    let content_id =
        header_map(own)?.get("content-id").and_then(|id| id.to_str().ok()).map(str::to_owned);

    let mut slots = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut slots);
    let is_complete = request.parse(&text.as_bytes()[length..]).ok()?.is_complete();
    let target = request.path.filter(|target| is_complete && target.starts_with('/'))?;

    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Some(Subrequest {
        content_id,
        method: request.method?.to_owned(),
        path: path.to_owned(),
        query: query.to_owned(),
        headers: header_map(request.headers)?,
    })
}

fn header_map(headers: &[httparse::Header]) -> Option<HeaderMap> {
    let convert = |header: &httparse::Header| {
        Some((HeaderName::try_from(header.name).ok()?, HeaderValue::from_bytes(header.value).ok()?))
    };
    headers.iter().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn boundaries() {
        assert_eq!(
            parse_boundary("multipart/mixed; boundary=batch_1-2"),
            Some("batch_1-2".to_owned())
        );
        assert_eq!(parse_boundary("Multipart/Mixed; x=y; Boundary=\"a b\""), None);
        assert_eq!(parse_boundary("multipart/mixed;boundary=\"ab\""), Some("ab".to_owned()));
        assert_eq!(parse_boundary("multipart/mixed; boundary = ab "), Some("ab".to_owned()));
        for bad in ["multipart/mixed", "text/plain; boundary=a", "multipart/mixed; boundary="] {
            assert_eq!(parse_boundary(bad), None, "{bad}");
        }
    }

    #[test]
    fn parts_are_read() {
        let body = "before\r\n--b\r\nContent-Type: application/http\r\nContent-ID: \
                    0\r\n\r\nDELETE /a/c/x%20y? HTTP/1.1\r\nx-ms-date: now\r\nContent-Length: \
                    0\r\n\r\n--b \nContent-ID: 1\n\nDELETE /a/c/z?sv=1 HTTP/1.1\n\n--b--\r\nbehind";
        let parts = parse("b", body.as_bytes()).unwrap();
        assert_eq!(parts.len(), 2);
        assert_eq!((parts[0].path.as_str(), parts[0].query.as_str()), ("/a/c/x%20y", ""));
        assert_eq!(parts[0].headers.get("x-ms-date").unwrap(), "now");
        assert_eq!((parts[1].content_id.as_deref(), parts[1].query.as_str()), (Some("1"), "sv=1"));
        let many = format!("{}--b--", "--b\n\nDELETE /a/c/z HTTP/1.1\n\n".repeat(PARTS_MAX + 1));
        for bad in
            ["", "--b--", "--b\n\nDELETE /a HTTP/1.1\n\n", "--b\n\nDELETE a HTTP/1.1\n--b--", &many]
        {
            assert_eq!(
                parse("b", bad.as_bytes()).unwrap_err().code,
                Code::InvalidInput,
                "{bad:.40}"
            );
        }
    }

    #[test]
    fn a_part_is_no_larger_than_another_request() {
        let part = |query: &str, headers: &str| {
            parse(
                "b",
                format!("--b\n\nDELETE /a/c/z?{query} HTTP/1.1\n{headers}\n--b--").as_bytes(),
            )
        };
        assert!(part("a", &"x: y\n".repeat(HEADERS_MAX)).is_ok());
        assert!(
            part("a", &"x: y\n".repeat(HEADERS_MAX + 1)).unwrap_err().detail.contains("96 headers")
        );
        assert!(part(&"a&".repeat(PART_BYTES_MAX), "").unwrap_err().detail.contains("128 KiB"));
    }

    proptest! {
        /// A blob's name may contain the multipart boundary.
        #[test]
        fn any_path_comes_back(
            boundary in "[a-c-]{1,3}",
            path in "/[a-c/-]{0,30}",
            value in "[a-c -]{0,9}",
        ) {
            let body = format!(
                "--{boundary}\r\n\r\n\
                 DELETE {path} HTTP/1.1\r\nx: {value}\r\n\r\n\
                 --{boundary}--\r\n"
            );
            let parts = parse(&boundary, body.as_bytes()).unwrap();
            prop_assert_eq!((parts.len(), parts[0].path.as_str()), (1, path.as_str()));
            prop_assert_eq!(parts[0].headers.get("x").unwrap().as_bytes(), value.trim().as_bytes());
        }

        #[test]
        fn nothing_makes_it_panic(parts in proptest::collection::vec(proptest::sample::select(vec![
            "--b", "--", "b", "\r\n", "\n", "DELETE /a HTTP/1.1", " ", ":", "x: y", "é", "\0", "/",
        ]), 0..30)) {
            let _ = parse("b", parts.concat().as_bytes());
        }
    }
}
