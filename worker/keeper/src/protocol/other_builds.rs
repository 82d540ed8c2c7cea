//! Lets a keeper and a worker of different builds work together.
//!
//! A keeper outlives an upgrade of its worker until its host is idle, and a worker may be
//! downgraded. So a worker asks for the keeper's [`LEVEL`], and sends only the settings that it
//! supports.

pub(crate) mod greeting;

use crate::process::LEVEL;
use crate::protocol::wire;
use crate::protocol::wire::{CgroupSupport, KeeperEvent, KeeperRequest, REQUEST_VERSION};
use lote_types::protocol::codec;
use std::io::Read;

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
/// The first level whose keepers copy the logs of tasks from pipes, and limit their size.
const LOG_LIMIT_LEVEL: u32 = 7;
/// The first level whose keepers bound the life of a task without a lease.
const CUT_OFF_BOUNDS_LEVEL: u32 = 7;
/// The first level whose keepers' program has the tracer of stored jobs.
const TRACER_LEVEL: u32 = 8;
/// The first level whose keepers have a pool of observers, instead of a tracer in each task.
const OBSERVER_POOL_LEVEL: u32 = 10;

/// The settings of a process that a keeper supports.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeeperFeatures {
    /// The keeper's [`LEVEL`]; 0 if it is too old to name one.
    level: u32,
    pub groups: CgroupSupport,
}

impl KeeperFeatures {
    /// Whether the keeper lacks something that a keeper of this build has.
    pub fn is_old(self) -> bool {
        self.level < LEVEL
    }

    /// Whether the keeper reads a process's description. Otherwise it can only be listed and
    /// stopped.
    pub fn starts_processes(self) -> bool {
        self.level >= PROCESS_SPEC_LEVEL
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

    pub fn limits_logs(self) -> bool {
        self.level >= LOG_LIMIT_LEVEL
    }

    pub fn knows_cut_off_bounds(self) -> bool {
        self.level >= CUT_OFF_BOUNDS_LEVEL
    }

    pub fn has_tracer(self) -> bool {
        self.level >= TRACER_LEVEL
    }

    pub fn has_observer_pool(self) -> bool {
        self.level >= OBSERVER_POOL_LEVEL
    }

    /// Notes the feature that an event announces, if any.
    pub(crate) fn record_feature(&mut self, event: &KeeperEvent) {
        match *event {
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
        let version = if self.starts_processes() { REQUEST_VERSION } else { wire::VERSION };
        wire::encode_as(version, batch)
    }
}

/// Reads one frame from a worker; `None` at the end of the stream. Blocking.
pub(crate) fn read_requests(
    stream: &mut impl Read,
) -> Result<Option<Vec<KeeperRequest>>, wire::Error> {
    let Some(body) = wire::read_body(stream)? else { return Ok(None) };
    let is_greeting = codec::schema_version(&body) == Some(wire::VERSION);
    let version = if is_greeting { wire::VERSION } else { REQUEST_VERSION };
    wire::decode_as(version, &body).map(Some)
}

#[cfg(test)]
mod tests;
