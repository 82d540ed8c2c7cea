//! Recorded logs of earlier cluster versions must always lead to the same state.
//!
//! `coordinator/golden/version-N/` holds the log of a member whose cluster was at version N while
//! every kind of command was applied, and the index and state hash it had at its end. From version
//! 10 on, its folder `new` holds a second log with the raise to that version and the commands that
//! it added. To record a version, set [`RECORDED`] to it and run:
//!
//! ```sh
//! LOTE_RECORD_GOLDEN=1 cargo nextest run -p lote-coordinator golden
//! ```
//! An existing folder is never written again: if its hash changes, the rule that changed has to be
//! gated.
//!
//! `coordinator/golden/release-COMMIT/` holds logs of real clusters that ran that release: of
//! `lote up` killed and stopped, and of a coordinator with a worker. The release itself reported
//! index and hash, in a backup.

mod version_19;

use crate::engine::Engine;
use crate::replication::apply::applier::{Applier, MemoryStoreFactory};
use crate::replication::apply::command_machine::{EngineMachine, load_cluster};
use crate::replication::apply::snapshot::Snapshots;
use crate::replication::data_dir::log::{EntryId, FolderDisk, LogOptions, RaftLog};
use crate::replication::openraft_types::{self, TypeConfig};
use crate::replication::{Payload, ReplicationConfig, open};
use crate::sled_store::{self, MemoryStore, SwitchStore};
use lote_core::state::accounts::access_tokens::{AccessChange, AccessToken, Rights};
use lote_core::state::accounts::certificates::CertificateChange;
use lote_core::state::blobs::{AccessPolicy, BlobAction, BlobExtra, CompletedCopy, Headers};
use lote_core::state::cluster_version::OLDEST;
use lote_core::state::command::{CursorKey, KeyChange, PackageChange, SteppedRange, TaskArray};
use lote_core::state::persistence::keys;
use lote_core::state::persistence::keys::StoreTable;
use lote_core::state::testing::{ACCOUNT, World, job_id, job_spec, random, task_add, task_id};
use lote_core::state::{Action, Cluster, ClusterVersion, Command, IdempotencyKey, Precondition};
use lote_shared::chunks::{ChunkLayout, ChunkPosition, Manifest};
use lote_types::content::hash_tree;
use lote_types::model::{
    ApplicationId, Attempt, AttemptRef, JobEnd, JobKey, ReportedAttemptDetails, Resources, TaskKey,
    Timestamp,
};
use lote_types::stored_formats::job::ResourceRequest;
use openraft::EntryPayload;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Commands that are proposed together, so that entries carry one or several.
const TOGETHER: usize = 5;
const ENTRY_BYTES: usize = 1024 * 1024;
/// The newest version that has a recorded log.
const RECORDED: ClusterVersion = ClusterVersion::V19;
/// Commits of the builds that users have, one on each line.
const RELEASES: &str = include_str!("../../../../tests/released/commits.txt");

fn folder(version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/version-{version}"))
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Replays a log on an empty state, to its end or to `until`. Returns the index and state hash as
/// text, and the state.
fn replay(golden: &Path, until: Option<u64>) -> (String, Cluster) {
    let (position, store) = replay_to_store(golden, until);
    (position, load_cluster(&*store).unwrap())
}

fn replay_to_store(golden: &Path, until: Option<u64>) -> (String, Arc<SwitchStore>) {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("log");
    copy(&golden.join("log"), &path);
    let options = LogOptions { inline: true, may_create: false, ..LogOptions::default() };
    let log = RaftLog::open(Arc::new(FolderDisk::open(&path).unwrap()), &options).unwrap();
    let store = Arc::new(SwitchStore::new(Arc::new(MemoryStore::new())));
    let (engine, _queue) = Engine::new(Cluster::new(), store.clone());
    let machine = Arc::new(EngineMachine::new(&engine, store.clone()));
    let snapshots = Snapshots::open(&scratch.path().join("snapshots")).unwrap();
    let mut applier = Applier::open(machine, Box::new(MemoryStoreFactory), snapshots).unwrap();
    let end = until.unwrap_or(log.state().last.unwrap().index) + 1;
    let mut next = 0;
    while next < end {
        let entries = log.read(next..end, ENTRY_BYTES).unwrap();
        assert!(!entries.is_empty(), "entry {next} is not there");
        for entry in entries {
            next = entry.id.index + 1;
            applier.apply(&openraft_types::from_log_entry::<TypeConfig>(&entry).unwrap()).unwrap();
        }
    }
    let applied = applier.applied();
    let hash = hex::encode(applied.hash);
    (format!("{} {hash}\n", applied.index().unwrap()), store)
}

/// Returns commands that create and delete files, which random histories lack.
fn files() -> Vec<Command> {
    let manifest = |n: u64| {
        let root = hash_tree::chunk_id(&n.to_le_bytes(), ChunkPosition::Whole);
        Manifest { length: n + 1, root, tree: ChunkLayout::Chunk }
    };
    let container = "data".to_owned();
    let any = Precondition::default();
    let put = |name: &str, n| BlobAction::Put {
        container: container.clone(),
        blob: name.to_owned(),
        condition: any.clone(),
        content: manifest(n),
        headers: Headers { content_md5: Some([n as u8; 16]), ..Headers::default() },
        metadata: vec![("n".to_owned(), n.to_string())],
        composed: None,
    };
    let stage = |n| BlobAction::Stage {
        container: container.clone(),
        blob: "staged".to_owned(),
        id: format!("block-{n}"),
        content: manifest(n),
    };
    let name = container.clone();
    let blob = "a".to_owned();
    let actions = [
        BlobAction::ContainerCreate { name: name.clone(), metadata: Vec::new() },
        BlobAction::ContainerCreate { name: "other".to_owned(), metadata: Vec::new() },
        put("a", 1),
        put("b", 2),
        put("a", 3),
        stage(4),
        stage(5),
        BlobAction::SetMetadata {
            container: name.clone(),
            blob: "b".to_owned(),
            condition: any.clone(),
            metadata: vec![("k".to_owned(), "v".to_owned())],
        },
        BlobAction::Delete { container: name, blob, condition: any.clone() },
        BlobAction::ContainerDelete { name: "other".to_owned(), condition: any.clone() },
        BlobAction::Sweep,
    ];
    let put_with = |name: &str, extra| BlobAction::PutWith {
        container: container.clone(),
        blob: name.to_owned(),
        condition: any.clone(),
        content: manifest(7),
        headers: Headers::default(),
        metadata: Vec::new(),
        extras: vec![extra],
    };
    let copied = CompletedCopy {
        id: "copy".to_owned(),
        source: "http://host/account/container/blob".to_owned(),
        completed: Timestamp(1),
        bytes: 8,
    };
    let policy = AccessPolicy {
        id: "policy".to_owned(),
        start: None,
        expiry: Some(Timestamp(2)),
        permissions: Some("r".to_owned()),
    };
    let later = [
        BlobAction::ContainerPolicies {
            name: container.clone(),
            condition: any.clone(),
            policies: vec![policy],
        },
        put_with("copied", BlobExtra::Copied(copied)),
        put_with("appended", BlobExtra::Append { blocks: 0 }),
        BlobAction::Delete {
            container: container.clone(),
            blob: "copied".to_owned(),
            condition: any.clone(),
        },
    ];
    // The blob's ETag is not known here, so try several.
    let append = |base| BlobAction::Append {
        container: container.clone(),
        blob: "appended".to_owned(),
        condition: any.clone(),
        base,
        content: manifest(9),
    };
    let copies = [BlobAction::Copies { copies: 3 }, BlobAction::Copies { copies: 0 }];
    let actions = actions.into_iter().chain(later).chain((1..40).map(append)).chain(copies);
    let command = |(number, action)| Command {
        account: ACCOUNT,
        key: IdempotencyKey(u128::MAX - number),
        action: Action::Blob(Box::new(action)),
    };
    (0..).zip(actions).map(command).collect()
}

/// Returns commands that add an array in slices and change some of its tasks. Random histories
/// rarely do that.
fn arrays() -> Vec<Command> {
    let job = job_id("array");
    let condition = Precondition::default();
    let numbers = SteppedRange { first: 10, step: 3, count: 2_500 };
    let named = |number: u32| (job.clone(), task_id(&number.to_string()), condition.clone());
    let terminate = |number| {
        let (job, task, condition) = named(number);
        Action::TaskTerminate { job, task, condition }
    };
    let delete = |number| {
        let (job, task, condition) = named(number);
        Action::TaskDelete { job, task, condition }
    };
    let array = Box::new(TaskArray { numbers, task: task_add("any") });
    let first = [
        Action::JobAdd { spec: Box::new(job_spec("array", "none")) },
        Action::ArrayAdd { job: job.clone(), array },
    ];
    // The key of the array's job is not known here, so try several.
    let rest = (0..2).flat_map(|_| {
        (1..400).map(|job| Action::Continue { cursor: CursorKey::Array(JobKey(job)) })
    });
    let changes = (10..100).step_by(3).flat_map(|number| [terminate(number), delete(number * 7)]);
    let actions = first.into_iter().chain(rest).chain(changes);
    let command = |(number, action)| Command {
        account: ACCOUNT,
        key: IdempotencyKey(u128::MAX - number),
        action,
    };
    (1_000..).zip(actions).map(command).collect()
}

/// Returns commands of cluster version 9 that random histories rarely contain.
fn since_version_9() -> Vec<Command> {
    let job = job_id("asks");
    let limit = "licence".to_owned();
    let thumbprint = "0".repeat(40);
    let expires = Timestamp(u64::MAX);
    let token =
        |number, name: &str, rights| AccessToken { number, name: name.to_owned(), rights, expires };
    let resources = Resources { cores: 2, memory_mib: 512, ..Resources::default() };
    let request = ResourceRequest { resources, memory_growth: 2, limits: vec![limit.clone()] };
    let attempts = |attempt| {
        (1..400).map(move |task| AttemptRef { task: TaskKey(task), attempt: Attempt(attempt) })
    };
    let application = ApplicationId::new("made").unwrap();
    let actions = [
        Action::AccountKeys { change: KeyChange::Add(vec![1; 64]) },
        Action::AccountKeys { change: KeyChange::Remove(vec![1; 64]) },
        Action::AccountKeys { change: KeyChange::Add(vec![2; 64]) },
        Action::AccessChange { change: AccessChange::Issue(token(1, "reads", Rights::Read)) },
        Action::AccessChange { change: AccessChange::Issue(token(2, "goes", Rights::All)) },
        Action::AccessChange { change: AccessChange::Revoke("goes".to_owned()) },
        Action::AccountAdd { name: "empty".to_owned(), keys: vec![vec![3; 64]] },
        Action::AccountAdd { name: "stays".to_owned(), keys: vec![vec![4; 64]] },
        Action::AccountRemove { name: "empty".to_owned() },
        Action::CertificateChange {
            change: CertificateChange::Add {
                thumbprint: thumbprint.clone(),
                public_data: vec![5; 9],
            },
        },
        Action::CertificateChange { change: CertificateChange::Delete { thumbprint } },
        Action::CertificateChange {
            change: CertificateChange::Add { thumbprint: "1".repeat(40), public_data: vec![6; 9] },
        },
        Action::ApplicationChange { application, change: PackageChange::Make },
        Action::LimitSet { name: limit, most: Some(3) },
        Action::LimitSet { name: "removed".to_owned(), most: Some(1) },
        Action::LimitSet { name: "removed".to_owned(), most: None },
        Action::JobAdd { spec: Box::new(job_spec("asks", "none")) },
        Action::JobRequest { job: job.clone(), request: Box::new(request) },
        Action::JobFollow { job, others: vec![(job_id("array"), JobEnd::Succeeded)] },
        Action::Facts {
            attempts: attempts(1)
                .map(|attempt| {
                    (attempt, ReportedAttemptDetails::of_failure("no such file".to_owned()))
                })
                .collect(),
        },
        Action::Facts {
            attempts: attempts(1)
                .map(|attempt| (attempt, ReportedAttemptDetails::of_peak(77)))
                .collect(),
        },
    ];
    let command = |(number, action)| Command {
        account: ACCOUNT,
        key: IdempotencyKey(u128::MAX - number),
        action,
    };
    (10_000..).zip(actions).map(command).collect()
}

async fn record(version: u32) {
    record_history(&version_19::history(), &folder(version).join("new"));

    let scratch = tempfile::tempdir().unwrap();
    let (engine, replica) = open(ReplicationConfig::new(scratch.path())).await.unwrap();
    // The version is raised first. A cluster without coordinators needs no agreement for that.
    let raise = Command {
        account: ACCOUNT,
        key: IdempotencyKey(u128::MAX / 2),
        action: Action::VersionRaise { to: ClusterVersion(version), witnesses: Vec::new() },
    };
    propose_each(&engine, vec![raise]).await;

    let mut commands = random::commands(u64::from(version), 2_000);
    commands.extend(files());
    commands.extend(arrays());
    for together in commands.chunks(TOGETHER) {
        let asked = together.iter().map(|command| engine.propose_command(command.clone()));
        for answer in futures::future::join_all(asked).await {
            let _ = answer.unwrap();
        }
    }
    propose_each(&engine, since_version_9()).await;
    replica.shutdown().await;
    keep(scratch.path(), &folder(version));
}

/// Writes a scripted history as a log. A real member would stamp the entries with its own clock,
/// and no timed rule would apply.
fn record_history(world: &World, golden: &Path) {
    let entry = |index, payload| {
        let log_id = openraft_types::from_entry_id(EntryId { term: 1, node: 1, index });
        openraft_types::to_log_entry::<TypeConfig>(&openraft::Entry { log_id, payload }).unwrap()
    };
    let mut entries = vec![entry(0, EntryPayload::Blank)];
    for (stamp, command) in &world.log {
        let bytes = command.encode(world.cluster.version()).unwrap();
        let payload = Payload::new(stamp.now, std::iter::once(bytes.as_slice()));
        entries.push(entry(stamp.index, EntryPayload::Normal(payload)));
    }
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("raft/log");
    fs::create_dir_all(&path).unwrap();
    let options = LogOptions { inline: true, may_create: true, ..LogOptions::default() };
    let log = RaftLog::open(Arc::new(FolderDisk::open(&path).unwrap()), &options).unwrap();
    log.append(entries, Box::new(Result::unwrap)).unwrap();
    drop(log);
    keep(scratch.path(), golden);

    // The script's assertions hold for the log only if both lead to the same rows.
    let (_, store) = replay_to_store(golden, None);
    let mut rows: BTreeMap<_, _> = sled_store::rows(&*store).map(Result::unwrap).collect();
    rows.retain(|key, _| !matches!(keys::split(key), Some((_, StoreTable::Applied, _))));
    for key in rows.keys().chain(world.rows.keys()) {
        assert_eq!(rows.get(key), world.rows.get(key), "row {:?}", keys::split(key));
    }
}

/// Proposes commands one after the other. None may be refused.
async fn propose_each(engine: &Engine, commands: Vec<Command>) {
    for command in commands {
        let what = format!("{command:?}");
        let answer = engine.propose_command(command).await.unwrap();
        answer.unwrap_or_else(|refusal| panic!("{what}: {refusal}"));
    }
}

/// Copies a member's log to `golden`, and writes down the state that it leads to.
fn keep(member: &Path, golden: &Path) {
    copy(&member.join("raft/log"), &golden.join("log"));
    fs::write(golden.join("expected.txt"), replay(golden, None).0).unwrap();
}

#[tokio::test]
async fn golden_logs_come_to_the_recorded_state() {
    let newest = RECORDED.0;
    for version in OLDEST.0..=newest {
        let golden = folder(version);
        let is_new = version == newest && !golden.exists();
        if is_new && std::env::var_os("LOTE_RECORD_GOLDEN").is_some() {
            record(version).await;
        }
        let new = (version >= ClusterVersion::V10.0).then(|| golden.join("new"));
        for golden in [golden].into_iter().chain(new) {
            let how = "record it with LOTE_RECORD_GOLDEN=1";
            let expected = fs::read_to_string(golden.join("expected.txt"));
            let expected =
                expected.unwrap_or_else(|_| panic!("there is no log of version {version}: {how}"));
            let (found, cluster) = replay(&golden, None);
            assert_eq!(found, expected, "the log in {golden:?} comes to another state");
            assert_eq!(cluster.version(), ClusterVersion(version));
            assert!(cluster.all_tasks().count() > 3, "a log of nothing proves nothing");
        }
    }
}

#[test]
fn the_history_of_the_newest_version_can_be_recorded() {
    let scratch = tempfile::tempdir().unwrap();
    record_history(&version_19::history(), scratch.path());
}

#[test]
fn logs_of_released_clusters_come_to_the_state_that_the_release_told() {
    let logs = RELEASES.lines().flat_map(|release| {
        ["killed", "stopped", "cluster"].map(|name| format!("golden/release-{release}/{name}"))
    });
    for name in logs {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join(&name);
        let expected = fs::read_to_string(golden.join("expected.txt")).unwrap();
        let index = expected.split(' ').next().unwrap().parse().unwrap();
        let (found, cluster) = replay(&golden, Some(index));
        assert_eq!(found, expected, "the log `{name}` comes to another state");
        assert!(cluster.all_tasks().count() > 3, "a log of nothing proves nothing");
    }
}
