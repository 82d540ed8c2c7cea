//! The names and ids of users and groups, as Slurm's commands show them.

use lote_client::Client;
use lote_shared::user_database::{GroupEntry, UserEntry, best_effort_group, best_effort_user};
use std::cell::RefCell;
use std::collections::BTreeMap;

type LookupCache<T> = RefCell<BTreeMap<String, Option<T>>>;

// A listing asks for the same few users on every row, and each look-up starts a process.
thread_local! {
    static USERS: LookupCache<UserEntry> = LookupCache::default();
    static GROUPS: LookupCache<GroupEntry> = LookupCache::default();
}

fn find_user(key: &str) -> Option<UserEntry> {
    USERS.with_borrow_mut(|users| {
        users.entry(key.to_owned()).or_insert_with(|| best_effort_user(key)).clone()
    })
}

fn find_group(key: &str) -> Option<GroupEntry> {
    GROUPS.with_borrow_mut(|groups| {
        groups.entry(key.to_owned()).or_insert_with(|| best_effort_group(key)).clone()
    })
}

/// The current user's id and name. If the machine has no name for the id, as in many containers,
/// the name comes from the environment.
pub fn current() -> (u32, String) {
    let uid = rustix::process::getuid().as_raw();
    let login = || std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
    let name = find_user(&uid.to_string()).map(|user| user.name).or_else(|| login().ok());
    (uid, name.unwrap_or_else(|| uid.to_string()))
}

/// The caller's name in the cluster. A login can have another name than the user of this machine.
pub fn caller_name(client: &Client) -> String {
    client.person().unwrap_or_else(|| current().1)
}

/// The name of a user who may be given by number.
pub fn resolve_name(text: &str) -> String {
    let by_number = text.parse::<u32>().ok().and_then(|_| find_user(text));
    by_number.map_or_else(|| text.to_owned(), |user| user.name)
}

pub fn group_name(gid: u32) -> String {
    find_group(&gid.to_string()).map_or_else(|| gid.to_string(), |group| group.name)
}

/// The primary group of a user. The machine may have no entry for the caller, as in a container.
pub(crate) fn find_gid(name: &str) -> Option<u32> {
    let own = || (current().1 == name).then(|| rustix::process::getgid().as_raw());
    find_user(name).map(|user| user.gid).or_else(own)
}

pub fn find_uid(name: &str) -> Option<u32> {
    find_user(name).map(|user| user.uid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_both_ways_and_unknown_ids_stay_numbers() {
        assert_eq!(resolve_name("0"), "root");
        assert_eq!(find_uid("root"), Some(0));
        assert_eq!(group_name(0), "root");

        assert_eq!(resolve_name("3999999999"), "3999999999");
        assert_eq!(find_uid("lote-no-such-user"), None);
        assert_eq!(group_name(3_999_999_999), "3999999999");
    }
}
