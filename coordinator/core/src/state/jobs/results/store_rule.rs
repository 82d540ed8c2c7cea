//! Decides whether a host may store a result, and which blobs that changes.

use super::container_layout::{
    FACTS_KEY, JOB_ID_KEY, LOG_SUFFIX, OUTCOME_KEY, RESULT_PREFIX, ROUND_SUFFIX, StoredResult,
    TREE_SUFFIX, UNSENT_PREFIX, WAITING_PREFIX, attempt_stem, container_name, delete_action,
    find_blob, metadata_item, put_action, read_metadata,
};
use crate::state::blobs::{BlobAction, BlobContainer};
use crate::state::stored_formats::since;
use crate::state::{AwaitedEnd, Cluster, JobRecord, RefusalCode};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, Producer};
use lote_types::protocol::results_delivery::{Delivery, Remarks, ResultDelay};
use lote_types::protocol::snapshot_results::{
    ResultAuthor, ResultKind, ResultMetadata, ResultTicket,
};

pub const REASON_MAX: usize = 500;
const PATH_MAX: usize = 4_096;

/// Where one attempt's results are stored, for a host that has proved that it ran the attempt.
pub struct ResultSlot<'a> {
    cluster: &'a Cluster,
    job: &'a JobRecord,
    author: ResultAuthor,
    host: String,
    stem: String,
    pub account: AccountId,
    pub container: String,
}

fn signature(key: &[u8], author: &ResultAuthor, peer: &str) -> blake3::Hash {
    let text = format!(
        "{peer} {} {}",
        author.submitted.0,
        attempt_stem(author.job, &author.task, author.attempt, author.part)
    );
    blake3::keyed_hash(&blake3::derive_key("lote result ticket", key), text.as_bytes())
}

impl Cluster {
    /// Issues the ticket for an attempt that is sent to its host.
    pub fn result_ticket(&self, producer: Producer) -> Option<ResultTicket> {
        if self.version() < since::RESULT_TICKETS {
            return None;
        }

        let (author, peer) = self.current_author(producer)?;
        let key = self.account(self.job(author.job)?.account)?.keys.first()?;
        Some(ResultTicket {
            producer,
            signature: signature(key, &author, peer).to_string(),
            author,
        })
    }

    /// Names a current attempt, and the peer id of its host.
    fn current_author(&self, producer: Producer) -> Option<(ResultAuthor, &str)> {
        let run = self
            .run(producer.attempt)
            .filter(|run| run.is_held || run.ending == Some(AwaitedEnd::Lost))?;
        let host = self.host(self.node(run.node?)?.host)?;
        let job = self.job(run.job).filter(|job| job.spec.snapshot.is_some())?;

        let subtask = self.subtask(run.attempt.task);
        let task = self.task(subtask.map_or(run.attempt.task, |subtask| subtask.task))?;
        let part = subtask.map_or(0, |subtask| subtask.number);
        let author = ResultAuthor {
            submitted: job.created,
            job: job.key,
            task: task.id.clone(),
            attempt: task.attempt.0,
            part,
        };
        Some((author, &host.peer))
    }

    fn is_valid_ticket(&self, ticket: &ResultTicket, peer: &str) -> bool {
        let job = self.job(ticket.author.job).filter(|job| job.created == ticket.author.submitted);
        let mut keys = job
            .and_then(|job| self.account(job.account))
            .into_iter()
            .flat_map(|account| &account.keys);
        blake3::Hash::from_hex(&ticket.signature)
            .is_ok_and(|given| keys.any(|key| signature(key, &ticket.author, peer) == given))
    }

    /// Admits the host `peer` if it has a valid ticket, or still holds the attempt. A cancelled
    /// attempt may store its result, although it may not store output files.
    pub fn result_slot(
        &self,
        producer: Producer,
        ticket: Option<&ResultTicket>,
        peer: &str,
    ) -> Option<ResultSlot<'_>> {
        let author = match ticket {
            Some(ticket) if self.is_valid_ticket(ticket, peer) => ticket.author.clone(),
            _ => self.current_author(producer).filter(|(_, host)| *host == peer)?.0,
        };
        // After a restore, the keys of an old attempt may name another one.
        if ticket.is_some_and(|ticket| ticket.author != author) {
            return None;
        }

        let job = self.job(author.job)?;
        Some(ResultSlot {
            cluster: self,
            job,
            host: self.host_by_peer(peer).map_or_else(|| peer.to_owned(), |host| host.name.clone()),
            stem: attempt_stem(author.job, &author.task, author.attempt, author.part),
            author,
            account: job.account,
            container: container_name(self.exact_owner(job.key).as_ref()),
        })
    }
}

impl ResultSlot<'_> {
    fn existing_container(&self) -> Option<&BlobContainer> {
        self.cluster.results_container(self.job)
    }

    /// The attempt's stored results whose names continue with `suffix`, the oldest first.
    fn stored_results(&self, suffix: &str) -> Vec<StoredResult> {
        let name_prefix = format!("{}{suffix}", self.stem);
        self.existing_container()
            .into_iter()
            .flat_map(|container| StoredResult::starting_with(container, &name_prefix, ""))
            .collect()
    }

    /// Whether the task has started again since this attempt.
    fn is_late(&self) -> bool {
        let task = self.cluster.task_by_id(self.job.key, &self.author.task);
        task.is_none_or(|task| {
            task.attempt.0 != self.author.attempt || self.cluster.is_superseded(task)
        })
    }

    /// The action that creates the owner's container, if it is missing.
    pub fn preparation(&self) -> Vec<BlobAction> {
        Vec::from_iter(self.cluster.results_container_creation(self.job))
    }

    /// The bytes that the attempt has stored already, and that its next result may share.
    pub fn stored_bytes(&self) -> u64 {
        self.stored_results("").last().map_or(0, |result| result.content.length)
    }

    /// Returns the blob actions that store a result, in order.
    pub fn store(
        &self,
        content: Manifest,
        facts: ResultMetadata,
    ) -> Result<Vec<BlobAction>, RefusalCode> {
        let mut facts = limit_size(facts);
        let has_ended = !self.stored_results(TREE_SUFFIX).is_empty();
        if facts.kind.is_interim() && (has_ended || self.is_late()) {
            return Err(RefusalCode::Fenced);
        }
        if self.is_late() {
            facts.kind = ResultKind::Late;
        }

        let rounds = self.stored_results(ROUND_SUFFIX);
        let suffix = match facts.kind {
            // Pieces of output must not pile up. The worker sends the refused lines again.
            ResultKind::Output
                if !self.stored_results(LOG_SUFFIX).is_empty()
                    || self.cluster.courier(self.job).is_none() =>
            {
                return Err(RefusalCode::BlobAlreadyExists);
            }
            ResultKind::Output => LOG_SUFFIX.to_owned(),
            ResultKind::Round => next_round_suffix(rounds.last()),
            _ => TREE_SUFFIX.to_owned(),
        };

        let mut actions = self.preparation();
        if !has_ended {
            actions.extend(self.close_lost_attempts());
            actions.extend(self.put_result(&format!("{}{suffix}", self.stem), content, &facts));
        }
        if facts.kind != ResultKind::Output && self.recorded_delay().is_some() {
            actions.push(delete_action(&self.container, self.unsent_blob_name()));
        }
        actions.extend(retire_rounds(&rounds, facts.kind));
        Ok(actions)
    }

    /// The marker comes first, so that results become due in the order of their serials.
    fn put_result(&self, name: &str, content: Manifest, facts: &ResultMetadata) -> [BlobAction; 2] {
        let metadata =
            vec![metadata_item(FACTS_KEY, facts), metadata_item(JOB_ID_KEY, &self.job.id)];
        [
            put_action(
                &self.container,
                format!("{WAITING_PREFIX}{name}"),
                Manifest::empty(),
                Vec::new(),
            ),
            put_action(&self.container, format!("{RESULT_PREFIX}{name}"), content, metadata),
        ]
    }

    /// Has the round with which this attempt started delivered again, as a result. A round leaves
    /// its conflicts and removals to its attempt's result, which may never come, and this attempt's
    /// results lack the files that it did not change.
    fn close_lost_attempts(&self) -> Vec<BlobAction> {
        let Some(container) = self.existing_container() else { return Vec::new() };
        let is_last_round = |result: &StoredResult| {
            result.facts.kind == ResultKind::Round
                && result.attempt < self.author.attempt
                && !result.is_outdated(container)
        };

        let mut actions = Vec::new();
        for round in
            self.cluster.results(self.job, Some(&self.author.task), "").filter(is_last_round)
        {
            let name = attempt_stem(round.job, &round.task, round.attempt, round.part)
                + &next_round_suffix(Some(&round));
            let facts = ResultMetadata { kind: ResultKind::LastRound, ..round.facts.clone() };
            actions.extend(self.put_result(&name, round.content, &facts));
            actions.extend(round.removal());
        }

        actions
    }

    /// Returns the blob actions that record why the host still has the attempt's files.
    pub fn note_unsent(&self, kind: ResultKind, reason: &str) -> Vec<BlobAction> {
        let host = self.host.clone();
        let reason = reason.chars().take(REASON_MAX).collect();
        let delay = if kind.is_interim() {
            ResultDelay::RoundsPaused { host, reason }
        } else {
            ResultDelay::Unsent { host, reason }
        };
        if !self.stored_results(TREE_SUFFIX).is_empty()
            || self.recorded_delay().as_ref() == Some(&delay)
        {
            return Vec::new();
        }

        let mut actions = self.preparation();
        actions.push(put_action(
            &self.container,
            self.unsent_blob_name(),
            Manifest::empty(),
            vec![metadata_item(OUTCOME_KEY, &delay)],
        ));
        actions
    }

    fn unsent_blob_name(&self) -> String {
        format!("{UNSENT_PREFIX}{}", self.stem)
    }

    fn recorded_delay(&self) -> Option<ResultDelay> {
        read_metadata(find_blob(self.existing_container()?, &self.unsent_blob_name())?, OUTCOME_KEY)
    }
}

/// The end of the name of an attempt's next round.
fn next_round_suffix(last: Option<&StoredResult>) -> String {
    format!("{ROUND_SUFFIX}{:020}", last.map_or(0, |last| last.serial))
}

/// Returns the actions for an attempt's earlier rounds, once a result of this kind is stored.
fn retire_rounds(rounds: &[StoredResult], kind: ResultKind) -> Vec<BlobAction> {
    let keep_count = match kind {
        ResultKind::Output | ResultKind::Late | ResultKind::LastRound => return Vec::new(),
        ResultKind::Round | ResultKind::Crashed => 1,
        ResultKind::Succeeded | ResultKind::Failed | ResultKind::Interrupted => 0,
    };

    let (old, last) = rounds.split_at(rounds.len().saturating_sub(keep_count));
    let skipped = last
        .iter()
        .filter(|round| !round.is_delivered())
        .flat_map(|round| round.record(&Ok(Delivery::default())));
    old.iter().flat_map(StoredResult::removal).chain(skipped).collect()
}

fn limit_size(facts: ResultMetadata) -> ResultMetadata {
    let mut remarks = Remarks::default();
    remarks.add(&facts.remarks);
    ResultMetadata {
        remarks,
        error_file: facts.error_file.filter(|path| path.len() <= PATH_MAX),
        ..facts
    }
}
