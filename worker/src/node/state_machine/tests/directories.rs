//! Tests when task directories are removed and when they are packed.

use super::*;

impl Bench {
    fn runs(&mut self, at: u64, task: u64) {
        self.ms = 1_000 + at;
        let jobs = vec![SharedJobData { job_id: "j".into(), environment: vec![] }];
        let tasks = vec![TaskLaunch { retention_ms: None, ..launch(task, 1) }];
        self.machine.on_chunk(self.now(), TaskChunk { node: NODE, jobs, tasks });
    }

    fn has_run(&mut self, at: u64, task: u64) {
        self.runs(at, task);
        self.machine.on_attempt_ended(self.now(), attempt(task), exited(0), 0);
    }

    /// Advances to `until` and returns the times at which the node asks whether jobs have ended.
    fn questions(&mut self, until: u64) -> Vec<u64> {
        let mut times = Vec::new();
        while let Some(at) = self.next_tick().filter(|at| *at <= until) {
            self.ms = 1_000 + at;
            let effects = self.machine.on_time(self.now());
            let asks = |effect: &NodeEffect| {
                matches!(effect, NodeEffect::Tell(HostMessage::HaveJobsEnded { .. }))
            };
            times.extend(effects.iter().any(asks).then_some(at));
        }
        times
    }

    fn packs(&mut self) -> bool {
        let effects = self.machine.on_jobs_ended(self.now(), vec!["j".into()], vec![]);
        effects.contains(&NodeEffect::Pack { jobs: vec!["j".into()], of_slurm: vec![] })
    }
}

#[test]
fn a_quiet_node_asks_ever_more_rarely_until_the_job_has_ended() {
    let mut bench = Bench::ready(1);
    bench.has_run(0, 1);
    assert!(bench.questions(20_000).is_empty());
    bench.has_run(20_000, 2);
    assert_eq!(bench.questions(200_000), [50_000, 80_000, 140_000]);
    assert!(bench.packs());
    assert!(bench.questions(100 * 3_600_000).is_empty() && !bench.packs());
}

#[test]
fn an_answer_does_not_count_for_a_new_job_of_the_same_name() {
    let mut bench = Bench::ready(1);
    bench.has_run(0, 1);
    assert_eq!(bench.questions(30_000), [30_000]);
    bench.runs(30_001, 2);
    assert!(!bench.packs(), "its task runs");
    bench.machine.on_attempt_ended(bench.now(), attempt(2), exited(0), 0);
    assert!(!bench.packs(), "its task has ended since the question");
}

#[test]
fn spec_e_e13_directories_go_after_their_retention_or_with_their_task() {
    let mut bench = Bench::ready(2);
    bench.chunk(0, (1..=2).map(|n| launch(n, 1)).collect(), &["start 1", "start 2"]);
    bench.ends(140, 1, exited(0), &["remember 1", "report 1=0 2+"]);
    let clean = |task| {
        let directory =
            TaskDirectory { job_id: "j".into(), task_id: format!("t{task}"), task: TaskKey(task) };
        move |m: &mut NodeMachine, now| m.on_clean(now, vec![directory])
    };
    // The directory of a running task is removed only after the task ends.
    bench.check(150, clean(2), &[]);
    bench.ends(200, 2, exited(0), &["remove t2", "report 2=0"]);
    bench.tick(30_140, &["has j ended"]);
    assert_eq!(bench.next_tick(), Some(60_140));
    bench.tick(60_139, &[]);
    bench.ms = 1_000 + 60_139;
    assert!(bench.next_tick() >= Some(60_140));
    bench.tick(70_200, &["remove t1", "has j ended", "remember 1"]);
    // A deleted task's directory is removed only if the task key matches, not just the name.
    bench.chunk(80_000, vec![launch(3, 1)], &["start 3"]);
    bench.ends(80_500, 3, exited(0), &["remember 1", "report 3=0"]);
    let mut other = TaskDirectory { job_id: "j".into(), task_id: "t3".into(), task: TaskKey(99) };
    let directory = other.clone();
    bench.check(80_600, move |m, now| m.on_clean(now, vec![directory]), &[]);
    other.task = TaskKey(3);
    bench.check(80_700, move |m, now| m.on_clean(now, vec![other]), &["remove t3", "remember 1"]);
}

#[test]
fn directories_of_tasks_that_no_one_knows_any_more_go() {
    let mut bench = Bench::ready(2);
    bench.chunk(10, vec![launch(1, 1), launch(2, 1)], &["start 1", "start 2"]);
    bench.ends(500, 1, exited(0), &["remember 1", "report 1=0 2+"]);
    // The leader that granted the node already knows its directories, so the node does not report
    // them.
    bench.tick(3_000, &[]);
    let keep = BTreeSet::from([attempt(2)]);
    bench.check(
        3_100,
        |m, now| m.on_session(now, &keep, true),
        &["Ready", "report 1=0 2+", "ask 2"],
    );
    assert_eq!(bench.next_tick(), Some(4_100));
    bench.tick(4_099, &[]);
    bench.tick(4_100, &["kept 1"]);
    // The node ignores `Forget` for a directory that is in use and for a task that it does not
    // know.
    bench.check(4_200, |m, now| m.on_forget(now, vec![TaskKey(2), TaskKey(9)]), &[]);
    bench.check(4_300, |m, now| m.on_forget(now, vec![TaskKey(1)]), &["remove t1", "remember 1"]);
    bench.ends(5_000, 2, exited(0), &["remember 1", "report 2=0"]);
    bench.machine.retention.keep(place(3), RetainedDirectory { task: TaskKey(3), expires: None });
    bench.tick(3_604_100, &["remove t2", "has j ended", "remember 1", "kept 1"]);
    assert!(bench.packs());

    // More directories than fit into one message.
    (10..1_510).for_each(|n| {
        bench
            .machine
            .retention
            .keep(place(n), RetainedDirectory { task: TaskKey(n), expires: None })
    });
    bench.tick(7_204_100, &["kept 1000"]);
    bench.tick(7_205_100, &["kept 501"]);
    // The node reports all directories again to a new leader.
    let told = ["Ready", "report 1=0 2=0", "ask 2"];
    bench.check(7_206_000, |m, now| m.on_session(now, &BTreeSet::new(), true), &told);
    bench.tick(7_207_000, &["kept 1000"]);
}

#[test]
fn old_output_goes_oldest_first_and_that_of_kept_jobs_last() {
    const DAY_MS: u64 = 86_400_000;
    let [lasting_ms, kept_ms] = lote_types::model::TaskConstraints::WHILE_THERE_IS_ROOM
        .map(|retention| retention.as_limit_ms().unwrap());
    let remaining_ms = [
        Some(kept_ms - 30 * DAY_MS),
        Some(lasting_ms - 8 * DAY_MS),
        Some(lasting_ms - 9 * DAY_MS),
        Some(lasting_ms - 6 * DAY_MS),
        Some(kept_ms - DAY_MS),
        Some(DAY_MS),
        None,
    ];

    let mut retention = DirectoryRetention::default();
    let now = Timestamp(EPOCH + 100 * DAY_MS);
    for (n, ms) in (1..).zip(remaining_ms) {
        let expires = ms.map(|ms| now.plus_ms(ms));
        retention.keep(place(n), RetainedDirectory { task: TaskKey(n), expires });
    }

    for n in [3, 2, 1] {
        assert_eq!(retention.oldest_spare(now).unwrap().1, &place(n));
        retention.forget(&place(n));
    }
    assert_eq!(retention.oldest_spare(now), None);
}

#[test]
fn a_node_that_is_short_of_space_asks_at_once_about_jobs_that_keep_files() {
    for keeps_files in [true, false] {
        let mut bench = Bench::ready(1);
        bench.has_run(0, 1);
        let queries = bench.machine.on_space_short(bench.now(), |_| keeps_files);
        assert_eq!(queries.len(), usize::from(keeps_files));
        assert!(bench.machine.on_space_short(bench.now(), |_| true).is_empty());
        assert_eq!(bench.packs(), keeps_files);
    }
}
