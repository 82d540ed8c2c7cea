//! What the cluster remembers about an account's keys and tokens, besides the credentials
//! themselves. Since cluster version 19.

use crate::state::cluster::Cluster;
use crate::state::subjects::accounts::access::CredentialHistory;
use lote_types::model::AccountId;

impl Cluster {
    pub fn credential_history(&self, account: AccountId) -> Option<&CredentialHistory> {
        self.accounts.get(&account)?.credential_history.as_ref()
    }

    pub fn is_token_suspended(&self, account: AccountId, number: u64) -> bool {
        self.credential_history(account)
            .is_some_and(|history| history.suspended_tokens.contains(&number))
    }
}
