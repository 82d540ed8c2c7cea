//! Collects details of attempts, such as resource usage, for the leader. A failed attempt's error
//! line is sent right after its end report; other details are batched, so that many share one
//! message.

use super::reports::FLUSH_AT_COUNT;
use super::{NodeEffect, NodeMachine};
use crate::machine::clock::HostTime;
use lote_types::model::{
    AttemptRef, ExtraProperties, NOTABLE_RUN_MS, ReportedAttemptDetails, SEES_NO_GPU_PROPERTY,
    Usage,
};
use lote_types::protocol::host::HostMessage;
use std::collections::{BTreeMap, BTreeSet};

/// How long attempt details (such as resource usage) are batched before they are sent, in
/// milliseconds.
const BATCH_DELAY_MS: u64 = 2_000;
const PROMPT_DELAY_MS: u64 = 50;

/// Attempt details (resource usage, error lines) not yet sent to the leader.
#[derive(Debug, Default)]
pub(super) struct PendingDetails {
    batched: BTreeMap<AttemptRef, ReportedAttemptDetails>,
    due_ms: u64,
    failures: Vec<(AttemptRef, ReportedAttemptDetails)>,
    /// The error lines that were sent after an end which the leader has not acknowledged yet.
    pub sent_failures: BTreeMap<AttemptRef, ReportedAttemptDetails>,
    /// All properties of each running attempt's result so far, because a later report replaces an
    /// earlier one.
    pub results: BTreeMap<AttemptRef, ExtraProperties>,
}

impl PendingDetails {
    pub fn due_ms(&self) -> Option<u64> {
        (!self.batched.is_empty()).then_some(self.due_ms)
    }

    /// Sends the error lines of `unfinished` attempts again. The leader has not recorded their
    /// ends, as on a full disk, so it cannot have counted these lines either.
    pub fn resend_failures(&mut self, unfinished: &BTreeSet<AttemptRef>) {
        let sent = std::mem::take(&mut self.sent_failures);
        self.failures.extend(sent.into_iter().filter(|(attempt, _)| unfinished.contains(attempt)));
    }

    fn entry(&mut self, now: HostTime, attempt: AttemptRef) -> &mut ReportedAttemptDetails {
        if self.batched.is_empty() {
            self.due_ms = now.ms + BATCH_DELAY_MS;
        }
        self.batched.entry(attempt).or_default()
    }
}

impl NodeMachine {
    /// Records the last output line of a failed attempt. Call it before the attempt's end is passed
    /// in.
    pub fn on_failure_line(&mut self, attempt: AttemptRef, line: String) {
        self.pending_details.failures.push((attempt, ReportedAttemptDetails::of_failure(line)));
    }

    /// Records the resources that the ended processes of an attempt used.
    pub fn on_used(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        usage: Usage,
        peak_mib: u32,
    ) -> Vec<NodeEffect> {
        if !usage.is_nothing() || peak_mib > 0 {
            let details = self.pending_details.entry(now, attempt);
            details.usage.get_or_insert_default().add(&usage);
            details.peak_mib =
                details.peak_mib.max(Some(peak_mib).filter(|peak_mib| *peak_mib > 0));

            // Report a long run's usage promptly, because a CLI command may be waiting to print it.
            if self
                .running
                .get(&attempt)
                .is_some_and(|running| now.ms >= running.started.ms + NOTABLE_RUN_MS)
            {
                self.pending_details.due_ms =
                    self.pending_details.due_ms.min(now.ms + PROMPT_DELAY_MS);
            }
        }

        self.finish_step(now, Vec::new())
    }

    /// Records additional properties of an attempt's result.
    pub fn on_result(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        properties: ExtraProperties,
    ) -> Vec<NodeEffect> {
        self.add_result(now, attempt, &properties);
        self.finish_step(now, Vec::new())
    }

    /// Like `on_result`, but reports the properties at once, so that they are available when a user
    /// sees the attempt end.
    pub fn on_last_result(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        properties: &ExtraProperties,
    ) -> Vec<NodeEffect> {
        self.add_result(now, attempt, properties);
        self.pending_details.due_ms = now.ms;
        self.finish_step(now, Vec::new())
    }

    /// Records that an attempt sees no GPU. It is reported promptly, because its user may be
    /// watching it start.
    pub fn on_sees_no_gpu(&mut self, now: HostTime, attempt: AttemptRef) -> Vec<NodeEffect> {
        let mut properties = ExtraProperties::default();
        properties.set(SEES_NO_GPU_PROPERTY, true.into());
        self.add_result(now, attempt, &properties);

        self.pending_details.due_ms = self.pending_details.due_ms.min(now.ms + PROMPT_DELAY_MS);
        self.finish_step(now, Vec::new())
    }

    fn add_result(&mut self, now: HostTime, attempt: AttemptRef, properties: &ExtraProperties) {
        let mut merged = self.pending_details.results.remove(&attempt).unwrap_or_default();
        merged.merge(properties);
        self.pending_details.entry(now, attempt).others.get_or_insert_default().merge(&merged);
        if self.running.contains_key(&attempt) {
            self.pending_details.results.insert(attempt, merged);
        }
    }

    /// Sends the batched attempt details that are due. Call it after sending the start and end
    /// reports.
    pub(super) fn send_due_details(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let node = self.grant.node;
        let details = &mut self.pending_details;
        if self.pending.is_empty() && !details.failures.is_empty() {
            let attempts = std::mem::take(&mut details.failures);
            for (attempt, line) in &attempts {
                if self.unacknowledged.contains_key(attempt) {
                    details.sent_failures.insert(*attempt, line.clone());
                }
            }
            effects.push(NodeEffect::Tell(HostMessage::Facts { node, attempts }));
        }

        let is_due =
            now.ms >= details.due_ms || details.batched.len() >= FLUSH_AT_COUNT || self.stopping;
        if is_due && !details.batched.is_empty() {
            let attempts = std::mem::take(&mut details.batched).into_iter().collect();
            effects.push(NodeEffect::Tell(HostMessage::Facts { node, attempts }));
        }
    }
}
