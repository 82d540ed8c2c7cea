//! Tests node reboots under faults, with tasks either ended or awaited. Every task must end, and
//! never run twice at the same time.

use lote_simulations::{Scenario, run};

#[test]
#[ignore = "slow: runs in CI"]
fn nodes_start_again_and_no_task_is_lost() {
    let scenario = Scenario::named("reboots").expect("it is built in");
    let mut rebooted = 0;
    for seed in 1..=20 {
        let report = run(&scenario, seed);
        assert!(report.is_clean(), "{report}");
        rebooted += report.counts.nodes_rebooted;
    }
    assert!(rebooted > 400, "{rebooted}");
}
