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

use super::applying::apply_context::ApplyContext;
use super::applying::stored_message::StoredMessage;
use super::cluster::{Cluster, StateEvent};
use super::command::KeyChange;
use super::index::IndexedAccount;
use super::persistence::keys;
use super::records::AccountRecord;
use super::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use lote_types::model::AccountId;

pub(crate) const KEYS_MAX: usize = 2;

impl Cluster {
    pub(super) fn add_account(
        &mut self,
        context: &mut ApplyContext,
        name: &str,
        keys: &[Vec<u8>],
    ) -> Reply {
        if self.account_by_name(name).is_some() {
            return Ok(CommandOutcome::Done);
        }

        self.meta.last_account = self.meta.last_account.next();
        let id = self.meta.last_account;
        let record = AccountRecord { name: name.to_owned(), keys: keys.to_vec() };
        context.put(keys::account(id), &record);
        self.accounts.insert(id, IndexedAccount::new(record));
        context.event(StateEvent::MembersChanged);
        Ok(CommandOutcome::Done)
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
            Some(account) if !account.pools.is_empty() => "pools",
            Some(account) if !account.jobs.is_empty() => "jobs",
            Some(account) if !account.schedules.is_empty() => "job schedules",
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

        for number in self.access_tokens(id).map(|token| token.number).collect::<Vec<_>>() {
            context.delete(keys::access_token(id, number));
        }
        for user in self.account_users(id) {
            context.delete(keys::account_user(id, user));
        }
        self.remove_retention(context, id);
        self.forget_own_account(context, id);
        for thumbprint in self
            .certificates(id)
            .map(|certificate| certificate.thumbprint.clone())
            .collect::<Vec<_>>()
        {
            context.delete(keys::certificate(id, &thumbprint));
        }

        if let Some(account) = self.accounts.get(&id) {
            for (person, recent) in &account.recent_usage {
                if recent.used() != Default::default() {
                    context.delete(keys::recent_usage(id, person.as_deref()));
                }
            }
            for person in account.overdue_starts.keys() {
                context.delete(keys::overdue_start(id, person.as_deref()));
            }
            account.ledger.delete_rows(context, id);
            for position in account.samples.all().keys() {
                context.delete(keys::sample(id, *position));
            }

            if account.core_quota.is_some() {
                context.delete(keys::core_quota(id));
            }
            if account.credential_history.is_some() {
                context.delete(keys::credential_history(id));
            }
            if !account.removed_keys.is_empty() {
                context.delete(keys::removed_keys(id));
            }
        }

        context.delete(keys::account(id));
        self.accounts.remove(&id);
        Ok(CommandOutcome::Done)
    }

    /// Returns the operator's account: the first account, which was created with the cluster.
    pub fn operator(&self) -> Option<AccountId> {
        self.accounts.keys().next().copied()
    }

    pub(super) fn change_keys(&mut self, context: &mut ApplyContext, change: &KeyChange) -> Reply {
        let id = context.account;
        let refuse = |reason: String| {
            Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(reason))
        };

        let record = &mut self.account_mut(id)?.record;
        match change {
            KeyChange::Add(key) if record.keys.contains(key) => return Ok(CommandOutcome::Done),
            KeyChange::Add(_) if record.keys.len() >= KEYS_MAX => {
                return refuse(StoredMessage::TooManyKeys.text(context.version));
            }
            KeyChange::Add(key) => record.keys.insert(0, key.clone()),
            KeyChange::Remove(key) if !record.keys.contains(key) => {
                return Ok(CommandOutcome::Done);
            }
            KeyChange::Remove(_) if record.keys.len() < KEYS_MAX => {
                return refuse(StoredMessage::OnlyKey.text(context.version));
            }
            KeyChange::Remove(key) => record.keys.retain(|known| known != key),
        }

        context.put(keys::account(id), &*record);
        match change {
            KeyChange::Remove(key) => self.remember_removed_key(context, key),
            KeyChange::Add(_) if self.version() >= super::ClusterVersion::V19 => {
                let now = context.now;
                self.change_credential_history(context, |history| history.key_added = Some(now));
            }
            KeyChange::Add(_) => {}
        }
        Ok(CommandOutcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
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
