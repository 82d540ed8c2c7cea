//! Applies the access rules ([`crate::auth::rights`]) to stored containers, for requests and for
//! the files of tasks.

use super::state_backend::Backend;
use crate::auth::rights::{Principal, Right, SHARE_CONTAINER, is_allowed};
use lote_core::state::blobs::{BlobCatalog, BlobContainer};
use lote_types::model::{AccountId, Owner};

/// Whether a person has a right to a container.
pub fn allows(container: &BlobContainer, right: Right, person: &Owner) -> bool {
    let is_share_entry = |(name, value): &(String, String)| {
        name == SHARE_CONTAINER && value.eq_ignore_ascii_case("true")
    };
    let is_shared = container.metadata.iter().any(is_share_entry);
    is_allowed(&Principal::Person(person.clone()), right, container.owner().as_ref(), is_shared)
}

/// As [`allows`], by the container's name; false if the container does not exist.
pub fn has_right(
    backend: &dyn Backend,
    account: AccountId,
    name: &str,
    right: Right,
    person: &Owner,
) -> bool {
    let check = |blobs: &BlobCatalog| {
        blobs.container(account, name).is_ok_and(|container| allows(container, right, person))
    };
    backend.read(check).unwrap_or(false)
}
