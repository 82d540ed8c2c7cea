//! Parses Blob Storage listings for clients: a page of containers, or of a container's blobs.

use lote_types::model::files::result_stamp::{MODE_METADATA, STAMP_METADATA};
use percent_encoding::percent_decode_str;
use quick_xml::Reader;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::Event;
use std::mem::take;

/// The maximum nesting depth of XML elements; a valid listing has five levels.
const DEPTH_MAX: usize = 16;

/// A listed blob or container. For a container only the name is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListingEntry {
    pub name: String,
    pub length: u64,
    /// The blob's MD5 hash in Base64; empty if unknown.
    pub md5: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListingPage {
    pub entries: Vec<ListingEntry>,
    /// Where the next page begins.
    pub next: Option<String>,
}

/// What a listing says about a blob besides its content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlobDetails {
    pub etag: String,
    /// The time of the last change, as an HTTP date.
    pub modified: String,
    /// Whether a stored job has made the blob. A copy has the stamp too, but is no result. Only a
    /// listing that includes metadata and copies shows this.
    pub is_result: bool,
    /// The permission bits of a task's result, if they are unusual, and the listing has metadata.
    pub mode: Option<u32>,
}

#[derive(Debug, Default)]
pub struct DetailedPage {
    pub entries: Vec<(ListingEntry, BlobDetails)>,
    /// Where the next page begins.
    pub next: Option<String>,
}

/// Why a response is not a valid listing.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Xml(#[from] quick_xml::Error),
    #[error("{0}")]
    Content(String),
}

fn invalid_listing(reason: impl Into<String>) -> Error {
    Error::Content(reason.into())
}

/// Reads the answer of List Blobs or List Containers.
pub fn read(xml: &str) -> Result<ListingPage, Error> {
    let DetailedPage { entries, next } = read_with_details(xml)?;
    Ok(ListingPage { entries: entries.into_iter().map(|(entry, _)| entry).collect(), next })
}

/// Like [`read`], with the details of each blob.
pub fn read_with_details(xml: &str) -> Result<DetailedPage, Error> {
    let mut reader = Reader::from_str(xml);
    let mut page = DetailedPage::default();
    let mut path: Vec<String> = Vec::new();
    let mut text = String::new();
    let mut is_encoded = false;
    let mut is_copy = false;
    let mut entry = ListingEntry::default();
    let mut details = BlobDetails::default();

    loop {
        match reader.read_event()? {
            Event::Eof => break,
            Event::Start(start) => {
                if path.len() == DEPTH_MAX {
                    return Err(invalid_listing(
                        "the XML elements of the blob listing are nested too deeply",
                    ));
                }

                text.clear();
                let mut attributes = start.attributes().flatten();
                is_encoded = attributes.any(|a| a.key.as_ref() == "Encoded" && a.value == "true");
                path.push(start.name().as_ref().to_owned());
            }
            Event::Text(part) => text.push_str(&part),
            Event::CData(part) => text.push_str(&part),
            Event::GeneralRef(reference) => match reference.resolve_char_ref()? {
                Some(character) => text.push(character),
                None => {
                    let entity = resolve_predefined_entity(&reference);
                    text.push_str(entity.ok_or_else(|| {
                        invalid_listing(format!("`&{};` is not a known XML entity", &*reference))
                    })?);
                }
            },
            Event::End(_) => {
                let elements: Vec<&str> = path.iter().skip(1).map(String::as_str).collect();
                match elements.as_slice() {
                    ["Blobs" | "Containers", _, "Name"] => {
                        entry.name = decode_name(&text, is_encoded)?
                    }
                    ["Blobs", "Blob", "Properties", "Content-Length"] => {
                        let length = text.trim().parse();
                        entry.length = length.map_err(|_| {
                            invalid_listing(format!("`{text}` is not a valid length"))
                        })?;
                    }
                    ["Blobs", "Blob", "Properties", "Content-MD5"] => {
                        text.trim().clone_into(&mut entry.md5)
                    }
                    ["Blobs", "Blob", "Properties", "Etag"] => details.etag.clone_from(&text),
                    ["Blobs", "Blob", "Properties", "Last-Modified"] => {
                        details.modified.clone_from(&text)
                    }
                    ["Blobs", "Blob", "Metadata", STAMP_METADATA] => details.is_result = true,
                    ["Blobs", "Blob", "Metadata", MODE_METADATA] => {
                        details.mode = u32::from_str_radix(text.trim(), 8).ok()
                    }
                    ["Blobs", "Blob", "Properties", "CopyId"] => is_copy = true,
                    ["Blobs", "Blob"] | ["Containers", "Container"] => {
                        if entry.name.is_empty() {
                            return Err(invalid_listing(
                                "an entry of the blob listing has no name",
                            ));
                        }
                        details.is_result &= !take(&mut is_copy);
                        page.entries.push((take(&mut entry), take(&mut details)));
                    }
                    // Skip a common name prefix, which appears in listings that were requested with
                    // a delimiter.
                    ["Blobs", _] => entry = ListingEntry::default(),
                    ["NextMarker"] => {
                        page.next = Some(text.trim().to_owned()).filter(|next| !next.is_empty());
                    }
                    _ => {}
                }

                path.pop();
            }
            _ => {}
        }
    }

    if path.is_empty() { Ok(page) } else { Err(invalid_listing("the blob listing is truncated")) }
}

/// Decodes a blob's name. Names that XML cannot represent are percent-encoded.
fn decode_name(text: &str, is_encoded: bool) -> Result<String, Error> {
    if !is_encoded {
        return Ok(text.to_owned());
    }

    let name = percent_decode_str(text).decode_utf8();
    Ok(name.map_err(|_| invalid_listing(format!("the name `{text}` is not UTF-8")))?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn blob(name: &str, length: u64, md5: &str) -> ListingEntry {
        ListingEntry { name: name.to_owned(), length, md5: md5.to_owned() }
    }

    #[test]
    fn blobs_are_read_with_their_encodings() {
        let xml = r#"<?xml version="1.0" encoding="utf-8"?><EnumerationResults ServiceEndpoint="x" ContainerName="c">
            <MaxResults>2</MaxResults><Blobs>
            <Blob><Name>a/b &amp; c&#xe4;.txt</Name><Properties><Content-Length>12</Content-Length><Content-MD5>QQ==</Content-MD5></Properties></Blob>
            <BlobPrefix><Name>d/</Name></BlobPrefix>
            <Blob><Name Encoded="true">x%EF%BF%BEy</Name><Properties><Content-Length>0</Content-Length><Content-MD5 /></Properties></Blob>
            </Blobs><NextMarker>2!8</NextMarker></EnumerationResults>"#;
        let page = read(xml).unwrap();
        assert_eq!(
            page.entries,
            [blob("a/b & c\u{e4}.txt", 12, "QQ=="), blob("x\u{fffe}y", 0, "")]
        );
        assert_eq!(page.next.as_deref(), Some("2!8"));
    }

    #[test]
    fn containers_are_read() {
        let xml = "\u{feff}<EnumerationResults><Containers>\
                   <Container><Name>one</Name><Properties><Etag>1</Etag></Properties></Container>\
                   <Container><Name>two</Name></Container>\
                   </Containers><NextMarker /></EnumerationResults>";
        let expected =
            ListingPage { entries: vec![blob("one", 0, ""), blob("two", 0, "")], next: None };
        assert_eq!(read(xml).unwrap(), expected);
        assert_eq!(
            read("<EnumerationResults><Blobs/></EnumerationResults>").unwrap(),
            ListingPage::default()
        );
    }

    #[test]
    fn what_is_no_list_is_refused() {
        let deep = "<a>".repeat(1_000);
        for bad in [
            "<a><Blobs>",
            "<a><b></a>",
            "\u{1}\u{fffd}<",
            "<a>&what;</a>",
            "<a><Blobs><Blob></Blob></Blobs></a>",
            &deep,
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_name_comes_back(name in "[^\\p{Cc}]{1,30}") {
            let text = quick_xml::escape::escape(&name);
            let page =
                read(&format!("<R><Blobs><Blob><Name>{text}</Name></Blob></Blobs></R>")).unwrap();
            prop_assert_eq!(&page.entries, &[blob(&name, 0, "")]);
        }

        #[test]
        fn nothing_makes_it_panic(parts in proptest::collection::vec(proptest::sample::select(vec![
            "<R>", "</R>", "<Blobs>", "</Blobs>", "<Blob>", "</Blob>",
            "<Name>", "<Name Encoded=\"true\">", "</Name>", "<Name/>",
            "a", "%41%ff", "&amp;", "&#65;", "&#0;", "&x;", "<![CDATA[x]]>",
            "<Properties>", "</Properties>", "<Content-Length>", "1", "</Content-Length>",
            "<!-- -->", "<", "é",
        ]), 0..30)) {
            let _ = read(&parts.concat());
        }
    }
}
