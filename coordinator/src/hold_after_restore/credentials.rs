//! Closes the ways into a restored cluster that may have been closed after its backup was made.
//!
//! Programs' access tokens are only suspended, because replacing one means changing the program's
//! settings. Logins, browser sessions and join tokens are revoked.

use crate::auth::bearer::TokenAudience;
use crate::clock;
use crate::engine::Engine;
use crate::membership::members::{Error, propose_with_retry};
use lote_core::state::accounts::access_tokens::{AccessChange, AccessToken};
use lote_core::state::{Action, Cluster};
use lote_types::model::AccountId;

pub(super) async fn suspend(engine: &Engine) -> Result<(), Error> {
    let now = clock::wall();
    let join_tokens: Vec<_> = engine.read(|cluster| {
        cluster.tokens().filter(|token| token.is_usable(now)).map(|token| token.id).collect()
    });
    for token in join_tokens {
        propose_with_retry(engine, Action::TokenRevoke { token }).await??;
    }

    let accounts: Vec<AccountId> =
        engine.read(|cluster| cluster.accounts().map(|(id, _)| id).collect());
    for account in accounts {
        for change in engine.read(|cluster| access_changes(cluster, account)) {
            engine.propose(account, Action::AccessChange { change }).await??;
        }
    }
    Ok(())
}

fn access_changes(cluster: &Cluster, account: AccountId) -> Vec<AccessChange> {
    let sign_ins = cluster.access_tokens(account).filter(|token| is_sign_in(token));

    let mut changes: Vec<_> =
        sign_ins.map(|token| AccessChange::Revoke(token.name.clone())).collect();
    changes.push(AccessChange::SuspendAll { restored: clock::wall() });
    changes
}

fn is_sign_in(token: &AccessToken) -> bool {
    token.rights.user().is_some() || TokenAudience::from_token(token) != TokenAudience::Interfaces
}
