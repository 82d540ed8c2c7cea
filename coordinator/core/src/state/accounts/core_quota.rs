//! Stores the most cores that an account's nodes may have together. The allocator enforces it.

use crate::state::apply_context::ApplyContext;
use crate::state::cluster::{Cluster, StateEvent};
use crate::state::keys;
use crate::state::reply::{CommandOutcome, Reply};
use lote_types::model::AccountId;

impl Cluster {
    /// The account's core quota; `None` if it is unlimited.
    pub fn core_quota(&self, account: AccountId) -> Option<u32> {
        self.accounts.get(&account)?.core_quota
    }

    pub(in crate::state) fn set_core_quota(
        &mut self,
        context: &mut ApplyContext,
        cores: Option<u32>,
    ) -> Reply {
        let account = context.account;
        self.account_mut(account)?.core_quota = cores;
        match cores {
            Some(cores) => context.put(keys::core_quota(account), &cores),
            None => context.delete(keys::core_quota(account)),
        }

        // The allocator must look again, as it does when the hosts' capacity changes.
        context.event(StateEvent::HostsChanged);
        Ok(CommandOutcome::Done)
    }
}
