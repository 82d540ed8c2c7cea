//! Without a planted bug, the scenarios keep every invariant.

use lote_simulations::{Scenario, run};
use std::ops::RangeInclusive;

fn check(name: &str, seeds: RangeInclusive<u64>) {
    let scenario = Scenario::named(name).expect("it is built in");
    for seed in seeds {
        let report = run(&scenario, seed);
        assert!(report.is_clean(), "{report}");
    }
}

/// Generates two tests per scenario, so that only the long run has to wait for all seeds.
macro_rules! clean {
    ($($module:ident: $scenario:literal in $first:expr, $further:expr;)*) => {
        $(mod $module {
            #[test]
            fn first_seeds_are_clean() {
                super::check($scenario, $first);
            }

            #[test]
            #[ignore = "slow: runs in the long run"]
            fn further_seeds_are_clean() {
                super::check($scenario, $further);
            }
        })*
    };
}

clean! {
    dependencies: "dependencies" in 1..=1, 2..=2;
    gangs: "gangs" in 1..=4, 5..=20;
    half_open: "half-open" in 1..=4, 5..=20;
    lending: "lending" in 1..=2, 3..=10;
    machines: "machines" in 1..=2, 3..=10;
    outages: "outages" in 1..=4, 5..=20;
    power_cuts: "power-cuts" in 1..=20, 21..=500;
    priorities: "priorities" in 1..=2, 3..=10;
    sawtooth: "sawtooth" in 1..=1, 2..=2;
    real_folders: "real-folders" in 1..=4, 5..=20;
    shutdowns: "shutdowns" in 1..=2, 3..=10;
    slow_log: "slow-log" in 1..=6, 7..=30;
    storm: "storm" in 1..=8, 9..=40;
    successors: "successors" in 1..=1, 2..=2;
    warm_tasks: "warm-tasks" in 1..=3, 4..=20;
    workflow: "workflow" in 1..=20, 21..=500;
}
