//! Reports why a job's results are not in the submitter's folder, and which versions were saved as
//! conflict copies.

use super::container_layout::{
    NOTED_PREFIX, OUTCOME_KEY, UNSENT_PREFIX, blob_prefix, read_metadata,
};
use crate::state::blobs::BlobRecord;
use crate::state::{Cluster, HostState, JobRecord, TaskRecord};
use lote_types::model::{JobKey, TaskId, Timestamp};
use lote_types::protocol::results_delivery::{
    Delivery, FileTally, Remark, ResultDelay, ResultsReport,
};
use lote_types::protocol::snapshot_results::ResultKind;

/// A delivery that takes less time than this is not reported.
const USUAL_DELIVERY_MS: u64 = 10_000;
/// A job that has run for this long would lose much work with its machine.
const LONG_RUN_MS: u64 = 10 * 60_000;
const NOTES_MAX: usize = 2_000;

impl Cluster {
    /// Reports on a job and its retries, or on one of their tasks; `None` if there is nothing to
    /// say.
    pub fn results_report(
        &self,
        job: JobKey,
        task: Option<&TaskId>,
        now: Timestamp,
    ) -> Option<ResultsReport> {
        let mut report =
            ResultsReport { delay: self.results_delay(job, task, now), ..ResultsReport::default() };

        let mut notes = self.runs(job).flat_map(|run| self.marker_blobs(NOTED_PREFIX, run, task));
        for delivery in notes
            .by_ref()
            .take(NOTES_MAX)
            .filter_map(|blob| read_metadata::<Delivery>(blob, OUTCOME_KEY))
        {
            report.differences.add(&delivery);
        }
        report.has_more = notes.next().is_some();

        report.needs_sync = task.is_none() && self.runs(job).any(|run| self.needs_sync(run, now));
        self.runs(job).for_each(|run| self.report_rounds(run, task, &mut report));
        (report != ResultsReport::default()).then_some(report)
    }

    fn report_rounds(&self, job: &JobRecord, task: Option<&TaskId>, report: &mut ResultsReport) {
        let patterns = job.spec.snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.sync);
        let Some(container) = self.results_container(job).filter(|_| !patterns.is_empty()) else {
            return;
        };
        let syncs_all = patterns.iter().any(|pattern| matches!(pattern.as_str(), "." | "./" | "*"));

        // A large job has too many results to read, so its running tasks stand for it.
        let mut tasks: Vec<Option<&TaskId>> = Vec::new();
        if task.is_none() {
            tasks.extend(self.held_tasks(job).map(|held| Some(&held.id)));
        }
        if tasks.is_empty() {
            tasks.push(task);
        }

        let results = tasks.into_iter().flat_map(|task| self.results(job, task, ""));
        for result in results.take(NOTES_MAX) {
            let outdated = match result.facts.kind {
                ResultKind::LastRound => {
                    report.has_resumed_in_part |= !syncs_all;
                    &mut report.outdated_at_resume
                }
                ResultKind::Round if !result.is_outdated(container) => {
                    if task.is_none() {
                        report.last_round = report.last_round.max(Some(result.stored));
                    }
                    if let Some(Ok(delivery)) = &result.outcome {
                        report.unsynced.add(&delivery.unsynced);
                    }
                    &mut report.outdated_in_rounds
                }
                _ => continue,
            };

            if let Some(FileTally(count, path)) =
                result.facts.remarks.0.get(&Remark::ChangedMeanwhile)
            {
                outdated.add(*count, path);
            }
        }
    }

    fn held_tasks(&self, job: &JobRecord) -> impl Iterator<Item = &TaskRecord> + use<'_> {
        let held = self.jobs.get(&job.key).into_iter().flat_map(|job| job.held.iter());
        held.take(NOTES_MAX).filter_map(|task| self.task(task))
    }

    /// Why results of a job or its retries are not in the submitter's folder.
    pub fn results_delay(
        &self,
        job: JobKey,
        task: Option<&TaskId>,
        now: Timestamp,
    ) -> Option<ResultDelay> {
        self.runs(job)
            .find_map(|run| self.unsent(run, task).or_else(|| self.delivery_delay(run, task, now)))
    }

    /// Why a worker still has files of this run.
    pub fn unsent(&self, job: &JobRecord, task: Option<&TaskId>) -> Option<ResultDelay> {
        let mut delays = self
            .marker_blobs(UNSENT_PREFIX, job, task)
            .take(NOTES_MAX)
            .filter_map(|blob| read_metadata(blob, OUTCOME_KEY));
        delays.find(|delay| job.counts.running > 0 || matches!(delay, ResultDelay::Unsent { .. }))
    }

    fn delivery_delay(
        &self,
        job: &JobRecord,
        task: Option<&TaskId>,
        now: Timestamp,
    ) -> Option<ResultDelay> {
        let first = self.waiting_results(job, task).find(|result| !result.is_log())?;
        let Some(host) = job.spec.snapshot.as_ref()?.courier.and_then(|host| self.host(host))
        else {
            return Some(ResultDelay::NoCourier);
        };

        if host.state != HostState::Joined {
            return Some(ResultDelay::CourierAway { host: host.name.clone() });
        }
        if self.courier(job).is_none() {
            return Some(ResultDelay::Held);
        }
        if let Some((reason, _)) = self.delivery_failure(job) {
            return Some(ResultDelay::Failed { reason });
        }
        (now.since_ms(first.changed) > USUAL_DELIVERY_MS).then_some(ResultDelay::Underway)
    }

    fn needs_sync(&self, job: &JobRecord, now: Timestamp) -> bool {
        if job.spec.snapshot.as_ref().is_none_or(|snapshot| !snapshot.sync.is_empty()) {
            return false;
        }

        self.held_tasks(job)
            .filter_map(|task| task.started)
            .any(|started| now.since_ms(started) > LONG_RUN_MS)
    }

    fn marker_blobs(
        &self,
        kind: &str,
        job: &JobRecord,
        task: Option<&TaskId>,
    ) -> impl Iterator<Item = &BlobRecord> + use<'_> {
        let blobs = self
            .results_container(job)
            .map(|container| container.blobs_from(blob_prefix(kind, job.key, task), ""));
        blobs.into_iter().flatten().map(|(_, blob)| blob)
    }
}
