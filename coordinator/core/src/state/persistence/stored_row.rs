//! A stored row on its way into memory, and why loading can fail.

use super::keys::{self, StoreTable};
use super::spec_rows;
use crate::state::applying::apply_context::ROW_VERSION;
use crate::state::cluster_version::Unsupported;
use crate::state::records::Person;
use lote_types::model::{AccountId, TaskKey};
use lote_types::protocol::codec;
use serde::de::DeserializeOwned;

/// Why stored rows could not be loaded into memory.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("the stored record with the key {key} is invalid: {why}")]
    Row { key: String, why: String },
    #[error("{0}")]
    Inconsistent(String),
    /// The rows are intact, but this build does not support their version.
    #[error(transparent)]
    Version(#[from] Unsupported),
}

/// Key prefix of the cluster version's row in the membership table.
pub const VERSION_ROW: u8 = 4;

/// Key prefix of the row that puts upgrades on hold.
pub const HOLD_ROW: u8 = 5;

/// Key prefix of the row that upgrade tests write.
pub const REHEARSAL_ROW: u8 = 255;

/// What a row holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowKind {
    Table(StoreTable),
    SubTable(SubTable),
}

/// A part of [`StoreTable::Meta`] or [`StoreTable::Membership`]. In these tables, the first byte of
/// a key gives the kind of row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubTable {
    Counters,
    CachedReply,
    DepartedNode,
    LastSchedule,
    NodeTransition,
    ReimageAllowed,
    Limit,
    UserLimit,
    FairShareRules,
    Retention,
    LastReleasedJob,
    ElementNumbers,
    LastJobBeforeLending,
    NodeSystem,
    StartPackages,

    Settings,
    LastMember,
    Member,
    JoinToken,
    Version,
    UpgradeHold,
    Leaving,
    Draining,
    Trusted,
    TrustToken,
    TokenOwner,
    MemberOwner,
    OwnAccount,
    Rehearsal,
}

impl SubTable {
    fn of_meta_key(key: &[u8]) -> Option<SubTable> {
        Some(match key {
            [0] => SubTable::Counters,
            [1, ..] => SubTable::CachedReply,
            [2, ..] => SubTable::DepartedNode,
            [3] => SubTable::LastSchedule,
            [4, ..] => SubTable::NodeTransition,
            [5] => SubTable::ReimageAllowed,
            [6, ..] => SubTable::Limit,
            [7, ..] => SubTable::UserLimit,
            [8] => SubTable::FairShareRules,
            [9, ..] => SubTable::Retention,
            [20] => SubTable::LastReleasedJob,
            [21] => SubTable::ElementNumbers,
            [22] => SubTable::LastJobBeforeLending,
            [30, ..] => SubTable::NodeSystem,
            [31, ..] => SubTable::StartPackages,
            _ => return None,
        })
    }

    fn of_membership_key(key: &[u8]) -> Option<SubTable> {
        Some(match key {
            [0, ..] => SubTable::Settings,
            [1, ..] => SubTable::LastMember,
            [2, ..] => SubTable::Member,
            [3, ..] => SubTable::JoinToken,
            [VERSION_ROW] => SubTable::Version,
            [HOLD_ROW] => SubTable::UpgradeHold,
            [6, ..] => SubTable::Leaving,
            [7, ..] => SubTable::Draining,
            [8, ..] => SubTable::Trusted,
            [9, ..] => SubTable::TrustToken,
            [13, ..] => SubTable::TokenOwner,
            [14, ..] => SubTable::MemberOwner,
            [15, ..] => SubTable::OwnAccount,
            [REHEARSAL_ROW] => SubTable::Rehearsal,
            _ => return None,
        })
    }
}

const UNKNOWN_KIND: &str = "the type of the record is unknown";

/// A stored row that is being loaded.
pub struct StoredRow<'a> {
    key: &'a [u8],
    pub value: &'a [u8],
    pub account: AccountId,
    pub kind: RowKind,
    /// The part of the key that follows the account and the kind.
    pub rest: &'a [u8],
}

fn row_error(key: &[u8], reason: impl ToString) -> LoadError {
    LoadError::Row { key: format!("{key:02x?}"), why: reason.to_string() }
}

impl<'a> StoredRow<'a> {
    pub fn new(key: &'a [u8], value: &'a [u8]) -> Result<StoredRow<'a>, LoadError> {
        let (account, table, rest) =
            keys::split(key).ok_or_else(|| row_error(key, "the key refers to an unknown table"))?;
        let sub_table = match table {
            StoreTable::Meta => SubTable::of_meta_key(rest),
            StoreTable::Membership => SubTable::of_membership_key(rest),
            _ => return Ok(StoredRow { key, value, account, kind: RowKind::Table(table), rest }),
        };

        let sub_table = sub_table.ok_or_else(|| row_error(key, UNKNOWN_KIND))?;
        Ok(StoredRow { key, value, account, kind: RowKind::SubTable(sub_table), rest: &rest[1..] })
    }

    /// The error for a row that belongs to a record which was not loaded before it.
    pub fn missing(&self, parent: &str) -> LoadError {
        self.error(format!("the record's {parent} does not exist"))
    }

    /// The error of a subject that is given a row which it does not own.
    pub fn unknown_kind(&self) -> LoadError {
        self.error(UNKNOWN_KIND)
    }

    pub fn error(&self, reason: impl ToString) -> LoadError {
        row_error(self.key, reason)
    }

    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, LoadError> {
        codec::decode(ROW_VERSION, self.value, codec::LIMIT_DEFAULT)
            .map_err(|error| self.error(error))
    }

    pub fn decode_with_spec<T: DeserializeOwned>(&self) -> Result<T, LoadError> {
        spec_rows::decode(self.value).map_err(|error| self.error(error))
    }

    /// The rest of the key, which must have exactly `N` bytes.
    pub fn key_bytes<const N: usize>(&self) -> Result<[u8; N], LoadError> {
        self.rest.try_into().map_err(|_| self.error("the key has the wrong length"))
    }

    pub fn number(&self) -> Result<u32, LoadError> {
        self.key_bytes().map(u32::from_be_bytes)
    }

    pub fn two_numbers(&self) -> Result<(u32, u32), LoadError> {
        let [a, b, c, d, second @ ..] = self.key_bytes::<8>()?;
        Ok((u32::from_be_bytes([a, b, c, d]), u32::from_be_bytes(second)))
    }

    pub fn task(&self) -> Result<TaskKey, LoadError> {
        self.key_bytes().map(u64::from_be_bytes).map(TaskKey)
    }

    pub fn name(&self) -> Result<&'a str, LoadError> {
        std::str::from_utf8(self.rest).map_err(|error| self.error(error))
    }

    pub fn person(&self) -> Result<Person, LoadError> {
        let name = self.name()?;
        Ok((!name.is_empty()).then(|| name.into()))
    }
}
