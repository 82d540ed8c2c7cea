//! Gives pools and people their numeric ids.
//!
//! An id is usually a hash in a range of 2^28 ids. An unprivileged container has only 65 536 ids,
//! among which hashes would collide. There each hash claims a small id for good, by a symbolic link
//! in the worker's folder.

use super::user_namespace::has_ids;
use lote_keeper::launch::users::{POOL_IDS_FIRST, POOL_IDS_MASK};
use lote_shared::user_database::UserDatabase;
use lote_types::model::{FaultSubject, MachineFault};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

const USUAL_IDS: Range<u32> = POOL_IDS_FIRST..POOL_IDS_FIRST + POOL_IDS_MASK + 1;
/// The end of the range of ordinary users, which `useradd` reaches last.
const SMALL_IDS: Range<u32> = 50_000..60_000;
const FOLDER: &str = "task-ids";

/// Set only where the usual ids do not exist. The workers of one process share it, as they share
/// their user namespace.
static CLAIMS: OnceLock<Mutex<IdClaims>> = OnceLock::new();

/// Chooses the range of ids for this process, and returns its first id.
pub(super) fn choose_range(data_dir: &Path) -> Result<u32, String> {
    if has_ids(USUAL_IDS) {
        return Ok(USUAL_IDS.start);
    }
    if !has_ids(SMALL_IDS) {
        return Err("this container has too few user ids for tasks (it needs 65536)".to_owned());
    }

    let folder = data_dir.join(FOLDER);
    let claims = IdClaims::read(&folder)
        .map_err(|error| format!("`{}` cannot be read: {error}", folder.display()))?;
    CLAIMS.get_or_init(|| Mutex::new(claims));
    Ok(SMALL_IDS.start)
}

/// Whether the machine has too few ids to give one to each task.
pub(super) fn are_scarce() -> bool {
    CLAIMS.get().is_some()
}

/// The ids that pools and people get on this machine.
pub(super) fn range() -> Range<u32> {
    if are_scarce() { SMALL_IDS } else { USUAL_IDS }
}

/// Whether a pool or a person has claimed this small id.
pub(super) fn is_claimed(id: u32) -> bool {
    CLAIMS.get().is_some_and(|claims| claims.lock().is_claimed(id))
}

/// Whether [`id_for`] may have returned this id.
pub fn is_pool_id(id: u32) -> bool {
    USUAL_IDS.contains(&id) || is_claimed(id)
}

/// Why the last claim has failed, if it has.
pub fn fault() -> Option<MachineFault> {
    CLAIMS.get()?.lock().fault.clone()
}

/// The id of the identity that `parts` name. Two identities of a host collide only by random
/// chance.
pub(crate) fn id_for(parts: &[&str]) -> u32 {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part.as_bytes());
    }
    let [a, b, c, d, ..] = *hasher.finalize().as_bytes();
    let usual = POOL_IDS_FIRST + (u32::from_le_bytes([a, b, c, d]) & POOL_IDS_MASK);

    // After a failed claim the kernel refuses the usual id, so the task fails and never runs as
    // another user.
    CLAIMS.get().and_then(|claims| claims.lock().small_id(usual)).unwrap_or(usual)
}

struct IdClaims {
    folder: PathBuf,
    /// The small id for each usual id.
    ids: BTreeMap<u32, u32>,
    fault: Option<MachineFault>,
}

impl IdClaims {
    fn read(folder: &Path) -> io::Result<IdClaims> {
        let parse_id = |path: &Path| path.file_name()?.to_str()?.parse::<u32>().ok();

        fs::create_dir_all(folder)?;
        let mut ids = BTreeMap::new();
        for entry in fs::read_dir(folder)? {
            let link = entry?.path();
            let small = parse_id(&link).filter(|id| SMALL_IDS.contains(id));
            let (usual, small) =
                parse_id(&fs::read_link(&link)?).zip(small).ok_or(io::ErrorKind::InvalidData)?;
            ids.insert(usual, small);
        }
        Ok(IdClaims { folder: folder.to_owned(), ids, fault: None })
    }

    fn is_claimed(&self, small: u32) -> bool {
        self.ids.values().any(|id| *id == small)
    }

    fn small_id(&mut self, usual: u32) -> Option<u32> {
        if !self.ids.contains_key(&usual) {
            self.fault = self.claim(usual).err().map(|error| {
                let message = format!(
                    "tasks of new pools and new users will fail, because no user id can be \
                     assigned to them: {error}; see `lote docs install`"
                );
                MachineFault::fatal(FaultSubject::Users, &message)
            });
        }
        self.ids.get(&usual).copied()
    }

    fn claim(&mut self, usual: u32) -> io::Result<()> {
        // The search starts at the hash, so that an identity has the same id on most machines.
        let start = SMALL_IDS.start + usual % (SMALL_IDS.end - SMALL_IDS.start);
        for small in (start..SMALL_IDS.end).chain(SMALL_IDS.start..start) {
            if self.is_claimed(small) || is_listed(small)? {
                continue;
            }

            std::os::unix::fs::symlink(usual.to_string(), self.folder.join(small.to_string()))?;
            self.ids.insert(usual, small);
            return File::open(&self.folder)?.sync_all();
        }
        Err(io::Error::other("all user ids are in use"))
    }
}

/// Whether the machine has a user or a group with this id.
pub(crate) fn is_listed(id: u32) -> io::Result<bool> {
    // The worker's actors wait for the answer, so the timeout is short.
    let database = UserDatabase::with_timeout(Duration::from_secs(2));
    let id = id.to_string();
    Ok(database.user(&id)?.is_some() || database.group(&id)?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colliding_hashes_get_different_ids_and_keep_them() {
        let folder = tempfile::tempdir().unwrap();
        let [one, other] = [POOL_IDS_FIRST, POOL_IDS_FIRST + 10_000];
        let mut claims = IdClaims::read(folder.path()).unwrap();
        let first = claims.small_id(one).unwrap();
        let second = claims.small_id(other).unwrap();
        assert_ne!(first, second);

        let mut claims = IdClaims::read(folder.path()).unwrap();
        assert_eq!([other, one].map(|usual| claims.small_id(usual)), [Some(second), Some(first)]);

        drop(folder);
        assert_eq!(claims.small_id(one + 1), None);
        assert!(claims.fault.is_some());
    }
}
