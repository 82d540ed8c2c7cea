//! Measures how a job of a million tasks delays other clients: `cargo xtask bench large-jobs`. Runs
//! one coordinator with its real log, flushes and on-disk state, without HTTP and without hosts. A
//! second client patches another job every few milliseconds while the large job is added, disabled
//! or deleted, while a parent task releases a million dependents, or while a hundred thousand tasks
//! wait for a range of a million. The output compares the latency of these patches with their
//! latency on an idle coordinator.
//!
//! Arguments: tasks in the large job (1 000 000), tasks that wait for the whole range (100 000),
//! and the parts to run (default: all). The parts are `tasks` (added individually, disabled,
//! deleted), `array` (the same, added as one array), `parent` and `range` (both use arrays, which
//! are faster to add).

use futures::stream::{FuturesUnordered, StreamExt};
use lote_coordinator::clock::monotonic;
use lote_coordinator::engine::Engine;
use lote_coordinator::replication::{ReplicationConfig, open};
use lote_core::state::cluster_version::NEWEST;
use lote_core::state::command::{Precondition, SteppedRange, TaskAdd, TaskArray};
use lote_core::state::testing::{
    ACCOUNT, admit_worker, capacity, exited, host_joined, job_id, job_spec, pool_id, pool_spec,
    task_add, task_id,
};
use lote_core::state::{Action, CommandOutcome};
use lote_types::model::{
    DependsOn, DisableTasks, NodeKey, TaskDependencyRules, TaskIdRange, TaskKey,
};
use lote_types::protocol::host::{AttemptEnd, AttemptReport, NodePhase};
use lote_types::spec::{JobPatch, JobSpec};
use std::error::Error;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Maximum number of concurrent requests for the large job.
const IN_FLIGHT: usize = 16;
/// Pause between two writes of the second client.
const PAUSE: Duration = Duration::from_millis(4);
/// Target for the 99th percentile of the second client's write latency.
const GOAL_P99_MS: f64 = 50.0;

type Failure = Box<dyn Error + Send + Sync>;

async fn propose(engine: &Engine, action: Action) -> Result<CommandOutcome, Failure> {
    loop {
        match engine.propose(ACCOUNT, action.clone()).await {
            Ok(reply) => return Ok(reply?),
            Err(lote_coordinator::engine::Unavailable::Busy) => tokio::time::sleep(PAUSE).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Proposes all `actions`, up to `IN_FLIGHT` at a time.
async fn propose_all(
    engine: &Engine,
    actions: impl Iterator<Item = Action>,
) -> Result<(), Failure> {
    let mut under_way = FuturesUnordered::new();
    for action in actions {
        under_way.push(propose(engine, action));
        if under_way.len() >= IN_FLIGHT {
            under_way.next().await.transpose()?;
        }
    }
    while under_way.next().await.transpose()?.is_some() {}
    Ok(())
}

/// Advances all multi-step operations until they have finished, as the leader does in production.
async fn proceed(engine: &Engine) -> Result<(), Failure> {
    loop {
        let cursors: Vec<_> = engine.read(|cluster| cluster.cursors().collect());
        if cursors.is_empty() {
            return Ok(());
        }
        for cursor in cursors {
            engine.caught_up().await;
            propose(engine, Action::Continue { cursor }).await?;
        }
    }
}

fn of_job(id: &str, priority: i16) -> Action {
    let patch = Box::new(JobPatch { priority: Some(priority), ..JobPatch::default() });
    Action::JobPatch { job: job_id(id), condition: Precondition::default(), patch }
}

/// Runs `work` while the second client writes. Prints the duration of `work` and the latency of the
/// writes.
async fn beside(
    engine: &Engine,
    what: &str,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let done = Arc::new(AtomicBool::new(false));
    let other = engine.clone();
    let over = Arc::clone(&done);
    let probe = tokio::spawn(async move {
        let mut times = Vec::new();
        let mut priority = 0;
        while !over.load(Ordering::Acquire) {
            let before = monotonic();
            priority = (priority + 1) % 100;
            propose(&other, of_job("other", priority)).await?;
            times.push((monotonic() - before).as_secs_f64() * 1_000.0);
            tokio::time::sleep(PAUSE).await;
        }
        Ok::<_, Failure>(times)
    });
    let begun = monotonic();
    let result = work.await;
    let took = (monotonic() - begun).as_secs_f64();
    done.store(true, Ordering::Release);
    let mut times = probe.await??;
    result?;
    times.sort_by(f64::total_cmp);
    let at = |part: f64| {
        times
            .get(((times.len() as f64 * part) as usize).min(times.len() - 1))
            .copied()
            .unwrap_or(0.0)
    };
    let verdict = if at(0.99) <= GOAL_P99_MS { "" } else { "  above the goal" };
    println!(
        "{what:<44}{took:>8.1} s   {:>6} writes of others   p50 {:>7.2}   p99 {:>7.2}   most \
         {:>8.2} ms{verdict}",
        times.len(),
        at(0.5),
        at(0.99),
        at(1.0),
    );
    Ok(())
}

fn numbered(from: u64, count: u64) -> Vec<TaskAdd> {
    (from..from + count).map(|n| task_add(&n.to_string())).collect()
}

fn adds(job: &str, count: u64) -> impl Iterator<Item = Action> {
    let job = job_id(job);
    let tasks = move |call: u64| numbered(call * 100 + 1, 100.min(count - call * 100));
    (0..count.div_ceil(100))
        .map(move |call| Action::TasksAdd { job: job.clone(), tasks: tasks(call) })
}

/// Adds `count` tasks, numbered from `first`, as one array and expands the array completely.
async fn add_array(
    engine: &Engine,
    job: &str,
    first: u64,
    count: u64,
    on: DependsOn,
) -> Result<(), Failure> {
    let numbers =
        SteppedRange { first: u32::try_from(first)?, step: 1, count: u32::try_from(count)? };
    let ties = TaskDependencyRules { depends_on: on, exit_conditions: None };
    let array = Box::new(TaskArray { numbers, task: TaskAdd { ties, ..task_add("any") } });
    propose(engine, Action::ArrayAdd { job: job_id(job), array }).await?;
    proceed(engine).await
}

/// Total size of all rows, in bytes.
fn stored(engine: &Engine) -> Result<u64, Failure> {
    let mut bytes = 0;
    engine.store().scan(&[], None, &mut |key, value| {
        bytes += (key.len() + value.len()) as u64;
        true
    })?;
    Ok(bytes)
}

/// Creates the pool `p` with one ready node that has many slots.
async fn node(engine: &Engine) -> Result<NodeKey, Failure> {
    propose(engine, Action::PoolAdd { spec: Box::new(pool_spec("p", 1, 256)) }).await?;
    propose(engine, admit_worker("peer")).await?;
    let presented = host_joined("peer", "host", 1, capacity(4));
    let CommandOutcome::HostJoined(host) = propose(engine, presented).await? else {
        return Err("no host".into());
    };
    let pool =
        engine.read(|cluster| cluster.pool_by_id(ACCOUNT, &pool_id("p")).map(|pool| pool.key));
    let grant = Action::NodeGrant {
        pool: pool.ok_or("no pool")?,
        host,
        node_id: "tvm-1_1-20231114t221320z".to_owned(),
        dedicated: true,
    };
    let CommandOutcome::NodeGranted(node) = propose(engine, grant).await? else {
        return Err("no node".into());
    };
    for phase in [NodePhase::Starting, NodePhase::Ready] {
        let action = Action::NodeReport { node, phase, start_task: None, errors: Vec::new() };
        propose(engine, action).await?;
    }
    Ok(node)
}

/// Assigns `tasks` to `node` and reports them as ended with exit code 0.
async fn run(engine: &Engine, node: NodeKey, tasks: &[TaskKey]) -> Result<(), Failure> {
    for some in tasks.chunks(256) {
        let given = propose(engine, Action::Assign { node, tasks: some.to_vec() }).await?;
        let CommandOutcome::Assigned(given) = given else { return Err("nothing was given".into()) };
        let at = engine.read(|cluster| cluster.clock());
        let end = |attempt| {
            let end = AttemptEnd { at, outcome: exited(0) };
            AttemptReport { attempt, started: Some(at), end: Some(end) }
        };
        let attempts = given.into_iter().map(end).collect();
        propose(engine, Action::Report { node, attempts }).await?;
    }
    Ok(())
}

fn ready(engine: &Engine, job: &str) -> Vec<TaskKey> {
    engine.read(|cluster| {
        let job = cluster.job_by_id(ACCOUNT, &job_id(job)).map(|job| job.key);
        let pool = cluster.pool_by_id(ACCOUNT, &pool_id("p")).map(|pool| pool.key);
        let view = pool.and_then(|pool| cluster.pool_ready(pool));
        let tasks = job
            .zip(view)
            .map(|(job, view)| view.tasks(job).flat_map(|(_, tasks)| tasks.iter()).collect());
        tasks.unwrap_or_default()
    })
}

/// Measures disabling a job and then deleting it.
async fn disable_and_delete(engine: &Engine, job: &str) -> Result<(), Failure> {
    let job = job_id(job);
    let condition = Precondition::default();
    let disable = Action::JobDisable {
        job: job.clone(),
        condition: condition.clone(),
        tasks: DisableTasks::Requeue,
    };
    beside(engine, "their job is disabled", async {
        propose(engine, disable).await?;
        proceed(engine).await
    })
    .await?;
    beside(engine, "and deleted", async {
        propose(engine, Action::JobDelete { job, condition, force: false }).await?;
        proceed(engine).await
    })
    .await
}

async fn measure(large: u64, waiting: u64, parts: &[String]) -> Result<(), Failure> {
    let home = tempfile::tempdir()?;
    let (engine, replica) = open(ReplicationConfig::new(home.path())).await?;
    let engine = &engine;
    propose(engine, Action::AccountAdd { name: "lote".to_owned(), keys: vec![b"key".to_vec()] })
        .await?;
    propose(engine, Action::VersionRaise { to: NEWEST, witnesses: Vec::new() }).await?;
    let node = node(engine).await?;
    let with_ties = |id: &str| JobSpec { uses_task_dependencies: true, ..job_spec(id, "p") };
    let plain = ["other", "tasks", "array"].map(|id| job_spec(id, "p"));
    for spec in plain.into_iter().chain(["parent", "range"].map(with_ties)) {
        propose(engine, Action::JobAdd { spec: Box::new(spec) }).await?;
    }
    let wants = |part: &str| parts.is_empty() || parts.iter().any(|wanted| wanted == part);
    let per_task = |before: u64| {
        Ok::<_, Failure>((stored(engine)?.saturating_sub(before)) as f64 / large as f64)
    };

    beside(engine, "nothing", async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        Ok(())
    })
    .await?;
    if wants("tasks") {
        let before = stored(engine)?;
        beside(
            engine,
            &format!("{large} tasks are added"),
            propose_all(engine, adds("tasks", large)),
        )
        .await?;
        println!("{:44}{:>8.2} bytes of rows a task", "", per_task(before)?);
        disable_and_delete(engine, "tasks").await?;
    }
    if wants("array") {
        let before = stored(engine)?;
        let added = add_array(engine, "array", 1, large, DependsOn::default());
        beside(engine, &format!("{large} tasks are added as an array"), added).await?;
        println!("{:44}{:>8.2} bytes of rows a task", "", per_task(before)?);
        disable_and_delete(engine, "array").await?;
    }
    if wants("parent") {
        let on_parent = DependsOn { ids: vec![task_id("parent")], ranges: Vec::new() };
        let added = add_array(engine, "parent", 1, large, on_parent);
        beside(engine, &format!("{large} tasks on one parent are added"), added).await?;
        propose(
            engine,
            Action::TasksAdd { job: job_id("parent"), tasks: vec![task_add("parent")] },
        )
        .await?;
        let parent = ready(engine, "parent");
        beside(engine, "the parent ends, and all of them may start", async {
            run(engine, node, &parent).await?;
            proceed(engine).await
        })
        .await?;
        assert_eq!(ready(engine, "parent").len() as u64, large, "all of them may start");
    }
    if wants("range") {
        let range = TaskIdRange { start: 1, end: i32::try_from(large)? };
        let on_range = DependsOn { ids: Vec::new(), ranges: vec![range] };
        let added = add_array(engine, "range", large + 1, waiting, on_range);
        beside(engine, &format!("{waiting} tasks on a range are added"), added).await?;
        add_array(engine, "range", 1, large, DependsOn::default()).await?;
        let range = ready(engine, "range");
        beside(engine, &format!("the {large} of the range run and end"), async {
            run(engine, node, &range).await?;
            proceed(engine).await
        })
        .await?;
        assert_eq!(ready(engine, "range").len() as u64, waiting, "all of them may start");
    }
    replica.shutdown().await;
    Ok(())
}

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let (numbers, parts): (Vec<&String>, Vec<&String>) =
        arguments.iter().partition(|text| text.parse::<u64>().is_ok());
    let mut numbers = numbers.into_iter().map(|text| text.parse::<u64>());
    let large = numbers.next().transpose()?.unwrap_or(1_000_000);
    let waiting = numbers.next().transpose()?.unwrap_or(100_000);
    let parts: Vec<String> = parts.into_iter().cloned().collect();
    println!("$ large_jobs {}", arguments.join(" "));
    runtime.block_on(measure(large, waiting, &parts))
}
