//! Tests of tasks whose ranks are divided among machines.

use super::lab::*;
use crate::state::Action;

fn lab(cores: &[u32]) -> Lab {
    Lab::new(&cores.iter().map(|cores| size(*cores, 0)).collect::<Vec<_>>()).upgraded(cores.len())
}

fn mpi(ranks: u32) -> Ask {
    Ask::of("anna", size(ranks, 0)).runs(10).divisible()
}

/// The job's cores on each machine.
fn parts(lab: &Lab, job: &str) -> Vec<u32> {
    let job = lab.w.job_record(job).key;
    let cores = |host| {
        lab.w
            .cluster
            .claims_on_machine(host)
            .filter(|(task, _)| task.job == job)
            .map(|(_, claim)| claim.cores)
            .sum()
    };
    lab.w.cluster.hosts().map(|host| cores(host.key)).collect()
}

#[test]
fn ranks_take_one_machine_if_they_can_and_else_the_free_cores() {
    for (machines, ranks, expected) in
        [([5, 5, 5], 8, [5, 3, 0]), ([2, 8, 8], 18, [2, 8, 8]), ([4, 4, 8], 8, [0, 0, 8])]
    {
        let mut lab = lab(&machines);
        lab.submit("mpi", mpi(ranks));
        lab.fail_over();
        assert_eq!(parts(&lab, "mpi"), expected);

        lab.pass(10);
        assert_eq!((parts(&lab, "mpi"), lab.w.job_record("mpi").counts.succeeded), (vec![0; 3], 1));
        lab.w.delete("mpi").unwrap();
        lab.w.obey();
        lab.check();
    }
}

#[test]
fn each_start_divides_again() {
    let mut lab = lab(&[8, 8]);
    lab.submit("others", Ask::of("ben", size(5, 0)).tasks(2).runs(5));
    lab.submit("mpi", mpi(5).preemptible());
    assert_eq!(parts(&lab, "mpi"), [3, 2]);

    lab.submit("urgent", Ask::of("carl", size(3, 0)).runs(4));
    lab.pass(6);
    assert_eq!((lab.starts("mpi"), parts(&lab, "mpi")), (vec![0, 5], vec![5, 0]));
    lab.check();
}

#[test]
fn a_waiting_job_reserves_its_parts() {
    let mut lab = lab(&[4, 2]);
    lab.submit("running", Ask::of("ben", size(3, 0)).limit(20).runs(20));
    lab.submit("mpi", mpi(6));
    assert_eq!(lab.reserved(), ["mpi on m0, m1"]);
    assert!(lab.why("mpi").starts_with(
        "needs room for 6 ranks, but the machines have room for only 3 at the moment. m0, m1 are"
    ));

    lab.submit("long", Ask::of("ben", size(1, 0)).limit(30).runs(30));
    lab.submit("short", Ask::of("ben", size(3, 0)).limit(5).divisible());
    lab.pass(31);
    assert_eq!(["short", "mpi", "long"].map(|id| lab.starts(id)), [[0], [20], [30]]);
}

#[test]
fn parts_preempt_no_more_than_they_need() {
    let mut lab = lab(&[4, 4]);
    lab.submit("filler", Ask::of("ben", size(1, 0)).tasks(5).runs(99).preemptible());
    lab.submit("mpi", mpi(5));
    lab.pass(2);
    assert_eq!((lab.starts("mpi"), lab.preempted.len()), (vec![1], 2));
}

#[test]
fn all_parts_count_against_the_owner_s_limit() {
    let mut lab = lab(&[4, 4, 4]);
    lab.w.ok(Action::LimitEach { name: "cores".to_owned(), each: Some(9) });
    lab.submit("mpi", mpi(5).tasks(2));
    lab.pass(10);
    assert_eq!(lab.starts("mpi"), [0, 10]);
}
