use super::*;

const SMALL: &str = "standard_a1_v2";
const WHOLE: &str = "standard_a2_v2";
const TOO_LARGE: &str = "standard_d8s_v3";

/// A personal queue with two cores, whose pool `p` has not been served yet.
fn queue(size: &str, dedicated: u32, low_priority: u32) -> Rig {
    let mut rig = Rig::new(dedicated, |spec| {
        spec.vm_size = size.to_owned();
        spec.target_low_priority = low_priority;
    });

    let mut offered = capacity(2);
    offered.mark_as_personal_machine();
    rig.w.host("laptop", 2);
    rig.w.ok(host_joined("peer-laptop", "laptop", 1, offered));
    rig
}

fn placed(rig: &Rig, pool: &str) -> Vec<NodeKey> {
    rig.w.nodes(pool).into_iter().filter(|node| !rig.w.cluster.has_no_host(*node)).collect()
}

#[test]
fn a_pool_that_is_too_large_gets_one_node_and_a_remedy() {
    for (dedicated, low_priority) in [(4, 0), (0, 4), (2, 2)] {
        let mut rig = queue(TOO_LARGE, dedicated, low_priority);
        assert_eq!(explain_no_capacity(&rig.w.cluster, rig.pool()), None);

        rig.settle();
        assert_eq!(placed(&rig, "p").len(), 1);
        assert!(rig.pool().resize_errors[0].message.contains("--cores N`, and count 8 for each"));
    }
}

#[test]
fn first_nodes_keep_to_the_quota() {
    let mut rig = queue(TOO_LARGE, 1, 0);
    let second = PoolSpec { vm_size: TOO_LARGE.to_owned(), ..pool_spec("q", 1, 1) };
    rig.w.ok(Action::PoolAdd { spec: Box::new(second) });
    rig.w.ok(Action::CoreQuotaSet { cores: Some(8) });

    rig.settle();
    assert_eq!((placed(&rig, "p").len(), placed(&rig, "q").len()), (1, 0));
}

#[test]
fn the_first_node_is_proposed_once() {
    let mut rig = queue(TOO_LARGE, 2, 2);
    assert_eq!(rig.plan().len(), 1);
    assert_eq!(rig.plan(), []);
}

#[test]
fn a_second_pool_starts_and_the_first_keeps_its_nodes() {
    for (first_size, second_size, asked, granted) in [
        (TOO_LARGE, TOO_LARGE, 4, 1),
        (TOO_LARGE, SMALL, 4, 2),
        (WHOLE, WHOLE, 4, 1),
        (SMALL, TOO_LARGE, 4, 1),
        (SMALL, SMALL, 1, 1),
    ] {
        let mut rig = queue(first_size, 0, 4);
        rig.settle();
        let before = placed(&rig, "p");

        add_dedicated(&mut rig, "second", asked, second_size);
        assert_eq!(placed(&rig, "second").len(), granted, "{first_size} {second_size}");
        assert_eq!(placed(&rig, "p"), before, "{first_size} {second_size}");
    }
}

#[test]
fn further_dedicated_nodes_still_preempt_and_one_node_returns() {
    let mut rig = queue(SMALL, 0, 2);
    rig.settle();

    add_dedicated(&mut rig, "second", 2, SMALL);
    assert_eq!(placed(&rig, "second").len(), 2);
    assert_eq!(placed(&rig, "p").len(), 1);
}

#[test]
fn a_machine_with_real_room_comes_first() {
    let mut rig = queue(TOO_LARGE, 4, 0);
    let server = rig.w.host("server", 16);
    rig.settle();

    let [node] = placed(&rig, "p")[..] else { panic!("the server has room for one node") };
    assert_eq!(rig.w.node(node).host, server);
}
