//! Decides when a remote requests Slurm allocations, lists them, and cancels them.
//!
//! This is a pure core. [`Scaler`] receives the answers of the coordinator and of Slurm, and
//! returns the next call to Slurm. It stores nothing on disk: Slurm's queue is the only lasting
//! list of allocations, so nothing is requested until that queue has been listed.
//!
//! Running allocations are never cancelled here. Their workers exit when they are idle.

use super::backoff::{Backoff, Round};
use super::listing::{JobEnd, JobState, ListedJob};
use lote_api::cluster::remotes::{
    Allocation, RemoteDemand, RemoteFailure, RemotePause, ReportAnswer, ResourceAmounts,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

/// How often Slurm's queue is listed while an allocation has no connected worker. Sites ask their
/// users not to poll more often.
const LISTING_INTERVAL: Duration = Duration::from_secs(60);

/// The queue is also listed once, this long after an allocation has been requested or cancelled, or
/// has lost its worker.
const RECHECK_DELAY: Duration = Duration::from_secs(5);

/// A task that is ready for less than this may be on its way to a worker that has room.
const PLACEMENT_DELAY: Duration = Duration::from_secs(2);

/// Pending allocations keep their place in Slurm's queue through a gap in the demand that is
/// shorter than this, such as the gap between two steps of a pipeline.
const CANCEL_DELAY: Duration = Duration::from_secs(10);

/// A worker that exits without a task has failed if tasks have been waiting for this long.
const UNSERVED_DEMAND_AGE: Duration = Duration::from_secs(30);

const WORKER_ERRORS_MAX: usize = 5;

/// A call to Slurm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    List,
    /// Requests one allocation.
    Submit,
    /// Cancels all allocations that have not started.
    CancelPending,
}

#[derive(Debug)]
pub struct Scaler {
    max_workers: usize,
    /// The allocations that are not known to have ended, by Slurm's job id.
    allocations: BTreeMap<String, TrackedAllocation>,
    /// The allocations that have ended, but whose workers the coordinator still lists.
    ended: BTreeSet<String>,
    /// Whether `allocations` has every allocation that Slurm has, and no news of one is awaited.
    knows_all: bool,
    next_listing: Duration,
    demand: RemoteDemand,
    /// When the demand last changed between no task and some.
    demand_changed: Duration,
    is_expired: bool,
    backoff: Backoff,
    /// The last time at which the worker of an aborted allocation was seen.
    last_abort: Duration,
    /// The latest errors of workers that had run tasks. They may name results that were not sent.
    worker_errors: VecDeque<String>,
}

#[derive(Debug, Default)]
struct TrackedAllocation {
    round: Round,
    worker: WorkerPresence,
    /// From the first to the last time at which its worker was seen connected.
    seen: Option<Range<Duration>>,
    /// Whether the coordinator lists its worker, connected or not.
    is_worker_listed: bool,
    has_started: bool,
    has_run_task: bool,
    /// `scancel` was called while it seemed to be pending. It may have started all the same.
    is_cancelled: bool,
    /// The last listing did not have it.
    was_missed: bool,
    reason: Option<String>,
    node: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum WorkerPresence {
    #[default]
    Absent,
    Connected,
    /// It has left or become unreachable since the last listing, so the allocation has probably
    /// ended.
    JustGone,
}

impl TrackedAllocation {
    fn is_pending(&self) -> bool {
        !self.has_started && !self.is_cancelled
    }

    fn seems_ended(&self) -> bool {
        self.is_cancelled || self.worker == WorkerPresence::JustGone
    }

    /// Whether the tasks that wait can still count on this allocation.
    fn is_spare(&self) -> bool {
        !self.has_run_task && !self.is_cancelled
    }
}

impl Scaler {
    pub fn new(max_workers: u32, now: Duration) -> Scaler {
        Scaler {
            max_workers: max_workers as usize,
            allocations: BTreeMap::new(),
            ended: BTreeSet::new(),
            knows_all: false,
            next_listing: now,
            demand: RemoteDemand::default(),
            demand_changed: now,
            is_expired: false,
            backoff: Backoff::default(),
            last_abort: now,
            worker_errors: VecDeque::new(),
        }
    }

    /// Returns the call that is due. The caller reports its outcome before it asks again; if the
    /// connection drops first, it need not.
    pub fn next_call(&mut self, now: Duration) -> Option<Call> {
        if self.needs_listing() && now >= self.next_listing {
            self.next_listing = now + LISTING_INTERVAL;
            return Some(Call::List);
        }

        if self.should_cancel_pending(now) {
            for allocation in self.allocations.values_mut() {
                allocation.is_cancelled = !allocation.has_started;
            }
            return Some(Call::CancelPending);
        }

        if self.should_submit(now) {
            // Slurm may accept the job although `sbatch` times out or its answer is lost.
            self.knows_all = false;
            return Some(Call::Submit);
        }
        None
    }

    fn needs_listing(&self) -> bool {
        !self.knows_all || self.count(|it| it.worker != WorkerPresence::Connected) > 0
    }

    fn should_cancel_pending(&self, now: Duration) -> bool {
        let is_unneeded = self.demand.tasks() == 0 && self.demand_age(now) >= CANCEL_DELAY;
        // An earlier connection may have had a higher limit.
        let has_too_many = self.count(|it| !it.is_cancelled) > self.max_workers;

        (is_unneeded || has_too_many || self.is_expired)
            && self.count(TrackedAllocation::is_pending) > 0
    }

    fn should_submit(&self, now: Duration) -> bool {
        if !self.knows_all || self.pause(now).is_some() {
            return false;
        }
        if self.allocations.len() >= self.max_workers {
            return false;
        }

        let has_workers = self.count(|it| it.worker == WorkerPresence::Connected) > 0;
        if has_workers && self.demand_age(now) < PLACEMENT_DELAY {
            return false;
        }

        let mut wanted = allocations_for(&self.demand);
        if self.backoff.has_failures() {
            wanted = wanted.min(1);
        }
        (self.count(TrackedAllocation::is_spare) as u64) < wanted
    }

    /// Takes the coordinator's view of the demand and the workers.
    pub fn on_answer(&mut self, now: Duration, answer: &ReportAnswer) {
        if (answer.demand.tasks() == 0) != (self.demand.tasks() == 0) {
            self.demand_changed = now;
        }
        self.demand.clone_from(&answer.demand);

        let mut with_worker = BTreeSet::new();
        let mut connected = BTreeSet::new();
        for worker in &answer.workers {
            let Some(id) = &worker.allocation else { continue };
            with_worker.insert(id);
            if worker.is_connected {
                connected.insert(id);
            }
        }

        // A worker's allocation is tracked even if Slurm has forgotten it, so that its end is
        // noticed and reported.
        self.ended.retain(|id| with_worker.contains(id));
        for &id in &with_worker {
            if !self.ended.contains(id) {
                self.track(id).has_started = true;
            }
        }

        let mut has_lost_worker = false;
        for (id, allocation) in &mut self.allocations {
            allocation.is_worker_listed = with_worker.contains(id);
            if connected.contains(id) {
                allocation.worker = WorkerPresence::Connected;
                allocation.seen.get_or_insert(now..now).end = now;
                allocation.is_cancelled = false;
            } else if allocation.worker == WorkerPresence::Connected {
                allocation.worker = WorkerPresence::JustGone;
                has_lost_worker = true;
            }

            if !allocation.has_run_task && answer.used_allocations.contains(id) {
                allocation.has_run_task = true;
                self.backoff.on_first_task();
            }
        }

        if has_lost_worker {
            // If the allocation was aborted, the tasks that it gave back get no new one yet.
            if self.demand.tasks() > 0 {
                self.knows_all = false;
            }
            self.recheck_soon(now);
        }
    }

    /// A new connection starts with a listing, since anything may have happened without one.
    pub fn on_connected(&mut self, now: Duration) {
        self.knows_all = false;
        self.next_listing = now;
    }

    /// The time of `--for` is over.
    pub fn on_expired(&mut self) {
        self.is_expired = true;
    }

    pub fn on_submitted(&mut self, now: Duration, id: &str) {
        self.knows_all = true;
        self.track(id);
        self.recheck_soon(now);
    }

    pub fn on_refused(&mut self, now: Duration, last_lines: Vec<String>) {
        let failure = RemoteFailure { allocation: None, last_lines };
        self.backoff.record(now, self.backoff.round(), failure);
        self.recheck_soon(now);
    }

    pub fn on_cancelled(&mut self, now: Duration) {
        self.recheck_soon(now);
    }

    /// Takes a listing that has an entry for each of [`Scaler::ids`].
    pub fn on_listed(&mut self, now: Duration, jobs: &[ListedJob]) {
        self.knows_all = true;

        for job in jobs {
            let end = match &job.state {
                JobState::Pending { .. } | JobState::Running { .. } => {
                    self.update_live(job);
                    continue;
                }
                JobState::Ended(end) => Some(end),
                JobState::Missing => None,
            };

            if let Some(allocation) = self.remove_ended(&job.id, end.is_some()) {
                self.judge(now, &allocation, job, end);
            }
        }
    }

    fn update_live(&mut self, job: &ListedJob) {
        self.ended.remove(&job.id);

        let allocation = self.track(&job.id);
        allocation.was_missed = false;
        allocation.is_cancelled = false;
        if allocation.worker == WorkerPresence::JustGone {
            allocation.worker = WorkerPresence::Absent;
        }

        match &job.state {
            JobState::Pending { reason } => allocation.reason.clone_from(reason),
            JobState::Running { node } => {
                allocation.has_started = true;
                allocation.node.clone_from(node);
            }
            JobState::Ended(_) | JobState::Missing => {}
        }
    }

    /// Stops tracking an allocation once its end is certain. A single listing that merely lacks it
    /// proves nothing, because Slurm's controller may have been restarting.
    fn remove_ended(&mut self, id: &str, is_confirmed: bool) -> Option<TrackedAllocation> {
        let allocation = self.allocations.get_mut(id)?;
        if !is_confirmed && !allocation.was_missed {
            allocation.was_missed = true;
            return None;
        }

        self.ended.insert(id.to_owned());
        self.allocations.remove(id)
    }

    /// `end` is `None` if Slurm has forgotten the job, as it has after a long outage.
    fn judge(
        &mut self,
        now: Duration,
        allocation: &TrackedAllocation,
        job: &ListedJob,
        end: Option<&JobEnd>,
    ) {
        if allocation.is_cancelled && !allocation.has_run_task {
            return;
        }

        let worker_error = end.filter(|end| end.exit_code != 0);
        if let Some(end) = worker_error {
            if !allocation.has_run_task {
                return self.judge_unused(now, allocation.round, job, Some(end));
            }
            self.note_worker_error(job, end);
        }

        match end {
            // A task can get its allocation killed even before its start is reported.
            Some(end) if !end.is_orderly(!allocation.is_worker_listed) => {
                self.record_abort(now, allocation, describe_abort(job, end));
            }
            _ if allocation.has_run_task => self.backoff.reset(),
            _ => self.judge_unused(now, allocation.round, job, end),
        }
    }

    /// Slurm may report an abort only after a replacement has been requested, in the same round.
    /// The replacement's abort still counts, because the two workers did not fail together.
    fn record_abort(
        &mut self,
        now: Duration,
        allocation: &TrackedAllocation,
        failure: RemoteFailure,
    ) {
        let mut round = allocation.round;
        if let Some(seen) = &allocation.seen {
            if seen.start > self.last_abort {
                round = self.backoff.round();
            }
            self.last_abort = self.last_abort.max(seen.end);
        }

        self.backoff.record_abort(now, round, failure);
    }

    /// Records the failure of an allocation that ended without having run a task, unless other
    /// workers had left it nothing to do.
    fn judge_unused(&mut self, now: Duration, round: Round, job: &ListedJob, end: Option<&JobEnd>) {
        let left_tasks_waiting =
            self.demand.tasks() > 0 && self.demand_age(now) >= UNSERVED_DEMAND_AGE;
        if end.is_some_and(JobEnd::is_success) && !left_tasks_waiting {
            return;
        }

        let mut last_lines = job.last_lines.clone();
        if last_lines.is_empty() {
            let state = end.map_or("unknown", |end| end.state.as_str());
            last_lines
                .push(format!("the allocation printed nothing, and its state in Slurm is {state}"));
        }

        let failure = RemoteFailure { allocation: Some(job.id.clone()), last_lines };
        self.backoff.record(now, round, failure);
        if end.is_some_and(JobEnd::cannot_mount) {
            self.backoff.stop();
        }
    }

    fn note_worker_error(&mut self, job: &ListedJob, end: &JobEnd) {
        if self.worker_errors.len() == WORKER_ERRORS_MAX {
            self.worker_errors.pop_front();
        }

        let last_line = job.last_lines.last().map_or("the worker printed nothing", String::as_str);
        self.worker_errors.push_back(format!(
            "the worker of allocation {} ended with exit code {}: {last_line}",
            job.id, end.exit_code
        ));
    }

    /// The ids of the allocations that are not known to have ended.
    pub fn ids(&self) -> Vec<String> {
        self.allocations.keys().cloned().collect()
    }

    /// The allocations that wait or work.
    pub fn allocations(&self) -> Vec<Allocation> {
        let listed = self.allocations.iter().filter(|(_, allocation)| !allocation.seems_ended());
        listed
            .map(|(id, allocation)| Allocation {
                id: id.clone(),
                is_running: allocation.has_started,
                reason: if allocation.has_started { None } else { allocation.reason.clone() },
                node: allocation.node.clone(),
            })
            .collect()
    }

    /// The ended allocations that the coordinator has yet to learn of.
    pub fn ended_allocations(&self) -> Vec<String> {
        self.ended.iter().cloned().collect()
    }

    pub fn failures(&self) -> &[RemoteFailure] {
        self.backoff.failures()
    }

    pub fn worker_errors(&self) -> impl Iterator<Item = &String> {
        self.worker_errors.iter()
    }

    pub fn pause(&self, now: Duration) -> Option<RemotePause> {
        if self.is_expired { Some(RemotePause::Expired) } else { self.backoff.pause(now) }
    }

    fn track(&mut self, id: &str) -> &mut TrackedAllocation {
        let round = self.backoff.round();
        let new = || TrackedAllocation { round, ..TrackedAllocation::default() };
        self.allocations.entry(id.to_owned()).or_insert_with(new)
    }

    fn count(&self, matches: impl Fn(&TrackedAllocation) -> bool) -> usize {
        self.allocations.values().filter(|allocation| matches(allocation)).count()
    }

    fn demand_age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.demand_changed)
    }

    /// Moves the next listing to shortly after `now`, unless one is planned before that.
    fn recheck_soon(&mut self, now: Duration) {
        let is_planned = self.next_listing > now && self.next_listing <= now + RECHECK_DELAY;
        if !is_planned {
            self.next_listing = now + RECHECK_DELAY;
        }
    }
}

/// The last line has Slurm's reason, because the remote's summary shows only that line.
fn describe_abort(job: &ListedJob, end: &JobEnd) -> RemoteFailure {
    let state = format!("allocation {} ended in the state {}", job.id, end.state);

    let mut last_lines = job.last_lines.clone();
    last_lines.push(match job.message_from_slurm() {
        Some(message) => format!("{state}: {message}"),
        None => state,
    });
    RemoteFailure { allocation: Some(job.id.clone()), last_lines }
}

/// How many allocations would run all ready tasks at once: the tasks' largest share of an
/// allocation's cores, memory or GPUs. While its size is unknown, one allocation finds it out.
fn allocations_for(demand: &RemoteDemand) -> u64 {
    let Some(size) = demand.worker_size else { return demand.tasks().min(1) };

    let share = |offered: u64, needed: fn(&ResourceAmounts) -> u64| {
        let totals = demand.groups.iter().map(|it| it.count.saturating_mul(needed(&it.resources)));
        totals.fold(0, u64::saturating_add).div_ceil(offered.max(1))
    };
    let cores = share(size.cores, |task| task.cores.max(1));
    let memory = share(size.memory_mib, |task| task.memory_mib);
    let gpus = share(size.gpus, |task| task.gpus);
    cores.max(memory).max(gpus)
}

#[cfg(test)]
mod tests;
