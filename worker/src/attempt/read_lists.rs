//! Turns the trace of a stored job's task into its list, and stores that in the cluster
//! ([`lote_reads`]).

use crate::transfer::{Error, Retries, UploadSink, retrying};
use lote_reads::list::{ListPart, failure_mark};
use lote_reads::project::ProjectFiles;
use lote_reads::shared_entries::SharedEntries;
use lote_shared::machine_id;
use lote_types::model::Producer;
use lote_types::model::files::result_stamp::{Digest, ListId, ListTarget};
use lote_types::spec::folder_snapshot::Snapshot;
use parking_lot::Mutex;
use rustix::fs::MemfdFlags;
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

/// Forgetting a stored part only makes the next task store it again.
const REMEMBERED_MAX: usize = 100_000;
/// Decoding the indexes of a project can take longer than a task.
const KEPT_PROJECTS_MAX: usize = 4;
/// The entries of no more runs are counted at once.
const COUNTED_RUNS_MAX: usize = 16;

/// What a host remembers about the observed tasks that it has run.
pub(crate) struct ReadLists {
    /// See [`ListPart::machine`].
    pub machine: String,
    /// The parts that have been stored, each with the run of its job. Between two runs, a client
    /// may delete them.
    stored: Mutex<BTreeSet<(u64, Digest)>>,
    /// The runs of which a task could not work under the tracer.
    untraceable: Mutex<BTreeSet<u64>>,
    projects: Mutex<VecDeque<(Digest, Arc<ProjectFiles>)>>,
    /// The run that had the latest list comes first.
    shared_entries: Mutex<VecDeque<(u64, SharedEntries)>>,
}

/// What names a list, so that the client finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListOwner {
    Results,
    /// See [`failure_mark`].
    FailedTask,
}

/// A part of a list, as it is stored.
pub(super) struct EncodedPart {
    digest: Digest,
    bytes: Vec<u8>,
}

impl EncodedPart {
    pub fn new(part: &ListPart) -> io::Result<EncodedPart> {
        let bytes = part.encode().map_err(io::Error::other)?;
        Ok(EncodedPart { digest: Digest::of([&bytes]), bytes })
    }
}

fn to_file(bytes: &[u8]) -> io::Result<File> {
    let mut file = File::from(rustix::fs::memfd_create("list", MemfdFlags::CLOEXEC)?);
    file.write_all(bytes)?;
    Ok(file)
}

impl ReadLists {
    /// Machines from one disk image share their id, so their names tell them apart. A laptop with a
    /// cluster of its own may change its name with the network.
    pub fn new(is_local_cluster: bool) -> ReadLists {
        let id = machine_id::hash();
        ReadLists {
            machine: if is_local_cluster { id } else { machine_id::with_name(&id) },
            stored: Mutex::default(),
            untraceable: Mutex::default(),
            projects: Mutex::default(),
            shared_entries: Mutex::default(),
        }
    }

    pub(super) fn is_untraceable(&self, run: u64) -> bool {
        self.untraceable.lock().contains(&run)
    }

    pub(super) fn stop_tracing(&self, run: u64) {
        let mut runs = self.untraceable.lock();
        if runs.len() >= REMEMBERED_MAX {
            runs.pop_first();
        }
        runs.insert(run);
    }

    /// The files of a project, which `read` gets from the disk. Blocks.
    pub(super) fn project(
        &self,
        snapshot: &Snapshot,
        read: impl FnOnce() -> io::Result<ProjectFiles>,
    ) -> io::Result<Arc<ProjectFiles>> {
        let key = Digest::of(snapshot.trees().flat_map(|tree| [&tree.path, &tree.id]));
        let mut projects = self.projects.lock();
        if let Some((_, files)) = projects.iter().find(|(known, _)| *known == key) {
            return Ok(Arc::clone(files));
        }

        let files = Arc::new(read()?);
        projects.push_front((key, Arc::clone(&files)));
        projects.truncate(KEPT_PROJECTS_MAX);
        Ok(files)
    }

    /// Moves what the run's other tasks have read too into the common part. Blocks.
    pub(super) fn move_shared_entries(&self, run: u64, common: &mut ListPart, own: &mut ListPart) {
        if !SharedEntries::may_shrink(own) {
            return;
        }

        let mut runs = self.shared_entries.lock();
        let known = runs.iter().position(|(known, _)| *known == run).and_then(|at| runs.remove(at));
        let (_, mut shared) = known.unwrap_or_default();
        shared.move_to_common(common, own);

        runs.push_front((run, shared));
        runs.truncate(COUNTED_RUNS_MAX);
    }

    /// Stores the common and the own part of a list, unless another task of the run has done so.
    pub(super) async fn store(
        &self,
        sink: &dyn UploadSink,
        target: &ListTarget,
        [common, own]: [EncodedPart; 2],
        owner: ListOwner,
        producer: Option<Producer>,
        retries: Retries,
    ) -> Result<ListId, Error> {
        let store = async |name: String, part: &EncodedPart| {
            let key = (target.run, part.digest);
            if self.stored.lock().contains(&key) {
                return Ok(());
            }

            let name = format!("{}{name}", target.prefix);
            let file = Arc::new(to_file(&part.bytes).map_err(Error::Read)?);
            let upload = || sink.upload(&target.url, &name, Arc::clone(&file), &[], producer);
            retrying(retries, upload).await?;

            let mut stored = self.stored.lock();
            if stored.len() >= REMEMBERED_MAX {
                stored.clear();
            }
            stored.insert(key);
            Ok::<(), Error>(())
        };
        futures::try_join!(
            store(common.digest.to_string(), &common),
            store(own.digest.to_string(), &own)
        )?;

        let list = ListId { common: common.digest, own: own.digest };
        if owner == ListOwner::FailedTask {
            let name = failure_mark(list);
            let mark = EncodedPart { digest: Digest::of([&name]), bytes: Vec::new() };
            store(name, &mark).await?;
        }
        Ok(list)
    }
}
