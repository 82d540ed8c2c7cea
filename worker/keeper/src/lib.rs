//! The keeper: the small process that owns task processes, so that they survive a crash, pause or
//! upgrade of the worker.
//!
//! ```text
//!  worker ──Unix socket── connection threads ─┐         ┌─ spawner threads
//!  (may die, be paused,   reader │ writer     ├─ State ─┤
//!   be upgraded)                              │ 1 lock  ├─ reaper = main thread:
//!                                             │         │    wait(), exits, orphans
//!                                             │         ├─ copiers: the tasks' logs
//!                                             │         ├─ recorder: the files on disk
//!                                             └─────────┴─ warden: deadline, endings, idle exit
//! ```
//!
//! **While tasks run, neither the warden nor a thread that holds the lock touches a disk.** A disk
//! may hang, and the deadline and its renewals must not wait for it.
//!
//! * **Owns** every process of every attempt of its host, their exits (a `Journal` on disk) and the
//!   deadline of the host's lease. At the deadline that the worker last sent, all attempts that may
//!   not outlive the lease are killed, whatever the worker does.
//! * **Survives** the worker: a new connection asks for the list and finds running attempts and
//!   unacknowledged exits, each with the context its worker left. If the keeper itself dies, its
//!   [`watchdog`] kills its processes, or else the next keeper of the directory does (they know
//!   them by `pid_records` and by the marker variable); exits are still on disk; the boot id
//!   changes, which tells the leader that attempts were lost.
//! * **Ends** when told, when its directory is gone, when the machine shuts down (`shutdown`), or
//!   when it has nothing to keep and no worker has been connected for the length of a lease.
//!
//! Cost per short task: one request and one event (both batched), two files with their pipes, one
//! `posix_spawn`, two waits and one write. The second wait cheaply rules out leftover processes.
//! Re-parented processes become children of the *main thread*, while main processes are children of
//! the spawner threads, so one `waitid(__WNOTHREAD)` on the main thread detects leftovers. Only
//! then is `/proc` searched, and leftovers get time to finish their output ([`leftovers`]).

mod attempt_table;
mod deadlines;
mod exits;
mod helpers;
pub mod isolation;
pub mod journal;
pub mod launch;
pub mod leftovers;
mod log;
pub mod monitoring;
pub mod observers;
mod pid_records;
pub mod process;
pub mod protocol;
mod recorder;
pub mod remove_tree;
mod shutdown;
mod startup;
pub mod sys;
mod task_logs;
pub mod watchdog;

use self::isolation::cgroups;
use self::launch::spawner_threads;
use self::monitoring::process_tree;

pub use helpers::has_task_processes;
pub use isolation::cgroups::CONTROLLERS;
pub use launch::spawn::MARKER;
pub use monitoring::process_tree::belongs_to_task;
pub use startup::{Error, run};

use attempt_table::AttemptTable;
use helpers::Helpers;
use isolation::cgroups::Cgroups;
use launch::spawn::ProcessHandles;
use log::log_line;
use observers::Observers;
use parking_lot::{Condvar, Mutex, MutexGuard};
use pid_records::{PidFile, PidRecords};
use process::ProcessSpec;
use protocol::connection::Connection;
use recorder::PendingRecords;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use task_logs::TaskLogs;
use watchdog::Watchdog;

/// Everything the threads share.
struct KeeperState {
    table: AttemptTable,
    records: PendingRecords,
    pid_records: PidRecords,
    spawn_queue: VecDeque<(Box<ProcessSpec>, ProcessHandles)>,
    spawners: spawner_threads::SpawnerPool,
    /// The master ends of the attempts' terminals. Each is kept until the exit is acknowledged, as
    /// it may hold unread output.
    terminals: BTreeMap<String, Arc<OwnedFd>>,
    connection: Option<Connection>,
    is_finished: bool,
    /// The cores for attempts without reserved cores; see
    /// [`protocol::wire::KeeperRequest::ShareCores`].
    shared_cores: Vec<u32>,
}

struct Keeper {
    directory: PathBuf,
    /// Keeps other keepers out of `directory`.
    lock_file: File,
    /// The device and inode of `lock_file`. A failed disk may no longer report them.
    lock_identity: (u64, u64),
    boot: u64,
    /// This keeper's id. The marker variable of each task process has the value `<id>/<key>`.
    id: String,
    dev_null: File,
    cgroups: Option<Cgroups>,
    logs: TaskLogs,
    helpers: Helpers,
    /// Locked after `state`, and before `helpers`.
    observers: Observers,
    watchdog: Watchdog,
    state: Mutex<KeeperState>,
    /// Locked before `state`, and held during the write, so that changes reach the file in order.
    pid_file: Mutex<PidFile>,
    wake_spawner: Condvar,
    wake_setup_watcher: Condvar,
    wake_writer: Condvar,
    wake_warden: Condvar,
    wake_reaper: Condvar,
    wake_memory_watch: Condvar,
    wake_leftover_watch: Condvar,
    wake_core_mover: Condvar,
    wake_recorder: Condvar,
    /// Notified whenever the recorder has tried to write a batch.
    batch_recorded: Condvar,
}

/// The control group of the keeper's own process, if there is one.
pub fn control_group() -> Option<String> {
    cgroups::process_cgroup("self")
}

/// Hands the boot id of an idle keeper to the keeper that replaces it.
const BOOT_VARIABLE: &str = "LOTE_KEEPER_BOOT";

/// Holds the process id of the keeper's parent, if the keeper and its tasks are to end with the
/// thread that has started the keeper.
pub const ENDS_WITH_VARIABLE: &str = "LOTE_KEEPER_ENDS_WITH";

/// Name of the socket in the keeper's directory.
pub(crate) const SOCKET: &str = "keeper.sock";

impl Keeper {
    fn lock(&self) -> MutexGuard<'_, KeeperState> {
        self.state.lock()
    }

    fn close_cgroups(&self) {
        if let Some(cgroups) = &self.cgroups {
            cgroups.close();
        }
    }

    /// The value of [`MARKER`] for an attempt's processes.
    fn marker(&self, key: &str) -> String {
        format!("{}/{key}", self.id)
    }

    /// Sends a signal to all processes of an attempt, or only to one process.
    fn signal_tree(
        &self,
        owners: &[process_tree::ProcessOwner],
        key: &str,
        only_pid: Option<u32>,
        signal: i32,
    ) {
        let Some(signal) = rustix::process::Signal::from_named_raw(signal) else { return };
        let members = self.attribute_processes(&process_tree::list_processes(), owners);
        let members = members.by_key.get(key).into_iter().flatten();
        for (id, process) in
            members.filter(|(id, _)| only_pid.is_none_or(|only_pid| only_pid == *id))
        {
            process_tree::signal(*id, process, signal);
        }
    }

    /// Assigns each of `processes` to the attempt in `owners` that it belongs to.
    fn attribute_processes(
        &self,
        processes: &BTreeMap<u32, process_tree::ProcessInfo>,
        owners: &[process_tree::ProcessOwner],
    ) -> process_tree::AttributedProcesses {
        let prefix = format!("{}/", self.id);
        let key_from_marker =
            |id| process_tree::read_marker(id)?.strip_prefix(&prefix).map(str::to_owned);
        let find_key = |id| {
            self.cgroups
                .as_ref()
                .and_then(|cgroups| cgroups.find_key(id))
                .or_else(|| key_from_marker(id))
        };

        let mut processes = processes.clone();
        processes.retain(|pid, _| !self.helpers.contains(*pid));
        process_tree::attribute(std::process::id(), &processes, owners, find_key)
    }
}

/// How long an exiting keeper waits, so that the worker can read the last event.
const EXIT_DELAY: Duration = Duration::from_millis(200);

#[cfg(test)]
mod small_disk;
