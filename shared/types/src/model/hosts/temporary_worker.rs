//! What a worker that is meant to end tells the leader, and how it divides its time.

use super::remote::AllocationId;
use crate::model::pools::node::HostCapacity;
use serde::{Deserialize, Serialize};

/// The host label that holds a [`TemporaryWorker`] as JSON. A label, unlike a later message, is
/// recorded by the same command as the host, so no task is placed before the host's end is known.
const TEMPORARY_LABEL: &str = "lote.temporary";

/// The longest time that a worker keeps for storing results before its end.
const STOP_MARGIN_MAX_MS: u64 = 120_000;
/// The longest time that is allowed for a new allocation's worker to join.
const START_MARGIN_MAX_MS: u64 = 60_000;

/// How long before its end a worker with this time limit stops its tasks.
pub fn stop_margin_ms(limit_ms: u64) -> u64 {
    STOP_MARGIN_MAX_MS.min(limit_ms / 10)
}

/// The longest task for which an allocation with this time limit is requested. The rest of the
/// allocation is for its worker to start and to stop.
pub fn longest_task_ms(limit_ms: u64) -> u64 {
    let start_margin_ms = START_MARGIN_MAX_MS.min(limit_ms / 10);
    limit_ms - start_margin_ms - stop_margin_ms(limit_ms)
}

/// What a temporary worker announces in each `Hello`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TemporaryWorker {
    /// `None` if the worker has no time limit.
    pub remaining: Option<RemainingTime>,
    pub allocation: Option<AllocationId>,
}

/// The time that a worker has left. It is relative, because the worker's clock may be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemainingTime {
    /// Until the worker stops its tasks.
    pub stops_in_ms: u64,
    /// Until the worker has exited, or is killed.
    pub ends_in_ms: u64,
}

impl RemainingTime {
    /// The remaining time of a worker that has used `elapsed_ms` of its time limit.
    pub fn new(limit_ms: u64, elapsed_ms: u64) -> RemainingTime {
        let ends_in_ms = limit_ms.saturating_sub(elapsed_ms);
        let stops_in_ms = ends_in_ms.saturating_sub(stop_margin_ms(limit_ms));
        RemainingTime { stops_in_ms, ends_in_ms }
    }
}

impl HostCapacity {
    /// Marks the host as temporary, replacing an earlier announcement.
    pub fn set_temporary(&mut self, worker: &TemporaryWorker) {
        // Numbers and strings always serialise.
        let value = serde_json::to_string(worker).unwrap_or_default();
        self.labels.retain(|(name, _)| name != TEMPORARY_LABEL);
        self.labels.push((TEMPORARY_LABEL.to_owned(), value));
    }

    /// The host's announcement; `None` if the host is not temporary.
    pub fn temporary(&self) -> Option<Result<TemporaryWorker, serde_json::Error>> {
        let (_, value) = self.labels.iter().find(|(name, _)| name == TEMPORARY_LABEL)?;
        Some(serde_json::from_str(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_allocation_has_shorter_margins() {
        for (limit_s, stops_after_s, longest_task_s) in [(240, 216, 192), (28_800, 28_680, 28_620)]
        {
            let limit_ms = limit_s * 1_000;
            assert_eq!(RemainingTime::new(limit_ms, 0).stops_in_ms, stops_after_s * 1_000);
            assert_eq!(longest_task_ms(limit_ms), longest_task_s * 1_000);
        }

        let stopping = RemainingTime { stops_in_ms: 0, ends_in_ms: 10_000 };
        assert_eq!(RemainingTime::new(240_000, 230_000), stopping);
    }

    #[test]
    fn the_latest_announcement_is_read_back() {
        let mut host = HostCapacity { cores: 1, memory_mib: 1, disk_mib: 1, labels: Vec::new() };
        assert!(host.temporary().is_none());

        let worker = TemporaryWorker {
            remaining: Some(RemainingTime::new(240_000, 0)),
            allocation: "4711".parse().ok(),
        };
        host.set_temporary(&TemporaryWorker::default());
        host.set_temporary(&worker);
        assert_eq!(host.temporary().unwrap().unwrap(), worker);
    }
}
