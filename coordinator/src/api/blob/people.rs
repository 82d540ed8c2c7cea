//! Containers owned by users. A container belongs to its creator, and [`crate::auth::rights`]
//! defines other users' access.

use super::{BlobApi, reserved};
use crate::auth::blob::{Access, Denied};
use crate::auth::rights::{Right, Thing, Who, refusal};
use crate::data::container_rights::allows;
use crate::engine::Unavailable;
use lote_types::model::{AccountId, Owner};

/// Returns the name of an implicit access policy that all containers of `owner` have. A signature
/// with this policy stops working if another owner recreates the container.
pub fn policy_of(owner: &Owner) -> String {
    format!("lote-{}", owner.tag())
}

/// A person's permissions on a container, or on the list of containers.
pub async fn access(
    api: &BlobApi,
    account: AccountId,
    name: Option<&str>,
    (person, user): (&Owner, u32),
) -> Result<Result<Access, Denied>, Unavailable> {
    let Some(name) = name else { return Ok(Ok(Access::limited("lf", "s"))) };
    let backend = &api.storage.backend;

    // If the container is unknown, catch up with the leader: another coordinator may have just
    // created it.
    if backend.read(|blobs| blobs.container(account, name).is_ok()) != Some(true) {
        backend.linearize().await?;
    }

    let judged = backend.read(|blobs| match blobs.container(account, name) {
        Err(_) => reserved::check_new(name, Some(user))
            .map(|()| Access::Container)
            .map_err(Denied::Others),
        Ok(container) if allows(container, Right::Change, person) => Ok(Access::Container),
        Ok(container) if allows(container, Right::Read, person) => Ok(Access::limited("rlf", "co")),
        Ok(container) => Err(Denied::Others(refusal(
            &Who::Person(person.clone()),
            Right::Read,
            Thing::Container(name),
            container.owner().as_ref(),
        ))),
    });
    Ok(judged.unwrap_or(Err(Denied::Permission)))
}
