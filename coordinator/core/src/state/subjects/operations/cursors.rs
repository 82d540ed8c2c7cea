//! The stored progress of an operation that is too large for one log entry.

use crate::state::command::CursorKey;
use lote_types::model::{DeallocationOption, Timestamp};
use lote_types::stored_as_text;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorRecord {
    pub key: CursorKey,
    /// The key of the last task or node that the operation has processed.
    pub position: u64,
    pub work: CursorOperation,
}

impl CursorRecord {
    /// Whether this operation ends a node's tasks only because scheduling is disabled on that node.
    pub fn is_unscheduling(&self) -> bool {
        matches!(self.work, CursorOperation::Node(AttemptEndCause::Unscheduled(_)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorOperation {
    /// Disables, terminates or deletes a job, depending on the job's state. With `force`, the job
    /// does not wait for nodes to confirm.
    Job {
        force: bool,
    },
    /// Makes all nodes of a pool leave.
    PoolDelete,
    /// Cancels the removal of a pool's nodes that are still waiting for their tasks to end.
    PoolKeepNodes,
    Node(AttemptEndCause),
    /// Notifies waiting tasks of satisfied dependencies.
    Deliver,
    /// Deletes all jobs of a schedule.
    ScheduleDelete,
    /// Starts the release task of an ending job on its nodes.
    Release,
    /// Adds the remaining tasks of an array.
    Array,
    /// Deletes a job, or all jobs of a schedule, without waiting for release tasks.
    Discard,
    /// Applies a job's start conditions to each of its tasks.
    Gates,
    /// Releases jobs that the cluster holds.
    Holds,
    /// Ends the loans of warm tasks that have ended.
    Loans,
    /// Fails the successes that a host had not synced. Since cluster version 20.
    PowerCut(UnsyncedPeriod),
}

/// The period in which a host's successful tasks may have lost their files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub struct UnsyncedPeriod {
    pub since: Timestamp,
}
stored_as_text!(UnsyncedPeriod);

/// Why the attempts of a node end. Add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptEndCause {
    /// The node leaves; its `leaving` option says what happens to its tasks.
    Leaving,
    /// The node reported that it cannot work.
    Unusable,
    /// The lease of the node's host expired.
    Lost,
    /// The node's host came back with another boot id.
    Rebooted,
    /// The host has wiped the node. The node's record is removed once all its attempts have been
    /// ended.
    Gone,
    /// A user disabled scheduling on the node.
    Unscheduled(DeallocationOption),
    /// Like `Lost`, but spares the tasks that may keep running after the lease expires.
    Expired,
}

impl AttemptEndCause {
    /// If a node has two reasons to end its attempts, the one with the higher value wins.
    pub fn precedence(self) -> u8 {
        match self {
            AttemptEndCause::Unscheduled(_) => 0,
            AttemptEndCause::Leaving => 1,
            AttemptEndCause::Unusable => 2,
            AttemptEndCause::Expired => 3,
            AttemptEndCause::Lost => 4,
            AttemptEndCause::Rebooted => 5,
            AttemptEndCause::Gone => 6,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::protocol::codec;

    #[test]
    fn the_row_of_a_power_cut_can_gain_members() {
        let work = CursorOperation::PowerCut(UnsyncedPeriod { since: Timestamp(5) });
        let bytes = codec::encode(1, &work).unwrap();
        let (variant, text): (u32, String) = codec::decode(1, &bytes, u64::MAX).unwrap();
        assert_eq!(text, r#"{"since":5}"#);

        let later = codec::encode(1, &(variant, r#"{"since":5,"until":9}"#)).unwrap();
        assert_eq!(codec::decode::<CursorOperation>(1, &later, u64::MAX).unwrap(), work);
    }
}
