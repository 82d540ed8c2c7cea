use super::*;
use crate::state::Action;
use crate::state::invariants::InvariantChecker;
use crate::state::testing::*;
use lote_types::model::{AllTasksAction, FaultRules};
use lote_types::spec::{DependencyTarget, GrantedStore, JobSpec, UserHold};

/// A pool with one node, on a host that syncs.
struct Rig {
    w: World,
    node: NodeKey,
    boot: u64,
}

fn native(id: &str) -> JobSpec {
    JobSpec {
        faults: FaultRules { tries_other_hosts: true, ..FaultRules::default() },
        on_all_tasks_complete: AllTasksAction::TerminateJob,
        ..job_spec(id, "p")
    }
}

fn on(job: &str, until: DependencyEvent) -> JobDependency {
    JobDependency::new(DependencyTarget::Id(job_id(job)), until)
}

fn after(dependencies: &[JobDependency]) -> StartConditions {
    StartConditions { after: dependencies.to_vec(), ..StartConditions::default() }
}

impl Rig {
    fn new() -> Rig {
        let mut rig = Rig::of_older_build();
        rig.join(None);
        rig
    }

    fn of_older_build() -> Rig {
        let mut w = World::new();
        w.pool("p", 1, 4);
        let node = w.nodes("p")[0];
        Rig { w, node, boot: 1 }
    }

    fn join(&mut self, unsynced_since: Option<Timestamp>) {
        let mut host = self.w.cluster.host_of_node(self.node).unwrap().clone();
        host.capacity = capacity(host.capacity.cores);
        host.capacity.announce_syncs(unsynced_since);
        self.w.ok(host_joined(&host.peer, &host.name, self.boot, host.capacity));

        let cursor = CursorKey::PowerCut(host.key);
        while self.w.cluster.has_cursor(cursor) {
            assert_eq!(self.w.reload().digest(), self.w.cluster.digest());
            self.w.ok(Action::Continue { cursor });
        }
        self.w.ready(self.node);

        InvariantChecker::now_and_then().check(&self.w.cluster).unwrap();
        assert_eq!(self.w.reload().digest(), self.w.cluster.digest());
    }

    fn reboot(&mut self, unsynced_since: Timestamp) {
        self.boot += 1;
        self.join(Some(unsynced_since));
    }

    /// Returns a mark that lies between the earlier and the later successes.
    fn sync(&mut self) -> Timestamp {
        self.w.pass_ms(1_000);
        self.w.now
    }

    fn submit(&mut self, spec: JobSpec, count: usize) -> Vec<TaskKey> {
        let id = spec.id.to_string();
        self.w.job_with(spec);
        self.w.tasks(&id, count)
    }

    fn follow(&mut self, id: &str, start: StartConditions, count: usize) -> Vec<TaskKey> {
        self.submit(JobSpec { start: start.for_spec(), ..native(id) }, count)
    }

    fn succeed(&mut self, tasks: &[TaskKey]) {
        for &task in tasks {
            let attempt = self.w.run(self.node, task);
            self.w.exit(self.node, attempt, 0);
        }
    }

    fn are_hit(&self, tasks: &[TaskKey]) -> Vec<bool> {
        tasks.iter().map(|task| self.w.record(*task).is_hit_by_power_cut()).collect()
    }
}

#[test]
fn the_successes_since_the_last_sync_fail_even_in_a_job_that_has_ended() {
    let mut rig = Rig::new();
    let tasks = rig.submit(native("j"), 2 * EXAMINED_MAX + 10);
    rig.succeed(&tasks[..10]);
    let mark = rig.sync();
    rig.succeed(&tasks[10..]);

    rig.reboot(mark);

    let job = rig.w.job_record("j");
    assert_eq!((job.state, job.counts.succeeded), (JobState::Completed, 10));
    assert!(!rig.are_hit(&tasks[10..]).contains(&false));
    let groups = rig.w.cluster.failure_groups(job.key).map(|(_, _, count)| count);
    assert_eq!(groups.collect::<Vec<_>>(), [job.counts.failed]);
}

#[test]
fn azures_jobs_and_stored_results_keep_their_successes() {
    let mut rig = Rig::new();
    let mark = rig.sync();
    let with_store = |id: &str, takes_all_results: bool| {
        let container = "results".to_owned();
        let store =
            GrantedStore { container, address: String::new(), owner: None, takes_all_results };
        JobSpec { store: Some(Box::new(store)), ..native(id) }
    };
    let specs = [job_spec("azure", "p"), with_store("stored", true), with_store("here", false)];
    let tasks = specs.map(|spec| rig.submit(spec, 1)[0]);
    rig.succeed(&tasks);

    rig.reboot(mark);

    assert_eq!(rig.are_hit(&tasks), [false, false, true]);
}

#[test]
fn a_mark_counts_only_at_a_boot_after_which_the_worker_has_synced() {
    let mut rig = Rig::of_older_build();
    let mark = rig.sync();
    let tasks = rig.submit(native("j"), 2);
    rig.succeed(&tasks[..1]);
    rig.reboot(mark);

    rig.succeed(&tasks[1..]);
    rig.join(Some(mark));

    assert_eq!(rig.are_hit(&tasks), [false, false]);
}

#[test]
fn jobs_that_needed_a_lost_success_are_skipped() {
    use DependencyEvent::{Ended, Succeeded};

    let mut rig = Rig::new();
    let safe = rig.submit(native("safe"), 1);
    let lost = rig.submit(native("lost"), 1);
    rig.submit(native("slow"), 1);

    let either = after(&[on("lost", Succeeded), on("safe", Succeeded)]);
    let cases = [
        ("queued", after(&[on("lost", Succeeded)]), true),
        ("held", StartConditions { hold: UserHold::of_job(true), ..either.clone() }, true),
        ("waits", after(&[on("lost", Succeeded), on("slow", Ended)]), true),
        ("either", StartConditions { after_any: true, ..either }, false),
        ("any-end", after(&[on("lost", Ended)]), false),
        ("other", after(&[on("safe", Succeeded)]), false),
    ];
    for (id, start, _) in &cases {
        rig.follow(id, start.clone(), 1);
    }
    let interrupted = rig.follow("interrupted", after(&[on("lost", Succeeded)]), 1);

    rig.succeed(&safe);
    let mark = rig.sync();
    rig.succeed(&lost);
    rig.w.run(rig.node, interrupted[0]);
    rig.reboot(mark);

    for (id, _, is_skipped) in cases {
        assert_eq!(rig.w.job_record(id).is_skipped(), is_skipped, "{id}");
    }
    assert!(rig.w.job_record("interrupted").is_skipped());
    assert_eq!(rig.w.cluster.skipped_followers(rig.w.job_record("lost").key).len(), 4);
}

#[test]
fn a_task_does_not_start_again_on_the_lost_files_of_its_counterpart() {
    let mut rig = Rig::new();
    let first = rig.submit(native("first"), 3);
    let second = rig.follow("second", after(&[on("first", DependencyEvent::Each)]), 3);
    rig.succeed(&first[..1]);
    let mark = rig.sync();
    rig.succeed(&first[1..]);
    for &task in &second[..2] {
        rig.w.run(rig.node, task);
    }

    rig.reboot(mark);

    let skipped = TaskPlace::Completed { result: TaskResult::Failure };
    let places: Vec<_> = second.iter().map(|task| rig.w.record(*task).place).collect();
    assert_eq!(places, [TaskPlace::Ready, skipped, skipped]);
}
