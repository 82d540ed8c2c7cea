//! Temporary SSH logins to a node.
//!
//! The SSH server accepts only system users, so the worker creates them if the operator allows it
//! (`--node-users`). The passwd database is the only record. Each user's comment field names its
//! worker, node and expiry, so a restarted worker recognises its users and removes no others.

use crate::machine::clock::Clock;
use crate::users::ids::is_pool_id;
use crate::users::rights::acting_as;
use lote_keeper::wire::Credentials;
use lote_types::model::Timestamp;
use lote_types::protocol::files::{Error, Login, LoginTerms};
use parking_lot::Mutex;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

const NAME_MAX: usize = 32;
const DAY_MS: u64 = 24 * 3_600_000;
/// The groups whose members may become root on common Linux distributions.
const ADMINISTRATORS: [&str; 2] = ["sudo", "wheel"];

/// The users of one worker's nodes.
#[derive(Debug)]
pub struct Logins {
    /// Distinguishes this worker's users from the users of other workers on the same machine.
    worker: String,
    /// The folder that contains the directories of this worker's nodes.
    nodes: PathBuf,
    clock: Clock,
    /// Serialises changes to the passwd database.
    turn: Mutex<()>,
}

/// An entry of the passwd database.
#[derive(Debug, PartialEq, Eq)]
struct PasswdEntry {
    name: String,
    user: u32,
    group: u32,
    home: PathBuf,
    /// The user's node and expiry; `None` if this worker did not create the user.
    ours: Option<(String, Timestamp)>,
}

impl Logins {
    pub fn new(worker: String, nodes: PathBuf) -> Arc<Logins> {
        Arc::new(Logins { worker, nodes, clock: Clock::new(), turn: Mutex::new(()) })
    }

    /// Carries out a login request for the node with this root.
    pub async fn carry_out(self: &Arc<Self>, root: &Path, login: Login) -> Result<(), Error> {
        let this = Arc::clone(self);
        let root = root.to_owned();
        let done = tokio::task::spawn_blocking(move || {
            let _turn = this.turn.lock();
            this.change(&root, login)
        });
        done.await.unwrap_or_else(|fault| Err(Error::Io(fault.to_string())))
    }

    /// Removes expired users, and the users of deleted nodes.
    pub async fn remove_ended(self: &Arc<Self>) {
        let this = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || {
            let _turn = this.turn.lock();
            let now = this.clock.now().time;
            for known in this.list().unwrap_or_default() {
                let Some((node, expires)) = &known.ours else { continue };
                if (*expires <= now || is_of_before(&known, &this.nodes.join(node)))
                    && let Err(error) = remove(&known)
                {
                    tracing::warn!(user = known.name, %error, "could not remove a user of a node");
                }
            }
        });
        let _ = done.await;
    }

    fn change(&self, root: &Path, login: Login) -> Result<(), Error> {
        let node = root
            .parent()
            .and_then(Path::file_name)
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();

        let io = |error: io::Error| Error::Refused(error.to_string());
        let find = |name: &str| {
            self.list().map_err(io).map(|all| all.into_iter().find(|known| known.name == name))
        };
        let own = |name: &str| {
            let of_node =
                |known: &PasswdEntry| known.ours.as_ref().is_some_and(|(of, _)| *of == node);
            find(name)?.filter(of_node).ok_or(Error::LoginNotFound)
        };

        match login {
            Login::Add { name, is_admin, terms } => {
                check_name(&name)?;
                match find(&name)? {
                    None => {}
                    Some(known) if known.ours.as_ref().is_some_and(|(of, _)| *of == node) => {
                        return Err(Error::LoginExists);
                    }
                    Some(_) => {
                        let why = format!(
                            "the node's machine has a user `{name}` of its own, or of another \
                             node; choose another name"
                        );
                        return Err(Error::Refused(why));
                    }
                }

                let group = fs::metadata(root).map_err(io)?.gid();
                self.add(&node, &name, group, is_admin, &terms).map_err(io)?;

                let known = own(&name)?;
                admit(&known, &terms).map_err(|error| {
                    // Roll back a partly created user.
                    let _ = remove(&known);
                    io(error)
                })
            }
            Login::Change { name, terms } => {
                let known = own(&name)?;
                let ends = [
                    "--comment",
                    &self.comment(&node, terms.expires),
                    "--expiredate",
                    &last_day(&terms),
                ];
                run("usermod", &ends, &[&name], None).map_err(io)?;
                admit(&known, &terms).map_err(io)
            }
            Login::Remove { name } => remove(&own(&name)?).map_err(io),
        }
    }

    fn add(
        &self,
        node: &str,
        name: &str,
        group: u32,
        is_admin: bool,
        terms: &LoginTerms,
    ) -> io::Result<()> {
        let comment = self.comment(node, terms.expires);
        let until = last_day(terms);
        let mut options = vec!["--badname", "--no-log-init", "--create-home", "--shell", "/bin/sh"];
        options.extend(["--comment", &comment, "--expiredate", &until, "--password", "*"]);

        if is_admin {
            let groups = fs::read_to_string("/etc/group")?;
            let is_there = |wanted: &&&str| {
                groups.lines().any(|line| line.split(':').next() == Some(**wanted))
            };
            let administrators = ADMINISTRATORS.iter().find(is_there).ok_or_else(|| {
                io::Error::other(
                    "the node's machine has no group `sudo` or `wheel`, whose members are \
                     administrators",
                )
            })?;
            options.extend(["--groups", administrators]);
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

    fn list(&self) -> io::Result<Vec<PasswdEntry>> {
        let list = Command::new("getent").arg("passwd").stderr(Stdio::null()).output()?;
        let list = crate::users::here::entry_of(&list)?.unwrap_or_default();
        Ok(list.lines().filter_map(|line| self.read(line)).collect())
    }

    fn read(&self, line: &str) -> Option<PasswdEntry> {
        let [name, _, user, group, comment, home, _] = line.split(':').collect::<Vec<_>>()[..]
        else {
            return None;
        };

        let ours = match comment.split(' ').collect::<Vec<_>>()[..] {
            ["lote", worker, node, expires] if worker == self.worker => {
                Some((node.to_owned(), Timestamp(expires.parse().ok()?)))
            }
            _ => None,
        };

        let user = user.parse().ok()?;
        let group = group.parse().ok()?;
        Some(PasswdEntry { name: name.to_owned(), user, group, home: home.into(), ours })
    }
}

/// Rejects names that could be read as an option, a path or another passwd field.
fn check_name(name: &str) -> Result<(), Error> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let begins = name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    if begins && name.len() <= NAME_MAX && name.bytes().all(plain) {
        return Ok(());
    }

    let why = format!(
        "`{name}` cannot name a user: a letter or _, then up to {} letters, digits, - and _ can",
        NAME_MAX - 1
    );
    Err(Error::Refused(why))
}

/// The expiry date for `useradd`. The date has no time of day, so it is only a fallback if no
/// worker removes the user in time.
fn last_day(terms: &LoginTerms) -> String {
    let next = Timestamp(terms.expires.0.saturating_add(DAY_MS)).to_string();
    next.split('T').next().unwrap_or_default().to_owned()
}

/// Whether the user's node was deleted, or recreated under the same name after the user was added.
fn is_of_before(known: &PasswdEntry, node: &Path) -> bool {
    let Ok(folder) = fs::metadata(node) else { return true };
    let home = fs::metadata(&known.home).and_then(|home| home.created());
    // Return false if the file system records no creation times.
    matches!((folder.created(), home), (Ok(node), Ok(home)) if home < node)
}

/// Sets a user's login credentials, replacing any earlier ones.
fn admit(known: &PasswdEntry, terms: &LoginTerms) -> io::Result<()> {
    if terms.password.as_ref().is_some_and(|password| password.contains('\n')) {
        return Err(io::Error::other("a password has no line breaks"));
    }

    match &terms.password {
        Some(password) => run("chpasswd", &[], &[], Some(&format!("{}:{password}\n", known.name)))?,
        None => run("usermod", &["--password", "*"], &[&known.name], None)?,
    }

    // Write as the user, who may have created symlinks there.
    let credentials = Credentials { user: known.user, group: known.group, also: known.group };
    let folder = known.home.join(".ssh");
    acting_as(credentials, || {
        let keys = folder.join("authorized_keys");
        match fs::remove_file(&keys) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        let Some(key) = &terms.ssh_key else { return Ok(()) };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&keys)?;
        writeln!(file, "{}", key.trim())
    })?
}

/// Kills a user's processes, and deletes the user and their files.
fn remove(known: &PasswdEntry) -> io::Result<()> {
    for entry in fs::read_dir("/proc")?.flatten() {
        let process = entry.file_name().to_str().and_then(|name| name.parse().ok());
        let process = process.and_then(rustix::process::Pid::from_raw);
        if let Some(process) =
            process.filter(|_| entry.metadata().is_ok_and(|it| it.uid() == known.user))
        {
            let _ = rustix::process::kill_process(process, rustix::process::Signal::KILL);
        }
    }

    run("userdel", &["--force", "--remove"], &[&known.name], None)
}

/// Runs a user management program, such as `useradd`.
fn run(program: &str, options: &[&str], names: &[&str], input: Option<&str>) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(options);
    if !names.is_empty() {
        command.arg("--").args(names);
    }
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());

    let failed =
        |why: String| io::Error::other(format!("`{program}` of the node's machine: {why}"));
    let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
    if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
        stdin.write_all(input.as_bytes())?;
    }

    let ended = child.wait_with_output()?;
    if ended.status.success() {
        Ok(())
    } else {
        Err(failed(String::from_utf8_lossy(&ended.stderr).trim().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_workers_users_are_ours() {
        let logins = Logins::new("w1".into(), "/nodes".into());
        let ours = |comment: &str| {
            logins.read(&format!("ann:x:1001:70:{comment}:/home/ann:/bin/sh")).unwrap().ours
        };
        assert_eq!(ours("lote w1 tvm-1 99"), Some(("tvm-1".to_owned(), Timestamp(99))));
        for other in ["", "Ann,,,", "lote w2 tvm-1 99", "lote w1 tvm-1"] {
            assert_eq!(ours(other), None, "{other}");
        }
        assert_eq!(logins.read("+::::::"), None);
    }

    #[test]
    fn who_was_let_in_to_a_node_before_it_was_made_anew_is_known() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().join("home");
        let node = folder.path().join("node");
        let born = |path: &Path| fs::metadata(path).and_then(|it| it.created());
        fs::create_dir(&home).unwrap();
        let known =
            PasswdEntry { name: "ann".into(), user: 1, group: 1, home: home.clone(), ours: None };
        assert!(is_of_before(&known, &node), "it is gone");
        let Ok(before) = born(&home) else { return }; // Skip the test without creation times.
        fs::create_dir(&node).unwrap();
        while born(&node).unwrap() <= before {
            fs::remove_dir(&node).unwrap();
            fs::create_dir(&node).unwrap();
        }
        assert!(is_of_before(&known, &node));
        assert!(!is_of_before(&PasswdEntry { home: node, ..known }, &home));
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
