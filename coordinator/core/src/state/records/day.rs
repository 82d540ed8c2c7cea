//! The days by which usage is recorded.

use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};
use std::hash::Hash;

pub(crate) const RETENTION_DAYS: u32 = 400;

pub const DAY_MS: u64 = 86_400_000;

/// Days since 1970, by UTC.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Day(pub u32);

impl Day {
    pub fn of(time: Timestamp) -> Day {
        Day(u32::try_from(time.0 / DAY_MS).unwrap_or(u32::MAX))
    }

    pub fn begins(self) -> Timestamp {
        Timestamp(u64::from(self.0) * DAY_MS)
    }

    /// The earliest day whose entries are still kept when `self` is today.
    pub fn first_kept(self) -> Day {
        Day(self.0.saturating_sub(RETENTION_DAYS))
    }
}
