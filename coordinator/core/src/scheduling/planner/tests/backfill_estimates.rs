//! Tests backfilling by estimates, and the times that users are shown.

use super::lab::*;
use crate::scheduling::Forecast;
use crate::state::testing::ACCOUNT;

fn gpu(owner: &str) -> Ask {
    Ask::of(owner, size(1, 1))
}

/// A machine of eight GPUs, on which Ben's job of eight has waited a day for Anna's notebook.
fn behind_a_notebook(limit: Option<u64>) -> Lab {
    let mut lab = Lab::new(&[size(64, 8)]);
    lab.submit("notebook", Ask { limit, ..gpu("anna").runs(1_600) });
    lab.submit("large", Ask::of("ben", size(8, 8)));
    lab.w.pass_ms(1_440 * MINUTE_MS);
    lab
}

#[test]
fn a_sweep_goes_on_while_an_overdue_job_waits_for_a_task_without_a_limit() {
    let mut lab = behind_a_notebook(None);
    lab.submit("sweep", gpu("carl").tasks(500).runs(7));
    lab.pass(14);
    assert_eq!(lab.starts("sweep").len(), 1 + 7 + 7);
    assert_eq!(
        Forecast::overdue_warnings(&lab.w.cluster, ACCOUNT, lab.w.now),
        ["ben's job `large` is overdue, and waits for a task of anna's job `notebook`, which has \
          no time limit"]
    );

    lab.pass(150);
    assert_eq!(lab.starts("large"), [1_601]);
}

#[test]
fn an_overdue_job_trusts_no_estimate_if_all_tasks_in_its_way_have_limits() {
    let mut lab = behind_a_notebook(Some(1_600));
    lab.submit("none", gpu("carl"));
    lab.submit("longer", gpu("carl").limit(161));
    lab.submit("fitting", gpu("carl").limit(160));
    lab.submit("spare", Ask::of("carl", size(8, 0)).tasks(8));
    assert_eq!(["none", "longer", "fitting", "spare"].map(|id| lab.starts(id).len()), [0, 0, 1, 7]);
}

#[test]
fn a_user_without_ended_tasks_overtakes_with_one_guess_at_a_time() {
    let mut lab = Lab::new(&[size(64, 8)]);
    lab.submit("running", gpu("anna").limit(600).runs(600));
    lab.submit("large", Ask::of("anna", size(8, 7)).exclusive().priority(1));
    for (id, owner) in [("c1", "carl"), ("c2", "carl"), ("d1", "dora")] {
        lab.submit(id, gpu(owner).runs(5));
    }
    lab.pass(5);
    assert_eq!(["c1", "c2", "d1"].map(|id| lab.starts(id)), [[0], [5], [0]]);
}

#[test]
fn a_trial_run_lets_only_one_long_task_overtake() {
    for trial_ms in [1_000, 61_000] {
        let mut lab = Lab::new(&[size(8, 4)]);
        lab.submit("trial", gpu("ann"));
        lab.end_all_after(trial_ms);
        lab.submit("last", gpu("cy").limit(5).runs(5));
        lab.submit("large", Ask::of("bob", size(4, 4)));

        let trainings = ["first", "second", "third"];
        trainings.iter().for_each(|id| lab.submit(id, gpu("ann").runs(9_000)));
        lab.pass(4);
        assert_eq!(trainings.map(|id| lab.starts(id).len()), [1, 0, 0], "{trial_ms} ms");
    }
}

#[test]
fn each_guess_that_comes_true_lets_one_more_task_overtake() {
    // The third job outlasts its guess, so its end allows no further task.
    let minutes = [10, 10, 15, 60, 60, 60, 60];
    let ids = ["a", "b", "c", "d", "e", "f", "g"];
    let mut lab = Lab::new(&[size(64, 8)]);
    lab.submit("running", gpu("anna").limit(600).runs(600));
    lab.submit("large", Ask::of("ben", size(8, 8)));
    for (id, minutes) in ids.into_iter().zip(minutes) {
        lab.submit(id, gpu("carl").runs(minutes));
    }

    lab.pass(22);
    lab.fail_over();
    lab.pass(18);

    let starts = ids.map(|id| lab.starts(id).first().copied());
    assert_eq!(starts, [Some(0), Some(10), Some(10), Some(20), Some(20), Some(25), None]);
}

#[test]
fn a_users_guesses_overtake_if_they_would_end_in_time_one_after_the_other() {
    for (machines, minutes_left, expected) in
        [(1, 10, 0), (1, 11, 1), (1, 30, 2), (1, 31, 3), (1, 600, 7), (2, 31, 3)]
    {
        let mut lab = Lab::new(&vec![size(64, 8); machines.into()]);
        lab.submit("earlier", gpu("carl").runs(10));
        lab.submit("other-size", Ask::of("carl", size(2, 2)).runs(40));
        lab.pass(40);
        lab.submit("running", gpu("anna").limit(70 + minutes_left).runs(70 + minutes_left));
        lab.submit("large", Ask::of("ben", size(8, 8)).machines(machines).priority(1));

        // Enough guesses come true to allow a task on every GPU.
        (0..7).for_each(|number| lab.submit(&format!("short-{number}"), gpu("carl").runs(10)));
        lab.pass(70);

        lab.submit("guesses", gpu("carl").machines(machines).tasks(9).runs(10));
        lab.fail_over();
        lab.pass(0);
        assert_eq!(lab.running("guesses"), expected, "{machines} machines, {minutes_left} min");
    }
}

#[test]
fn guesses_do_not_take_the_same_spare_room_twice() {
    let mut lab = Lab::new(&[size(64, 8)]);
    lab.submit("running", Ask::of("anna", size(1, 2)).limit(600).runs(600));
    lab.submit("large", Ask::of("ben", size(1, 7)).priority(1));
    let jobs = ["spare", "guess", "third"];
    jobs.iter().for_each(|id| lab.submit(id, gpu("carl").runs(9_000)));
    assert_eq!(jobs.map(|id| lab.starts(id).len()), [1, 1, 0]);
}

#[test]
fn a_person_whose_task_overran_needs_a_limit_to_pass_the_overdue_job_again() {
    let mut lab = behind_a_notebook(None);
    lab.overdue_after(240);
    lab.submit("overruns", gpu("carl").runs(150));
    lab.pass(150);
    lab.fail_over();
    lab.submit("again", gpu("carl"));
    lab.submit("limited", gpu("carl").limit(5));
    lab.submit("other", gpu("dora"));
    assert_eq!(["again", "limited", "other"].map(|id| lab.starts(id).len()), [0, 1, 1]);
}

#[test]
fn a_guess_from_other_jobs_is_not_shown_as_a_start() {
    let mut lab = Lab::new(&[size(8, 1)]);
    let start = |lab: &Lab| {
        lab.forecast().reservations()[0].start.map(|at| at.since_ms(lab.w.now) / MINUTE_MS)
    };
    lab.submit("first", gpu("anna").runs(30));
    lab.submit("second", gpu("anna").runs(90));
    lab.submit("third", gpu("anna"));
    assert_eq!(start(&lab), None);
    assert!(lab.why("second").ends_with("wait for anna's job `first`, which has no time limit"));

    // The run time of Anna's other job is only a guess at that of `second`.
    lab.pass(40);
    assert_eq!(start(&lab), None);
    assert!(lab.why("third").ends_with("wait for anna's job `second`, which has no time limit"));
}

#[test]
fn a_sweep_waits_for_its_earlier_task_and_not_for_itself() {
    let mut lab = Lab::new(&[size(8, 1)]);
    lab.submit("sweep", gpu("anna").tasks(3).runs(30));
    let why = lab.why("sweep");
    assert!(why.ends_with("an earlier task of the same job, which has no time limit"), "{why}");

    lab.pass(40);
    let start = lab.forecast().reservations()[0].start.unwrap();
    let why = lab.why("sweep");
    assert_eq!(start.since_ms(lab.w.now) / MINUTE_MS, 20);
    assert!(why.ends_with("when an earlier task of the same job is estimated to end"), "{why}");
}

#[test]
fn a_start_that_limits_guarantee_within_four_hours_beats_a_sooner_guess() {
    for (limit, reserved, passing) in [(260, "large on m0", 0), (261, "large on m1", 1)] {
        let mut lab = Lab::new(&[size(8, 4); 2]);
        lab.submit("limited", Ask::of("anna", size(1, 3)).limit(limit).runs(limit));
        lab.submit("notebook", Ask::of("anna", size(1, 4)).runs(9_000));
        lab.pass(20);
        lab.submit("large", Ask::of("ben", size(1, 4)));
        assert_eq!(lab.reserved(), [reserved]);

        lab.submit("guess", gpu("carl"));
        assert_eq!(lab.starts("guess").len(), passing, "limit {limit}");
    }
}
