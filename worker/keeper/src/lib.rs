//! The keeper: the small process that owns task processes, so that they survive a crash, pause or
//! upgrade of the worker.
//!
//! ```text
//!  worker ──Unix socket── connection threads ─┐        ┌─ spawner threads
//!  (may die, be paused,   reader │ writer     ├─ State ─┤
//!   be upgraded)                              │ 1 lock  ├─ reaper = main thread: wait(), exits, orphans
//!                                             └─────────┴─ warden: deadline, endings, idle exit
//! ```
//!
//! * **Owns** every process of every attempt of its host, their exits (a `Journal` on disk) and the
//!   deadline of the host's lease. At the deadline that the worker last sent, all attempts that may
//!   not outlive the lease are killed, whatever the worker does.
//! * **Survives** the worker: a new connection asks for the list and finds running attempts and
//!   unacknowledged exits, each with the context its worker left. If the keeper itself dies, its
//!   processes are killed by the next keeper of the directory (it knows them by `mains` and by the
//!   marker variable); exits are still on disk; the boot id changes, which tells the leader that
//!   attempts were lost.
//! * **Ends** when told, when its directory is gone, when the machine shuts down (`shutdown`), or
//!   when it has nothing to keep and no worker has been connected for the length of a lease.
//!
//! Cost per short task: one request and one event (both batched), two opens, one `posix_spawn`, two
//! waits and one write. The second wait cheaply rules out leftover processes. Re-parented processes
//! become children of the *main thread*, while main processes are children of the spawner threads,
//! so one `waitid(__WNOTHREAD)` on the main thread detects leftovers. Only then is `/proc`
//! searched.

pub mod client;
mod connection;
pub mod cores;
mod devices;
mod exits;
mod groups;
pub mod guests;
pub mod journal;
mod mains;
pub mod measure;
mod meter;
pub mod mounts;
mod priorities;
mod private_tmp;
pub mod process;
pub mod removal;
mod requests;
pub mod scope;
pub mod setup;
mod shared_memory;
mod shutdown;
mod sockets;
pub mod spawn;
mod spawners;
mod startup;
pub mod sys;
mod table;
pub mod terminals;
mod tree;
mod unmount;
pub mod users;
pub mod versions;
mod warden;
pub mod wire;

pub use groups::CONTROLLERS;
pub use spawn::MARKER;
pub use startup::{Error, run};
pub use tree::{has_children, is_of_a_task};

use groups::Groups;
use journal::Journal;
use mains::Mains;
use parking_lot::{Condvar, Mutex, MutexGuard};
use process::ProcessSpec;
use spawn::ProcessHandles;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use table::Table;
use wire::Exit;

/// Writes a line to `keeper.log`. Avoids `eprintln!`, which panics on a full disk: a keeper that
/// lost a thread to such a panic would hold ended attempts for ever.
fn say(line: &str) {
    let _ = writeln!(io::stderr(), "lote keeper: {line}");
}

/// Everything the threads share.
struct State {
    table: Table,
    records: Journal<Exit>,
    /// The size of `records` after the last compaction.
    compacted_bytes: u64,
    /// The keys of unacknowledged exits that are not in `records` because the write failed.
    unrecorded: BTreeSet<String>,
    mains: Mains,
    spawns: VecDeque<(Box<ProcessSpec>, ProcessHandles)>,
    spawners: spawners::Spawners,
    /// The master ends of the attempts' terminals. Each is kept until the exit is acknowledged, as
    /// it may hold unread output.
    terminals: BTreeMap<String, Arc<OwnedFd>>,
    /// The current connection, kept so that a newer connection can close it.
    stream: Option<UnixStream>,
    finished: bool,
    /// The cores for attempts without reserved cores; see [`wire::Request::ShareCores`].
    shared_cores: Vec<u32>,
}

struct Keeper {
    directory: PathBuf,
    boot: u64,
    /// This keeper's id. The marker variable of each task process has the value `<id>/<key>`.
    id: String,
    null: File,
    groups: Option<Groups>,
    state: Mutex<State>,
    spawner: Condvar,
    setup_watcher: Condvar,
    writer: Condvar,
    warden: Condvar,
    reaper: Condvar,
    meter: Condvar,
    mover: Condvar,
}

/// The control group of the keeper's own process, if there is one.
pub fn control_group() -> Option<String> {
    groups::group_of("self")
}

/// Hands the boot id of an idle keeper to the keeper that replaces it.
const BOOT_VARIABLE: &str = "LOTE_KEEPER_BOOT";

/// Name of the socket in the keeper's directory.
pub const SOCKET: &str = "keeper.sock";

impl Keeper {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn close_groups(&self) {
        if let Some(groups) = &self.groups {
            groups.close();
        }
    }

    /// The value of [`MARKER`] for an attempt's processes.
    fn marker(&self, key: &str) -> String {
        format!("{}/{key}", self.id)
    }

    /// Sends a signal to all processes of an attempt, or only to one process.
    fn signal_tree(&self, owners: &[tree::Owner], (key, only): (&str, Option<u32>), signal: i32) {
        let Some(signal) = rustix::process::Signal::from_named_raw(signal) else { return };
        let members = self.members(&tree::processes(), owners);
        let members = members.by_key.get(key).into_iter().flatten();
        for (id, process) in members.filter(|(id, _)| only.is_none_or(|only| only == *id)) {
            tree::signal(*id, process, signal);
        }
    }

    /// Assigns each of `processes` to the attempt in `owners` that it belongs to.
    fn members(
        &self,
        processes: &BTreeMap<u32, tree::Process>,
        owners: &[tree::Owner],
    ) -> tree::Members {
        let prefix = format!("{}/", self.id);
        let marked = |id| tree::marker(id)?.strip_prefix(&prefix).map(str::to_owned);
        let marker =
            |id| self.groups.as_ref().and_then(|groups| groups.key_of(id)).or_else(|| marked(id));
        tree::attribute(std::process::id(), processes, owners, marker)
    }
}

/// How long an exiting keeper waits, so that the worker can read the last event.
const FAREWELL: Duration = Duration::from_millis(200);

#[cfg(test)]
mod small_disk;
