//! The operating system that is stored with a node.

use super::{check, new_name};
use lote_core::state::command::NodeChange;
use lote_core::state::testing::*;
use lote_core::state::{Action, CommandOutcome, RefusalCode};
use lote_types::model::node_system::{NodeImage, SystemChoice};
use lote_types::model::{DeallocationOption, HostKey, NodeKey, PoolKey};
use lote_types::spec::PoolSpec;

const NAMES_A_SYSTEM: &str =
    r#"{"virtualMachineConfiguration":{"nodeAgentSKUId":"batch.node.el 9"}}"#;
const UNSUITABLE_OFFER: &str = "el 8=old";

fn add_pool(w: &mut World, spec: PoolSpec) -> PoolKey {
    let id = spec.id.clone();
    w.ok(Action::PoolAdd { spec: Box::new(PoolSpec { others: NAMES_A_SYSTEM.into(), ..spec }) });
    w.pool_key(id.as_str())
}

/// Connects a worker that was started with `--node-image OFFER`.
fn connect(w: &mut World, name: &str, offer: &str) -> HostKey {
    if w.cluster.member(name).is_none() {
        w.ok(admit_worker(name));
    }

    let mut capacity = capacity(4);
    capacity.labels.push(offer.parse::<NodeImage>().unwrap().label());
    let outcome = w.ok(host_joined(name, name, 1, capacity));
    let CommandOutcome::HostJoined(host) = outcome else { panic!("{outcome:?}") };
    host
}

fn image(w: &World, node: NodeKey) -> Option<&str> {
    w.cluster.node_system(node).map(|system| system.image.as_str())
}

pub fn placement_and_reimage(w: &mut World) {
    for (system, first_image, later_offer, later_image) in [
        (SystemChoice::Machine, None, "rocky", None),
        (SystemChoice::IfOffered, Some("alma"), "rocky", Some("rocky")),
        (SystemChoice::IfOffered, Some("alma"), UNSUITABLE_OFFER, None),
        (SystemChoice::Required, Some("alma"), UNSUITABLE_OFFER, Some("alma")),
    ] {
        let name = new_name(w);
        let pool = add_pool(w, PoolSpec { system, ..pool_spec(&name, 1, 1) });
        let host = connect(w, &name, "el 9=alma");
        let node = w.grant(pool, host, true);
        w.ready(node);

        connect(w, &name, later_offer);
        assert_eq!(image(w, node), first_image);
        check(w);

        w.change_node(node, NodeChange::Reimage(DeallocationOption::Requeue)).unwrap();
        w.obey();
        assert_eq!(image(w, w.nodes(&name)[0]), later_image);
    }
}

/// A worker without the required image gets neither a new node nor a returning one.
pub fn preempted_node(w: &mut World) {
    let system = SystemChoice::Required;
    let pool = add_pool(w, PoolSpec { system, target_low_priority: 1, ..pool_spec("spot", 0, 1) });
    let unsuitable = connect(w, "unsuitable", UNSUITABLE_OFFER);
    let first = connect(w, "first", "alma");
    let second = connect(w, "second", "rocky");

    let node_id = "refused".to_owned();
    let grant = Action::NodeGrant { pool, host: unsuitable, node_id, dedicated: false };
    assert_eq!(code(w.act(grant)), RefusalCode::Fenced);

    let node = w.grant(pool, first, false);
    w.ready(node);
    w.ok(Action::NodePreempt { node });
    w.obey();
    check(w);

    let node = w.nodes("spot")[0];
    assert_eq!(code(w.act(Action::NodeReturn { node, host: unsuitable })), RefusalCode::Fenced);
    w.ok(Action::NodeReturn { node, host: second });
    assert_eq!(image(w, node), Some("rocky"));
}
