//! Where the nodes of a pool that names a system are placed, and which image they get.

use super::*;
use lote_types::model::pools::node_system::{NodeImage, SystemChoice};
use serde_json::json;

fn pool_of_two(choice: SystemChoice) -> Rig {
    Rig::new(2, |spec| {
        spec.system = choice;
        let machine = json!({ "nodeAgentSKUId": "batch.node.el 9" });
        spec.others =
            json!({ "virtualMachineConfiguration": machine }).to_string().parse().unwrap();
    })
}

fn join(rig: &mut Rig, name: &str, offer: &str) {
    let mut capacity = capacity(8);
    capacity.labels.push(offer.parse::<NodeImage>().unwrap().label());

    let peer = format!("peer-{name}");
    if rig.w.cluster.member(&peer).is_none() {
        rig.w.ok(admit_worker(&peer));
    }
    rig.w.ok(host_joined(&peer, name, 1, capacity));
}

/// The sorted images of the nodes, as a restarted coordinator reads them.
fn images(rig: &mut Rig) -> Vec<String> {
    rig.settle();
    let cluster = rig.w.reload();
    let systems = cluster.all_nodes().map(|node| cluster.node_system(node.key));
    let mut images: Vec<String> =
        systems.map(|system| system.map_or("-", |system| &system.image).to_owned()).collect();
    images.sort();
    images
}

#[test]
fn the_pools_choice_decides_the_workers_and_the_systems() {
    for (choice, expected, is_mixed) in [
        (SystemChoice::Machine, ["-", "-"], false),
        (SystemChoice::IfOffered, ["-", "alma"], true),
        (SystemChoice::Required, ["alma", "alma"], false),
    ] {
        let mut rig = pool_of_two(choice);
        join(&mut rig, "a", "el 9=alma");
        join(&mut rig, "b", "el 8=old");

        assert_eq!(images(&mut rig), expected);
        assert_eq!(rig.w.cluster.has_mixed_systems(rig.pool()), is_mixed);
    }
}

#[test]
fn a_start_task_that_wants_root_goes_where_its_system_is_offered() {
    let share = json!([{ "nfsMountConfiguration": { "source": "nas:/data" } }]);
    for (elevation, mounts, expected) in [
        (ElevationLevel::Admin, json!([]), ["alma", "alma"]),
        (ElevationLevel::Admin, share, ["-", "alma"]),
        (ElevationLevel::NonAdmin, json!([]), ["-", "alma"]),
    ] {
        let mut rig = Rig::new(2, |spec| {
            let user_identity = UserIdentity::AutoUser { scope: AutoUserScope::Pool, elevation };
            spec.start_task = Some(StartTask { user_identity, ..StartTask::default() });
            spec.system = SystemChoice::IfOffered;
            let machine = json!({ "nodeAgentSKUId": "batch.node.el 9" });
            let others =
                json!({ "virtualMachineConfiguration": machine, "mountConfiguration": mounts });
            spec.others = others.to_string().parse().unwrap();
        });
        join(&mut rig, "a", "el 8=old");
        join(&mut rig, "b", "el 9=alma");

        assert_eq!(images(&mut rig), expected);
    }
}

#[test]
fn only_a_reimage_changes_the_system_of_a_node() {
    for (choice, later_offer, expected) in [
        (SystemChoice::IfOffered, "rocky", ["alma", "rocky"]),
        (SystemChoice::IfOffered, "el 8=old", ["-", "alma"]),
        (SystemChoice::Required, "el 8=old", ["alma", "alma"]),
    ] {
        let mut rig = pool_of_two(choice);
        join(&mut rig, "a", "alma");
        rig.settle();
        join(&mut rig, "a", later_offer);
        assert_eq!(images(&mut rig), ["alma", "alma"]);

        let node = rig.w.cluster.all_nodes().next().unwrap().clone();
        let change = NodeChange::Reimage(DeallocationOption::Requeue);
        rig.w.ok(Action::NodeChange { pool: pool_id("p"), node: node.id, change });
        rig.w.ok(Action::NodeGone { node: node.key });
        assert_eq!(images(&mut rig), expected);
    }
}
