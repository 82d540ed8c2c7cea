//! Tests the Raft simulation: runs are deterministic, they violate no invariant, and each planted
//! bug is found.

use lote_simulations::raft::{Bug, RaftOptions, run, run_with};

/// The number of seeds to try, starting at a seed known to find the bug. One seed is not enough,
/// because code changes alter its run.
const SEEDS: u64 = 60;

/// Asserts that a seed from `known` onwards finds the bug through an `expected` invariant.
fn check(bug: Bug, known: u64, expected: &[&str]) {
    let found = (known..known + SEEDS).find_map(|seed| {
        let report = run_with(seed, RaftOptions { bug: Some(bug), ..RaftOptions::default() });
        report.violations.first().map(|violation| (seed, violation.clone()))
    });
    let Some((seed, violation)) = found else { panic!("{bug:?} was not found in {SEEDS} seeds") };
    println!("{bug:?} found by seed {seed}: {violation}");
    assert!(expected.contains(&violation.invariant), "{bug:?} broke {violation}");
}

#[test]
fn the_same_seed_is_the_same_clean_run() {
    let first = run(1);
    let second = run(1);
    let other = run(2);
    assert_eq!(first, second);
    assert_ne!(first.hash, other.hash);

    for report in [first, other] {
        assert!(report.is_clean(), "{report}");
    }
}

#[test]
#[ignore = "slow: runs in the long run"]
fn further_seeds_of_raft_are_clean() {
    for seed in 3..=8 {
        let report = run(seed);
        assert!(report.is_clean(), "{report}");
    }
}

#[test]
fn a_member_whose_startup_check_times_out_causes_no_election() {
    let report = run(1_224_796_737);
    assert!(report.is_clean(), "{report}");
}

/// Generates one test per bug, and a test that every bug is listed.
macro_rules! found {
    ($($test:ident: $bug:ident by seed $seed:literal and $($invariant:literal)|+;)*) => {
        $(mod $test {
            #[test]
            #[ignore = "slow: runs in the long run"]
            fn is_found_by_a_check() {
                super::check(super::Bug::$bug, $seed, &[$($invariant),+]);
            }
        })*

        #[test]
        fn every_bug_has_its_test() {
            let tested = [$(Bug::$bug),*];
            let forgotten: Vec<_> = Bug::ALL.iter().filter(|bug| !tested.contains(bug)).collect();
            assert!(forgotten.is_empty(), "{forgotten:?}");
        }
    };
}

// Some bugs list several invariants: in debug builds an openraft assertion stops the member, in
// release builds another check fails.
found! {
    entries_that_count_before_they_are_synced: AcknowledgeBeforeSync by seed 1 and "members_go_on";
    a_vote_that_is_given_before_it_is_durable: VoteBeforeSync by seed 20
        and "members_go_on" | "replicas_identical_at_same_index" | "no_acknowledged_write_lost";
    a_vote_that_is_forgotten: ForgetVote by seed 5
        and "members_go_on" | "replicas_identical_at_same_index" | "one_leader_per_term"
            | "no_acknowledged_write_lost";
    an_entry_that_is_not_truncated: TruncateTooLittle by seed 5 and "members_go_on";
    a_log_that_loses_its_last_entry: LoseTail by seed 3 and "members_go_on";
    reads_from_a_leader_that_was_replaced: ReadWithoutQuorum by seed 9 and "reads_are_linearizable";
    commands_that_are_not_recognised_when_they_are_sent_again: ApplyTwice by seed 5
        and "applied_once";
    a_position_that_is_stored_apart: PositionApart by seed 1 and "replicas_identical_at_same_index";
    leases_of_a_leader_that_was_replaced: LeaseWithoutQuorum by seed 9
        and "one_live_attempt_per_task";
    a_new_leader_that_does_not_wait_for_leases: TrustNoLease by seed 5
        and "one_live_attempt_per_task";
    a_keeper_that_ignores_its_deadline: IgnoreDeadline by seed 12 and "one_live_attempt_per_task";
    entries_that_are_sent_again_over_a_slow_link: ResendSlowAppend by seed 4
        and "slow_member_catches_up" | "slow_member_causes_no_election";
}
