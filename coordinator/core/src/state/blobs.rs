//! Containers, blobs and staged blocks: the part of the state behind the Blob interface.
//!
//! Blob content is in the chunk store; a record holds only the [`Manifest`] that lists its chunks.
//! The proposer makes the chunks durable first, so an action can be acknowledged as soon as it is
//! applied.
//!
//! ```text
//!   account ─► container (by name) ─► blob (by name, ordered for listing)
//!                   └─────────────► set of staged blocks (by blob name) ─► block (by id)
//! ```
//!
//! *Large deletions happen in two phases.* Deleting a container or committing a block list only
//! *detaches* records: the container is unlinked from its name, or the block set from its blob.
//! Detached records are invisible, and [`BlobAction::Sweep`] removes them, at most [`SWEEP_MAX`]
//! rows at a time. The same action detaches sets that got no new block for [`STAGED_MAX_AGE_MS`].
//!
//! The stored rows, by table and key:
//!
//! - `Container`: `[]` holds the account's counter. One-byte keys hold its number of copies and its
//!   service properties, if set. `[container]` holds a container, `[container][0]` its policies if
//!   any, and `[container][1]` its lease if any.
//! - `Blob`: `[blob]` holds a blob, and `[blob][0]` its optional properties if any.
//! - `Block`: `[set]` holds the header of a block set, and `[set][n]` one of its blocks.
//!
//! Keys come from the counter and are never reused, so a new container is never confused with an
//! earlier container of the same name.

mod apply;
mod blob_map;
pub mod copies;
pub mod leases;
mod listing;
pub mod owners;
mod records;
mod referenced_content;
mod remove_expired;

pub use listing::{BlobListEntry, BlobListPage, BlobSearchRange};
pub use records::{
    AccessPolicy, BlobContainer, BlobExtra, BlobRecord, BlockSet, CompletedCopy, Headers, Metadata,
    StagedBlock,
};
pub use referenced_content::{ManifestCursor, ReferencedContent};

use super::persistence::keys::StoreTable;
use super::reply::{RefusalCode, Reply};
use super::{LogStamp, Precondition, WriteBatch};
use leases::LeaseChange;
use lote_types::content::Manifest;
use lote_types::model::{AccountId, Timestamp};
use records::{BlobRow, BlockRow, BlockSetRow, ContainerRow, ExtrasRow};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub use lote_types::model::files::file::COPIES_MAX;

/// Maximum number of rows that one sweep removes.
pub const SWEEP_MAX: usize = 900;
/// A blob's staged blocks are deleted if no block has been added for this long (7 days).
pub(crate) const STAGED_MAX_AGE_MS: u64 = 7 * 24 * 3600 * 1000;
/// Maximum number of staged blocks of one blob.
pub const STAGED_MAX: usize = 100_000;

/// The key suffix of the row with the account's number of copies.
const ACCOUNT_ROW: u8 = 1;
/// The key suffix of the row with the account's Blob service properties.
const SERVICE_ROW: u8 = 2;

/// A change to containers or blobs. Add new variants only at the end.
#[allow(clippy::large_enum_variant, reason = "an action travels boxed, inside a command")]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobAction {
    ContainerCreate {
        name: String,
        metadata: Metadata,
    },
    ContainerDelete {
        name: String,
        condition: Precondition,
    },
    ContainerMetadata {
        name: String,
        condition: Precondition,
        metadata: Metadata,
    },
    /// Makes or replaces a blob and drops its staged blocks.
    Put {
        container: String,
        blob: String,
        condition: Precondition,
        content: Manifest,
        headers: Headers,
        metadata: Metadata,
        /// The versions of the staged or committed blocks that the content was composed from, if
        /// any.
        composed: Option<BlockListBasis>,
    },
    /// Stages a block, replacing any block with the same id.
    Stage {
        container: String,
        blob: String,
        id: String,
        content: Manifest,
    },
    Delete {
        container: String,
        blob: String,
        condition: Precondition,
    },
    SetMetadata {
        container: String,
        blob: String,
        condition: Precondition,
        metadata: Metadata,
    },
    /// Replaces all of the headers.
    SetHeaders {
        container: String,
        blob: String,
        condition: Precondition,
        headers: Headers,
    },
    /// Removes the next batch of detached or expired records in the command's account.
    Sweep,
    /// Replaces the stored access policies of a container.
    ContainerPolicies {
        name: String,
        condition: Precondition,
        policies: Vec<AccessPolicy>,
    },
    /// Like `Put` without `composed`, for a blob with extra properties, such as an append blob or a
    /// copy.
    PutWith {
        container: String,
        blob: String,
        condition: Precondition,
        content: Manifest,
        headers: Headers,
        metadata: Metadata,
        extras: Vec<BlobExtra>,
    },
    /// Adds a block at the end of an append blob; refused as [`RefusalCode::Fenced`] if its ETag is
    /// no longer `base`.
    Append {
        container: String,
        blob: String,
        condition: Precondition,
        base: u64,
        /// The content of the whole blob after the append, as composed by the proposer.
        content: Manifest,
    },
    /// Sets how many coordinators store the account's content, 1 to [`COPIES_MAX`].
    Copies {
        copies: u8,
    },
    /// Changes the lease of a blob, or that of a container if no blob is named.
    Lease {
        container: String,
        blob: Option<String>,
        condition: Precondition,
        change: LeaseChange,
    },
    /// Wraps an action whose request carries a lease id.
    Holding {
        lease: u128,
        #[serde(deserialize_with = "lote_types::protocol::codec::nested")]
        action: Box<BlobAction>,
    },
    /// Sets Blob service properties by name. Only the API layer interprets their values.
    Service {
        parts: Vec<(String, String)>,
    },
    /// Replaces a blob's stored metadata, which also holds its tier and tags. Refused as a failed
    /// condition unless the blob still has the ETag `base` and the metadata `before`.
    SwapMetadata {
        container: String,
        blob: String,
        base: u64,
        before: Metadata,
        metadata: Metadata,
        /// Whether the blob keeps its ETag, as it does if only the tier or the tags change.
        keeps_etag: bool,
    },
}

impl BlobAction {
    /// The content that the state refers to once this action is applied.
    pub fn contents(&self) -> Vec<Manifest> {
        match self {
            BlobAction::Put { content, composed, .. } => std::iter::once(*content)
                .chain(composed.as_ref().map(|composed| composed.list))
                .collect(),
            BlobAction::PutWith { content, .. }
            | BlobAction::Stage { content, .. }
            | BlobAction::Append { content, .. } => vec![*content],
            BlobAction::Holding { action, .. } => action.contents(),
            BlobAction::ContainerCreate { .. }
            | BlobAction::ContainerDelete { .. }
            | BlobAction::ContainerMetadata { .. }
            | BlobAction::Delete { .. }
            | BlobAction::SetMetadata { .. }
            | BlobAction::SetHeaders { .. }
            | BlobAction::Sweep
            | BlobAction::ContainerPolicies { .. }
            | BlobAction::Lease { .. }
            | BlobAction::Service { .. }
            | BlobAction::SwapMetadata { .. }
            | BlobAction::Copies { .. } => Vec::new(),
        }
    }
}

/// The versions of the blocks from which a block list was composed. If they have changed, the
/// commit is refused as [`RefusalCode::Fenced`], and the proposer composes again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockListBasis {
    /// [`BlockSet::generation`], 0 if nothing was staged.
    pub generation: u64,
    /// ETag of the blob whose committed blocks were used.
    pub base: Option<u64>,
    /// File with the committed block list.
    pub list: Manifest,
}

/// The containers and blobs of one account.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AccountBlobs {
    /// The next key, ETag or generation. This counter is persisted, so that no value repeats.
    counter: u64,
    /// How many coordinators should store the account's content; `None` for the default.
    copies: Option<u8>,
    service_properties: BTreeMap<String, String>,
    containers: BTreeMap<u64, BlobContainer>,
    /// Maps container names to keys. Containers that are being deleted are left out.
    container_keys: BTreeMap<Box<str>, u64>,
    block_sets: BTreeMap<u64, BlockSet>,
    /// The block sets that are still attached to a blob name, sorted by the time of their latest
    /// block.
    block_sets_by_age: BTreeSet<(Timestamp, u64)>,
    detached_containers: BTreeSet<u64>,
    detached_sets: BTreeSet<u64>,
}

/// All containers and blobs of all accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlobCatalog {
    accounts: BTreeMap<AccountId, AccountBlobs>,
}

impl BlobCatalog {
    /// Applies an action. Never panics, and touches at most a few more than [`SWEEP_MAX`] rows.
    pub fn apply(
        &mut self,
        stamp: LogStamp,
        account: AccountId,
        action: &BlobAction,
        batch: &mut WriteBatch,
    ) -> Reply {
        let account_blobs = self.accounts.entry(account).or_default();
        let reply = account_blobs.apply(account, stamp.now, action, batch);

        // Remove the entry of an account that never stored anything: it has no rows, and memory
        // must match the rows.
        if account_blobs.counter == 0
            && account_blobs.copies.is_none()
            && account_blobs.service_properties.is_empty()
        {
            self.accounts.remove(&account);
        }
        reply
    }

    /// Loads one blob storage row into memory. `key` is the part of the row key after account and
    /// table. Rows must come in key order.
    pub fn load(
        &mut self,
        account: AccountId,
        table: StoreTable,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), String> {
        let account_blobs = self.accounts.entry(account).or_default();
        let (numbers, rest) = key.as_chunks::<8>();
        let numbers: Vec<u64> = numbers.iter().map(|bytes| u64::from_be_bytes(*bytes)).collect();

        match (table, numbers.as_slice(), rest) {
            (StoreTable::Container, [], []) => {
                account_blobs.counter = records::decode(value)?;
                Ok(())
            }
            (StoreTable::Container, [], [ACCOUNT_ROW]) => {
                account_blobs.copies = Some(records::decode(value)?);
                Ok(())
            }
            (StoreTable::Container, [], [SERVICE_ROW]) => {
                account_blobs.service_properties = records::decode(value)?;
                Ok(())
            }
            (StoreTable::Container, [key], []) => {
                account_blobs.load_container(*key, records::decode(value)?)
            }
            (StoreTable::Container, [key, 0], []) => {
                let container = account_blobs.containers.get_mut(key).ok_or(
                    "the access policies belong to a storage container that does not exist",
                )?;
                container.policies = records::decode(value)?;
                Ok(())
            }
            (StoreTable::Container, [key, 1], []) => {
                let container = account_blobs
                    .containers
                    .get_mut(key)
                    .ok_or("the lease belongs to a storage container that does not exist")?;
                container.lease = Some(records::decode(value)?);
                Ok(())
            }
            (StoreTable::Blob, [key], []) => account_blobs.load_blob(*key, records::decode(value)?),
            (StoreTable::Blob, [key, 0], []) => {
                account_blobs.load_extras(*key, records::decode(value)?)
            }
            (StoreTable::Block, [set], []) => account_blobs.load_set(*set, records::decode(value)?),
            (StoreTable::Block, [set, number], []) => {
                account_blobs.load_block(*set, *number, records::decode(value)?)
            }
            _ => Err("the key is not valid for its table".to_owned()),
        }
    }

    /// The number of copies that an account has asked for; `None` if it has the default.
    pub fn requested_copies(&self, account: AccountId) -> Option<u8> {
        self.accounts.get(&account)?.copies
    }

    /// Returns the Blob service properties that the account has set.
    pub fn service(&self, account: AccountId) -> BTreeMap<String, String> {
        self.accounts
            .get(&account)
            .map(|account_blobs| account_blobs.service_properties.clone())
            .unwrap_or_default()
    }

    pub fn has_containers(&self, account: AccountId) -> bool {
        self.accounts
            .get(&account)
            .is_some_and(|account_blobs| !account_blobs.containers.is_empty())
    }

    pub fn container(&self, account: AccountId, name: &str) -> Result<&BlobContainer, RefusalCode> {
        let account_blobs = self.accounts.get(&account).ok_or(RefusalCode::ContainerNotFound)?;
        let key = account_blobs.container_keys.get(name).ok_or(RefusalCode::ContainerNotFound)?;
        account_blobs.containers.get(key).ok_or(RefusalCode::ContainerNotFound)
    }

    pub fn blob(
        &self,
        account: AccountId,
        container: &str,
        blob: &str,
    ) -> Result<&BlobRecord, RefusalCode> {
        self.container(account, container)?.blobs.get(blob).ok_or(RefusalCode::BlobNotFound)
    }

    /// The staged blocks of a blob name, if there are any.
    pub fn staged(
        &self,
        account: AccountId,
        container: &str,
        blob: &str,
    ) -> Result<Option<&BlockSet>, RefusalCode> {
        let set = self.container(account, container)?.staged.get(blob);
        Ok(set.and_then(|set| self.accounts.get(&account)?.block_sets.get(set)))
    }

    /// Returns the accounts that have detached or expired records for [`BlobAction::Sweep`] to
    /// remove.
    pub fn to_sweep(&self, now: Timestamp) -> Vec<AccountId> {
        let due = self.accounts.iter().filter(|(_, account_blobs)| account_blobs.needs_sweep(now));
        due.map(|(account, _)| *account).collect()
    }

    /// Number of live containers and blobs of all accounts, for metrics.
    pub fn counts(&self) -> (usize, usize) {
        let containers =
            self.accounts.values().map(|account_blobs| account_blobs.container_keys.len()).sum();
        let live = |account_blobs: &AccountBlobs| -> usize {
            account_blobs
                .container_keys
                .values()
                .filter_map(|key| account_blobs.containers.get(key))
                .map(|c| c.blobs.len())
                .sum()
        };
        (containers, self.accounts.values().map(live).sum())
    }

    /// The total size of all visible blobs, in bytes. Shared content counts once per blob.
    pub fn bytes(&self) -> u64 {
        self.accounts.keys().map(|id| self.account_bytes(*id)).fold(0, u64::saturating_add)
    }

    /// One account's part of [`BlobCatalog::bytes`].
    pub fn account_bytes(&self, account: AccountId) -> u64 {
        let Some(blobs) = self.accounts.get(&account) else { return 0 };
        let containers = blobs.container_keys.values().filter_map(|key| blobs.containers.get(key));
        containers.map(|container| container.blobs.bytes()).fold(0, u64::saturating_add)
    }

    /// Calls `visit` for every manifest that is referred to. Only for callers that may block the
    /// state; chunk maintenance uses [`BlobCatalog::manifests`].
    pub fn for_each_manifest(&self, mut visit: impl FnMut(&Manifest)) {
        for account_blobs in self.accounts.values() {
            let blocks = account_blobs.block_sets.values().flat_map(|set| set.blocks.values());
            blocks.for_each(|block| visit(&block.content));
            for blob in
                account_blobs.containers.values().flat_map(|container| container.blobs.values())
            {
                visit(&blob.content);
                blob.blocks.iter().for_each(|list| visit(list));
            }
        }
    }
}

impl AccountBlobs {
    fn load_container(&mut self, key: u64, row: ContainerRow) -> Result<(), String> {
        if row.deleted {
            self.detached_containers.insert(key);
        } else {
            if self.container_keys.insert(row.name.clone(), key).is_some() {
                return Err(format!("two containers are named `{}`", row.name));
            }
        }

        self.containers.insert(key, row.into());
        Ok(())
    }

    fn load_blob(&mut self, key: u64, row: BlobRow) -> Result<(), String> {
        let container = self
            .containers
            .get_mut(&row.container)
            .ok_or("the blob belongs to a storage container that does not exist")?;
        let name = row.name.clone();
        match container.blobs.insert(name, row.into_blob(key)) {
            Some(_) => Err("two blobs in a storage container have the same name".to_owned()),
            None => Ok(()),
        }
    }

    fn load_extras(&mut self, key: u64, row: ExtrasRow) -> Result<(), String> {
        let container = self
            .containers
            .get_mut(&row.container)
            .ok_or("the blob's properties refer to a storage container that does not exist")?;
        if container.blobs.get(&row.name).is_none_or(|blob| blob.key != key) {
            return Err("the properties belong to a blob that does not exist".to_owned());
        }

        container.blobs.change(&row.name, |blob| blob.extras = row.extras.into());
        Ok(())
    }

    fn load_set(&mut self, key: u64, row: BlockSetRow) -> Result<(), String> {
        if row.dead {
            self.detached_sets.insert(key);
        } else {
            let container = self.containers.get_mut(&row.container).ok_or(
                "the uncommitted blocks belong to a storage container that does not exist",
            )?;
            container.staged.insert(row.blob.clone(), key);
            self.block_sets_by_age.insert((row.last, key));
        }

        self.block_sets.insert(key, row.into());
        Ok(())
    }

    fn load_block(&mut self, set: u64, number: u64, row: BlockRow) -> Result<(), String> {
        let set = self
            .block_sets
            .get_mut(&set)
            .ok_or("the uncommitted block belongs to an upload that does not exist")?;
        set.blocks.insert(row.id, StagedBlock { number, content: row.content });
        Ok(())
    }
}

#[cfg(test)]
mod tests;
