//! The threads that start processes. A hanging file server blocks such a thread, so more threads
//! are added when they are stuck.
//!
//! A process that [shares the keeper's memory](super::vfork_choice) blocks its thread until its
//! setup is over. If that takes long, [`watch_setups`] registers the process instead, so that it
//! can be ended.

use super::exec_in_task::GuestTemplate;
use super::spawn::{ProcessHandles, SpawnFailure, launch_failure};
use crate::isolation::mounts::Namespaces;
use crate::isolation::{priorities, private_tmp};
use crate::launch::{spawn, vfork_choice};
use crate::pid_records::MainProcessId;
use crate::process::ProcessSpec;
use crate::protocol::wire::{ExitCause, LEASE_OVER, SpawnError};
use crate::task_logs::Completion;
use crate::{Keeper, KeeperState, log_line, sys};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{io, thread};

/// If requests wait this long for a spawner thread, more threads are added.
const STUCK_AFTER_MS: u64 = 500;
const SPAWNERS_MAX: usize = 1_024;
/// With this many threads busy, processes are forked, so that hanging setups cannot take all
/// threads.
const BUSY_MAX: usize = SPAWNERS_MAX / 2;
/// How long a process may stay unregistered during its setup.
const UNREGISTERED_MAX_MS: u64 = 20;

/// The pool of spawner threads. A thread never exits, because its children would then look like
/// orphans.
#[derive(Default)]
pub(crate) struct SpawnerPool {
    count: usize,
    idle: usize,
    /// When a thread last took a request.
    last_taken_ms: u64,
    pending_starts: Vec<PendingStart>,
}

/// A process that a thread is starting, and that is not registered yet.
struct PendingStart {
    key: String,
    from_ms: u64,
    /// See [`sys::ExecCall::pid_slot`].
    pid_slot: Arc<AtomicU32>,
    guest_template: Option<Arc<GuestTemplate>>,
    overlays: Option<Arc<Namespaces>>,
}

/// Registers the processes whose setup takes long, and replaces the threads that they block.
pub(crate) fn watch_setups(keeper: &Arc<Keeper>) {
    loop {
        keeper
            .wake_setup_watcher
            .wait_while(&mut keeper.lock(), |state| state.spawners.pending_starts.is_empty());
        thread::sleep(Duration::from_millis(UNREGISTERED_MAX_MS));

        let mut state = keeper.lock();
        let now_ms = sys::boottime_ms();
        let is_slow = |start: &mut PendingStart| {
            now_ms >= start.from_ms + UNREGISTERED_MAX_MS
                && start.pid_slot.load(Ordering::Acquire) != 0
        };
        let slow: Vec<PendingStart> =
            state.spawners.pending_starts.extract_if(.., is_slow).collect();
        keeper.replace_spawners(&mut state, slow.len());

        for start in slow {
            let pid = start.pid_slot.load(Ordering::Acquire);
            keeper.register(&mut state, start, Ok(pid));
            keeper.request_recording(&mut state);
        }
    }
}

impl Keeper {
    pub(crate) fn add_spawners(
        self: &Arc<Self>,
        state: &mut KeeperState,
        count: usize,
    ) -> io::Result<()> {
        for _ in 0..count.min(SPAWNERS_MAX - state.spawners.count) {
            let keeper = Arc::clone(self);
            thread::Builder::new().name("spawner".into()).spawn(move || keeper.run_spawner())?;
            state.spawners.count += 1;
        }
        Ok(())
    }

    pub(crate) fn replace_stuck_spawners(self: &Arc<Self>, state: &mut KeeperState, now_ms: u64) {
        let SpawnerPool { count, last_taken_ms, .. } = state.spawners;
        if now_ms > last_taken_ms + STUCK_AFTER_MS {
            self.replace_spawners(state, state.spawn_queue.len().min(count));
        }
    }

    fn replace_spawners(self: &Arc<Self>, state: &mut KeeperState, count: usize) {
        if state.spawners.idle == 0
            && let Err(error) = self.add_spawners(state, count)
        {
            log_line(&format!(
                "could not start another thread ({error}); new tasks have to wait for the tasks \
                 that are stuck in startup"
            ));
        }
    }

    /// Prepares an attempt's mounts and its control group, and its end if the keeper dies.
    fn confine(
        &self,
        spec: &mut ProcessSpec,
        handles: &mut ProcessHandles,
    ) -> Result<(), SpawnFailure> {
        self.watchdog
            .add_clean_up(spec)
            .map_err(launch_failure("could not record the task's clean-up command"))?;

        if let Some(system) = spec.system {
            handles.namespaces = Some(Arc::new(system.process.open_namespaces()?));
        } else if let Some(visible_paths) = &spec.private_tmp {
            let mount = private_tmp::create_namespace(&self.directory, &spec.key, visible_paths)
                .map_err(launch_failure("could not create a private /tmp for the task"))?;
            handles.namespaces = Some(Arc::new(Namespaces { user: None, mount, unmount: None }));
        }

        if let Some(plan) = spec.snapshot_mounts.take() {
            let user = spec.credentials.map(|user| (user, &spec.supplementary_groups[..]));
            let namespaces = plan
                .execute(handles.namespaces.as_deref(), user)
                .and_then(Namespaces::with_deferred_unmount)
                .map_err(launch_failure("the task's folder cannot be mounted"))?;
            handles.namespaces = Some(Arc::new(namespaces));
        }

        // Use no control group for the keeper's own user: the process could leave the group, and
        // starts faster without it.
        if let Some(cgroups) = &self.cgroups
            && spec.credentials.is_some()
        {
            handles.control_group = cgroups
                .acquire(spec)
                .map_err(launch_failure("the task's control group cannot be set up"))?;
            if spec.shares_cores && cgroups.support.has_controllers {
                // Set no affinity: the kernel would keep it even when the control group gets more
                // cores.
                spec.cores.clear();
            }
        }
        Ok(())
    }

    /// Undoes [`Keeper::confine`]. `is_empty`: no process of the attempt is left.
    pub(crate) fn release(&self, state: &KeeperState, key: &str, is_empty: bool) {
        self.watchdog.remove_clean_up(key);
        if let Some(cgroups) = &self.cgroups {
            cgroups.release(key, is_empty);
        }
        if state.table.entries.get(key).is_some_and(|entry| entry.has_private_tmp) {
            private_tmp::remove(&self.directory, key);
        }
    }

    fn run_spawner(&self) {
        priorities::lower_thread_priority();
        loop {
            let (spec, handles) = self.next_to_start();
            self.start_process(spec, handles);
        }
    }

    fn next_to_start(&self) -> (ProcessSpec, ProcessHandles) {
        let mut state = self.lock();
        loop {
            if let Some((spec, handles)) = state.spawn_queue.pop_front() {
                state.spawners.last_taken_ms = sys::boottime_ms();
                return (*spec, handles);
            }

            state.spawners.idle += 1;
            self.wake_spawner.wait(&mut state);
            state.spawners.idle -= 1;
        }
    }

    fn start_process(&self, mut spec: ProcessSpec, mut handles: ProcessHandles) {
        let key = spec.key.clone();
        let from_ms = sys::boottime_ms();
        let confined = self.confine(&mut spec, &mut handles);
        let logs = match confined.and_then(|()| self.logs.open(&spec, &mut handles)) {
            Ok(logs) => logs,
            Err(failure) => {
                drop(handles);
                return self.record_failed_start(&mut self.lock(), &key, failure);
            }
        };

        self.assign_observer(&mut spec, &mut handles);

        let spec = Arc::new(spec);
        let pid_slot = Arc::new(AtomicU32::new(0));
        let shares_memory = spec.setup.is_some() && vfork_choice::is_safe_for(&spec);
        let start = PendingStart {
            key,
            from_ms,
            pid_slot: Arc::clone(&pid_slot),
            guest_template: GuestTemplate::for_process(&spec, &handles).map(Arc::new),
            overlays: handles.namespaces.clone().filter(|namespaces| namespaces.unmount.is_some()),
        };

        let mut state = self.lock();
        if let Some(entry) = state.table.entries.get_mut(&spec.key) {
            // A clean-up command has no logs of its own.
            entry.logs = entry.logs.or(logs);
        }
        state.spawners.pending_starts.push(start);
        if shares_memory && state.spawners.count - state.spawners.idle < BUSY_MAX {
            handles.pid_slot = Some(Arc::clone(&pid_slot));
            self.wake_setup_watcher.notify_one();
        }
        drop(state);

        let marker = self.marker(&spec.key);
        let check_lease = || self.check_lease(&spec.key);
        let started = spawn::spawn_after(check_lease, &spec, &handles, &marker, &self.dev_null);
        drop(handles);
        if let Ok(pid) = started {
            priorities::lower_session_priority(pid);
        }

        let mut state = self.lock();
        let starts = &mut state.spawners.pending_starts;
        if let Some(index) = starts.iter().position(|start| Arc::ptr_eq(&start.pid_slot, &pid_slot))
        {
            let start = starts.swap_remove(index);
            self.register(&mut state, start, started);
            drop(state);
            self.record_pids();
        }
    }

    /// Fails if the deadline has ended the attempt while its start waited for a disk. Its task may
    /// be running on another machine by now.
    fn check_lease(&self, key: &str) -> Result<(), SpawnFailure> {
        let state = self.lock();
        let ending = state.table.entries.get(key).and_then(|entry| entry.ending.as_ref());
        if ending.is_some_and(|ending| ending.cause == ExitCause::Deadline) {
            return Err((SpawnError::Refused, LEASE_OVER.to_owned()));
        }
        Ok(())
    }

    fn register(
        &self,
        state: &mut KeeperState,
        start: PendingStart,
        started: Result<u32, SpawnFailure>,
    ) {
        let PendingStart { key, from_ms, guest_template, overlays, .. } = start;
        if let Some(entry) = state.table.entries.get_mut(&key) {
            entry.guest_template = guest_template;
            entry.overlays = overlays;
        }

        match started {
            Ok(pid) => self.record_start(
                state,
                &key,
                MainProcessId { pid, from_ms, to_ms: sys::boottime_ms() },
            ),
            Err(failure) => self.record_failed_start(state, &key, failure),
        }
    }

    fn record_start(&self, state: &mut KeeperState, key: &str, main: MainProcessId) {
        self.wake_reaper.notify_one();
        if let Some(has_orphans) = state.table.record_spawn(key, main.pid, main.to_ms) {
            return self.on_main_exit(state, key, has_orphans, main.to_ms);
        }
        state.pid_records.add(main);

        // Requests for the attempt may have arrived while its process was starting.
        let Some(entry) = state.table.entries.get(key) else { return };
        if entry.shared_cores.as_ref().is_some_and(|cores| *cores != state.shared_cores) {
            self.wake_core_mover.notify_one();
        }
        if entry.ending.is_some() {
            self.wake_warden.notify_one();
        }
    }

    fn record_failed_start(
        &self,
        state: &mut KeeperState,
        key: &str,
        (error, message): SpawnFailure,
    ) {
        if state.table.clean_up_failed(key) {
            log_line(&format!("could not start the clean-up command of task `{key}`: {message}"));
            return self.finish(state, key, 0, sys::boottime_ms());
        }

        self.release_observer(state, key, sys::boottime_ms());
        self.release(state, key, true);
        self.complete_logs_of(state, key, Completion::Close);
        state.terminals.remove(key);
        state.table.record_spawn_failure(key, error, message);
        self.wake_writer.notify_all();
    }
}
