//! Batches of blob requests: a parsed batch can be written out and parses again to the same parts.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_coordinator::api::blob::multipart::{Subrequest, parse, parse_boundary};
use lote_fuzz::bounded;

// The input is one line with the content type, followed by the body.
fuzz_target!(|data: &str| {
    let Some((content_type, body)) = data.split_once('\n') else { return };
    let Some(boundary) = parse_boundary(content_type) else { return };
    let Ok(parts) = bounded(data.len(), || parse(&boundary, body.as_bytes())) else { return };
    assert!((1..=256).contains(&parts.len()));
    // Header names are written in lower case, so none of them can collide with this boundary.
    let boundary = "Written";
    let mut written = String::new();
    for part in &parts {
        written += &format!("--{boundary}\r\n");
        if let Some(id) = &part.content_id {
            written += &format!("Content-ID: {id}\r\n");
        }
        written += &format!("\r\n{} {}?{} HTTP/1.1\r\n", part.method, part.path, part.query);
        headers(part).iter().for_each(|(name, value)| written += &format!("{name}: {value}\r\n"));
        written += "\r\n";
    }
    written += &format!("--{boundary}--");
    let again = parse(boundary, written.as_bytes()).expect("what was written can be read");
    let plain = |parts: &[Subrequest]| -> Vec<_> {
        let plain = |part: &Subrequest| {
            let Subrequest { content_id, method, path, query, .. } = part;
            (content_id.clone(), method.clone(), path.clone(), query.clone(), headers(part))
        };
        parts.iter().map(plain).collect()
    };
    assert_eq!(plain(&again), plain(&parts));
});

fn headers(part: &Subrequest) -> Vec<(String, String)> {
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).expect("the body was text");
    let mut headers: Vec<_> = part
        .headers
        .iter()
        .map(|(name, value)| (name.to_string(), text(value.as_bytes())))
        .collect();
    // The sort is stable, because the order of headers with the same name matters.
    headers.sort_by(|(a, _), (b, _)| a.cmp(b));
    headers
}
