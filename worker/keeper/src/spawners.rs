//! The threads that start processes. A hanging file server blocks such a thread, so more threads
//! are added when they are stuck.
//!
//! A process that [shares the keeper's memory](super::shared_memory) blocks its thread until its
//! setup is over. If that takes long, [`watch_setups`] registers the process instead, so that it
//! can be ended.

use super::guests::GuestTemplate;
use super::mains::Main;
use super::mounts::Namespaces;
use super::process::ProcessSpec;
use super::spawn::{ProcessHandles, SpawnFailure, launch_failure};
use super::{Keeper, State, priorities, private_tmp, say, shared_memory, spawn, sys};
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
const SETUP_WITHIN_MS: u64 = 20;

/// The pool of spawner threads. A thread never exits, because its children would then look like
/// orphans.
#[derive(Default)]
pub(super) struct Spawners {
    count: usize,
    idle: usize,
    /// When a thread last took a request.
    taken_ms: u64,
    starts: Vec<PendingStart>,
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
pub(super) fn watch_setups(keeper: &Arc<Keeper>) {
    loop {
        keeper
            .setup_watcher
            .wait_while(&mut keeper.lock(), |state| state.spawners.starts.is_empty());
        thread::sleep(Duration::from_millis(SETUP_WITHIN_MS));

        let mut state = keeper.lock();
        let now_ms = sys::boottime_ms();
        let is_slow = |start: &mut PendingStart| {
            now_ms >= start.from_ms + SETUP_WITHIN_MS && start.pid_slot.load(Ordering::Acquire) != 0
        };
        let slow: Vec<PendingStart> = state.spawners.starts.extract_if(.., is_slow).collect();
        keeper.replace_spawners(&mut state, slow.len());

        for start in slow {
            let process = start.pid_slot.load(Ordering::Acquire);
            keeper.register(&mut state, start, Ok(process));
        }
    }
}

impl Keeper {
    pub(super) fn add_spawners(
        self: &Arc<Self>,
        state: &mut State,
        count: usize,
    ) -> io::Result<()> {
        for _ in 0..count.min(SPAWNERS_MAX - state.spawners.count) {
            let keeper = Arc::clone(self);
            thread::Builder::new().name("spawner".into()).spawn(move || keeper.run_spawner())?;
            state.spawners.count += 1;
        }
        Ok(())
    }

    pub(super) fn replace_stuck_spawners(self: &Arc<Self>, state: &mut State, now_ms: u64) {
        let Spawners { count, taken_ms, .. } = state.spawners;
        if now_ms > taken_ms + STUCK_AFTER_MS {
            self.replace_spawners(state, state.spawns.len().min(count));
        }
    }

    fn replace_spawners(self: &Arc<Self>, state: &mut State, count: usize) {
        if state.spawners.idle == 0
            && let Err(error) = self.add_spawners(state, count)
        {
            say(&format!(
                "starts wait behind others that hang, as no thread can be added: {error}"
            ));
        }
    }

    /// Prepares an attempt's mounts and its control group.
    fn confine(
        &self,
        spec: &mut ProcessSpec,
        handles: &mut ProcessHandles,
    ) -> Result<(), SpawnFailure> {
        if let Some(needed) = &spec.private_tmp {
            let mount = private_tmp::make(&self.directory, &spec.key, needed)
                .map_err(launch_failure("the task cannot get its own /tmp"))?;
            handles.namespaces = Some(Arc::new(Namespaces { user: None, mount, unmount: None }));
        }

        if let Some(plan) = spec.snapshot_mounts.take() {
            let user = spec.credentials.map(|user| (user, &spec.supplementary_groups[..]));
            let namespaces = plan
                .carry_out(handles.namespaces.as_deref(), user)
                .and_then(Namespaces::with_deferred_unmount)
                .map_err(launch_failure("the task's folder cannot be mounted"))?;
            handles.namespaces = Some(Arc::new(namespaces));
        }

        // Use no control group for the keeper's own user: the process could leave the group, and
        // starts faster without it.
        if let Some(groups) = &self.groups
            && spec.credentials.is_some()
        {
            handles.control_group = groups
                .take(spec)
                .map_err(launch_failure("the task's control group cannot be set up"))?;
            if spec.shares_cores && groups.support.has_controllers {
                // Set no affinity: the kernel would keep it even when the control group gets more
                // cores.
                spec.cores.clear();
            }
        }
        Ok(())
    }

    /// Undoes [`Keeper::confine`]. `is_empty`: no process of the attempt is left.
    pub(super) fn release(&self, state: &State, key: &str, is_empty: bool) {
        if let Some(groups) = &self.groups {
            groups.give_back(key, is_empty);
        }
        if state.table.entries.get(key).is_some_and(|entry| entry.has_private_tmp) {
            private_tmp::remove(&self.directory, key);
        }
    }

    fn run_spawner(&self) {
        priorities::run_behind();
        loop {
            let (spec, handles) = self.next_to_start();
            self.start_process(spec, handles);
        }
    }

    fn next_to_start(&self) -> (ProcessSpec, ProcessHandles) {
        let mut state = self.lock();
        loop {
            if let Some((spec, handles)) = state.spawns.pop_front() {
                state.spawners.taken_ms = sys::boottime_ms();
                return (*spec, handles);
            }

            state.spawners.idle += 1;
            self.spawner.wait(&mut state);
            state.spawners.idle -= 1;
        }
    }

    fn start_process(&self, mut spec: ProcessSpec, mut handles: ProcessHandles) {
        let key = spec.key.clone();
        let from_ms = sys::boottime_ms();
        if let Err(failure) = self.confine(&mut spec, &mut handles) {
            drop(handles);
            return self.note_failed_start(&mut self.lock(), &key, failure);
        }

        let spec = Arc::new(spec);
        let pid_slot = Arc::new(AtomicU32::new(0));
        let shares_memory = spec.setup.is_some() && shared_memory::is_safe_for(&spec);
        let start = PendingStart {
            key,
            from_ms,
            pid_slot: Arc::clone(&pid_slot),
            guest_template: GuestTemplate::of(&spec, &handles).map(Arc::new),
            overlays: handles.namespaces.clone().filter(|namespaces| namespaces.unmount.is_some()),
        };

        let mut state = self.lock();
        state.spawners.starts.push(start);
        if shares_memory && state.spawners.count - state.spawners.idle < BUSY_MAX {
            handles.pid_slot = Some(Arc::clone(&pid_slot));
            self.setup_watcher.notify_one();
        }
        drop(state);

        let started = spawn::spawn(&spec, &handles, &self.marker(&spec.key), &self.null);
        drop(handles);
        if let Ok(process) = started {
            priorities::run_session_behind(process);
        }

        let mut state = self.lock();
        let starts = &mut state.spawners.starts;
        if let Some(place) = starts.iter().position(|start| Arc::ptr_eq(&start.pid_slot, &pid_slot))
        {
            let start = starts.swap_remove(place);
            self.register(&mut state, start, started);
        }
    }

    fn register(&self, state: &mut State, start: PendingStart, started: Result<u32, SpawnFailure>) {
        let PendingStart { key, from_ms, guest_template, overlays, .. } = start;
        if let Some(entry) = state.table.entries.get_mut(&key) {
            entry.guest_template = guest_template;
            entry.overlays = overlays;
        }

        match started {
            Ok(process) => {
                self.note_start(state, &key, Main { process, from_ms, to_ms: sys::boottime_ms() })
            }
            Err(failure) => self.note_failed_start(state, &key, failure),
        }
    }

    fn note_start(&self, state: &mut State, key: &str, main: Main) {
        self.reaper.notify_one();
        if let Some(orphans) = state.table.spawned(key, main.process, main.to_ms) {
            return self.main_ended(state, key, orphans, main.to_ms);
        }
        state.mains.add(main);

        // Requests for the attempt may have arrived while its process was starting.
        let Some(entry) = state.table.entries.get(key) else { return };
        if entry.shared_cores.as_ref().is_some_and(|cores| *cores != state.shared_cores) {
            self.mover.notify_one();
        }
        if entry.ending.is_some() {
            self.warden.notify_one();
        }
    }

    fn note_failed_start(&self, state: &mut State, key: &str, (error, message): SpawnFailure) {
        if state.table.clean_up_failed(key) {
            say(&format!("`{key}` could not be cleaned up after: {message}"));
            return self.finish(state, key, 0, sys::boottime_ms());
        }

        self.release(state, key, true);
        state.terminals.remove(key);
        state.table.not_spawned(key, error, message);
        self.writer.notify_all();
    }
}
