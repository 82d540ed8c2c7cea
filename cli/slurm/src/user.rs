//! Looks up this machine's users by their ids.

use lote_client::Client;
use std::fs;

fn read_passwd() -> String {
    fs::read_to_string("/etc/passwd").unwrap_or_default()
}

fn find_name(database: &str, uid: u32) -> Option<&str> {
    let mut lines = database.lines().map(|line| line.split(':'));
    lines.find_map(|mut line| {
        let name = line.next()?;
        (line.nth(1)?.parse() == Ok(uid)).then_some(name)
    })
}

fn find_id(database: &str, name: &str) -> Option<u32> {
    let mut lines = database.lines().map(|line| line.split(':'));
    lines.find_map(|mut line| (line.next()? == name).then(|| line.nth(1)?.parse().ok())?)
}

/// The current user's id and name. For a user that only a directory service knows, the name is the
/// login name.
pub fn current() -> (u32, String) {
    let uid = rustix::process::getuid().as_raw();
    let login = || std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
    let name = find_name(&read_passwd(), uid).map(str::to_owned).or_else(|| login().ok());
    (uid, name.unwrap_or_else(|| uid.to_string()))
}

/// The caller's name in the cluster. A login can have another name than the user of this machine.
pub fn caller_name(client: &Client) -> String {
    client.person().unwrap_or_else(|| current().1)
}

/// The name of a user who may be given by number.
pub fn resolve_name(text: &str) -> String {
    let by_number =
        text.parse().ok().and_then(|uid| find_name(&read_passwd(), uid).map(str::to_owned));
    by_number.unwrap_or_else(|| text.to_owned())
}

pub fn group_name(gid: u32) -> String {
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    find_name(&groups, gid).map_or_else(|| gid.to_string(), str::to_owned)
}

pub fn find_uid(name: &str) -> Option<u32> {
    find_id(&read_passwd(), name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_both_ways() {
        let users =
            "root:x:0:0:root:/root:/bin/sh\nanna:x:1001:1001::/home/anna:/bin/bash\nbroken\n";
        assert_eq!((find_name(users, 1001), find_name(users, 7)), (Some("anna"), None));
        assert_eq!((find_id(users, "anna"), find_id(users, "ben")), (Some(1001), None));
    }
}
