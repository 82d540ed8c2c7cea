//! Runs the scaling rule against a model of Slurm and the coordinator, one second at a time.

use super::*;
use lote_api::cluster::remotes::{RemotePorts, RemoteWorker, TaskGroup};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const IDLE_SECONDS: u64 = 300;
const TASK_SECONDS: u64 = 100;
const ONE_CORE: ResourceAmounts = ResourceAmounts { cores: 1, memory_mib: 0, gpus: 0 };

/// What becomes of an allocation that is requested or starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Site {
    Works,
    /// Allocations stay pending.
    Busy,
    Refuses,
    /// `sbatch` refuses while the user has this many jobs.
    LimitsJobs(usize),
    /// Workers exit at once with this code.
    WorkersExit(u8),
    /// Workers join, but get no task.
    PlacesNothing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    Pending,
    Idle {
        since: u64,
    },
    Busy {
        until: u64,
    },
    /// The worker has left, but Slurm still runs its epilog.
    Completing,
    Ended(JobEnd),
    Forgotten,
}

impl Phase {
    fn ended(state: &str, exit_code: u8) -> Phase {
        Phase::Ended(JobEnd { state: state.to_owned(), exit_code })
    }

    fn has_worker(&self) -> bool {
        matches!(self, Phase::Idle { .. } | Phase::Busy { .. })
    }

    fn is_live(&self) -> bool {
        self.has_worker() || matches!(self, Phase::Pending | Phase::Completing)
    }
}

/// Allocations of one core, and tasks that need one. A job's id is its index in `jobs`.
struct World {
    second: u64,
    scaler: Scaler,
    max_workers: u32,
    site: Site,
    jobs: Vec<Phase>,
    used: BTreeSet<usize>,
    ready_tasks: u64,
    is_size_known: bool,
    /// The connection drops after Slurm has carried out the next call.
    loses_next_reply: bool,
    calls: Vec<(u64, Call)>,
}

impl World {
    fn new(site: Site, ready_tasks: u64) -> World {
        World {
            second: 0,
            scaler: Scaler::new(4, Duration::ZERO),
            max_workers: 4,
            site,
            jobs: Vec::new(),
            used: BTreeSet::new(),
            ready_tasks,
            is_size_known: false,
            loses_next_reply: false,
            calls: Vec::new(),
        }
    }

    fn with_known_size(site: Site, ready_tasks: u64) -> World {
        World { is_size_known: true, ..World::new(site, ready_tasks) }
    }

    fn now(&self) -> Duration {
        Duration::from_secs(self.second)
    }

    fn live_jobs(&self) -> usize {
        self.jobs.iter().filter(|phase| phase.is_live()).count()
    }

    fn times_of(&self, wanted: Call) -> Vec<u64> {
        self.calls.iter().filter(|(_, call)| *call == wanted).map(|(second, _)| *second).collect()
    }

    fn pause(&self) -> Option<RemotePause> {
        self.scaler.pause(self.now())
    }

    /// Replaces the connection process, as after `kill -9` and another `lote remote add`.
    fn restart(&mut self) {
        self.scaler = Scaler::new(self.max_workers, self.now());
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.second += 1;
            for id in 0..self.jobs.len() {
                self.advance(id);
            }

            self.scaler.on_answer(self.now(), &self.answer());
            if let Some(call) = self.scaler.next_call(self.now()) {
                self.calls.push((self.second, call));
                self.carry_out(call);
            }
        }
    }

    fn advance(&mut self, id: usize) {
        let second = self.second;
        let has_task = self.ready_tasks > 0 && self.site != Site::PlacesNothing;

        self.jobs[id] = match (&self.jobs[id], self.site) {
            (Phase::Pending, Site::Busy) => return,
            (Phase::Pending, Site::WorkersExit(code)) => Phase::ended("FAILED", code),
            (Phase::Pending, _) => {
                self.is_size_known = true;
                Phase::Idle { since: second }
            }
            (Phase::Idle { .. }, _) if has_task => {
                self.ready_tasks -= 1;
                self.used.insert(id);
                Phase::Busy { until: second + TASK_SECONDS }
            }
            (Phase::Idle { since }, _) if second >= since + IDLE_SECONDS => {
                Phase::ended("COMPLETED", 0)
            }
            (Phase::Busy { until }, _) if second >= *until => Phase::Idle { since: second },
            _ => return,
        };
    }

    fn answer(&self) -> ReportAnswer {
        let group = TaskGroup { count: self.ready_tasks, resources: ONE_CORE, duration_ms: None };
        let with_worker = self.jobs.iter().enumerate().filter(|(_, phase)| phase.has_worker());
        let address = ([127, 0, 0, 1], 1).into();

        ReportAnswer {
            ports: RemotePorts { join: address, member: address },
            demand: RemoteDemand {
                groups: vec![group],
                worker_size: self.is_size_known.then_some(ONE_CORE),
            },
            workers: with_worker.map(|(id, _)| worker(id, true)).collect(),
            used_allocations: self.used.iter().map(usize::to_string).collect(),
        }
    }

    fn carry_out(&mut self, call: Call) {
        let now = self.now();
        let is_refused = match self.site {
            Site::Refuses => true,
            Site::LimitsJobs(limit) => self.live_jobs() >= limit,
            _ => false,
        };

        if call == Call::Submit && !is_refused {
            self.jobs.push(Phase::Pending);
        }
        if call == Call::CancelPending {
            for phase in self.jobs.iter_mut().filter(|phase| **phase == Phase::Pending) {
                *phase = Phase::ended("CANCELLED", 0);
            }
        }

        if std::mem::take(&mut self.loses_next_reply) {
            return self.scaler.on_connected(now);
        }
        match call {
            Call::List => self.scaler.on_listed(now, &self.listing()),
            Call::Submit if is_refused => self.scaler.on_refused(now, vec!["refused".to_owned()]),
            Call::Submit => self.scaler.on_submitted(now, &(self.jobs.len() - 1).to_string()),
            Call::CancelPending => self.scaler.on_cancelled(now),
        }
    }

    fn listing(&self) -> Vec<ListedJob> {
        let jobs = self.jobs.iter().enumerate().map(|(id, phase)| {
            let state = match phase {
                Phase::Pending => JobState::Pending { reason: Some("Priority".to_owned()) },
                Phase::Idle { .. } | Phase::Busy { .. } | Phase::Completing => {
                    JobState::Running { node: None }
                }
                Phase::Ended(end) => JobState::Ended(end.clone()),
                Phase::Forgotten => JobState::Missing,
            };
            let last_lines = vec![format!("log of {id}")];
            ListedJob { id: id.to_string(), state, time_limit_seconds: None, last_lines }
        });

        let watched = self.scaler.ids();
        jobs.filter(|job| job.is_live() || watched.contains(&job.id)).collect()
    }
}

fn worker(id: usize, is_connected: bool) -> RemoteWorker {
    RemoteWorker { allocation: Some(id.to_string()), is_connected, ..RemoteWorker::default() }
}

#[test]
fn the_largest_share_decides_how_many_allocations_are_wanted() {
    let amounts = |cores, memory_mib, gpus| ResourceAmounts { cores, memory_mib, gpus };
    let wanted = |groups: &[(u64, ResourceAmounts)]| {
        let groups = groups
            .iter()
            .map(|&(count, resources)| TaskGroup { count, resources, duration_ms: None })
            .collect();
        allocations_for(&RemoteDemand { groups, worker_size: Some(amounts(8, 32_000, 2)) })
    };

    assert_eq!(wanted(&[]), 0);
    assert_eq!(wanted(&[(9, amounts(0, 0, 0))]), 2);
    assert_eq!(wanted(&[(3, amounts(1, 20_000, 0))]), 2);
    assert_eq!(wanted(&[(5, amounts(1, 0, 1)), (1, amounts(8, 0, 2))]), 4);
    assert_eq!(wanted(&[(u64::MAX, amounts(8, 0, 0))]), u64::MAX.div_ceil(8));
}

#[test]
fn an_idle_remote_lists_the_queue_once_and_requests_at_the_first_task() {
    let mut world = World::new(Site::Works, 0);
    world.run(3_600);
    assert_eq!(world.calls, [(1, Call::List)]);

    world.ready_tasks = 1;
    world.run(1);
    assert_eq!(world.times_of(Call::Submit), [3_601]);
}

#[test]
fn one_allocation_is_requested_until_the_size_is_known() {
    let mut world = World::new(Site::Busy, 100);
    world.run(600);
    assert_eq!(world.live_jobs(), 1);
    assert_eq!(world.scaler.allocations()[0].reason.as_deref(), Some("Priority"));

    world.site = Site::Works;
    world.run(10);
    assert_eq!(world.live_jobs(), 4);
}

#[test]
fn a_task_that_an_idle_worker_takes_gets_no_allocation() {
    let mut world = World::new(Site::Works, 1);
    world.run(TASK_SECONDS + 10);

    world.ready_tasks = 1;
    world.site = Site::PlacesNothing;
    world.run(1);
    world.site = Site::Works;
    world.run(1_000);

    assert_eq!(world.jobs, [Phase::ended("COMPLETED", 0)]);
}

#[test]
fn pending_allocations_outlast_a_short_gap_in_the_demand_but_not_a_long_one() {
    let mut world = World::with_known_size(Site::Busy, 2);
    world.run(100);

    world.ready_tasks = 0;
    world.run(5);
    assert_eq!(world.live_jobs(), 2);

    world.run(100);
    assert_eq!(world.live_jobs(), 0);
    assert_eq!(world.scaler.failures(), []);
}

#[test]
fn refusals_pause_for_one_and_five_minutes_and_then_stop() {
    let mut world = World::new(Site::Refuses, 10);
    world.run(2);
    assert_eq!(world.pause(), Some(RemotePause::AfterFailure { seconds: 60 }));

    world.run(10_000);
    assert_eq!(world.times_of(Call::Submit), [2, 62, 362]);
    assert_eq!(world.pause(), Some(RemotePause::Stopped));
}

#[test]
fn allocations_that_fail_together_count_once_and_are_retried_singly() {
    let mut world = World::with_known_size(Site::WorkersExit(1), 10);
    world.run(10_000);

    assert_eq!(world.jobs.len(), 4 + 1 + 1);
    assert_eq!(world.pause(), Some(RemotePause::Stopped));
    assert_eq!(world.scaler.failures().last().unwrap().last_lines, ["log of 5"]);
}

#[test]
fn a_site_that_cannot_mount_snapshots_costs_one_allocation() {
    let cannot_mount = crate::servers::temporary_worker::exit_code::CANNOT_MOUNT;
    let mut world = World::new(Site::WorkersExit(cannot_mount), 10);
    world.run(10_000);

    assert_eq!(world.jobs.len(), 1);
    assert_eq!(world.pause(), Some(RemotePause::Stopped));
}

#[test]
fn workers_that_get_none_of_the_waiting_tasks_have_failed() {
    let mut world = World::new(Site::PlacesNothing, 1);
    world.run(10_000);

    assert_eq!(world.jobs.len(), 3);
    assert_eq!(world.pause(), Some(RemotePause::Stopped));
}

#[test]
fn a_worker_that_comes_too_late_for_the_tasks_has_not_failed() {
    let mut world = World::with_known_size(Site::Busy, 4);
    world.run(10);

    world.ready_tasks = 1;
    world.site = Site::Works;
    world.run(IDLE_SECONDS + 20);

    assert_eq!(world.live_jobs(), 1);
    assert_eq!(world.scaler.failures(), []);
}

#[test]
fn a_site_that_limits_a_users_jobs_is_asked_again_when_one_has_ended() {
    let mut world = World::new(Site::LimitsJobs(1), 100);
    world.run(1_000);
    assert_eq!(world.pause(), Some(RemotePause::Stopped));

    world.jobs[0] = Phase::ended("TIMEOUT", 0);
    world.run(10);
    assert_eq!(world.live_jobs(), 1);
}

#[test]
fn after_its_period_a_remote_cancels_pending_allocations_and_requests_none() {
    let mut world = World::new(Site::Works, 1);
    world.run(10);
    world.ready_tasks = 100;
    world.site = Site::Busy;
    world.run(10);
    assert_eq!(world.live_jobs(), 4);

    world.scaler.on_expired();
    world.run(1_000);
    assert_eq!(world.live_jobs(), 1);
    assert_eq!(world.pause(), Some(RemotePause::Expired));
}

#[test]
fn a_lower_limit_cancels_pending_allocations() {
    let mut world = World::with_known_size(Site::Busy, 100);
    world.run(10);

    world.max_workers = 1;
    world.restart();
    world.run(100);
    assert_eq!(world.live_jobs(), 1);
}

/// Ends each allocation as soon as it runs the only task, for an hour.
fn world_that_ends_allocations(state: &str, exit_code: u8) -> World {
    let mut world = World::new(Site::Works, 1);
    for _ in 0..3_600 {
        world.run(1);
        if let Some(phase @ Phase::Busy { .. }) = world.jobs.last_mut() {
            *phase = Phase::ended(state, exit_code);
            world.ready_tasks = 1;
        }
    }
    world
}

#[test]
fn a_task_whose_allocations_are_aborted_costs_three_of_them() {
    for (state, exit_code) in
        [("CANCELLED", 0), ("CANCELLED", 5), ("FAILED", 0), ("FAILED", 1), ("NODE_FAIL", 0)]
    {
        let world = world_that_ends_allocations(state, exit_code);
        assert_eq!((world.jobs.len(), world.pause()), (3, Some(RemotePause::Stopped)), "{state}");

        let reason = format!("allocation 2 ended in the state {state}");
        assert_eq!(world.scaler.failures()[2].last_lines, ["log of 2", reason.as_str()]);
    }
}

#[test]
fn the_abort_of_a_replacement_counts_although_it_was_requested_before_the_first_was_known() {
    let mut world = World::new(Site::Works, 1);
    world.run(20);
    world.jobs[0] = Phase::Completing;
    world.ready_tasks = 1;
    world.run(20);
    assert_eq!(world.used.len(), 2);

    world.jobs.fill(Phase::ended("CANCELLED", 0));
    world.run(10);
    assert_eq!(world.scaler.failures().len(), 2);
}

#[test]
fn allocations_that_are_aborted_together_count_once() {
    let mut world = World::new(Site::Works, 4);
    world.run(50);
    assert_eq!(world.used.len(), 4);

    world.jobs.fill(Phase::ended("NODE_FAIL", 0));
    world.run(10);
    assert_eq!(world.scaler.failures().len(), 1);
}

#[test]
fn time_limits_preemptions_and_outages_are_no_failures() {
    for (state, exit_code) in
        [("TIMEOUT", 0), ("PREEMPTED", 0), ("OUT_OF_MEMORY", 0), ("FAILED", 4), ("FAILED", 5)]
    {
        assert_eq!(world_that_ends_allocations(state, exit_code).scaler.failures(), [], "{state}");
    }
}

#[test]
fn a_lack_of_memory_is_a_failure_if_the_worker_has_vanished() {
    let mut world = World::new(Site::Works, 1);
    world.run(20);
    world.jobs[0] = Phase::ended("OUT_OF_MEMORY", 0);

    let answer = ReportAnswer { workers: vec![worker(0, false)], ..world.answer() };
    world.scaler.on_answer(world.now(), &answer);
    world.carry_out(Call::List);
    assert_eq!(world.pause(), Some(RemotePause::AfterFailure { seconds: 60 }));
}

#[test]
fn an_abort_is_forgiven_only_when_another_allocation_ends_well() {
    let mut world = World::new(Site::Works, 1);
    world.run(20);
    world.jobs[0] = Phase::ended("CANCELLED", 0);
    world.ready_tasks = 1;

    world.run(100);
    assert_eq!((world.used.len(), world.scaler.failures().len()), (2, 1));

    world.run(TASK_SECONDS + IDLE_SECONDS);
    assert_eq!(world.scaler.failures(), []);
}

#[test]
fn the_error_of_a_worker_that_ran_tasks_is_shown_but_pauses_nothing() {
    let mut world = World::new(Site::Works, 1);
    world.run(20);

    world.jobs[0] = Phase::ended("FAILED", 5);
    world.run(10);

    let errors: Vec<&String> = world.scaler.worker_errors().collect();
    assert_eq!(errors, ["the worker of allocation 0 ended with exit code 5: log of 0"]);
    assert_eq!(world.pause(), None);
}

#[test]
fn an_allocation_whose_worker_has_left_is_not_shown_but_counts_until_slurm_confirms_its_end() {
    let mut world = World::new(Site::Works, 100);
    world.run(50);

    world.jobs[0] = Phase::ended("COMPLETED", 0);
    world.run(1);
    assert_eq!(world.scaler.allocations().len(), 3);
    assert_eq!(world.live_jobs(), 3);

    world.run(RECHECK_DELAY.as_secs() + 1);
    assert_eq!(world.live_jobs(), 4);
}

#[test]
fn an_allocation_that_slurm_has_forgotten_is_reported_after_two_listings() {
    let mut world = World::new(Site::Works, 0);
    let answer = ReportAnswer { workers: vec![worker(7, false)], ..world.answer() };
    let listing = [ListedJob::missing("7".to_owned())];
    let scaler = &mut world.scaler;

    scaler.on_answer(Duration::ZERO, &answer);
    scaler.on_listed(Duration::ZERO, &listing);
    assert!(scaler.ended_allocations().is_empty());

    scaler.on_listed(LISTING_INTERVAL, &listing);
    scaler.on_answer(LISTING_INTERVAL, &answer);
    assert_eq!(scaler.ended_allocations(), ["7"]);

    scaler.on_answer(LISTING_INTERVAL, &ReportAnswer { workers: Vec::new(), ..answer });
    assert!(scaler.ended_allocations().is_empty());
}

/// Applies one random change to the demand, the site, an allocation or the connection.
fn disturb(world: &mut World, random: &mut StdRng) {
    const SITES: [Site; 7] = [
        Site::Works,
        Site::Works,
        Site::Busy,
        Site::Refuses,
        Site::LimitsJobs(2),
        Site::WorkersExit(1),
        Site::PlacesNothing,
    ];

    match random.random_range(0..8) {
        0 | 1 => world.ready_tasks += random.random_range(1..8),
        2 => world.ready_tasks = 0,
        3 => world.site = SITES[random.random_range(0..SITES.len())],
        4 => world.restart(),
        5 => world.loses_next_reply = true,
        _ => {
            let end = if random.random() { Phase::ended("NODE_FAIL", 0) } else { Phase::Forgotten };
            if let Some(phase) = world.jobs.iter_mut().find(|phase| phase.is_live()) {
                *phase = end;
            }
        }
    }
}

/// Runs one second, and checks what must hold after each.
fn run_checked(world: &mut World, seed: u64) {
    let was_paused = matches!(world.pause(), Some(RemotePause::Stopped | RemotePause::Expired));
    let had_used_allocations = !world.used.is_empty();
    world.run(1);

    assert!(world.live_jobs() <= world.max_workers as usize, "seed {seed}: too many allocations");
    assert!(world.is_size_known || world.live_jobs() <= 1, "seed {seed}: the size is unknown");

    if world.calls.last() == Some(&(world.second, Call::Submit)) {
        let pending = world.jobs.iter().filter(|phase| **phase == Phase::Pending).count();
        assert!(world.ready_tasks > 0, "seed {seed}: an allocation for no task");
        assert!(pending as u64 <= world.ready_tasks, "seed {seed}: more allocations than tasks");
        assert!(!was_paused || had_used_allocations, "seed {seed}: a request while stopped");
    }

    for id in world.scaler.ended_allocations() {
        let phase = &world.jobs[id.parse::<usize>().unwrap()];
        assert!(!phase.is_live(), "seed {seed}: allocation {id} is reported as ended");
    }
}

fn disturbed_world(seed: u64) -> World {
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::new(Site::Works, 0);
    world.max_workers = random.random_range(1..6);
    world.restart();

    for _ in 0..30 {
        disturb(&mut world, &mut random);
        let longest = if random.random() { 4 } else { 200 };
        for _ in 0..random.random_range(0..longest) {
            run_checked(&mut world, seed);
        }
    }
    world
}

#[test]
fn after_any_history_all_tasks_run_and_all_allocations_are_given_back() {
    for seed in 0..100 {
        let mut world = disturbed_world(seed);
        world.site = Site::Works;
        world.ready_tasks = 5;

        let rest = 5 * (TASK_SECONDS + 1) + IDLE_SECONDS;
        world.run(10 * 60);
        if world.pause() == Some(RemotePause::Stopped) {
            world.restart();
        }
        world.run(rest + 3 * 60);

        assert_eq!(world.ready_tasks, 0, "seed {seed}");
        assert_eq!(world.live_jobs(), 0, "seed {seed}");
        assert!(world.scaler.allocations().is_empty(), "seed {seed}");
    }
}

#[test]
fn after_any_history_no_allocation_stays_pending_without_a_task() {
    for seed in 100..200 {
        let mut world = disturbed_world(seed);
        world.site = Site::Busy;
        world.ready_tasks = 0;
        world.run(2 * 60);

        assert!(!world.jobs.contains(&Phase::Pending), "seed {seed}");
    }
}

#[test]
fn while_nothing_changes_the_queue_is_listed_once_a_minute() {
    for seed in 200..300 {
        let mut world = disturbed_world(seed);
        world.site = Site::Busy;
        world.ready_tasks = 1_000;
        world.run(15 * 60);

        world.calls.clear();
        world.run(10 * 60);
        assert!(world.times_of(Call::List).len() <= 10, "seed {seed}: {:?}", world.calls);
    }
}
