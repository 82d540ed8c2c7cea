//! Converts between file names and the text that names them in requests.
//!
//! Linux takes almost any bytes for a name; blobs, lists and URLs take UTF-8 alone. So invalid
//! bytes are percent-encoded: `größe` in Latin-1 becomes `gr%F6%DFe`.

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

/// Converts a name to UTF-8, percent-encoding invalid bytes.
pub fn as_text(name: &OsStr) -> Cow<'_, str> {
    if let Some(text) = name.to_str() {
        return text.into();
    }

    let mut text = String::new();
    for chunk in name.as_bytes().utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    text.into()
}

/// Reverses [`as_text`]; `None` if the text is not the encoding of a different name.
pub fn from_text(text: &str) -> Option<OsString> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let byte = after.get(..2).filter(|_| *first == b'%').and_then(|digits| {
            let digits = std::str::from_utf8(digits).ok().filter(|digits| !digits.contains('+'))?;
            u8::from_str_radix(digits, 16).ok().filter(|byte| !byte.is_ascii())
        });
        bytes.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &after[2..] } else { after };
    }

    (bytes.len() < text.len()).then(|| OsString::from_vec(bytes))
}

/// Turns a requested path or a blob's name into a safe relative path. Drops empty components and
/// `.`, and leaves `\` alone. `None` if the path could leave its directory: if it is absolute or
/// contains `..`.
pub fn safe_relative_path(path: &str) -> Option<PathBuf> {
    if path.contains('\0') {
        return None;
    }

    let mut clean = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(clean)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_no_text_go_there_and_back() {
        for (bytes, text) in [
            (&b"plain 100%.txt"[..], "plain 100%.txt"),
            (b"gr\xf6\xdfe.csv", "gr%F6%DFe.csv"),
            ("größe".as_bytes(), "größe"),
            (b"\xe2\x82", "%E2%82"),
        ] {
            let name = OsStr::from_bytes(bytes);
            assert_eq!(as_text(name), text);
            let other = from_text(text);
            assert_eq!(other.as_deref().unwrap_or(OsStr::new(text)), name);
        }
        assert_eq!((from_text("a%20b%+f"), from_text("%F"), from_text("%")), (None, None, None));
    }
}
