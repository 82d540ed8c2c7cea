//! `--account-group`: the Unix group with which an account's tasks use shared folders.
//!
//! It becomes the primary group of the account's generated users, because an NFS server with
//! `manage-gids` discards all other groups that a client sends. The pool's group stays a
//! supplementary one.

use super::{TaskUser, TaskUsers, ids};
use lote_shared::user_database::UserDatabase;
use lote_types::protocol::host::NodeGrant;
use std::collections::BTreeMap;

/// Lower ids belong to the system's groups, of which some, such as `docker`, lead to root.
const GROUP_ID_MIN: u32 = 1_000;
/// `nogroup`, which NFS gives to strangers, and the two forms of -1.
const RESERVED_IDS: [u32; 3] = [65_534, 65_535, u32::MAX];

/// The group ids of accounts, by the accounts' names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccountGroups(BTreeMap<String, u32>);

impl AccountGroups {
    /// Parses values of the form `ACCOUNT=GROUP`, and looks up the groups' names. Blocking.
    pub fn parse(values: &[String]) -> Result<AccountGroups, String> {
        let mut groups = AccountGroups::default();
        for value in values {
            groups
                .add(value)
                .map_err(|reason| format!("invalid --account-group `{value}`: {reason}"))?;
        }
        Ok(groups)
    }

    fn add(&mut self, value: &str) -> Result<(), String> {
        let (account, group) = value
            .split_once('=')
            .filter(|(account, group)| !account.is_empty() && !group.is_empty())
            .ok_or("expected ACCOUNT=GROUP, such as vfx=artists")?;
        if !account.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
            return Err("an account's name has only lowercase letters and digits".to_owned());
        }

        let id = find_group(group)?;
        if id < GROUP_ID_MIN || RESERVED_IDS.contains(&id) {
            return Err(format!(
                "the id {id} belongs to the system; use an ordinary group, whose id is at least \
                 {GROUP_ID_MIN}"
            ));
        }

        match self.0.insert(account.to_owned(), id) {
            None => Ok(()),
            Some(_) => Err(format!("the account `{account}` can have only one group")),
        }
    }

    /// Fails unless a worker can give tasks these groups. `users` is the result of
    /// [`TaskUsers::choose`].
    pub fn check(&self, users: TaskUsers) -> Result<(), String> {
        if users == TaskUsers::Worker && !self.0.is_empty() {
            let reason = "--account-group cannot be used while tasks run as the worker's user; \
                          start the worker as root, with `--task-users own` or `people`";
            return Err(reason.to_owned());
        }

        match self.0.iter().find(|(_, id)| ids::range().contains(id)) {
            None => Ok(()),
            Some((account, id)) => Err(format!(
                "invalid --account-group for `{account}`: this worker may give the id {id} to any \
                 pool; use a group whose id is below {}",
                ids::range().start
            )),
        }
    }

    /// Gives a pool's generated user the account's group. The jobs of signed-in users gain nothing,
    /// because each of them has a group with the user's own id.
    pub(crate) fn apply(&self, user: &mut TaskUser, node: &NodeGrant) {
        if let Some(group) = self.0.get(node.account_name.as_str())
            && user.is_of_pool()
            && user.credentials.group != user.credentials.user
        {
            user.credentials.group = *group;
        }
    }
}

/// A number needs no entry on this machine, since only the file server may know the group.
fn find_group(group: &str) -> Result<u32, String> {
    if let Ok(id) = group.parse() {
        return Ok(id);
    }

    match UserDatabase::default().group(group) {
        Ok(Some(entry)) => Ok(entry.gid),
        Ok(None) => Err(format!("this machine has no group `{group}`; create it, or give its id")),
        Err(error) => Err(format!("could not look up the group ({error}); give its id instead")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_groups_are_refused() {
        for (values, users, reason) in [
            ("vfx", TaskUsers::Own, "expected ACCOUNT=GROUP"),
            ("vfx=", TaskUsers::Own, "expected ACCOUNT=GROUP"),
            ("VFX=2000", TaskUsers::Own, "lowercase"),
            ("vfx=root", TaskUsers::Own, "the id 0 belongs to the system"),
            ("vfx=999", TaskUsers::Own, "belongs to the system"),
            ("vfx=4294967295", TaskUsers::Own, "belongs to the system"),
            ("vfx=lote-no-such-group", TaskUsers::Own, "has no group"),
            ("vfx=2000 vfx=2001", TaskUsers::Own, "only one group"),
            ("vfx=2000000000", TaskUsers::Own, "to any pool"),
            ("vfx=2000", TaskUsers::Worker, "as root"),
        ] {
            let values: Vec<String> = values.split(' ').map(str::to_owned).collect();
            let refusal = AccountGroups::parse(&values).and_then(|groups| groups.check(users));
            assert!(refusal.unwrap_err().contains(reason), "{values:?}");
        }
    }
}
