//! Lets an operator make a request in any account, by naming it in [`ACCOUNT_HEADER`].
//!
//! This gives operators no new power, because their backups contain the keys of all accounts.

use super::errors::{Code, Error};
use super::{BatchApi, BatchCaller};
use crate::auth::rights::Principal;
use actix_web::HttpRequest;
use lote_api::access::accounts::ACCOUNT_HEADER;
use lote_core::state::Cluster;
use lote_core::state::accounts::audit::AuditActor;

impl BatchCaller {
    /// Whether the caller is an operator who has named the account of this request.
    pub(crate) fn has_selected_account(&self) -> bool {
        self.agent == AuditActor::Operator
    }
}

/// Moves an authenticated caller into the account that the request selects, if it selects one.
pub(super) async fn apply(
    request: &HttpRequest,
    api: &BatchApi,
    caller: BatchCaller,
) -> Result<BatchCaller, Error> {
    let Some(name) = request.headers().get(ACCOUNT_HEADER) else { return Ok(caller) };
    if api.engine.read(|cluster| caller.who(cluster)) != Principal::Operator {
        return Err(Error::new(Code::InsufficientAccountPermissions).because(
            "Only an operator can select an account. An operator is someone who has a key for the \
             cluster's first account.",
        ));
    }

    // The account may just have been created at another coordinator.
    api.engine.linearize().await?;
    let name = String::from_utf8_lossy(name.as_bytes());
    api.engine.read(|cluster| select(cluster, caller, &name))
}

fn select(cluster: &Cluster, operator: BatchCaller, name: &str) -> Result<BatchCaller, Error> {
    let Some((account, record)) = cluster.account_by_name(name) else {
        return Err(Error::new(Code::InvalidHeaderValue).because(format!(
            "There is no account `{name:.64}`; `lote account list` shows the accounts."
        )));
    };
    Ok(BatchCaller { account, name: record.name.clone(), agent: AuditActor::Operator, ..operator })
}
