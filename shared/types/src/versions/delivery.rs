//! The delivery of results between a coordinator and a worker, if one of them is of release
//! 7732dae or 5a9d32bd.

use crate::content::Manifest;
use crate::model::{JobId, JobKey, TaskId, Timestamp};
use crate::protocol::results_delivery::{Delivery, FileTally};
use crate::protocol::snapshot_results::{
    DeliveryRequest, DeliveryTarget, ResultAuthor, ResultMetadata, ResultOrigin,
};
use serde::{Deserialize, Serialize};

/// A [`Delivery`] without its remarks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedDelivery([FileTally; 6]);

impl From<Delivery> for ReleasedDelivery {
    fn from(delivery: Delivery) -> ReleasedDelivery {
        use crate::protocol::results_delivery::Remark::{Blocked, FromWith};
        let Delivery { written, removed, mut conflicts, from_home, kept, dropped, remarks, .. } =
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
        Delivery { written, removed, conflicts, from_home, kept, dropped, ..Delivery::default() }
    }
}

/// Encodes the outcomes of deliveries as release 5a9d32bd does, without the names of files.
pub(crate) mod without_names {
    use super::ReleasedDelivery;
    use crate::protocol::results_delivery::{Delivery, Remarks};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    type Outcome = Result<Delivery, String>;
    type ReleasedOutcome = Result<(ReleasedDelivery, Remarks), String>;

    pub fn serialize<S: Serializer>(
        outcomes: &[Outcome],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let released = |delivery: Delivery| {
            let Delivery { written, removed, conflicts, from_home, kept, dropped, remarks, .. } =
                delivery;
            (ReleasedDelivery([written, removed, conflicts, from_home, kept, dropped]), remarks)
        };

        let outcomes: Vec<ReleasedOutcome> =
            outcomes.iter().cloned().map(|outcome| outcome.map(released)).collect();
        outcomes.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<Outcome>, D::Error> {
        let current = |(tallies, remarks): (ReleasedDelivery, Remarks)| Delivery {
            remarks,
            ..Delivery::from(tallies)
        };

        let outcomes = Vec::<ReleasedOutcome>::deserialize(deserializer)?;
        Ok(outcomes.into_iter().map(|outcome| outcome.map(current)).collect())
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
