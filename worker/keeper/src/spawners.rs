//! The threads that start processes. A hanging file server blocks such a thread, so more threads are added when they are stuck.

use super::guests::GuestTemplate;
use super::mains::Main;
use super::mounts::Namespaces;
use super::process::ProcessSpec;
use super::spawn::{ProcessHandles, SpawnFailure, launch_failure};
use super::{Keeper, State, priorities, private_tmp, say, spawn, sys};
use std::io;
use std::sync::Arc;
use std::thread;

/// If requests wait this long for a spawner thread, more threads are added.
const STUCK_AFTER_MS: u64 = 500;
const SPAWNERS_MAX: usize = 1_024;

/// The pool of spawner threads. A thread never exits, because its children would then look like orphans.
#[derive(Debug, Default)]
pub(super) struct Spawners {
    count: usize,
    idle: usize,
    /// When a thread last took a request.
    taken_ms: u64,
}

impl Keeper {
    pub(super) fn add_spawners(self: &Arc<Self>, state: &mut State, count: usize) -> io::Result<()> {
        for _ in 0..count.min(SPAWNERS_MAX - state.spawners.count) {
            let keeper = Arc::clone(self);
            thread::Builder::new().name("spawner".into()).spawn(move || keeper.run_spawner())?;
            state.spawners.count += 1;
        }
        Ok(())
    }

    pub(super) fn replace_stuck_spawners(self: &Arc<Self>, state: &mut State, now_ms: u64) {
        let Spawners { count, idle, taken_ms } = state.spawners;
        if idle == 0
            && now_ms > taken_ms + STUCK_AFTER_MS
            && let Err(error) = self.add_spawners(state, state.spawns.len().min(count))
        {
            say(&format!("starts wait behind others that hang, as no thread can be added: {error}"));
        }
    }

    /// Prepares an attempt's mounts and its control group.
    fn confine(&self, spec: &mut ProcessSpec, handles: &mut ProcessHandles) -> Result<(), SpawnFailure> {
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

        // Use no control group for the keeper's own user: the process could leave the group, and starts faster without it.
        if let Some(groups) = &self.groups
            && spec.credentials.is_some()
        {
            handles.control_group =
                groups.take(spec).map_err(launch_failure("the task's control group cannot be set up"))?;
            if spec.shares_cores && groups.support.has_controllers {
                // Set no affinity: the kernel would keep it even when the control group gets more cores.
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

    fn run_spawner(self: &Arc<Self>) {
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

    fn start_process(self: &Arc<Self>, mut spec: ProcessSpec, mut handles: ProcessHandles) {
        let key = spec.key.clone();
        let from_ms = sys::boottime_ms();
        if let Err(failure) = self.confine(&mut spec, &mut handles) {
            drop(handles);
            return self.note_failed_start(&mut self.lock(), &key, failure);
        }

        let spec = Arc::new(spec);
        let overlays = handles.namespaces.clone().filter(|namespaces| namespaces.unmount.is_some());
        let guest_template = GuestTemplate::of(&spec, &handles).map(Arc::new);

        let keeper = Arc::clone(self);
        let started = self.starters.start(spec, handles, move |spec, handles| {
            spawn::spawn(spec, handles, &keeper.marker(&spec.key), &keeper.null)
        });
        if let Ok(process) = started {
            priorities::run_session_behind(process);
        }
        let to_ms = sys::boottime_ms();

        let mut state = self.lock();
        if let Some(entry) = state.table.entries.get_mut(&key) {
            entry.guest_template = guest_template;
            entry.overlays = overlays;
        }
        match started {
            Ok(process) => self.note_start(&mut state, &key, Main { process, from_ms, to_ms }),
            Err(failure) => self.note_failed_start(&mut state, &key, failure),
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
