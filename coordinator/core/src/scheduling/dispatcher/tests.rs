use super::rebalance::REBALANCE_MS;
use super::*;
use crate::state::command::{Action, TaskAdd};
use crate::state::testing::*;
use crate::state::{CommandOutcome, TaskPlace};
use lote_types::model::*;
use lote_types::spec::*;

/// A world and the dispatcher of its pool `p`, driven the way the coordinator drives it.
pub(super) struct Rig {
    pub w: World,
    pub dispatcher: Dispatcher,
    /// All assignments so far, in order.
    given: Vec<(NodeKey, AttemptRef)>,
}

impl Rig {
    pub fn new(nodes: u32, slots: u16, change: impl FnOnce(&mut PoolSpec)) -> Rig {
        let mut w = World::new();
        let mut spec = pool_spec("p", nodes, slots);
        change(&mut spec);
        let pool = w.pool_with(spec);
        Rig { w, dispatcher: Dispatcher::new(pool), given: Vec::new() }
    }

    pub fn ask_all(&mut self, slots: u32) {
        for node in self.w.nodes("p") {
            self.dispatcher.on_ask(node, slots);
        }
    }

    pub fn plan(&mut self) -> Vec<DispatchDecision> {
        self.dispatcher.plan(self.w.now, &self.w.cluster)
    }

    /// Like [`Rig::step`], but expects only preemptions. Returns the preempted tasks.
    fn put_back(&mut self) -> Vec<TaskKey> {
        let mut tasks = Vec::new();
        for decision in self.plan() {
            let DispatchDecision::Preempt { node, priority, attempts } = decision else {
                panic!("{decision:?}")
            };
            tasks.extend(attempts.iter().map(|attempt| attempt.task));
            self.w.ok(Action::Preempt { node, priority, attempts });
        }
        tasks
    }

    /// Plans and applies all decisions; attempts start at once while their node has free slots.
    /// Returns the number of assigned tasks.
    pub fn step(&mut self) -> usize {
        let mut count = 0;
        for decision in self.plan() {
            match decision {
                DispatchDecision::Assign { node, tasks } => {
                    let given = self.w.assign(node, &tasks);
                    self.dispatcher.on_assign_result(node, &tasks);
                    count += given.len();
                    for attempt in given {
                        self.given.push((node, attempt));
                        self.w.report(node, attempt, true, None);
                    }
                }
                DispatchDecision::AssignGang { task, nodes } => {
                    let given = self.w.ok(Action::AssignGang { task, nodes });
                    self.dispatcher.on_gang_result(task);
                    count += usize::from(given != CommandOutcome::Assigned(Vec::new()));
                }
                DispatchDecision::Preempt { node, priority, attempts } => {
                    self.w.ok(Action::Preempt { node, priority, attempts });
                }
                DispatchDecision::AssignParts { .. } => panic!("no task has ranks"),
                DispatchDecision::MakeRoom { job, attempts } => {
                    self.w.ok(Action::MakeRoom { job, attempts });
                }
                DispatchDecision::Evict { manager, victim } => {
                    self.w.ok(Action::Evict { manager, victim });
                }
                DispatchDecision::Recall { node, attempts } => {
                    self.w.ok(Action::Recalled { node, attempts });
                    self.dispatcher.on_node_changed(node);
                }
            }
        }
        count
    }

    pub fn finish(&mut self, task: TaskKey) {
        let record = self.w.record(task);
        let node = record.held_by().expect("a run");
        let attempt = record.attempt_ref();
        self.w.exit(node, attempt, 0);
        self.dispatcher.on_node_changed(node);
    }

    pub fn running(&self, task: TaskKey) -> bool {
        matches!(self.w.record(task).place, TaskPlace::Running { .. })
    }

    fn order(&self) -> Vec<TaskKey> {
        self.given.iter().map(|(_, attempt)| attempt.task).collect()
    }
}

fn wide(id: &str, slots: u16) -> TaskAdd {
    TaskAdd { slots, ..task_add(id) }
}

#[test]
fn spec_j_s1_higher_priority_goes_first_and_interrupts_no_one() {
    let mut rig = Rig::new(1, 1, |_| ());
    rig.w.job("low", "p");
    let low = rig.w.tasks("low", 6);
    rig.ask_all(1);
    rig.step();
    rig.w.job_with(JobSpec { priority: 100, ..job_spec("high", "p") });
    let high = rig.w.tasks("high", 2);
    assert_eq!(rig.step(), 0);
    assert!(rig.running(low[0]));
    rig.finish(low[0]);
    // Both high-priority tasks run first; jobs of equal priority would alternate.
    for task in high {
        rig.step();
        assert!(rig.running(task));
        rig.finish(task);
    }
    rig.step();
    assert!(rig.running(low[1]));
}

#[test]
fn a_higher_priority_recalls_what_was_prefetched() {
    let mut rig = Rig::new(1, 1, |_| ());
    rig.w.job("low", "p");
    let low = rig.w.tasks("low", 10);
    rig.ask_all(4);
    assert_eq!(rig.step(), 4);
    rig.w.job_with(JobSpec { priority: 1, ..job_spec("high", "p") });
    let high = [rig.w.task("high", "a"), rig.w.task("high", "b")];
    let decisions = rig.plan();
    let node = rig.w.nodes("p")[0];
    let attempts: Vec<_> = [low[3], low[2]].map(|task| rig.w.record(task).attempt_ref()).to_vec();
    assert_eq!(decisions, [DispatchDecision::Recall { node, attempts: attempts.clone() }]);
    assert_eq!(rig.plan(), [], "asked once");
    rig.w.ok(Action::Recalled { node, attempts });
    rig.dispatcher.on_node_changed(node);
    rig.step();
    assert_eq!(rig.order()[4..], high);
    assert_eq!(rig.plan(), []);
}

#[test]
fn spec_j_s3_max_parallel_tasks_holds_across_proposals_in_flight() {
    let mut rig = Rig::new(1, 10, |_| ());
    rig.w.job_with(JobSpec { max_parallel_tasks: 2, ..job_spec("j", "p") });
    rig.w.tasks("j", 5);
    rig.ask_all(10);
    let decisions = rig.plan();
    assert!(
        matches!(&decisions[..], [DispatchDecision::Assign { tasks, .. }] if tasks.len() == 2),
        "{decisions:?}"
    );
    assert_eq!(rig.plan(), [], "two are in flight");
}

#[test]
fn spec_j_s4_creationtime_serves_the_older_job_first() {
    let mut rig = Rig::new(1, 1, |spec| spec.job_order = JobOrder::CreationTime);
    rig.w.job("older", "p");
    rig.w.job("newer", "p");
    let newer = rig.w.tasks("newer", 3);
    let older = rig.w.tasks("older", 3);
    rig.ask_all(1);
    for _ in 0..6 {
        rig.step();
        let task = *rig.order().last().unwrap();
        rig.finish(task);
    }
    assert_eq!(rig.order(), [older, newer].concat());
}

#[test]
fn equal_jobs_share_and_take_turns() {
    let mut rig = Rig::new(1, 4, |_| ());
    rig.w.job("a", "p");
    rig.w.job("b", "p");
    let a = rig.w.tasks("a", 10);
    let b = rig.w.tasks("b", 10);
    rig.ask_all(4);
    rig.step();
    assert_eq!(rig.order(), [a[0], b[0], a[1], b[1]]);
    // With a single slot, the two jobs alternate.
    let mut rig = Rig::new(1, 1, |_| ());
    rig.w.job("a", "p");
    rig.w.job("b", "p");
    let a = rig.w.tasks("a", 2);
    let b = rig.w.tasks("b", 2);
    rig.ask_all(1);
    for _ in 0..4 {
        rig.step();
        let task = *rig.order().last().unwrap();
        rig.finish(task);
    }
    assert_eq!(rig.order(), [a[0], b[0], a[1], b[1]]);
}

#[test]
fn spec_j_s5_spread_and_pack() {
    for (fill, expected) in [(FillType::Spread, [2, 2]), (FillType::Pack, [4, 0])] {
        let mut rig = Rig::new(2, 4, |spec| spec.fill_type = fill);
        rig.w.job("j", "p");
        rig.w.tasks("j", 4);
        rig.ask_all(8);
        rig.step();
        let on = |node: NodeKey| rig.given.iter().filter(|(n, _)| *n == node).count();
        let nodes = rig.w.nodes("p");
        assert_eq!([on(nodes[0]), on(nodes[1])], expected, "{fill:?}");
    }
}

#[test]
fn managers_go_by_the_fill_type_too() {
    for (fill, expected) in [(FillType::Spread, 1), (FillType::Pack, 0)] {
        let mut rig = Rig::new(2, 4, |spec| spec.fill_type = fill);
        rig.w.job("j", "p");
        let nodes = rig.w.nodes("p");
        let task = rig.w.task("j", "a");
        rig.w.run(nodes[0], task);
        let spec = Box::new(job_spec("managed", "p"));
        rig.w.ok(Action::JobAdd {
            spec: Box::new(JobSpec { manager: Some(Box::new(manager())), ..*spec }),
        });
        rig.ask_all(4);
        rig.step();
        assert_eq!(rig.given.last().unwrap().0, nodes[expected], "{fill:?}");
    }
}

#[test]
fn prefetch_comes_after_every_free_slot() {
    for fill in [FillType::Spread, FillType::Pack] {
        let mut rig = Rig::new(2, 2, |spec| spec.fill_type = fill);
        rig.w.job("j", "p");
        let tasks = rig.w.tasks("j", 20);
        rig.ask_all(6);
        assert_eq!(rig.step(), 12);
        for node in rig.w.nodes("p") {
            let first =
                tasks[..4].iter().filter(|task| rig.w.record(**task).last_node == Some(node));
            assert_eq!(first.count(), 2, "{fill:?}");
        }
        for node in rig.w.nodes("p") {
            assert_eq!(rig.w.cluster.node_load(node).slots(), 6, "{fill:?}");
        }
    }
}

#[test]
fn spec_j_t12_what_does_not_fit_is_skipped() {
    let mut rig = Rig::new(1, 4, |_| ());
    rig.w.job("j", "p");
    let huge = rig.w.task_with("j", wide("huge", 5));
    let a = rig.w.task_with("j", wide("a", 2));
    let b = rig.w.task_with("j", wide("b", 2));
    let c = rig.w.task_with("j", wide("c", 1));
    rig.ask_all(4);
    rig.step();
    assert_eq!(rig.order(), [a, b]);
    assert!(!rig.running(c) && !rig.running(huge));
    rig.finish(a);
    rig.step();
    assert!(rig.running(c));
}

#[test]
fn spec_j_t13_affinity_is_a_wish() {
    let mut rig = Rig::new(3, 1, |_| ());
    rig.w.job("j", "p");
    let nodes = rig.w.nodes("p");
    let add = |id: &str, node: &str| {
        let mut add = task_add(id);
        add.spec.affinity_id = format!("TVM:{node}");
        add
    };
    let wished = rig.w.node(nodes[2]).id.clone();
    let a = rig.w.task_with("j", add("a", &wished));
    let b = rig.w.task_with("j", add("b", &wished));
    let c = rig.w.task_with("j", add("c", "N9"));
    rig.ask_all(1);
    rig.step();
    assert_eq!(rig.w.record(a).last_node, Some(nodes[2]));
    assert!(rig.running(b) && rig.running(c));
}

/// Adds a job with this priority and preemption setting.
fn job_of(rig: &mut Rig, id: &str, priority: i16, allow_task_preemption: bool) {
    rig.w.job_with(JobSpec { priority, allow_task_preemption, ..job_spec(id, "p") });
}

/// Lets the nodes carry out their orders, then notifies the dispatcher.
fn obey(rig: &mut Rig) {
    rig.w.obey();
    for node in rig.w.nodes("p") {
        rig.dispatcher.on_node_changed(node);
    }
}

#[test]
fn spec_j_s2_a_task_of_a_willing_job_is_put_back_for_one_of_higher_priority() {
    let mut rig = Rig::new(1, 1, |_| ());
    job_of(&mut rig, "low", 0, true);
    job_of(&mut rig, "high", 100, false);
    rig.ask_all(1);
    let a = rig.w.task("low", "a");
    rig.w.task("low", "waits");
    rig.step();
    assert!(rig.running(a));
    let urgent = rig.w.task("high", "urgent");
    rig.w.pass_ms(29_000);
    assert_eq!(rig.plan(), [], "it began a short while ago");
    rig.w.pass_ms(6_000);
    assert_eq!(rig.put_back(), [a]);
    assert!(rig.running(a), "until its node says that it has ended");
    assert_eq!(rig.put_back(), [], "once");
    obey(&mut rig);
    rig.step();
    assert!(rig.running(urgent));
    let record = rig.w.record(a);
    assert_eq!(
        (record.state(), record.retry_count, record.requeue_count),
        (TaskState::Active, 0, 1)
    );
    rig.finish(urgent);
    rig.step();
    assert!(rig.running(a), "it keeps its place");
    assert_eq!(rig.w.record(a).attempt, Attempt(2));
}

#[test]
fn no_one_is_put_back_who_did_not_agree_or_is_not_of_lower_priority() {
    for (priority, agrees) in [(0, false), (100, true), (101, true)] {
        let mut rig = Rig::new(1, 1, |_| ());
        job_of(&mut rig, "victim", priority, agrees);
        job_of(&mut rig, "high", 100, true);
        rig.ask_all(1);
        let a = rig.w.task("victim", "a");
        rig.step();
        rig.w.task("high", "urgent");
        rig.w.pass_ms(60_000);
        assert_eq!(rig.plan(), []);
        let node = rig.w.nodes("p")[0];
        let attempt = rig.w.record(a).attempt_ref();
        rig.w.ok(Action::Preempt { node, priority: 100, attempts: vec![attempt] });
        assert_eq!(rig.w.record(a).ending, None, "nor if somebody asks for it");
    }
}

#[test]
fn the_smallest_set_of_the_lowest_and_youngest_makes_room() {
    let mut rig = Rig::new(2, 4, |pool| pool.fill_type = FillType::Pack);
    for (id, priority) in [("lowest", -10), ("low", 0)] {
        job_of(&mut rig, id, priority, true);
    }
    job_of(&mut rig, "high", 10, false);
    rig.ask_all(4);
    let nodes = rig.w.nodes("p");
    let run = |rig: &mut Rig, job: &str, id: &str, slots: u16, node: usize| {
        let task = rig.w.task_with(job, wide(id, slots));
        rig.w.run(nodes[node], task);
        rig.dispatcher.on_node_changed(nodes[node]);
        rig.w.pass_ms(1_000);
        task
    };
    run(&mut rig, "lowest", "old", 2, 0);
    let young = run(&mut rig, "lowest", "young", 2, 0);
    let single = run(&mut rig, "lowest", "single", 1, 1);
    run(&mut rig, "low", "other", 3, 1);
    rig.w.pass_ms(60_000);
    rig.w.task_with("high", wide("wants-2", 2));
    // Preempting the younger task of the lowest priority is enough. The other node would need a
    // victim of higher priority.
    assert_eq!(rig.put_back(), [young]);
    obey(&mut rig);
    rig.step();
    rig.w.task_with("high", wide("wants-1", 1));
    rig.w.pass_ms(6_000);
    assert_eq!(rig.put_back(), [single], "of one slot, and the younger");
}

/// Tells the dispatcher that the hosts of `nodes` hold the task's input, best first.
fn near(rig: &mut Rig, task: TaskKey, nodes: &[NodeKey]) {
    rig.dispatcher.on_near([(task, nodes.into())].into_iter().collect());
}

#[test]
fn a_task_goes_to_the_nearest_node_with_free_slots_and_waits_for_none() {
    for fill in [FillType::Spread, FillType::Pack] {
        let mut rig = Rig::new(3, 1, |pool| pool.fill_type = fill);
        rig.w.job("j", "p");
        let nodes = rig.w.nodes("p");
        rig.ask_all(1);
        let tasks: Vec<TaskKey> = (0..3).map(|n| rig.w.task("j", &format!("t{n}"))).collect();
        let of_each = tasks.iter().map(|task| (*task, [nodes[2], nodes[1]].as_slice().into()));
        rig.dispatcher.on_near(of_each.collect());
        assert_eq!(rig.dispatcher.upcoming(&rig.w.cluster, 2), tasks[..2]);
        rig.step();
        let went = tasks.iter().map(|task| rig.w.record(*task).last_node).collect::<Vec<_>>();
        assert_eq!(went, [Some(nodes[2]), Some(nodes[1]), Some(nodes[0])]);
    }
}

#[test]
fn what_is_in_flight_is_not_upcoming_however_much_that_is() {
    let mut rig = Rig::new(1, 4, |_| ());
    rig.w.job("j", "p");
    let tasks = rig.w.tasks("j", 6);
    rig.ask_all(4);
    assert!(matches!(
        &rig.plan()[..],
        [DispatchDecision::Assign { tasks: given, .. }] if given[..] == tasks[..4]
    ));
    assert_eq!(rig.dispatcher.upcoming(&rig.w.cluster, 2), tasks[4..]);
}

#[test]
fn the_wish_comes_before_what_is_near_and_what_is_near_before_the_spread() {
    let mut rig = Rig::new(3, 2, |_| ());
    rig.w.job("j", "p");
    let nodes = rig.w.nodes("p");
    rig.ask_all(2);
    let first = rig.w.task("j", "first");
    near(&mut rig, first, &[nodes[1]]);
    rig.step();
    // The other two nodes now have more free slots.
    let second = rig.w.task("j", "second");
    near(&mut rig, second, &[nodes[1]]);
    rig.step();
    assert_eq!(rig.w.record(second).last_node, Some(nodes[1]));
    let wished = rig.w.node(nodes[2]).id.clone();
    let mut wishing = task_add("wishing");
    wishing.spec.affinity_id = format!("TVM:{wished}");
    let third = rig.w.task_with("j", wishing);
    near(&mut rig, third, &[nodes[0]]);
    rig.step();
    assert_eq!(rig.w.record(third).last_node, Some(nodes[2]));
}

#[test]
fn where_nothing_is_free_a_task_queues_on_a_near_node() {
    let mut rig = Rig::new(2, 1, |_| ());
    rig.w.job("j", "p");
    let nodes = rig.w.nodes("p");
    rig.ask_all(2);
    rig.w.task("j", "a");
    rig.w.task("j", "b");
    rig.step();
    let queued = rig.w.task("j", "queued");
    near(&mut rig, queued, &[nodes[1]]);
    rig.step();
    assert_eq!(rig.w.record(queued).last_node, Some(nodes[1]));
}

#[test]
fn nothing_is_proposed_twice_and_a_failed_proposal_is_made_again() {
    let mut rig = Rig::new(2, 1, |_| ());
    rig.w.job("j", "p");
    let tasks = rig.w.tasks("j", 4);
    rig.ask_all(2);
    let first = rig.plan();
    assert_eq!(first.len(), 2);
    assert_eq!(rig.plan(), []);
    // One proposal is lost, the other is applied.
    let (
        DispatchDecision::Assign { node: lost, tasks: lost_tasks },
        DispatchDecision::Assign { node, tasks: kept },
    ) = (first[0].clone(), first[1].clone())
    else {
        panic!("{first:?}")
    };
    rig.w.assign(node, &kept);
    rig.dispatcher.on_assign_result(node, &kept);
    rig.dispatcher.on_assign_result(lost, &lost_tasks);
    assert_eq!(rig.plan(), [DispatchDecision::Assign { node: lost, tasks: lost_tasks.clone() }]);
    assert_eq!(rig.dispatcher.in_flight(), 2);
    // If the lost proposal is applied after all, its repetition changes nothing.
    rig.w.assign(lost, &lost_tasks);
    let CommandOutcome::Assigned(again) =
        rig.w.ok(Action::Assign { node: lost, tasks: lost_tasks.clone() })
    else {
        panic!("no answer")
    };
    assert!(again.is_empty());
    rig.dispatcher.on_assign_result(lost, &lost_tasks);
    assert_eq!(rig.plan(), []);
    assert!(tasks.iter().all(|task| rig.w.record(*task).attempt == Attempt(1)));
}

#[test]
fn tasks_in_flight_are_passed_over_where_there_is_room() {
    let mut rig = Rig::new(2, 4, |_| ());
    rig.w.job("j", "p");
    rig.w.tasks("j", 2);
    rig.ask_all(4);
    assert_eq!(rig.plan().len(), 2);
    rig.ask_all(4);
    assert_eq!(rig.plan(), []);
    let late = rig.w.task("j", "late");
    assert!(
        matches!(&rig.plan()[..], [DispatchDecision::Assign { tasks, .. }] if tasks[..] == [late])
    );
}

#[test]
fn nodes_that_do_not_ask_or_are_gone_get_nothing() {
    let mut rig = Rig::new(2, 1, |_| ());
    rig.w.job("j", "p");
    rig.w.tasks("j", 4);
    assert_eq!(rig.plan(), []);
    let nodes = rig.w.nodes("p");
    rig.ask_all(1);
    rig.dispatcher.on_node_gone(nodes[0]);
    rig.w.ok(Action::NodeRevoke { node: nodes[1], option: DeallocationOption::Requeue });
    assert_eq!(rig.plan(), []);
    rig.dispatcher.on_ask(nodes[0], 0);
    assert_eq!(rig.plan(), []);
    rig.dispatcher.on_ask(nodes[0], 1);
    assert_eq!(rig.step(), 1);
}

#[test]
fn a_lost_hint_is_made_good_within_a_second() {
    let mut rig = Rig::new(1, 1, |_| ());
    rig.w.job("j", "p");
    let tasks = rig.w.tasks("j", 2);
    rig.ask_all(1);
    rig.step();
    assert_eq!(rig.plan(), [], "the node is full");
    let attempt = rig.w.record(tasks[0]).attempt_ref();
    let node = rig.w.nodes("p")[0];
    rig.w.exit(node, attempt, 0);
    assert_eq!(rig.step(), 0);
    rig.w.pass_ms(RESYNC_INTERVAL_MS);
    assert_eq!(rig.step(), 1);
}

#[test]
fn every_periodic_recheck_covers_a_full_batch_of_nodes() {
    for nodes in [1, RESYNC_BATCH_SIZE, RESYNC_BATCH_SIZE + 1, 2 * RESYNC_BATCH_SIZE] {
        let mut dispatcher = Dispatcher::new(PoolKey(1));
        dispatcher.requested_slots.extend((1..).map(|key| (NodeKey(key), 1)).take(nodes));

        let mut now = Timestamp(0);
        let mut covered = BTreeSet::new();
        for _ in 0..2 {
            dispatcher.resync(now);
            assert_eq!(dispatcher.dirty_nodes.len(), nodes.min(RESYNC_BATCH_SIZE), "{nodes} nodes");
            covered.append(&mut dispatcher.dirty_nodes);
            now = now.plus_ms(RESYNC_INTERVAL_MS);
        }

        assert_eq!(covered.len(), nodes);
    }
}

#[test]
fn chunks_are_bounded_and_a_step_costs_what_it_decides() {
    let mut rig = Rig::new(4, 64, |_| ());
    rig.w.job("wide", "p");
    for n in 0..500 {
        rig.w.task_with("wide", wide(&format!("w{n}"), 256));
    }
    rig.w.job("j", "p");
    rig.w.tasks("j", 3_000);
    rig.ask_all(600);
    let before = rig.dispatcher.tasks_examined;
    let decisions = rig.plan();
    let mut decided = 0;
    for decision in &decisions {
        let DispatchDecision::Assign { tasks, .. } = decision else { panic!("{decision:?}") };
        assert!(tasks.len() <= ASSIGN_BATCH_MAX);
        decided += tasks.len() as u64;
    }
    assert_eq!(decided, 2_400);
    assert!(
        rig.dispatcher.tasks_examined - before < 2 * decided + 100,
        "{}",
        rig.dispatcher.tasks_examined
    );
}

#[test]
fn a_rebuilt_dispatcher_goes_on() {
    let mut rig = Rig::new(1, 2, |_| ());
    rig.w.job("j", "p");
    let tasks = rig.w.tasks("j", 3);
    rig.ask_all(2);
    rig.plan();
    // The leader dies with proposals in flight; the next leader does not know of them.
    rig.w.cluster = rig.w.reload();
    rig.dispatcher = Dispatcher::new(rig.w.pool_key("p"));
    rig.ask_all(2);
    rig.step();
    assert!(rig.running(tasks[0]) && rig.running(tasks[1]) && !rig.running(tasks[2]));
}

/// An unbalanced pool with `slots` per node. The first node got `held` tasks of `needs` slots each
/// while no other node asked for work.
struct UnbalancedPool {
    slots: u16,
    held: usize,
    needs: u16,
    /// Time since the first node got its tasks.
    waited_ms: u64,
    /// Slots that each of the other nodes asks for.
    others_ask: u32,
}

/// Returns the indexes of the tasks that the dispatcher recalls from the first node.
fn asked_back(case: &UnbalancedPool, change: impl FnOnce(&mut Rig)) -> Vec<usize> {
    let mut rig = Rig::new(3, case.slots, |_| ());
    rig.w.job("j", "p");
    let tasks: Vec<TaskKey> =
        (0..case.held).map(|n| rig.w.task_with("j", wide(&format!("t{n}"), case.needs))).collect();
    let nodes = rig.w.nodes("p");
    rig.dispatcher.on_ask(nodes[0], 200);
    assert_eq!(rig.step(), case.held);
    rig.w.pass_ms(case.waited_ms);
    for node in &nodes[1..] {
        rig.dispatcher.on_ask(*node, case.others_ask);
    }
    change(&mut rig);
    let decisions = rig.plan();
    let mut found = Vec::new();
    for decision in decisions {
        let DispatchDecision::Recall { node, attempts } = decision else { panic!("{decision:?}") };
        assert_eq!(node, nodes[0]);
        found.extend(
            attempts.iter().map(|attempt| tasks.iter().position(|t| *t == attempt.task).unwrap()),
        );
    }
    found
}

#[test]
fn what_others_could_start_is_asked_back() {
    const LOPSIDED: UnbalancedPool =
        UnbalancedPool { slots: 2, held: 10, needs: 1, waited_ms: 1_000, others_ask: 2 };
    let cases = [
        ("as much as the others have free", LOPSIDED, vec![9, 8, 7, 6]),
        ("what they want is the bound", UnbalancedPool { others_ask: 1, ..LOPSIDED }, vec![9, 8]),
        ("nobody wants any", UnbalancedPool { others_ask: 0, ..LOPSIDED }, vec![]),
        ("it keeps what fills its own slots", UnbalancedPool { held: 4, ..LOPSIDED }, vec![3, 2]),
        ("it holds what it runs", UnbalancedPool { held: 2, ..LOPSIDED }, vec![]),
        ("given a moment ago", UnbalancedPool { waited_ms: 999, ..LOPSIDED }, vec![]),
        ("wide ones, one for each", UnbalancedPool { needs: 2, held: 5, ..LOPSIDED }, vec![4, 3]),
        (
            "too wide for what is left",
            UnbalancedPool { slots: 3, needs: 2, others_ask: 3, held: 4, ..LOPSIDED },
            vec![3, 2],
        ),
        (
            "not even one fits",
            UnbalancedPool { slots: 2, needs: 2, others_ask: 1, ..LOPSIDED },
            vec![],
        ),
    ];
    for (name, case, expected) in cases {
        assert_eq!(asked_back(&case, |_| ()), expected, "{name}");
    }
    // A waiting task that fits on no node does not prevent the recalls.
    let stuck = |rig: &mut Rig| {
        rig.w.task_with("j", wide("huge", 200));
    };
    assert_eq!(asked_back(&LOPSIDED, stuck), [9, 8, 7, 6], "a task too wide for any node waits");
    // Attempts that are already being taken back are not recalled again.
    let ended = |rig: &mut Rig| drop(rig.w.disable("j", DisableTasks::Wait).unwrap());
    assert_eq!(asked_back(&LOPSIDED, ended), Vec::<usize>::new(), "their job was disabled");
}

#[test]
fn a_task_that_was_asked_back_does_not_come_back() {
    let mut rig = Rig::new(4, 2, |_| ());
    rig.w.job("j", "p");
    let tasks = rig.w.tasks("j", 30);
    let nodes = rig.w.nodes("p");
    rig.dispatcher.on_ask(nodes[0], 200);
    assert_eq!(rig.step(), 30);
    rig.ask_all(200);
    let recalls = |decisions: &[DispatchDecision]| {
        decisions
            .iter()
            .filter(|decision| matches!(decision, DispatchDecision::Recall { .. }))
            .count()
    };
    let mut moved = 0;
    // No task ends, and every node asks for far more than it can run.
    for _ in 0..10 {
        rig.w.pass_ms(REBALANCE_MS);
        let decisions = rig.plan();
        moved += recalls(&decisions);
        assert_eq!(recalls(&rig.plan()), 0, "at most once a second");
        for decision in decisions {
            let DispatchDecision::Recall { node, attempts } = decision else { continue };
            rig.w.ok(Action::Recalled { node, attempts });
            rig.dispatcher.on_node_changed(node);
        }
        rig.step();
    }
    assert_eq!(moved, 1, "one look put everything right");
    for node in &nodes {
        assert_eq!(rig.w.cluster.node_load(*node).running, 2);
    }
    let twice = tasks.iter().filter(|task| rig.w.record(**task).attempt == Attempt(2)).count();
    assert_eq!(twice, 6);
}

#[test]
fn long_tasks_that_were_prefetched_make_way_for_another_job() {
    let mut rig = Rig::new(1, 2, |_| ());
    let node = rig.w.nodes("p")[0];
    rig.w.job("long", "p");
    let long = rig.w.tasks("long", 30);
    rig.ask_all(26);
    assert_eq!(rig.step(), 26);
    rig.w.job("second", "p");
    let second = rig.w.task("second", "t");

    for (waited_ms, requested, held) in [(0, 2, 26), (REBALANCE_MS, 5, 5), (REBALANCE_MS, 2, 2)] {
        rig.w.pass_ms(waited_ms);
        rig.ask_all(requested);
        rig.step();
        assert_eq!(rig.w.cluster.node_load(node).slots(), held);
        assert!(rig.dispatcher.lacks_resources);
    }

    rig.finish(long[0]);
    rig.step();
    assert!(rig.running(second));
    assert!(!rig.dispatcher.lacks_resources);
}

#[test]
fn a_task_that_runs_once_is_neither_prefetched_nor_starved_by_prefetched_tasks() {
    let mut rig = Rig::new(1, 2, |_| ());
    let faults = FaultRules { runs_once: true, ..FaultRules::default() };
    rig.w.job_with(JobSpec { faults, priority: 1, ..job_spec("once", "p") });
    let once = rig.w.tasks("once", 4);
    rig.w.job("other", "p");
    rig.w.tasks("other", 30);
    rig.ask_all(26);
    assert_eq!(rig.step(), 2);

    rig.finish(once[0]);
    assert_eq!(rig.step(), 1);
    assert!(rig.running(once[2]));
}
