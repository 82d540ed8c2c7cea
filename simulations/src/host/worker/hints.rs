//! Drives the worker's [`HintQueue`] as `lote_worker::transfer::hint_fetcher` does: one hint at a
//! time, and only while no task downloads. A hint takes time, but none of the simulated links.

use super::{SimulatedWorker, WorkerEnvironment, WorkerTimer};
use crate::world::TraceSource;
use lote_types::model::TaskKey;
use lote_worker::transfer::hint_queue::HintQueue;

/// Two hints fit into their share of this cache, so a further one has to wait.
const CACHE_BYTES: u64 = 64 << 20;
const FETCH_MS_MAX: u64 = 1_500;

#[derive(Debug)]
pub struct SimulatedHints {
    queue: HintQueue,
    fetching: Option<TaskKey>,
    /// Number of the current fetch, used to ignore the timers of earlier fetches.
    fetch_number: u64,
}

impl Default for SimulatedHints {
    fn default() -> SimulatedHints {
        SimulatedHints { queue: HintQueue::new(CACHE_BYTES), fetching: None, fetch_number: 0 }
    }
}

impl SimulatedWorker {
    pub(super) fn change_hints(
        &mut self,
        environment: &mut WorkerEnvironment,
        change: impl FnOnce(&mut HintQueue),
    ) {
        change(&mut self.hints.queue);
        self.continue_hints(environment);
    }

    /// Aborts or begins a fetch, after the queue or the tasks' downloads have changed.
    pub(super) fn continue_hints(&mut self, environment: &mut WorkerEnvironment) {
        let host = TraceSource::Host(environment.host.number);
        let is_link_free = self.download.is_idle();
        let SimulatedHints { queue, fetching, fetch_number } = &mut self.hints;

        if let Some(task) = fetching.take_if(|task| !is_link_free || !queue.contains(*task)) {
            environment.world.note(host, "hint-aborted", &[], || task.to_string());
        }

        if fetching.is_none()
            && is_link_free
            && let Some(hinted) = queue.next_hint()
        {
            *fetching = Some(hinted.task);
            *fetch_number += 1;
            let fetch_ms = environment.world.chance.between(0, FETCH_MS_MAX);
            environment.set_timer_in(fetch_ms, WorkerTimer::HintFetched(*fetch_number));
        }
    }

    pub(super) fn on_hint_fetched(&mut self, environment: &mut WorkerEnvironment, number: u64) {
        let is_current = self.hints.fetch_number == number;
        let Some(task) = self.hints.fetching.take_if(|_| is_current) else { return };

        let host = TraceSource::Host(environment.host.number);
        environment.world.note(host, "hint-fetched", &[], || task.to_string());
        self.change_hints(environment, |queue| queue.on_finished(task));
    }
}
