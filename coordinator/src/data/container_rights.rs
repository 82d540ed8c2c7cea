//! Applies the access rules ([`crate::auth::rights`]) to stored containers, for requests and for
//! the files of tasks.

use super::backend::Backend;
use crate::auth::rights::{Right, SHARE_CONTAINER, Who, may};
use lote_core::state::blobs::{Blobs, Container};
use lote_types::model::{AccountId, Owner};

/// Whether a person has a right to a container.
pub fn allows(container: &Container, right: Right, person: &Owner) -> bool {
    let shares = |(name, value): &(String, String)| {
        name == SHARE_CONTAINER && value.eq_ignore_ascii_case("true")
    };
    let is_shared = container.metadata.iter().any(shares);
    may(&Who::Person(person.clone()), right, container.owner().as_ref(), is_shared)
}

/// As [`allows`], by the container's name; false if the container does not exist.
pub fn has_right(
    backend: &dyn Backend,
    account: AccountId,
    name: &str,
    right: Right,
    person: &Owner,
) -> bool {
    let look = |blobs: &Blobs| {
        blobs.container(account, name).is_ok_and(|container| allows(container, right, person))
    };
    backend.read(look).unwrap_or(false)
}
