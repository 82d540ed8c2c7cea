//! Parses and writes XML bodies (`blob-wire.md` §9).

use super::error::{Code, Error};
use super::lease;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_core::state::blobs::AccessPolicy;
use lote_core::state::blobs::leases::StorageLease;
use lote_core::state::reply::RecordVersion;
use lote_types::model::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quick_xml::events::{BytesDecl, BytesEnd, BytesStart, BytesText, Event};
use quick_xml::{Reader, Writer};
use serde::de::DeserializeOwned;

use super::respond::{BlobInfo, DEFAULT_CONTENT_TYPE, DEFAULT_TIER, copy_progress};
use super::search::TaggedBlob;
use super::tier_and_tags::TierAndTags;

/// Maximum number of blocks in a blob.
pub const BLOCKS_MAX: usize = 50_000;

/// The characters that are percent-encoded in a name.
const NAME_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// Characters that a header can contain but XML cannot, even when escaped.
pub const FORBIDDEN_CHARACTERS: [char; 2] = ['\u{FFFE}', '\u{FFFF}'];

/// Writes elements into memory, which cannot fail.
pub struct XmlWriter {
    writer: Writer<Vec<u8>>,
}

impl XmlWriter {
    pub fn new() -> XmlWriter {
        let mut document = XmlWriter { writer: Writer::new(Vec::new()) };
        document.event(Event::Decl(BytesDecl::new("1.0", Some("utf-8"), None)));
        document
    }

    fn event(&mut self, event: Event) {
        // Writing to a vector cannot fail.
        let _ = self.writer.write_event(event);
    }

    pub fn open(&mut self, name: &str, attributes: &[(&str, &str)]) {
        let start = BytesStart::new(name).with_attributes(attributes.iter().copied());
        self.event(Event::Start(start));
    }

    pub fn close(&mut self, name: &str) {
        self.event(Event::End(BytesEnd::new(name)));
    }

    /// Writes an element with text. Characters that XML cannot hold are replaced, or no client
    /// could read the document.
    pub fn leaf(&mut self, name: &str, text: &str) {
        let is_forbidden = |c: char| {
            (c < ' ' && !matches!(c, '\t' | '\n' | '\r')) || FORBIDDEN_CHARACTERS.contains(&c)
        };
        let replaced = text.contains(is_forbidden).then(|| text.replace(is_forbidden, "\u{FFFD}"));

        self.open(name, &[]);
        self.event(Event::Text(BytesText::new(replaced.as_deref().unwrap_or(text))));
        self.close(name);
    }

    pub fn lease(&mut self, lease: Option<&StorageLease>) {
        let (status, state, duration) = lease::describe(lease);
        self.leaf("LeaseStatus", status);
        self.leaf("LeaseState", state);
        if let Some(duration) = duration {
            self.leaf("LeaseDuration", duration);
        }
    }

    /// Writes a name. If XML cannot hold the name, percent-encodes it and marks it as encoded.
    pub fn name(&mut self, element: &str, name: &str) {
        let is_forbidden = |c: char| {
            c < ' ' || matches!(c, '\u{7F}'..='\u{9F}') || FORBIDDEN_CHARACTERS.contains(&c)
        };
        if name.contains(is_forbidden) {
            self.open(element, &[("Encoded", "true")]);
            self.event(Event::Text(BytesText::new(
                &utf8_percent_encode(name, NAME_ENCODE_SET).to_string(),
            )));
            self.close(element);
        } else {
            self.leaf(element, name);
        }
    }

    pub fn metadata(&mut self, metadata: &[(String, String)]) {
        self.open("Metadata", &[]);
        for (name, value) in metadata {
            self.leaf(name, value);
        }
        self.close("Metadata");
    }

    pub fn tags(&mut self, tags: &[(String, String)]) {
        self.open("Tags", &[]);
        self.open("TagSet", &[]);

        for (key, value) in tags {
            self.open("Tag", &[]);
            self.leaf("Key", key);
            self.leaf("Value", value);
            self.close("Tag");
        }

        self.close("TagSet");
        self.close("Tags");
    }

    pub fn finish(self) -> Vec<u8> {
        self.writer.into_inner()
    }
}

pub fn error(code: &str, message: &str) -> Vec<u8> {
    let mut document = XmlWriter::new();
    document.open("Error", &[]);
    document.leaf("Code", code);
    document.leaf("Message", message);
    document.close("Error");
    document.finish()
}

pub fn policies(policies: &[AccessPolicy]) -> Vec<u8> {
    let mut document = XmlWriter::new();
    document.open("SignedIdentifiers", &[]);

    for policy in policies {
        document.open("SignedIdentifier", &[]);
        document.leaf("Id", &policy.id);
        document.open("AccessPolicy", &[]);
        if let Some(start) = policy.start {
            document.leaf("Start", &start.to_string());
        }
        if let Some(expiry) = policy.expiry {
            document.leaf("Expiry", &expiry.to_string());
        }
        if let Some(permissions) = &policy.permissions {
            document.leaf("Permission", permissions);
        }
        document.close("AccessPolicy");
        document.close("SignedIdentifier");
    }

    document.close("SignedIdentifiers");
    document.finish()
}

/// The XML body of Set Container ACL.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SignedIdentifiers {
    #[serde(default)]
    signed_identifier: Vec<SignedIdentifier>,
}

#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SignedIdentifier {
    #[serde(default)]
    id: String,
    access_policy: Option<GivenPolicy>,
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GivenPolicy {
    start: Option<String>,
    expiry: Option<String>,
    permission: Option<String>,
}

/// The body of Set Blob Tags.
#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GivenTags {
    tag_set: TagSet,
}

#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TagSet {
    #[serde(default)]
    tag: Vec<GivenTag>,
}

#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GivenTag {
    key: String,
    #[serde(default)]
    value: String,
}

/// Parses a small body. The parser skips a byte order mark.
pub fn parse_document<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    let invalid = |reason: String| Error::new(Code::InvalidXmlDocument).because(reason);
    let text = std::str::from_utf8(body).map_err(|error| invalid(error.to_string()))?;
    quick_xml::de::from_str(text).map_err(|error| invalid(error.to_string()))
}

pub fn parse_tags(body: &[u8]) -> Result<Vec<(String, String)>, Error> {
    let parsed: GivenTags = parse_document(body)?;
    Ok(parsed.tag_set.tag.into_iter().map(|tag| (tag.key, tag.value)).collect())
}

pub fn tags(tags: &[(String, String)]) -> Vec<u8> {
    let mut document = XmlWriter::new();
    document.tags(tags);
    document.finish()
}

/// The body of Get User Delegation Key.
#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyInfo {
    start: Option<String>,
    expiry: String,
}

/// Parses the key's start and expiry times.
pub fn parse_key_info(body: &[u8]) -> Result<(Option<Timestamp>, Timestamp), Error> {
    let invalid = |reason: String| Error::new(Code::InvalidXmlDocument).because(reason);
    let parsed: KeyInfo = parse_document(body)?;

    let time = |text: &str| {
        Timestamp::parse(text).ok_or_else(|| invalid(format!("`{text}` is not a valid time.")))
    };
    let start = parsed.start.filter(|text| !text.is_empty());
    Ok((start.map(|text| time(&text)).transpose()?, time(&parsed.expiry)?))
}

pub fn delegation_key(parts: &[String; 6], value: &str) -> Vec<u8> {
    const NAMES: [&str; 6] =
        ["SignedOid", "SignedTid", "SignedStart", "SignedExpiry", "SignedService", "SignedVersion"];
    let mut document = XmlWriter::new();
    document.open("UserDelegationKey", &[]);
    NAMES.iter().zip(parts).for_each(|(name, part)| document.leaf(name, part));
    document.leaf("Value", value);
    document.close("UserDelegationKey");
    document.finish()
}

/// The name of a document's first element.
fn root_element_name(text: &str) -> Option<String> {
    let mut reader = Reader::from_str(text);
    loop {
        match reader.read_event().ok()? {
            Event::Start(element) | Event::Empty(element) => {
                return Some(element.local_name().as_ref().to_owned());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

/// Reads the body of Set Container ACL.
pub fn parse_policies(body: &[u8]) -> Result<Vec<AccessPolicy>, Error> {
    let invalid = |reason: String| Error::new(Code::InvalidXmlDocument).because(reason);
    let text = std::str::from_utf8(body).map_err(|error| invalid(error.to_string()))?;
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }

    // Check the root element: any other document would parse as an empty list and remove all
    // policies.
    if root_element_name(text).is_none_or(|root| root != "SignedIdentifiers") {
        return Err(invalid(
            "The root element of the document must be SignedIdentifiers.".to_owned(),
        ));
    }
    let identifier: SignedIdentifiers =
        quick_xml::de::from_str(text).map_err(|error| invalid(error.to_string()))?;

    let time = |name: &str, text: Option<String>| match text.filter(|text| !text.is_empty()) {
        None => Ok(None),
        Some(text) => Timestamp::parse(&text).map(Some).ok_or_else(|| {
            invalid(format!("The element {name} contains `{text}`, which is not a valid time."))
        }),
    };

    let policy = |identifier: SignedIdentifier| {
        let policy = identifier.access_policy.unwrap_or_default();
        Ok(AccessPolicy {
            id: identifier.id,
            start: time("Start", policy.start)?,
            expiry: time("Expiry", policy.expiry)?,
            permissions: policy.permission.filter(|text| !text.is_empty()),
        })
    };

    identifier.signed_identifier.into_iter().map(policy).collect()
}

/// One container of a listing.
#[derive(Debug, Clone)]
pub struct ContainerEntry {
    pub name: String,
    pub version: RecordVersion,
    pub lease: Option<StorageLease>,
    pub metadata: Vec<(String, String)>,
}

/// The parameters of a list request, which the response echoes.
#[derive(Debug, Clone, Default)]
pub struct BlobListQuery {
    pub prefix: Option<String>,
    pub marker: Option<String>,
    pub delimiter: Option<String>,
    pub max_results: Option<usize>,
    pub with_metadata: bool,
    pub with_copy: bool,
    pub with_tags: bool,
}

impl BlobListQuery {
    fn echo(&self, document: &mut XmlWriter) {
        document.name("Prefix", self.prefix.as_deref().unwrap_or_default());
        document.leaf("Marker", self.marker.as_deref().unwrap_or_default());
        if let Some(max) = self.max_results {
            document.leaf("MaxResults", &max.to_string());
        }
        if let Some(delimiter) = &self.delimiter {
            document.name("Delimiter", delimiter);
        }
    }
}

pub fn containers(
    url: &str,
    query: &BlobListQuery,
    entries: &[ContainerEntry],
    next: &str,
) -> Vec<u8> {
    let mut document = XmlWriter::new();
    document.open("EnumerationResults", &[("ServiceEndpoint", url)]);
    query.echo(&mut document);

    document.open("Containers", &[]);
    for entry in entries {
        document.open("Container", &[]);
        document.leaf("Name", &entry.name);

        document.open("Properties", &[]);
        document.leaf("Last-Modified", &entry.version.modified.to_http_date());
        document.leaf("Etag", &format!("\"{}\"", entry.version.etag_text()));
        document.lease(entry.lease.as_ref());
        document.leaf("HasImmutabilityPolicy", "false");
        document.leaf("HasLegalHold", "false");
        document.leaf("ImmutableStorageWithVersioningEnabled", "false");
        document.close("Properties");

        if query.with_metadata {
            document.metadata(&entry.metadata);
        }
        document.close("Container");
    }

    document.close("Containers");
    document.leaf("NextMarker", next);
    document.close("EnumerationResults");
    document.finish()
}

/// One entry of a blob listing: a blob with its properties, or a prefix (`None`).
pub type BlobListingEntry = (String, Option<BlobInfo>);

pub fn blobs(
    url: &str,
    container: &str,
    query: &BlobListQuery,
    entries: &[BlobListingEntry],
    next: &str,
) -> Vec<u8> {
    let mut document = XmlWriter::new();
    document.open("EnumerationResults", &[("ServiceEndpoint", url), ("ContainerName", container)]);
    query.echo(&mut document);

    document.open("Blobs", &[]);
    for (name, info) in entries {
        match info {
            Some(info) => write_blob(&mut document, name, info, query),
            None => {
                document.open("BlobPrefix", &[]);
                document.name("Name", name);
                document.close("BlobPrefix");
            }
        }
    }

    document.close("Blobs");
    document.leaf("NextMarker", next);
    document.close("EnumerationResults");
    document.finish()
}

fn write_blob(document: &mut XmlWriter, name: &str, info: &BlobInfo, query: &BlobListQuery) {
    document.open("Blob", &[]);
    document.name("Name", name);

    document.open("Properties", &[]);
    document.leaf("Creation-Time", &info.created.to_http_date());
    document.leaf("Last-Modified", &info.version.modified.to_http_date());
    document.leaf("Etag", &info.version.etag_text());
    document.leaf("Content-Length", &info.length.to_string());

    let headers = &info.headers;
    document.leaf("Content-Type", headers.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE));
    document.leaf("Content-Encoding", headers.content_encoding.as_deref().unwrap_or_default());
    document.leaf("Content-Language", headers.content_language.as_deref().unwrap_or_default());
    let md5 = headers.content_md5.map(|md5| STANDARD.encode(md5));
    document.leaf("Content-MD5", md5.as_deref().unwrap_or_default());
    document.leaf("Cache-Control", headers.cache_control.as_deref().unwrap_or_default());
    document
        .leaf("Content-Disposition", headers.content_disposition.as_deref().unwrap_or_default());

    document.leaf("BlobType", info.blob_type());
    let TierAndTags { tier, tier_changed, tags } = &info.labels;
    document.leaf("AccessTier", tier.as_deref().unwrap_or(DEFAULT_TIER));
    if tier.is_none() {
        document.leaf("AccessTierInferred", "true");
    }
    if let Some(changed) = tier_changed {
        document.leaf("AccessTierChangeTime", &changed.to_http_date());
    }
    if !tags.is_empty() {
        document.leaf("TagCount", &tags.len().to_string());
    }

    document.lease(info.lease.as_ref());
    document.leaf("ServerEncrypted", "true");
    if let Some(copied) = info.copied.as_ref().filter(|_| query.with_copy) {
        document.leaf("CopyId", &copied.id);
        document.leaf("CopyStatus", "success");
        document.leaf("CopySource", &copied.source);
        document.leaf("CopyProgress", &copy_progress(copied));
        document.leaf("CopyCompletionTime", &copied.completed.to_http_date());
    }

    document.close("Properties");
    if query.with_metadata {
        document.metadata(&info.metadata);
    }
    if query.with_tags && !tags.is_empty() {
        document.tags(tags);
    }
    document.close("Blob");
}

/// Writes the results of a tag search, and echoes its expression.
pub fn found(url: &str, expression: &str, blobs: &[TaggedBlob], next: &str) -> Vec<u8> {
    let mut document = XmlWriter::new();
    document.open("EnumerationResults", &[("ServiceEndpoint", url)]);
    document.leaf("Where", expression);

    document.open("Blobs", &[]);
    for blob in blobs {
        document.open("Blob", &[]);
        document.name("Name", &blob.name);
        document.leaf("ContainerName", &blob.container);
        document.tags(&blob.tags);
        document.close("Blob");
    }

    document.close("Blobs");
    document.leaf("NextMarker", next);
    document.close("EnumerationResults");
    document.finish()
}

pub fn block_list(
    committed: Option<&[(String, u64)]>,
    uncommitted: Option<&[(String, u64)]>,
) -> Vec<u8> {
    let mut document = XmlWriter::new();
    document.open("BlockList", &[]);

    for (element, blocks) in [("CommittedBlocks", committed), ("UncommittedBlocks", uncommitted)] {
        let Some(blocks) = blocks else { continue };
        document.open(element, &[]);
        for (id, size) in blocks {
            document.open("Block", &[]);
            document.leaf("Name", id);
            document.leaf("Size", &size.to_string());
            document.close("Block");
        }
        document.close(element);
    }

    document.close("BlockList");
    document.finish()
}

/// Where a block of a commit is looked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockSource {
    Committed,
    Uncommitted,
    /// Looks among the uncommitted blocks first.
    Latest,
}

/// Reads the body of Put Block List.
pub fn parse_block_list(body: &[u8]) -> Result<Vec<(BlockSource, String)>, Error> {
    let invalid = |reason: &str| Error::new(Code::InvalidXmlDocument).because(reason);
    let mut reader = Reader::from_reader(body);
    reader.config_mut().trim_text(true);

    let mut blocks = Vec::new();
    let mut depth = 0;
    let mut has_root = false;
    let mut source = None;
    let mut id = String::new();

    loop {
        match reader.read_event().map_err(|error| invalid(&error.to_string()))? {
            Event::Start(start) => {
                depth += 1;
                source = match (depth, start.name().as_ref()) {
                    (1, "BlockList") if !has_root => {
                        has_root = true;
                        None
                    }
                    (2, "Committed") => Some(BlockSource::Committed),
                    (2, "Uncommitted") => Some(BlockSource::Uncommitted),
                    (2, "Latest") => Some(BlockSource::Latest),
                    _ => {
                        return Err(invalid(
                            "The document must be one BlockList element that contains only Latest, \
                             Committed and Uncommitted elements.",
                        ));
                    }
                };
                id.clear();
            }
            Event::Text(_) if depth == 1 => {
                return Err(invalid(
                    "Each block id must be inside a Latest, Committed or Uncommitted element.",
                ));
            }
            Event::Text(text) => id.push_str(&text),
            Event::GeneralRef(_) => {
                return Err(invalid(
                    "A block id must be plain base64 text, without XML entity or character \
                     references.",
                ));
            }
            Event::End(_) => {
                depth -= 1;
                if let Some(source) = source.take() {
                    if blocks.len() == BLOCKS_MAX {
                        return Err(Code::BlockListTooLong.into());
                    }
                    blocks.push((source, std::mem::take(&mut id)));
                }
            }
            Event::Empty(element)
                if depth == 0 && !has_root && element.name().as_ref() == "BlockList" =>
            {
                has_root = true
            }
            Event::Empty(_) | Event::CData(_) => return Err(invalid("A block id is missing.")),
            Event::Eof => break,
            Event::Decl(_) | Event::Comment(_) | Event::PI(_) | Event::DocType(_) => {}
        }
    }

    match depth {
        0 if has_root => Ok(blocks),
        _ => Err(invalid("The XML document is incomplete.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_answer_has_no_character_that_xml_forbids() {
        let written = String::from_utf8(error("Code", "a\u{1}b\nc")).unwrap();
        assert!(written.contains("a\u{FFFD}b\nc"), "{written}");
    }

    #[test]
    fn block_lists_are_read() {
        let body = b"<?xml version='1.0' encoding='utf-8'?>\n<BlockList>\n <Latest>QUE=</Latest>\
            <Committed>QUI=</Committed>\n<Uncommitted>QUM+</Uncommitted></BlockList>";
        let expected = [
            (BlockSource::Latest, "QUE=".to_owned()),
            (BlockSource::Committed, "QUI=".to_owned()),
            (BlockSource::Uncommitted, "QUM+".to_owned()),
        ];
        assert_eq!(parse_block_list(body).unwrap(), expected);
        assert_eq!(parse_block_list(b"<BlockList/>").unwrap(), []);
        assert_eq!(parse_tags(b"\xEF\xBB\xBF<Tags><TagSet/></Tags>").unwrap(), []);
        assert_eq!(parse_block_list(b"\xEF\xBB\xBF<BlockList></BlockList>").unwrap(), []);
        for invalid in [
            "",
            "<BlockList/><BlockList/>",
            "<BlockList>",
            "<Other/>x<",
            "<BlockList><Old>x</Old></BlockList>",
            "<BlockList><Latest/></BlockList>",
            "<BlockList>QUE=</BlockList>",
        ] {
            assert_eq!(
                parse_block_list(invalid.as_bytes()).unwrap_err().code,
                Code::InvalidXmlDocument,
                "{invalid}"
            );
        }
        let many =
            format!("<BlockList>{}</BlockList>", "<Latest>AA==</Latest>".repeat(BLOCKS_MAX + 1));
        assert_eq!(parse_block_list(many.as_bytes()).unwrap_err().code, Code::BlockListTooLong);
    }

    #[test]
    fn names_that_xml_cannot_hold_are_encoded() {
        let mut document = XmlWriter::new();
        document.name("Name", "a<b>&\"c\" +%41 ä");
        document.name("Name", "a\u{1}b/c%\n");
        let text = String::from_utf8(document.finish()).unwrap();
        let text = text.strip_prefix("<?xml version=\"1.0\" encoding=\"utf-8\"?>").unwrap();
        assert_eq!(
            text,
            "<Name>a&lt;b&gt;&amp;&quot;c&quot; +%41 ä</Name><Name \
             Encoded=\"true\">a%01b/c%25%0A</Name>"
        );
    }

    proptest! {
        #[test]
        fn policies_come_back(
            id in "[!-~é]([ -~é]{0,20}[!-~é])?",
            start in 0..9_999_999_999_999_u64,
            letters in "[racwdl]{0,6}",
        ) {
            let permissions = Some(letters).filter(|letters| !letters.is_empty());
            let policy =
                AccessPolicy { id, start: Some(Timestamp(start)), expiry: None, permissions };
            prop_assert_eq!(
                parse_policies(&policies(std::slice::from_ref(&policy))).unwrap(),
                [policy]
            );
        }

        #[test]
        fn nothing_makes_it_panic(parts in proptest::collection::vec(proptest::sample::select(vec![
            "<BlockList>", "</BlockList>", "<Latest>", "</Latest>",
            "<SignedIdentifiers>", "</SignedIdentifiers>",
            "<SignedIdentifier>", "</SignedIdentifier>",
            "<Id>", "</Id>", "<AccessPolicy>", "<Start>",
            "a", "&amp;", "&#0;", "<![CDATA[x]]>", "<Latest/>", "é", "<",
        ]), 0..30)) {
            let body = parts.concat();
            let _ = (
                parse_block_list(body.as_bytes()),
                parse_policies(body.as_bytes()),
                parse_key_info(body.as_bytes()),
            );
        }
    }
}
