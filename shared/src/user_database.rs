//! Looks up this machine's users and groups.
//!
//! Look-ups run `getent`, so that they include directory services such as LDAP. A statically linked
//! program cannot load those services through the C library. All functions here block.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
const DATABASE_BYTES_MAX: u64 = 256 << 20;
/// The exit code of `getent` for an entry that does not exist.
const NOT_FOUND: i32 = 2;

/// An entry of the `passwd` database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserEntry {
    pub name: String,
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    pub comment: String,
    pub home: PathBuf,
    pub shell: String,
}

/// An entry of the `group` database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupEntry {
    pub name: String,
    pub gid: u32,
}

impl UserEntry {
    /// Parses a line in the format of `/etc/passwd`.
    pub fn parse(line: &str) -> Option<UserEntry> {
        let fields: Vec<&str> = line.split(':').collect();
        // A directory service may put colons into the comment.
        let [name, _, uid, gid, comment @ .., home, shell] = &fields[..] else {
            return None;
        };

        Some(UserEntry {
            name: (*name).to_owned(),
            uid: uid.parse().ok()?,
            gid: gid.parse().ok()?,
            comment: comment.join(":"),
            home: home.into(),
            shell: (*shell).to_owned(),
        })
    }
}

impl GroupEntry {
    fn parse(line: &str) -> Option<GroupEntry> {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let gid = fields.nth(1)?.parse().ok()?;
        Some(GroupEntry { name, gid })
    }
}

/// The machine's users and groups, from all of its sources.
///
/// A look-up returns `None` only if the entry does not exist. Any other failure is an error, since
/// the entry may exist.
#[derive(Debug, Clone, Copy)]
pub struct UserDatabase {
    /// How long to wait for an answer; a directory service may hang.
    pub timeout: Duration,
    /// Where to find `getent`, if not in this process's `PATH`.
    pub search_path: Option<&'static str>,
}

impl Default for UserDatabase {
    fn default() -> UserDatabase {
        UserDatabase::with_timeout(DEFAULT_TIMEOUT)
    }
}

impl UserDatabase {
    pub const fn with_timeout(timeout: Duration) -> UserDatabase {
        UserDatabase { timeout, search_path: None }
    }

    /// Finds a user by name or by id.
    pub fn user(&self, key: &str) -> io::Result<Option<UserEntry>> {
        self.find("passwd", key, UserEntry::parse)
    }

    /// Finds a group by name or by id.
    pub fn group(&self, key: &str) -> io::Result<Option<GroupEntry>> {
        self.find("group", key, GroupEntry::parse)
    }

    /// Lists all users. With a large directory service this can take minutes.
    pub fn all_users(&self) -> io::Result<Vec<UserEntry>> {
        let lines = self.run("getent", &["passwd"])?.unwrap_or_default();
        Ok(lines.lines().filter_map(UserEntry::parse).collect())
    }

    /// The ids of a user's groups. The first is the primary group.
    pub fn groups_of(&self, name: &str) -> io::Result<Vec<u32>> {
        let ids = self.run("id", &["-G", "--", name])?.unwrap_or_default();
        Ok(ids.split_whitespace().filter_map(|id| id.parse().ok()).collect())
    }

    fn find<T>(
        &self,
        database: &str,
        key: &str,
        parse: fn(&str) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let Some(output) = self.run("getent", &[database, "--", key])? else {
            return Ok(None);
        };

        let entry = output.lines().next().and_then(parse);
        entry
            .map(Some)
            .ok_or_else(|| io::Error::other(format!("`getent {database} {key}` printed no entry")))
    }

    /// Returns the program's output, or `None` if it reports that the entry does not exist.
    fn run(&self, program: &str, arguments: &[&str]) -> io::Result<Option<String>> {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        if let Some(path) = self.search_path {
            command.env("PATH", path);
        }
        let mut child = command.spawn().map_err(|error| {
            io::Error::new(error.kind(), format!("`{program}` could not be started: {error}"))
        })?;

        // Read on another thread, because a read from a pipe has no timeout.
        let stdout = child.stdout.take().expect("the output is piped");
        let (sender, receiver) = mpsc::sync_channel(1);
        let reader = std::thread::Builder::new().spawn(move || sender.send(read_bounded(stdout)));
        let output = reader.and_then(|_| {
            receiver.recv_timeout(self.timeout).unwrap_or_else(|_| Err(self.timed_out(program)))
        });
        if output.is_err() {
            // This fails only if the program has ended by itself.
            let _ = child.kill();
        }

        let status = child.wait()?;
        let output = output?;
        match status.code() {
            Some(0) => Ok(Some(output)),
            Some(NOT_FOUND) => Ok(None),
            _ => Err(io::Error::other(format!("`{program}` failed ({status})"))),
        }
    }

    fn timed_out(&self, program: &str) -> io::Error {
        let message = format!("`{program}` did not answer within {} s", self.timeout.as_secs());
        io::Error::new(io::ErrorKind::TimedOut, message)
    }
}

/// Finds a user by name or id, for callers that can do without an answer. If the look-up fails, as
/// in a container without `getent`, only the local users are searched.
pub fn best_effort_user(key: &str) -> Option<UserEntry> {
    UserDatabase::default().user(key).unwrap_or_else(|_| {
        local_users().ok()?.into_iter().find(|user| user.name == key || key.parse() == Ok(user.uid))
    })
}

/// Like [`best_effort_user`], for a group.
pub fn best_effort_group(key: &str) -> Option<GroupEntry> {
    UserDatabase::default().group(key).unwrap_or_else(|_| {
        let mut groups = local_groups().ok()?.into_iter();
        groups.find(|group| group.name == key || key.parse() == Ok(group.gid))
    })
}

/// The users in `/etc/passwd`, without those of a directory service.
pub fn local_users() -> io::Result<Vec<UserEntry>> {
    let lines = read_bounded(File::open("/etc/passwd")?)?;
    Ok(lines.lines().filter_map(UserEntry::parse).collect())
}

/// The groups in `/etc/group`, without those of a directory service.
pub fn local_groups() -> io::Result<Vec<GroupEntry>> {
    let lines = read_bounded(File::open("/etc/group")?)?;
    Ok(lines.lines().filter_map(GroupEntry::parse).collect())
}

fn read_bounded(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if source.take(DATABASE_BYTES_MAX).read_to_end(&mut bytes)? as u64 == DATABASE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A database whose `getent` is this shell script.
    fn database_with_getent(script: &str) -> (UserDatabase, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        // Another process writes the file. If this one did, a child that another test forks could
        // inherit the open file, and starting the script would fail with ETXTBSY.
        let write = r#"printf '#!/bin/sh\n%s\n' "$1" >getent && chmod +x getent"#;
        let mut shell = Command::new("sh");
        assert!(
            shell
                .args(["-c", write, "sh", script])
                .current_dir(&folder)
                .status()
                .unwrap()
                .success()
        );

        let path = format!("{}:/usr/bin:/bin", folder.path().display());
        (UserDatabase { search_path: Some(path.leak()), ..UserDatabase::default() }, folder)
    }

    #[test]
    fn root_is_found_by_name_and_by_id() {
        let database = UserDatabase::default();
        let root = database.user("root").unwrap().unwrap();

        assert_eq!(root.uid, 0);
        assert_eq!(database.user("0").unwrap().as_ref(), Some(&root));
        assert_eq!(database.group("0").unwrap().unwrap().name, "root");
        assert_eq!(database.groups_of("root").unwrap()[0], 0);
        assert!(local_users().unwrap().contains(&root));
    }

    #[test]
    fn an_unknown_name_is_no_error_even_if_it_looks_like_an_option() {
        for name in ["lote-no-such-user", "--help"] {
            assert_eq!(UserDatabase::default().user(name).unwrap(), None, "{name}");
        }
    }

    #[test]
    fn a_user_of_a_directory_service_is_found() {
        let (database, _folder) =
            database_with_getent("echo 'anna:*:7001:70:Anna, room: 4:/home/anna:/bin/zsh'");

        let anna = database.user("anna").unwrap().unwrap();
        assert_eq!((anna.uid, anna.gid), (7001, 70));
        assert_eq!((anna.comment.as_str(), anna.shell.as_str()), ("Anna, room: 4", "/bin/zsh"));
    }

    #[test]
    fn a_failed_look_up_is_not_taken_for_an_unknown_user() {
        for script in ["exit 1", "echo '+::::::'"] {
            let (database, _folder) = database_with_getent(script);
            assert!(database.user("anna").is_err(), "{script}");
        }
    }

    #[test]
    fn a_look_up_that_hangs_times_out() {
        let (database, _folder) = database_with_getent("exec sleep 600");
        let database = UserDatabase { timeout: Duration::from_millis(50), ..database };

        assert_eq!(database.user("anna").unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
