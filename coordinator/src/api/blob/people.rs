//! Containers of people: each belongs to the person who made it, and others use it as [`crate::auth::rights`] says.
//!
//! Stored forms never change, so the owner stands in a container's metadata, under a name with a capital that no request can set.

use super::{BlobApi, reserved};
use crate::auth::blob::{Access, Denied};
use crate::auth::rights::{Right, SHARE_CONTAINER, Thing, Who, may, refusal};
use crate::data::backend::Backend;
use crate::engine::Unavailable;
use crate::state::blobs::{Blobs, Container, Metadata};
use lote_shared::model::AccountId;

const OWNER: &str = "Owner";

/// The person to whom a container belongs; `None`: the account itself.
pub fn owner(container: &Container) -> Option<&str> {
    container.metadata.iter().find(|(name, _)| name == OWNER).map(|(_, owner)| owner.as_str())
}

/// Metadata as it is stored, of a container that belongs to this person.
pub fn own(mut metadata: Metadata, owner: Option<&str>) -> Metadata {
    metadata.extend(owner.map(|owner| (OWNER.to_owned(), owner.to_owned())));
    metadata.sort();
    metadata
}

/// Metadata as users know it.
pub fn shown(metadata: &[(String, String)]) -> Metadata {
    metadata.iter().filter(|(name, _)| name != OWNER).cloned().collect()
}

/// Whether a person has a right to a container.
pub fn allows(container: &Container, right: Right, person: &str) -> bool {
    let shares =
        |(name, value): &(String, String)| name == SHARE_CONTAINER && value.eq_ignore_ascii_case("true");
    let is_shared = container.metadata.iter().any(shares);
    may(&Who::Person(person.to_owned()), right, owner(container), is_shared)
}

/// The same by name; no one has a right to what is not there.
pub fn has_right(backend: &dyn Backend, account: AccountId, name: &str, right: Right, person: &str) -> bool {
    let look = |blobs: &Blobs| {
        blobs.container(account, name).is_ok_and(|container| allows(container, right, person))
    };
    backend.read(look).unwrap_or(false)
}

/// What a person may do in a container, or with the list of all.
pub async fn access(
    api: &BlobApi,
    account: AccountId,
    name: Option<&str>,
    (person, user): (&str, u32),
) -> Result<Result<Access, Denied>, Unavailable> {
    let Some(name) = name else { return Ok(Ok(Access::limited("lf", "s"))) };
    let backend = &api.storage.backend;
    // One that is unknown here may have been made at another coordinator a moment ago.
    if backend.read(|blobs| blobs.container(account, name).is_ok()) != Some(true) {
        backend.linearize().await?;
    }
    let judged = backend.read(|blobs| match blobs.container(account, name) {
        Err(_) => reserved::check_new(name, Some(user)).map(|()| Access::Container).map_err(Denied::Others),
        Ok(container) if allows(container, Right::Change, person) => Ok(Access::Container),
        Ok(container) if allows(container, Right::Read, person) => Ok(Access::limited("rlf", "co")),
        Ok(container) => Err(Denied::Others(refusal(Right::Read, Thing::Container(name), owner(container)))),
    });
    Ok(judged.unwrap_or(Err(Denied::Permission)))
}
