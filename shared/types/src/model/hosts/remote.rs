//! Remotes: ssh hosts and Slurm clusters on which a personal queue runs the jobs that name them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// Maximum length of a remote's name, and of an allocation's id, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// Maximum number of remotes in a cluster, and in a job's choice.
pub const REMOTES_MAX: usize = 64;

/// The text is not a valid name of a remote, list of remotes, or id of an allocation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRemote {
    #[error(
        "{0:?} is not a valid name for a remote; use 1 to {NAME_BYTES_MAX} letters, digits, `-`, \
         `_`, `.` and `@`, and start with a letter or digit"
    )]
    Name(String),
    #[error("`local` stands for your own machines, so a remote needs another name")]
    Reserved,
    #[error("a job can specify at most {REMOTES_MAX} remotes")]
    TooMany,
    #[error(
        "{0:?} is not a valid allocation id; use 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_`, \
         `.` and `@`, and start with a letter or digit"
    )]
    Allocation(String),
}

/// Whether the text is safe as a part of a file name, of a URL's path and of a command's argument.
fn is_plain_word(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte))
}

/// The start of an invalid text, for an error message.
fn excerpt(text: &str) -> String {
    text.chars().take(2 * NAME_BYTES_MAX).collect()
}

/// The name of a remote.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct RemoteName(String);

impl RemoteName {
    /// The word that stands for the cluster's own machines in a list of remotes.
    pub const LOCAL: &str = "local";

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for RemoteName {
    type Error = InvalidRemote;

    fn try_from(text: String) -> Result<RemoteName, InvalidRemote> {
        if text.eq_ignore_ascii_case(RemoteName::LOCAL) {
            return Err(InvalidRemote::Reserved);
        }
        if !is_plain_word(&text) {
            return Err(InvalidRemote::Name(excerpt(&text)));
        }

        Ok(RemoteName(text))
    }
}

impl FromStr for RemoteName {
    type Err = InvalidRemote;

    fn from_str(text: &str) -> Result<RemoteName, InvalidRemote> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for RemoteName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Where a job may run, as `--remote uni,local` says it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemoteChoice {
    pub names: BTreeSet<RemoteName>,
    /// Whether the job may also run on the cluster's own machines.
    #[serde(default)]
    pub includes_local: bool,
}

impl RemoteChoice {
    /// Whether the job may run on a worker of this remote; `None` is a local worker.
    pub fn admits(&self, remote: Option<&RemoteName>) -> bool {
        remote.map_or(self.includes_local, |remote| self.names.contains(remote))
    }
}

/// Parses a list with commas. `local` alone gives a choice without names.
impl FromStr for RemoteChoice {
    type Err = InvalidRemote;

    fn from_str(text: &str) -> Result<RemoteChoice, InvalidRemote> {
        let mut choice = RemoteChoice { names: BTreeSet::new(), includes_local: false };
        for word in text.split(',') {
            if word == RemoteName::LOCAL {
                choice.includes_local = true;
            } else {
                choice.names.insert(word.parse()?);
            }
        }

        if choice.names.len() > REMOTES_MAX {
            return Err(InvalidRemote::TooMany);
        }
        Ok(choice)
    }
}

impl fmt::Display for RemoteChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words: Vec<&str> = self.names.iter().map(RemoteName::as_str).collect();
        if self.includes_local {
            words.push(RemoteName::LOCAL);
        }

        f.write_str(&words.join(","))
    }
}

/// The id under which a remote's batch system runs a worker, such as the number of a Slurm job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct AllocationId(String);

impl AllocationId {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for AllocationId {
    type Error = InvalidRemote;

    fn try_from(text: String) -> Result<AllocationId, InvalidRemote> {
        if !is_plain_word(&text) {
            return Err(InvalidRemote::Allocation(excerpt(&text)));
        }

        Ok(AllocationId(text))
    }
}

impl FromStr for AllocationId {
    type Err = InvalidRemote;

    fn from_str(text: &str) -> Result<AllocationId, InvalidRemote> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for AllocationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_safe_in_paths_and_arguments() {
        for name in ["uni", "ada@login.uni.edu", "10.0.0.7", "gpu_1-b"] {
            assert_eq!(name.parse::<RemoteName>().unwrap().as_str(), name);
        }

        let too_long = "a".repeat(NAME_BYTES_MAX + 1);
        for name in ["", "local", "Local", "-oProxy", "..", "a/b", "a b", "a,b", "é", &too_long] {
            assert!(name.parse::<RemoteName>().is_err(), "{name}");
            assert!(serde_json::from_value::<RemoteName>(name.into()).is_err(), "{name}");
        }
    }

    #[test]
    fn a_choice_admits_local_machines_only_if_it_names_them() {
        let uni: RemoteName = "uni".parse().unwrap();
        for (text, admits_uni, admits_local) in [
            ("uni", true, false),
            ("gpu1,uni,local", true, true),
            ("gpu1", false, false),
            ("local", false, true),
        ] {
            let choice: RemoteChoice = text.parse().unwrap();
            assert_eq!(choice.admits(Some(&uni)), admits_uni, "{text}");
            assert_eq!(choice.admits(None), admits_local, "{text}");
            assert_eq!(choice.to_string(), text);
        }

        assert!("uni,".parse::<RemoteChoice>().is_err());
    }
}
