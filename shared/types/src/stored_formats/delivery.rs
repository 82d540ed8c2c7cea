//! Results that release 7732dae stored without their origin.

use crate::model::{JobKey, TaskId, Timestamp};
use crate::protocol::snapshot_results::{ResultAuthor, ResultMetadata, ResultOrigin};

/// The origin of a result about which the coordinator says only the task. Deliver it without the
/// record of earlier deliveries.
pub fn unknown_origin(task: TaskId) -> ResultOrigin {
    let author =
        ResultAuthor { submitted: Timestamp(0), job: JobKey(0), task, attempt: 0, part: 0 };
    ResultOrigin { author, taken: Timestamp(0), facts: ResultMetadata::default() }
}
