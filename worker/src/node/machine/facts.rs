//! Collects details of attempts ("facts", such as resource usage) for the leader. A failed
//! attempt's error line is sent right after its end report; other details are batched, so that many
//! share one message.

use super::{Effect, FLUSH_AT_COUNT, NodeMachine};
use crate::machine::clock::Now;
use lote_types::model::{AttemptFacts, AttemptRef, NOTABLE_RUN_MS, Others, Usage};
use lote_types::protocol::host::HostMessage;
use std::collections::BTreeMap;

/// How long attempt details (such as resource usage) are batched before they are sent, in
/// milliseconds.
const GATHER_MS: u64 = 2_000;
const PROMPT_MS: u64 = 50;

/// Attempt details (resource usage, error lines) not yet sent to the leader.
#[derive(Debug, Default)]
pub(super) struct PendingFacts {
    measured: BTreeMap<AttemptRef, AttemptFacts>,
    due_ms: u64,
    failures: Vec<(AttemptRef, AttemptFacts)>,
    /// All properties of each running attempt's result so far, because a later report replaces an
    /// earlier one.
    pub results: BTreeMap<AttemptRef, Others>,
}

impl PendingFacts {
    pub fn due_ms(&self) -> Option<u64> {
        (!self.measured.is_empty()).then_some(self.due_ms)
    }

    fn of(&mut self, now: Now, attempt: AttemptRef) -> &mut AttemptFacts {
        if self.measured.is_empty() {
            self.due_ms = now.ms + GATHER_MS;
        }
        self.measured.entry(attempt).or_default()
    }
}

impl NodeMachine {
    /// Records the last output line of a failed attempt. Call it before the attempt's end is passed
    /// in.
    pub fn on_said(&mut self, attempt: AttemptRef, line: String) {
        self.gathered.failures.push((attempt, AttemptFacts::of_failure(line)));
    }

    /// Records the resources that the ended processes of an attempt used.
    pub fn on_used(
        &mut self,
        now: Now,
        attempt: AttemptRef,
        usage: Usage,
        peak_mib: u32,
    ) -> Vec<Effect> {
        if !usage.is_nothing() || peak_mib > 0 {
            let facts = self.gathered.of(now, attempt);
            facts.usage.get_or_insert_default().add(&usage);
            facts.peak_mib = facts.peak_mib.max(Some(peak_mib).filter(|peak_mib| *peak_mib > 0));

            // Report a long run's usage promptly, because a CLI command may be waiting to print it.
            if self
                .running
                .get(&attempt)
                .is_some_and(|running| now.ms >= running.started.ms + NOTABLE_RUN_MS)
            {
                self.gathered.due_ms = self.gathered.due_ms.min(now.ms + PROMPT_MS);
            }
        }

        self.out(now, Vec::new())
    }

    /// Records additional properties of an attempt's result.
    pub fn on_result(&mut self, now: Now, attempt: AttemptRef, members: Others) -> Vec<Effect> {
        self.add_result(now, attempt, &members);
        self.out(now, Vec::new())
    }

    /// Like `on_result`, but reports the properties at once, so that they are available when a user
    /// sees the attempt end.
    pub fn on_last_result(
        &mut self,
        now: Now,
        attempt: AttemptRef,
        members: &Others,
    ) -> Vec<Effect> {
        self.add_result(now, attempt, members);
        self.gathered.due_ms = now.ms;
        self.out(now, Vec::new())
    }

    fn add_result(&mut self, now: Now, attempt: AttemptRef, members: &Others) {
        let mut all = self.gathered.results.remove(&attempt).unwrap_or_default();
        all.merge(members);
        self.gathered.of(now, attempt).others.get_or_insert_default().merge(&all);
        if self.running.contains_key(&attempt) {
            self.gathered.results.insert(attempt, all);
        }
    }

    /// Sends the batched attempt details that are due. Call it after sending the start and end
    /// reports.
    pub(super) fn tell_gathered(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let node = self.grant.node;
        let gathered = &mut self.gathered;
        if self.pending.is_empty() && !gathered.failures.is_empty() {
            let attempts = std::mem::take(&mut gathered.failures);
            effects.push(Effect::Tell(HostMessage::Facts { node, attempts }));
        }

        let is_due =
            now.ms >= gathered.due_ms || gathered.measured.len() >= FLUSH_AT_COUNT || self.stopping;
        if is_due && !gathered.measured.is_empty() {
            let attempts = std::mem::take(&mut gathered.measured).into_iter().collect();
            effects.push(Effect::Tell(HostMessage::Facts { node, attempts }));
        }
    }
}
