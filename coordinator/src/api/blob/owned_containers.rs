//! Containers owned by users. A container belongs to its creator, and [`crate::auth::rights`]
//! defines other users' access.

use super::{BlobApi, reserved_containers};
use crate::auth::blob::{BlobAccess, Denied};
use crate::auth::rights::{Principal, ResourceRef, Right, refusal_message};
use crate::chunks::container_rights::allows;
use crate::engine::Unavailable;
use lote_types::model::{AccountId, Owner};

/// Returns the name of an implicit access policy that all containers of `owner` have. A signature
/// with this policy stops working if another owner recreates the container.
pub fn owner_policy_name(owner: &Owner) -> String {
    format!("lote-{}", owner.tag())
}

/// A person's permissions on a container, or on the list of containers.
pub async fn person_access(
    api: &BlobApi,
    account: AccountId,
    name: Option<&str>,
    (person, user): (&Owner, u32),
) -> Result<Result<BlobAccess, Denied>, Unavailable> {
    let Some(name) = name else { return Ok(Ok(BlobAccess::limited("lf", "s"))) };
    let backend = &api.storage.backend;

    // If the container is unknown, catch up with the leader: another coordinator may have just
    // created it.
    if backend.read(|blobs| blobs.container(account, name).is_ok()) != Some(true) {
        backend.linearize().await?;
    }

    let result = backend.read(|blobs| match blobs.container(account, name) {
        Err(_) => reserved_containers::check_new(name, Some(user))
            .map(|()| BlobAccess::Container)
            .map_err(Denied::Others),
        Ok(container) if allows(container, Right::Change, person) => Ok(BlobAccess::Container),
        Ok(container) if allows(container, Right::Read, person) => {
            Ok(BlobAccess::limited("rlf", "co"))
        }
        Ok(container) => Err(Denied::Others(refusal_message(
            &Principal::Person(person.clone()),
            Right::Read,
            ResourceRef::Container(name),
            container.owner().as_ref(),
        ))),
    });
    Ok(result.unwrap_or(Err(Denied::Permission)))
}
