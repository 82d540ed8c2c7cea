//! How results are laid out in their hidden container. `NAME` is `JOB/TASK/ATTEMPT-PART-END`, and
//! ends in `log`, `round…` or `tree`.
//!
//! | blob | holds |
//! | --- | --- |
//! | `result/NAME` | the result's tree, with its facts and the outcome of its delivery |
//! | `waiting/NAME` | nothing; it exists until the files are in the submitter's folder |
//! | `noted/NAME` | a delivery unlike a run in a shared folder; it stays as long as the job |
//! | `unsent/JOB/TASK/ATTEMPT-PART-` | why a worker still has the attempt's files |
//! | `deleted/JOB/` | nothing; its age is the time since the job was found deleted |
//! | `logs/JOB/TASKKEY/ATTEMPT` | the ends of the logs of an attempt, which outlive its node |
//! | `output/JOB/NODE/FIRST-LAST-HASH` | the output of tasks whose keys are in that range |
//!
//! The typed values are JSON in the blobs' metadata, because the format of a blob's row is frozen.

use crate::state::Precondition;
use crate::state::blobs::owners::CONTAINER_PREFIX;
use crate::state::blobs::{BlobAction, BlobContainer, BlobRecord, Headers};
use lote_types::content::Manifest;
use lote_types::model::{JobId, JobKey, Owner, TaskId, Timestamp};
use lote_types::protocol::results_delivery::Delivery;
use lote_types::protocol::snapshot_results::{ResultKind, ResultMetadata};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) const RESULT_PREFIX: &str = "result/";
pub(super) const WAITING_PREFIX: &str = "waiting/";
pub(super) const NOTED_PREFIX: &str = "noted/";
pub(super) const UNSENT_PREFIX: &str = "unsent/";
pub(super) const DELETED_PREFIX: &str = "deleted/";
pub(super) const LOG_ENDS_PREFIX: &str = "logs/";
pub(super) const ARCHIVE_PREFIX: &str = "output/";

pub(super) const LOG_SUFFIX: &str = "log";
pub(super) const ROUND_SUFFIX: &str = "round";
pub(super) const TREE_SUFFIX: &str = "tree";

/// Version 11 reads the outcome from the first item of the metadata.
pub(super) const OUTCOME_KEY: &str = "Outcome";
pub(super) const FACTS_KEY: &str = "Facts";
pub(super) const JOB_ID_KEY: &str = "Job";

/// The outcome of the latest attempt to write a result back to the submitter's folder.
pub type DeliveryOutcome = Result<Delivery, String>;

#[derive(Debug, Clone)]
pub struct StoredResult {
    container: String,
    pub name: String,
    /// The job or retry in which the task ran.
    pub job: JobKey,
    /// `None` if version 11 stored the result.
    pub job_id: Option<JobId>,
    pub task: TaskId,
    pub attempt: u32,
    pub part: u16,
    /// Orders an account's results by the time at which they were stored.
    pub serial: u64,
    pub content: Manifest,
    pub facts: ResultMetadata,
    pub outcome: Option<DeliveryOutcome>,
    /// The upload time.
    pub stored: Timestamp,
    /// When the outcome of copying the result to the submitter's folder was recorded; until then,
    /// the upload time.
    pub changed: Timestamp,
}

pub(super) fn container_name(owner: Option<&Owner>) -> String {
    format!(
        "{CONTAINER_PREFIX}{}",
        owner.map(|owner| format!("-{}", owner.tag())).unwrap_or_default()
    )
}

pub(super) fn blob_prefix(kind: &str, job: JobKey, task: Option<&TaskId>) -> String {
    format!("{kind}{:010}/{}", job.0, task.map(|task| format!("{task}/")).unwrap_or_default())
}

/// The part of `NAME` that all results of one machine's part of an attempt share.
pub(super) fn attempt_stem(job: JobKey, task: &TaskId, attempt: u32, part: u16) -> String {
    format!("{}{attempt:010}-{part:05}-", blob_prefix("", job, Some(task)))
}

/// The job to which a blob of any kind belongs.
pub(super) fn job_from_blob_name(blob: &str) -> Option<JobKey> {
    Some(JobKey(blob.split('/').nth(1)?.parse().ok()?))
}

pub(super) fn metadata_item(key: &str, value: &impl Serialize) -> (String, String) {
    (key.to_owned(), serde_json::to_string(value).unwrap_or_default())
}

pub(super) fn read_metadata<T: DeserializeOwned>(blob: &BlobRecord, key: &str) -> Option<T> {
    serde_json::from_str(&blob.metadata.iter().find(|(item_key, _)| item_key == key)?.1).ok()
}

pub(super) fn find_blob<'a>(container: &'a BlobContainer, name: &str) -> Option<&'a BlobRecord> {
    let (found_name, blob) = container.blobs_from(name.to_owned(), "").next()?;
    (found_name == name).then_some(blob)
}

pub(super) fn put_action(
    container: &str,
    blob: String,
    content: Manifest,
    metadata: Vec<(String, String)>,
) -> BlobAction {
    BlobAction::Put {
        container: container.to_owned(),
        blob,
        condition: Precondition::default(),
        content,
        headers: Headers::default(),
        metadata,
        composed: None,
    }
}

pub(super) fn delete_action(container: &str, blob: String) -> BlobAction {
    BlobAction::Delete { container: container.to_owned(), blob, condition: Precondition::default() }
}

impl StoredResult {
    pub(super) fn new(
        container: &BlobContainer,
        name: &str,
        blob: &BlobRecord,
    ) -> Option<StoredResult> {
        let job = job_from_blob_name(name)?;
        let name = name.strip_prefix(RESULT_PREFIX)?;
        let mut segments = name.split('/').skip(1);
        let task = TaskId::new(segments.next()?).ok()?;
        let mut numbers = segments.next()?.split('-');

        let mut facts: ResultMetadata = read_metadata(blob, FACTS_KEY).unwrap_or_default();
        if name.ends_with(LOG_SUFFIX) {
            facts.kind = ResultKind::Output;
        }

        Some(StoredResult {
            container: container.name.to_string(),
            name: name.to_owned(),
            job,
            job_id: read_metadata(blob, JOB_ID_KEY),
            task,
            attempt: numbers.next()?.parse().ok()?,
            part: numbers.next()?.parse().ok()?,
            serial: blob.serial(),
            content: blob.content,
            facts,
            outcome: read_metadata(blob, OUTCOME_KEY),
            stored: blob.created,
            changed: blob.version.modified,
        })
    }

    pub fn named(container: &BlobContainer, name: &str) -> Option<StoredResult> {
        let name = format!("{RESULT_PREFIX}{name}");
        StoredResult::new(container, &name, find_blob(container, &name)?)
    }

    /// Lists the results in `container` whose names sort after `after`.
    pub fn all_in<'a>(
        container: &'a BlobContainer,
        after: &str,
    ) -> impl Iterator<Item = StoredResult> + use<'a> {
        StoredResult::starting_with(container, "", after)
    }

    pub(super) fn starting_with<'a>(
        container: &'a BlobContainer,
        name_prefix: &str,
        after: &str,
    ) -> impl Iterator<Item = StoredResult> + use<'a> {
        let blobs = container.blobs_from(
            format!("{RESULT_PREFIX}{name_prefix}"),
            &format!("{RESULT_PREFIX}{after}\0"),
        );
        blobs.filter_map(|(name, blob)| StoredResult::new(container, name, blob))
    }

    pub fn is_log(&self) -> bool {
        self.facts.kind == ResultKind::Output
    }

    pub fn is_delivered(&self) -> bool {
        matches!(self.outcome, Some(Ok(_)))
    }

    /// Whether a later result of the same attempt has all that this one has.
    pub fn is_outdated(&self, container: &BlobContainer) -> bool {
        let stem = attempt_stem(self.job, &self.task, self.attempt, self.part);
        let replaces = |later: StoredResult| match later.facts.kind {
            ResultKind::Late => false,
            ResultKind::Round => !self.is_log(),
            _ => true,
        };
        self.facts.kind.is_interim()
            && StoredResult::starting_with(container, &stem, &self.name).any(replaces)
    }

    fn blob_name(&self, kind: &str) -> String {
        format!("{kind}{}", self.name)
    }

    /// The actions that delete the result, in order.
    pub fn removal(&self) -> Vec<BlobAction> {
        [WAITING_PREFIX, RESULT_PREFIX]
            .map(|kind| delete_action(&self.container, self.blob_name(kind)))
            .into()
    }

    /// Returns the blob actions that record the outcome of copying the result to the submitter's
    /// folder, in order.
    pub fn record(&self, outcome: &DeliveryOutcome) -> Vec<BlobAction> {
        if self.is_log() {
            return self.removal();
        }

        let mut actions = vec![BlobAction::SetMetadata {
            container: self.container.clone(),
            blob: self.blob_name(RESULT_PREFIX),
            condition: Precondition::default(),
            metadata: vec![
                metadata_item(OUTCOME_KEY, outcome),
                metadata_item(FACTS_KEY, &self.facts),
                metadata_item(JOB_ID_KEY, &self.job_id),
            ],
        }];
        let Ok(delivery) = outcome else { return actions };

        if !self.facts.kind.is_interim() && !delivery.differences().is_empty() {
            actions.push(put_action(
                &self.container,
                self.blob_name(NOTED_PREFIX),
                Manifest::empty(),
                vec![metadata_item(OUTCOME_KEY, delivery)],
            ));
        }
        actions.push(delete_action(&self.container, self.blob_name(WAITING_PREFIX)));
        actions
    }
}
