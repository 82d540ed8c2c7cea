//! Carries out the worker's requests, under the keeper's lock.

use super::other_builds::greeting;
use super::wire::{self, KeeperEvent, KeeperRequest, SpawnError};
use crate::launch::spawn::{ProcessHandles, SpawnFailure, launch_failure};
use crate::launch::terminals::PseudoTerminal;
use crate::leftovers::LeftoverView;
use crate::process::ProcessSpec;
use crate::shutdown::ShutdownReason;
use crate::{Keeper, KeeperState, deadlines, sys};

const SPAWNS_QUEUED_MAX: usize = 20_000;

impl Keeper {
    pub(crate) fn handle_request(&self, state: &mut KeeperState, request: KeeperRequest) {
        match request {
            KeeperRequest::Hello => {
                let process = std::process::id();
                state.table.outbox.push_back(KeeperEvent::Hello { boot: self.boot, process });
                self.wake_writer.notify_all();
            }
            KeeperRequest::Start(mut spec) => match self.admit(state, &mut spec) {
                Ok(handles) => {
                    state.spawn_queue.push_back((spec, handles));
                    self.wake_spawner.notify_one();
                }
                Err((error, message)) => {
                    state.table.outbox.push_back(KeeperEvent::NotSpawned {
                        key: spec.key,
                        error,
                        message,
                    });
                    self.wake_writer.notify_all();
                }
            },
            KeeperRequest::Signal { key, signal } => {
                if let Some(entry) = state.table.entries.get(&key) {
                    let only_pid = if signal < 0 { entry.main_pid() } else { None };
                    self.signal_tree(
                        &deadlines::process_owners(&state.table),
                        &key,
                        only_pid,
                        signal.saturating_abs(),
                    );
                }
            }
            KeeperRequest::ShareCores(cores) => self.share_cores(state, &cores),
            KeeperRequest::Spare { key, until_ms } => {
                if let Some(entry) = state.table.entries.get_mut(&key) {
                    entry.spared_until_ms = Some(until_ms);
                }
            }
            KeeperRequest::End { key, grace_ms } => {
                state.table.request_end(&key, grace_ms, sys::boottime_ms());
                self.wake_warden.notify_one();
            }
            KeeperRequest::List => {
                // Drop the queued events, which the listing covers; keep only the handshake
                // replies.
                state.table.outbox.retain(greeting::is_reply);
                state.table.list();
                self.wake_writer.notify_all();
            }
            KeeperRequest::Deadline { at_ms, lease_ms } => {
                state.table.deadline_ms = Some(at_ms);
                state.table.lease_ms = lease_ms;
                self.wake_warden.notify_one();
            }
            KeeperRequest::Acknowledge { key } if greeting::PROBES.contains(&key.as_str()) => {
                let cgroup_support =
                    self.cgroups.as_ref().map(|cgroup_support| cgroup_support.support);
                greeting::answer_probe(&key, cgroup_support, &mut state.table);
                self.wake_writer.notify_all();
            }
            KeeperRequest::Acknowledge { key } => self.forget_exit(state, &key),
            KeeperRequest::Shutdown { grace_ms } => {
                state.table.shutdown.get_or_insert(ShutdownReason::Keeper { grace_ms });
                self.wake_warden.notify_one();
            }
        }
    }

    /// Registers a new attempt and opens its terminal, if the attempt may start.
    fn admit(
        &self,
        state: &mut KeeperState,
        spec: &mut ProcessSpec,
    ) -> Result<ProcessHandles, SpawnFailure> {
        let now_ms = sys::boottime_ms();
        if state.table.deadline_ms.is_some_and(|deadline| deadline <= now_ms) {
            return Err((SpawnError::Refused, wire::LEASE_OVER.to_owned()));
        }

        let terminal = spec.terminal.map(|size| PseudoTerminal::open(size.rows, size.columns));
        let terminal =
            terminal.transpose().map_err(launch_failure("could not create a terminal"))?;

        let is_within_limits =
            state.spawn_queue.len() < SPAWNS_QUEUED_MAX && spec.key.len() <= wire::KEY_LENGTH_MAX;
        let context = std::mem::take(&mut spec.context);
        if !is_within_limits
            || !state.table.reserve(&spec.key, context, spec.leave_children, now_ms)
        {
            return Err((
                SpawnError::Refused,
                "the task supervisor (keeper) refused to start the process".to_owned(),
            ));
        }
        self.watch_limits(state, spec);

        let mut handles = ProcessHandles::default();
        if let Some(PseudoTerminal { master, slave }) = terminal {
            state.terminals.insert(spec.key.clone(), master);
            handles.terminal = Some(slave);
        }
        Ok(handles)
    }

    /// Hands a new attempt's rules to the threads that watch and end attempts.
    fn watch_limits(&self, state: &mut KeeperState, spec: &ProcessSpec) {
        if let Some(entry) = state.table.entries.get_mut(&spec.key) {
            entry.clean_up = spec.clean_up_process().map(Box::new);
            entry.memory_mib = spec.memory_mib;
            entry.memory_grace_ms = spec.memory_grace_ms;
            entry.memory_mark.clone_from(&spec.memory_mark);
            entry.leftover_view = spec.waits_for_leftovers.then(|| LeftoverView::of(spec).into());
            entry.spared_until_ms = spec.spared_until_ms;
            entry.cut_off_bounds = spec.cut_off_bounds;
            entry.shutdown_grace_ms = spec.shutdown_grace_ms;
            entry.shared_cores = spec.shares_cores.then(|| spec.cores.clone());
            entry.has_private_tmp = spec.private_tmp.is_some();
        }

        if spec.shares_cores {
            self.share_cores(state, &spec.cores);
        }
        if spec.memory_mib.is_some() {
            self.wake_memory_watch.notify_one();
        }
    }
}
