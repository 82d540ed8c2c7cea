//! Stores the most cores that an account's nodes may have together. The allocator enforces it.
//!
//! Tasks can reserve more cores than their nodes have. The quota does not forbid that, but such
//! tasks go after those of other accounts.

use crate::state::cluster::Cluster;
use lote_types::model::AccountId;

impl Cluster {
    /// The account's core quota; `None` if it is unlimited.
    pub fn core_quota(&self, account: AccountId) -> Option<u32> {
        self.accounts.get(&account)?.core_quota
    }

    /// The cores that the account's running tasks reserve, rounded up. A task that takes only slots
    /// counts as its part of its node.
    pub fn reserved_cores(&self, account: AccountId) -> u64 {
        let users = self
            .usage
            .of_account(account)
            .into_iter()
            .flat_map(|account| account.recent_usage.values());
        users.map(|usage| usage.running.amount.millicores).sum::<u64>().div_ceil(1_000)
    }

    /// The part of the quota that the account's assigned and running tasks leave; `None` if the
    /// account is unlimited.
    pub(crate) fn unreserved_quota_millicores(&self, account: AccountId) -> Option<u64> {
        let quota = u64::from(self.core_quota(account)?) * 1_000;
        let users = self.usage.of_account(account)?.recent_usage.values();
        Some(quota.saturating_sub(users.map(|usage| usage.held.work.amount.millicores).sum()))
    }
}
