//! Reports the starts and ends of attempts to the leader, in batches.

use super::{NodeEffect, NodeMachine, RemovalState};
use crate::machine::clock::HostTime;
use lote_types::model::{AttemptOutcome, AttemptRef};
use lote_types::protocol::host::{AttemptEnd, AttemptReport, HostMessage};

/// How long a start report may wait to share a message with other reports before it is sent alone.
pub(super) const START_REPORT_DELAY_MS: u64 = 200;
/// How long reports are batched after the last report message.
const FLUSH_AFTER_MS: u64 = 2;
/// How long reports are batched while queued tasks keep the slots busy: saving a message is then
/// worth the delay.
const FLUSH_AFTER_BUSY_MS: u64 = 8;
/// How long reports are batched while more than half of the prefetched tasks are left. Fewer
/// messages save the leader work.
const FLUSH_AFTER_STOCKED_MS: u64 = 30;
/// A batch of reports is sent at once when it reaches this size.
pub(super) const FLUSH_AT_COUNT: usize = 256;

impl NodeMachine {
    pub(super) fn report(&mut self, report: AttemptReport) {
        if report.end.is_some() {
            self.unacknowledged.insert(report.attempt, report.clone());
        }
        self.pending.push(report);
    }

    pub(super) fn report_starts(&mut self, now: HostTime) {
        while let Some((due, attempt)) =
            self.starts_due.first().copied().filter(|(due, _)| *due <= now.ms)
        {
            self.starts_due.remove(&(due, attempt));
            if let Some(running) = self.running.get_mut(&attempt).filter(|running| !running.fenced)
            {
                running.start_reported = true;
                let started = Some(running.started.time);
                self.report(AttemptReport { attempt, started, end: None });
            }
        }
    }

    /// Reports coordination commands that returned 0. Reports their starts first, or the leader
    /// would use the current time as the start.
    pub(super) fn report_coordinated(
        &mut self,
        attempts: Vec<AttemptRef>,
        effects: &mut Vec<NodeEffect>,
    ) {
        let node = self.grant.node;
        let started = attempts.iter().filter_map(|attempt| {
            let running =
                self.running.get_mut(attempt).filter(|running| !running.start_reported)?;
            running.start_reported = true;
            Some(AttemptReport {
                attempt: *attempt,
                started: Some(running.started.time),
                end: None,
            })
        });
        let started: Vec<AttemptReport> = started.collect();
        if !started.is_empty() {
            self.starts_due.retain(|(_, due)| !attempts.contains(due));
            effects.push(NodeEffect::Tell(HostMessage::Report { node, attempts: started }));
        }
        effects.push(NodeEffect::Tell(HostMessage::Coordinated { node, attempts }));
    }

    /// Reports the end of an attempt that never held a slot.
    pub(super) fn report_unstarted(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        outcome: AttemptOutcome,
    ) {
        let end = Some(AttemptEnd { at: now.time, outcome });
        self.report(AttemptReport { attempt, started: None, end });
    }

    pub(super) fn flush_due_ms(&self) -> u64 {
        let prefetch = self.requested_slots.saturating_sub(self.grant.slots.into()) as usize;
        let pause_ms = match self.queue.len() {
            0 => FLUSH_AFTER_MS,
            _ if self.keeps_slot_for_other_user() => FLUSH_AFTER_MS,
            queued if prefetch > 0 && queued > prefetch / 2 => FLUSH_AFTER_STOCKED_MS,
            _ => FLUSH_AFTER_BUSY_MS,
        };
        self.flushed_ms + pause_ms
    }

    /// Sends pending reports and saves journal records: at once if the last flush was long ago,
    /// else after a short batching delay.
    pub(super) fn flush(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let is_due = now.ms >= self.flush_due_ms() || self.removal == RemovalState::Ending;
        if self.pending.is_empty() && (self.notes.is_empty() || !is_due) {
            return;
        }
        if !is_due && self.pending.len() < FLUSH_AT_COUNT {
            return;
        }

        self.flushed_ms = now.ms;
        if !self.pending.is_empty() {
            self.report_starts(now);
        }
        if !self.notes.is_empty() {
            effects.push(NodeEffect::Remember(std::mem::take(&mut self.notes)));
        }

        let mut reports = std::mem::take(&mut self.pending);
        while !reports.is_empty() {
            let rest = reports.split_off(reports.len().min(FLUSH_AT_COUNT));
            effects.push(NodeEffect::Tell(HostMessage::Report {
                node: self.grant.node,
                attempts: reports,
            }));
            reports = rest;
        }
    }
}
