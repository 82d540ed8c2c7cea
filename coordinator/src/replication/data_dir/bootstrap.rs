//! Creates a single-member cluster from the state that `lote recover` or `lote restore` produced.
//!
//! ```text
//! recovering.new/raft/   being written
//! recovering/raft/       whole, about to be put in place
//! replaced/              what was there before; the latest only
//! ```
//! The new folder has a snapshot at the state's position, a log that begins after the snapshot, and
//! a new member number. The snapshot lists only that member, so the old members are never
//! contacted. A crash leaves either the old folder, or a `recovering` folder that blocks the start
//! until [`finish`] moves it into place.

use super::log::disk::{create_folder, sync_folder};
use super::log::{self, FolderDisk, RaftLog, Vote};
use super::{FORMAT_VERSION, io_error, write_member, write_small_file};
use crate::replication::Error;
use crate::replication::apply::applied_position::Applied;
use crate::replication::apply::snapshot::Snapshots;
use crate::replication::openraft_types::{MemberId, MembershipRow, RaftMember};
use crate::sled_store::RowStore;
use openraft::Membership;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

const DRAFT_DIR: &str = "recovering.new";
const READY_DIR: &str = "recovering";
const REPLACED_DIR: &str = "replaced";

/// Whether a recovery or restore was interrupted before its new folder was moved into place.
pub(in crate::replication) fn is_unfinished(root: &Path) -> bool {
    root.join(READY_DIR).exists()
}

/// Returns the Raft members as of the `applied` log position.
pub(in crate::replication) fn members(applied: &Applied) -> BTreeSet<MemberId> {
    let membership: Membership<MemberId, RaftMember> = applied.membership.clone().into();
    membership.nodes().map(|(id, _)| *id).collect()
}

/// Returns the position with `member` as the cluster's only member.
fn with_sole_member(applied: &Applied, member: MemberId) -> Applied {
    let nodes = BTreeMap::from([(member, RaftMember::default())]);
    let membership = Membership::new(vec![BTreeSet::from([member])], nodes);
    Applied {
        membership_id: applied.id,
        membership: MembershipRow::from(&membership),
        ..applied.clone()
    }
}

/// Sets the folder up as a new cluster. `store` holds the state as of `applied`, and its applied
/// position is updated. `term` is the greatest term that any member may have seen.
pub(in crate::replication) fn create_cluster(
    root: &Path,
    member: MemberId,
    term: u64,
    applied: &Applied,
    store: &dyn RowStore,
) -> Result<(), Error> {
    let draft = root.join(DRAFT_DIR);
    remove_if_exists(&draft)?;
    let raft = draft.join("raft");
    create_folder(&raft).map_err(io_error(&raft))?;

    let log_folder = raft.join("log");
    let open_log = |may_create| -> Result<RaftLog, Error> {
        let disk = FolderDisk::open(&log_folder).map_err(io_error(&log_folder))?;
        Ok(RaftLog::open(
            Arc::new(disk),
            &log::LogOptions { inline: true, may_create, ..log::LogOptions::default() },
        )?)
    };

    let log = open_log(true)?;
    if let Some(id) = applied.id {
        let position = with_sole_member(applied, member);
        let row = position.encode().map_err(|error| Error::Raft(error.to_string()))?;
        store.write(&[(Applied::key(), Some(row))])?;
        Snapshots::open(&raft.join("snapshots"))?.build(&position, store)?;

        log.save_vote(
            Vote { term: term.max(id.term), node: member, committed: false },
            Box::new(drop),
        )?;
        log.purge(id, Box::new(drop))?;
    }
    log.close();

    // Read the log back, to check it as the next start will find it.
    let written = open_log(false)?.state();
    if written.purged != applied.id
        || written.last != applied.id
        || written.vote.is_some() != applied.id.is_some()
    {
        return Err(Error::Raft(format!(
            "the newly created log does not contain the entries that were written to it: \
             {written:?}"
        )));
    }

    write_member(&raft.join("member"), member)?;
    sync_folder(&raft).map_err(io_error(&raft))?;
    sync_folder(&draft).map_err(io_error(&draft))?;

    let ready = root.join(READY_DIR);
    fs::rename(&draft, &ready).map_err(io_error(&ready))?;
    sync_folder(root).map_err(io_error(root))?;
    finish(root)
}

/// Moves the prepared folder into place. The old state is moved away first, because with the new
/// log it would bring the old members back.
pub(in crate::replication) fn finish(root: &Path) -> Result<(), Error> {
    let ready = root.join(READY_DIR);
    let replaced = root.join(REPLACED_DIR);

    if ready.join("raft").exists() {
        if root.join("state").exists() || root.join("raft").exists() {
            if root.join("raft").exists() && root.join("state").exists() {
                remove_if_exists(&replaced)?;
            }
            create_folder(&replaced).map_err(io_error(&replaced))?;
        }

        for name in ["state", "raft"] {
            let from = root.join(name);
            let to = replaced.join(name);
            if from.exists() {
                remove_if_exists(&to)?;
                fs::rename(&from, &to).map_err(io_error(&from))?;
                sync_folder(root).map_err(io_error(root))?;
            }
        }

        fs::rename(ready.join("raft"), root.join("raft")).map_err(io_error(&ready))?;
    }

    write_small_file(&root.join("format-version"), &format!("{}\n", FORMAT_VERSION))?;
    remove_if_exists(&ready)?;
    sync_folder(root).map_err(io_error(root))
}

fn remove_if_exists(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_error(path)(error)),
        _ => Ok(()),
    }
}
