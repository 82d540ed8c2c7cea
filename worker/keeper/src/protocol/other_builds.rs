//! Lets a keeper and a worker of different builds work together.
//!
//! A keeper outlives an upgrade of its worker until its host is idle, and a worker may be
//! downgraded. So a worker sends a released keeper the requests of that release, and a keeper reads
//! the requests of all releases.
//!
//! | release | added the request | for |
//! |---|---|---|
//! | 07d097f | `Spawn`, `SpawnWith` | the command, its user, a clean-up command |
//! | 430dd06 | `SpawnOn` | a memory limit, cores, supplementary groups |
//! | 8974e15 | `SpawnBound`, `SpawnInTerminal` | `no_new_privs`, a terminal |
//! | 7732dae | `Start`, at level 1 | setup, mounts, shared cores, guests |

mod convert_requests;
pub(crate) mod greeting;
pub mod released_requests;

use crate::process::LEVEL;
use crate::protocol::wire;
use crate::protocol::wire::{CgroupSupport, KeeperEvent, KeeperRequest, REQUEST_VERSION};
use lote_types::protocol::codec;
use std::io::{self, Read};

/// The first level whose keepers read frames of [`REQUEST_VERSION`].
const PROCESS_SPEC_LEVEL: u32 = 2;
/// The first level whose keepers start processes in a node's operating system.
const SYSTEM_LEVEL: u32 = 3;
/// The first level whose keepers check that an overlay's upper layer belongs to the task's user.
const LAYER_OWNER_LEVEL: u32 = 4;
/// The first level whose keepers let leftover processes finish their output.
const LEFTOVERS_LEVEL: u32 = 6;
/// The first level whose keepers know the results that such processes may write.
const RESULT_PATTERNS_LEVEL: u32 = 7;

/// The settings of a process that a keeper supports.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeeperFeatures {
    pub credentials: bool,
    limits: bool,
    no_new_privs: bool,
    pub terminals: bool,
    /// The keeper's [`LEVEL`]; 0 before release 7732dae.
    level: u32,
    pub groups: CgroupSupport,
}

impl KeeperFeatures {
    /// Whether the keeper lacks something that a keeper of this build has.
    pub fn is_old(self) -> bool {
        self.level < LEVEL
    }

    pub fn has_user_setup(self) -> bool {
        self.level > 0
    }

    /// Whether the keeper supports shared cores, a private `/tmp` and the mounts of snapshots.
    pub fn has_confinement(self) -> bool {
        self.level > 0
    }

    pub fn enters_systems(self) -> bool {
        self.level >= SYSTEM_LEVEL
    }

    pub fn checks_layer_owner(self) -> bool {
        self.level >= LAYER_OWNER_LEVEL
    }

    pub fn waits_for_leftovers(self) -> bool {
        self.level >= LEFTOVERS_LEVEL
    }

    pub fn knows_result_patterns(self) -> bool {
        self.level >= RESULT_PATTERNS_LEVEL
    }

    /// Notes the feature that an event announces, if any.
    pub(crate) fn record_feature(&mut self, event: &KeeperEvent) {
        match *event {
            KeeperEvent::KnowsMore => self.credentials = true,
            KeeperEvent::KnowsTerms => self.limits = true,
            KeeperEvent::KnowsBounds => self.no_new_privs = true,
            KeeperEvent::KnowsTerminals => self.terminals = true,
            KeeperEvent::KnowsStart(level) => self.level = level,
            KeeperEvent::KnowsGroups(groups) => self.groups = groups,
            _ => {}
        }
    }

    /// Encodes requests in the form that this keeper reads, in as many frames as their size needs.
    pub(crate) fn encode(self, batch: &[KeeperRequest]) -> Result<Vec<u8>, wire::Error> {
        match self.encode_frame(batch) {
            Err(wire::Error::TooLarge(_) | wire::Error::Codec(codec::Error::TooLarge { .. }))
                if batch.len() > 1 =>
            {
                let (first, second) = batch.split_at(batch.len() / 2);
                Ok([self.encode(first)?, self.encode(second)?].concat())
            }
            encoded => encoded,
        }
    }

    fn encode_frame(self, batch: &[KeeperRequest]) -> Result<Vec<u8>, wire::Error> {
        if self.level >= PROCESS_SPEC_LEVEL {
            return wire::encode_as(REQUEST_VERSION, batch);
        }

        let released =
            batch.iter().map(|request| convert_requests::to_released(request.clone(), self));
        wire::encode(&released.collect::<io::Result<Vec<_>>>()?)
    }
}

/// Reads one frame from a worker of any build; `None` at the end of the stream. Blocking.
pub(crate) fn read_requests(
    stream: &mut impl Read,
) -> Result<Option<Vec<KeeperRequest>>, wire::Error> {
    let Some(body) = wire::read_body(stream)? else { return Ok(None) };
    if codec::schema_version(&body) == Some(REQUEST_VERSION) {
        return wire::decode_as(REQUEST_VERSION, &body).map(Some);
    }

    let requests = wire::decode(&body)?.into_iter().map(convert_requests::from_released);
    Ok(Some(requests.collect::<io::Result<_>>()?))
}

#[cfg(test)]
mod tests;
