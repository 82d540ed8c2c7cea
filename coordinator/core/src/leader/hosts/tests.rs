use super::*;
use crate::leader::reconcile::{Reconciliation, next_take_back_command};
use crate::state::TaskPlace;
use crate::state::testing::World;
use lote_types::model::TaskKey;

const LEASE_MS: u64 = 10_000;

struct Rig {
    w: World,
    hosts: Hosts,
    host: HostKey,
    node: NodeKey,
    tasks: Vec<TaskKey>,
    ms: u64,
}

impl Rig {
    /// Creates a host with one node of four slots, and four unassigned tasks.
    fn new() -> Rig {
        let mut w = World::new();
        w.pool("p", 1, 4);
        let node = w.nodes("p")[0];
        let host = w.node(node).host;
        w.job("j", "p");
        let tasks = w.tasks("j", 4);
        let now = LeaderTime { time: w.now, ms: 0 };
        let mut hosts = Hosts::new(now, LEASE_MS, &w.cluster);
        while let Some(HostsEffect::Propose(proposal)) = hosts.allocate(now, &w.cluster) {
            proposal.actions().into_iter().for_each(|action| drop(w.ok(action)));
            hosts.on_answer(now, &w.cluster, &proposal, true);
        }
        w.take_events();
        Rig { w, hosts, host, node, tasks, ms: 0 }
    }

    fn now(&self) -> LeaderTime {
        LeaderTime { time: self.w.now, ms: self.ms }
    }

    fn compare(&self, has: &[(NodeKey, AttemptRef)]) -> Reconciliation {
        Reconciliation::compare(&self.w.cluster, self.host, has)
    }

    fn welcome(&mut self, session: u64, plan: &Reconciliation) -> Vec<HostsEffect> {
        let nodes = plan.nodes.clone();
        let attempts = plan.attempts();
        let welcomed = WelcomedHost {
            host: self.host,
            session,
            boot: BootId(1),
            lease_ms: LEASE_MS,
            nodes,
            attempts,
        };
        self.hosts.on_welcomed(self.now(), &self.w.cluster, welcomed)
    }

    /// Passes the events since the last call to `Hosts`.
    fn hear(&mut self) -> Vec<HostsEffect> {
        let events = self.w.take_events();
        self.hosts.on_events(self.now(), &self.w.cluster, &events)
    }

    fn launch(&self, session: u64, attempts: &[AttemptRef]) -> HostsEffect {
        HostsEffect::Launch { session, node: self.node, attempts: attempts.to_vec() }
    }

    fn tick_at(&mut self, ms: u64) -> Vec<HostsEffect> {
        self.ms = ms;
        self.hosts.on_tick(self.now(), &self.w.cluster)
    }

    fn lost(&self, is_again: bool) -> HostsEffect {
        HostsEffect::Propose(HostsProposal::HostLost { host: self.host, is_again })
    }
}

#[test]
fn what_is_assigned_is_launched_once_whenever_the_host_comes_back() {
    let mut rig = Rig::new();
    let node = rig.node;
    let before = rig.w.assign(node, &rig.tasks[..1]);
    let plan = rig.compare(&[]);
    assert_eq!(plan.resend, [(node, before.clone())]);
    let between = rig.w.assign(node, &rig.tasks[1..2]);
    assert_eq!(rig.welcome(7, &plan), [rig.launch(7, &between)]);
    // The events of both assignments arrive only now.
    assert_eq!(rig.hear(), []);
    let after = rig.w.assign(node, &rig.tasks[2..3]);
    assert_eq!(rig.hear(), [rig.launch(7, &after)]);
}

#[test]
fn what_an_earlier_boot_had_is_not_sent_again_while_it_is_taken_back() {
    let mut rig = Rig::new();
    let tasks = rig.w.tasks("j", 600);
    for some in tasks.chunks(100) {
        rig.w.assign(rig.node, some);
    }
    let boot = rig.w.cluster.host(rig.host).unwrap().boot;
    rig.w.join("p-host-0", 4, boot.0 + 1);
    assert_eq!(rig.compare(&[]).resend.len(), 1, "this takes more than one command");
    while let Some(action) = next_take_back_command(&rig.w.cluster, rig.host) {
        rig.w.ok(action);
    }
    assert_eq!(rig.compare(&[]).resend, []);
    assert!(tasks.iter().all(|task| rig.w.record(*task).place == TaskPlace::Ready));
}

#[test]
fn what_was_given_and_taken_back_before_the_host_was_there_ends_its_session() {
    let mut rig = Rig::new();
    let plan = rig.compare(&[]);
    rig.w.assign(rig.node, &rig.tasks[..1]);
    rig.w.terminate("j").unwrap();
    assert!(rig.welcome(7, &plan).contains(&HostsEffect::End { session: 7 }));
}

#[test]
fn a_new_session_ends_the_one_before_and_the_end_of_that_says_nothing() {
    let mut rig = Rig::new();
    let plan = rig.compare(&[]);
    rig.welcome(7, &plan);
    assert!(rig.welcome(8, &plan).contains(&HostsEffect::End { session: 7 }));
    assert_eq!(rig.hosts.on_session_over(&rig.w.cluster, rig.host, 7), []);
    let unknown = HostsEffect::Propose(HostsProposal::HostUnknown { host: rig.host });
    assert_eq!(rig.hosts.on_session_over(&rig.w.cluster, rig.host, 8), [unknown]);
}

#[test]
fn a_host_is_lost_a_lease_and_a_tenth_after_it_was_heard_and_said_to_be_until_that_is_taken() {
    let mut rig = Rig::new();
    rig.tick_at(0);
    assert!(!rig.tick_at(11_999).contains(&rig.lost(false)));
    assert_eq!(rig.tick_at(12_000), [rig.lost(false)]);
    assert_eq!(rig.tick_at(12_250), [], "it is being said");
    let HostsEffect::Propose(proposal) = rig.lost(false) else { unreachable!() };
    rig.hosts.on_answer(rig.now(), &rig.w.cluster, &proposal, false);
    assert_eq!(rig.tick_at(12_500), [rig.lost(true)]);
    rig.w.ok(Action::HostLost { host: rig.host });
    rig.hosts.on_answer(rig.now(), &rig.w.cluster, &proposal, true);
    assert_eq!(rig.tick_at(12_750), []);
}

#[test]
fn a_host_that_says_hello_is_not_lost_while_it_is_welcomed() {
    let mut rig = Rig::new();
    rig.tick_at(0);
    rig.ms = 11_000;
    assert_eq!(rig.hosts.on_hello(rig.now(), rig.host, 7, BootId(1)), None);
    assert!(!rig.tick_at(12_500).contains(&rig.lost(false)));
}

#[test]
fn another_machine_with_the_identity_of_one_that_is_here_is_told_from_it_by_its_boot() {
    let mut rig = Rig::new();
    let plan = rig.compare(&[]);
    rig.welcome(7, &plan);
    assert_eq!(
        rig.hosts.on_hello(rig.now(), rig.host, 8, BootId(1)),
        None,
        "its worker was started again"
    );
    assert_eq!(rig.hosts.on_hello(rig.now(), rig.host, 9, BootId(2)), Some(7));
}

#[test]
fn a_hello_counts_only_until_the_host_says_hello_again() {
    let mut rig = Rig::new();
    rig.hosts.on_hello(rig.now(), rig.host, 7, BootId(1));
    assert!(rig.hosts.is_newest(rig.host, 7));
    rig.hosts.on_hello(rig.now(), rig.host, 8, BootId(1));
    assert!(!rig.hosts.is_newest(rig.host, 7));
    assert!(rig.hosts.is_newest(rig.host, 8));
    let plan = rig.compare(&[]);
    rig.welcome(8, &plan);
    assert_eq!(rig.welcome(7, &plan), [HostsEffect::End { session: 7 }], "it came late");
}

#[test]
fn a_host_hears_of_many_deleted_tasks_in_few_messages() {
    let mut rig = Rig::new();
    rig.welcome(7, &rig.compare(&[]));
    for task in rig.w.tasks("j", 300) {
        let attempt = rig.w.run(rig.node, task);
        rig.w.exit(rig.node, attempt, 0);
    }
    rig.hear();
    rig.w.delete("j").unwrap();
    while let Some(cursor) = rig.w.cluster.cursors().min() {
        rig.w.ok(Action::Continue { cursor });
    }
    let cleaned = rig.hear().into_iter().filter_map(|effect| match effect {
        HostsEffect::Say { message: LeaderMessage::Clean { directories, .. }, .. } => {
            Some(directories.len())
        }
        _ => None,
    });
    assert_eq!(cleaned.collect::<Vec<_>>(), [256, 44]);
}
