//! Syncs the files of finished tasks, by the real [`SyncSchedule`]. Only in a scenario with
//! `sync_ms`.

use super::{SimulatedWorker, WorkerEnvironment, WorkerTimer};
use crate::planted_bugs::Sabotage;
use lote_types::model::AttemptOutcome;
use lote_types::protocol::host::TaskLaunch;
use lote_worker::disk_sync::schedule::{SavedMark, SyncRound, SyncSchedule, needs_sync};

/// One in this many syncs fails, unless the worker is stopping.
const SYNCS_PER_FAILURE: u64 = 10;

#[derive(Debug)]
pub(super) struct SimulatedSync {
    pub schedule: SyncSchedule,
    /// The current round, and how many processes had ended before it.
    round: Option<(SyncRound, u64)>,
}

impl SimulatedWorker {
    pub(super) fn read_sync_mark(&mut self, environment: &WorkerEnvironment) {
        let host = &environment.host;
        let saved = host.disk.sync_mark;
        let saved =
            saved.map(|(boot, mark)| SavedMark { mark, is_of_this_boot: boot == host.boot });
        let sync = SimulatedSync { schedule: SyncSchedule::new(saved), round: None };
        self.sync = environment.world.scenario.hosts.sync_ms.is_some().then_some(sync);
    }

    pub(super) fn start_syncing(&mut self, environment: &mut WorkerEnvironment) {
        let now = self.now(environment);
        if let Some(sync) = &mut self.sync {
            sync.schedule.on_welcome(now);
            self.continue_syncing(environment);
        }
    }

    pub(super) fn plan_sync(
        &mut self,
        environment: &mut WorkerEnvironment,
        launch: &TaskLaunch,
        outcome: &AttemptOutcome,
    ) {
        let now = self.now(environment);
        if let Some(sync) = &mut self.sync
            && needs_sync(launch, outcome)
            && sync.schedule.on_success(now)
        {
            self.continue_syncing(environment);
        }
    }

    /// Begins the next round, or waits for it.
    pub(super) fn continue_syncing(&mut self, environment: &mut WorkerEnvironment) {
        let now = self.now(environment);
        let Some(sync) = self.sync.as_mut().filter(|sync| sync.round.is_none()) else { return };
        let Some(round) = sync.schedule.next_round(now) else {
            if let Some(due_ms) = sync.schedule.due_ms() {
                environment.set_timer_at(due_ms, WorkerTimer::SyncDue);
            }
            return;
        };

        if !round.syncs_files {
            environment.finish_round(round, 0);
            return self.continue_syncing(environment);
        }

        let world = &mut *environment.world;
        let Some(sync_ms) = world.scenario.hosts.sync_ms else { return };
        let duration_ms = world.chance.between(sync_ms.min, sync_ms.max);
        sync.round = Some((round, world.oracle.files.exit_count()));

        if world.has_bug(Sabotage::MarkBeforeSync) {
            environment.finish_round(round, 0);
        }
        environment.set_timer_in(duration_ms, WorkerTimer::Synced);
    }

    pub(super) fn on_synced(&mut self, environment: &mut WorkerEnvironment) {
        let now = self.now(environment);
        let Some(sync) = &mut self.sync else { return };
        let Some((round, exit_count)) = sync.round.take() else { return };

        if environment.world.chance.below(SYNCS_PER_FAILURE) == 0 {
            sync.schedule.on_failure(now);
        } else {
            environment.finish_round(round, exit_count);
        }
        self.continue_syncing(environment);
    }

    /// Runs the remaining rounds of a worker that stops in good order.
    pub(crate) fn finish_syncing(&mut self, environment: &mut WorkerEnvironment) {
        let now = self.now(environment);
        let Some(mut sync) = self.sync.take() else { return };
        if let Some((round, exit_count)) = sync.round {
            environment.finish_round(round, exit_count);
        }

        sync.schedule.on_stop(now);
        if sync.schedule.is_stopping() {
            environment.world.oracle.files.record_clean_stop(environment.host.number);
        }
        while let Some(round) = sync.schedule.next_round(now) {
            environment.finish_round(round, environment.world.oracle.files.exit_count());
        }
    }
}

impl WorkerEnvironment<'_> {
    /// Saves the round's mark. Its sync has covered the first `exit_count` processes.
    fn finish_round(&mut self, round: SyncRound, exit_count: u64) {
        if round.syncs_files {
            self.world.oracle.files.record_sync(self.host.number, exit_count);
        }
        self.host.disk.sync_mark = Some((self.host.boot, round.mark));
    }
}
