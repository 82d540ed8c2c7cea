//! How results lie in their hidden container. `NAME` is `JOB/TASK/ATTEMPT-PART-END`, and ends in
//! `log`, `round…` or `tree`.
//!
//! | blob | holds |
//! | --- | --- |
//! | `result/NAME` | the result's tree, with its facts and the outcome of its delivery |
//! | `waiting/NAME` | nothing; it exists until the files are in the submitter's folder |
//! | `noted/NAME` | a delivery that differs from a run in a shared folder; it stays as long as the job |
//! | `unsent/JOB/TASK/ATTEMPT-PART-` | why a worker still has the attempt's files |
//! | `deleted/JOB/` | nothing; its age is the time since the job was found deleted |
//!
//! The typed values are JSON in the blobs' metadata, because the format of a blob's row is frozen.

use crate::state::Condition;
use crate::state::blobs::{Blob, BlobAction, Container, Headers};
use lote_types::content::Manifest;
use lote_types::model::{JobId, JobKey, Owner, TaskId, Timestamp};
use lote_types::protocol::delivery::Delivery;
use lote_types::protocol::results::{ResultFacts, ResultKind};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The name prefix of the hidden containers that hold results.
pub const CONTAINERS: &str = "#results";
pub(super) const RESULT: &str = "result/";
pub(super) const WAITING: &str = "waiting/";
pub(super) const NOTED: &str = "noted/";
pub(super) const UNSENT: &str = "unsent/";
pub(super) const DELETED: &str = "deleted/";

pub(super) const LOG: &str = "log";
pub(super) const ROUND: &str = "round";
pub(super) const TREE: &str = "tree";

/// Release 7732dae reads the outcome from the first item of the metadata.
pub(super) const OUTCOME: &str = "Outcome";
pub(super) const FACTS: &str = "Facts";
pub(super) const JOB_ID: &str = "Job";

/// The outcome of the latest attempt to write a result back to the submitter's folder.
pub type Outcome = Result<Delivery, String>;

#[derive(Debug, Clone)]
pub struct StoredResult {
    container: String,
    pub name: String,
    /// The job or retry in which the task ran.
    pub job: JobKey,
    /// `None` if release 7732dae stored the result.
    pub job_id: Option<JobId>,
    pub task: TaskId,
    pub attempt: u32,
    pub part: u16,
    /// Orders an account's results by the time at which they were stored.
    pub serial: u64,
    pub content: Manifest,
    pub facts: ResultFacts,
    pub outcome: Option<Outcome>,
    /// When the outcome of copying the result to the submitter's folder was recorded; until then,
    /// the upload time.
    pub changed: Timestamp,
}

pub(super) fn container_of(owner: Option<&Owner>) -> String {
    format!("{CONTAINERS}{}", owner.map(|owner| format!("-{}", owner.tag())).unwrap_or_default())
}

pub(super) fn prefix(kind: &str, job: JobKey, task: Option<&TaskId>) -> String {
    format!("{kind}{:010}/{}", job.0, task.map(|task| format!("{task}/")).unwrap_or_default())
}

/// The part of `NAME` that all results of one machine's part of an attempt share.
pub(super) fn stem(job: JobKey, task: &TaskId, attempt: u32, part: u16) -> String {
    format!("{}{attempt:010}-{part:05}-", prefix("", job, Some(task)))
}

/// The job to which a blob of any kind belongs.
pub(super) fn job_of(blob: &str) -> Option<JobKey> {
    Some(JobKey(blob.split('/').nth(1)?.parse().ok()?))
}

pub(super) fn item(key: &str, value: &impl Serialize) -> (String, String) {
    (key.to_owned(), serde_json::to_string(value).unwrap_or_default())
}

pub(super) fn read_item<T: DeserializeOwned>(blob: &Blob, key: &str) -> Option<T> {
    serde_json::from_str(&blob.metadata.iter().find(|(found, _)| found == key)?.1).ok()
}

pub(super) fn blob_in<'a>(container: &'a Container, name: &str) -> Option<&'a Blob> {
    let (found, blob) = container.blobs_from(name.to_owned(), "").next()?;
    (found == name).then_some(blob)
}

pub(super) fn put(
    container: &str,
    blob: String,
    content: Manifest,
    metadata: Vec<(String, String)>,
) -> BlobAction {
    BlobAction::Put {
        container: container.to_owned(),
        blob,
        condition: Condition::default(),
        content,
        headers: Headers::default(),
        metadata,
        composed: None,
    }
}

pub(super) fn delete(container: &str, blob: String) -> BlobAction {
    BlobAction::Delete { container: container.to_owned(), blob, condition: Condition::default() }
}

impl StoredResult {
    pub(super) fn new(container: &Container, (name, blob): (&str, &Blob)) -> Option<StoredResult> {
        let job = job_of(name)?;
        let name = name.strip_prefix(RESULT)?;
        let mut names = name.split('/').skip(1);
        let task = TaskId::new(names.next()?).ok()?;
        let mut numbers = names.next()?.split('-');

        let mut facts: ResultFacts = read_item(blob, FACTS).unwrap_or_default();
        if name.ends_with(LOG) {
            facts.kind = ResultKind::Output;
        }

        Some(StoredResult {
            container: container.name.to_string(),
            name: name.to_owned(),
            job,
            job_id: read_item(blob, JOB_ID),
            task,
            attempt: numbers.next()?.parse().ok()?,
            part: numbers.next()?.parse().ok()?,
            serial: blob.serial(),
            content: blob.content,
            facts,
            outcome: read_item(blob, OUTCOME),
            changed: blob.version.modified,
        })
    }

    pub fn named(container: &Container, name: &str) -> Option<StoredResult> {
        let name = format!("{RESULT}{name}");
        StoredResult::new(container, (&name, blob_in(container, &name)?))
    }

    /// Lists the results in `container` whose names sort after `after`.
    pub fn all_in<'a>(
        container: &'a Container,
        after: &str,
    ) -> impl Iterator<Item = StoredResult> + use<'a> {
        StoredResult::starting_with(container, "", after)
    }

    pub(super) fn starting_with<'a>(
        container: &'a Container,
        start: &str,
        after: &str,
    ) -> impl Iterator<Item = StoredResult> + use<'a> {
        let blobs = container.blobs_from(format!("{RESULT}{start}"), &format!("{RESULT}{after}\0"));
        blobs.filter_map(|blob| StoredResult::new(container, blob))
    }

    pub fn is_log(&self) -> bool {
        self.facts.kind == ResultKind::Output
    }

    pub fn is_delivered(&self) -> bool {
        matches!(self.outcome, Some(Ok(_)))
    }

    /// Whether a later result of the same attempt has all that this one has.
    pub fn is_outdated(&self, container: &Container) -> bool {
        let stem = stem(self.job, &self.task, self.attempt, self.part);
        let replaces = |later: StoredResult| match later.facts.kind {
            ResultKind::Late => false,
            ResultKind::Round => !self.is_log(),
            _ => true,
        };
        self.facts.kind.is_interim()
            && StoredResult::starting_with(container, &stem, &self.name).any(replaces)
    }

    fn blob(&self, kind: &str) -> String {
        format!("{kind}{}", self.name)
    }

    /// The actions that delete the result, in order.
    pub fn removal(&self) -> Vec<BlobAction> {
        [WAITING, RESULT].map(|kind| delete(&self.container, self.blob(kind))).into()
    }

    /// Returns the blob actions that record the outcome of copying the result to the submitter's
    /// folder, in order.
    pub fn record(&self, outcome: &Outcome) -> Vec<BlobAction> {
        if self.is_log() {
            return self.removal();
        }

        let mut actions = vec![BlobAction::SetMetadata {
            container: self.container.clone(),
            blob: self.blob(RESULT),
            condition: Condition::default(),
            metadata: vec![
                item(OUTCOME, outcome),
                item(FACTS, &self.facts),
                item(JOB_ID, &self.job_id),
            ],
        }];
        let Ok(delivery) = outcome else { return actions };

        if !self.facts.kind.is_interim() && !delivery.differences().is_empty() {
            actions.push(put(
                &self.container,
                self.blob(NOTED),
                Manifest::empty(),
                vec![item(OUTCOME, delivery)],
            ));
        }
        actions.push(delete(&self.container, self.blob(WAITING)));
        actions
    }
}
