//! Opening a member's folder: everything that reads the disk before Raft starts.

use super::disk_space::{self, DiskSpaceCheck};
use super::disk_trait::Disks;
use super::log::{self, EntryId, RaftLog};
use super::{CoordinatorDataDir, record_version};
use crate::replication::apply::applier::{self, Applier};
use crate::replication::apply::command_machine::CommandMachine;
use crate::replication::clock::ClockCore;
use crate::replication::openraft_types::{self, MemberId, TypeConfig};
use crate::replication::{Error, ReplicationConfig, StartMode};
use lote_types::model::Timestamp;
use openraft::EntryPayload;
use std::sync::Arc;

/// The number of the first member of a cluster.
pub(crate) const FIRST_MEMBER: MemberId = 1;

/// An opened folder whose state is loaded into memory. It is returned together with its
/// [`Applier`].
pub struct OpenedDataDir {
    pub member: MemberId,
    pub log: Arc<RaftLog>,
    /// The source of entry timestamps. It continues from the greatest timestamp in the log or the
    /// state.
    pub clock: ClockCore,
    /// The locked data folder. Dropped last, because the lock keeps other processes out.
    pub folder: CoordinatorDataDir,
}

/// Opens an existing folder, or sets up a new one as `start` says. Loads the stored state into the
/// machine.
pub fn open<M: CommandMachine>(
    config: &ReplicationConfig,
    start: &StartMode,
    disks: &Arc<dyn Disks>,
    machine: Arc<M>,
) -> Result<(OpenedDataDir, Applier<M>), Error> {
    let data_dir = CoordinatorDataDir::open(&config.folder)?;
    disk_space::remove_ballast(&config.folder);

    let stored_member = data_dir.member()?;
    let member = match (stored_member, start) {
        // Refuse a lower member number, which means that the folder predates this join. A higher
        // number is valid: the folder was recovered after the join.
        (Some(found), StartMode::Join { member }) if found < *member => {
            return Err(Error::OtherMember { path: config.folder.clone(), found, asked: *member });
        }
        (Some(found), _) => found,
        (None, StartMode::Found { .. }) => FIRST_MEMBER,
        (None, StartMode::Join { member }) => *member,
        (None, StartMode::Resume) => return Err(Error::NoMember { path: config.folder.clone() }),
    };

    let options = log::LogOptions {
        segment_bytes: config.segment_bytes,
        may_create: stored_member.is_none(),
        ..log::LogOptions::default()
    };
    let log = Arc::new(disks.open_log(&data_dir, &options)?);

    if stored_member.is_none() {
        // Refuse a non-empty log without a member number: the number's file was lost.
        if log.state() != log::RaftLogState::default() {
            return Err(Error::MemberUnknown { path: config.folder.join("raft/member") });
        }
        data_dir.set_member(member)?;
    }

    let mut snapshots =
        data_dir.snapshots()?.with_room(DiskSpaceCheck::for_folder(disks.clone(), &config.folder));
    let mut states = data_dir.states(disks.clone())?;
    let state = log.state();
    let snapshot_id = snapshots.current().and_then(|(applied, _)| applied.id);

    // If the snapshot is ahead of the log, its install was interrupted, so the state must reach the
    // snapshot. A received snapshot is stored before the state is replaced and the log is purged.
    let required_position = if snapshot_id > state.last { snapshot_id } else { state.purged };
    states.open_state(required_position, &snapshots, |store| Ok(machine.load(store)?))?;
    snapshots.drop_before(state.purged)?;

    // Record the cluster version, so that older builds refuse this folder. `versions` records later
    // upgrades.
    record_version(&config.folder, machine.version())?;

    let applier = Applier::open(machine, Box::new(states), snapshots)?;
    check_log(&state, applier.applied().id, snapshot_id)?;
    let clock = ClockCore::new(last_stamp(&log, &applier)?);
    Ok((OpenedDataDir { member, log, clock, folder: data_dir }, applier))
}

/// Checks that the log is not behind the state, apart from entries that a snapshot brought. A log
/// that is behind is an outdated copy, so its vote cannot be trusted either.
fn check_log(
    log: &log::RaftLogState,
    applied: Option<EntryId>,
    snapshot: Option<EntryId>,
) -> Result<(), Error> {
    let is_behind = applied > log.last && snapshot < applied;
    let has_voted = applied.is_none_or(|id| log.vote.is_some_and(|vote| vote.term >= id.term));
    if is_behind || !has_voted {
        let last = log.last.map(|id| id.index);
        return Err(Error::LogOlder { last, applied: applied.map_or(0, |id| id.index) });
    }
    Ok(())
}

/// Returns the greatest timestamp in the state or in the log, which may hold unapplied entries.
fn last_stamp<M: CommandMachine>(log: &RaftLog, applier: &Applier<M>) -> Result<Timestamp, Error> {
    let applied = applier.applied();
    let first = applied.index().map_or(0, |index| index + 1);
    let end = log.state().last.map_or(0, |last| last.index + 1);

    for index in (first..end).rev() {
        for entry in log.read(index..index + 1, usize::MAX)? {
            let failed =
                |reason: String| Error::Apply(applier::Error::Entry { index, why: reason });
            let entry = openraft_types::from_log_entry::<TypeConfig>(&entry)
                .map_err(|error| failed(error.to_string()))?;
            if let EntryPayload::Normal(payload) = &entry.payload {
                return Ok(applied
                    .now
                    .max(payload.now().map_err(|error| failed(error.to_string()))?));
            }
        }
    }
    Ok(applied.now)
}
