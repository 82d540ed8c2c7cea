//! Clients that write and read, follow the retry rules of the SDKs, and check the values they read.
//!
//! A **writer** owns a job and increments its priority, each time on condition that the job is
//! unchanged since the writer last saw it. So a write that is lost, or applied twice, makes the
//! next write fail unexpectedly. A **reader** reads the jobs of all writers from any member: it
//! must find at least the value that was acknowledged, or that any client had read, before it asked
//! ([`AllowedReadRange`]).

use super::member::{RaftEnvironment, RunningMember};
use crate::world::{RandomStream, TraceSource};
use lote_coordinator::engine::Unavailable;
use lote_coordinator::replication::MemberId;
use lote_core::state::cluster_version::NEWEST;
use lote_core::state::persistence::keys;
use lote_core::state::{
    Action, Command, CommandOutcome, IdempotencyKey, Precondition, RefusalCode, Reply,
};
use lote_types::model::{AccountId, JobId, MetadataItem, PoolId, Span};
use lote_types::spec::{JobPatch, JobSpec, PoolSpec};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const ACCOUNT: AccountId = AccountId(1);
/// How long a client waits for an answer before it tries another member.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);

/// The range of values that a read of one writer's job may return.
#[derive(Debug, Clone, Copy, Default)]
struct AllowedReadRange {
    /// The greatest value that was acknowledged or read: no later read may return less.
    least: i16,
    /// The greatest value that was ever sent.
    most: i16,
}

/// The running Raft members that clients can reach, by id.
pub type RunningMembers = Arc<Mutex<BTreeMap<MemberId, RunningMember>>>;

/// The state that all clients share.
pub struct RaftClients {
    pub site: Arc<RaftEnvironment>,
    pub members: RunningMembers,
    registers: Mutex<BTreeMap<u64, AllowedReadRange>>,
    /// Whether the writers must stop beginning new writes.
    pub should_stop: AtomicBool,
}

fn job_id(writer: u64) -> JobId {
    JobId::new(&format!("writer-{writer}")).expect("a valid name")
}

impl RaftClients {
    pub fn new(site: Arc<RaftEnvironment>, members: RunningMembers) -> RaftClients {
        RaftClients {
            site,
            members,
            registers: Mutex::default(),
            should_stop: AtomicBool::new(false),
        }
    }

    fn stream(&self, name: &str, number: u64) -> RandomStream {
        self.site.world.random.stream(name, &[number])
    }

    async fn random_member(&self, rng: &mut RandomStream) -> (MemberId, RunningMember) {
        loop {
            let members: Vec<_> =
                self.members.lock().iter().map(|(id, running)| (*id, running.clone())).collect();
            if !members.is_empty() {
                return members[rng.below(members.len() as u64) as usize].clone();
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Sends one request to a random member; `None` if the outcome is unknown.
    async fn request(
        &self,
        rng: &mut RandomStream,
        account: AccountId,
        action: Action,
    ) -> Option<Reply> {
        let key = (u128::from(rng.number()) << 64) | u128::from(rng.number());
        let (member, running) = self.random_member(rng).await;
        let proposal =
            running.engine.propose_command(Command { account, key: IdempotencyKey(key), action });

        match tokio::time::timeout(RESPONSE_TIMEOUT, proposal).await {
            Ok(Ok(reply)) => Some(reply),
            Ok(Err(unavailable)) => {
                self.site.world.count(|counts| counts.unavailable += 1);
                if unavailable == Unavailable::Busy {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                None
            }
            Err(_) => {
                self.site.world.trace(
                    TraceSource::Client,
                    "timeout",
                    &member.to_le_bytes(),
                    String::new,
                );
                None
            }
        }
    }

    /// Retries a request until it succeeds or is refused because the pool or job already exists.
    async fn request_until_applied(
        &self,
        rng: &mut RandomStream,
        account: AccountId,
        action: Action,
    ) {
        while self.site.world.is_clean() {
            match self.request(rng, account, action.clone()).await {
                Some(Ok(_)) => return,
                Some(Err(refusal)) if is_already_exists(refusal.code) => return,
                Some(Err(refusal)) => {
                    self.site.world.report_violation(
                        "setup",
                        format!("a set-up command was refused: {refusal}"),
                    );
                    return;
                }
                None => tokio::time::sleep(Duration::from_millis(rng.between(50, 500))).await,
            }
        }
    }

    /// Creates the account and the pool that writers and readers need, and raises the cluster
    /// version.
    pub async fn set_up(&self) {
        let mut rng = self.stream("setup", 0);
        let account = Action::AccountAdd { name: "simulated".to_owned(), keys: vec![vec![7; 32]] };
        self.request_until_applied(&mut rng, keys::CLUSTER, account).await;
        let raise = Action::VersionRaise { to: NEWEST, witnesses: Vec::new() };
        self.request_until_applied(&mut rng, keys::CLUSTER, raise).await;
        self.request_until_applied(
            &mut rng,
            ACCOUNT,
            Action::PoolAdd { spec: Box::new(pool_spec()) },
        )
        .await;
    }

    /// Adds a job that takes about `bytes` in the log and in a snapshot.
    pub async fn add_padded_job(&self, rng: &mut RandomStream, number: u64, bytes: usize) {
        let id = JobId::new(&format!("padded-{number}")).expect("a valid name");
        // Random digits cannot be compressed away.
        let digits = (0..bytes / 16).map(|_| format!("{:016x}", rng.number()));
        let padding = MetadataItem { name: "padding".to_owned(), value: digits.collect() };
        let spec = JobSpec { metadata: vec![padding], ..JobSpec::new(id, pool_id()) };
        self.request_until_applied(rng, ACCOUNT, Action::JobAdd { spec: Box::new(spec) }).await;
    }

    pub async fn run_writer(&self, writer: u64) {
        let world = &self.site.world;
        let mut rng = self.stream("writer", writer);
        self.request_until_applied(
            &mut rng,
            ACCOUNT,
            Action::JobAdd { spec: Box::new(job_spec(writer)) },
        )
        .await;

        let mut etag = loop {
            match self.read(&mut rng, writer).await {
                Some((_, etag)) => break etag,
                None if world.is_clean() => {}
                None => return,
            }
        };

        for value in 1.. {
            if self.should_stop.load(Ordering::Relaxed) || !world.is_clean() {
                return;
            }

            self.registers.lock().entry(writer).or_default().most = value;
            let mut is_first_try = true;
            loop {
                let condition =
                    Precondition { if_match: Some(vec![etag.clone()]), ..Precondition::default() };
                let patch = Box::new(JobPatch { priority: Some(value), ..JobPatch::default() });
                let action = Action::JobPatch { job: job_id(writer), condition, patch };
                match self.request(&mut rng, ACCOUNT, action).await {
                    Some(Ok(CommandOutcome::Record(version))) => {
                        etag = version.etag_text();
                        break;
                    }
                    // A retry was refused because an earlier try of this write was applied.
                    Some(Err(refusal))
                        if refusal.code == RefusalCode::ConditionNotMet && !is_first_try =>
                    {
                        let Some((found, found_etag)) = self.read(&mut rng, writer).await else {
                            continue;
                        };

                        if found != value {
                            let message = format!(
                                "writer {writer} wrote {} and then {value}, but read back {found}",
                                value - 1
                            );
                            return world.report_violation("no_acknowledged_write_lost", message);
                        }
                        etag = found_etag;
                        break;
                    }
                    Some(reply) => {
                        let message = format!(
                            "writer {writer} wrote {value} for the first time, but got the reply \
                             {reply:?}"
                        );
                        return world.report_violation("applied_once", message);
                    }
                    None => {
                        is_first_try = false;
                        tokio::time::sleep(Duration::from_millis(rng.between(50, 500))).await;
                    }
                }
            }

            world.count(|counts| counts.writes += 1);
            world.trace(TraceSource::Client, "acknowledged", &value.to_le_bytes(), || {
                format!("{value} of writer {writer}")
            });
            self.record_observed(writer, value);
            tokio::time::sleep(Duration::from_millis(rng.exponential(120))).await;
        }
    }

    fn record_observed(&self, writer: u64, value: i16) {
        let mut registers = self.registers.lock();
        let register = registers.entry(writer).or_default();
        register.least = register.least.max(value);
    }

    /// Reads a writer's value and ETag from a random member; `None` if the member could not answer.
    async fn read(&self, rng: &mut RandomStream, writer: u64) -> Option<(i16, String)> {
        let (member, running) = self.random_member(rng).await;
        let minimum = self.registers.lock().get(&writer).copied().unwrap_or_default().least;
        let reading =
            tokio::time::timeout(RESPONSE_TIMEOUT, running.linearize(self.site.bug)).await;
        if !matches!(reading, Ok(Ok(()))) || running.process.is_dead() {
            return None;
        }

        let found = running.engine.read(|cluster| {
            cluster
                .job_by_id(ACCOUNT, &job_id(writer))
                .map(|job| (job.spec.priority, job.version.etag_text()))
        });
        let value = found.as_ref().map_or(0, |(value, _)| *value);

        let maximum = self.registers.lock().get(&writer).copied().unwrap_or_default().most;
        let world = &self.site.world;
        world.trace(TraceSource::Client, "read", &value.to_le_bytes(), || {
            format!("{value} of writer {writer} from member {member}")
        });
        if value < minimum || value > maximum {
            let message = format!(
                "member {member} read {value} for writer {writer}, but the value should have been \
                 between {minimum} and {maximum}"
            );
            world.report_violation("reads_are_linearizable", message);
        }

        self.record_observed(writer, value);
        world.count(|counts| counts.reads += 1);
        found
    }

    pub async fn run_reader(&self, reader: u64, writers: u64) {
        let mut rng = self.stream("reader", reader);
        while !self.should_stop.load(Ordering::Relaxed) && self.site.world.is_clean() {
            let writer = rng.below(writers);
            let _ = self.read(&mut rng, writer).await;
            tokio::time::sleep(Duration::from_millis(rng.exponential(150))).await;
        }
    }

    /// Checks a member's final state: each writer's job must hold the last acknowledged value, or a
    /// later value that was sent.
    pub fn check_end(&self, member: MemberId, running: &RunningMember) {
        for (writer, register) in &*self.registers.lock() {
            let found = running.engine.read(|cluster| {
                cluster.job_by_id(ACCOUNT, &job_id(*writer)).map_or(0, |job| job.spec.priority)
            });
            if found < register.least || found > register.most {
                let message = format!(
                    "member {member} ended with the wrong value {found} for writer {writer}, whose \
                     writes were {register:?}"
                );
                self.site.world.report_violation("no_acknowledged_write_lost", message);
            }
        }
    }
}

fn is_already_exists(code: RefusalCode) -> bool {
    matches!(code, RefusalCode::PoolExists | RefusalCode::JobExists)
}

fn pool_id() -> PoolId {
    PoolId::new("pool").expect("a valid name")
}

fn pool_spec() -> PoolSpec {
    PoolSpec {
        resize_timeout: Span::from_secs(3_600),
        ..PoolSpec::new(pool_id(), "standard_a1_v2".to_owned())
    }
}

fn job_spec(writer: u64) -> JobSpec {
    JobSpec::new(job_id(writer), pool_id())
}
