//! Tests of the node state machine. `Bench` stands in for the node's actor: it feeds inputs and
//! checks the effects as short strings.

mod directories;
mod disk_fault;
mod owner_slots;
mod prepared_tasks;
mod storing;

use super::*;
use crate::node::retention::RetainedDirectory;
use lote_types::model::{
    AccountId, Attempt, EnvironmentSetting, FailureInfo, NodeKey, TaskId, TaskKey, TaskResult,
    Timestamp, UserIdentity,
};
use lote_types::protocol::host::{
    AttemptEnd, AttemptRole, SharedJobData, TaskChunk, TaskDirectory, TaskLaunch,
};
use lote_types::spec::{StartTask, TaskSpec};

const NODE: NodeKey = NodeKey(7);
/// Cluster time minus boot clock.
const EPOCH: u64 = 1_000_000;

fn grant(slots: u16, start_task: Option<StartTask>) -> NodeGrant {
    NodeGrant {
        node: NODE,
        node_id: "tvm-7".into(),
        pool_id: "p".into(),
        account: AccountId(1),
        account_name: "local".into(),
        account_url: "http://b".into(),
        dedicated: true,
        slots,
        cores: 2,
        start_task,
    }
}

fn start_task(max_retry_count: i32, wait_for_success: bool) -> Option<StartTask> {
    Some(StartTask {
        command_line: "prepare".into(),
        container: None,
        resource_files: vec![],
        environment: Vec::<EnvironmentSetting>::new(),
        user_identity: UserIdentity::default(),
        has_shared_on_path: false,
        max_retry_count,
        wait_for_success,
        azure_route: None,
        system: None,
        system_obstacle: None,
    })
}

fn attempt(task: u64) -> AttemptRef {
    AttemptRef { task: TaskKey(task), attempt: Attempt(1) }
}

fn launch(task: u64, slots: u16) -> TaskLaunch {
    TaskLaunch {
        attempt: attempt(task),
        job: 0,
        slots,
        wall_clock_ms: None,
        retention_ms: Some(60_000),
        last_try: true,
        part: AttemptRole::Whole,
        grant: Default::default(),
        spec: TaskSpec::new(TaskId::new(&format!("t{task}")).unwrap(), "true".into()),
    }
}

fn exited(exit_code: i32) -> AttemptOutcome {
    AttemptOutcome::Exited { exit_code, upload: None }
}

fn place(task: u64) -> DirectoryName {
    DirectoryName { job_id: "j".into(), task_id: format!("t{task}").into() }
}

/// Formats effects as short strings.
fn words(effects: &[NodeEffect]) -> Vec<String> {
    effects
        .iter()
        .map(|effect| match effect {
            NodeEffect::Prepare(tasks) => format!("prepare {}", tasks.len()),
            NodeEffect::Start(work) => format!("start {}", work.launch.attempt.task),
            NodeEffect::Kill { attempt, reason } => format!("kill {} {reason:?}", attempt.task),
            NodeEffect::HostStopping { attempt } => format!("stop {}", attempt.task),
            NodeEffect::RunStartTask { run } => format!("run start task {run}"),
            NodeEffect::Tell(HostMessage::Ask { slots, .. }) => format!("ask {slots}"),
            NodeEffect::Tell(HostMessage::Node { phase, .. }) => format!("{phase:?}"),
            NodeEffect::Tell(HostMessage::Recalled { attempts, .. }) => {
                format!("recalled {:?}", attempts.iter().map(|a| a.task.0).collect::<Vec<_>>())
            }
            NodeEffect::Tell(HostMessage::Storing { attempt, .. }) => {
                format!("storing {}", attempt.task)
            }
            NodeEffect::Tell(HostMessage::NodeGone { .. }) => "node gone".into(),
            NodeEffect::Tell(HostMessage::Rebooted { asked, .. }) => format!("rebooted {asked:?}"),
            NodeEffect::Regrant(grant) => format!("{} slots", grant.slots),
            NodeEffect::Tell(HostMessage::Kept { tasks, .. }) => format!("kept {}", tasks.len()),
            NodeEffect::Tell(HostMessage::HaveJobsEnded { jobs, .. }) => {
                format!("has {} ended", jobs.join(" "))
            }
            NodeEffect::Tell(HostMessage::Facts { attempts, .. })
                if attempts[0].1.container.is_some() =>
            {
                format!(
                    "in {}",
                    attempts
                        .iter()
                        .filter_map(|(_, facts)| facts.container.as_deref())
                        .collect::<Vec<_>>()
                        .join(" ")
                )
            }
            NodeEffect::Tell(HostMessage::Report { attempts, .. }) => {
                let report = |r: &AttemptReport| match (&r.started, &r.end) {
                    (Some(_), None) => format!("{}+", r.attempt.task),
                    (
                        _,
                        Some(AttemptEnd {
                            outcome: AttemptOutcome::Exited { exit_code, .. }, ..
                        }),
                    ) => {
                        format!("{}={exit_code}", r.attempt.task)
                    }
                    (_, Some(AttemptEnd { outcome: AttemptOutcome::Lost { .. }, .. })) => {
                        format!("{} lost", r.attempt.task)
                    }
                    (_, Some(AttemptEnd { outcome: AttemptOutcome::Killed { .. }, .. })) => {
                        format!("{} killed", r.attempt.task)
                    }
                    other => format!("{other:?}"),
                };
                format!("report {}", attempts.iter().map(report).collect::<Vec<_>>().join(" "))
            }
            NodeEffect::RemoveDirectories(places) => {
                format!(
                    "remove {}",
                    places.iter().map(|p| p.task_id.to_string()).collect::<Vec<_>>().join(" ")
                )
            }
            NodeEffect::Remember(notes) => format!("remember {}", notes.len()),
            NodeEffect::Forget(attempts) => format!("forget {}", attempts.len()),
            other => format!("{other:?}"),
        })
        .collect()
}

struct Bench {
    machine: NodeMachine,
    ms: u64,
}

impl Bench {
    fn now(&self) -> HostTime {
        HostTime::new(self.ms, Timestamp(EPOCH + self.ms))
    }

    /// A node that is ready at 1 000 ms.
    fn ready(slots: u16) -> Bench {
        let mut bench = Bench::granted(grant(slots, None));
        let now = bench.now();
        let effects = bench.machine.on_directories(now, Ok(()));
        assert_eq!(words(&effects), ["Ready".to_owned(), format!("ask {slots}")]);
        bench
    }

    fn granted(grant: NodeGrant) -> Bench {
        let now = HostTime::new(1_000, Timestamp(EPOCH + 1_000));
        let (machine, effects) = NodeMachine::grant(grant, now);
        assert_eq!(words(&effects), ["Starting", "MakeDirectories"]);
        Bench { machine, ms: 1_000 }
    }

    fn check(
        &mut self,
        at: u64,
        step: impl FnOnce(&mut NodeMachine, HostTime) -> Vec<NodeEffect>,
        expected: &[&str],
    ) {
        self.ms = 1_000 + at;
        let now = self.now();
        let effects = step(&mut self.machine, now);
        assert_eq!(words(&effects), expected, "at {at} ms");
    }

    fn chunk(&mut self, at: u64, tasks: Vec<TaskLaunch>, expected: &[&str]) {
        let job = SharedJobData { job_id: "j".into(), environment: vec![] };
        let chunk = TaskChunk { node: NODE, jobs: vec![job], tasks };
        self.check(at, |m, now| m.on_chunk(now, chunk), expected);
    }

    fn ends(&mut self, at: u64, task: u64, outcome: AttemptOutcome, expected: &[&str]) {
        self.check(at, |m, now| m.on_attempt_ended(now, attempt(task), outcome, 0), expected);
    }

    fn tick(&mut self, at: u64, expected: &[&str]) {
        self.check(at, NodeMachine::on_time, expected);
    }

    fn next_tick(&self) -> Option<u64> {
        self.machine.next_time_ms(self.now()).map(|ms| ms - 1_000)
    }
}

#[test]
fn tasks_start_when_their_slots_are_free_in_order() {
    let mut bench = Bench::ready(3);
    bench.chunk(10, vec![launch(1, 2), launch(2, 2), launch(3, 1)], &["start 1"]);
    // Task 3 would fit beside task 1, but task 2 came first.
    bench.ends(500, 1, exited(0), &["start 2", "start 3", "remember 1", "report 1=0"]);
    bench.chunk(501, vec![launch(4, 3), launch(5, 1)], &[]);
    bench.ends(700, 3, exited(0), &["remember 1", "report 3=0 2+"]);
    bench.ends(900, 2, exited(1), &["start 4", "remember 1", "report 2=1"]);
    bench.ends(1_200, 4, exited(0), &["start 5", "remember 1", "report 4=0"]);
    assert_eq!(bench.machine.inventory(), [1, 2, 3, 4, 5].map(attempt));
    bench.check(1_300, |m, now| m.on_acknowledged(now, &[attempt(1), attempt(9)]), &["forget 1"]);
    assert_eq!(bench.machine.inventory(), [2, 3, 4, 5].map(attempt));
}

#[test]
fn a_start_is_reported_with_others_and_alone_only_if_the_task_lives() {
    let mut bench = Bench::ready(2);
    bench.chunk(10, vec![launch(1, 1), launch(2, 1)], &["start 1", "start 2"]);
    assert_eq!(bench.next_tick(), Some(260));
    // A task under 50 ms counts as short, so the node asks for a little more than its slots.
    bench.ends(40, 1, exited(0), &["remember 1", "report 1=0", "ask 5"]);
    bench.tick(259, &[]);
    bench.tick(260, &["report 2+"]);
    bench.tick(261, &[]);
    bench.ends(400, 2, exited(0), &["remember 1", "report 2=0", "ask 3"]);
    let reports = bench.machine.unacknowledged.values().collect::<Vec<_>>();
    assert_eq!(reports[0].started, Some(Timestamp(EPOCH + 1_010)));
    assert_eq!(reports[1].end.as_ref().map(|end| end.at), Some(Timestamp(EPOCH + 1_400)));
}

#[test]
fn reports_are_gathered() {
    let mut bench = Bench::ready(4);
    bench.chunk(
        10,
        (1..=4).map(|n| launch(n, 1)).collect(),
        &["start 1", "start 2", "start 3", "start 4"],
    );
    bench.ends(20, 1, exited(0), &["remember 1", "report 1=0", "ask 24"]);
    bench.ends(20, 2, exited(0), &[]);
    bench.ends(21, 3, exited(0), &[]);
    assert_eq!(bench.next_tick(), Some(22));
    bench.tick(22, &["remember 2", "report 2=0 3=0"]);
    bench.ends(30, 4, exited(0), &["remember 1", "report 4=0"]);

    let mut bench = Bench::ready(300);
    bench.chunk(
        0,
        (1..=300).map(|n| launch(n, 1)).collect(),
        &(1..=300)
            .map(|n| format!("start {n}"))
            .collect::<Vec<_>>()
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>(),
    );
    let mut messages = 0;
    for task in 1..=300 {
        let now = bench.now();
        let effects = bench.machine.on_attempt_ended(now, attempt(task), exited(0), 0);
        messages += effects
            .iter()
            .filter(|e| matches!(e, NodeEffect::Tell(HostMessage::Report { .. })))
            .count();
    }
    assert_eq!(messages, 2, "the first at once, then 256 in one");
}

#[test]
fn the_ask_follows_the_length_of_tasks() {
    let mut bench = Bench::ready(2);
    bench.chunk(0, vec![launch(1, 1), launch(2, 1)], &["start 1", "start 2"]);
    bench.ends(1, 1, exited(0), &["remember 1", "report 1=0", "ask 102"]);
    bench.chunk(2, (3..=10).map(|n| launch(n, 1)).collect(), &["start 3"]);
    // Both slots stay busy and no task ends: tasks now count as long, and the node stops
    // prefetching.
    bench.tick(51, &["ask 4"]);
    assert!(bench.next_tick() <= Some(171));
    bench.tick(171, &["ask 2"]);
}

/// Found by the simulator (slow-log, seed 379): a lease had expired, the keeper refused the queued
/// attempts, and the node asked for 202 slots' worth of 1.5 s tasks while other nodes were idle.
#[test]
fn attempts_that_were_refused_or_killed_do_not_make_tasks_look_short() {
    let mut bench = Bench::ready(2);
    let lost = AttemptOutcome::Lost { reason: "the lease has run out".into() };
    bench.chunk(0, vec![launch(1, 1), launch(2, 1)], &["start 1", "start 2"]);
    bench.ends(1, 1, lost, &["remember 1", "report 1 lost"]);
    bench.ends(
        4,
        2,
        AttemptOutcome::Killed { exit_code: Some(137) },
        &["remember 1", "report 2 killed"],
    );
}

#[test]
fn recall_takes_only_what_has_not_started() {
    let mut bench = Bench::ready(1);
    bench.chunk(0, (1..=3).map(|n| launch(n, 1)).collect(), &["start 1"]);
    let recall = |tasks: &[u64]| tasks.iter().map(|t| attempt(*t)).collect::<Vec<_>>();
    bench.check(1, |m, now| m.on_recall(now, recall(&[1, 3, 9])), &["recalled [3]"]);
    bench.check(1, |m, now| m.on_recall(now, recall(&[3])), &["recalled []"]);
    bench.ends(100, 1, exited(0), &["start 2", "remember 1", "report 1=0"]);
}

#[test]
fn kills_reach_running_queued_and_unknown_attempts() {
    let mut bench = Bench::ready(1);
    bench.chunk(0, (1..=3).map(|n| launch(n, 1)).collect(), &["start 1"]);
    let kill = |task, reason| move |m: &mut NodeMachine, now| m.on_kill(now, attempt(task), reason);
    bench.check(10, kill(2, KillReason::Ended), &["report 2 killed"]);
    bench.check(20, kill(3, KillReason::Fenced), &[]);
    bench.check(30, kill(1, KillReason::Ended), &["kill 1 Ended"]);
    bench.check(40, kill(9, KillReason::Requeued), &["report 9 killed"]);
    // A kill after 50 ms is no sign that tasks are short: the node asks for no more slots.
    bench.ends(
        50,
        1,
        AttemptOutcome::Killed { exit_code: Some(143) },
        &["remember 1", "report 1 killed"],
    );
    // A repeated kill has no effect: the report is already on its way.
    bench.check(60, kill(1, KillReason::Ended), &[]);
    assert_eq!(bench.machine.inventory(), [1, 2, 9].map(attempt));

    bench.chunk(70, vec![launch(4, 1)], &["start 4"]);
    bench.check(80, kill(4, KillReason::Fenced), &["kill 4 Fenced"]);
    bench.ends(90, 4, AttemptOutcome::Killed { exit_code: None }, &["forget 1", "remember 1"]);
    assert_eq!(
        bench.machine.inventory(),
        [1, 2, 9].map(attempt),
        "a fenced attempt leaves no word"
    );
}

#[test]
fn a_chunk_that_comes_again_changes_nothing() {
    let mut bench = Bench::ready(1);
    bench.chunk(0, vec![launch(1, 1), launch(2, 1)], &["start 1"]);
    bench.chunk(5, vec![launch(1, 1), launch(2, 1)], &[]);
    bench.ends(300, 1, exited(0), &["start 2", "remember 1", "report 1=0"]);
    bench.chunk(305, vec![launch(1, 1)], &[]);
    bench.chunk(310, vec![launch(3, 2)], &["report 3 lost"]);
    let mut broken = launch(4, 1);
    broken.job = 5;
    bench.chunk(320, vec![broken], &["report 4 lost"]);
}

#[test]
fn two_attempts_of_one_task_never_share_the_directory() {
    let mut bench = Bench::ready(4);
    bench.chunk(0, vec![launch(1, 1)], &["start 1"]);
    bench.check(10, |m, now| m.on_kill(now, attempt(1), KillReason::Fenced), &["kill 1 Fenced"]);
    let mut second = launch(1, 1);
    second.attempt.attempt = Attempt(2);
    bench.chunk(20, vec![second], &[]);
    bench.ends(
        900,
        1,
        AttemptOutcome::Killed { exit_code: None },
        &["forget 1", "start 1", "remember 1"],
    );
}

#[test]
fn the_start_task_gates_the_node_if_it_is_to() {
    let mut bench = Bench::granted(grant(1, start_task(1, true)));
    bench.check(
        0,
        |m, now| m.on_directories(now, Ok(())),
        &["run start task 1", "WaitingForStartTask"],
    );
    bench.chunk(1, vec![launch(1, 1)], &[]);
    let ended = |outcome| move |m: &mut NodeMachine, now| m.on_start_task_ended(now, outcome);
    bench.check(10, ended(exited(3)), &["WaitingForStartTask"]);
    assert_eq!(bench.next_tick(), Some(1_010));
    bench.tick(1_009, &[]);
    bench.tick(1_010, &["run start task 2", "WaitingForStartTask"]);
    bench.check(1_100, ended(exited(0)), &["Ready", "start 1", "remember 1", "ask 1"]);
    let info = bench.machine.start.as_ref().unwrap().info.clone();
    assert_eq!(
        (info.retry_count, info.exit_code, info.result),
        (1, Some(0), Some(TaskResult::Success))
    );
    assert_eq!(info.start_time, Timestamp(EPOCH + 2_010), "of the last run");
    assert_eq!(info.last_retry_time, Some(Timestamp(EPOCH + 1_010)));
}

#[test]
fn a_failed_start_task_bars_the_node() {
    let failure = || FailureInfo::user("BlobNotFound", "x");
    for (outcome, retries) in [(exited(3), 0), (AttemptOutcome::NotStarted(failure().into()), 5)] {
        let mut bench = Bench::granted(grant(1, start_task(retries, true)));
        bench.check(
            0,
            |m, now| m.on_directories(now, Ok(())),
            &["run start task 1", "WaitingForStartTask"],
        );
        bench.check(
            10,
            |m, now| m.on_start_task_ended(now, outcome),
            &["StartTaskFailed", "remember 1"],
        );
        assert_eq!(bench.next_tick(), None);
        bench.chunk(20, vec![launch(1, 1)], &[]);
        let info = bench.machine.start.as_ref().unwrap().info.clone();
        assert!(info.failure.is_some() && info.retry_count == 0);
    }
    // A failure of the host does not count against the start task.
    let mut bench = Bench::granted(grant(1, start_task(0, true)));
    bench.check(
        0,
        |m, now| m.on_directories(now, Ok(())),
        &["run start task 1", "WaitingForStartTask"],
    );
    bench.check(10, |m, now| m.on_start_task_ended(now, lost("x")), &["WaitingForStartTask"]);
    bench.tick(1_010, &["run start task 2", "WaitingForStartTask"]);
}

#[test]
fn without_waiting_the_start_task_runs_beside_the_tasks() {
    let mut bench = Bench::granted(grant(1, start_task(-1, false)));
    bench.check(0, |m, now| m.on_directories(now, Ok(())), &["run start task 1", "Ready", "ask 1"]);
    bench.chunk(1, vec![launch(1, 1)], &["start 1"]);
    for run in 2..6 {
        bench.check(0, |m, now| m.on_start_task_ended(now, exited(1)), &["Ready"]);
        let at = bench.machine.start_retry_ms.unwrap() - 1_000;
        bench.ms = 1_000 + at;
        let now = bench.now();
        assert!(words(&bench.machine.on_time(now)).contains(&format!("run start task {run}")));
    }
}

#[test]
fn a_node_without_directories_is_unusable() {
    let mut bench = Bench::granted(grant(1, start_task(0, true)));
    let error =
        NodeError { code: "NodeDirectoriesFailed".into(), message: "m".into(), details: vec![] };
    bench.check(0, |m, now| m.on_directories(now, Err(error)), &["Unusable"]);
    bench.chunk(1, vec![launch(1, 1)], &["report 1 lost"]);

    let mut bench = Bench::ready(1);
    bench.chunk(0, vec![launch(1, 1)], &["start 1"]);
    let ended = |m: &mut NodeMachine, now| m.on_attempt_ended(now, attempt(1), exited(137), 3);
    bench.check(500, ended, &["Unusable", "remember 1", "report 1=137", "ask 0"]);
}

#[test]
fn a_revoked_node_ends_everything_then_wipes() {
    let mut bench = Bench::granted(grant(2, start_task(0, false)));
    bench.check(0, |m, now| m.on_directories(now, Ok(())), &["run start task 1", "Ready", "ask 2"]);
    bench.chunk(1, (1..=3).map(|n| launch(n, 1)).collect(), &["start 1", "start 2"]);
    bench.check(
        10,
        NodeMachine::on_revoke,
        &["kill 1 Requeued", "kill 2 Requeued", "EndStartTask { grace_ms: None }", "ask 0"],
    );
    bench.check(10, NodeMachine::on_revoke, &[]);
    bench.chunk(11, vec![launch(4, 1)], &[]);
    let killed = || AttemptOutcome::Killed { exit_code: None };
    bench.ends(20, 1, killed(), &["remember 1", "report 1 killed"]);
    bench.ends(20, 2, killed(), &["remember 1", "report 2 killed"]);
    bench.check(30, |m, now| m.on_start_task_ended(now, killed()), &["Wipe"]);
    bench.check(40, |m, _| m.on_wiped(), &["node gone", "Gone"]);

    let mut idle = Bench::ready(1);
    idle.check(1, NodeMachine::on_revoke, &["ask 0", "Wipe"]);
}

#[test]
fn a_node_whose_system_dies_restarts_once_and_confirms_no_reboot() {
    let lose = |m: &mut NodeMachine, now| m.on_system_lost(now, grant(1, start_task(0, true)));
    let mut bench = Bench::granted(grant(1, start_task(0, true)));
    let directories = |m: &mut NodeMachine, now| m.on_directories(now, Ok(()));
    bench.check(0, directories, &["run start task 1", "WaitingForStartTask"]);
    let started = |m: &mut NodeMachine, now| m.on_start_task_ended(now, exited(0));
    bench.check(10, started, &["Ready", "remember 1", "ask 1"]);
    bench.chunk(20, vec![launch(1, 1)], &["start 1"]);

    let ends = ["Starting", "kill 1 Requeued", "EndStartTask { grace_ms: Some(2000) }", "ask 0"];
    bench.check(30, lose, &ends);
    bench.check(31, lose, &[]);
    bench.ends(40, 1, AttemptOutcome::Killed { exit_code: None }, &["remember 1", "report 1 lost"]);

    bench.tick(2_530, &["1 slots", "remember 1", "Starting", "MakeDirectories"]);
    bench.check(2_531, lose, &[]);
    bench.check(2_540, directories, &["run start task 2", "WaitingForStartTask"]);
}

#[test]
fn a_node_that_starts_anew_ends_everything_and_runs_the_new_start_task() {
    let mut bench = Bench::granted(grant(1, start_task(0, true)));
    let directories = |m: &mut NodeMachine, now| m.on_directories(now, Ok(()));
    bench.check(0, directories, &["run start task 1", "WaitingForStartTask"]);
    bench.check(
        10,
        |m, now| m.on_start_task_ended(now, exited(0)),
        &["Ready", "remember 1", "ask 1"],
    );
    bench.chunk(20, vec![launch(1, 1), launch(2, 1)], &["start 1"]);
    let reboot = |asked| {
        move |m: &mut NodeMachine, now| {
            m.on_reboot(now, grant(3, start_task(0, true)), Timestamp(asked))
        }
    };
    let ends =
        ["kill 1 Requeued", "EndStartTask { grace_ms: Some(2000) }", "report 2 killed", "ask 0"];
    bench.check(30, reboot(5), &ends);
    bench.check(31, reboot(5), &[]);
    bench.chunk(32, vec![launch(3, 1)], &["report 3 killed"]);
    bench.ends(
        40,
        1,
        AttemptOutcome::Killed { exit_code: None },
        &["remember 1", "report 1 killed"],
    );
    // Processes that the start task left running get a grace period.
    assert_eq!(bench.next_tick(), Some(2_530));
    let rebooted = format!("rebooted {:?}", Timestamp(5));
    bench.tick(2_530, &["3 slots", "remember 1", &rebooted, "Starting", "MakeDirectories"]);
    bench.check(2_531, reboot(5), &[&rebooted, "Starting"]);
    bench.check(2_540, directories, &["run start task 2", "WaitingForStartTask"]);
    bench.check(
        2_550,
        |m, now| m.on_start_task_ended(now, exited(0)),
        &["Ready", "remember 1", "ask 3"],
    );
    // A node that is revoked during a reboot is wiped.
    bench.chunk(2_560, vec![launch(4, 1)], &["start 4"]);
    bench.check(
        2_570,
        reboot(6),
        &["kill 4 Requeued", "EndStartTask { grace_ms: Some(2000) }", "ask 0"],
    );
    bench.check(
        2_571,
        NodeMachine::on_revoke,
        &["kill 4 Requeued", "EndStartTask { grace_ms: None }"],
    );
    bench.ends(
        2_580,
        4,
        AttemptOutcome::Killed { exit_code: None },
        &["remember 1", "report 4 killed", "Wipe"],
    );
}

#[test]
fn a_full_disk_takes_no_tasks_until_there_is_room() {
    let mut bench = Bench::ready(1);
    bench.chunk(0, vec![launch(1, 1), launch(2, 1)], &["start 1"]);
    bench.check(10, |m, now| m.on_disk(now, false), &[]);
    bench.check(20, |m, now| m.on_disk(now, true), &["Unusable", "report 2 killed", "ask 0"]);
    bench.check(30, |m, now| m.on_disk(now, true), &[]);
    bench.ends(40, 1, exited(0), &["remember 1", "report 1=0"]);
    bench.check(50, |m, now| m.on_disk(now, false), &["Ready", "ask 2"]);
}

#[test]
fn a_preparation_that_the_hosts_stop_cut_off_runs_again() {
    let mut bench = Bench::ready(1);
    bench.chunk(0, vec![launch(1, 0), launch(2, 1)], &["start 1", "start 2"]);
    bench.check(10, NodeMachine::on_host_stopping, &["stop 1", "stop 2", "ask 0"]);
    let killed = || AttemptOutcome::Killed { exit_code: None };
    bench.ends(20, 1, killed(), &["forget 1", "remember 1"]);
    bench.ends(30, 2, killed(), &["remember 1", "report 2 killed"]);
}

#[test]
fn a_longer_retention_reaches_a_running_task() {
    let mut bench = Bench::ready(1);
    bench.chunk(0, vec![launch(1, 1), launch(2, 1)], &["start 1"]);
    let last = format!("{:?}", NodeEffect::LastTry { attempt: attempt(1), last_try: false });
    bench.check(10, |m, now| m.on_limits(now, attempt(1), None, false), &[&last]);
    bench.check(10, |m, now| m.on_limits(now, attempt(2), None, false), &[]);
    bench.ends(20, 1, exited(0), &["start 2", "remember 1", "report 1=0", "ask 3"]);
    bench.ends(30, 2, exited(0), &["remember 1", "report 2=0"]);
    // The tasks were launched with a retention of one minute, which no longer applies.
    let now = HostTime::new(200_000, Timestamp(EPOCH + 200_000));
    assert!(words(&bench.machine.on_time(now)).iter().all(|word| !word.starts_with("remove")));
}

#[test]
fn a_stopping_host_hands_everything_back() {
    let mut bench = Bench::ready(1);
    bench.chunk(0, vec![launch(1, 1), launch(2, 1)], &["start 1"]);
    bench.check(10, NodeMachine::on_host_stopping, &["stop 1", "report 2 killed", "ask 0"]);
    bench.check(11, NodeMachine::on_host_stopping, &[]);
    bench.chunk(12, vec![launch(3, 1)], &["report 3 killed"]);
    let killed = AttemptOutcome::Killed { exit_code: None };
    bench.ends(20, 1, killed, &["remember 1", "report 1 killed"]);
    assert!(!bench.machine.is_quiet());
    bench.check(30, |m, now| m.on_acknowledged(now, &[1, 2, 3].map(attempt)), &["forget 3"]);
    assert!(bench.machine.is_quiet());
}

#[test]
fn an_end_that_overtakes_its_attempt_holds() {
    let mut bench = Bench::ready(2);
    let kill = |task, reason| move |m: &mut NodeMachine, now| m.on_kill(now, attempt(task), reason);
    bench.check(10, kill(1, KillReason::Fenced), &[]);
    bench.check(20, kill(2, KillReason::Ended), &["report 2 killed"]);
    bench.check(30, |m, now| m.on_acknowledged(now, &[attempt(2)]), &["forget 1"]);
    bench.chunk(40, (1..=3).map(|n| launch(n, 1)).collect(), &["start 3"]);
}

#[test]
fn on_a_full_disk_only_what_makes_room_starts() {
    let mut bench = Bench::ready(2);
    let release = || TaskLaunch { slots: 0, ..launch(9, 1) };
    bench.chunk(0, (1..=3).map(|n| launch(n, 1)).collect(), &["start 1", "start 2"]);
    bench.check(60, |m, now| m.on_disk(now, true), &["Unusable", "report 3 killed 1+ 2+", "ask 0"]);
    bench.chunk(70, vec![launch(4, 1), release()], &["start 9", "report 4 killed"]);
    bench.ends(200, 1, exited(0), &["remember 1", "report 1=0 9+"]);
    bench.check(300, |m, now| m.on_disk(now, false), &["Ready", "ask 2"]);
    bench.chunk(310, vec![launch(5, 1)], &["start 5"]);
}

#[test]
fn a_session_reconciles_and_tells_again() {
    let mut bench = Bench::ready(2);
    bench.chunk(0, (1..=5).map(|n| launch(n, 1)).collect(), &["start 1", "start 2"]);
    bench.tick(250, &["report 1+ 2+"]);
    bench.ends(300, 1, exited(0), &["start 3", "remember 1", "report 1=0"]);
    bench.ends(600, 3, exited(0), &["start 4", "remember 1", "report 3=0"]);
    assert_eq!(bench.machine.inventory(), [1, 2, 3, 4, 5].map(attempt));
    let keep: BTreeSet<AttemptRef> = [1, 4].map(attempt).into();
    let session = move |m: &mut NodeMachine, now| m.on_session(now, &keep, true);
    bench.check(610, session, &["kill 2 Fenced", "Ready", "report 1=0 3=0", "ask 2"]);
    // The start of the running task is reported to the new leader, since a report to the old one
    // may be lost.
    bench.tick(850, &["report 4+"]);
    bench.ends(860, 2, AttemptOutcome::Killed { exit_code: None }, &["forget 1", "remember 1"]);
    let keep: BTreeSet<AttemptRef> = [1, 4].map(attempt).into();
    bench.check(870, move |m, now| m.on_session(now, &keep, false), &[]);
}

#[test]
fn each_leader_hears_of_containers() {
    let mut bench = Bench::ready(2);
    bench.chunk(10, vec![launch(1, 1), launch(2, 1)], &["start 1", "start 2"]);
    let contained = |task| {
        move |m: &mut NodeMachine, now| m.on_contained(now, attempt(task), format!("c{task}"))
    };
    bench.check(20, contained(1), &["in c1"]);
    bench.check(40, contained(2), &["in c2"]);
    bench.check(50, contained(3), &[]);
    let keep = BTreeSet::from([attempt(2)]);
    bench.check(
        55,
        move |m, now| m.on_session(now, &keep, true),
        &["kill 1 Fenced", "in c2", "Ready", "ask 2"],
    );
}

#[test]
fn a_resumed_node_goes_on_where_it_was() {
    let now = HostTime::new(5_000, Timestamp(EPOCH + 5_000));
    let mut info = StartTaskProgress::new(start_task(0, true).unwrap(), now.time).info;
    info.state = StartTaskState::Completed;
    info.result = Some(TaskResult::Success);
    let notes = vec![
        JournalRecord::StartTask { run: 1, info: info.into() },
        JournalRecord::Kept(
            place(1),
            RetainedDirectory { task: TaskKey(1), expires: Some(Timestamp(EPOCH + 6_000)) },
        ),
        JournalRecord::Kept(
            place(2),
            RetainedDirectory { task: TaskKey(2), expires: Some(Timestamp(EPOCH + 6_000)) },
        ),
        JournalRecord::Removed(place(2)),
    ];
    let (mut machine, effects) =
        NodeMachine::resume(grant(1, start_task(0, true)), notes, None, now);
    assert_eq!(words(&effects), ["Starting", "MakeDirectories"]);
    let job = Arc::new(SharedJobData { job_id: "j".into(), environment: vec![] });
    // An earlier attempt left an expiry time on the directory of task 3.
    machine
        .retention
        .keep(place(3), RetainedDirectory { task: TaskKey(3), expires: Some(Timestamp(EPOCH)) });
    machine.on_adopted(
        &AssignedAttempt { job, launch: launch(3, 1) },
        HostTime::new(100, Timestamp(EPOCH + 100)),
    );
    assert_eq!(machine.inventory(), [attempt(3)]);
    assert_eq!(words(&machine.on_directories(now, Ok(()))), ["Ready", "ask 1"]);
    let effects = machine.on_attempt_ended(now, attempt(3), exited(0), 0);
    assert_eq!(words(&effects), ["remember 1", "report 3=0"]);
    let later = HostTime::new(16_000, Timestamp(EPOCH + 16_000));
    assert_eq!(words(&machine.on_time(later)), ["remove t1", "remember 1"]);

    // A task's next attempt started in its directory before the leader's message about the end of
    // the previous attempt arrived.
    let (mut machine, _) = NodeMachine::resume(grant(2, None), vec![], None, now);
    let job = Arc::new(SharedJobData { job_id: "j".into(), environment: vec![] });
    let next = AttemptRef { attempt: Attempt(2), ..attempt(3) };
    for attempt in [attempt(3), next] {
        let launch = TaskLaunch { attempt, retention_ms: Some(0), ..launch(3, 1) };
        let work = AssignedAttempt { job: Arc::clone(&job), launch };
        machine.on_adopted(&work, now);
    }
    machine.on_directories(now, Ok(()));
    assert_eq!(
        words(&machine.on_attempt_ended(now, attempt(3), exited(1), 0)),
        ["report 3=1", "ask 202"]
    );
    assert!(words(&machine.on_time(later)).iter().all(|word| !word.starts_with("remove")));
    assert_eq!(
        words(&machine.on_attempt_ended(later, next, exited(0), 0)),
        ["remember 1", "report 3=0", "ask 2"]
    );

    // A start task that is still running is not started a second time.
    let (mut machine, _) = NodeMachine::resume(grant(1, start_task(0, true)), vec![], Some(4), now);
    assert_eq!(words(&machine.on_directories(now, Ok(()))), ["WaitingForStartTask"]);
    assert_eq!(
        words(&machine.on_start_task_ended(now, exited(0))),
        ["Ready", "remember 1", "ask 1"]
    );
}

/// `pools-and-nodes.md` §6.2: a changed start task takes effect when the node restarts.
#[test]
fn after_a_restart_of_the_host_the_start_task_is_the_pools() {
    let now = HostTime::new(5_000, Timestamp(EPOCH + 5_000));
    let directories = |m: &mut NodeMachine| words(&m.on_directories(now, Ok(())));
    let granted = |m: &mut NodeMachine, start| words(&m.on_grant(now, grant(1, start)));
    for is_granted_first in [false, true] {
        let (mut machine, _) =
            NodeMachine::resume(grant(1, start_task(0, true)), vec![], None, now);
        machine.await_grant();
        let changed = start_task(7, true);
        let expected = ["run start task 1", "WaitingForStartTask"];
        if is_granted_first {
            assert_eq!(granted(&mut machine, changed.clone()), [""; 0]);
            assert_eq!(directories(&mut machine), expected);
        } else {
            assert_eq!(directories(&mut machine), [""; 0]);
            assert_eq!(granted(&mut machine, changed.clone()), expected);
        }
        assert_eq!(machine.grant_of().start_task, changed);
        // From now on, a changed start task takes effect only at the next restart.
        assert_eq!(granted(&mut machine, None), [""; 0]);
        assert_eq!(machine.grant_of().start_task, changed);
    }
}

#[test]
fn a_task_on_several_nodes_has_two_attempts_in_one_place_on_its_primary() {
    let mut bench = Bench::ready(1);
    // `attempt(1)` is the task itself; `attempt(2)` is its coordination command on this node.
    let coordination = TaskLaunch { spec: launch(1, 1).spec, ..launch(2, 1) };
    let chunk = |task: TaskLaunch, part| {
        let job = SharedJobData { job_id: "j".into(), environment: vec![] };
        TaskChunk { node: NODE, jobs: vec![job], tasks: vec![TaskLaunch { part, ..task }] }
    };
    let part = AttemptRole::Coordination { task: TaskKey(1), number: 0, common: 0 };
    bench.check(10, |m, now| m.on_chunk(now, chunk(coordination, part)), &["start 2"]);
    let told = "Tell(Coordinated { node: NodeKey(7), attempts: [AttemptRef { task: TaskKey(2), \
                attempt: Attempt(1) }] })";
    bench.check(20, |m, now| m.on_coordinated(now, attempt(2)), &["report 2+", told]);
    // The node repeats the message, because a new leader may not have received it.
    let keep = BTreeSet::from([attempt(2)]);
    bench.check(
        30,
        |m, now| m.on_session(now, &keep, true),
        &["report 2+", told, "Ready", "ask 1"],
    );
    bench.check(
        40,
        |m, now| m.on_chunk(now, chunk(launch(1, 0), AttemptRole::Application)),
        &["start 1"],
    );
    // Another task waits until both attempts have ended.
    bench.chunk(50, vec![launch(3, 1)], &[]);
    bench.ends(1_500, 1, exited(0), &["report 1=0"]);
    bench.check(1_505, |m, now| m.on_kill(now, attempt(2), KillReason::Ended), &["kill 2 Ended"]);
    // The directory belongs to the task, not to its coordination attempt.
    let directory = TaskDirectory { job_id: "j".into(), task_id: "t1".into(), task: TaskKey(1) };
    bench.check(1_506, |m, now| m.on_clean(now, vec![directory]), &[]);
    let ended = AttemptOutcome::Killed { exit_code: None };
    bench.ends(1_600, 2, ended, &["remove t1", "start 3", "report 2 killed"]);
}

#[test]
fn long_tasks_of_several_slots_end_the_prefetch_although_a_slot_is_free() {
    let mut bench = Bench::ready(3);
    bench.machine.prefetch.observe(1);
    let jobs = vec![SharedJobData { job_id: "j".into(), environment: vec![] }];
    let tasks = vec![launch(1, 2), launch(2, 2)];
    bench.machine.on_chunk(bench.now(), TaskChunk { node: NODE, jobs, tasks });
    assert!(bench.machine.requested_slots > 3);

    bench.ms += 1_000;
    bench.machine.on_time(bench.now());
    assert_eq!(bench.machine.requested_slots, 3);
}
