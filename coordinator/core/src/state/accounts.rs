//! Accounts and their keys.
//!
//! An account has one or two keys. Both are valid, so that programs can rotate keys without
//! downtime. The newest key comes first, and the service signs with it.

pub mod access;
pub(super) mod applications;
pub mod audit;
pub mod certificates;

use super::cluster::Cluster;
use super::command::KeyChange;
use super::index::Account;
use super::keys;
use super::records::AccountRecord;
use super::reply::{Outcome, Refusal, RefusalCode, Reply};
use super::step::Step;
use lote_types::model::AccountId;

pub const KEYS_MAX: usize = 2;

impl Cluster {
    pub(super) fn add_account(&mut self, step: &mut Step, name: &str, keys: &[Vec<u8>]) -> Reply {
        if self.account_by_name(name).is_some() {
            return Ok(Outcome::Done);
        }

        self.meta.last_account = self.meta.last_account.next();
        let id = self.meta.last_account;
        let record = AccountRecord { name: name.to_owned(), keys: keys.to_vec() };
        step.put(keys::account(id), &record);
        self.accounts.insert(id, Account::new(record));
        Ok(Outcome::Done)
    }

    /// Removes an empty account. The first account belongs to the operator and cannot be removed.
    pub(super) fn remove_account(&mut self, step: &mut Step, name: &str) -> Reply {
        let refuse = |why: String| {
            Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(why))
        };

        let Some((id, _)) = self.account_by_name(name) else {
            return Err(Refusal::new(RefusalCode::AccountNotFound)
                .because(format!("There is no account `{name}`.")));
        };
        if Some(id) == self.operator() {
            return refuse(format!(
                "`{name}` is the operator's account, by which the cluster is run."
            ));
        }
        let has = match self.accounts.get(&id) {
            Some(account) if !account.pools.is_empty() => "pools",
            Some(account) if !account.jobs.is_empty() => "jobs",
            Some(account) if !account.schedules.is_empty() => "job schedules",
            Some(account) if !account.applications.is_empty() => "applications",
            _ if self.blobs.list_containers(id, "", "", 1).items.is_empty()
                && self.blobs.containers_with(id, super::folders::CONTAINERS).next().is_some() =>
            {
                return refuse(format!(
                    "`{name}` still has results of deleted jobs, which go within ten minutes, or \
                     after seven days if they never came back (`lote job pull --discard`); try \
                     again then."
                ));
            }
            _ if self.blobs.has_containers(id) => "containers",
            _ => "",
        };
        if !has.is_empty() {
            return refuse(format!("`{name}` still has {has}; delete them first."));
        }

        for number in self.access_tokens(id).map(|token| token.number).collect::<Vec<_>>() {
            step.delete(keys::access_token(id, number));
        }
        for user in self.account_users(id) {
            step.delete(keys::account_user(id, user));
        }
        self.forget_retention(step, id);
        for thumbprint in
            self.certificates(id).map(|known| known.thumbprint.clone()).collect::<Vec<_>>()
        {
            step.delete(keys::certificate(id, &thumbprint));
        }

        if let Some(account) = self.accounts.get(&id) {
            for (person, recent) in &account.people {
                if recent.used() != Default::default() {
                    step.delete(keys::recent(id, person.as_deref()));
                }
            }
            for person in account.overdue_starts.keys() {
                step.delete(keys::overdue_start(id, person.as_deref()));
            }
            account.ledger.forget(step, id);
            for place in account.samples.all().keys() {
                step.delete(keys::sample(id, *place));
            }
        }

        step.delete(keys::account(id));
        self.accounts.remove(&id);
        Ok(Outcome::Done)
    }

    /// Returns the operator's account: the first account, which was created with the cluster.
    pub fn operator(&self) -> Option<AccountId> {
        self.accounts.keys().next().copied()
    }

    pub(super) fn change_keys(&mut self, step: &mut Step, change: &KeyChange) -> Reply {
        let id = step.account;
        let refuse = |why: &str| {
            Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(why))
        };

        let record = &mut self.account_mut(id)?.record;
        match change {
            KeyChange::Add(key) if record.keys.contains(key) => return Ok(Outcome::Done),
            KeyChange::Add(_) if record.keys.len() >= KEYS_MAX => {
                return refuse(
                    "The account has two keys already; remove the one that nobody uses any more.",
                );
            }
            KeyChange::Add(key) => record.keys.insert(0, key.clone()),
            KeyChange::Remove(key) if !record.keys.contains(key) => return Ok(Outcome::Done),
            KeyChange::Remove(_) if record.keys.len() < KEYS_MAX => {
                return refuse("It is the only key of the account; add another one first.");
            }
            KeyChange::Remove(key) => record.keys.retain(|known| known != key),
        }

        step.put(keys::account(id), &*record);
        Ok(Outcome::Done)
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
