//! Temporary SSH logins to a node.
//!
//! The SSH server accepts only system users, so the worker creates them if the operator allows it
//! (`--node-users`). The passwd database is the only record. Each user's comment field names its
//! worker, node and expiry, so a restarted worker recognises its users and removes no others.

use crate::machine::clock::HostClock;
use crate::users::ids::is_pool_id;
use crate::users::permissions::acting_as;
use lote_keeper::protocol::wire::UnixCredentials;
use lote_shared::user_database::{UserDatabase, UserEntry, local_groups};
use lote_types::model::Timestamp;
use lote_types::protocol::files::Error;
use lote_types::protocol::logins::{LoginChange, LoginCredentials};
use parking_lot::Mutex;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

const NAME_MAX: usize = 32;
const DAY_MS: u64 = 24 * 3_600_000;
/// Listing all users of a directory service can take minutes.
const LISTING_TIMEOUT: Duration = Duration::from_secs(600);
/// The groups whose members may become root on common Linux distributions.
const ADMIN_GROUPS: [&str; 2] = ["sudo", "wheel"];

/// The users of one worker's nodes.
#[derive(Debug)]
pub struct Logins {
    /// Distinguishes this worker's users from the users of other workers on the same machine.
    worker: String,
    /// The folder that contains the directories of this worker's nodes.
    nodes_dir: PathBuf,
    clock: HostClock,
    /// Serialises changes to the passwd database.
    passwd_lock: Mutex<()>,
}

/// An entry of the passwd database.
#[derive(Debug, PartialEq, Eq)]
struct PasswdEntry {
    name: String,
    user: u32,
    group: u32,
    home: PathBuf,
    /// The user's node and expiry; `None` if this worker did not create the user.
    node_and_expiry: Option<(String, Timestamp)>,
}

impl Logins {
    pub fn new(worker: String, nodes_dir: PathBuf) -> Arc<Logins> {
        Arc::new(Logins { worker, nodes_dir, clock: HostClock::new(), passwd_lock: Mutex::new(()) })
    }

    /// Carries out a login request for the node with this root.
    pub async fn carry_out(self: &Arc<Self>, root: &Path, login: LoginChange) -> Result<(), Error> {
        let this = Arc::clone(self);
        let root = root.to_owned();
        let result = tokio::task::spawn_blocking(move || {
            let _guard = this.passwd_lock.lock();
            this.apply(&root, login)
        });
        result.await.unwrap_or_else(|error| Err(Error::Io(error.to_string())))
    }

    /// Removes expired users, and the users of deleted nodes.
    pub async fn remove_ended(self: &Arc<Self>) {
        let this = Arc::clone(self);
        let result = tokio::task::spawn_blocking(move || {
            let _guard = this.passwd_lock.lock();
            let now = this.clock.now().time;
            for entry in this.passwd_entries().unwrap_or_default() {
                let Some((node, expires)) = &entry.node_and_expiry else { continue };
                if (*expires <= now || is_orphaned(&entry, &this.nodes_dir.join(node)))
                    && let Err(error) = remove_user(&entry)
                {
                    tracing::warn!(
                        user = entry.name,
                        %error,
                        "could not remove a user account that was created for a node"
                    );
                }
            }
        });
        let _ = result.await;
    }

    fn apply(&self, root: &Path, login: LoginChange) -> Result<(), Error> {
        let node = root
            .parent()
            .and_then(Path::file_name)
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();

        let refused = |error: io::Error| Error::Refused(error.to_string());
        let find = |name: &str| {
            self.passwd_entries()
                .map_err(refused)
                .map(|entries| entries.into_iter().find(|entry| entry.name == name))
        };
        let find_own = |name: &str| {
            let belongs_to_node = |entry: &PasswdEntry| {
                entry.node_and_expiry.as_ref().is_some_and(|(entry_node, _)| *entry_node == node)
            };
            find(name)?.filter(belongs_to_node).ok_or(Error::LoginNotFound)
        };

        match login {
            LoginChange::Add { name, is_admin, terms } => {
                check_name(&name)?;
                match find(&name)? {
                    None => {}
                    Some(entry)
                        if entry
                            .node_and_expiry
                            .as_ref()
                            .is_some_and(|(entry_node, _)| *entry_node == node) =>
                    {
                        return Err(Error::LoginExists);
                    }
                    Some(_) => {
                        let reason = format!(
                            "the node's machine already has a user `{name}`, which is a local user \
                             or belongs to another node; choose another name"
                        );
                        return Err(Error::Refused(reason));
                    }
                }

                let group = fs::metadata(root).map_err(refused)?.gid();
                self.add(&node, &name, group, is_admin, &terms).map_err(refused)?;

                let entry = find_own(&name)?;
                set_credentials(&entry, &terms).map_err(|error| {
                    // Roll back a partly created user.
                    let _ = remove_user(&entry);
                    refused(error)
                })
            }
            LoginChange::Change { name, terms } => {
                let entry = find_own(&name)?;
                let expiry_options = [
                    "--comment",
                    &self.comment(&node, terms.expires),
                    "--expiredate",
                    &expiry_date(&terms),
                ];
                run("usermod", &expiry_options, &[&name], None).map_err(refused)?;
                set_credentials(&entry, &terms).map_err(refused)
            }
            LoginChange::Remove { name } => remove_user(&find_own(&name)?).map_err(refused),
        }
    }

    fn add(
        &self,
        node: &str,
        name: &str,
        group: u32,
        is_admin: bool,
        terms: &LoginCredentials,
    ) -> io::Result<()> {
        let comment = self.comment(node, terms.expires);
        let expires_on = expiry_date(terms);
        let mut options = vec!["--badname", "--no-log-init", "--create-home", "--shell", "/bin/sh"];
        options.extend(["--comment", &comment, "--expiredate", &expires_on, "--password", "*"]);

        if is_admin {
            // `useradd` can add members only to local groups.
            let groups = local_groups()?;
            let exists = |name: &&&str| groups.iter().any(|group| group.name == **name);
            let admin_group = ADMIN_GROUPS.iter().find(exists).ok_or_else(|| {
                io::Error::other(
                    "cannot make the user an administrator, because the node's machine has no \
                     group `sudo` or `wheel`",
                )
            })?;
            options.extend(["--groups", admin_group]);
        }

        // Register the pool's group, which gives access to the node's root. There is no such group
        // if tasks run as the worker.
        if is_pool_id(group) {
            run("groupadd", &["--non-unique", "--gid", &group.to_string()], &[name], None)?;
            options.extend(["--gid", name]);
        } else {
            options.push("--user-group");
        }

        run("useradd", &options, &[name], None).inspect_err(|_| {
            // Delete the group only if it was created above. Any other group of this name is the
            // machine's, and may be why `useradd` failed.
            if is_pool_id(group) {
                let _ = run("groupdel", &[], &[name], None);
            }
        })
    }

    fn comment(&self, node: &str, expires: Timestamp) -> String {
        format!("lote {} {node} {}", self.worker, expires.0)
    }

    fn passwd_entries(&self) -> io::Result<Vec<PasswdEntry>> {
        let users = UserDatabase::with_timeout(LISTING_TIMEOUT).all_users()?;
        Ok(users.into_iter().filter_map(|user| self.to_entry(user)).collect())
    }

    fn to_entry(&self, user: UserEntry) -> Option<PasswdEntry> {
        let UserEntry { name, uid, gid, comment, home, .. } = user;
        let node_and_expiry = match comment.split(' ').collect::<Vec<_>>()[..] {
            ["lote", worker, node, expires] if worker == self.worker => {
                Some((node.to_owned(), Timestamp(expires.parse().ok()?)))
            }
            _ => None,
        };

        Some(PasswdEntry { name, user: uid, group: gid, home, node_and_expiry })
    }
}

/// Rejects names that could be read as an option, a path or another passwd field.
fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let has_valid_start =
        name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    if has_valid_start && name.len() <= NAME_MAX && name.bytes().all(is_allowed) {
        return Ok(());
    }

    let reason = format!(
        "`{name}` is not a valid user name; use a letter or _, followed by up to {} letters, \
         digits, - and _",
        NAME_MAX - 1
    );
    Err(Error::Refused(reason))
}

/// The expiry date for `useradd`. The date has no time of day, so it is only a fallback if no
/// worker removes the user in time.
fn expiry_date(terms: &LoginCredentials) -> String {
    let next_day = Timestamp(terms.expires.0.saturating_add(DAY_MS)).to_string();
    next_day.split('T').next().unwrap_or_default().to_owned()
}

/// Whether the user's node was deleted, or recreated under the same name after the user was added.
fn is_orphaned(entry: &PasswdEntry, node: &Path) -> bool {
    let Ok(folder) = fs::metadata(node) else { return true };
    let home = fs::metadata(&entry.home).and_then(|home| home.created());
    // Return false if the file system records no creation times.
    matches!((folder.created(), home), (Ok(node), Ok(home)) if home < node)
}

/// Sets a user's login credentials, replacing any earlier ones.
fn set_credentials(entry: &PasswdEntry, terms: &LoginCredentials) -> io::Result<()> {
    if terms.password.as_ref().is_some_and(|password| password.contains('\n')) {
        return Err(io::Error::other("a password must not contain line breaks"));
    }

    match &terms.password {
        Some(password) => run("chpasswd", &[], &[], Some(&format!("{}:{password}\n", entry.name)))?,
        None => run("usermod", &["--password", "*"], &[&entry.name], None)?,
    }

    // Write as the user, who may have created symlinks there.
    let credentials = UnixCredentials { user: entry.user, group: entry.group, also: entry.group };
    let ssh_dir = entry.home.join(".ssh");
    acting_as(credentials, || {
        let keys_file = ssh_dir.join("authorized_keys");
        match fs::remove_file(&keys_file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        let Some(key) = &terms.ssh_key else { return Ok(()) };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&ssh_dir)?;
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&keys_file)?;
        writeln!(file, "{}", key.trim())
    })?
}

/// Kills a user's processes, and deletes the user and their files.
fn remove_user(account: &PasswdEntry) -> io::Result<()> {
    for process in procfs::process::all_processes().map_err(io::Error::other)?.flatten() {
        if process.uid().is_ok_and(|user| user == account.user)
            && let Some(process) = rustix::process::Pid::from_raw(process.pid)
        {
            let _ = rustix::process::kill_process(process, rustix::process::Signal::KILL);
        }
    }

    run("userdel", &["--force", "--remove"], &[&account.name], None)
}

/// Runs a user management program, such as `useradd`.
fn run(program: &str, options: &[&str], names: &[&str], input: Option<&str>) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(options);
    if !names.is_empty() {
        command.arg("--").args(names);
    }
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());

    let failed = |reason: String| {
        io::Error::other(format!("`{program}` failed on the node's machine: {reason}"))
    };
    let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
    if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
        stdin.write_all(input.as_bytes())?;
    }

    let output = child.wait_with_output()?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_workers_users_are_ours() {
        let logins = Logins::new("w1".into(), "/nodes".into());
        let ours = |comment: &str| {
            let user =
                UserEntry::parse(&format!("ann:x:1001:70:{comment}:/home/ann:/bin/sh")).unwrap();
            logins.to_entry(user).unwrap().node_and_expiry
        };
        assert_eq!(ours("lote w1 tvm-1 99"), Some(("tvm-1".to_owned(), Timestamp(99))));
        for other in ["", "Ann,,,", "lote w2 tvm-1 99", "lote w1 tvm-1"] {
            assert_eq!(ours(other), None, "{other}");
        }
    }

    #[test]
    fn who_was_let_in_to_a_node_before_it_was_made_again_is_known() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().join("home");
        let node = folder.path().join("node");
        let born = |path: &Path| fs::metadata(path).and_then(|it| it.created());
        fs::create_dir(&home).unwrap();
        let entry = PasswdEntry {
            name: "ann".into(),
            user: 1,
            group: 1,
            home: home.clone(),
            node_and_expiry: None,
        };
        assert!(is_orphaned(&entry, &node), "it is gone");
        let Ok(before) = born(&home) else { return }; // Skip the test without creation times.
        fs::create_dir(&node).unwrap();
        while born(&node).unwrap() <= before {
            fs::remove_dir(&node).unwrap();
            fs::create_dir(&node).unwrap();
        }
        assert!(is_orphaned(&entry, &node));
        assert!(!is_orphaned(&PasswdEntry { home: node, ..entry }, &home));
    }

    #[test]
    fn names_are_names() {
        for name in ["ann", "BatchPythonSDKUser", "_a-1"] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for name in ["", "-r", "a b", "a:b", "../a", "1a", "ä", &"a".repeat(33)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
