//! The delivery of results between a coordinator and a worker, if one of them is of release
//! 7732dae.

use crate::content::Manifest;
use crate::model::{JobId, JobKey, TaskId, Timestamp};
use crate::protocol::results_delivery::{Delivery, FileTally, Remarks};
use crate::protocol::snapshot_results::{
    DeliveryRequest, DeliveryTarget, ResultAuthor, ResultMetadata, ResultOrigin,
};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::released_paths::versions_delivery::*;

/// A [`Delivery`] without its remarks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedDelivery([FileTally; 6]);

impl From<Delivery> for ReleasedDelivery {
    fn from(delivery: Delivery) -> ReleasedDelivery {
        use crate::protocol::results_delivery::Remark::{Blocked, FromWith};
        let Delivery { written, removed, mut conflicts, from_home, kept, dropped, remarks } =
            delivery;
        for FileTally(count, path) in
            [Blocked, FromWith].iter().filter_map(|remark| remarks.0.get(remark))
        {
            conflicts.add(*count, path);
        }
        ReleasedDelivery([written, removed, conflicts, from_home, kept, dropped])
    }
}

impl From<ReleasedDelivery> for Delivery {
    fn from(ReleasedDelivery(tallies): ReleasedDelivery) -> Delivery {
        let [written, removed, conflicts, from_home, kept, dropped] = tallies;
        Delivery {
            written,
            removed,
            conflicts,
            from_home,
            kept,
            dropped,
            remarks: Remarks::default(),
        }
    }
}

/// The origin of a result about which the coordinator says only the task. Deliver it without the
/// record of earlier deliveries.
pub fn unknown_origin(task: TaskId) -> ResultOrigin {
    let author =
        ResultAuthor { submitted: Timestamp(0), job: JobKey(0), task, attempt: 0, part: 0 };
    ResultOrigin { author, taken: Timestamp(0), facts: ResultMetadata::default() }
}

/// Converts the request of a released coordinator.
pub fn delivery_request(job: JobId, results: Vec<(TaskId, Manifest)>) -> DeliveryRequest {
    DeliveryRequest {
        target: DeliveryTarget { job, identity: None, home: None, now: Timestamp(0) },
        snapshot: None,
        results: results
            .into_iter()
            .map(|(task, content)| (unknown_origin(task), content))
            .collect(),
    }
}
