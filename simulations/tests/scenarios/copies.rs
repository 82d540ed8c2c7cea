//! Tests the simulation of copies: runs are deterministic, they violate no invariant, and each
//! planted bug is found.

use lote_simulations::copies::{CopiesBug, CopiesOptions, CopiesReport, run};

/// The number of seeds within which each bug must be found.
const SEEDS: u64 = 300;

fn run_seed(seed: u64, bug: Option<CopiesBug>) -> CopiesReport {
    run(seed, CopiesOptions { bug, listener: None })
}

#[test]
fn the_same_seed_is_the_same_run() {
    assert_eq!(run_seed(1, None), run_seed(1, None));
    assert_ne!(run_seed(1, None).hash, run_seed(2, None).hash);
}

#[test]
fn without_a_bug_it_is_clean_and_everything_happens() {
    let reports: Vec<CopiesReport> = (1..=40).map(|seed| run_seed(seed, None)).collect();
    for report in &reports {
        assert!(report.violation.is_none(), "{report}");
    }

    for (index, (name, _)) in reports[0].counts.named().into_iter().enumerate() {
        assert!(reports.iter().any(|report| report.counts.named()[index].1 > 0), "no {name}");
    }
}

#[test]
fn each_planted_bug_is_found() {
    for bug in CopiesBug::ALL.iter().copied() {
        let expected = match bug {
            CopiesBug::TrustOldCount | CopiesBug::IgnoreEpochs | CopiesBug::IgnoreOpenWrites => {
                "safe_keeps_every_file"
            }
            CopiesBug::IgnoreVoters | CopiesBug::IgnoreAbsence => "safe_keeps_a_majority",
        };

        let mut violations = (1..=SEEDS).filter_map(|seed| run_seed(seed, Some(bug)).violation);
        let is_found = violations.any(|violation| violation.invariant == expected);
        assert!(is_found, "{bug:?} did not violate {expected} in {SEEDS} seeds");
    }
}
