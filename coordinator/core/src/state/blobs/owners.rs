//! Which person owns a container, and how much each person stores.
//!
//! The format of a container's row is frozen, so the owner is stored in the container's metadata. These metadata names contain a capital
//! letter, so no request can set them.

use super::{BlobAction, Blobs, BlockSet, Container, Metadata};
use lote_types::model::{AccountId, Owner};

const NAME: &str = "Owner";
const LATER_ID: &str = "OwnerId";

impl Container {
    fn value(&self, wanted: &str) -> Option<&str> {
        self.metadata.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
    }

    pub fn owner_name(&self) -> Option<&str> {
        self.value(NAME)
    }

    /// The container's owner; `None` if it belongs to the account itself.
    pub fn owner(&self) -> Option<Owner> {
        let later_id = self.value(LATER_ID).and_then(|id| id.parse().ok());
        Some(Owner { name: self.owner_name()?.to_owned(), later_id })
    }
}

/// Returns `metadata` with the internal entries that record the container's owner.
pub fn own(mut metadata: Metadata, owner: Option<&Owner>) -> Metadata {
    if let Some(Owner { name, later_id }) = owner {
        metadata.push((NAME.to_owned(), name.clone()));
        metadata.extend(later_id.map(|id| (LATER_ID.to_owned(), id.to_string())));
    }
    metadata.sort();
    metadata
}

/// Returns the metadata that users have set, without the internal owner entries.
pub fn shown(metadata: &[(String, String)]) -> Metadata {
    metadata.iter().filter(|(name, _)| name != NAME && name != LATER_ID).cloned().collect()
}

impl BlockSet {
    fn bytes(&self) -> u64 {
        self.blocks.values().map(|block| block.content.length).fold(0, u64::saturating_add)
    }
}

impl Blobs {
    /// The containers of all users with this name.
    pub fn containers_of(&self, account: AccountId, person: &str) -> impl Iterator<Item = &Container> {
        let spaces = self.spaces.get(&account).into_iter();
        let all = spaces.flat_map(|space| space.names.values().filter_map(|key| space.containers.get(key)));
        all.filter(move |container| container.owner_name() == Some(person))
    }

    /// The bytes of the blobs and staged blocks in this user's containers.
    pub fn bytes_of(&self, account: AccountId, person: &str) -> u64 {
        let Some(space) = self.spaces.get(&account) else { return 0 };
        let lengths = self.containers_of(account, person).flat_map(|container| {
            let staged = container.staged.values().filter_map(|set| space.sets.get(set));
            staged.map(BlockSet::bytes).chain([container.blobs.bytes()])
        });
        lengths.fold(0, u64::saturating_add)
    }

    /// The container to which an action writes content, and the bytes that the action adds to it.
    pub(in crate::state) fn growth(
        &self,
        account: AccountId,
        action: &BlobAction,
    ) -> Option<(&Container, u64)> {
        let action = if let BlobAction::Holding { action, .. } = action { action } else { action };
        let (BlobAction::Put { container, blob, content, .. }
        | BlobAction::PutWith { container, blob, content, .. }
        | BlobAction::Append { container, blob, content, .. }
        | BlobAction::Stage { container, blob, content, .. }) = action
        else {
            return None;
        };
        let staged = self.staged(account, container, blob).ok()?;
        let old = self.blob(account, container, blob).map_or(0, |old| old.content.length);
        let replaced = match action {
            BlobAction::Stage { id, .. } => {
                staged.and_then(|set| set.blocks.get(id.as_str())).map_or(0, |block| block.content.length)
            }
            BlobAction::Append { .. } => old,
            _ => old.saturating_add(staged.map_or(0, BlockSet::bytes)),
        };
        Some((self.container(account, container).ok()?, content.length.saturating_sub(replaced)))
    }
}
