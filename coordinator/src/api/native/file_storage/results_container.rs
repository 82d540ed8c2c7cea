//! `/lote/storage/results`: prepares the container in which the tasks of a job store their results
//! (`--store`). Signed like a Batch request.

use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson};
use crate::api::blob::reserved_containers;
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::{ResourceRef, Right};
use crate::chunks::blob_address::is_container_name;
use actix_web::web;
use lote_api::job_control::submission::{StoreGrant, StoreRequest};
use lote_api::routes;
use lote_core::state::blobs::{BlobAction, owners};
use lote_core::state::{Action, Cluster, RefusalCode};

pub use crate::auth::store_grant::store_query;

/// Registers the route. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::GRANT_STORE, RouteAccess::May(Right::Add), post);
}

async fn post(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    SignedJson(request): SignedJson<StoreRequest>,
) -> Result<StoreGrant, Error> {
    grant(&api, &caller, request.container.as_deref()).await
}

/// Creates the container if it is missing, and returns a write signature for it. `None` selects the
/// caller's default container.
pub async fn grant(
    api: &BatchApi,
    caller: &BatchCaller,
    requested_container: Option<&str>,
) -> Result<StoreGrant, Error> {
    let account = caller.account;
    let user = caller.rights.user();
    let default = api
        .engine
        .read(|cluster| default_container(cluster, caller, reserved_containers::results_container));
    let container = requested_container.unwrap_or(&default).to_owned();

    if !is_container_name(&container) {
        let reason = format!(
            "`{container}` is not a valid container name: use 3 to 63 lowercase letters, digits \
             and single hyphens."
        );
        return Err(Error::new(Code::InvalidPropertyValue).because(reason));
    }

    api.engine.linearize().await?;
    if api.engine.read(|cluster| cluster.blobs().container(account, &container).is_err()) {
        if let Some(user) = user.filter(|_| container != default) {
            reserved_containers::check_new(&container, Some(user.id)).map_err(forbidden)?;
        }

        create_container(api, caller, &container).await?;
    }

    api.engine.read(|cluster| {
        check_container_access(cluster, caller, &container)?;
        let record = cluster.account(account).ok_or(Code::InternalError)?;
        let key = record.keys.first().ok_or(Code::InternalError)?;

        let owner = caller.person.as_ref();
        let query = store_query((&record.name, key), &container, owner, (api.clock)());
        Ok(StoreGrant { container: container.clone(), query })
    })
}

/// Creates a container with a name that Lote has derived from the caller, unless it exists.
pub(in crate::api::native) async fn open_private(
    api: &BatchApi,
    caller: &BatchCaller,
    name: &str,
) -> Result<(), Error> {
    if api.engine.read(|cluster| cluster.blobs().container(caller.account, name).is_err()) {
        create_container(api, caller, name).await?;
    }
    check_existing(api, caller, name)
}

/// Refuses a container that the caller may not change, or that does not exist.
pub(in crate::api::native) fn check_existing(
    api: &BatchApi,
    caller: &BatchCaller,
    name: &str,
) -> Result<(), Error> {
    api.engine.read(|cluster| {
        if !is_container_name(name) || cluster.blobs().container(caller.account, name).is_err() {
            let reason = format!("There is no storage container `{name}`.");
            return Err(Error::new(Code::InvalidPropertyValue).because(reason));
        }
        check_container_access(cluster, caller, name)
    })
}

/// Creates a container that belongs to the caller, unless the container exists.
pub(in crate::api::native) async fn create_container(
    api: &BatchApi,
    caller: &BatchCaller,
    name: &str,
) -> Result<(), Error> {
    let metadata = owners::with_owner(Vec::new(), caller.person.as_ref());
    let create = BlobAction::ContainerCreate { name: name.to_owned(), metadata };
    match api.engine.propose(caller.account, Action::Blob(Box::new(create))).await? {
        Err(refusal) if refusal.code != RefusalCode::ContainerAlreadyExists => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// The caller's container of one kind. `usual_name` names that kind for a user id.
pub(in crate::api::native) fn default_container(
    cluster: &Cluster,
    caller: &BatchCaller,
    usual_name: fn(Option<u32>) -> String,
) -> String {
    let user = caller.rights.user().map(|user| user.id);
    match &caller.person {
        Some(person) if user.is_some() => reserved_containers::for_person(
            cluster.blobs(),
            caller.account,
            person,
            usual_name(user),
        ),
        _ => usual_name(user),
    }
}

/// Refuses a container if the caller may not change it, or if a person owns it although its name is
/// reserved for the account.
pub(crate) fn check_container_access(
    cluster: &Cluster,
    caller: &BatchCaller,
    name: &str,
) -> Result<(), Error> {
    let Ok(container) = cluster.blobs().container(caller.account, name) else { return Ok(()) };
    if caller.person.is_none() {
        return reserved_containers::check_owner(name, container.owner_name()).map_err(forbidden);
    }

    let subject = AccessProperties { owner: container.owner(), ..AccessProperties::default() };
    access::check(&caller.who(cluster), Right::Change, ResourceRef::Container(name), &subject)
}

fn forbidden(reason: String) -> Error {
    Error::new(Code::InsufficientAccountPermissions).because(reason)
}
