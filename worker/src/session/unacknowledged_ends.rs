//! The ends of attempts that the host has reported and no leader has acknowledged. Pure.

use lote_types::model::{AttemptRef, NodeKey, ReportedAttemptDetails};
use lote_types::protocol::host::{AttemptReport, HostMessage, SavedEnds};
use std::collections::{BTreeMap, BTreeSet};

/// A task that is reported again after each reconnect repeats its details too.
const DETAILS_PER_END_MAX: usize = 8;

#[derive(Debug)]
struct End {
    report: AttemptReport,
    details: Vec<ReportedAttemptDetails>,
    /// How many ends were recorded before this one.
    serial: u64,
}

#[derive(Debug, Default)]
pub(super) struct UnacknowledgedEnds {
    ends: BTreeMap<(NodeKey, AttemptRef), End>,
    recorded_count: u64,
}

impl UnacknowledgedEnds {
    /// Keeps what a message to the leader says about ended attempts. Returns whether it said any.
    pub fn record(&mut self, message: &HostMessage) -> bool {
        let mut is_about_an_end = false;
        match message {
            HostMessage::Report { node, attempts } => {
                for report in attempts.iter().filter(|report| report.end.is_some()) {
                    let serial = self.recorded_count;
                    let end = || End { report: report.clone(), details: Vec::new(), serial };
                    self.ends.entry((*node, report.attempt)).or_insert_with(end);
                    self.recorded_count += 1;
                    is_about_an_end = true;
                }
            }
            HostMessage::Facts { node, attempts } => {
                for (attempt, details) in attempts {
                    if let Some(end) = self.ends.get_mut(&(*node, *attempt))
                        && end.details.len() < DETAILS_PER_END_MAX
                    {
                        end.details.push(details.clone());
                        is_about_an_end = true;
                    }
                }
            }
            _ => {}
        }
        is_about_an_end
    }

    pub fn acknowledge(&mut self, node: NodeKey, attempts: &[AttemptRef]) {
        for attempt in attempts {
            self.ends.remove(&(node, *attempt));
        }
    }

    /// Drops the ends of all attempts but `awaited`, since the nodes do not report them again.
    pub fn retain(&mut self, awaited: &BTreeSet<AttemptRef>) {
        self.ends.retain(|(_, attempt), _| awaited.contains(attempt));
    }

    pub fn contains(&self, node: NodeKey, attempt: AttemptRef) -> bool {
        self.ends.contains_key(&(node, attempt))
    }

    pub fn recorded_count(&self) -> u64 {
        self.recorded_count
    }

    /// Whether one of the first `count` ends that were recorded is still unacknowledged.
    pub fn has_any_of_first(&self, count: u64) -> bool {
        self.ends.values().any(|end| end.serial < count)
    }

    /// For each node its reports, and then their details.
    pub fn messages(&self) -> SavedEnds {
        let mut by_node: BTreeMap<NodeKey, (Vec<_>, Vec<_>)> = BTreeMap::new();
        for ((node, attempt), end) in &self.ends {
            let (reports, details) = by_node.entry(*node).or_default();
            reports.push(end.report.clone());
            details.extend(end.details.iter().map(|details| (*attempt, details.clone())));
        }

        let messages = by_node.into_iter().flat_map(|(node, (reports, details))| {
            [
                HostMessage::Report { node, attempts: reports },
                HostMessage::Facts { node, attempts: details },
            ]
        });
        SavedEnds(messages.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{Attempt, AttemptOutcome, TaskKey, Timestamp};
    use lote_types::protocol::host::AttemptEnd;

    const NODE: NodeKey = NodeKey(1);

    fn attempt(task: u64) -> AttemptRef {
        AttemptRef { task: TaskKey(task), attempt: Attempt(1) }
    }

    fn ended(task: u64) -> HostMessage {
        let outcome = AttemptOutcome::Exited { exit_code: 0, upload: None };
        let end = Some(AttemptEnd { at: Timestamp(2), outcome });
        let report = AttemptReport { attempt: attempt(task), started: Some(Timestamp(1)), end };
        HostMessage::Report { node: NODE, attempts: vec![report] }
    }

    fn details(task: u64) -> HostMessage {
        let details = ReportedAttemptDetails { peak_mib: Some(7), ..Default::default() };
        HostMessage::Facts { node: NODE, attempts: vec![(attempt(task), details)] }
    }

    #[test]
    fn only_ends_that_the_leader_awaits_are_kept_with_their_details() {
        let mut ends = UnacknowledgedEnds::default();
        let started = AttemptReport { attempt: attempt(4), started: Some(Timestamp(1)), end: None };
        assert!(!ends.record(&HostMessage::Report { node: NODE, attempts: vec![started] }));
        assert!(!ends.record(&details(4)));
        for task in 1..=3 {
            assert!(ends.record(&ended(task)) && ends.record(&details(task)));
        }

        ends.acknowledge(NODE, &[attempt(1)]);
        ends.retain(&BTreeSet::from([attempt(1), attempt(3), attempt(4)]));
        assert_eq!(ends.messages(), SavedEnds(vec![ended(3), details(3)]));
    }

    #[test]
    fn a_repeated_report_keeps_its_age() {
        let mut ends = UnacknowledgedEnds::default();
        ends.record(&ended(1));
        let count = ends.recorded_count();
        ends.record(&ended(1));
        ends.record(&ended(2));
        assert!(ends.has_any_of_first(count));

        ends.acknowledge(NODE, &[attempt(1)]);
        assert!(!ends.has_any_of_first(count));
    }
}
