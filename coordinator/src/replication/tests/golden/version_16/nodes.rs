//! The packages with which a node ran its start task, and a node on a faulty disk.

use super::{check, is_raised, new_name};
use lote_core::state::Action;
use lote_core::state::command::{NodeChange, PackageChange};
use lote_core::state::testing::*;
use lote_types::model::{
    ApplicationId, DeallocationOption, NodeError, NodeKey, PackageReference, PackageVersion,
    TaskState,
};
use lote_types::protocol::host::NodePhase;
use lote_types::spec::{PoolSpec, StartTask};

/// After the raise, a new default version makes a node's start old, until it starts again.
pub fn old_starts(w: &mut World) {
    let id = new_name(w);
    let application = ApplicationId::new(&id).unwrap();
    add_default_version(w, &application);

    let packages = vec![PackageReference { application: application.clone(), version: None }];
    w.pool_with(PoolSpec {
        packages,
        start_task: Some(StartTask::default()),
        ..pool_spec(&id, 1, 1)
    });

    for restart in [reboot, reimage, reallocate, reboot_host] {
        let node = w.nodes(&id)[0];
        add_default_version(w, &application);
        assert_eq!(w.cluster.has_old_start(node), is_raised(w));

        restart(w, node);
        let node = w.nodes(&id)[0];
        w.ready(node);
        assert!(!w.cluster.has_old_start(node));
        check(w);
    }
}

/// Before the raise, a faulty disk requeues the node's tasks like any other error.
pub fn faulty_disk(w: &mut World) {
    let id = new_name(w);
    w.pool(&id, 1, 1);
    w.job(&id, &id);
    let node = w.nodes(&id)[0];
    let task = w.task(&id, "a");
    w.run(node, task);

    let code = NodeError::DISK_FAULT.to_owned();
    let errors = vec![NodeError { code, message: String::new(), details: Vec::new() }];
    w.ok(Action::NodeReport { node, phase: NodePhase::Unusable, start_task: None, errors });
    w.obey();
    assert_eq!(w.record(task).state() == TaskState::Running, is_raised(w));
}

fn add_default_version(w: &mut World, application: &ApplicationId) {
    let name = new_name(w);
    let change = PackageChange::Activate {
        version: PackageVersion::new(&name).unwrap(),
        container: "packages".to_owned(),
        blob: name,
        is_default: true,
    };
    w.ok(Action::ApplicationChange { application: application.clone(), change });
}

fn reboot(w: &mut World, node: NodeKey) {
    w.change_node(node, NodeChange::Reboot(DeallocationOption::Requeue)).unwrap();
    w.obey();
}

fn reimage(w: &mut World, node: NodeKey) {
    w.change_node(node, NodeChange::Reimage(DeallocationOption::Requeue)).unwrap();
    w.obey();
}

fn reallocate(w: &mut World, node: NodeKey) {
    let old = w.node(node).clone();
    w.change_node(node, NodeChange::Deallocate(DeallocationOption::Requeue)).unwrap();
    w.obey();

    let node = w.cluster.node_by_id(old.pool, &old.id).unwrap().key;
    w.change_node(node, NodeChange::Start).unwrap();
    w.ok(Action::NodeReturn { node, host: old.host });
}

fn reboot_host(w: &mut World, node: NodeKey) {
    let name = w.cluster.host(w.node(node).host).unwrap().name.clone();
    w.join(&name, 4, 2);
}
