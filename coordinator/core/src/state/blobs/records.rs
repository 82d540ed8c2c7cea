//! Records in memory and their rows in the store. A row has the same data as its record, plus the
//! names by which the record is looked up.

use super::super::reply::RecordVersion;
use super::blob_map::BlobMap;
use super::leases::StorageLease;
use lote_types::content::Manifest;
use lote_types::model::Timestamp;
use lote_types::protocol::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Version of the encoding of rows.
const VERSION: u8 = 1;
/// Maximum size in bytes of a row that is decoded.
const SIZE_MAX: u64 = 256 * 1024;

/// `x-ms-meta-…` names without the prefix, and values.
pub type Metadata = Vec<(String, String)>;

/// Headers that are stored with a blob and given back with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headers {
    /// The MIME type; `None` means `application/octet-stream`.
    pub content_type: Option<String>,
    pub content_encoding: Option<String>,
    pub content_language: Option<String>,
    pub content_disposition: Option<String>,
    pub cache_control: Option<String>,
    pub content_md5: Option<[u8; 16]>,
}

/// A stored access policy: the permissions and expiry of the shared access signatures that refer to
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessPolicy {
    pub id: String,
    pub start: Option<Timestamp>,
    pub expiry: Option<Timestamp>,
    pub permissions: Option<String>,
}

/// An optional property of a blob that its main row lacks. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobExtra {
    /// The blob is an append blob with this many blocks.
    Append {
        blocks: u32,
    },
    /// The blob was created by a copy.
    Copied(CompletedCopy),
    Lease(StorageLease),
}

/// The details of a completed copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedCopy {
    pub id: String,
    /// The URL of the copy's source, without the query string.
    pub source: String,
    pub completed: Timestamp,
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobContainer {
    pub name: Box<str>,
    pub created: Timestamp,
    pub version: RecordVersion,
    pub metadata: Metadata,
    pub policies: Vec<AccessPolicy>,
    pub lease: Option<StorageLease>,
    pub(super) blobs: BlobMap,
    /// Maps each blob name to the key of its set of staged blocks.
    pub(super) staged: BTreeMap<Box<str>, u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobRecord {
    pub(super) key: u64,
    pub created: Timestamp,
    pub version: RecordVersion,
    pub content: Manifest,
    /// The file that lists the ids and lengths of the committed blocks; `None` if the blob was not
    /// built from blocks.
    pub blocks: Option<Box<Manifest>>,
    pub metadata: Box<[(String, String)]>,
    pub(super) content_md5: Option<[u8; 16]>,
    /// All headers except the MD5. They are kept apart because most blobs have only the MD5.
    pub(super) other_headers: Option<Box<Headers>>,
    pub(super) extras: Box<[BlobExtra]>,
}

impl BlobRecord {
    /// A number that orders the blobs of an account by their creation.
    pub fn serial(&self) -> u64 {
        self.key
    }

    pub fn headers(&self) -> Headers {
        let mut headers = self.other_headers.as_deref().cloned().unwrap_or_default();
        headers.content_md5 = self.content_md5;
        headers
    }

    /// The number of blocks of an append blob; `None` if it is a block blob.
    pub fn appended(&self) -> Option<u32> {
        self.extras.iter().find_map(|extra| match extra {
            BlobExtra::Append { blocks } => Some(*blocks),
            BlobExtra::Copied(_) | BlobExtra::Lease(_) => None,
        })
    }

    /// The copy operation that created the blob, if any.
    pub fn copied(&self) -> Option<&CompletedCopy> {
        self.extras.iter().find_map(|extra| match extra {
            BlobExtra::Copied(copied) => Some(copied),
            BlobExtra::Append { .. } | BlobExtra::Lease(_) => None,
        })
    }

    /// The blob's latest lease, which may have expired.
    pub fn lease(&self) -> Option<&StorageLease> {
        self.extras.iter().find_map(|extra| match extra {
            BlobExtra::Lease(lease) => Some(lease),
            _ => None,
        })
    }

    pub(super) fn set_lease(&mut self, lease: Option<StorageLease>) {
        let others =
            self.extras.iter().filter(|extra| !matches!(extra, BlobExtra::Lease(_))).cloned();
        self.extras = others.chain(lease.map(BlobExtra::Lease)).collect();
    }

    pub(super) fn set_headers(&mut self, headers: &Headers) {
        self.content_md5 = headers.content_md5;
        let others = Headers { content_md5: None, ..headers.clone() };
        self.other_headers = (others != Headers::default()).then(|| Box::new(others));
    }
}

/// Staged blocks of one blob name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockSet {
    pub(super) container: u64,
    pub(super) blob: Box<str>,
    /// The version of this set. It changes with every added block, and is never 0.
    pub generation: u64,
    /// When the last block was added.
    pub(super) last_staged: Timestamp,
    /// The blocks, keyed by their base64 block id.
    pub blocks: BTreeMap<Box<str>, StagedBlock>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StagedBlock {
    pub(super) number: u64,
    pub content: Manifest,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ContainerRow {
    pub name: Box<str>,
    pub created: Timestamp,
    pub version: RecordVersion,
    pub metadata: Metadata,
    pub deleted: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BlobRow {
    pub container: u64,
    pub name: Box<str>,
    pub created: Timestamp,
    pub version: RecordVersion,
    pub content: Manifest,
    pub blocks: Option<Manifest>,
    pub metadata: Metadata,
    pub headers: Headers,
}

/// The row with a blob's optional properties.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExtrasRow {
    pub container: u64,
    pub name: Box<str>,
    pub extras: Vec<BlobExtra>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BlockSetRow {
    pub container: u64,
    pub blob: Box<str>,
    pub generation: u64,
    pub last: Timestamp,
    /// Whether the set is detached from its blob name.
    pub dead: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BlockRow {
    pub id: Box<str>,
    pub content: Manifest,
}

/// A type that is stored as the value of one row.
pub trait BlobTableRow: Serialize + DeserializeOwned {}

impl BlobTableRow for ContainerRow {}
impl BlobTableRow for BlobRow {}
impl BlobTableRow for BlockSetRow {}
impl BlobTableRow for BlockRow {}
/// The policies of a container.
impl BlobTableRow for Vec<AccessPolicy> {}
impl BlobTableRow for ExtrasRow {}
/// The lease of a container.
impl BlobTableRow for StorageLease {}
/// The account's counter for keys, ETags and generations.
impl BlobTableRow for u64 {}
/// The account's number of copies.
impl BlobTableRow for u8 {}
/// The properties of the account's service.
impl BlobTableRow for BTreeMap<String, String> {}

pub fn encode(row: &impl BlobTableRow) -> Vec<u8> {
    // Encoding cannot fail: rows hold only plain data of bounded size.
    codec::encode(VERSION, row).unwrap_or_default()
}

pub fn decode<T: BlobTableRow>(value: &[u8]) -> Result<T, String> {
    codec::decode(VERSION, value, SIZE_MAX).map_err(|error| error.to_string())
}

impl BlobContainer {
    pub fn row(&self, deleted: bool) -> ContainerRow {
        ContainerRow {
            name: self.name.clone(),
            created: self.created,
            version: self.version,
            metadata: self.metadata.clone(),
            deleted,
        }
    }
}

impl From<ContainerRow> for BlobContainer {
    fn from(row: ContainerRow) -> BlobContainer {
        BlobContainer {
            name: row.name,
            created: row.created,
            version: row.version,
            metadata: row.metadata,
            policies: Vec::new(),
            lease: None,
            blobs: BlobMap::default(),
            staged: BTreeMap::new(),
        }
    }
}

impl BlobRecord {
    pub(super) fn row(&self, container: u64, name: &str) -> BlobRow {
        BlobRow {
            container,
            name: name.into(),
            created: self.created,
            version: self.version,
            content: self.content,
            blocks: self.blocks.as_deref().copied(),
            metadata: self.metadata.to_vec(),
            headers: self.headers(),
        }
    }

    pub(super) fn extras_row(&self, container: u64, name: &str) -> ExtrasRow {
        ExtrasRow { container, name: name.into(), extras: self.extras.to_vec() }
    }
}

impl BlobRow {
    pub(super) fn into_blob(self, key: u64) -> BlobRecord {
        let mut blob = BlobRecord {
            key,
            created: self.created,
            version: self.version,
            content: self.content,
            blocks: self.blocks.map(Box::new),
            metadata: self.metadata.into(),
            content_md5: None,
            other_headers: None,
            extras: Box::default(),
        };
        blob.set_headers(&self.headers);
        blob
    }
}

impl BlockSet {
    pub(super) fn row(&self, is_detached: bool) -> BlockSetRow {
        let container = self.container;
        let blob = self.blob.clone();
        BlockSetRow {
            container,
            blob,
            generation: self.generation,
            last: self.last_staged,
            dead: is_detached,
        }
    }
}

impl From<BlockSetRow> for BlockSet {
    fn from(row: BlockSetRow) -> BlockSet {
        BlockSet {
            container: row.container,
            blob: row.blob,
            generation: row.generation,
            last_staged: row.last,
            blocks: BTreeMap::new(),
        }
    }
}
