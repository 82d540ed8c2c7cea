mod backfill_estimates;
mod core_quota;
mod division;
mod fairness;
mod giving_way;
mod lab;
mod lending;
mod random;
mod room_demand;
mod slots;
mod successors;
mod task_waits;
mod unequal_cards;

use self::lab::*;
use crate::state::testing::*;
use crate::state::{Action, ClusterVersion, RefusalCode};
use lote_types::model::*;
use lote_types::spec::{PoolRulesPatch, PoolSpec};

#[test]
fn tasks_without_gpus_leave_the_gpu_machines_alone_and_small_gpu_tasks_the_largest() {
    let mut lab = Lab::new(&[size(64, 8), size(32, 4), size(16, 0)]);
    lab.submit("cpu", Ask::of("anna", size(8, 0)).tasks(3));
    assert_eq!(lab.hosts("cpu"), ["m1", "m2", "m2"]);
    lab.submit("gpu", Ask::of("anna", size(1, 1)).tasks(5));
    assert_eq!(lab.hosts("gpu"), ["m0", "m1", "m1", "m1", "m1"]);
}

#[test]
fn a_free_gpu_keeps_a_core_while_the_task_can_go_elsewhere() {
    let mut lab = Lab::new(&[size(8, 2), size(32, 4)]);
    lab.submit("cpu", Ask::of("anna", size(8, 0)));
    assert_eq!(lab.hosts("cpu"), ["m1"]);
}

#[test]
fn a_large_job_starts_when_the_tasks_before_it_reach_their_limits() {
    let mut lab = Lab::new(&[size(16, 4)]);
    for (id, minutes) in [("a", 3), ("b", 5), ("c", 7), ("d", 9)] {
        lab.submit(id, Ask::of("anna", size(1, 1)).limit(minutes).runs(minutes));
    }
    lab.submit("sweep", Ask::of("anna", size(1, 1)).tasks(100).limit(4).runs(4));
    lab.pass(1);
    lab.submit("large", Ask::of("ben", size(1, 4)).limit(1));
    assert_eq!(
        lab.why("large"),
        "needs 1 core, 4 GPUs; no suitable machine has any free GPUs. m0 is reserved for it and \
         will be free by 2023-11-14 22:23 UTC, when anna's job `d` has to end. Another job may \
         still overtake this one"
    );
    lab.pass(6);
    assert!(
        lab.why("sweep").contains("m0 is reserved for ben's job `large` from 2023-11-14 22:23 UTC"),
        "{}",
        lab.why("sweep")
    );
    lab.pass(2);
    assert_eq!(lab.starts("large"), [9]);
    assert_eq!(lab.starts("sweep"), [3, 5], "the two that end in time");
}

#[test]
fn reserved_room_goes_to_a_task_that_ends_in_time_and_spare_room_to_any() {
    let mut lab = Lab::new(&[size(10, 0)]);
    lab.submit("running", Ask::of("anna", size(6, 0)).limit(60).runs(60));
    let jobs = [
        ("large", 8, 60),
        ("long", 3, 61),
        ("fitting", 3, 60),
        ("short", 3, 10),
        ("spare", 1, 600),
    ];
    for (id, cores, limit) in jobs {
        lab.add(id, Ask::of("ben", size(cores, 0)).limit(limit).runs(limit));
    }
    lab.pass(60);
    assert_eq!(jobs.map(|(id, ..)| lab.starts(id)), [vec![60], vec![], vec![], vec![0], vec![0]]);
}

#[test]
fn a_job_for_another_machine_reserves_too() {
    let large_memory = Resources { memory_mib: 1 << 20, ..size(4, 0) };
    let mut lab = Lab::new(&[size(4, 2), large_memory]);
    lab.submit("busy", Ask::of("anna", size(3, 0)).tasks(2).limit(30).runs(30));
    lab.add("gpus", Ask::of("ben", size(4, 2)));
    lab.add("memory", Ask::of("carl", large_memory));
    lab.pass(1);
    assert_eq!(lab.reserved(), ["gpus on m0", "memory on m1"]);
}

#[test]
fn a_reservation_holds_for_all_pools_on_the_machine() {
    let mut lab = Lab::new(&[size(4, 0)]);
    lab.add_pool(PoolSpec { target_dedicated: 1, ..pool_spec("slots", 1, 8) });
    for (id, minutes) in [("a", 2), ("b", 4)] {
        lab.submit(id, Ask::of("anna", size(2, 0)).limit(minutes).runs(minutes).pool("slots"));
    }
    lab.submit("sweep", Ask::of("anna", size(1, 0)).tasks(50).limit(3).runs(3).pool("slots"));
    lab.submit("large", Ask::of("ben", size(4, 0)).limit(1));
    lab.pass(5);
    assert_eq!((lab.starts("large"), lab.starts("sweep")), (vec![4], vec![5; 4]));
}

#[test]
fn without_limits_a_sweep_uses_the_gpus_that_a_large_job_waits_for() {
    let mut lab = Lab::new(&[size(64, 8)]);
    lab.submit("long", Ask::of("anna", size(1, 1)).runs(600));
    lab.pass(240);
    lab.submit("large", Ask::of("ben", size(8, 8)));
    lab.submit("sweep", Ask::of("carl", size(1, 1)).tasks(3_000));
    assert_eq!(lab.starts("sweep").len(), 1, "until a task has ended, its estimate is a guess");
    lab.pass(362);
    let large = lab.starts("large");
    let sweep = lab.starts("sweep");
    assert!(matches!(large[..], [600..=602]), "{large:?}");
    let busy_minutes = sweep.iter().filter(|start| **start < 600).count();
    assert!(busy_minutes * 100 >= 7 * 360 * 80, "{busy_minutes}");
}

#[test]
fn a_preemptible_task_does_not_start_just_before_a_reservation() {
    let mut lab = Lab::new(&[size(4, 0)]);
    lab.submit("running", Ask::of("anna", size(1, 0)).limit(2).runs(2));
    lab.submit("large", Ask::of("ben", size(4, 0)));
    lab.submit("early", Ask::of("carl", size(1, 0)).runs(9).preemptible());
    lab.w.pass_ms(100_000);
    lab.submit("late", Ask::of("carl", size(1, 0)).runs(9).preemptible());
    assert_eq!(["early", "late"].map(|id| lab.starts(id).len()), [1, 0]);
}

#[test]
fn a_heavy_user_s_large_job_starts_once_it_is_overdue_even_across_a_failover() {
    let mut lab = Lab::new(&[size(8, 0)]);
    lab.rules(PoolRulesPatch { overdue_s: Some(Some(7_200)), ..PoolRulesPatch::default() });
    lab.submit("before", Ask::of("anna", size(8, 0)).runs(6_000));
    lab.pass(6_000);
    lab.submit("first", Ask::of("ben", size(4, 0)).limit(5).runs(5));
    lab.submit("sweep", Ask::of("ben", size(4, 0)).tasks(100).limit(10).runs(10));
    lab.pass(1);
    lab.submit("large", Ask::of("anna", size(8, 0)).limit(1));
    lab.pass(60);
    lab.fail_over();
    lab.pass(80);
    // Ben's sweep is older, and is overdue once none of its tasks runs. So one more of them starts
    // before `large`.
    assert_eq!(lab.starts("large"), [6_140]);
}

#[test]
fn a_newcomer_gets_the_next_gpu_beside_ten_thousand_old_jobs() {
    let mut lab = Lab::new(&[size(8, 2)]);
    for (id, minutes) in [("a", 2_881), ("b", 2_882)] {
        lab.submit(id, Ask::of("anna", size(1, 1)).runs(minutes));
    }
    for n in 0..10_000 {
        lab.add(&format!("old{n}"), Ask::of("anna", size(1, 1)).runs(30));
    }
    lab.w.pass_ms(2_880 * MINUTE_MS);
    lab.submit("new", Ask::of("ben", size(1, 1)));
    lab.pass(2);
    assert_eq!((lab.starts("old0"), lab.starts("new")), (vec![2_882], vec![2_881]));
}

#[test]
fn an_overdue_job_keeps_the_share_that_it_needs() {
    let mut lab = Lab::new(&[size(32, 8)]);
    lab.rules(PoolRulesPatch { overdue_s: Some(Some(600)), ..PoolRulesPatch::default() });
    lab.w.ok(Action::LimitEach { name: "gpus".to_owned(), each: Some(2) });
    lab.submit("first", Ask::of("anna", size(1, 1)).runs(2));
    lab.submit("large", Ask::of("anna", size(1, 2)));
    lab.submit("sweep", Ask::of("anna", size(1, 1)).tasks(100).runs(4));
    assert_eq!(
        lab.why("large"),
        "anna is already using 2 of `gpus`, which is the limit for each user (see `lote limit \
         list`)"
    );
    assert_eq!(lab.reserved(), [""; 0], "a job that waits for a limit reserves no machine");
    lab.pass(13);
    assert_eq!(lab.starts("large"), [12]);
    lab.submit("never", Ask::of("ben", size(1, 4)));
    assert_eq!(
        lab.why("never"),
        "needs 4 of `gpus`, but each user may have at most 2 (see `lote limit list`)"
    );
}

#[test]
fn memory_is_charged_in_cores_and_can_be_limited() {
    let mut lab = Lab::new(&[Resources { memory_mib: 64_000, ..size(16, 0) }]);
    let memory = |memory_mib| Resources { memory_mib, ..size(1, 0) };
    lab.w.ok(Action::LimitEach { name: "memory".to_owned(), each: Some(40_960) });
    lab.submit("memory", Ask::of("anna", memory(32_000)).tasks(2).runs(600));
    lab.submit("cores", Ask::of("ben", size(4, 0)).runs(600));
    lab.pass(60);
    assert_eq!(
        lab.why("memory"),
        "needs 31.3 GiB of `memory`, but anna is already using 31.3 GiB, and each user may have at \
         most 40 GiB (see `lote limit list`)"
    );
    let people = lab.w.cluster.people(ACCOUNT, lab.w.now);
    let told: Vec<_> = people
        .iter()
        .map(|usage| (usage.has.millicores, usage.used.div_ceil(3_600_000_000)))
        .collect();
    assert_eq!(
        told,
        [(4_000, 4), (1_000, 8)],
        "half of the memory counts as half of the cores, for turns alone"
    );
}

#[test]
fn an_exclusive_job_takes_a_whole_machine_whatever_size_that_has_later() {
    let mut lab = Lab::new(&[size(8, 2), size(4, 0)]);
    lab.submit("small", Ask::of("anna", size(1, 0)).runs(10));
    lab.submit("whole", Ask::of("ben", size(1, 0)).exclusive().tasks(2).runs(60));
    assert_eq!(lab.hosts("whole"), ["m0"]);
    let task = lab.w.task_named("whole", "0");
    assert_eq!(
        lab.w.cluster.grant_of(task.key, task.last_node).resources,
        Resources { memory_mib: 0, ..size(8, 2) }
    );
    lab.w.machine("m0", Lab::machine(size(16, 2)));
    lab.submit("late", Ask::of("carl", size(1, 0)).runs(60));
    lab.pass(10);
    assert_eq!(lab.hosts("late"), ["m1"]);
    lab.pass(200);
    assert_eq!(lab.starts("whole"), [0, 60]);
    lab.check();
}

#[test]
fn gpus_have_a_type_where_a_machine_of_the_pool_knows_its_own() {
    let mut lab = Lab::new(&[size(8, 1), size(8, 1), size(8, 1)]);
    let typed = |name: &str| Ask::of("anna", size(1, 1)).gpu_type(name);
    lab.submit("any", typed("h100"));
    assert_eq!(lab.starts("any"), [0]);
    lab.pass(1);
    lab.label("m1", GPU_MODEL_LABEL, "NVIDIA A100-SXM4-80GB");
    lab.label("m2", "gpu", "3090");
    lab.submit("a100", typed("A100").tasks(2));
    lab.submit("3090", typed("3090"));
    lab.submit("h100", typed("h100"));
    assert_eq!(["a100", "3090", "h100"].map(|id| lab.hosts(id)), [vec!["m1"], vec!["m2"], vec![]]);
    assert!(lab.why("h100").starts_with("needs GPUs of type `h100`"));
}

#[test]
fn a_job_on_several_machines_shares_them_and_reserves_those_that_are_free_last() {
    let mut lab = Lab::new(&[size(4, 2); 3]);
    lab.submit("pair", Ask::of("anna", size(2, 1)).machines(2).limit(10).runs(10));
    lab.submit("beside", Ask::of("anna", size(2, 1)).machines(2).limit(20).runs(20));
    assert_eq!((lab.hosts("pair"), lab.hosts("beside")), (vec!["m0", "m1"], vec!["m0", "m1"]));
    lab.submit("whole", Ask::of("ben", size(4, 2)).machines(2).limit(5));
    assert!(lab.why("whole").starts_with(
        "needs 2 machines at the same time, but there is room on only 1. m0, m1 are reserved"
    ));
    lab.submit("long", Ask::of("carl", size(4, 0)).limit(600).runs(600));
    lab.submit("many", Ask::of("carl", size(1, 0)).machines(4));
    assert_eq!(
        lab.why("many"),
        "needs 4 nodes at the same time, its pool has 3 that could take it"
    );
    lab.check();
    lab.pass(20);
    assert_eq!((lab.starts("long"), lab.starts("whole")), (vec![0], vec![20]));
}

#[test]
fn tasks_give_way_by_the_resources_that_they_free() {
    let mut lab = Lab::new(&[size(8, 2)]);
    lab.submit(
        "gpu",
        Ask::of("anna", size(1, 1)).tasks(2).runs(600).priority(-1).allows_preemption(),
    );
    lab.pass(1);
    lab.submit(
        "cpu",
        Ask::of("anna", size(1, 0)).tasks(2).runs(600).priority(-1).allows_preemption(),
    );
    lab.submit("equal", Ask::of("ben", size(1, 1)).priority(-1));
    lab.pass(1);
    assert_eq!(lab.preempted, [""; 0]);
    lab.submit("urgent", Ask::of("ben", size(1, 1)).runs(600));
    lab.pass(1);
    assert_eq!((lab.preempted.clone(), lab.starts("urgent")), (vec!["gpu".to_owned()], vec![3]));
}

#[test]
fn preemptible_tasks_use_reserved_room_and_give_it_back() {
    let mut lab = Lab::new(&[size(8, 0)]);
    lab.submit("running", Ask::of("anna", size(4, 0)).limit(60).runs(20));
    lab.submit("large", Ask::of("anna", size(8, 0)).limit(10).runs(10));
    lab.submit("filler", Ask::of("ben", size(2, 0)).tasks(2).runs(600).preemptible());
    lab.pass(40);
    assert_eq!((lab.starts("large"), lab.starts("filler")), (vec![20], vec![0, 0, 30, 30]));
    lab.submit("later", Ask::of("carl", size(8, 0)));
    lab.pass(10);
    assert_eq!((lab.preempted.len(), lab.starts("later")), (4, vec![40]));
}

#[test]
fn only_what_ends_before_a_drain_starts_on_the_machine() {
    let mut lab = Lab::new(&[size(8, 0)]);
    let at = lab.w.now.plus_ms(60 * MINUTE_MS);
    lab.w.ok(Action::HostDrainAt { peer: "peer-m0".to_owned(), at, reason: "new fans".to_owned() });
    for (id, limit) in [("none", None), ("hour", Some(60)), ("longer", Some(61))] {
        lab.submit(id, Ask { limit, ..Ask::of("anna", size(1, 0)) });
    }
    assert_eq!(["none", "hour", "longer"].map(|id| lab.starts(id).len()), [0, 1, 0]);
    assert!(
        lab.why("none").contains("m0 is drained at 2023-11-14 23:14 UTC"),
        "{}",
        lab.why("none")
    );
    lab.fail_over();
    lab.pass(60);
    let host = lab.w.cluster.host_by_peer("peer-m0").unwrap().key;
    assert!(lab.w.cluster.is_in_maintenance(host));
    lab.w.ok(Action::HostMaintain { peer: "peer-m0".to_owned(), begins: false });
    lab.pass(1);
    assert_eq!((lab.starts("none"), lab.w.cluster.planned_drain(host)), (vec![60], None));
    lab.check();
}

#[test]
fn a_pool_gives_new_jobs_its_time_limit_and_memory() {
    let mut lab = Lab::new(&[size(8, 0)]);
    let default_time_s = Some(Some(600));
    let max_time_s = Some(Some(3_600));
    lab.rules(PoolRulesPatch {
        default_time_s,
        max_time_s,
        memory_per_core_mib: Some(Some(1_000)),
        ..PoolRulesPatch::default()
    });
    lab.submit("plain", Ask::of("anna", size(2, 0)));
    assert_eq!(lab.w.task_named("plain", "0").constraints.max_wall_clock, Span::from_secs(600));
    assert_eq!(
        lab.w.job_record("plain").spec.request.as_ref().unwrap().resources.memory_mib,
        2_000
    );
    let refusal = lab.w.act(Ask::of("anna", size(1, 0)).limit(61).action("long")).unwrap_err();
    assert!(refusal.detail.contains("pool `main` allows at most"), "{refusal}");
    let patch =
        Box::new(PoolRulesPatch { max_time_s: Some(Some(60)), ..PoolRulesPatch::default() });
    assert_eq!(
        code(lab.w.act(Action::PoolRulesSet { pool: pool_id("main"), patch })),
        RefusalCode::InvalidPropertyValue
    );
    lab.rules(PoolRulesPatch { default_time_s: Some(None), ..PoolRulesPatch::default() });
    lab.submit("longest", Ask::of("anna", size(1, 0)));
    assert_eq!(lab.w.task_named("longest", "0").constraints.max_wall_clock, Span::from_secs(3_600));
    lab.check();
}

#[test]
fn the_default_pool_is_the_chosen_one_or_the_oldest_that_a_user_made() {
    let mut w = World::new();
    let default = |w: &World| w.cluster.default_pool(ACCOUNT).unwrap().id.to_string();
    w.pool("machine", 0, 1);
    assert_eq!(default(&w), "machine");
    w.pool("first", 0, 1);
    w.pool("second", 0, 1);
    assert_eq!(default(&w), "first");
    for pool in ["second", "machine"] {
        let patch =
            Box::new(PoolRulesPatch { is_default: Some(true), ..PoolRulesPatch::default() });
        w.ok(Action::PoolRulesSet { pool: pool_id(pool), patch });
        assert_eq!(default(&w), pool);
    }
    assert!(!w.pool_record("second").spec.rules.is_default);
}

#[test]
fn slots_count_as_cores_only_for_jobs_made_at_version_11() {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V10, witnesses: Vec::new() });
    let mut lab = Lab::on(w, &[size(16, 0)]);
    assert!(lab.w.act(Ask::of("anna", size(1, 0)).exclusive().action("new")).is_err());
    lab.submit("old", Ask { slots: 4, ..Ask::of("anna", size(1, 0)).runs(10) });
    lab.w.ok(Action::VersionRaise { to: ClusterVersion::V11, witnesses: Vec::new() });
    lab.submit("new", Ask { slots: 4, ..Ask::of("anna", size(1, 0)).runs(20) });
    for free in [11, 12, 16] {
        lab.fail_over();
        let host = lab.w.cluster.host_by_peer("peer-m0").unwrap().key;
        assert_eq!(lab.w.cluster.machine_of(host).unwrap().1.cores, free);
        lab.pass(10);
    }
}
