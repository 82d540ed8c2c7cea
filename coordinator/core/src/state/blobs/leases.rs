//! Leases of blobs and containers (`blob-wire.md`): while a lease is active, only requests with its
//! id may write. Expiry is checked against the log entry's time, so that all coordinators agree,
//! also after a change of leader.

use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageLease {
    pub id: u128,
    /// How long the lease lasts after each renewal; `None`: until it is released or broken.
    pub seconds: Option<u32>,
    /// When the lease expires; `None` means never.
    pub ends: Option<Timestamp>,
    /// Whether a client has broken the lease. A broken lease cannot be renewed, but stays active
    /// until `ends`.
    pub is_broken: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseState {
    Leased,
    Expired,
    Breaking,
    Broken,
}

/// An operation on a lease. Add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChange {
    /// Acquires a lease. If the client sent no lease id, the coordinator that proposes the command
    /// generates the id.
    Acquire {
        id: u128,
        seconds: Option<u32>,
    },
    Renew {
        id: u128,
    },
    Change {
        id: u128,
        to: u128,
    },
    Release {
        id: u128,
    },
    /// Ends the lease after the given seconds or at its expiry, whichever comes first. Without
    /// either, the lease ends at once.
    Break {
        after: Option<u32>,
    },
}

/// Why a lease blocks a request. The names match the API's error codes. Add new variants only at
/// the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LeaseCode {
    AlreadyPresent,
    IdMismatchWithLeaseOperation,
    IdMismatchWithBlobOperation,
    IdMismatchWithContainerOperation,
    IdMissing,
    IsBreakingAndCannotBeAcquired,
    IsBreakingAndCannotBeChanged,
    IsBrokenAndCannotBeRenewed,
    Lost,
    NotPresentWithLeaseOperation,
    NotPresentWithBlobOperation,
    NotPresentWithContainerOperation,
}

impl StorageLease {
    fn new(id: u128, seconds: Option<u32>, now: Timestamp) -> StorageLease {
        let ends = seconds.map(|seconds| now.plus_ms(u64::from(seconds) * 1_000));
        StorageLease { id, seconds, ends, is_broken: false }
    }

    pub fn state(&self, now: Timestamp) -> LeaseState {
        match (self.ends.is_some_and(|ends| ends <= now), self.is_broken) {
            (false, false) => LeaseState::Leased,
            (true, false) => LeaseState::Expired,
            (false, true) => LeaseState::Breaking,
            (true, true) => LeaseState::Broken,
        }
    }

    /// Whether the lease keeps other clients from writing.
    pub(crate) fn is_active(&self, now: Timestamp) -> bool {
        matches!(self.state(now), LeaseState::Leased | LeaseState::Breaking)
    }

    /// Whole seconds until the lease expires.
    fn remaining_seconds(&self, now: Timestamp) -> Option<u32> {
        let ends = self.ends?;
        Some(u32::try_from(ends.since_ms(now).div_ceil(1_000)).unwrap_or(u32::MAX))
    }
}

/// Returns the lease after the change and, for a broken lease, the seconds until it ends.
pub(super) fn apply_change(
    lease: Option<StorageLease>,
    change: LeaseChange,
    now: Timestamp,
) -> Result<(Option<StorageLease>, u32), LeaseCode> {
    let state = lease.map(|lease| lease.state(now));
    let matching_lease = |id: u128| {
        lease.filter(|lease| lease.id == id).ok_or(LeaseCode::IdMismatchWithLeaseOperation)
    };

    let next = match change {
        LeaseChange::Acquire { id, seconds } => match state {
            None | Some(LeaseState::Expired | LeaseState::Broken) => {
                StorageLease::new(id, seconds, now)
            }
            Some(LeaseState::Leased) if matching_lease(id).is_ok() => {
                StorageLease::new(id, seconds, now)
            }
            Some(LeaseState::Breaking) if matching_lease(id).is_ok() => {
                return Err(LeaseCode::IsBreakingAndCannotBeAcquired);
            }
            Some(LeaseState::Leased | LeaseState::Breaking) => {
                return Err(LeaseCode::AlreadyPresent);
            }
        },
        LeaseChange::Renew { id } => {
            let lease = matching_lease(id)?;
            if lease.is_broken {
                return Err(LeaseCode::IsBrokenAndCannotBeRenewed);
            }
            // An expired lease may be renewed: any write since its expiry would have removed it.
            StorageLease::new(id, lease.seconds, now)
        }
        LeaseChange::Change { id, to } => {
            let lease = matching_lease(id).or_else(|_| matching_lease(to))?;
            match state {
                Some(LeaseState::Leased) => StorageLease { id: to, ..lease },
                Some(LeaseState::Breaking) => return Err(LeaseCode::IsBreakingAndCannotBeChanged),
                _ => return Err(LeaseCode::NotPresentWithLeaseOperation),
            }
        }
        LeaseChange::Release { id } => return matching_lease(id).map(|_| (None, 0)),
        LeaseChange::Break { after } => {
            let lease = lease.ok_or(LeaseCode::NotPresentWithLeaseOperation)?;
            let remaining = match (lease.remaining_seconds(now), after) {
                (Some(remaining), Some(after)) => remaining.min(after),
                (Some(only), None) | (None, Some(only)) => only,
                (None, None) => 0,
            };

            let break_time = now.plus_ms(u64::from(remaining) * 1_000);
            let ends = Some(lease.ends.map_or(break_time, |ends| ends.min(break_time)));
            return Ok((Some(StorageLease { ends, is_broken: true, ..lease }), remaining));
        }
    };

    Ok((Some(next), 0))
}

/// The kind of object that a request targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseTarget {
    Blob,
    Container,
}

/// Checks a request's lease id, if any, against the lease. Reads and changes of a container's
/// properties need no lease id.
pub fn check(
    lease: Option<&StorageLease>,
    lease_id: Option<u128>,
    (kind, requires_lease_id): (LeaseTarget, bool),
    now: Timestamp,
) -> Result<(), LeaseCode> {
    let active = lease.filter(|lease| lease.is_active(now));
    match (active, lease_id) {
        (Some(active), Some(lease_id)) if active.id == lease_id => Ok(()),
        (Some(_), Some(_)) => Err(match kind {
            LeaseTarget::Blob => LeaseCode::IdMismatchWithBlobOperation,
            LeaseTarget::Container => LeaseCode::IdMismatchWithContainerOperation,
        }),
        (Some(_), None) if requires_lease_id => Err(LeaseCode::IdMissing),
        (_, None) => Ok(()),
        (None, Some(lease_id)) if lease.is_some_and(|lease| lease.id == lease_id) => {
            Err(LeaseCode::Lost)
        }
        (None, Some(_)) => Err(match kind {
            LeaseTarget::Blob => LeaseCode::NotPresentWithBlobOperation,
            LeaseTarget::Container => LeaseCode::NotPresentWithContainerOperation,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);

    fn after(seconds: u64) -> Timestamp {
        NOW.plus_ms(seconds * 1_000)
    }

    #[test]
    fn a_lease_is_for_one_until_it_ends() {
        let acquire = |lease, id, now| {
            apply_change(lease, LeaseChange::Acquire { id, seconds: Some(30) }, now)
        };
        let (lease, _) = acquire(None, 1, NOW).unwrap();
        assert_eq!(lease.unwrap().state(after(29)), LeaseState::Leased);
        assert_eq!(acquire(lease, 2, after(29)), Err(LeaseCode::AlreadyPresent));
        assert_eq!(acquire(lease, 1, after(9)).unwrap().0.unwrap().ends, Some(after(39)));
        assert_eq!(lease.unwrap().state(after(30)), LeaseState::Expired);
        assert_eq!(acquire(lease, 2, after(30)).unwrap().0.unwrap().id, 2);
        let renewed = apply_change(lease, LeaseChange::Renew { id: 1 }, after(40)).unwrap().0;
        assert_eq!(renewed.unwrap().ends, Some(after(70)));
        assert_eq!(
            apply_change(lease, LeaseChange::Renew { id: 2 }, NOW),
            Err(LeaseCode::IdMismatchWithLeaseOperation)
        );
        let changed = apply_change(lease, LeaseChange::Change { id: 1, to: 5 }, NOW).unwrap().0;
        assert_eq!(changed.unwrap().id, 5);
        assert_eq!(apply_change(changed, LeaseChange::Release { id: 5 }, NOW), Ok((None, 0)));
        assert_eq!(
            apply_change(None, LeaseChange::Break { after: None }, NOW),
            Err(LeaseCode::NotPresentWithLeaseOperation)
        );
    }

    #[test]
    fn a_broken_lease_ends_when_it_was_to_or_sooner() {
        let (lease, _) =
            apply_change(None, LeaseChange::Acquire { id: 1, seconds: Some(30) }, NOW).unwrap();
        let (breaking, left) =
            apply_change(lease, LeaseChange::Break { after: Some(60) }, after(10)).unwrap();
        assert_eq!((left, breaking.unwrap().state(after(29))), (20, LeaseState::Breaking));
        assert_eq!(breaking.unwrap().state(after(30)), LeaseState::Broken);
        assert_eq!(
            apply_change(breaking, LeaseChange::Renew { id: 1 }, after(11)),
            Err(LeaseCode::IsBrokenAndCannotBeRenewed)
        );
        let (forever, _) =
            apply_change(None, LeaseChange::Acquire { id: 1, seconds: None }, NOW).unwrap();
        assert_eq!(apply_change(forever, LeaseChange::Break { after: Some(5) }, NOW).unwrap().1, 5);
        let (broken, left) =
            apply_change(forever, LeaseChange::Break { after: None }, NOW).unwrap();
        assert_eq!((left, broken.unwrap().state(NOW)), (0, LeaseState::Broken));
    }

    #[test]
    fn writes_name_the_lease() {
        let lease = StorageLease::new(1, Some(30), NOW);
        let write = |named, now| check(Some(&lease), named, (LeaseTarget::Blob, true), now);
        assert_eq!(write(Some(1), NOW), Ok(()));
        assert_eq!(write(None, NOW), Err(LeaseCode::IdMissing));
        assert_eq!(write(Some(2), NOW), Err(LeaseCode::IdMismatchWithBlobOperation));
        assert_eq!(write(Some(1), after(30)), Err(LeaseCode::Lost));
        assert_eq!(write(Some(2), after(30)), Err(LeaseCode::NotPresentWithBlobOperation));
        assert_eq!(write(None, after(30)), Ok(()));
        assert_eq!(check(Some(&lease), None, (LeaseTarget::Blob, false), NOW), Ok(()), "a read");
        assert_eq!(
            check(None, Some(1), (LeaseTarget::Container, false), NOW),
            Err(LeaseCode::NotPresentWithContainerOperation)
        );
    }
}
