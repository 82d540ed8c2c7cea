//! `--clusters`: names the remotes on which a job may run. Pure.
//!
//! Scripts from other sites often have the option, so a list without a remote's name has no effect.

use lote_types::model::{InvalidRemote, RemoteChoice, RemoteName};

/// The names that stand for the queue's own machines. Slurm's commands call the cluster `lote`.
const LOCAL_NAMES: [&str; 2] = [RemoteName::LOCAL, "lote"];

/// What a value of `--clusters` asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum ClusterChoice {
    Local,
    /// The queue has remotes, but the list names another cluster. This may be a typing error.
    Unknown(String),
    Remotes(RemoteChoice),
}

/// Interprets the names of `--clusters` for a queue with these remotes.
pub fn choose(names: &[&str], remotes: &[RemoteName]) -> Result<ClusterChoice, InvalidRemote> {
    let is_remote = |name: &str| remotes.iter().any(|remote| remote.as_str() == name);
    let (local, others): (Vec<&str>, Vec<&str>) =
        names.iter().partition(|name| LOCAL_NAMES.contains(name) && !is_remote(name));

    if others.iter().any(|name| is_remote(name)) {
        let names = others.iter().map(|name| name.parse()).collect::<Result<_, _>>()?;
        let includes_local = !local.is_empty();
        return Ok(ClusterChoice::Remotes(RemoteChoice { names, includes_local }));
    }

    if remotes.is_empty() || others.is_empty() {
        Ok(ClusterChoice::Local)
    } else {
        Ok(ClusterChoice::Unknown(others.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_of_a_remote_sends_a_job_away() {
        let uni = ["uni".parse().unwrap()];
        let remotes = |text: &str| ClusterChoice::Remotes(text.parse().unwrap());

        for (names, existing, expected) in [
            (&[][..], &uni[..], ClusterChoice::Local),
            (&["lote"], &uni, ClusterChoice::Local),
            (&["uni"], &[], ClusterChoice::Local),
            (&["all"], &uni, ClusterChoice::Unknown("all".to_owned())),
            (&["uni"], &uni, remotes("uni")),
            (&["lote", "uni"], &uni, remotes("uni,local")),
            (&["uni", "typo"], &uni, remotes("typo,uni")),
        ] {
            assert_eq!(choose(names, existing), Ok(expected), "{names:?}");
        }
    }
}
