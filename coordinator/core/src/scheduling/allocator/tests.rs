use super::*;
use crate::state::RefusalCode;
use crate::state::command::{Action, NodeChange, Precondition};
use crate::state::testing::*;
use lote_types::model::*;
use lote_types::spec::*;

mod core_quota;
mod node_systems;
mod personal_queue;

struct Rig {
    w: World,
    allocator: Allocator,
}

impl Rig {
    /// Creates a pool `p` of one-core nodes.
    fn new(target: u32, change: impl FnOnce(&mut PoolSpec)) -> Rig {
        let mut w = World::new();
        let mut spec = pool_spec("p", target, 1);
        change(&mut spec);
        w.ok(Action::PoolAdd { spec: Box::new(spec) });
        Rig { w, allocator: Allocator::default() }
    }

    fn plan(&mut self) -> Vec<AllocatorDecision> {
        self.allocator.plan(self.w.now, &self.w.cluster)
    }

    /// Carries out decisions until there are none; new nodes become ready, leaving ones are wiped.
    fn settle(&mut self) {
        loop {
            let decisions = self.plan();
            if decisions.is_empty() {
                return;
            }
            for decision in decisions {
                let reply = self.w.act(decision.action());
                self.allocator.on_answer(&decision);
                match (&decision, reply) {
                    (
                        AllocatorDecision::Grant { .. },
                        Ok(crate::state::CommandOutcome::NodeGranted(node)),
                    ) => {
                        self.w.ready(node);
                    }
                    (AllocatorDecision::Return { node, .. }, Ok(_)) => self.w.ready(*node),
                    (AllocatorDecision::Grant { .. }, _) => {}
                    (_, reply) => drop(reply.unwrap()),
                }
            }
            self.w.obey();
        }
    }

    fn pool(&self) -> &PoolRecord {
        self.w.cluster.pool(self.w.pool_key("p")).unwrap()
    }

    fn errors(&self) -> Vec<&str> {
        self.pool().resize_errors.iter().map(|error| error.code.as_str()).collect()
    }

    fn current(&self, dedicated: bool) -> u32 {
        self.w.cluster.node_counts(self.pool().key).total(dedicated)
    }

    fn stop(&mut self) {
        self.w
            .ok(Action::PoolStopResize { pool: pool_id("p"), condition: Precondition::default() });
    }
}

#[test]
fn spec_p_p1_reaches_its_target_spread_over_hosts() {
    let mut rig = Rig::new(4, |_| ());
    let hosts: Vec<_> = (0..2).map(|n| rig.w.host(&format!("h{n}"), 8)).collect();
    rig.settle();
    assert_eq!((rig.pool().allocation, rig.current(true)), (AllocationState::Steady, 4));
    assert!(rig.errors().is_empty());
    for host in hosts {
        assert_eq!(rig.w.cluster.nodes_on_host(host).count(), 2);
    }
}

#[test]
fn a_pool_that_has_given_up_can_resize_again_once_there_is_room() {
    let mut rig = Rig::new(2, |_| ());
    rig.w.host("first", 1);
    rig.settle();
    rig.stop();
    rig.settle();
    assert!(!can_resize_again(&rig.w.cluster, rig.pool()));

    rig.w.host("second", 1);
    rig.settle();
    assert_eq!(rig.current(true), 1);
    assert!(can_resize_again(&rig.w.cluster, rig.pool()));

    rig.w.resize("p", 2, DeallocationOption::Requeue).unwrap();
    rig.settle();
    assert_eq!(rig.current(true), 2);
}

#[test]
fn nodes_that_talk_to_one_another_share_a_host() {
    let mut rig = Rig::new(3, |spec| spec.inter_node_communication = true);
    rig.w.host("small", 2);
    let large = rig.w.host("large", 8);
    rig.settle();
    assert_eq!(rig.w.cluster.nodes_on_host(large).count(), 3);
}

#[test]
fn spec_p_p2_p3_times_out_below_target_and_grows_on_request() {
    let mut rig = Rig::new(4, |spec| spec.resize_timeout = Span::from_secs(300));
    rig.w.host("a", 2);
    rig.settle();
    assert_eq!((rig.pool().allocation, rig.current(true)), (AllocationState::Resizing, 2));
    assert_eq!(resize_deadline(rig.pool()), Some(START.plus_ms(300_000)));
    rig.w.pass_ms(299_999);
    rig.settle();
    assert_eq!(rig.pool().allocation, AllocationState::Resizing);
    rig.w.pass_ms(1);
    rig.settle();
    let pool = rig.pool();
    assert_eq!((pool.allocation, pool.spec.target_dedicated), (AllocationState::Steady, 4));
    assert_eq!(rig.errors(), ["AllocationTimedout"]);
    assert!(pool.resize_errors[0].values.contains(&("Allocated".to_owned(), "2".to_owned())));
    rig.w.host("b", 2);
    rig.settle();
    assert_eq!(rig.current(true), 2, "a pool that gave up rests");
    rig.w.resize("p", 4, DeallocationOption::Requeue).unwrap();
    rig.settle();
    assert_eq!((rig.current(true), rig.errors().len()), (4, 0));
}

#[test]
fn spec_p_p5_a_stopped_resize_keeps_what_it_got() {
    let mut rig = Rig::new(100, |_| ());
    rig.w.host("a", 25);
    rig.settle();
    rig.stop();
    rig.settle();
    assert_eq!((rig.pool().allocation, rig.current(true)), (AllocationState::Steady, 25));
    assert_eq!(rig.errors(), ["ResizeStopped"]);
    assert_eq!(rig.pool().spec.target_dedicated, 100);
}

#[test]
fn what_cannot_be_had_fails_at_once() {
    let mut rig = Rig::new(1, |spec| {
        spec.image_servable = false;
        spec.target_low_priority = 2;
    });
    rig.settle();
    assert_eq!(rig.errors(), ["AllocationFailed", "AllocationFailed"], "one per kind");
    let mut rig = Rig::new(1, |spec| spec.vm_size = "Standard_D16s_v3".to_owned());
    rig.settle();
    assert_eq!(rig.pool().allocation, AllocationState::Resizing, "no host has joined yet");
    rig.w.host("small", 4);
    rig.settle();
    assert_eq!(rig.errors(), ["AllocationFailed"]);
}

/// `pools-and-nodes.md` §9.5.
#[test]
fn nodes_of_a_host_that_is_gone_for_good_are_replaced_where_there_is_room() {
    let mut rig = Rig::new(2, |_| ());
    let gone = rig.w.host("gone", 2);
    rig.settle();
    rig.w.ok(Action::HostLost { host: gone });
    rig.w.pass_ms(3_600_000);
    rig.settle();
    assert_eq!(
        rig.w.cluster.nodes_on_host(gone).count(),
        2,
        "nobody else has room: they stay, and count"
    );
    let other = rig.w.host("other", 1);
    rig.settle();
    let on = |rig: &Rig, host| rig.w.cluster.nodes_on_host(host).count();
    assert_eq!((on(&rig, gone), on(&rig, other), rig.current(true)), (1, 1, 2));
    assert_eq!(rig.pool().allocation, AllocationState::Steady);

    let third = rig.w.host("third", 4);
    rig.w.ok(Action::HostLost { host: other });
    rig.w.pass_ms(3_599_999);
    rig.settle();
    assert_eq!((on(&rig, gone), on(&rig, other), on(&rig, third)), (0, 1, 1), "it may yet return");
    rig.w.pass_ms(1);
    rig.settle();
    assert_eq!((on(&rig, other), on(&rig, third)), (0, 2));
}

#[test]
fn a_full_or_absent_host_is_waited_for() {
    let mut rig = Rig::new(1, |spec| spec.vm_size = "standard_a4_v2".to_owned());
    let host = rig.w.host("a", 4);
    rig.w.ok(Action::HostUnknown { host });
    rig.settle();
    assert_eq!((rig.pool().allocation, rig.current(true)), (AllocationState::Resizing, 0));
    rig.w.host("a", 4);
    rig.settle();
    assert_eq!(rig.current(true), 1);
    rig.w.ok(Action::PoolAdd { spec: Box::new(pool_spec("q", 1, 1)) });
    assert_eq!(rig.plan(), [], "its four cores are taken");
}

#[test]
fn spec_p_p7_the_useless_leave_first_then_the_idle() {
    let mut rig = Rig::new(5, |_| ());
    for n in 0..5 {
        rig.w.host(&format!("h{n}"), 1);
    }
    rig.settle();
    let nodes = rig.w.nodes("p");
    rig.w.job("j", "p");
    let task = rig.w.task("j", "a");
    rig.w.run(nodes[4], task);
    rig.w.phase(nodes[1], lote_types::protocol::host::NodePhase::Unusable);
    for (target, left) in [(4, &[0, 2, 3, 4][..]), (2, &[0, 4]), (1, &[4]), (0, &[])] {
        rig.w.resize("p", target, DeallocationOption::Requeue).unwrap();
        rig.settle();
        let expected: Vec<_> = left.iter().map(|n| nodes[*n]).collect();
        assert_eq!(rig.w.nodes("p"), expected, "target {target}");
        assert_eq!(rig.pool().allocation, AllocationState::Steady);
    }
    assert_eq!(rig.w.record(task).requeue_count, 1);
}

#[test]
fn the_node_of_a_manager_leaves_last() {
    let mut rig = Rig::new(2, |spec| spec.task_slots_per_node = 4);
    for n in 0..2 {
        rig.w.host(&format!("h{n}"), 1);
    }
    rig.settle();
    let nodes = rig.w.nodes("p");
    let spec = Box::new(job_spec("j", "p"));
    rig.w.ok(Action::JobAdd {
        spec: Box::new(JobSpec { manager: Some(Box::new(manager())), ..*spec }),
    });
    let manager = rig.w.task_named("j", "manager").key;
    // The manager's node is the younger one and runs fewer tasks, so it would otherwise leave
    // first.
    rig.w.run(nodes[1], manager);
    for task in rig.w.tasks("j", 2) {
        rig.w.run(nodes[0], task);
    }
    rig.w.resize("p", 1, DeallocationOption::Requeue).unwrap();
    rig.settle();
    assert_eq!(rig.w.nodes("p"), [nodes[1]]);
}

#[test]
fn a_drain_is_waited_for_beyond_the_timeout() {
    let mut rig = Rig::new(1, |_| ());
    rig.w.host("a", 1);
    rig.settle();
    let node = rig.w.nodes("p")[0];
    rig.w.job("j", "p");
    let task = rig.w.task("j", "a");
    let run = rig.w.run(node, task);
    rig.w.resize("p", 0, DeallocationOption::TaskCompletion).unwrap();
    rig.settle();
    rig.w.pass_ms(3_600_000);
    rig.settle();
    assert_eq!(rig.pool().allocation, AllocationState::Resizing);
    rig.w.exit(node, run, 0);
    rig.w.obey();
    assert_eq!(rig.pool().allocation, AllocationState::Steady);
}

#[test]
fn both_kinds_move_on_their_own() {
    let mut rig = Rig::new(1, |spec| spec.target_low_priority = 2);
    rig.w.host("a", 8);
    rig.settle();
    assert_eq!((rig.current(true), rig.current(false)), (1, 2));
    rig.w.ok(Action::PoolResize {
        pool: pool_id("p"),
        condition: Precondition::default(),
        dedicated: Some(2),
        low_priority: Some(1),
        timeout: Span::from_secs(900),
        option: DeallocationOption::Requeue,
    });
    rig.settle();
    assert_eq!((rig.current(true), rig.current(false)), (2, 1));
}

#[test]
fn nothing_is_proposed_twice_and_names_differ() {
    let mut rig = Rig::new(3, |_| ());
    rig.w.host("a", 8);
    let first = rig.plan();
    assert_eq!(first.len(), 3);
    assert_eq!(rig.plan(), []);
    let names: BTreeSet<_> = first
        .iter()
        .map(|decision| match decision {
            AllocatorDecision::Grant { node_id, .. } => node_id.clone(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(names.len(), 3);
    let name = names.first().unwrap();
    assert!(name.starts_with("tvm-") && name.ends_with("_1-20231114t221320z"), "{name}");
    // All three proposals are lost.
    first.iter().for_each(|decision| rig.allocator.on_answer(decision));
    rig.settle();
    assert_eq!(rig.current(true), 3);
}

#[test]
fn what_is_there_or_under_way_is_counted() {
    let mut rig = Rig::new(1, |_| ());
    rig.w.host("a", 3);
    rig.settle();
    rig.w.resize("p", 2, DeallocationOption::Requeue).unwrap();
    assert_eq!(rig.plan().len(), 1, "one is there already");
    // Only one core is free while that grant is in flight.
    rig.w.ok(Action::PoolAdd { spec: Box::new(pool_spec("q", 2, 1)) });
    assert_eq!(rig.plan().len(), 1);
    assert_eq!(rig.plan(), []);
}

#[test]
fn a_node_is_revoked_once() {
    let mut rig = Rig::new(3, |_| ());
    rig.w.host("a", 3);
    rig.settle();
    rig.w.resize("p", 1, DeallocationOption::Requeue).unwrap();
    let first = rig.plan();
    assert_eq!(first.len(), 2);
    assert_eq!(rig.plan(), []);
    rig.allocator.on_answer(&first[1]);
    assert_eq!(rig.plan(), first[1..], "it was lost on the way");
}

/// Creates a four-core host on which four low-priority nodes of `p` run one task each. The first
/// node is the last to be preempted.
fn taken_by_low_priority() -> (Rig, HostKey, Vec<TaskKey>) {
    let mut rig = Rig::new(0, |spec| spec.target_low_priority = 4);
    let host = rig.w.host("a", 4);
    rig.settle();
    rig.w.job("j", "p");
    let tasks: Vec<TaskKey> = (0..4).map(|n| rig.w.task("j", &format!("t{n}"))).collect();
    for (node, task) in rig.w.nodes("p").into_iter().zip(&tasks) {
        rig.w.run(node, *task);
    }
    (rig, host, tasks)
}

fn add_dedicated(rig: &mut Rig, id: &str, nodes: u32, size: &str) {
    let spec = PoolSpec { vm_size: size.to_owned(), ..pool_spec(id, nodes, 1) };
    rig.w.ok(Action::PoolAdd { spec: Box::new(spec) });
    rig.settle();
}

#[test]
fn spec_n10_a_low_priority_node_gives_way_and_comes_back() {
    let (mut rig, host, tasks) = taken_by_low_priority();
    let before = rig.w.nodes("p");
    let names: Vec<String> = before.iter().map(|node| rig.w.node(*node).id.clone()).collect();
    add_dedicated(&mut rig, "d", 1, "standard_a1_v2");
    let dedicated = rig.w.nodes("d");
    assert_eq!((dedicated.len(), rig.w.node(dedicated[0]).state), (1, NodeState::Idle));
    // The preempted node still counts for its pool. Its task is active again, with no requeue or
    // retry counted.
    let counts = rig.w.cluster.node_counts(rig.pool().key);
    assert_eq!((counts.total(false), counts.count(false, NodeState::Preempted)), (4, 1));
    assert_eq!(rig.pool().allocation, AllocationState::Steady);
    let back: Vec<_> =
        tasks.iter().filter(|task| rig.w.record(**task).state() == TaskState::Active).collect();
    assert_eq!(back.len(), 1);
    let task = rig.w.record(*back[0]);
    assert_eq!((task.requeue_count, task.retry_count), (0, 0));
    let preempted = |rig: &Rig| {
        let nodes = rig.w.nodes("p");
        nodes.into_iter().filter(|node| rig.w.cluster.waits_for_host(*node)).collect::<Vec<_>>()
    };
    let [gone] = preempted(&rig)[..] else { panic!("one gave way") };
    assert!(names.contains(&rig.w.node(gone).id) && !before.contains(&gone));
    let reboot = NodeChange::Reboot(DeallocationOption::Requeue);
    assert_eq!(code(rig.w.change_node(gone, reboot)), RefusalCode::OperationNotValidOnNode);
    assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
    rig.settle();
    assert_eq!(preempted(&rig), [gone], "it waits");

    // Another host joins.
    let other = rig.w.host("b", 1);
    rig.settle();
    assert_eq!((rig.w.node(gone).state, rig.w.node(gone).host), (NodeState::Idle, other));
    assert_eq!(rig.w.cluster.nodes_on_host(host).count(), 4);
    rig.w.run(gone, *back[0]);
    assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
}

#[test]
fn as_few_nodes_as_make_room_give_way_and_idle_ones_first() {
    let (mut rig, _, tasks) = taken_by_low_priority();
    let idle = rig.w.nodes("p")[2];
    rig.w.exit(idle, rig.w.record(tasks[2]).attempt_ref(), 0);
    // This size needs two cores and 4 GiB.
    add_dedicated(&mut rig, "d", 1, "standard_a2_v2");
    assert_eq!(rig.w.nodes("d").len(), 1);
    let running = |rig: &Rig| {
        tasks.iter().filter(|task| rig.w.record(**task).state() == TaskState::Running).count()
    };
    assert_eq!(running(&rig), 2, "one was idle");
    assert!(rig.w.cluster.node(idle).is_none());
    // A node that fits on no host causes no preemption.
    add_dedicated(&mut rig, "large", 1, "standard_a8_v2");
    assert_eq!((rig.w.nodes("large").len(), running(&rig)), (0, 2));
    // Low-priority nodes preempt no other nodes, and dedicated nodes are never preempted.
    let spec = PoolSpec { target_low_priority: 2, ..pool_spec("low", 0, 1) };
    rig.w.ok(Action::PoolAdd { spec: Box::new(spec) });
    rig.settle();
    add_dedicated(&mut rig, "more", 4, "standard_a1_v2");
    assert_eq!((rig.w.nodes("low").len(), rig.w.nodes("more").len(), running(&rig)), (0, 2, 0));
    assert_eq!(rig.w.nodes("d").len(), 1);
}

#[test]
fn a_node_that_gave_way_has_nothing_to_do_with_its_old_host() {
    let (mut rig, old, _) = taken_by_low_priority();
    add_dedicated(&mut rig, "d", 1, "standard_a1_v2");
    let find =
        |rig: &Rig| rig.w.nodes("p").into_iter().find(|node| rig.w.cluster.waits_for_host(*node));
    let gone = find(&rig).unwrap();
    let peer = rig.w.cluster.host(old).unwrap().peer.clone();
    rig.w.ok(Action::HostDrain { peer, forced: false });
    rig.w.obey();
    assert!(rig.w.cluster.nodes_on_host(old).next().is_none());
    assert_eq!(find(&rig), Some(gone));
    assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
    let new = rig.w.host("b", 8);
    rig.settle();
    assert_eq!((rig.w.node(gone).state, rig.w.node(gone).host), (NodeState::Idle, new));
}

#[test]
fn an_idle_node_gives_way_before_one_that_runs_on_another_host() {
    let mut rig = Rig::new(0, |spec| spec.target_low_priority = 2);
    let hosts = [rig.w.host("a", 1), rig.w.host("b", 1)];
    rig.settle();
    rig.w.job("j", "p");
    let task = rig.w.task("j", "t");
    let on = |rig: &Rig, host| rig.w.cluster.nodes_on_host(host).next().unwrap().key;
    let busy = on(&rig, hosts[0]);
    let idle = on(&rig, hosts[1]);
    rig.w.run(busy, task);
    add_dedicated(&mut rig, "d", 1, "standard_a1_v2");
    assert_eq!(rig.w.record(task).state(), TaskState::Running);
    assert!(rig.w.cluster.node(idle).is_none() && rig.w.nodes("d").len() == 1);
}

#[test]
fn preempted_nodes_go_first_and_with_their_pool() {
    let (mut rig, ..) = taken_by_low_priority();
    add_dedicated(&mut rig, "d", 2, "standard_a1_v2");
    let counts = |rig: &Rig| {
        let counts = rig.w.cluster.node_counts(rig.pool().key);
        (counts.total(false), counts.count(false, NodeState::Preempted))
    };
    assert_eq!(counts(&rig), (4, 2));
    let pool = pool_id("p");
    let condition = Precondition::default();
    rig.w.ok(Action::PoolResize {
        pool: pool.clone(),
        condition: condition.clone(),
        dedicated: None,
        low_priority: Some(3),
        timeout: Span::from_secs(900),
        option: DeallocationOption::Requeue,
    });
    rig.settle();
    assert_eq!(counts(&rig), (3, 1));
    rig.w.ok(Action::PoolDelete { pool: pool.clone(), condition });
    rig.w.obey();
    assert!(rig.w.cluster.pool_by_id(ACCOUNT, &pool).is_none());
}

#[test]
fn a_deallocated_node_gives_its_room_to_others_and_keeps_its_place() {
    let mut rig = Rig::new(2, |_| ());
    let host = rig.w.host("a", 2);
    rig.settle();
    rig.w.job("j", "p");
    let task = rig.w.task("j", "t");
    let node = rig.w.nodes("p")[0];
    let name = rig.w.node(node).id.clone();
    rig.w.run(node, task);
    assert_eq!(
        code(rig.w.change_node(node, NodeChange::Start)),
        RefusalCode::OperationNotValidOnNode
    );
    // The stronger of two requests wins: deallocate beats reboot.
    rig.w.change_node(node, NodeChange::Deallocate(DeallocationOption::TaskCompletion)).unwrap();
    rig.w.change_node(node, NodeChange::Reboot(DeallocationOption::TaskCompletion)).unwrap();
    assert_eq!(rig.w.node(node).state, NodeState::Running);
    rig.w.exit(node, rig.w.record(task).attempt_ref(), 0);
    assert_eq!(rig.w.node(node).state, NodeState::Deallocating);
    rig.w.obey();
    rig.settle();
    let gone = *rig.w.nodes("p").iter().find(|node| rig.w.node(**node).id == name).unwrap();
    assert_eq!(rig.w.node(gone).state, NodeState::Deallocated);
    assert_eq!((rig.current(true), rig.pool().allocation), (2, AllocationState::Steady));
    assert_eq!(rig.w.cluster.nodes_on_host(host).count(), 1);
    assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());

    // Another pool takes the freed capacity, so the restarted node has to wait until a new host
    // joins.
    add_dedicated(&mut rig, "d", 1, "standard_a1_v2");
    assert_eq!(rig.w.nodes("d").len(), 1);
    rig.w.change_node(gone, NodeChange::Start).unwrap();
    rig.settle();
    assert_eq!(rig.w.node(gone).state, NodeState::Starting);
    let stop = NodeChange::Deallocate(DeallocationOption::Requeue);
    assert_eq!(code(rig.w.change_node(gone, stop)), RefusalCode::NodeBeingStarted);
    let other = rig.w.host("b", 1);
    rig.settle();
    assert_eq!((rig.w.node(gone).state, rig.w.node(gone).host), (NodeState::Idle, other));
    assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
}

#[test]
fn a_pool_without_nodes_says_who_has_the_room() {
    let mut rig = Rig::new(2, |_| ());
    let why = |rig: &Rig, pool: &str| {
        let key = rig.w.pool_key(pool);
        explain_no_capacity(&rig.w.cluster, rig.w.cluster.pool(key).unwrap()).unwrap_or_default()
    };
    assert!(why(&rig, "p").starts_with("no worker is large enough"));
    rig.w.host("h", 2);
    assert_eq!(why(&rig, "p"), "", "it is about to get its nodes");
    rig.settle();
    assert_eq!(why(&rig, "p"), "", "it has them");
    rig.w.ok(Action::PoolAdd { spec: Box::new(pool_spec("q", 1, 1)) });
    rig.settle();
    assert!(
        why(&rig, "q").starts_with("no worker has room for a 1-core node"),
        "{}",
        why(&rig, "q")
    );
}

#[test]
fn a_pool_of_machines_follows_them_and_takes_no_room() {
    let mut rig = Rig::new(4, |_| ());
    rig.w.host("a", 4);
    rig.settle();
    let spec = Box::new(pool_spec("main", 0, 1));
    rig.w.ok(Action::PoolAdd { spec: Box::new(PoolSpec { follows_machines: true, ..*spec }) });
    rig.settle();
    let main = rig.w.pool_key("main");
    let hosts =
        |rig: &Rig| rig.w.cluster.nodes_of(main, None).map(|node| node.host).collect::<Vec<_>>();
    assert_eq!((rig.current(true), hosts(&rig).len()), (4, 1), "the first pool fills the machine");
    let b = rig.w.host("b", 2);
    let c = rig.w.host("c", 2);
    rig.settle();
    assert_eq!(hosts(&rig)[1..], [b, c]);
    rig.w.ok(Action::HostDrain { peer: "peer-b".to_owned(), forced: false });
    rig.w.obey();
    rig.settle();
    assert_eq!(hosts(&rig)[1..], [c]);
    rig.w.ok(Action::HostLost { host: c });
    rig.settle();
    assert_eq!(hosts(&rig).len(), 2, "it may come back");
    rig.w.pass_ms(GONE_AFTER_MS);
    rig.settle();
    assert_eq!(
        (hosts(&rig).len(), rig.w.cluster.pool(main).unwrap().spec.target_dedicated),
        (1, 1)
    );
}

#[test]
fn a_pool_without_nodes_shares_a_machine_that_another_account_does_not_use() {
    use crate::scheduling::GIVES_WAY_METADATA;
    use crate::state::{Command, IdempotencyKey};
    let allows = |spec: &mut PoolSpec| {
        spec.metadata =
            vec![MetadataItem { name: GIVES_WAY_METADATA.to_owned(), value: "true".to_owned() }];
    };
    for (is_allowed, is_busy, expected) in [(true, false, 1), (false, false, 0), (true, true, 0)] {
        let mut rig = Rig::new(2, |spec| {
            if is_allowed {
                allows(spec)
            }
        });
        rig.w.host("a", 2);
        rig.settle();
        if is_busy {
            rig.w.job("j", "p");
            for (node, task) in rig.w.nodes("p").into_iter().zip(rig.w.tasks("j", 2)) {
                rig.w.run(node, task);
            }
        }
        rig.w.ok(Action::AccountAdd { name: "other".to_owned(), keys: vec![b"key".to_vec()] });
        let action = Action::PoolAdd { spec: Box::new(pool_spec("q", 2, 1)) };
        rig.w
            .apply(Command { account: AccountId(2), key: IdempotencyKey(u128::MAX), action })
            .unwrap();
        rig.settle();
        let other =
            rig.w.cluster.all_pools().find(|pool| pool.account == AccountId(2)).unwrap().key;
        assert_eq!(rig.w.cluster.nodes_of(other, None).count(), expected, "{is_allowed} {is_busy}");
        assert_eq!(rig.current(true), 2, "the other account keeps its nodes");
    }
}
