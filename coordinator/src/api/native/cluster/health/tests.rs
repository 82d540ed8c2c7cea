//! The problems that each state of a cluster gives, and their wording.

use super::*;
use lote_types::protocol::coordinator_health::FullDisk;
use lote_types::protocol::disk_health::DiskState;

fn find_problems(inputs: &HealthInputs) -> Vec<Problem> {
    diagnose(inputs).problems
}

fn cluster(names: &str) -> HealthInputs {
    let coordinators = names.chars().map(|name| CoordinatorHealth {
        name: name.to_string(),
        is_voter: true,
        is_staying: true,
        condition: Some(CoordinatorCondition::default()),
        ..CoordinatorHealth::default()
    });
    let coordinators = coordinators.collect();
    HealthInputs {
        coordinators,
        is_current: true,
        copies: Evidence::whole(names),
        copies_wanted: 2,
        ..HealthInputs::default()
    }
}

fn texts(inputs: &HealthInputs) -> String {
    find_problems(inputs).into_iter().map(|problem| problem.text).collect::<Vec<_>>().join("; ")
}

fn condition(inputs: &mut HealthInputs, at: usize) -> &mut CoordinatorCondition {
    inputs.coordinators[at].condition.as_mut().unwrap()
}

#[test]
fn what_one_more_loss_would_cost_is_said() {
    let without = |names: &str, silent: &[usize]| {
        let mut inputs = cluster(names);
        for at in silent {
            inputs.coordinators[*at].condition = None;
            inputs.copies.silence(*at);
        }
        texts(&inputs)
    };
    assert_eq!(without("abc", &[]), "");
    assert_eq!(
        without("abc", &[1]),
        "coordinator b does not answer, and one more loss stops the cluster"
    );
    assert_eq!(
        without("abcde", &[1]),
        "coordinator b does not answer, and one more loss could make files unreachable"
    );
    assert_eq!(
        without("abcde", &[1, 2]),
        "coordinators b, c do not answer, and one more loss stops the cluster; some files may \
         be unreachable without coordinator b, c"
    );
    assert_eq!(
        without("abc", &[1, 2]),
        "coordinators b, c do not answer, and the remaining coordinators are not a majority"
    );
    assert_eq!(without("a", &[]), "", "one that is alone is well");
}

#[test]
fn one_voter_beside_others_is_no_safety() {
    let mut inputs = cluster("ab");
    inputs.coordinators[1].is_voter = false;
    let [problem] = &find_problems(&inputs)[..] else { panic!("{:?}", find_problems(&inputs)) };
    assert_eq!(
        problem.text,
        "only 1 of 2 coordinators can vote, and one more loss stops the cluster; a cluster \
         needs three coordinators to survive the loss of one"
    );
    assert!(problem.is_risky);
    // A fourth coordinator is a learner, which is normal.
    let mut inputs = cluster("abcd");
    inputs.coordinators[3].is_voter = false;
    assert_eq!(texts(&inputs), "");
    // A coordinator that is being replaced votes until its replacement becomes a voter.
    inputs.coordinators[2] =
        CoordinatorHealth { name: "c".to_owned(), is_voter: true, ..CoordinatorHealth::default() };
    assert_eq!(
        texts(&inputs),
        "coordinator c does not answer, and one more loss stops the cluster"
    );
}

#[test]
fn a_full_disk_of_any_coordinator_counts_as_a_loss_and_only_the_operator_sees_its_path() {
    let mut inputs = cluster("abc");
    let largest = Some("`/data/b/workers/0/out.bin` (9 MiB)".to_owned());
    condition(&mut inputs, 1).full =
        Some(FullDisk { folder: "/data/b".to_owned(), free_mib: 3, largest });
    let said = "the disk of coordinator b is full, and one more loss stops the cluster";
    assert_eq!(texts(&inputs), said);
    inputs.is_operator = true;
    let told = texts(&inputs);
    assert!(
        told.starts_with(said) && told.contains("out.bin") && told.contains("3 MiB are free"),
        "{told}"
    );
    inputs.coordinators[2].condition = None;
    assert!(texts(&inputs).contains(
        "c does not answer, and the remaining coordinators are not a majority; the disk of \
         coordinator b"
    ));

    let mut alone = cluster("a");
    condition(&mut alone, 0).full =
        Some(FullDisk { folder: String::new(), free_mib: 0, largest: None });
    assert_eq!(texts(&alone), "the disk of the coordinator is full, and nothing can be written");
}

#[test]
fn only_the_operator_learns_which_file_keeps_a_worker_closed() {
    let with = |file: Option<&str>, is_operator| {
        let disk = FullWorkerDisk {
            data_dir: "/data/my worker".to_owned(),
            largest_file: file.map(str::to_owned),
            largest_bytes: 9 << 20,
        };
        let full_disk_workers = vec![("w".to_owned(), Some(disk))];
        texts(&HealthInputs { full_disk_workers, is_operator, ..cluster("a") })
    };

    let of_task = Some("/data/my worker/nodes/$1");
    for (file, command) in [
        (of_task, "`lote disk remove --data-dir '/data/my worker' '/data/my worker/nodes/$1'`"),
        (Some("/home/ann/slurm-1.out"), "`rm /home/ann/slurm-1.out`"),
        (Some("/data/my worker/nodes/n/root/workitems/loud"), "the largest job there is `loud`"),
        (None, "`lote disk show --data-dir '/data/my worker'`"),
    ] {
        assert!(with(file, true).contains(command), "{}", with(file, true));
        assert!(!with(file, false).contains('/'), "{}", with(file, false));
    }
}

#[test]
fn full_storage_blocks_maintenance_only_if_uploads_fit_nowhere() {
    for (names, is_risky) in [("abc", false), ("a", true)] {
        let mut inputs = cluster(names);
        condition(&mut inputs, 0).refuses_content = true;
        assert_eq!(find_problems(&inputs)[0].is_risky, is_risky, "{names}");
    }
}

#[test]
fn uploads_are_diverted_only_after_enough_newer_reports_of_room() {
    let mut inputs = cluster("abc");
    let at = Duration::from_secs;
    inputs.coordinators[1].asked_at = Some(at(10));
    inputs.coordinators[2].asked_at = Some(at(12));
    assert!(inputs.have_others_had_room_since(at(9)));
    assert!(!inputs.have_others_had_room_since(at(11)));

    condition(&mut inputs, 2).refuses_content = true;
    assert!(!inputs.have_others_had_room_since(at(9)));
    assert!(!cluster("a").have_others_had_room_since(at(0)));
}

#[test]
fn only_the_operator_sees_the_folder_of_a_faulty_disk() {
    let mut inputs = cluster("abc");
    condition(&mut inputs, 1).refuses_content = true;
    inputs.coordinators[1].disk_faults.storage = Some(DiskFault {
        state: DiskState::ReadOnly,
        folder: "/nas/b".to_owned(),
        cause: String::new(),
    });
    assert_eq!(
        texts(&inputs),
        "the storage disk of coordinator b is read-only, so it accepts no uploads"
    );

    inputs.is_operator = true;
    assert!(texts(&inputs).contains("/nas/b"));
}

#[test]
fn clocks_and_uploads_of_all_coordinators_are_judged() {
    let mut inputs = cluster("abc");
    condition(&mut inputs, 2).clock_off_ms = -60_000;
    let problems = find_problems(&inputs);
    assert_eq!(problems[0].text, "the clock of coordinator c is 60 s behind");
    assert!(!problems[0].is_risky, "it serves clients, and the others lead");
    condition(&mut inputs, 2).clock_off_ms = 20 * 60_000;
    let problems = find_problems(&inputs);
    assert_eq!(
        problems[0].text,
        "the clock of coordinator c is 1200 s ahead, so that coordinator refuses clients"
    );
    assert!(problems[0].is_risky);

    let mut inputs = cluster("abc");
    condition(&mut inputs, 0).refuses_content = true;
    assert_eq!(
        texts(&inputs),
        "uploads to coordinator a are refused: there is too little free disk space"
    );
    condition(&mut inputs, 1).refuses_content = true;
    assert_eq!(
        texts(&inputs),
        "uploads are refused: each file must be stored on 2 coordinators, but only 1 of 3 are \
         reachable and have free space"
    );
    inputs.copies_wanted = 1;
    assert!(texts(&inputs).starts_with("uploads to coordinator a, coordinator b are refused"));
}

#[test]
fn files_without_their_copies_and_unchecked_files_are_no_safety() {
    type Change = fn(&mut Evidence);
    let cases: [(Change, ProblemKind); 3] = [
        (|copies| copies.holders_hash = 8, ProblemKind::MissingCopies),
        (|copies| copies.findings().add_missing(1), ProblemKind::MissingCopies),
        (|copies| copies.findings().lost = 4, ProblemKind::LostFiles),
    ];
    for (change, kind) in cases {
        let mut inputs = cluster("abc");
        change(&mut inputs.copies);
        let [problem] = &find_problems(&inputs)[..] else { panic!("{}", texts(&inputs)) };
        assert_eq!((problem.kind, problem.is_risky), (kind, true), "{}", problem.text);
    }
    assert!(diagnose(&cluster("abc")).is_safe());

    let mut alone = cluster("a");
    alone.copies.count = None;
    assert!(diagnose(&alone).is_safe(), "there can be no copies");
}

#[test]
fn an_ordinary_restart_delays_maintenance_without_an_alarm() {
    let mut inputs = cluster("abc");
    inputs.copies.count = None;
    let assessment = diagnose(&inputs);
    assert_eq!(assessment.health().line(), "OK");
    assert_eq!(assessment.health().waits_for.len(), 1);
    assert_eq!(assessment.notes.len(), 1);
}

#[test]
fn a_lagging_voter_delays_maintenance_and_a_stalled_one_is_a_problem() {
    let mut inputs = cluster("abc");
    let lagging = Some(VoterProgress::after_report(None, 5, 9, 0));
    inputs.coordinators[1].progress = lagging;
    assert_eq!(texts(&inputs), "");
    assert!(!diagnose(&inputs).is_safe());

    inputs.coordinators[1].progress = Some(VoterProgress::after_report(lagging, 5, 9, 30_000));
    let [problem] = &find_problems(&inputs)[..] else { panic!("{}", texts(&inputs)) };
    assert_eq!((problem.kind, problem.is_risky), (ProblemKind::Behind, true));
}

#[test]
fn a_voter_must_catch_up_on_what_it_missed_during_the_question() {
    let mut census = crate::chunks::census::Census::new(1);
    let mut ask = |applied: Option<u64>, committed_index| {
        let mut inputs = cluster("abc");
        inputs.coordinators[1].condition = applied.map(|_| CoordinatorCondition::default());
        inputs.coordinators[1].progress =
            applied.map(|applied| VoterProgress::after_report(None, applied, committed_index, 0));
        let ticket = Some(Ticket { process: 1, count: 1, index: 5 });
        let request = SafetyRequest { ticket, committed_index: Some(committed_index), now_ms: 0 };
        inputs.answer(request, &mut census).is_safe()
    };

    assert!(!ask(None, 5));
    assert!(!ask(Some(5), 900));
    assert!(!ask(Some(899), 950));
    assert!(ask(Some(900), 990));
}

#[test]
fn copies_without_room_are_reported_but_delay_no_maintenance() {
    let mut inputs = cluster("abcde");
    inputs.copies.findings().without_room = 7;

    assert!(texts(&inputs).starts_with("files survive the loss of only 1 coordinator, because"));
    assert!(diagnose(&inputs).is_safe());
}

#[test]
fn one_copy_of_each_file_is_no_safety() {
    let with = |names: &str| {
        find_problems(&HealthInputs {
            single_copy_accounts: vec!["lab".to_owned()],
            ..cluster(names)
        })
    };
    let [problem] = &with("abc")[..] else { panic!("{:?}", with("abc")) };
    assert_eq!((problem.kind, problem.is_risky), (ProblemKind::SingleCopy, true));
    assert!(problem.text.starts_with("account lab keeps one copy"), "{}", problem.text);
    assert_eq!(with("a"), [], "there can be no copies");
}

#[test]
fn what_is_wrong_with_workers_does_not_hold_up_maintenance() {
    let lost = vec!["w".to_owned()];
    let unusable = vec![("own".to_owned(), 1)];
    let first_lost = Some("w".to_owned());
    let inputs = HealthInputs {
        lost_workers: lost,
        first_lost,
        unusable_nodes: unusable,
        unusable_elsewhere: 2,
        ..cluster("abc")
    };
    let problems = find_problems(&inputs);
    assert_eq!(problems.len(), 3);
    assert!(problems.iter().all(|problem| !problem.is_risky));
    assert_eq!(problems[2].text, "2 of the nodes in other accounts' pools cannot be used");
    assert!(render(&problems).waits_for.is_empty());
}
