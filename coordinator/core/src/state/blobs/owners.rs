//! Which person owns a container, and how much each person stores.
//!
//! The format of a container's row is frozen, so the owner is stored in the container's metadata.
//! These metadata names contain a capital letter, so no request can set them.

use super::{BlobAction, BlobCatalog, BlobContainer, BlockSet, Metadata};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, Owner, Timestamp};

/// The container for the snapshots of the account's folders, and the name prefix of each person's.
pub const SNAPSHOTS: &str = "lote-snapshots";
const OWNER_NAME_KEY: &str = "Owner";
const OWNER_ID_KEY: &str = "OwnerId";

impl BlobContainer {
    fn metadata_value(&self, key: &str) -> Option<&str> {
        self.metadata.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// Whether the container holds snapshots of folders or their results, whose versions share most
    /// of their chunks.
    pub fn holds_trees(&self) -> bool {
        self.name.starts_with(SNAPSHOTS) || self.name.starts_with(CONTAINER_PREFIX)
    }

    pub fn owner_name(&self) -> Option<&str> {
        self.metadata_value(OWNER_NAME_KEY)
    }

    /// The container's owner; `None` if it belongs to the account itself.
    pub fn owner(&self) -> Option<Owner> {
        let later_id = self.metadata_value(OWNER_ID_KEY).and_then(|id| id.parse().ok());
        Some(Owner { name: self.owner_name()?.to_owned(), later_id })
    }
}

/// Returns `metadata` with the internal entries that record the container's owner.
pub fn with_owner(mut metadata: Metadata, owner: Option<&Owner>) -> Metadata {
    if let Some(Owner { name, later_id }) = owner {
        metadata.push((OWNER_NAME_KEY.to_owned(), name.clone()));
        metadata.extend(later_id.map(|id| (OWNER_ID_KEY.to_owned(), id.to_string())));
    }
    metadata.sort();
    metadata
}

/// Returns the metadata that users have set, without the internal owner entries.
pub fn user_metadata(metadata: &[(String, String)]) -> Metadata {
    metadata
        .iter()
        .filter(|(name, _)| name != OWNER_NAME_KEY && name != OWNER_ID_KEY)
        .cloned()
        .collect()
}

impl BlockSet {
    /// When the last block was added.
    pub fn modified(&self) -> Timestamp {
        self.last_staged
    }

    fn bytes(&self) -> u64 {
        self.blocks.values().map(|block| block.content.length).fold(0, u64::saturating_add)
    }
}

impl BlobCatalog {
    /// The containers of all users with this name.
    pub fn containers_of(
        &self,
        account: AccountId,
        person: &str,
    ) -> impl Iterator<Item = &BlobContainer> {
        let account_blobs = self.accounts.get(&account).into_iter();
        let containers = account_blobs.flat_map(|space| {
            space.container_keys.values().filter_map(|key| space.containers.get(key))
        });
        containers.filter(move |container| container.owner_name() == Some(person))
    }

    /// The sets of staged blocks in a container, by the names of their blobs.
    pub fn staged_in<'a>(
        &'a self,
        account: AccountId,
        container: &'a BlobContainer,
    ) -> impl Iterator<Item = (&'a str, &'a BlockSet)> {
        let account_blobs = self.accounts.get(&account);
        container
            .staged
            .iter()
            .filter_map(move |(name, set)| Some((&**name, account_blobs?.block_sets.get(set)?)))
    }

    /// The bytes of the blobs and staged blocks in this user's containers. Equal content counts
    /// each time.
    pub fn bytes_of(&self, account: AccountId, person: &str) -> u64 {
        self.bytes_in(account, self.containers_of(account, person))
    }

    /// Like [`BlobCatalog::bytes_of`], without the containers that [hold
    /// trees](BlobContainer::holds_trees).
    pub fn file_bytes_of(&self, account: AccountId, person: &str) -> u64 {
        self.bytes_in(
            account,
            self.containers_of(account, person).filter(|container| !container.holds_trees()),
        )
    }

    fn bytes_in<'a>(
        &'a self,
        account: AccountId,
        containers: impl Iterator<Item = &'a BlobContainer>,
    ) -> u64 {
        let lengths = containers.flat_map(|container| {
            self.staged_in(account, container)
                .map(|(_, set)| set.bytes())
                .chain([container.blobs.bytes()])
        });
        lengths.fold(0, u64::saturating_add)
    }

    /// The bytes that a new blob of this name replaces: the old blob, and its staged blocks.
    pub fn bytes_under(&self, account: AccountId, container: &str, blob: &str) -> u64 {
        let old = self.blob(account, container, blob).map_or(0, |old| old.content.length);
        let staged =
            self.staged(account, container, blob).ok().flatten().map_or(0, BlockSet::bytes);
        old.saturating_add(staged)
    }

    /// The content of the blobs and staged blocks in this user's containers that [hold
    /// trees](BlobContainer::holds_trees). `except` names a container and a blob to leave out.
    pub fn tree_contents_of(
        &self,
        account: AccountId,
        person: &str,
        except: Option<(&str, &str)>,
    ) -> Vec<Manifest> {
        let mut contents = Vec::new();
        for container in
            self.containers_of(account, person).filter(|container| container.holds_trees())
        {
            let is_included = |name: &str| except != Some((&container.name, name));
            let blobs = container.blobs.iter().filter(|(name, _)| is_included(name));
            contents.extend(blobs.map(|(_, blob)| blob.content));

            let sets = self.staged_in(account, container).filter(|(name, _)| is_included(name));
            contents
                .extend(sets.flat_map(|(_, set)| set.blocks.values()).map(|block| block.content));
        }
        contents
    }

    /// The container to which an action writes content, and the bytes that the action adds to it.
    pub fn growth(&self, account: AccountId, action: &BlobAction) -> Option<(&BlobContainer, u64)> {
        let action = if let BlobAction::Holding { action, .. } = action { action } else { action };
        let (BlobAction::Put { container, blob, content, .. }
        | BlobAction::PutWith { container, blob, content, .. }
        | BlobAction::Append { container, blob, content, .. }
        | BlobAction::Stage { container, blob, content, .. }) = action
        else {
            return None;
        };

        let staged = self.staged(account, container, blob).ok()?;
        let replaced = match action {
            BlobAction::Stage { id, .. } => staged
                .and_then(|set| set.blocks.get(id.as_str()))
                .map_or(0, |block| block.content.length),
            BlobAction::Append { .. } => {
                self.blob(account, container, blob).map_or(0, |old| old.content.length)
            }
            _ => self.bytes_under(account, container, blob),
        };

        Some((self.container(account, container).ok()?, content.length.saturating_sub(replaced)))
    }
}

/// The name prefix of the hidden containers that hold results.
pub const CONTAINER_PREFIX: &str = "#results";
