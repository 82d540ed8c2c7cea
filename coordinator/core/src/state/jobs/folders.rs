//! Stores the results of jobs that run in a snapshot of their folder, and selects the earlier results that a task starts with.
//!
//! Results are blobs in a hidden container of the job's owner, so replication, backups and quotas cover them, and no request can forge a
//! result. The blob `result/NAME` holds the result's file tree. The empty blob `waiting/NAME` exists until those files are written back to
//! the submitter's folder. Names sort in the order of writing.

use crate::state::blobs::{Blob, BlobAction, Container, Headers, owners};
use crate::state::records::SubtaskRecord;
use crate::state::{Cluster, Condition, Ending, HostState, JobFilter, JobRecord, RefusalCode, TaskRecord};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, HostKey, JobKey, Owner, Producer, TaskId, Timestamp};
use lote_types::protocol::folder::Delivery;
use lote_types::spec::folder::{Awaited, Contents, NOT_STORED, Snapshot};
use lote_types::spec::{JobDependency, OtherJob, Until};
use std::collections::{BTreeMap, BTreeSet};

/// The name prefix of the hidden containers that hold results.
pub const CONTAINERS: &str = "#results";
const RESULT: &str = "result/";
const WAITING: &str = "waiting/";
/// The name suffix of the blob with a running attempt's new output. It sorts before `tree`, the suffix of the final result.
const LOG: &str = "log";
/// The metadata key that holds the [`Outcome`]. Metadata is used because the format of a blob's row is frozen.
const OUTCOME: &str = "Outcome";
/// Maximum number of earlier results that one task may start with.
const RESULTS_MAX: usize = 20_000;
/// Maximum number of earlier same-name jobs that a singleton job refers to directly. Older jobs are reached through these jobs.
const SINGLETONS_MAX: usize = 100;

/// The outcome of the latest attempt to write a result back to the submitter's folder.
pub type Outcome = Result<Delivery, String>;

#[derive(Debug, Clone)]
pub struct StoredResult {
    container: String,
    pub name: String,
    /// The job or retry in which the task ran.
    pub job: JobKey,
    pub task: TaskId,
    pub content: Manifest,
    pub outcome: Option<Outcome>,
    /// When the outcome of copying the result to the submitter's folder was recorded; until then, the upload time.
    pub changed: Timestamp,
}

fn prefix(kind: &str, job: &JobRecord, task: Option<&TaskId>) -> String {
    format!("{kind}{:010}/{}", job.key.0, task.map(|task| format!("{task}/")).unwrap_or_default())
}

fn container_of(owner: Option<&Owner>) -> String {
    format!("{CONTAINERS}{}", owner.map(|owner| format!("-{}", owner.tag())).unwrap_or_default())
}

impl StoredResult {
    fn new(container: &Container, (name, blob): (&str, &Blob)) -> Option<StoredResult> {
        let name = name.strip_prefix(RESULT)?;
        let mut parts = name.split('/');
        Some(StoredResult {
            container: container.name.to_string(),
            name: name.to_owned(),
            job: JobKey(parts.next()?.parse().ok()?),
            task: TaskId::new(parts.next()?).ok()?,

            content: blob.content,
            outcome: blob.metadata.first().and_then(|(_, text)| serde_json::from_str(text).ok()),
            changed: blob.version.modified,
        })
    }

    /// Lists the results in `container` whose names sort after `after`.
    pub fn all_in<'a>(container: &'a Container, after: &str) -> impl Iterator<Item = StoredResult> + use<'a> {
        let blobs = container.blobs_from(RESULT.to_owned(), &format!("{RESULT}{after}\0"));
        blobs.filter_map(|blob| StoredResult::new(container, blob))
    }

    pub fn is_log(&self) -> bool {
        self.name.ends_with(LOG)
    }

    pub fn is_delivered(&self) -> bool {
        matches!(self.outcome, Some(Ok(_)))
    }

    fn delete(&self, kind: &str) -> BlobAction {
        BlobAction::Delete {
            container: self.container.clone(),
            blob: format!("{kind}{}", self.name),
            condition: Condition::default(),
        }
    }

    /// The actions that delete the result, in order.
    pub fn removal(&self) -> Vec<BlobAction> {
        vec![self.delete(WAITING), self.delete(RESULT)]
    }

    /// Returns the blob actions that record the outcome of copying the result to the submitter's folder, in order.
    pub fn record(&self, outcome: &Outcome) -> Vec<BlobAction> {
        if self.is_log() {
            return self.removal();
        }
        let note = BlobAction::SetMetadata {
            container: self.container.clone(),
            blob: format!("{RESULT}{}", self.name),
            condition: Condition::default(),
            metadata: vec![(OUTCOME.to_owned(), serde_json::to_string(outcome).unwrap_or_default())],
        };
        [note].into_iter().chain(outcome.is_ok().then(|| self.delete(WAITING))).collect()
    }
}

impl Cluster {
    fn results_container(&self, job: &JobRecord) -> Option<&Container> {
        job.spec.snapshot.as_ref()?;
        self.blobs().container(job.account, &container_of(self.exact_owner(job.key).as_ref())).ok()
    }

    /// Lists the results of a job (without its retries) or of one of its tasks, starting after the name `after`.
    pub fn results(
        &self,
        job: &JobRecord,
        task: Option<&TaskId>,
        after: &str,
    ) -> impl Iterator<Item = StoredResult> + use<'_> {
        let found = self.results_container(job).map(|container| {
            let blobs = container.blobs_from(prefix(RESULT, job, task), &format!("{RESULT}{after}\0"));
            blobs.filter_map(|blob| StoredResult::new(container, blob))
        });
        found.into_iter().flatten()
    }

    /// Looks up a job's result by name.
    pub fn result(&self, job: &JobRecord, name: &str) -> Option<StoredResult> {
        let (container, name) = (self.results_container(job)?, format!("{RESULT}{name}"));
        let blob = self.blobs().blob(job.account, &container.name, &name).ok()?;
        StoredResult::new(container, (&name, blob)).filter(|result| result.job == job.key)
    }

    /// The results that have yet to be copied to the submitter's folder.
    pub fn waiting_results<'a>(
        &'a self,
        job: &'a JobRecord,
        task: Option<&TaskId>,
    ) -> impl Iterator<Item = StoredResult> + use<'a> {
        let marks =
            self.results_container(job).map(|container| container.blobs_from(prefix(WAITING, job, task), ""));
        marks.into_iter().flatten().filter_map(|(name, _)| self.result(job, name.strip_prefix(WAITING)?))
    }

    pub fn has_waiting_results(&self, job: &JobRecord, task: Option<&TaskId>) -> bool {
        self.waiting_results(job, task).next().is_some()
    }

    /// Whether an ended task of the job is still uploading its result from one of its machines.
    pub fn is_saving(&self, job: &JobRecord) -> bool {
        let is_ending = |key| self.latest_run(key).is_some_and(|run| run.ending == Some(Ending::Closed));
        let job = self.jobs.get(&job.key).filter(|_| job.spec.snapshot.is_some());
        job.is_some_and(|job| job.held.iter().chain(job.open_subtasks.iter().copied()).any(is_ending))
    }

    /// Returns a subtask that could not store its result, among the latest attempts of a job and its retries.
    pub fn unsaved_subtask(&self, job: &JobRecord) -> Option<&SubtaskRecord> {
        let gangs =
            self.runs(job.key).filter_map(|run| self.jobs.get(&run.key)).flat_map(|run| run.gangs.iter());
        let latest = gangs.filter(|task| self.task(**task).is_some_and(|task| !self.is_superseded(task)));
        latest
            .flat_map(|task| self.subtasks_of(*task))
            .find(|subtask| subtask.failure.as_ref().is_some_and(|failure| failure.code == NOT_STORED))
    }

    /// Whether a worker still has to copy results of the job or its retries to the submitter's folder. If `task` is given, checks only that
    /// ended task.
    pub fn is_delivering(&self, job: JobKey, task: Option<&TaskRecord>) -> bool {
        let mut runs = self
            .runs(job)
            .filter(|run| run.spec.snapshot.as_ref().is_some_and(|snapshot| snapshot.courier.is_some()));
        runs.any(|run| {
            self.has_waiting_results(run, task.map(|task| &task.id))
                || task.is_some_and(|task| self.open_subtask(task.key).is_some())
        })
    }

    /// Lists an account's jobs whose results have yet to be copied to the submitter's folder. Each owner's jobs are sorted by job number.
    pub fn jobs_with_waiting_results(&self, account: AccountId) -> impl Iterator<Item = &JobRecord> {
        let numbers = self.blobs().containers_with(account, CONTAINERS).flat_map(|container| {
            let from = |number: u32| {
                let (name, _) =
                    container.blobs_from(WAITING.to_owned(), &format!("{WAITING}{number:010}")).next()?;
                name.split('/').nth(1)?.parse::<u32>().ok()
            };
            std::iter::successors(from(0), move |last| from(last.checked_add(1)?))
        });
        numbers.filter_map(|number| self.job(JobKey(number)))
    }

    /// The worker that copies the job's results to the submitter's folder, if that worker is connected.
    pub fn courier(&self, job: &JobRecord) -> Option<HostKey> {
        let host = self.host(job.spec.snapshot.as_ref()?.courier?)?;
        (host.state == HostState::Joined).then_some(host.key)
    }

    /// Returns the blob actions that store a result from the host `peer`, in order. A cancelled attempt may store its result, although it
    /// may not store output files.
    pub fn store_result(
        &self,
        (producer, peer): (Producer, &str),
        content: Manifest,
        is_log: bool,
    ) -> Result<(AccountId, Vec<BlobAction>), RefusalCode> {
        let (job, name) = self.result_name(producer, peer).ok_or(RefusalCode::Fenced)?;
        let name = format!("{name}-{}", if is_log { LOG } else { "tree" });
        let (owner, known) = (self.exact_owner(job.key), self.result(job, &name));
        // Refuse new output while earlier output has yet to be copied to the submitter's folder, or no worker can copy it, so that log
        // blobs never pile up. The worker resends the refused lines later.
        if is_log && (known.is_some() || self.courier(job).is_none()) {
            return Err(RefusalCode::BlobAlreadyExists);
        }
        let container = container_of(owner.as_ref());
        let put = |kind: &str, content| BlobAction::Put {
            container: container.clone(),
            blob: format!("{kind}{name}"),
            condition: Condition::default(),
            content,
            headers: Headers::default(),
            metadata: Vec::new(),
            composed: None,
        };
        let create = || BlobAction::ContainerCreate {
            name: container.clone(),
            metadata: owners::own(Vec::new(), owner.as_ref()),
        };
        let actions = [
            self.results_container(job).is_none().then(create),
            known.is_none().then(|| put(RESULT, content)),
            known.is_none_or(|known| !known.is_delivered()).then(|| put(WAITING, Manifest::empty())),
        ];
        Ok((job.account, actions.into_iter().flatten().collect()))
    }

    fn result_name(&self, producer: Producer, peer: &str) -> Option<(&JobRecord, String)> {
        let run = self.run(producer.attempt).filter(|run| run.is_held || run.ending == Some(Ending::Lost))?;
        self.host(self.node(run.node?)?.host).filter(|host| host.peer == peer)?;
        let job = self.job(run.job).filter(|job| job.spec.snapshot.is_some())?;
        let (task, part) = self
            .subtask(run.attempt.task)
            .map_or((run.attempt.task, 0), |subtask| (subtask.task, subtask.number));
        let task = self.task(task)?;
        Some((job, format!("{}{:010}-{part:05}", prefix("", job, Some(&task.id)), task.attempt.0)))
    }

    /// Returns the jobs that a new job depends on and that run in a snapshot of `folder`. `name` is the new job's name.
    pub fn awaited_in(
        &self,
        (account, owner): (AccountId, Option<&Owner>),
        folder: &str,
        name: &str,
        after: &[JobDependency],
    ) -> Vec<Awaited> {
        let is_related = |job: &&JobRecord| {
            self.runs(job.key)
                .filter_map(|run| run.spec.snapshot.as_ref())
                .any(|snapshot| snapshot.folder.path == folder)
                && job.account == account
                && self.exact_owner(job.key).as_ref() == owner
        };
        let mut found = Vec::new();
        for dependency in after {
            let jobs: Vec<&JobRecord> = match &dependency.on {
                OtherJob::Id(id) => self.job_by_id(account, id).into_iter().collect(),
                OtherJob::Number(key) => self.job(*key).into_iter().collect(),
                OtherJob::Singleton => self
                    .jobs_in(account, JobFilter::Named(name), Timestamp(0), None)
                    .map(|(_, job)| job)
                    .take(SINGLETONS_MAX)
                    .collect(),
            };
            let is_each = dependency.until == Until::Each;
            found.extend(
                jobs.into_iter().filter(is_related).map(|job| Awaited { job: job.id.clone(), is_each }),
            );
        }
        found
    }

    /// Returns the manifests of a snapshot's folder trees.
    pub fn trees_of(&self, account: AccountId, snapshot: &Snapshot) -> Result<Vec<Manifest>, String> {
        let found = snapshot.trees().map(|tree| {
            let blob = self.blobs().blob(account, &snapshot.container, &tree.id);
            blob.map(|blob| blob.content).map_err(|_| {
                format!("the snapshot of {} is no longer stored; submit the job again", tree.path)
            })
        });
        found.collect()
    }

    /// Returns the files that a task starts with: the snapshot's trees, plus any results that the snapshot lacks. These results come from
    /// the task's earlier runs and from the jobs that the task waited for.
    pub fn contents_for(
        &self,
        job: &JobRecord,
        snapshot: &Snapshot,
        task: &TaskId,
    ) -> Result<Contents, String> {
        let runs = |job: &JobRecord, is_each: bool| self.runs(job.first_run()).map(move |run| (run, is_each));
        let (mut next, mut seen, mut results) =
            (runs(job, true).collect::<Vec<_>>(), BTreeSet::new(), BTreeMap::new());
        while let Some((other, is_each)) = next.pop() {
            let Some(theirs) = other.spec.snapshot.as_deref() else { continue };
            let user = |snapshot: &Snapshot| snapshot.person.as_ref().map(|person| person.user);
            let is_related = (&theirs.folder.path, user(theirs), self.exact_owner(other.key))
                == (&snapshot.folder.path, user(snapshot), self.exact_owner(job.key));
            if !is_related || !seen.insert((other.key, is_each)) {
                continue;
            }
            let only =
                Some(task).filter(|task| is_each && self.latest_task(other.first_run(), task).is_some());
            let lacking = self.results(other, only, "").filter(|result| {
                !result.is_log() && (!result.is_delivered() || result.changed >= snapshot.taken)
            });
            results.extend(lacking.take(RESULTS_MAX + 1).map(|result| (result.name, result.content)));
            if results.len() > RESULTS_MAX {
                return Err(format!(
                    "a task can start with the results of {RESULTS_MAX} other tasks at most; `lote job retry` takes a new snapshot"
                ));
            }
            let awaited = theirs.after.iter().filter_map(|awaited| {
                Some((self.job_by_id(job.account, &awaited.job)?, awaited.is_each && only.is_some()))
            });
            next.extend(
                awaited
                    .filter(|(awaited, _)| awaited.key < other.key)
                    .flat_map(|(awaited, is_each)| runs(awaited, is_each)),
            );
        }
        Ok(Contents {
            trees: self.trees_of(job.account, snapshot)?,
            results: results.into_values().collect(),
        })
    }
}
