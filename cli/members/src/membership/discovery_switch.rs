//! Decides whether a member uses multicast and name look-ups to find the others.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::saved_membership;
use lote_terminal::note;
use serde::{Deserialize, Serialize};

pub(crate) const VARIABLE: &str = "LOTE_DISCOVER";
const MACHINE_FILE: &str = "discovery.json";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::Args)]
pub struct DiscoveryArguments {
    /// When joining, search the local network if no coordinator answers at the addresses in the
    /// token. A coordinator also announces itself there, even if its data folder was copied from
    /// another machine
    #[arg(long, env = VARIABLE, value_parser = clap::builder::BoolishValueParser::new())]
    pub discover: bool,
    /// Use neither multicast nor name look-ups to find members whose address has changed; the same
    /// as LOTE_DISCOVER=false
    #[arg(long)]
    pub no_discover: bool,
}

/// The operator's choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discovery {
    Off,
    /// Members search for each other, but not for a cluster to join.
    OnByDefault,
    /// A join by discovery requires this, and so does a data folder from another machine.
    Requested,
}

impl DiscoveryArguments {
    pub(crate) fn resolve(self, in_file: Option<bool>) -> Discovery {
        let has_variable = std::env::var_os(VARIABLE).is_some();
        let choice = if self.no_discover {
            Some(false)
        } else if self.discover || has_variable {
            Some(self.discover)
        } else {
            in_file
        };

        match choice {
            Some(false) => Discovery::Off,
            None => Discovery::OnByDefault,
            Some(true) => Discovery::Requested,
        }
    }

    /// Whether `--discover` was typed, as opposed to set by [`VARIABLE`].
    pub(crate) fn is_requested_by_flag(self) -> bool {
        self.discover && std::env::var_os(VARIABLE).is_none()
    }
}

impl Discovery {
    pub(crate) fn is_on(self) -> bool {
        self != Discovery::Off
    }

    pub(crate) fn is_requested(self) -> bool {
        self == Discovery::Requested
    }
}

/// The content of [`MACHINE_FILE`].
#[derive(Serialize, Deserialize)]
struct SavedMachine {
    /// See [`lote_shared::machine_id::hash`].
    id: String,
}

/// Whether the coordinator of this folder may use discovery.
///
/// A copy of the folder has the live coordinator's peer id, and would attract its lost workers. So
/// the folder records its machine, and moves to another one only on request.
pub(crate) fn for_coordinator(data_dir: &LockedDataDir, discovery: Discovery) -> bool {
    let machine = lote_shared::machine_id::hash();
    let claimed = claim_for_machine(data_dir, &machine, discovery.is_requested());

    match claimed {
        Err(error) if discovery.is_on() => {
            note!(
                "warning: discovery is off, so members will not find this coordinator at a new \
                 address: {error:#}"
            );
            false
        }
        _ => discovery.is_on(),
    }
}

/// Records that the folder is on `machine`. Fails if it belongs to another one, unless it
/// `may_move`. A machine without an id cannot be told from any other.
fn claim_for_machine(
    data_dir: &LockedDataDir,
    machine: &str,
    may_move: bool,
) -> anyhow::Result<()> {
    let saved: Option<SavedMachine> = match saved_membership::read(data_dir.path(), MACHINE_FILE) {
        // The request also replaces a damaged file.
        Err(_) if may_move => None,
        saved => saved?,
    };
    if machine.is_empty() || saved.as_ref().is_some_and(|saved| saved.id == machine) {
        return Ok(());
    }

    anyhow::ensure!(
        saved.is_none() || may_move,
        "the data folder {} comes from another machine. If no coordinator is still using the \
         original folder, start this coordinator once with --discover",
        data_dir.path().display()
    );
    saved_membership::write(data_dir, MACHINE_FILE, &SavedMachine { id: machine.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_moves_to_another_machine_only_on_request() {
        let folder = tempfile::tempdir().unwrap();
        let data_dir = LockedDataDir::open(folder.path()).unwrap();

        for (machine, may_move, is_claimed) in [
            ("first", false, true),
            ("second", false, false),
            ("", false, true),
            ("first", false, true),
            ("second", true, true),
            ("second", false, true),
            ("first", false, false),
        ] {
            let result = claim_for_machine(&data_dir, machine, may_move);
            assert_eq!(result.is_ok(), is_claimed, "{machine}");
        }
    }
}
