//! The results of jobs in snapshots, and how they count towards the storage quota.

use super::is_raised;
use super::lab::{Lab, cores, submit};
use lote_core::state::blobs::{BlobAction, Headers};
use lote_core::state::results::CONTAINER_PREFIX;
use lote_core::state::testing::*;
use lote_core::state::{Action, Precondition, RefusalCode};
use lote_shared::chunks::{ChunkLayout, ChunkPosition, Manifest, hash_tree};
use lote_types::model::*;
use lote_types::protocol::results_delivery::Delivery;
use lote_types::protocol::snapshot_results::{ResultKind, ResultMetadata, ResultTicket};
use lote_types::spec::JobSpec;
use lote_types::spec::folder_snapshot::{FolderIdentity, NOT_STORED, SentTree, Snapshot};

pub const DISK_FULL: &str = "the disk is full";
const MIB: u64 = 1 << 20;

pub fn not_stored() -> AttemptOutcome {
    AttemptOutcome::Exited {
        exit_code: 0,
        upload: Some(Box::new(FailureInfo::user(NOT_STORED, DISK_FULL))),
    }
}

pub fn with_snapshot(w: &World, spec: JobSpec, courier: NodeKey) -> JobSpec {
    let snapshot = Snapshot {
        folder: SentTree { path: "/home/ann/fit".to_owned(), id: "ab".repeat(32) },
        taken: w.now,
        courier: Some(w.node(courier).host),
        container: "folders".to_owned(),
        identity: Some(FolderIdentity { inode: 7, created_us: Some(9) }),
        sync: vec!["*.ckpt".to_owned()],
        ..Snapshot::default()
    };
    JobSpec { snapshot: Some(Box::new(snapshot)), ..spec }
}

fn content(length: u64) -> Manifest {
    Manifest {
        length,
        root: hash_tree::chunk_id(&length.to_le_bytes(), ChunkPosition::Whole),
        tree: ChunkLayout::Chunk,
    }
}

fn change_blobs(w: &mut World, actions: Vec<BlobAction>) {
    for action in actions {
        w.ok(Action::Blob(Box::new(action)));
    }
}

/// After the raise, `apply` counts only a person's ordinary files.
pub fn storage_quota(w: &mut World) {
    let owner = format!("zoe-{}", w.cluster.version());
    let [results, files] = [CONTAINER_PREFIX, "files"].map(|kind| {
        let name = format!("{kind}-{owner}");
        let metadata = vec![("Owner".to_owned(), owner.clone())];
        change_blobs(w, vec![BlobAction::ContainerCreate { name: name.clone(), metadata }]);
        name
    });
    let put = |w: &mut World, container: &str, blob: &str| {
        w.act(Action::Blob(Box::new(BlobAction::Put {
            container: container.to_owned(),
            blob: blob.to_owned(),
            condition: Precondition::default(),
            content: content(MIB),
            headers: Headers::default(),
            metadata: Vec::new(),
            composed: None,
        })))
    };

    w.ok(Action::LimitEach { name: "storage".to_owned(), each: Some(1) });
    put(w, &results, "first").unwrap();
    assert_eq!(put(w, &results, "second").is_ok(), is_raised(w));
    assert_eq!(put(w, &files, "first").is_ok(), is_raised(w));
    assert_eq!(code(put(w, &files, "second")), RefusalCode::PersonalLimitReached);
    w.ok(Action::LimitEach { name: "storage".to_owned(), each: None });
}

fn run_with_ticket(w: &mut World, node: NodeKey, task: TaskKey) -> ResultTicket {
    let attempt = w.run(node, task);
    w.cluster.result_ticket(Producer { node, attempt }).unwrap()
}

fn store(w: &mut World, ticket: &ResultTicket, kind: ResultKind) {
    let host = w.cluster.host(w.node(ticket.producer.node).host).unwrap();
    let slot = w.cluster.result_slot(ticket.producer, Some(ticket), &host.peer).unwrap();
    let facts = ResultMetadata { kind, umask: Some(0o22), ..ResultMetadata::default() };
    let actions = slot.store(content(100), facts).unwrap();
    change_blobs(w, actions);
}

/// The first attempt loses its machine after a round, and sends its result late. A restore then
/// holds the results of the ended job.
pub fn results(w: &mut World) {
    let (lab, [lost, home]) = Lab::new(w, "results");
    let id = lab.job("fit");
    let spec = with_snapshot(w, lab.spec("fit", cores(2)), home);
    let task = submit(w, spec);

    let first = run_with_ticket(w, lost, task);
    store(w, &first, ResultKind::Round);
    w.ok(Action::HostLost { host: w.node(lost).host });
    let second = run_with_ticket(w, home, task);
    store(w, &second, ResultKind::Succeeded);
    w.exit(home, second.producer.attempt, 0);
    store(w, &first, ResultKind::Crashed);

    w.terminate(&id).unwrap();
    w.obey();
    for are_held in [true, false] {
        w.ok(Action::RestoredJobs { jobs: vec![w.record(task).job], are_held });
        assert_eq!(w.cluster.courier(w.job_record(&id)).is_none(), are_held);
    }

    let due = w.cluster.due_results(w.job_record(&id), usize::MAX);
    let kinds: Vec<ResultKind> = due.iter().map(|result| result.facts.kind).collect();
    assert_eq!(kinds, [ResultKind::LastRound, ResultKind::Succeeded, ResultKind::Late]);
    for result in due {
        change_blobs(w, result.record(&Ok(Delivery::default())));
    }
    assert!(!w.cluster.has_waiting_results(w.job_record(&id), None));
}
