//! Access tokens: credentials that programs use instead of the account's key, for fewer rights or a
//! limited time.
//!
//! The cluster state records a token's number, name, rights and expiry. The holder's token text
//! contains the number and is signed with a key of the account, so these records contain no secret.

use crate::state::cluster::Cluster;
pub use crate::state::subjects::accounts::access::{
    AccessChange, AccessToken, OsUser, Rights, TOKENS_MAX,
};
use lote_types::model::{AccountId, JobKey, MetadataItem, PoolKey, Timestamp};

impl Cluster {
    /// Returns the names of the operating-system users that the account allows.
    pub fn account_users(&self, account: AccountId) -> impl Iterator<Item = &str> {
        let users = self.accounts.get(&account).map(|account| &account.users);
        users.into_iter().flatten().map(String::as_str)
    }

    /// Whether `user` may use the account. The user's identity must still be trusted
    /// (`is_vouched`), and the user must not have been removed and must be on the account's allow
    /// list. The first (operator's) account needs no allow list.
    pub fn admits_user(&self, account: AccountId, user: &OsUser) -> bool {
        let is_listed = || {
            self.accounts.get(&account).is_some_and(|account| account.users.contains(&user.name))
        };
        self.is_vouched(user)
            && !self.is_removed(&user.name)
            && (self.operator() == Some(account) || is_listed())
    }

    /// Returns an account's tokens. Expired tokens are included until the next token is issued.
    pub fn access_tokens(&self, account: AccountId) -> impl Iterator<Item = &AccessToken> {
        self.accounts.get(&account).into_iter().flat_map(|account| account.tokens.values())
    }

    /// The pool on which a job runs.
    pub fn pool_of(&self, job: JobKey) -> Option<PoolKey> {
        let job = self.job(job)?;
        self.pools.key_of(job.account, &job.spec.pool)
    }

    pub fn pool_metadata(&self, pool: PoolKey) -> &[MetadataItem] {
        self.pool(pool).map_or(&[], |pool| &pool.spec.metadata)
    }

    /// Returns the token with this number; `None` if it has expired, was revoked or is suspended.
    pub fn access_token(
        &self,
        account: AccountId,
        number: u64,
        now: Timestamp,
    ) -> Option<&AccessToken> {
        let token = self.accounts.get(&account)?.tokens.get(&number)?;
        (now < token.expires && !self.is_token_suspended(account, number)).then_some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Action, Command, IdempotencyKey};
    use crate::state::reply::RefusalCode;
    use crate::state::testing::{ACCOUNT, World};

    #[test]
    fn a_token_is_good_until_it_ends_or_is_revoked() {
        let mut w = World::new();
        let (account, _) =
            w.cluster.account_by_name("lote").map(|(id, record)| (id, record.clone())).unwrap();
        let issue = |number, name: &str, expires| {
            let name = name.to_owned();
            let token =
                AccessToken { number, name, rights: Rights::Read, expires: Timestamp(expires) };
            Action::AccessChange { change: AccessChange::Issue(token) }
        };
        let revoke =
            |name: &str| Action::AccessChange { change: AccessChange::Revoke(name.to_owned()) };
        let far = u64::MAX;
        let rights = |w: &World, number| {
            w.cluster.access_token(account, number, Timestamp(1)).map(|token| token.rights.clone())
        };
        w.ok(issue(7, "ci", far));
        assert_eq!((rights(&w, 7), rights(&w, 8)), (Some(Rights::Read), None));
        for refused in
            [issue(8, "ci", far), issue(7, "other", far), issue(9, "a b", far), revoke("other")]
        {
            assert_eq!(w.act(refused).unwrap_err().code, RefusalCode::InvalidPropertyValue);
        }
        w.ok(revoke("ci"));
        assert_eq!(rights(&w, 7), None);
        w.ok(issue(8, "short", 1));
        assert_eq!(rights(&w, 8), None);
        // The name of an expired token can be used again.
        w.ok(issue(9, "short", far));
        assert_eq!(
            w.cluster.access_tokens(account).map(|token| token.number).collect::<Vec<_>>(),
            [9]
        );
    }

    #[test]
    fn a_restore_suspends_each_token_until_it_is_enabled() {
        let mut w = World::new();
        let change = |change| Action::AccessChange { change };
        let issue = |number: u64| {
            let name = format!("t{number}");
            let expires = Timestamp(u64::MAX);
            change(AccessChange::Issue(AccessToken { number, name, rights: Rights::All, expires }))
        };
        let valid = |w: &World| {
            let cluster = w.reload();
            assert_eq!(cluster.digest(), w.cluster.digest());
            [1, 2, 3].map(|number| cluster.access_token(ACCOUNT, number, Timestamp(1)).is_some())
        };

        w.ok(issue(1));
        w.ok(issue(2));
        w.ok(change(AccessChange::SuspendAll { restored: Timestamp(1) }));
        w.ok(issue(3));
        assert_eq!(valid(&w), [false, false, true]);

        w.ok(change(AccessChange::Enable("t2".to_owned())));
        assert_eq!(valid(&w), [false, true, true]);
        assert!(w.act(change(AccessChange::Enable("t4".to_owned()))).is_err());
    }

    #[test]
    fn an_account_lists_its_users_and_the_first_is_for_all() {
        let mut w = World::new();
        w.ok(Action::AccountAdd { name: "team".to_owned(), keys: vec![b"k".to_vec()] });
        let [first, team] = ["lote", "team"].map(|name| w.cluster.account_by_name(name).unwrap().0);
        let ann = OsUser { name: "ann".to_owned(), id: 1_001, by: None };
        let mut key = 1_000;
        let mut change = |w: &mut World, change| {
            key += 1;
            let action = Action::AccessChange { change };
            w.apply(Command { account: team, key: IdempotencyKey(key), action })
        };
        assert!(w.cluster.admits_user(first, &ann) && !w.cluster.admits_user(team, &ann));
        change(&mut w, AccessChange::Allow("ann".to_owned())).unwrap();
        assert!(w.cluster.admits_user(team, &ann) && w.reload().admits_user(team, &ann));
        assert_eq!(w.reload().digest(), w.cluster.digest());
        let unknown = OsUser { by: Some("nobody".to_owned()), ..ann.clone() };
        assert!(!w.cluster.admits_user(team, &unknown));
        change(&mut w, AccessChange::Disallow("ann".to_owned())).unwrap();
        assert!(change(&mut w, AccessChange::Disallow("ann".to_owned())).is_err());
        assert!(!w.cluster.admits_user(team, &ann) && !w.reload().admits_user(team, &ann));
        change(&mut w, AccessChange::Allow("ann".to_owned())).unwrap();
        w.ok(Action::AccountRemove { name: "team".to_owned() });
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
