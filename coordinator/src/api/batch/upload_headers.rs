//! What becomes of each of an output file's `uploadHeaders` (`files-and-storage.md` §5). Pure.

use lote_types::model::OutputFile;
use lote_types::protocol::content_transfer::TAGS_HEADER;

const METADATA_PREFIX: &str = "x-ms-meta-";
const APPLIED: [&str; 13] = [
    "x-ms-blob-content-type",
    "x-ms-blob-content-encoding",
    "x-ms-blob-content-language",
    "x-ms-blob-content-disposition",
    "x-ms-blob-content-md5",
    "x-ms-blob-cache-control",
    "content-type",
    "content-encoding",
    "content-language",
    "cache-control",
    "x-ms-access-tier",
    "x-ms-encryption-scope",
    TAGS_HEADER,
];
/// The headers with which Blob Storage guards, checks or protects an upload, or takes its content
/// from elsewhere. Ignoring one would change the upload's meaning.
const REFUSED_PREFIXES: [&str; 11] = [
    "if-",
    "x-ms-if-",
    "x-ms-blob-if-",
    "x-ms-lease-",
    "content-md5",
    "x-ms-content-crc64",
    "x-ms-encryption-",
    "x-ms-expiry-",
    "x-ms-immutability-policy-",
    "x-ms-legal-hold",
    "x-ms-copy-source",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeaderUse {
    Applied,
    /// The header says nothing about the blob. It is stored with the task, but never sent.
    Ignored,
    Refused,
}

impl HeaderUse {
    pub(crate) fn of(name: &str, value: &str) -> HeaderUse {
        let name = name.to_ascii_lowercase();
        match name.as_str() {
            METADATA_PREFIX => HeaderUse::Refused,
            "x-ms-blob-type" if !value.eq_ignore_ascii_case("BlockBlob") => HeaderUse::Refused,
            name if name.starts_with(METADATA_PREFIX) || APPLIED.contains(&name) => {
                HeaderUse::Applied
            }
            name if REFUSED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => {
                HeaderUse::Refused
            }
            _ => HeaderUse::Ignored,
        }
    }
}

/// Keeps the ignored headers from a worker, which sends all that it gets. One such as `Host` or
/// `Content-Length` would change its request.
pub(crate) fn remove_ignored(files: &mut [OutputFile]) {
    for file in files {
        let headers = &mut file.destination.headers;
        headers.retain(|(name, value)| HeaderUse::of(name, value) != HeaderUse::Ignored);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_header_that_says_nothing_about_the_blob_is_ignored() {
        for (name, value, expected) in [
            ("Content-Type", "text/plain", HeaderUse::Applied),
            ("X-MS-Tags", "a=b", HeaderUse::Applied),
            ("x-ms-meta-run", "7", HeaderUse::Applied),
            ("x-ms-encryption-scope", "team", HeaderUse::Applied),
            ("Metadata", "true", HeaderUse::Ignored),
            ("Host", "other", HeaderUse::Ignored),
            ("x-ms-client-request-id", "1", HeaderUse::Ignored),
            ("x-ms-blob-type", "BlockBlob", HeaderUse::Ignored),
            ("x-ms-blob-type", "AppendBlob", HeaderUse::Refused),
            ("If-None-Match", "*", HeaderUse::Refused),
            ("x-ms-encryption-key", "k", HeaderUse::Refused),
            ("x-ms-meta-", "", HeaderUse::Refused),
        ] {
            assert_eq!(HeaderUse::of(name, value), expected, "{name}: {value}");
        }
    }
}
