//! Measures how long requests hold the lock on the state: `cargo xtask bench lock`. Runs a
//! coordinator with its real interfaces, first nearly empty (the baseline), then with a million
//! tasks. Each request runs three times. The output shows the request's longest lock hold and its
//! source location, taken from the run where that hold was shortest, to filter out interference.
//!
//! Arguments: tasks of the large job (1 000 000), other jobs (20 000), nodes (10 000).

use futures::stream::{StreamExt, iter};
use lote_coordinator::auth::bearer::AccessTokenClaims;
use lote_coordinator::engine::{Engine, Unavailable};
use lote_coordinator::service::{Coordinator, CoordinatorConfig};
use lote_core::state::command::{Precondition, SteppedRange, TaskAdd, TaskArray};
use lote_core::state::testing::{
    ACCOUNT, admit_worker, capacity, host_joined, job_id, job_spec, pool_id, pool_spec, task_add,
    task_id,
};
use lote_core::state::{Action, CommandOutcome};
use lote_types::model::{DependsOn, ReportedAttemptDetails, TaskDependencyRules};
use lote_types::protocol::host::NodePhase;
use lote_types::spec::JobSpec;
use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, COOKIE, ORIGIN, SET_COOKIE};
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tracing::field::{Field, Visit};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

type Failure = Box<dyn Error + Send + Sync>;

const KEY: &[u8] = b"key";
const IN_FLIGHT: usize = 16;
const ROUNDS: usize = 3;
/// Target for the longest lock hold.
const GOAL_MS: f64 = 10.0;
const SETTLED: Duration = Duration::from_secs(2);

/// One hold of the state's lock: its duration in ms and its source location. The engine does not
/// log short holds.
#[derive(Debug, Clone, Default)]
struct LockHold(f64, String);

impl Visit for LockHold {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "micros" {
            self.0 = value as f64 / 1_000.0;
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "by" {
            self.1 = format!("{value:?}").replace("coordinator/src/", "");
        }
    }
}

/// The longest lock hold since the last call of `take`.
#[derive(Debug, Clone, Default)]
struct LongestHold(Arc<Mutex<LockHold>>);

impl<S: tracing::Subscriber> Layer<S> for LongestHold {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut look = LockHold::default();
        event.record(&mut look);
        let mut longest = self.0.lock();
        if look.0 > longest.0 {
            *longest = look;
        }
    }
}

impl LongestHold {
    fn take(&self) -> LockHold {
        std::mem::take(&mut self.0.lock())
    }
}

/// The size of the test cluster.
#[derive(Debug, Clone, Copy)]
pub struct ClusterSize {
    pub tasks: u32,
    pub jobs: u32,
    pub nodes: u32,
}

impl ClusterSize {
    pub const LARGE: ClusterSize = ClusterSize { tasks: 1_000_000, jobs: 20_000, nodes: 10_000 };
    pub const SMALL: ClusterSize = ClusterSize { tasks: 100, jobs: 10, nodes: 10 };
}

async fn propose(engine: &Engine, action: Action) -> Result<CommandOutcome, Failure> {
    loop {
        match engine.propose(ACCOUNT, action.clone()).await {
            Ok(reply) => return Ok(reply?),
            Err(Unavailable::Busy) => tokio::time::sleep(Duration::from_millis(5)).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Proposes `action(n)` for each `n` below `count`, several at a time.
async fn for_each(
    engine: &Engine,
    count: u32,
    action: impl Fn(u32) -> Action,
) -> Result<(), Failure> {
    let mut all =
        iter(0..count).map(|number| propose(engine, action(number))).buffer_unordered(IN_FLIGHT);
    while let Some(done) = all.next().await {
        done?;
    }
    Ok(())
}

/// Waits until the coordinator has finished all multi-step operations.
async fn settled(engine: &Engine) {
    while engine.read(|cluster| cluster.cursors().next().is_some()) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A task name without digits, so that the console draws each task as a separate step of the job.
fn word(number: u32) -> String {
    format!("step-{number:x}")
        .chars()
        .map(|c| c.to_digit(10).map_or(c, |digit| (b'g' + digit as u8).into()))
        .collect()
}

fn terminate(job: String) -> Action {
    Action::JobTerminate {
        job: job_id(&job),
        condition: Precondition::default(),
        reason: None,
        force: false,
    }
}

/// Creates nodes, a job with waiting tasks, a job with two kinds of failures, a job with a chain of
/// steps, and many small jobs.
async fn fill(engine: &Engine, size: ClusterSize) -> Result<(), Failure> {
    let ClusterSize { tasks, jobs, nodes } = size;
    propose(engine, Action::PoolAdd { spec: Box::new(pool_spec("p", nodes, 4)) }).await?;
    propose(engine, admit_worker("peer")).await?;
    let presented = host_joined("peer", "host", 1, capacity(nodes));
    propose(engine, presented).await?;
    let pool =
        engine.read(|cluster| cluster.pool_by_id(ACCOUNT, &pool_id("p")).map(|pool| pool.key));
    let pool = pool.ok_or("no pool")?;
    // Wait until the coordinator has allocated the pool's nodes.
    let granted = || engine.read(|cluster| cluster.nodes_of(pool, None).count());
    while granted() < nodes as usize {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let granted: Vec<_> =
        engine.read(|cluster| cluster.nodes_of(pool, None).map(|node| node.key).collect());
    let has_joined = |number: u32| {
        let node = granted[number as usize];
        Action::NodeReport {
            node,
            phase: NodePhase::Starting,
            start_task: None,
            errors: Vec::new(),
        }
    };
    for_each(engine, u32::try_from(granted.len())?, has_joined).await?;

    let tied = JobSpec { uses_task_dependencies: true, ..job_spec("chain", "nowhere") };
    for spec in [job_spec("waits", "nowhere"), job_spec("failed", "nowhere"), tied] {
        propose(engine, Action::JobAdd { spec: Box::new(spec) }).await?;
    }
    for (job, count) in [("waits", tasks / 2), ("failed", tasks / 2)] {
        let numbers = SteppedRange { first: 1, step: 1, count };
        let array = TaskArray { numbers, task: task_add("any") };
        propose(engine, Action::ArrayAdd { job: job_id(job), array: Box::new(array) }).await?;
    }
    settled(engine).await;
    propose(engine, terminate("failed".to_owned())).await?;
    settled(engine).await;
    let failed =
        engine.read(|cluster| cluster.job_by_id(ACCOUNT, &job_id("failed")).map(|job| job.key));
    let failed = failed.ok_or("no job")?;
    let attempts: Vec<_> = engine.read(|cluster| {
        let attempts = cluster.tasks_of(failed, None).map(|task| task.attempt_ref());
        attempts.collect()
    });
    let last = attempts.len().saturating_sub(50);
    let said = |at: usize| String::from(if at < last { "no texture" } else { "no light" });
    for_each(engine, u32::try_from(attempts.len().div_ceil(500))?, |page| {
        let from = page as usize * 500;
        let some = attempts.iter().enumerate().skip(from).take(500);
        Action::Facts {
            attempts: some
                .map(|(at, attempt)| (*attempt, ReportedAttemptDetails::of_failure(said(at))))
                .collect(),
        }
    })
    .await?;

    // One step per hundred tasks, at least 5 and at most 20 000.
    let steps = (tasks / 100).clamp(5, 20_000);
    let add = |number: u32| -> TaskAdd {
        let ids = number.checked_sub(1).map(|before| task_id(&word(before)));
        let depends_on = DependsOn { ids: ids.into_iter().collect(), ranges: Vec::new() };
        TaskAdd {
            ties: TaskDependencyRules { depends_on, exit_conditions: None },
            ..task_add(&word(number))
        }
    };
    for_each(engine, steps.div_ceil(100), |page| {
        let numbers = page * 100..steps.min(page * 100 + 100);
        Action::TasksAdd { job: job_id("chain"), tasks: numbers.map(add).collect() }
    })
    .await?;
    for from in (0..jobs).step_by(500) {
        let count = 500.min(jobs - from);
        let name = |number: u32| format!("small-{}", from + number);
        let spec = |number| Box::new(job_spec(&name(number), "nowhere"));
        for_each(engine, count, |number| Action::JobAdd { spec: spec(number) }).await?;
        for_each(engine, count, |number| terminate(name(number))).await?;
    }
    settled(engine).await;
    Ok(())
}

/// The requests to measure: label and path.
const REQUESTS: [(&str, &str); 49] = [
    ("console: jobs", "/lote/ui"),
    ("console: jobs that failed", "/lote/ui?state=failed"),
    ("console: a job whose tasks wait", "/lote/ui/jobs/waits"),
    ("console: its last waiting tasks", "/lote/ui/jobs/waits?state=waiting&after=1.400000"),
    ("console: its tasks that are done", "/lote/ui/jobs/waits?state=done"),
    ("console: a job whose tasks failed", "/lote/ui/jobs/failed"),
    ("console: a few that failed otherwise", "/lote/ui/jobs/failed?group=2"),
    ("console: when tasks ran", "/lote/ui/jobs/waits?view=times"),
    ("console: what waits for what", "/lote/ui/jobs/chain?view=graph"),
    ("console: settings", "/lote/ui/jobs/waits?view=settings"),
    ("console: map of a job", "/lote/ui/map/waits"),
    ("console: a task by its place there", "/lote/ui/map/waits/400000"),
    ("console: a task", "/lote/ui/jobs/waits/7"),
    ("console: stuck tasks", "/lote/ui/stuck?for=0"),
    ("console: nodes", "/lote/ui/nodes"),
    ("console: nodes by memory", "/lote/ui/nodes?by=memory"),
    ("console: pools", "/lote/ui/pools"),
    ("console: a pool", "/lote/ui/pools/p"),
    ("console: storage", "/lote/ui/storage"),
    ("console: cluster", "/lote/ui/cluster"),
    ("console: find", "/lote/ui/find?q=nothing"),
    ("console: results of a job", "/lote/ui/jobs/failed?view=results"),
    ("console: their zip", "/lote/ui/zip/failed"),
    ("console: usage", "/lote/ui/usage"),
    ("console: a new job", "/lote/ui/new/job"),
    ("console: a job like another", "/lote/ui/new/job?like=waits"),
    ("list of jobs", "/jobs"),
    ("jobs by a filter that none passes", "/jobs?$filter=state eq 'disabled'"),
    ("list of tasks", "/jobs/waits/tasks"),
    ("tasks by a filter that none passes", "/jobs/waits/tasks?$filter=executionInfo/exitCode eq 5"),
    ("task counts", "/jobs/waits/taskcounts"),
    ("statistics of all jobs", "/lifetimejobstats"),
    ("list of nodes", "/pools/p/nodes"),
    ("node counts", "/nodecounts"),
    ("pool usage", "/lifetimepoolstats"),
    ("metrics", "/metrics"),
    ("lote status", "/lote/status"),
    ("lote job list", "/lote/views/jobs"),
    ("lote job list --state failed", "/lote/views/jobs?standing=failed"),
    ("lote show", "/lote/inspect/jobs/waits/view?overview=true"),
    ("lote inspect pool", "/lote/inspect/pools/p"),
    ("lote job failures", "/lote/jobs/failed/failures"),
    ("lote usage", "/lote/usage?by=job"),
    ("lote fairshare list", "/lote/turns"),
    ("lote events --audit", "/lote/audit"),
    ("sinfo", "/lote/partitions"),
    ("squeue", "/lote/queue/jobs?query=%7B%22filter%22:%7B%22open%22:true%7D%7D"),
    ("sacct", "/lote/queue/jobs?query=%7B%22tasks%22:%22usage%22%7D"),
    ("lote backup", "/lote/backup/snapshot"),
];

/// A client that is signed in to the APIs and to the console.
struct Client {
    http: reqwest::Client,
    base: String,
    token: String,
    cookie: String,
}

impl Client {
    async fn sign_in(address: SocketAddr) -> Result<Client, Failure> {
        let (http, base) =
            (reqwest::Client::builder().no_proxy().build()?, format!("http://{address}"));
        let token = format!("Bearer {}", AccessTokenClaims::for_key_holder("lote").sign(KEY));
        let made = http
            .post(format!("{base}/lote/console"))
            .header(AUTHORIZATION, &token)
            .body("{}")
            .send()
            .await?;
        let made: serde_json::Value =
            serde_json::from_slice(&made.error_for_status()?.bytes().await?)?;
        let opened =
            http.get(made["link"].as_str().unwrap_or_default()).send().await?.error_for_status()?;
        let cookie = opened.headers().get(SET_COOKIE).ok_or("no cookie")?.to_str()?;
        let cookie = cookie.split(';').next().unwrap_or_default().to_owned();
        Ok(Client { http, base, token, cookie })
    }

    async fn get(&self, path: &str) -> Result<(), Failure> {
        let version = if path.starts_with("/lote") || path == "/metrics" {
            ""
        } else {
            "api-version=2024-02-01.19.0"
        };
        let joint = if version.is_empty() {
            ""
        } else if path.contains('?') {
            "&"
        } else {
            "?"
        };
        let request = self.http.get(format!("{}{path}{joint}{version}", self.base));
        let request = if path.starts_with("/lote/ui") {
            request.header(COOKIE, &self.cookie)
        } else {
            request.header(AUTHORIZATION, &self.token)
        };
        let answer = request.send().await?;
        let status = answer.status();
        let body = answer.bytes().await?;
        // Accept 404: in a small job, the task map has no task at the requested position.
        if status.as_u16() >= 400 && status.as_u16() != 404 {
            return Err(format!("{path}: {status} {}", String::from_utf8_lossy(&body)).into());
        }
        Ok(())
    }

    /// Retries the few tasks of the second failure group, in a job of their own.
    async fn retry(&self) -> Result<(), Failure> {
        let request =
            self.http.post(format!("{}/lote/ui/do", self.base)).header(COOKIE, &self.cookie);
        let request = request.header(ORIGIN, &self.base).header("accept", "application/json");
        let request = request.header("content-type", "application/x-www-form-urlencoded");
        request.body("what=retry&job=failed&group=2").send().await?.error_for_status()?;
        Ok(())
    }
}

/// Measures the longest lock hold of each request on a cluster of this size.
async fn measure(
    longest: &LongestHold,
    size: ClusterSize,
) -> Result<Vec<(&'static str, LockHold)>, Failure> {
    let home = tempfile::tempdir()?;
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let config = CoordinatorConfig {
        data_dir: home.path().join("coordinator"),
        account_name: "lote".to_owned(),
        account_key: KEY.to_vec(),
        batch_bind: any_port,
        blob_bind: any_port,
        p2p_bind: any_port,
        discover: false,
        admit: Vec::new(),
        front: Default::default(),
        joinable: None,
        joined: None,
        is_personal_queue: false,
        // Use a lease of one day, because the fake host never renews its lease and must not count
        // as lost.
        lease_ms: 24 * 60 * 60 * 1_000,
        storage: Default::default(),
        faults: Default::default(),
    };
    let coordinator = Coordinator::start_with_console(lote_console::routes, config).await?;
    let engine = coordinator.engine();
    fill(engine, size).await?;
    let client = Client::sign_in(coordinator.batch_address()).await?;
    tokio::time::sleep(SETTLED).await;
    longest.take();
    tokio::time::sleep(SETTLED).await;
    let mut found = vec![("no requests", longest.take())];
    let mut add = 0;
    let mut best: Vec<(&str, LockHold)> = Vec::new();
    for round in 0..ROUNDS {
        let mut looks = Vec::new();
        for (what, path) in REQUESTS {
            longest.take();
            client.get(path).await?;
            looks.push((what, longest.take()));
        }
        client.retry().await?;
        looks.push(("console: retry of a few", longest.take()));
        add += 100;
        let tasks = (add..add + 100).map(|number| task_add(&format!("more-{number}"))).collect();
        propose(engine, Action::TasksAdd { job: job_id("waits"), tasks }).await?;
        looks.push(("100 tasks are added", longest.take()));
        if round == 0 {
            best = looks;
            continue;
        }
        for ((_, best), (_, look)) in best.iter_mut().zip(looks) {
            if look.0 < best.0 {
                *best = look;
            }
        }
    }
    found.extend(best);
    coordinator.shutdown().await;
    Ok(found)
}

async fn compare(sizes: [ClusterSize; 2]) -> Result<(), Failure> {
    let longest = LongestHold::default();
    let filter = tracing_subscriber::filter::filter_fn(|data| {
        data.target().starts_with("lote_coordinator::engine")
    });
    tracing::subscriber::set_global_default(
        tracing_subscriber::registry().with(longest.clone().with_filter(filter)),
    )?;
    let small = measure(&longest, sizes[0]).await?;
    let large = measure(&longest, sizes[1]).await?;
    let shown =
        |look: &LockHold| if look.0 > 0.0 { format!("{:.1}", look.0) } else { "< 1".to_owned() };
    let headings = sizes.map(|size| format!("{} tasks", size.tasks));
    println!("{:<40}{:>14}{:>14}", "longest look, in ms", headings[0], headings[1]);
    for ((what, small), (_, large)) in small.iter().zip(&large) {
        let verdict = if large.0 > GOAL_MS { "  above the goal" } else { "" };
        println!("{what:<40}{:>14}{:>14}  {}{verdict}", shown(small), shown(large), large.1);
    }
    Ok(())
}

/// Prints the longest lock holds for both cluster sizes.
pub fn run(sizes: [ClusterSize; 2]) -> Result<(), Failure> {
    let _ = lote_api::access::credentials::crypto_provider().install_default();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    actix_rt::System::with_tokio_rt(move || runtime).block_on(compare(sizes))
}

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize, usual| arguments.get(at).map_or(Ok(usual), |text| text.parse::<u32>());
    let ClusterSize { tasks, jobs, nodes } = ClusterSize::LARGE;
    let size =
        ClusterSize { tasks: number(0, tasks)?, jobs: number(1, jobs)?, nodes: number(2, nodes)? };
    println!("$ lock {}", arguments.join(" "));
    run([ClusterSize::SMALL, size])
}
