//! Tests three coordinators under all kinds of faults. Every seed must pass the checks and exercise
//! the scenario's main faults.

use lote_simulations::{Scenario, SimulationReport, run};

/// The number of seeds to test. For more, run `lote sim sweep mixed-faults --seeds 2000`.
const SEEDS: u64 = 100;

fn check(seeds: impl Iterator<Item = u64>) {
    let scenario = Scenario::named("mixed-faults").expect("it is built in");
    let reports: Vec<SimulationReport> = seeds.map(|seed| run(&scenario, seed)).collect();
    for report in &reports {
        assert!(report.is_clean(), "{report}");
        let counts = &report.counts;
        let marks = [
            ("leaderships after the first three", counts.leaderships.saturating_sub(3)),
            ("leader cut off with hosts", counts.islands),
            ("disk faults", counts.disk_faults),
            ("coordinator pauses", counts.coordinator_pauses),
        ];
        for (name, count) in marks {
            assert!(count > 0, "no {name}: {report}");
        }
    }
    // Rarer events must occur with at least one seed.
    let sum = |count: fn(&SimulationReport) -> u64| reports.iter().map(count).sum::<u64>();
    assert!(sum(|it| it.counts.depositions) > 0, "no leader was replaced while it ran");
    assert!(sum(|it| it.counts.sent_again) > 0, "no command was sent twice");
    assert!(sum(|it| it.counts.states_installed) > 0, "no state was sent to another coordinator");
    assert!(sum(|it| it.counts.clock_jumps) > 0, "no clock was wrong");
}

// The seeds are split between two tests, so that they run on two cores.

#[test]
#[ignore = "slow: runs in the long run"]
fn odd_seeds_are_clean() {
    check((1..=SEEDS).step_by(2));
}

#[test]
#[ignore = "slow: runs in CI"]
fn even_seeds_are_clean() {
    check((2..=SEEDS).step_by(2));
}
