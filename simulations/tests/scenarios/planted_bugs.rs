//! Tests the simulator's checks: each planted bug is found within a range of seeds.
//! `docs/development/planted-bugs.md` has the table.

use lote_simulations::{Sabotage, Scenario, SimulationOptions, run, run_with};
use std::ops::RangeInclusive;

fn scenario(name: &str) -> Scenario {
    Scenario::named(name).expect("it is built in")
}

/// Asserts that one of `seeds` finds the bug through an `expected` invariant. For a bug that only a
/// few seeds in a thousand reveal, the range starts at a seed known to find it. It is still a
/// range, because code changes alter the run that a seed produces.
fn check(sabotage: Sabotage, seeds: RangeInclusive<u64>, expected: &[&str]) {
    let scenario = scenario(sabotage.scenario());
    let found = seeds.clone().find_map(|seed| {
        let report = run_with(
            &scenario,
            seed,
            SimulationOptions { sabotage: Some(sabotage), ..SimulationOptions::default() },
        );
        report.violations.first().map(|violation| (seed, violation.invariant))
    });
    let Some((seed, invariant)) = found else {
        panic!("{sabotage:?} was not found in the seeds {seeds:?}")
    };
    println!("{sabotage:?} found by seed {seed} of {}: {invariant}", scenario.name);
    assert!(expected.contains(&invariant), "{sabotage:?} violated {invariant} with seed {seed}");
}

/// Uses fewer hosts than the full scenario, and therefore a shorter time limit.
#[test]
fn a_large_file_goes_from_host_to_host() {
    let mut scenario = scenario("big-file");
    (scenario.hosts.count, scenario.pool.nodes, scenario.job.tasks) = (100, 100, 100);
    scenario.checks.settle_ms = 15_000;
    for seed in 1..=5 {
        let report = run(&scenario, seed);
        assert!(report.is_clean(), "{report}");
        assert!(report.counts.mib_from_hosts >= 9_800, "{report}");
    }
}

/// Generates one test per bug, and a test that every bug is listed.
macro_rules! found {
    ($($test:ident: $bug:ident in $first:literal..=$last:literal by $($invariant:literal)|+;)*) => {
        $(mod $test {
            #[test]
            #[ignore = "slow: runs in the long run"]
            fn is_found_by_a_check() {
                super::check(super::Sabotage::$bug, $first..=$last, &[$($invariant),+]);
            }
        })*

        #[test]
        fn every_bug_has_its_test() {
            let tested = [$(Sabotage::$bug),*];
            let forgotten: Vec<_> =
                Sabotage::ALL.iter().filter(|bug| !tested.contains(bug)).collect();
            assert!(forgotten.is_empty(), "{forgotten:?}");
        }
    };
}

found! {
    a_host_loss_that_is_forgotten: ForgetHostLoss in 1..=20 by "everything_finishes";
    reports_that_are_not_fenced: SkipFence in 1..=20
        by "one_live_attempt_per_task" | "results_are_true";
    reports_acknowledged_before_they_are_durable: AcknowledgeBeforeDurable in 1..=10
        by "no_acknowledged_write_lost";
    an_inventory_compared_too_early: ReconcileTooEarly in 1..=100 by "everything_finishes";
    a_host_that_is_lost_while_it_joins: LoseWhoJoins in 1..=100 by "one_live_attempt_per_task";
    a_keeper_that_ignores_its_deadline: IgnoreDeadline in 1..=20 by "one_live_attempt_per_task";
    a_log_that_is_not_replayed: ForgetLog in 1..=20
        by "no_acknowledged_write_lost" | "replicas_identical_at_same_index" | "results_are_true"
            | "fenced_attempts_change_nothing";
    reports_that_are_not_said_again: ForgetReports in 1..=20 by "everything_finishes";
    reads_from_a_leader_that_was_replaced: ReadWithoutQuorum in 1..=100 by "reads_are_linearizable";
    reads_ahead_of_what_is_applied: ReadTooEarly in 1..=40 by "reads_are_linearizable";
    a_new_leader_that_does_not_wait_for_leases: TrustNoLease in 1..=40
        by "one_live_attempt_per_task";
    a_vote_after_the_disk_was_lost: VoteAfterLoss in 1..=20
        by "replicas_identical_at_same_index" | "no_acknowledged_write_lost"
            | "reads_are_linearizable";
    entries_that_count_before_they_are_synced: StoredBeforeSynced in 1..=100
        by "replicas_identical_at_same_index" | "no_acknowledged_write_lost"
            | "reads_are_linearizable";
    a_follower_that_leaves_out_an_entry: SkipEntry in 1..=5 by "replicas_identical_at_same_index";
    a_state_that_lacks_a_row: CutState in 1..=100
        by "replicas_identical_at_same_index" | "rows_load" | "reads_are_linearizable";
    chunks_that_are_not_sent_again: ForgetChunks in 1..=10 by "everything_finishes";
    a_slot_too_many: CountSlotsWrong in 1..=5 by "one_live_attempt_per_task";
    a_retry_that_is_forgotten: ForgetRetry in 1..=10 by "everything_finishes";
    a_task_that_does_not_wait_for_all: SatisfyTooEarly in 1..=3 by "dependencies_run_in_order";
    a_coordination_that_returns_too_early: CoordinatedTooEarly in 1..=3 by "gangs_start_together";
    a_formula_that_the_next_leader_forgets: ForgetFormulas in 1..=5
        by "everything_finishes" | "pools_follow_their_formula";
    a_large_file_that_all_pull_from_the_leader: PullFromLeader in 1..=1
        by "everything_finishes" | "hosts_pass_files_on";
    a_large_job_that_starves: TakeWhateverFits in 1..=10 by "overdue_jobs_start";
    a_borrower_that_keeps_its_gpu: MakeNoRoom in 1..=10 by "borrowers_give_way";
    a_busy_task_that_is_ended_as_idle: StayIdle in 1..=10 by "busy_tasks_stay";
    a_host_that_is_not_waited_for: WaitForNoHost in 1..=10 by "outlives_lease";
    a_second_copy_in_a_real_folder: RestartOnTimer in 1..=10 by "real_folders_have_one_writer";
    a_mark_ahead_of_its_sync: MarkBeforeSync in 1..=30 by "successes_have_their_files";
    a_loan_that_returns_too_early: ReturnRunningCall in 1..=10 by "borrowed_calls_run_alone";
    a_job_that_runs_twice: RunTwice in 1..=10 by "runs_once";
    an_exit_that_no_other_node_confirms: SkipConfirmation in 1..=10 by "gangs_succeed_whole";
    an_output_of_an_outdated_attempt: StoreAnyOutput in 1..=300 by "outputs_are_the_last_attempts";
    a_start_task_from_before_a_reboot: RememberStartTask in 1..=50 by "start_tasks_come_first";
    attempts_that_outlive_their_task: KeepPastAttempts in 1..=10 by "deletions_leave_no_rows";
    a_pool_that_no_job_wakes: WakeNoPool in 1..=10 by "jobs_wake_their_pool";
    a_core_beyond_the_quota: ExceedQuota in 1..=100 by "nodes_fit_the_quota";
    a_failure_without_a_probe: SkipDiskProbe in 1..=100 by "disks_fail_no_task";
    slots_that_are_freed_too_early: FreeSlotsTooEarly in 1..=30 by "one_live_attempt_per_task";
    breaks_that_are_counted: CountBreaks in 1..=20 by "finished_work_is_kept";
    resent_bytes_as_progress: ResentIsProgress in 1..=20 by "finished_work_is_kept";
    a_stall_without_a_session: StallWithoutSession in 1..=100 by "finished_work_is_kept";
    a_stop_that_cancels_uploads: StopCancelsUploads in 1..=100 by "finished_work_is_kept";
    a_requeue_that_drops_results: RequeueDropsResults in 1..=100 by "finished_work_is_kept";
    a_stall_that_uses_a_retry: StallUsesRetry in 1..=20
        by "finished_work_is_kept" | "results_are_true";
    a_task_put_back_and_forgotten: ForgetPreempted in 1..=20
        by "everything_finishes" | "no_acknowledged_write_lost";
}
