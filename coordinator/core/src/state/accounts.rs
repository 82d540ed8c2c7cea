//! Accounts and their keys.
//!
//! An account has one or two keys. Both are valid, so that programs can rotate keys without
//! downtime. The newest key comes first, and the service signs with it.

pub mod access_tokens;
pub(super) mod applications;
pub mod audit;
pub mod certificates;
mod core_quota;
pub mod credential_history;
mod file_copies;

use super::applying::apply_context::ApplyContext;
use super::applying::stored_message::StoredMessage;
use super::cluster::Cluster;
use super::records::AccountRecord;
use super::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use lote_types::model::AccountId;

impl Cluster {
    pub(super) fn add_account(
        &mut self,
        context: &mut ApplyContext,
        name: &str,
        keys: &[Vec<u8>],
    ) -> Reply {
        if self.account_by_name(name).is_none() {
            let id = self.counters.issue_account();
            let record = AccountRecord { name: name.to_owned(), keys: keys.to_vec() };
            self.accounts.add(context, id, record);
            self.open_account(id);
        }
        Ok(CommandOutcome::Done)
    }

    /// Gives a new or loaded account its empty part in each subject that is indexed by account.
    pub(super) fn open_account(&mut self, id: AccountId) {
        self.pools.open_account(id);
        self.jobs.open_account(id);
        self.schedules.open_account(id);
        self.usage.open_account(id);
    }

    /// Removes an empty account. The first account belongs to the operator and cannot be removed.
    pub(super) fn remove_account(&mut self, context: &mut ApplyContext, name: &str) -> Reply {
        let refuse = |reason: String| {
            Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(reason))
        };

        let Some((id, _)) = self.account_by_name(name) else {
            return Err(Refusal::new(RefusalCode::AccountNotFound)
                .because(format!("There is no account `{name}`.")));
        };
        if Some(id) == self.operator() {
            return refuse(StoredMessage::OperatorAccount { name }.text(context.version));
        }
        let remaining = match self.accounts.get(&id) {
            _ if self.pools.count_of(id) > 0 => "pools",
            _ if self.job_count(id) > 0 => "jobs",
            _ if self.schedules(id, None).next().is_some() => "job schedules",
            Some(account) if !account.applications.is_empty() => "applications",
            _ if self.blobs.list_containers(id, "", "", 1).items.is_empty()
                && self
                    .blobs
                    .containers_with(id, super::jobs::results::CONTAINER_PREFIX)
                    .next()
                    .is_some() =>
            {
                return refuse(StoredMessage::AccountHasResults { name }.text(context.version));
            }
            _ if self.blobs.has_containers(id) => "containers",
            _ => "",
        };
        if !remaining.is_empty() {
            return refuse(format!("`{name}` still has {remaining}; delete them first."));
        }

        self.pools.close_account(id);
        self.jobs.close_account(id);
        self.schedules.close_account(id);
        self.accounts.remove(context, id, |context| self.usage.close_account(context, id));
        Ok(CommandOutcome::Done)
    }

    /// Returns the operator's account: the first account, which was created with the cluster.
    pub fn operator(&self) -> Option<AccountId> {
        self.accounts.ids().next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::command::KeyChange;
    use crate::state::persistence::keys;
    use crate::state::testing::World;

    #[test]
    fn accounts_go_when_they_are_empty_and_the_first_stays() {
        let mut w = World::new();
        let remove = |name: &str| Action::AccountRemove { name: name.to_owned() };
        w.ok(Action::AccountAdd { name: "team".to_owned(), keys: vec![b"k".to_vec()] });
        let refused = Err(RefusalCode::OperationInvalidForCurrentState);
        assert_eq!(w.act(remove("lote")).map_err(|refusal| refusal.code), refused);
        w.ok(remove("team"));
        assert_eq!(
            w.act(remove("team")).map_err(|refusal| refusal.code),
            Err(RefusalCode::AccountNotFound)
        );
        assert_eq!(w.cluster.accounts().count(), 1);
    }

    #[test]
    fn a_removed_account_leaves_neither_its_quota_nor_its_old_keys() {
        let mut w = World::new();
        let team = w.account("team");
        w.act_as(team, Action::CoreQuotaSet { cores: Some(4) }).unwrap();
        for change in [KeyChange::Add(b"new".to_vec()), KeyChange::Remove(b"new".to_vec())] {
            w.act_as(team, Action::AccountKeys { change }).unwrap();
        }

        let rows =
            [keys::core_quota(team), keys::removed_keys(team), keys::credential_history(team)];
        assert!(rows.iter().all(|row| w.rows.contains_key(&row[..])));
        w.ok(Action::AccountRemove { name: "team".to_owned() });
        assert!(!rows.iter().any(|row| w.rows.contains_key(&row[..])));
    }

    #[test]
    fn an_account_has_one_key_or_two() {
        let mut w = World::new();
        let change = |change| Action::AccountKeys { change };
        let add = |key: &str| change(KeyChange::Add(key.into()));
        let remove = |key: &str| change(KeyChange::Remove(key.into()));
        let known = |w: &World| {
            let (_, account) = w.cluster.account_by_name("lote").unwrap();
            account
                .keys
                .iter()
                .map(|key| String::from_utf8_lossy(key).into_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(known(&w), ["key"]);
        let refused = Err(RefusalCode::OperationInvalidForCurrentState);
        assert_eq!(w.act(remove("key")).map_err(|refusal| refusal.code), refused);
        w.ok(remove("other"));
        w.ok(add("new"));
        w.ok(add("new"));
        assert_eq!(known(&w), ["new", "key"]);
        assert_eq!(w.act(add("third")).map_err(|refusal| refusal.code), refused);
        w.ok(remove("key"));
        assert_eq!(known(&w), ["new"]);
    }
}
