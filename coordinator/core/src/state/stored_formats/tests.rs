use crate::state::command::{
    Action, Command, IdempotencyKey, SIZE_MAX, ScheduleOperation, TaskAdd,
};
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::subjects::accounts::audit::{AuditActor, AuditedChange};
use crate::state::testing::*;
use crate::state::{ClusterVersion, CommandOutcome, Precondition, read_task_spec};
use lote_types::model::*;
use lote_types::protocol::codec;
use lote_types::spec::*;

fn raise(w: &mut World, to: ClusterVersion) {
    w.ok(Action::VersionRaise { to, witnesses: Vec::new() });
}

/// The version byte of each row that holds a spec or part of a spec.
fn spec_rows(w: &World) -> Vec<(StoreTable, u8)> {
    use StoreTable::*;
    let tables = [
        Pool,
        PoolCold,
        PoolExtras,
        Job,
        JobCold,
        JobExtras,
        Schedule,
        ScheduleCold,
        ScheduleExtras,
        TaskSpec,
        TaskExtras,
    ];
    let rows = w.rows.iter().map(|(key, row)| (keys::split(key).unwrap().1, row[1]));
    rows.filter(|(table, _)| tables.contains(table)).collect()
}

fn with_token(id: &str) -> TaskAdd {
    let mut task = task_add(id);
    task.spec.has_token = true;
    task
}

/// Creates a pool, a job with a task, and a schedule without jobs, each stored with all rows of the
/// older releases' format.
fn released_world() -> World {
    let mut w = World::unsaid();
    raise(&mut w, ClusterVersion::V9);
    let registries =
        vec![Registry { server: "r".into(), username: "u".into(), password: "p".into() }];
    w.pool_with(PoolSpec { registries, ..pool_spec("p", 0, 1) });
    let spec = task_add("prepare").spec;
    let constraints = TaskConstraints::default();
    let preparation =
        PreparationTask { spec, constraints, wait_for_success: true, rerun_on_reboot: true };
    let job = JobSpec { preparation: Some(Box::new(preparation)), ..job_spec("j", "p") };
    w.job_with(job.clone());
    w.task_with("j", with_token("t"));
    let recurrence =
        Recurrence { not_before: Some(w.now.plus_ms(3_600_000)), ..Recurrence::default() };
    let spec = Box::new(ScheduleSpec::new(ScheduleId::new("s").unwrap(), recurrence, job));
    w.ok(Action::ScheduleAdd { spec });
    w
}

fn change_schedule(w: &mut World, change: ScheduleOperation) {
    let schedule = ScheduleId::new("s").unwrap();
    w.ok(Action::ScheduleChange { schedule, condition: Precondition::default(), change });
}

fn delete_all(w: &mut World) {
    w.delete("j").unwrap();
    change_schedule(w, ScheduleOperation::Delete);
    w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Precondition::default() });
    w.obey();
}

#[test]
fn a_record_gets_one_row_with_its_first_change_after_the_raise() {
    let mut w = released_world();
    let released = spec_rows(&w);
    assert!(
        released.len() == 11 && released.iter().all(|(_, version)| *version == 1),
        "{released:?}"
    );
    let pool = w.pool_record("p").spec.clone();
    let job = w.job_record("j").spec.clone();
    raise(&mut w, ClusterVersion::V10);
    assert_eq!(spec_rows(&w), released, "the raise rewrites nothing");

    w.resize("p", 0, DeallocationOption::Requeue).unwrap();
    w.disable("j", DisableTasks::Wait).unwrap();
    change_schedule(&mut w, ScheduleOperation::Disable);
    let today = [
        (StoreTable::Pool, 2),
        (StoreTable::Job, 2),
        (StoreTable::TaskSpec, 1),
        (StoreTable::Schedule, 2),
        (StoreTable::TaskExtras, 1),
    ];
    assert_eq!(spec_rows(&w), today);
    let reloaded = w.reload();
    assert_eq!(reloaded.digest(), w.cluster.digest());
    assert_eq!(reloaded.pool_by_id(ACCOUNT, &pool.id).unwrap().spec.registries, pool.registries);
    assert_eq!(reloaded.job_by_id(ACCOUNT, &job.id).unwrap().spec, job);
    delete_all(&mut w);
    assert_eq!(spec_rows(&w), []);
}

#[test]
fn no_released_row_outlives_its_record() {
    for version in [ClusterVersion::V9, ClusterVersion::V10] {
        let mut w = released_world();
        raise(&mut w, version);
        delete_all(&mut w);
        assert_eq!(spec_rows(&w), [], "version {version}");
    }
}

#[test]
fn the_spec_of_a_task_is_read_in_either_form() {
    let mut w = released_world();
    raise(&mut w, ClusterVersion::V10);
    w.task_with("j", with_token("new"));
    for id in ["t", "new"] {
        let read = |key: &[u8]| Ok::<_, codec::Error>(w.rows.get(key));
        let spec = read_task_spec(ACCOUNT, w.task_named("j", id).key, read).unwrap();
        assert_eq!(spec, Some(with_token(id).spec));
    }
}

#[test]
fn an_add_that_is_proposed_twice_gets_the_first_answer() {
    let mut w = World::new();
    w.job("j", "p");
    let action = Action::TasksAdd { job: job_id("j"), tasks: vec![with_token("t")] };
    let command = Command { account: ACCOUNT, key: IdempotencyKey(u128::MAX), action };
    let first = w.apply(command.clone());
    assert!(
        matches!(&first, Ok(CommandOutcome::TasksAdded(added)) if added[0].1.is_ok()),
        "{first:?}"
    );
    assert_eq!(w.apply(command), first);
}

#[test]
fn a_command_that_is_nested_too_deeply_is_an_error() {
    use crate::state::accounts::audit::{AuditActor, AuditedChange};
    use crate::state::blobs::BlobAction;
    let by = |depth: usize| {
        let deed = Box::new(AuditedChange {
            agent: AuditActor::Key,
            action: String::new(),
            object: String::new(),
        });
        (0..depth).fold(Action::VersionHold, |action, _| Action::By {
            deed: deed.clone(),
            action: Box::new(action),
        })
    };
    let holding = |depth: usize| {
        let wrap = |action, _| BlobAction::Holding { lease: 0, action: Box::new(action) };
        Action::Blob(Box::new((0..depth).fold(BlobAction::Sweep, wrap)))
    };
    for (depth, is_read) in [(9, false), (8, true)] {
        for action in [by(depth), holding(depth)] {
            let command =
                Command { account: ACCOUNT, key: crate::state::IdempotencyKey(1), action };
            let bytes = command.encode(ClusterVersion::V10).unwrap();
            assert_eq!(Command::decode(&bytes).is_ok(), is_read, "{command:?}");
        }
    }
}

#[test]
fn the_largest_commands_of_the_release_still_fit() {
    // Use a control character, which takes six bytes in JSON, so that the command fits only in the
    // old format.
    let text = "\u{1}".repeat(SIZE_MAX as usize - 200);
    let mut task = task_add("t");
    task.spec.command_line.clone_from(&text);
    let job = Action::JobAdd {
        spec: Box::new(JobSpec { display_name: Some(text.clone()), ..job_spec("j", "p") }),
    };
    let deed = Box::new(AuditedChange {
        agent: AuditActor::Key,
        action: "create job".into(),
        object: "j".into(),
    });
    let command = |action| Command { account: ACCOUNT, key: IdempotencyKey(1), action };
    for action in [
        Action::TasksAdd { job: job_id("j"), tasks: vec![task] },
        Action::By { deed, action: Box::new(job) },
    ] {
        let command = command(action);
        let bytes = command.encode(ClusterVersion::V10).unwrap();
        assert_eq!(Command::decode(&bytes).unwrap(), command);
    }
    // The old format would lose a field of this spec.
    let spec =
        PoolSpec { follows_machines: true, display_name: Some(text), ..pool_spec("p", 0, 1) };
    let refused = command(Action::PoolAdd { spec: Box::new(spec) }).encode(ClusterVersion::V10);
    assert!(matches!(refused, Err(codec::Error::TooLarge { .. })), "{refused:?}");
}
