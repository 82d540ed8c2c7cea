//! Decides whether a member uses multicast and name look-ups to find the others.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::saved_membership;
use lote_terminal::note;
use serde::{Deserialize, Serialize};

pub(crate) const VARIABLE: &str = "LOTE_DISCOVER";
const MACHINE_FILE: &str = "discovery.json";

/// The operator's choice; `None` leaves discovery at its default, which is on. `discover` is the
/// value of the flag, or else of [`VARIABLE`].
pub(crate) fn resolve(discover: bool, no_discover: bool, in_file: Option<bool>) -> Option<bool> {
    let has_variable = std::env::var_os(VARIABLE).is_some();
    if no_discover {
        Some(false)
    } else if discover || has_variable {
        Some(discover)
    } else {
        in_file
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
/// the folder records its machine, and moves to another one only if `is_requested` by `--discover`.
pub(crate) fn for_coordinator(
    data_dir: &LockedDataDir,
    is_allowed: bool,
    is_requested: bool,
) -> bool {
    let machine = lote_shared::machine_id::hash();
    let claimed = claim_for_machine(data_dir, &machine, is_requested);

    match claimed {
        Err(error) if is_allowed => {
            note!(
                "warning: discovery is off, so members will not find this coordinator at a new \
                 address: {error:#}"
            );
            false
        }
        _ => is_allowed,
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
