//! Looks up this machine's users by their ids.

use lote_client::Client;
use std::fs;

fn users() -> String {
    fs::read_to_string("/etc/passwd").unwrap_or_default()
}

fn named(users: &str, uid: u32) -> Option<&str> {
    let mut lines = users.lines().map(|line| line.split(':'));
    lines.find_map(|mut line| {
        let name = line.next()?;
        (line.nth(1)?.parse() == Ok(uid)).then_some(name)
    })
}

fn numbered(users: &str, name: &str) -> Option<u32> {
    let mut lines = users.lines().map(|line| line.split(':'));
    lines.find_map(|mut line| (line.next()? == name).then(|| line.nth(1)?.parse().ok())?)
}

/// The current user's id and name. For a user that only a directory service knows, the name is the
/// login name.
pub fn own() -> (u32, String) {
    let uid = rustix::process::getuid().as_raw();
    let login = || std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
    let name = named(&users(), uid).map(str::to_owned).or_else(|| login().ok());
    (uid, name.unwrap_or_else(|| uid.to_string()))
}

/// The caller's name in the cluster. A login can have another name than the user of this machine.
pub fn me(client: &Client) -> String {
    client.person().unwrap_or_else(|| own().1)
}

/// The name of a user who may be given by number.
pub fn name(text: &str) -> String {
    let by_number = text.parse().ok().and_then(|uid| named(&users(), uid).map(str::to_owned));
    by_number.unwrap_or_else(|| text.to_owned())
}

pub fn group(gid: u32) -> String {
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    named(&groups, gid).map_or_else(|| gid.to_string(), str::to_owned)
}

pub fn number(name: &str) -> Option<u32> {
    numbered(&users(), name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_both_ways() {
        let users =
            "root:x:0:0:root:/root:/bin/sh\nanna:x:1001:1001::/home/anna:/bin/bash\nbroken\n";
        assert_eq!((named(users, 1001), named(users, 7)), (Some("anna"), None));
        assert_eq!((numbered(users, "anna"), numbered(users, "ben")), (Some(1001), None));
    }
}
