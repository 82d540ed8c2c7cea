//! Applications and references to their packages (`files-and-storage.md` §8.1, §8.2).

use crate::state::command::{Action, NodeChange, PackageChange, Precondition};
use crate::state::testing::*;
use crate::state::{APPLICATIONS_MAX, CommandOutcome, PACKAGES_MAX, RefusalCode, Reply};
use lote_types::model::*;
use lote_types::spec::*;

fn app(id: &str) -> ApplicationId {
    ApplicationId::new(id).unwrap()
}

fn version(id: &str) -> PackageVersion {
    PackageVersion::new(id).unwrap()
}

fn change(w: &mut World, id: &str, change: PackageChange) -> Reply {
    w.act(Action::ApplicationChange { application: app(id), change })
}

fn activate(w: &mut World, id: &str, name: &str, is_default: bool) -> Reply {
    let container = "c".to_owned();
    let blob = format!("{id}/{name}");
    change(w, id, PackageChange::Activate { version: version(name), container, blob, is_default })
}

fn reference(id: &str, name: Option<&str>) -> PackageReference {
    PackageReference { application: app(id), version: name.map(version) }
}

fn add_pool(w: &mut World, id: &str, packages: Vec<PackageReference>) -> Reply {
    w.act(Action::PoolAdd { spec: Box::new(PoolSpec { packages, ..pool_spec(id, 0, 1) }) })
}

fn settings(default_version: Option<Option<&str>>, allow_updates: Option<bool>) -> PackageChange {
    let default_version = default_version.map(|name| name.map(version));
    PackageChange::Settings { display_name: None, allow_updates, default_version }
}

#[test]
fn packages_come_are_replaced_and_go() {
    let mut w = World::new();
    activate(&mut w, "Blender", "2.7", false).unwrap();
    w.pass_ms(5);
    activate(&mut w, "blender", "2.8", true).unwrap();
    activate(&mut w, "blender", "2.7", false).unwrap();
    let record = w.cluster.application(ACCOUNT, &app("BLENDER")).unwrap();
    let names: Vec<_> = record.packages.iter().map(|package| package.version.as_str()).collect();
    assert_eq!((record.id.as_str(), names), ("Blender", vec!["2.7", "2.8"]));
    assert_eq!(record.packages[0].activated, w.now);
    assert_eq!(record.resolve_version(None).unwrap().version, version("2.8"));
    assert_eq!(w.reload().digest(), w.cluster.digest());
    assert_eq!(
        code(change(&mut w, "blender", PackageChange::Remove)),
        RefusalCode::OperationInvalidForCurrentState
    );
    change(&mut w, "blender", PackageChange::Delete { version: version("2.8") }).unwrap();
    assert_eq!(w.cluster.application(ACCOUNT, &app("blender")).unwrap().default_version, None);
    let gone = PackageChange::Delete { version: version("2.8") };
    assert_eq!(code(change(&mut w, "blender", gone)), RefusalCode::ApplicationNotFound);
    change(&mut w, "blender", PackageChange::Delete { version: version("2.7") }).unwrap();
    change(&mut w, "blender", PackageChange::Remove).unwrap();
    assert!(w.cluster.application(ACCOUNT, &app("blender")).is_none());
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

#[test]
fn without_updates_packages_are_added_only() {
    let mut w = World::new();
    activate(&mut w, "a", "1", true).unwrap();
    change(&mut w, "a", settings(None, Some(false))).unwrap();
    assert_eq!(
        code(activate(&mut w, "a", "1", false)),
        RefusalCode::OperationInvalidForCurrentState
    );
    let delete = PackageChange::Delete { version: version("1") };
    assert_eq!(code(change(&mut w, "a", delete)), RefusalCode::OperationInvalidForCurrentState);
    activate(&mut w, "a", "2", false).unwrap();
    change(&mut w, "a", settings(Some(Some("2")), None)).unwrap();
    assert_eq!(
        code(change(&mut w, "a", settings(Some(Some("3")), None))),
        RefusalCode::ApplicationNotFound
    );
    assert_eq!(
        w.cluster.application(ACCOUNT, &app("a")).unwrap().default_version,
        Some(version("2"))
    );
}

#[test]
fn there_are_bounds() {
    let mut w = World::new();
    for n in 0..PACKAGES_MAX {
        activate(&mut w, "a", &n.to_string(), false).unwrap();
    }
    assert_eq!(
        code(activate(&mut w, "a", "more", false)),
        RefusalCode::OperationInvalidForCurrentState
    );
    for n in 1..APPLICATIONS_MAX {
        activate(&mut w, &format!("a{n}"), "1", false).unwrap();
    }
    assert_eq!(
        code(activate(&mut w, "b", "1", false)),
        RefusalCode::OperationInvalidForCurrentState
    );
}

#[test]
fn references_must_be_there_when_they_are_made() {
    let mut w = World::new();
    activate(&mut w, "a", "1", false).unwrap();
    activate(&mut w, "a-b", "1", true).unwrap();
    activate(&mut w, "a_b", "1", true).unwrap();
    for (packages, why) in [
        (vec![reference("x", None)], "no application `x`"),
        (vec![reference("a", Some("2"))], "no version `2`"),
        (vec![reference("a", None)], "no default version"),
        (vec![reference("a-b", None), reference("a_b", None)], "`a_b` would set the same"),
        (vec![reference("a", Some("1")); 11], "at most 10"),
    ] {
        let refusal = add_pool(&mut w, "p", packages).unwrap_err();
        assert_eq!(refusal.code, RefusalCode::InvalidApplicationPackageReferences);
        assert!(refusal.detail.contains(why), "{}", refusal.detail);
    }
    add_pool(&mut w, "p", vec![reference("a", Some("1")), reference("a-b", None)]).unwrap();
    assert_eq!(w.pool_record("p").spec.packages.len(), 2);
    let patch = |packages| Action::PoolPatch {
        pool: pool_id("p"),
        condition: Precondition::default(),
        patch: Box::new(PoolPatch { packages: Some(packages), ..PoolPatch::default() }),
    };
    assert_eq!(
        code(w.act(patch(vec![reference("x", None)]))),
        RefusalCode::InvalidApplicationPackageReferences
    );
    w.ok(patch(Vec::new()));
    assert_eq!(w.pool_record("p").spec.packages, []);
    assert_eq!(w.reload().digest(), w.cluster.digest());
    // A bad reference fails only its own task; a bad reference of a job manager refuses the whole
    // job.
    w.job("j", "p");
    let task = |id: &str, name: &str| {
        let mut task = task_add(id);
        task.spec.packages = vec![reference("a", Some(name))];
        task
    };
    let tasks = vec![task("good", "1"), task("bad", "2")];
    let CommandOutcome::TasksAdded(results) = w.ok(Action::TasksAdd { job: job_id("j"), tasks })
    else {
        panic!()
    };
    assert!(results[0].1.is_ok());
    let refused = results[1].1.as_ref().unwrap_err().code;
    assert_eq!(refused, RefusalCode::InvalidApplicationPackageReferences);
}

#[test]
fn spec_j_s13_an_auto_pool_with_packages_that_are_not_there() {
    let mut w = World::new();
    let auto = AutoPool {
        prefix: String::new(),
        lifetime: PoolLifetime::Job,
        keep_alive: false,
        pool: PoolSpec { packages: vec![reference("a", None)], ..pool_spec("x", 0, 1) },
    };
    w.ok(Action::JobAdd {
        spec: Box::new(JobSpec { auto_pool: Some(Box::new(auto)), ..job_spec("j", "x") }),
    });
    let job = w.job_record("j");
    assert_eq!(job.state, JobState::Completed);
    let error = job.scheduling_error.as_ref().unwrap();
    assert_eq!(error.code, "InvalidApplicationPackageReferencesInAutoPool");
}

#[test]
fn a_start_is_old_from_a_new_default_version_until_the_reboot() {
    let mut w = World::new();
    activate(&mut w, "tool", "1", true).unwrap();
    let mut add_node = |id, start_task, name| {
        let packages = vec![reference("tool", name)];
        w.pool_with(PoolSpec { packages, start_task, ..pool_spec(id, 1, 1) });
        w.nodes(id)[0]
    };
    let installing = add_node("installing", Some(StartTask::default()), None);
    let pinned = add_node("pinned", Some(StartTask::default()), Some("1"));
    let plain = add_node("plain", None, None);

    let are_old =
        |w: &World| [installing, pinned, plain].map(|node| w.reload().has_old_start(node));
    let needs_reboot = |w: &World| {
        w.cluster.node_with_old_start(w.cluster.pool(w.pool_key("installing")).unwrap()).is_some()
    };
    assert_eq!((are_old(&w), needs_reboot(&w)), ([false; 3], false));

    activate(&mut w, "tool", "2", true).unwrap();
    assert_eq!((are_old(&w), needs_reboot(&w)), ([true, false, false], true));

    w.change_node(installing, NodeChange::Reboot(DeallocationOption::Requeue)).unwrap();
    assert_eq!((are_old(&w), needs_reboot(&w)), ([true, false, false], false));

    w.obey();
    assert_eq!((are_old(&w), needs_reboot(&w)), ([false; 3], false));
}
