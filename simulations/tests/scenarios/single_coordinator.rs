//! Tests that one coordinator and 50 nodes finish 10 000 tasks while hosts, workers, connections
//! and the coordinator fail, and that a seed always gives the same run. (The tests of `lote sim`
//! check determinism across processes.)

use lote_simulations::scenario::{FaultsScenario, JobScenario, RunTime};
use lote_simulations::{Counts, Scenario, SimulationReport, run};

/// The name of an event that must occur, and a function that reads its count.
type Mark = (&'static str, fn(&Counts) -> u64);

fn check(seeds: impl Iterator<Item = u64>) {
    let scenario = Scenario::first_light();
    let reports: Vec<SimulationReport> = seeds.map(|seed| run(&scenario, seed)).collect();
    for report in &reports {
        println!("{report}");
        assert!(report.is_clean(), "{report}");
        assert_eq!(report.tasks, 10_000);
        assert!(report.counts.tasks_packed > 9_900, "{report}");
    }
    // Check that each of these events occurred in some run: runs without faults would prove
    // nothing.
    let marks: [Mark; 9] = [
        ("host crashes", |counts| counts.host_crashes),
        ("coordinator crashes", |counts| counts.coordinator_crashes),
        ("hosts lost", |counts| counts.hosts_lost),
        ("kills at the deadline", |counts| counts.deadline_kills),
        ("attempts adopted", |counts| counts.adopted),
        ("entries replayed", |counts| counts.entries_replayed),
        ("entries unheard of", |counts| counts.unheard_entries),
        ("retries", |counts| counts.retries),
        ("chunks sent again", |counts| counts.chunks_sent_again),
    ];
    for (name, count) in marks {
        assert!(reports.iter().any(|report| count(&report.counts) > 0), "no {name} in any seed");
    }
}

#[test]
#[ignore = "slow: runs in CI"]
fn seeds_1_to_4_finish_10_000_tasks() {
    check(1..=4);
}

#[test]
#[ignore = "slow: runs in the long run"]
fn seeds_5_to_8_finish_10_000_tasks() {
    check(5..=8);
}

/// A smaller run with all the faults.
fn small() -> Scenario {
    let mut scenario = Scenario::first_light();
    scenario.job.tasks = 1_500;
    scenario
}

#[test]
fn the_same_seed_is_the_same_run_and_another_is_not() {
    let first = run(&small(), 11);
    let again = run(&small(), 11);
    let other = run(&small(), 12);
    assert_eq!(first, again);
    assert_ne!(first.hash, other.hash);
    assert!(first.counts.faults > 0 && first.is_clean(), "{first}");
}

/// After tasks of 0 ms, nodes ask to prefetch 200 slots of tasks, and then receive long tasks.
#[test]
fn what_one_node_hoards_goes_to_idle_nodes_and_does_not_come_and_go() {
    let mut scenario = Scenario::named("slow-log").expect("it is built in");
    scenario.faults = FaultsScenario::default();
    scenario.job =
        JobScenario { run_time_ms: RunTime::Fixed(0), failing: 0, hanging: 0, ..scenario.job };
    let long =
        JobScenario { run_time_ms: RunTime::Fixed(3_000), from_ms: 20_000, ..scenario.job.clone() };
    scenario.more_jobs = vec![long];
    let report = run(&scenario, 1);
    assert!(report.is_clean(), "{report}");
    let asked_back = report.counts.asked_back;
    assert!(asked_back > 0, "nothing was hoarded: {report}");
    assert!(asked_back < report.tasks, "tasks went to and fro: {report}");
}

/// The users' shares over a day are equal, regardless of how they divide their work into jobs and
/// tasks.
#[test]
#[ignore = "slow: runs in the long run"]
fn three_people_get_the_same_and_no_slot_stays_empty() {
    let report = run(&Scenario::named("turns").expect("it is built in"), 1);
    assert!(report.is_clean(), "{report}");
}

/// The second job finds every slot taken by tasks that may be preempted.
#[test]
fn running_tasks_give_way_only_to_a_higher_priority() {
    let put_back = |priority| {
        let mut scenario = Scenario::named("priorities").expect("it is built in");
        scenario.faults = FaultsScenario::default();
        scenario.more_jobs[0].priority = priority;
        let report = run(&scenario, 1);
        assert!(report.is_clean(), "{report}");
        report.counts.put_back
    };
    assert_eq!([-1, 0, 1].map(|priority| put_back(priority) > 0), [false, false, true]);
}
