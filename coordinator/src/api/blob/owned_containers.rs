//! Containers owned by users. A container belongs to its creator, and [`crate::auth::rights`]
//! defines other users' access.

use super::{BlobApi, reserved_containers};
use crate::auth::blob::{BlobAccess, Denied};
use crate::auth::pool_identity;
use crate::auth::rights::{Principal, ResourceRef, Right, refusal_message};
use crate::chunks::container_rights::allows;
use crate::engine::Unavailable;
use lote_types::model::{AccountId, Owner};

pub use crate::auth::store_grant::owner_policy_name;

/// A person's permissions on a container, or on the list of containers.
pub async fn person_access(
    api: &BlobApi,
    account: AccountId,
    name: Option<&str>,
    person: &Owner,
    user: u32,
) -> Result<Result<BlobAccess, Denied>, Unavailable> {
    let Some(name) = name else { return Ok(Ok(BlobAccess::limited("lf", "s"))) };
    catch_up_if_unknown(api, account, name).await?;

    let result = api.storage.backend.read(|blobs| match blobs.container(account, name) {
        Err(_) => reserved_containers::check_new_for(blobs, account, person, user, name)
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

/// The permissions of a pool's managed identity on a container.
pub(super) async fn pool_identity_access(
    api: &BlobApi,
    account: AccountId,
    name: &str,
) -> Result<Result<BlobAccess, Denied>, Unavailable> {
    catch_up_if_unknown(api, account, name).await?;

    if api.storage.backend.read(|blobs| pool_identity::opens(blobs, account, name)) != Some(true) {
        return Ok(Err(Denied::Container(name.to_owned())));
    }
    Ok(Ok(BlobAccess::for_writing_task()))
}

/// Catches up with the leader if the container is unknown: a user may just have created it through
/// another coordinator.
async fn catch_up_if_unknown(
    api: &BlobApi,
    account: AccountId,
    name: &str,
) -> Result<(), Unavailable> {
    let backend = &api.storage.backend;
    if backend.read(|blobs| blobs.container(account, name).is_ok()) != Some(true) {
        backend.linearize().await?;
    }
    Ok(())
}
