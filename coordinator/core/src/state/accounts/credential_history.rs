//! What the cluster remembers about an account's keys and tokens, besides the credentials
//! themselves. Since cluster version 19.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use lote_types::model::{AccountId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialHistory {
    /// When a key was last added. Tasks that were launched earlier have the older key's signatures.
    pub key_added: Option<Timestamp>,
    /// When the cluster was last restored from a backup.
    pub restored: Option<Timestamp>,
    /// The numbers of the tokens from that backup that are still suspended. They may have been
    /// revoked after the backup was made.
    pub suspended_tokens: BTreeSet<u64>,
}

impl Cluster {
    pub fn credential_history(&self, account: AccountId) -> Option<&CredentialHistory> {
        self.accounts.get(&account)?.credential_history.as_ref()
    }

    pub fn is_token_suspended(&self, account: AccountId, number: u64) -> bool {
        self.credential_history(account)
            .is_some_and(|history| history.suspended_tokens.contains(&number))
    }

    /// Changes the history of the command's account.
    pub(super) fn change_credential_history(
        &mut self,
        context: &mut ApplyContext,
        change: impl FnOnce(&mut CredentialHistory),
    ) {
        let id = context.account;
        if let Some(account) = self.accounts.get_mut(&id) {
            let history = account.credential_history.get_or_insert_default();
            change(history);
            context.put(keys::credential_history(id), &*history);
        }
    }
}
