//! Starts a keeper: takes over its directory from any earlier keeper, opens its sockets and starts
//! its threads.

use super::attempt_table::AttemptTable;
use super::helpers::Helpers;
use super::isolation::cgroups::Cgroups;
use super::isolation::{core_pinning, priorities, private_tmp};
use super::journal::Journal;
use super::launch::{exec_in_task, spawner_threads, terminals};
use super::monitoring::{measure_usage, memory_watch, sample_usage};
use super::observers::Observers;
use super::pid_records::{self, PidFile, PidRecords};
use super::protocol::sockets::listen;
use super::protocol::wire::AttemptExit;
use super::recorder::{PendingRecords, Recorder};
use super::task_logs::TaskLogs;
use super::watchdog::{self, Watchdog};
use super::{
    BOOT_VARIABLE, ENDS_WITH_VARIABLE, Keeper, KeeperState, SOCKET, deadlines, log, shutdown, sys,
};
use parking_lot::{Condvar, Mutex};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, thread};

/// How long an idle keeper without a worker keeps running, until a worker sets the lease length.
const LEASE_DEFAULT_MS: u64 = 60_000;
/// The maximum number of an earlier keeper's exit records to report. Only the latest are kept,
/// since no worker waits for them.
const EARLIER_EXITS_MAX: usize = 4_096;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("a task supervisor (keeper) is already running in `{0}`")]
    AlreadyRunning(PathBuf),
    #[error(
        "internal error: the task supervisor (keeper) must run on the main thread of its process"
    )]
    NotMainThread,
    #[error("{what}: {source}")]
    Io { what: &'static str, source: io::Error },
}

fn context(what: &'static str) -> impl Fn(io::Error) -> Error {
    move |source| Error::Io { what, source }
}

/// Runs a keeper in `directory` until it shuts down; the hidden subcommand `lote keeper --dir D`
/// calls this. Must be called on the main thread before other threads start, and the process should
/// exit when it returns.
pub fn run(directory: &Path) -> Result<(), Error> {
    if rustix::thread::gettid() != rustix::process::getpid() {
        return Err(Error::NotMainThread);
    }

    let lock_file = lock_directory(directory)?;
    set_up_own_process()?;

    let (keeper, recorder) = open_keeper(directory, lock_file)?;
    let keeper = Arc::new(keeper);
    start_threads(&keeper, recorder)?;
    keeper.run_reaper();

    keeper.close_cgroups();
    let _ = std::fs::remove_file(directory.join(SOCKET));
    let _ = flock(&keeper.lock_file, FlockOperation::Unlock);
    Ok(())
}

fn lock_directory(directory: &Path) -> Result<File, Error> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        // Make the directory private: an older build may have left it accessible to others.
        .and_then(|()| std::fs::set_permissions(directory, PermissionsExt::from_mode(0o700)))
        .map_err(context("could not create the keeper's directory"))?;

    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(directory.join("lock"))
        .map_err(context("could not open the keeper's lock file"))?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| Error::AlreadyRunning(directory.to_owned()))?;
    Ok(lock)
}

fn set_up_own_process() -> Result<(), Error> {
    sys::set_close_on_exec();
    sys::block_termination().map_err(context("could not block signals"))?;
    priorities::raise_oom_score();
    end_with_parent().map_err(context("could not monitor the worker process"))?;

    // Start a new session to detach from the terminal of `lote up`. Ignore the error if the keeper
    // already leads a session.
    let _ = rustix::process::setsid();
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|e| context("could not make the keeper a child subreaper")(e.into()))
}

/// Has the kernel send SIGTERM when the parent dies, if the worker asks for that.
fn end_with_parent() -> io::Result<()> {
    let Ok(parent) = std::env::var(ENDS_WITH_VARIABLE) else { return Ok(()) };
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?;

    // No signal comes for a parent that has died already.
    if Pid::as_raw(rustix::process::getppid()).to_string() != parent {
        return Err(io::Error::other("the worker has already exited"));
    }
    Ok(())
}

/// Kills the processes that an earlier keeper has left, and reads its exits.
fn recover_state(directory: &Path, id: &str) -> Result<(KeeperState, Recorder, PidFile), Error> {
    pid_records::kill_earlier(id, directory);
    let pid_file = PidFile::create(&directory.join(pid_records::FILE_NAME))
        .map_err(context("could not create the record of the tasks' main processes"))?;

    let (exit_journal, exits) = Journal::<AttemptExit>::open(&directory.join("exits"))
        .map_err(context("could not open the record of the tasks' exit statuses"))?;
    let mut table = AttemptTable::default();
    table.lease_ms = LEASE_DEFAULT_MS;
    table.disconnected_since_ms = sys::boottime_ms();
    let skipped = exits.len().saturating_sub(EARLIER_EXITS_MAX);
    for exit in exits.into_iter().skip(skipped) {
        table.exited.insert(exit.key.clone(), (exit, Vec::new()));
    }

    let state = KeeperState {
        table,
        records: PendingRecords::default(),
        pid_records: PidRecords::default(),
        spawn_queue: VecDeque::new(),
        spawners: spawner_threads::SpawnerPool::default(),
        terminals: BTreeMap::new(),
        connection: None,
        is_finished: false,
        shared_cores: Vec::new(),
    };
    Ok((state, Recorder::new(exit_journal), pid_file))
}

fn open_keeper(directory: &Path, lock_file: File) -> Result<(Keeper, Recorder), Error> {
    let id = read_or_create_id(directory).map_err(context("could not read the keeper's id"))?;
    let lock = lock_file.metadata().map_err(context("could not read the keeper's lock file"))?;
    let (state, recorder, pid_file) = recover_state(directory, &id)?;
    let cgroups = Cgroups::open(&id, directory);
    let watchdog =
        Watchdog::new(&id, directory).map_err(context("could not set up the watchdog"))?;
    private_tmp::remove_leftovers(directory);

    let keeper = Keeper {
        directory: directory.to_owned(),
        lock_file,
        lock_identity: (lock.dev(), lock.ino()),
        boot: std::env::var(BOOT_VARIABLE)
            .ok()
            .and_then(|boot| boot.parse().ok())
            .unwrap_or_else(rand::random),
        id,
        dev_null: OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/null")
            .map_err(context("could not open /dev/null"))?,
        cgroups,
        logs: TaskLogs::new().map_err(context("could not watch the tasks' logs"))?,
        helpers: Helpers::default(),
        observers: Observers::default(),
        watchdog,
        state: Mutex::new(state),
        pid_file: Mutex::new(pid_file),
        wake_setup_watcher: Condvar::new(),
        wake_spawner: Condvar::new(),
        wake_writer: Condvar::new(),
        wake_warden: Condvar::new(),
        wake_reaper: Condvar::new(),
        wake_memory_watch: Condvar::new(),
        wake_leftover_watch: Condvar::new(),
        wake_core_mover: Condvar::new(),
        wake_recorder: Condvar::new(),
        batch_recorded: Condvar::new(),
    };
    Ok((keeper, recorder))
}

fn start_threads(keeper: &Arc<Keeper>, recorder: Recorder) -> Result<(), Error> {
    let listen = |name| {
        listen(&keeper.directory, name).map_err(context("could not listen on the keeper's socket"))
    };
    let worker_listener = listen(SOCKET)?;
    let terminal_listener = listen(terminals::SOCKET)?;
    let measure_listener = Arc::new(listen(measure_usage::SOCKET)?);
    let sample_listener = listen(sample_usage::SOCKET)?;
    let guest_listener = listen(exec_in_task::SOCKET)?;

    log::start_thread().map_err(context("could not start a thread"))?;
    start_thread(keeper, "watchdog", watchdog::keep_running)?;
    start_thread(keeper, "recorder", move |keeper| recorder.run(keeper))?;
    keeper.add_copier().map_err(context("could not start a thread"))?;

    let spawners = thread::available_parallelism().map_or(1, usize::from).min(4);
    keeper
        .add_spawners(&mut keeper.lock(), spawners)
        .map_err(context("could not start a thread"))?;
    start_thread(keeper, "setups", spawner_threads::watch_setups)?;
    start_thread(keeper, "warden", deadlines::run)?;
    start_thread(keeper, "directory", deadlines::watch_directory)?;
    start_thread(keeper, "meter", memory_watch::run)?;
    start_thread(keeper, "leftovers", crate::leftovers::run)?;
    start_thread(keeper, "mover", core_pinning::run_core_mover)?;
    start_thread(keeper, "signals", shutdown::watch_signals)?;

    start_thread(keeper, "accept", move |keeper| {
        for stream in worker_listener.incoming().flatten() {
            keeper.serve_connection(stream);
        }
    })?;
    start_thread(keeper, "terminals", move |keeper| terminals::serve(keeper, &terminal_listener))?;
    for listener in std::iter::repeat_n(measure_listener, measure_usage::THREADS) {
        start_thread(keeper, "measure", move |keeper| measure_usage::serve(keeper, &listener))?;
    }
    start_thread(keeper, "sample", move |keeper| sample_usage::serve(keeper, &sample_listener))?;
    start_thread(keeper, "guests", move |keeper| exec_in_task::serve(keeper, &guest_listener))
}

fn start_thread(
    keeper: &Arc<Keeper>,
    name: &str,
    body: impl FnOnce(&Arc<Keeper>) + Send + 'static,
) -> Result<(), Error> {
    let keeper = Arc::clone(keeper);
    let started = thread::Builder::new().name(name.to_owned()).spawn(move || body(&keeper));
    started.map(drop).map_err(context("could not start a thread"))
}

/// Reads or creates the directory's id, which distinguishes this keeper's task processes from
/// another keeper's.
fn read_or_create_id(directory: &Path) -> io::Result<String> {
    let path = directory.join("id");
    match std::fs::read_to_string(&path) {
        Ok(id) if id.len() == 16 && id.bytes().all(|b| b.is_ascii_hexdigit()) => Ok(id),
        _ => {
            let id = format!("{:016x}", rand::random::<u64>());
            std::fs::write(&path, &id)?;
            Ok(id)
        }
    }
}
