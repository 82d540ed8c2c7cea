//! `/lote/storage/links`: creates links that give read access to one file without an account.
//! Signed like a Batch request. A link grants access to others, so creating one requires the right
//! to change the container.
//!
//! All links of a container refer to one of its access policies. Removing that policy revokes them
//! all.

use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::blob::sas::{self, ContainerSas};
use crate::auth::rights::{ResourceRef, Right};
use actix_web::web;
use lote_api::file_storage::storage::{LinkRequest, SignedLink};
use lote_api::routes;
use lote_core::state::blobs::{AccessPolicy, BlobAction};
use lote_core::state::{Action, Precondition};
use lote_types::model::AccountId;

/// Id of the access policy that links refer to.
const LINK_POLICY_ID: &str = "lote-links";

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::CREATE_LINK, RouteAccess::May(Right::Add), create);
    config.serve(routes::REVOKE_LINKS, RouteAccess::May(Right::Add), revoke_all);
}

async fn create(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    batch::SignedJson(request): batch::SignedJson<LinkRequest>,
) -> Result<SignedLink, Error> {
    let query = create_link(&api, &caller, &request).await?;
    Ok(SignedLink { query })
}

async fn create_link(
    api: &BatchApi,
    caller: &BatchCaller,
    request: &LinkRequest,
) -> Result<String, Error> {
    let LinkRequest { container, blob, expires_in_seconds } = request;
    let account = caller.account;

    let mut policies = read_policies(api, caller, container).await?;
    if api.engine.read(|cluster| cluster.blobs().blob(account, container, blob).is_err()) {
        let reason = format!("There is no file `{blob}` in `{container}`.");
        return Err(Error::new(Code::InvalidRequestBody).because(reason));
    }

    if !policies.iter().any(|policy| policy.id == LINK_POLICY_ID) {
        policies.push(AccessPolicy {
            id: LINK_POLICY_ID.to_owned(),
            start: None,
            expiry: None,
            permissions: None,
        });
        set_policies(api, account, container, policies).await?;
    }

    let record =
        api.engine.read(|cluster| cluster.account(account).cloned()).ok_or(Code::InternalError)?;
    let sas = ContainerSas {
        account: &record.name,
        key: record.keys.first().map(Vec::as_slice).unwrap_or_default(),
        container,
        permissions: "r",
        expiry: (api.clock)().plus_ms(expires_in_seconds.saturating_mul(1_000)),
        protocol: None,
    };
    Ok(sas::sign_link(&sas, blob, LINK_POLICY_ID))
}

async fn revoke_all(
    caller: BatchCaller,
    container: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<(), Error> {
    let mut policies = read_policies(&api, &caller, &container).await?;
    policies.retain(|policy| policy.id != LINK_POLICY_ID);
    set_policies(&api, caller.account, &container, policies).await
}

/// Returns a container's access policies, after checking that the caller may change its links.
async fn read_policies(
    api: &BatchApi,
    caller: &BatchCaller,
    name: &str,
) -> Result<Vec<AccessPolicy>, Error> {
    // Refuse tokens that belong to neither a key holder nor a user: the link would outlive the
    // token.
    if !caller.holds_key && caller.person.is_none() {
        return Err(Code::InsufficientAccountPermissions.into());
    }

    api.engine.linearize().await?;
    api.engine.read(|cluster| {
        let Ok(container) = cluster.blobs().container(caller.account, name) else {
            let reason = format!("There is no container `{name}`.");
            return Err(Error::new(Code::InvalidRequestBody).because(reason));
        };

        if caller.person.is_some() {
            let owner = container.owner();
            let subject = AccessProperties { owner, ..AccessProperties::default() };
            access::check(
                &caller.who(cluster),
                Right::Change,
                ResourceRef::Container(name),
                &subject,
            )?;
        }
        Ok(container.policies.clone())
    })
}

async fn set_policies(
    api: &BatchApi,
    account: AccountId,
    container: &str,
    policies: Vec<AccessPolicy>,
) -> Result<(), Error> {
    crate::api::blob::policies::check_count(policies.len())
        .map_err(|reason| Error::new(Code::InvalidRequestBody).because(reason))?;

    let change = BlobAction::ContainerPolicies {
        name: container.to_owned(),
        condition: Precondition::default(),
        policies,
    };
    api.engine.propose(account, Action::Blob(Box::new(change))).await??;
    Ok(())
}
