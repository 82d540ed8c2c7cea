use super::*;

const HOUR_MS: u64 = 3_600_000;

fn gpus(gpus: u32) -> Resources {
    Resources { cores: gpus, memory_mib: 0, gpus }
}

fn job(user: &str, count: u32, hours: u64) -> LoggedJob {
    LoggedJob {
        user: user.to_owned(),
        run_ms: hours * HOUR_MS,
        resources: gpus(count),
        ..LoggedJob::default()
    }
}

fn run(
    machine: u32,
    policy: &ReplayPolicy,
    jobs: &[LoggedJob],
) -> Vec<Result<ReplayedJob, NotRunReason>> {
    replay(&[gpus(machine)], policy, jobs).unwrap()
}

#[test]
fn a_job_keeps_its_number_of_machines_where_it_can() {
    for (count, logged, expected) in [
        (8, Some(1), Err(NotRunReason::TooLarge)),
        (8, None, Ok(4)),
        (8, Some(8), Ok(8)),
        (8, Some(2), Ok(4)),
        (402, None, Err(NotRunReason::TooManyMachines)),
        (601, None, Err(NotRunReason::TooLarge)),
    ] {
        let job = LoggedJob { machines: logged, ..job("ann", count, 1) };
        assert_eq!(
            divide_among_machines(&job, &[gpus(2); 300]).map(|(machines, _)| machines),
            expected,
            "{job:?}"
        );
    }
}

#[test]
fn submissions_of_the_same_second_arrive_one_after_the_other() {
    let element = LoggedJob { array: Some(1), ..job("ann", 1, 1) };
    let results = run(2, &ReplayPolicy::default(), &[element.clone(), element, job("bob", 1, 1)]);
    let starts: Vec<_> = results.iter().map(|result| result.unwrap().start_ms / HOUR_MS).collect();
    assert_eq!(starts, [0, 0, 1]);
}

#[test]
fn rules_and_limits_hold() {
    let rules = PoolRulesPatch { max_time_s: Some(Some(7_200)), ..PoolRulesPatch::default() };
    let policy = ReplayPolicy { rules, limits: vec![("gpus".to_owned(), 1)] };
    let too_long = LoggedJob { limit_ms: Some(3 * HOUR_MS), ..job("ann", 1, 1) };
    let results =
        run(4, &policy, &[job("ann", 1, 5), job("ann", 1, 1), job("ann", 2, 1), too_long]);
    let starts: Vec<_> =
        results.iter().map(|result| result.map(|ran| ran.start_ms / HOUR_MS)).collect();
    assert_eq!(starts, [Ok(0), Ok(2), Err(NotRunReason::NeverStarted), Err(NotRunReason::TooLong)]);
}

#[test]
fn a_preempted_job_takes_its_grace_time_and_starts_again() {
    let filler = LoggedJob { is_preemptible: true, ..job("cy", 1, 5) };
    let results = run(2, &ReplayPolicy::default(), &[job("ann", 1, 1), job("bob", 2, 1), filler]);
    let stopped_ms = HOUR_MS + GRACE_MS;
    assert_eq!(results[1].unwrap().start_ms, stopped_ms);
    let filler = results[2].unwrap();
    assert_eq!(
        (filler.preemptions, filler.lost_ms, filler.start_ms),
        (1, stopped_ms, stopped_ms + HOUR_MS)
    );
}

#[test]
fn an_old_array_is_one_job_and_lets_others_have_the_next_gpus() {
    // A GPU comes free every two hours.
    let element = |n: u64| LoggedJob { array: Some(1), ..job("ann", 1, (2 * n).min(8)) };
    let late = ["bob", "ann"].map(|user| LoggedJob { submit_ms: 49 * HOUR_MS, ..job(user, 1, 8) });
    let jobs: Vec<_> = late.into_iter().chain((1..=120).map(element)).collect();
    let results = run(4, &ReplayPolicy::default(), &jobs);
    assert_eq!([0, 1].map(|index| results[index].unwrap().start_ms / HOUR_MS), [50, 52]);
    assert!(results.iter().all(Result::is_ok));
}

#[test]
fn single_jobs_without_limits_use_the_gpus_that_a_large_job_waits_for() {
    let at = |hour: u64, job: LoggedJob| LoggedJob { submit_ms: hour * HOUR_MS, ..job };

    // At the later hour, the large job is overdue.
    for hour in [21, 50] {
        let mut jobs = vec![job("ann", 1, 100), job("cy", 1, 1), at(20, job("bob", 8, 1))];
        jobs.extend(vec![at(hour, job("cy", 1, 1)); 70]);

        let results = run(8, &ReplayPolicy::default(), &jobs);
        let starts: Vec<_> =
            results.iter().map(|result| result.unwrap().start_ms / HOUR_MS).collect();
        assert_eq!(starts[2], 100);
        // One job starts, then two, then four, and from then on seven in each hour.
        assert_eq!(starts[3..].iter().max(), Some(&(hour + 11)));
    }
}

fn cores(cores: u32) -> Resources {
    Resources { cores, ..Resources::default() }
}

#[test]
fn an_array_takes_as_long_as_the_same_single_jobs() {
    for (machines, width, expected_hours) in [
        (&[cores(2)][..], 1, 20),
        (&[cores(5)], 1, 8),
        (&[cores(2); 5], 1, 4),
        (&[cores(4)], 2, 20),
        (&[cores(2); 4], 4, 20),
    ] {
        for array in [None, Some(7)] {
            let element = LoggedJob { array, resources: cores(width), ..job("ann", 0, 1) };
            let results = replay(machines, &ReplayPolicy::default(), &vec![element; 40]).unwrap();
            let last_start_ms = results.iter().map(|result| result.unwrap().start_ms).max();
            assert_eq!(
                last_start_ms,
                Some((expected_hours - 1) * HOUR_MS),
                "{machines:?}, {width} cores, array {array:?}"
            );
        }
    }
}

#[test]
#[should_panic(expected = "the replay started a task that needs")]
fn a_machine_that_runs_more_than_it_has_is_noticed() {
    let jobs = vec![LoggedJob { resources: cores(1), array: Some(1), ..job("ann", 0, 1) }; 3];
    let mut runner = ReplayRunner::new(&[cores(2)], &jobs).unwrap();
    let (node, _) = runner.dispatcher.asks().next().unwrap();
    runner.dispatcher.on_ask(node, SLOTS_MAX.into());
    runner.submit(&[0, 1, 2], (1, cores(1))).unwrap();
    runner.dispatch().unwrap();
}

#[test]
fn a_forgotten_job_is_ended_once_it_has_been_idle_for_the_pool_s_time() {
    let rules = PoolRulesPatch { reclaim_idle_s: Some(Some(7_200)), ..PoolRulesPatch::default() };
    let forgotten = LoggedJob { busy_ms: Some(HOUR_MS), ..job("ann", 1, 24) };
    let results =
        run(1, &ReplayPolicy { rules, limits: Vec::new() }, &[forgotten, job("bob", 1, 1)]);
    assert!(results[0].unwrap().is_reclaimed);
    assert_eq!(results[1].unwrap().start_ms, 3 * HOUR_MS + GRACE_MS);
}

fn lending(gpus_each: u32) -> ReplayPolicy {
    let rules = PoolRulesPatch { lends: Some(true), ..PoolRulesPatch::default() };
    ReplayPolicy { rules, limits: vec![("gpus".to_owned(), gpus_each)] }
}

#[test]
fn a_wait_within_the_limits_counts_once_for_each_user_while_another_is_beyond_a_limit() {
    let borrower = LoggedJob { is_preemptible: true, ..job("ann", 4, 5) };
    let waiter = LoggedJob { submit_ms: 10_000, ..job("bob", 1, 1) };
    let jobs = [borrower, waiter.clone(), waiter];

    for (gpus_each, expected_ms) in [(2, 20_000 + GRACE_MS), (4, 0)] {
        let results = run(4, &lending(gpus_each), &jobs);
        let waits_ms = results.iter().map(|result| result.unwrap().wait_within_limits_ms);
        assert_eq!(waits_ms.sum::<u64>(), expected_ms, "limit {gpus_each}");
    }
}

/// 600 preemptible tasks of 10 s, whose starts are spread over time.
fn short_borrowers() -> impl Iterator<Item = LoggedJob> {
    (0..600).map(|number: u64| LoggedJob {
        run_ms: if number < 8 { 1_250 * (number + 1) } else { 10_000 },
        array: Some(1),
        is_preemptible: true,
        ..job("ann", 1, 0)
    })
}

#[test]
fn a_sweep_of_tasks_that_are_always_protected_does_not_starve_a_large_job() {
    for (is_preemptible, gpus) in [(false, 8), (true, 4)] {
        let large = LoggedJob { submit_ms: 61_000, is_preemptible, ..job("bob", gpus, 1) };
        let jobs: Vec<_> = std::iter::once(large).chain(short_borrowers()).collect();
        let wait_ms = run(8, &lending(gpus), &jobs)[0].unwrap().start_ms - 61_000;
        assert!(wait_ms < 60_000, "preemptible: {is_preemptible}, {wait_ms} ms");
    }
}
