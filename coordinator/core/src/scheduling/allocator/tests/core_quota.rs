use super::*;
use crate::scheduling::{GIVES_WAY_METADATA, NodeTotals, explain_resize_error};

const REACHED: [&str; 1] = ["AccountCoreQuotaReached"];

impl Rig {
    fn set_quota(&mut self, cores: u32) {
        self.w.ok(Action::CoreQuotaSet { cores: Some(cores) });
    }

    fn cores(&self, account: AccountId) -> u32 {
        NodeTotals::of_account(&self.w.cluster, account).cores
    }

    /// Adds a second account with a quota, and its pool.
    fn add_team(&mut self, quota: u32, pool: PoolSpec) -> AccountId {
        let team = self.w.account("team");
        self.w.act_as(team, Action::CoreQuotaSet { cores: Some(quota) }).unwrap();
        self.w.act_as(team, Action::PoolAdd { spec: Box::new(pool) }).unwrap();
        team
    }
}

/// The pool `p` has asked for eight nodes on a host with eight cores.
fn rig_at_quota(cores: u32) -> Rig {
    let mut rig = Rig::new(8, |_| ());
    rig.w.host("a", 8);
    rig.set_quota(cores);
    rig.settle();
    rig
}

#[test]
fn a_resize_ends_at_the_quota_and_can_be_repeated_once_that_is_raised() {
    let mut rig = rig_at_quota(3);
    assert_eq!(rig.current(true), 3);
    assert_eq!(rig.errors(), REACHED);
    assert!(!can_resize_again(&rig.w.cluster, rig.pool()));
    assert_eq!(rig.w.reload().core_quota(ACCOUNT), Some(3));

    rig.w.ok(Action::CoreQuotaSet { cores: None });
    assert!(can_resize_again(&rig.w.cluster, rig.pool()));
    rig.w.resize("p", 8, DeallocationOption::Requeue).unwrap();
    rig.settle();
    assert_eq!(rig.current(true), 8);
}

#[test]
fn all_pools_both_priorities_and_unanswered_grants_share_the_quota() {
    let mut rig = Rig::new(1, |spec| spec.target_low_priority = 8);
    let large = PoolSpec { vm_size: "standard_a4_v2".to_owned(), ..pool_spec("large", 2, 1) };
    rig.w.ok(Action::PoolAdd { spec: Box::new(large) });
    rig.w.host("a", 32);
    rig.set_quota(7);

    let grants = rig.plan();
    assert_eq!(rig.plan(), []);
    for grant in grants {
        rig.w.ok(grant.action());
        rig.allocator.on_answer(&grant);
    }

    rig.settle();
    assert_eq!((rig.current(true), rig.current(false), rig.cores(ACCOUNT)), (1, 2, 7));
    assert_eq!(rig.errors(), REACHED);
}

#[test]
fn a_new_pool_waits_for_the_cores_of_a_deleted_one() {
    let mut rig = rig_at_quota(3);
    rig.w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Precondition::default() });
    rig.w.ok(Action::PoolAdd { spec: Box::new(pool_spec("next", 3, 1)) });
    assert_eq!(rig.plan(), []);
    let reason = explain_no_capacity(&rig.w.cluster, rig.w.pool_record("next"));
    assert!(reason.unwrap().contains("core quota is 3"));

    rig.w.obey();
    rig.settle();
    assert_eq!(rig.w.nodes("next").len(), 3);
}

#[test]
fn lost_nodes_are_replaced_at_the_quota_and_stay_above_it() {
    for (quota, replaced) in [(3, 3), (0, 0)] {
        let mut rig = rig_at_quota(3);
        let lost = rig.w.node(rig.w.nodes("p")[0]).host;
        let other = rig.w.host("b", 8);
        rig.set_quota(quota);
        rig.w.ok(Action::HostLost { host: lost });
        rig.w.pass_ms(GONE_AFTER_MS);

        rig.settle();
        assert_eq!(rig.w.cluster.nodes_on_host(other).count(), replaced);
        assert_eq!(rig.current(true), 3);
    }
}

#[test]
fn a_team_preempts_only_for_nodes_that_it_may_have() {
    let mut rig = Rig::new(0, |spec| spec.target_low_priority = 8);
    rig.w.host("a", 8);
    rig.settle();

    let team = rig.add_team(3, pool_spec("first", 2, 1));
    rig.w.act_as(team, Action::PoolAdd { spec: Box::new(pool_spec("second", 8, 1)) }).unwrap();
    rig.settle();

    let actions = rig.w.log.iter().map(|(_, command)| &command.action);
    assert_eq!(actions.filter(|action| matches!(action, Action::NodePreempt { .. })).count(), 3);
    assert_eq!((rig.cores(ACCOUNT), rig.cores(team)), (5, 3));
}

#[test]
fn preempted_nodes_return_only_within_the_quota() {
    let mut rig = Rig::new(0, |spec| spec.target_low_priority = 4);
    rig.w.host("a", 4);
    rig.settle();
    rig.add_team(4, pool_spec("q", 4, 1));
    rig.settle();

    rig.set_quota(1);
    rig.w.host("b", 4);
    assert!(matches!(rig.plan()[..], [AllocatorDecision::Return { .. }]));
    assert_eq!(rig.plan(), []);
}

#[test]
fn idle_nodes_give_way_only_within_the_quota() {
    let gives_way = MetadataItem { name: GIVES_WAY_METADATA.to_owned(), value: "true".to_owned() };
    let mut rig = Rig::new(2, |spec| spec.metadata = vec![gives_way]);
    rig.w.host("a", 2);
    rig.settle();

    let team = rig.add_team(1, pool_spec("first", 1, 1));
    rig.w.act_as(team, Action::PoolAdd { spec: Box::new(pool_spec("second", 1, 1)) }).unwrap();
    rig.settle();
    assert_eq!(rig.cores(team), 1);
}

#[test]
fn a_pool_of_machines_gets_those_that_fit_and_rests_until_the_quota_is_raised() {
    let mut rig = Rig::new(0, |spec| spec.follows_machines = true);
    for (name, cores) in [("a", 4), ("b", 8), ("c", 2)] {
        rig.w.host(name, cores);
    }
    rig.set_quota(7);
    rig.settle();
    assert_eq!(rig.cores(ACCOUNT), 6);
    assert_eq!(rig.errors(), REACHED);

    rig.set_quota(14);
    rig.settle();
    assert_eq!(rig.cores(ACCOUNT), 14);
    assert!(rig.errors().is_empty());
}

#[test]
fn a_freed_quota_is_not_reported_as_used() {
    let mut rig = rig_at_quota(3);
    rig.w.ok(Action::PoolAdd { spec: Box::new(pool_spec("next", 1, 1)) });
    rig.settle();
    let explain = |rig: &Rig| {
        let pool = rig.w.pool_record("next");
        explain_resize_error(&rig.w.cluster, pool, &pool.resize_errors[0]).to_owned()
    };
    assert!(explain(&rig).contains("its nodes have 3"));

    rig.w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Precondition::default() });
    rig.w.obey();
    rig.settle();
    assert!(explain(&rig).contains("allows another node"));
}
