//! Hides the passwords and signatures of URLs in the logs that a read-only visitor reads.
//!
//! Each hidden byte becomes a `*`. A log thus keeps its length, and a page can follow it by offset.

use crate::PageRequest;
use crate::file_storage::results::FileStream;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use lote_types::protocol::files::AttemptRecord;

/// The longest URL that is recognised. A reader starts this much earlier than it was asked to,
/// because its offset may lie within a URL.
pub const URL_BYTES_MAX: u64 = 16 * 1024;
const SCHEME_END: &[u8] = b"://";

/// Whether the file at `path` must be masked for this visitor.
pub fn applies(request: &PageRequest, path: &str) -> bool {
    !request.may_add() && is_log(path)
}

/// Whether a path from the directory of a task or a node leads to a log. Files of the same name in
/// a working directory are results.
fn is_log(path: &str) -> bool {
    let parts = path.split(['/', '\\']).filter(|part| !part.is_empty() && *part != ".");
    match Vec::from_iter(parts)[..] {
        [name] | ["startup", name] | ["workitems", _, _, _, name] => {
            AttemptRecord::from_log_name(name).is_some()
        }
        _ => false,
    }
}

fn ends_url(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || b"'\"`<>\\".contains(byte)
}

pub fn mask(log: &mut [u8]) {
    for word in log.split_mut(ends_url) {
        let mut rest = word;
        while let Some(at) = rest.windows(SCHEME_END.len()).position(|bytes| bytes == SCHEME_END) {
            rest = &mut rest[at + SCHEME_END.len()..];
            let host_end = rest.iter().position(|byte| b"/?#".contains(byte));
            let host = &rest[..host_end.unwrap_or(rest.len())];
            if let Some(user_end) = host.iter().rposition(|byte| *byte == b'@') {
                rest[..user_end].fill(b'*');
            }

            // Stop at the next URL, so that no byte is searched twice.
            let next = rest.windows(SCHEME_END.len()).position(|bytes| bytes == SCHEME_END);
            let url = &rest[..next.unwrap_or(rest.len())];
            if let Some(query) = url.iter().position(|byte| *byte == b'?') {
                rest[query + 1..].fill(b'*');
            }
        }
    }
}

/// Masks a stream, and leaves out its first `skipped_bytes`.
pub fn mask_stream(log: FileStream, skipped_bytes: usize) -> FileStream {
    let mut masker = StreamMasker { pending: Vec::new(), skipped_bytes };
    let pieces = log.map_ok(Some).chain(stream::once(async { Ok(None) }));
    let masked = pieces.map_ok(move |piece| masker.take(piece));

    // An empty piece would end an HTTP body.
    masked.try_filter(|piece| std::future::ready(!piece.is_empty())).boxed()
}

struct StreamMasker {
    /// The last word, which the next piece may continue.
    pending: Vec<u8>,
    skipped_bytes: usize,
}

impl StreamMasker {
    /// Adds a piece, or `None` at the end. Returns the bytes that are ready.
    fn take(&mut self, piece: Option<Bytes>) -> Bytes {
        self.pending.extend_from_slice(piece.as_deref().unwrap_or_default());
        let last_word = self.pending.iter().rposition(ends_url).map_or(0, |end| end + 1);
        let may_continue =
            piece.is_some() && (self.pending.len() - last_word) as u64 <= URL_BYTES_MAX;

        let rest = if may_continue { self.pending.split_off(last_word) } else { Vec::new() };
        let mut ready = std::mem::replace(&mut self.pending, rest);
        mask(&mut ready);

        let skipped = self.skipped_bytes.min(ready.len());
        self.skipped_bytes -= skipped;
        Bytes::from(ready).slice(skipped..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "get 'http://u:p@ss@h/a@b?sig=x' why?\nftp://h/f,s3://k@h/g?t";
    const MASKED: &str = "get 'http://******@h/a@b?*****' why?\nftp://h/f,s3://*@h/g?*";

    #[test]
    fn a_result_with_the_name_of_a_log_is_no_log() {
        let of_node = ["startup/stderr.txt", "workitems/wd/job-1/wd/stdout.txt"];
        for path in ["stdout.txt", "./stderr.txt/", "\\stdout.txt"].into_iter().chain(of_node) {
            assert!(is_log(path), "{path}");
        }
        for path in ["wd/stdout.txt", "wd/run-stdout.txt", "workitems/j/job-1/t/wd/stdout.txt"] {
            assert!(!is_log(path), "{path}");
        }
    }

    #[test]
    fn secrets_are_hidden_wherever_a_log_is_cut() {
        for cut in 0..LOG.len() {
            let pieces = [&LOG[..cut], &LOG[cut..]].map(|piece| Ok(Bytes::from(piece)));
            let masked = mask_stream(stream::iter(pieces).boxed(), cut).try_collect::<Vec<_>>();
            let masked = futures::executor::block_on(masked).unwrap().concat();
            assert_eq!(String::from_utf8(masked).unwrap(), MASKED[cut..], "{cut}");
        }
    }
}
