//! Decides which host pulls a file from which source. Pure: it takes requests and the time, and
//! returns ranked sources.
//!
//! For each content, the plan knows the hosts that want it and how much each has. A host pulls from
//! one source at a time, and passes data on while it still receives. So a file reaches many hosts
//! along a chain, and each new host joins the chain's end. The coordinator uploads the file about
//! once, and the last host finishes a few units after the first.
//!
//! ```text
//!   coordinator ─► h1 ─► h2 ─► h3 …        the tail is free; so is a finished host without a child
//! ```
//!
//! The rules for a source, in order: it has not failed this host and is not banned; it does not
//! depend on this host; a source without a child comes before one with a child; a source with more
//! data comes first; the coordinator comes last, unless no host is free. So a host that loses its
//! source gets that source's parent, and the chain closes.
//!
//! The plan is bounded, and lives only in the leader's memory. Hosts report their progress again to
//! a new leader.

use lote_core::scheduling::locality::ContentHolders;
use lote_core::scheduling::locality_rank::HOLDERS_MAX;
use lote_shared::chunks::ChunkId;
use lote_shared::network::PeerId;
use lote_types::protocol::swarm::SourceFault;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of files (distinct contents) in the plan. The least recently requested file is
/// evicted first.
pub const CONTENTS_MAX: usize = 4_096;
/// Maximum number of hosts tracked per file. Further hosts pull from the coordinator.
pub const HOSTS_MAX: usize = 4_096;
/// The number of fallback sources that a host gets besides its first source.
const FALLBACK_SOURCES: usize = 2;
/// A host that sent wrong bytes is not used as a source for this long.
const BAN_DURATION_MS: u64 = 10 * 60 * 1_000;

/// The peer from which a host pulls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PullSource {
    Host(PeerId),
    Coordinator,
}

#[derive(Debug)]
struct ContentHolder {
    /// Order of arrival.
    number: u64,
    bytes_held: u64,
    /// The host's source; `None` if the host is not pulling.
    parent: Option<PullSource>,
    /// Sources from which this host failed to pull.
    failed: BTreeSet<PeerId>,
    /// Whether the host may serve as a source. False once the host was reported to be dead or to
    /// lack the content.
    is_usable: bool,
}

#[derive(Debug)]
struct TrackedContent {
    length: u64,
    requested_ms: u64,
    holders: BTreeMap<PeerId, ContentHolder>,
}

/// Tracks, for each file being distributed, which host pulls from which source.
#[derive(Debug, Default)]
pub struct DistributionPlan {
    contents: BTreeMap<ChunkId, TrackedContent>,
    /// When the ban ends, for each host that sent wrong bytes.
    banned: BTreeMap<PeerId, u64>,
    next_number: u64,
}

impl ContentHolders for DistributionPlan {
    fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }

    fn of(&self, content: ChunkId) -> Vec<(String, u64)> {
        let holders = self.contents.get(&content).into_iter().flat_map(|content| &content.holders);
        let holders = holders
            .filter(|(_, holder)| holder.is_usable && holder.bytes_held > 0)
            .take(HOLDERS_MAX);
        holders.map(|(peer, holder)| (peer.to_string(), holder.bytes_held)).collect()
    }
}

impl DistributionPlan {
    /// Records that a host wants this content and already holds `have` bytes. Returns the host's
    /// sources, best first and the coordinator last.
    pub fn want(
        &mut self,
        now_ms: u64,
        content: ChunkId,
        length: u64,
        host: PeerId,
        have: u64,
    ) -> Vec<PullSource> {
        if !self.contents.contains_key(&content) && self.contents.len() >= CONTENTS_MAX {
            let oldest =
                self.contents.iter().min_by_key(|(id, content)| (content.requested_ms, **id));
            if let Some(oldest) = oldest.map(|(id, _)| *id) {
                self.contents.remove(&oldest);
            }
        }

        let number = self.next_number;
        self.next_number += 1;
        let create = || TrackedContent { length, requested_ms: now_ms, holders: BTreeMap::new() };
        let tracked = self.contents.entry(content).or_insert_with(create);
        tracked.requested_ms = now_ms;
        if tracked.holders.len() >= HOSTS_MAX && !tracked.holders.contains_key(&host) {
            return vec![PullSource::Coordinator];
        }

        let have = have.min(tracked.length);
        let create = || ContentHolder {
            number,
            bytes_held: have,
            parent: None,
            failed: BTreeSet::new(),
            is_usable: true,
        };
        let holder = tracked.holders.entry(host).or_insert_with(create);
        // The new report replaces the old one, because the host may have lost its cache.
        (holder.bytes_held, holder.is_usable) = (have, true);

        self.assign(now_ms, content, host)
    }

    /// Records how much of a content a host has received.
    pub fn progress(&mut self, content: ChunkId, host: PeerId, have: u64) {
        if let Some(tracked) = self.contents.get_mut(&content)
            && let Some(holder) = tracked.holders.get_mut(&host)
        {
            holder.bytes_held = have.min(tracked.length);
        }
    }

    /// Records that a host failed to pull from a source, and returns the sources to use instead.
    pub fn failed(
        &mut self,
        now_ms: u64,
        content: ChunkId,
        host: PeerId,
        source: PullSource,
        fault: SourceFault,
    ) -> Vec<PullSource> {
        if let (PullSource::Host(source), Some(tracked)) = (source, self.contents.get_mut(&content))
        {
            if let Some(holder) = tracked.holders.get_mut(&host) {
                if holder.failed.len() >= HOSTS_MAX {
                    holder.failed.clear();
                }
                holder.failed.insert(source);
            }

            if let Some(accused) =
                tracked.holders.get_mut(&source).filter(|_| fault == SourceFault::Missing)
            {
                accused.is_usable = false;
            }

            if fault == SourceFault::Lying {
                self.banned.retain(|_, until_ms| *until_ms > now_ms);
                if self.banned.len() < HOSTS_MAX {
                    self.banned.insert(source, now_ms + BAN_DURATION_MS);
                }
            }
        }

        self.assign(now_ms, content, host)
    }

    /// Records that a host has the whole content.
    pub fn done(&mut self, content: ChunkId, host: PeerId) {
        if let Some(tracked) = self.contents.get_mut(&content)
            && let Some(holder) = tracked.holders.get_mut(&host)
        {
            (holder.bytes_held, holder.parent) = (tracked.length, None);
            holder.failed.clear();
        }
    }

    /// Records that a host gave up pulling this content.
    pub fn gave_up(&mut self, content: ChunkId, host: PeerId) {
        let Some(tracked) = self.contents.get_mut(&content) else { return };
        tracked.holders.remove(&host);
        if tracked.holders.is_empty() {
            self.contents.remove(&content);
        }
    }

    /// Records that a host cannot be reached any more.
    pub fn gone(&mut self, host: PeerId) {
        self.contents.retain(|_, content| {
            content.holders.remove(&host);
            !content.holders.is_empty()
        });
    }

    /// Bytes of a content that a host holds.
    pub fn held(&self, content: ChunkId, host: PeerId) -> u64 {
        let holder = self.contents.get(&content).and_then(|content| content.holders.get(&host));
        holder.filter(|holder| holder.is_usable).map_or(0, |holder| holder.bytes_held)
    }

    /// Whether the host recently sent wrong bytes. A banned host is no source, and pulls from the
    /// coordinator only if no host can serve it.
    pub fn is_banned(&self, now_ms: u64, host: PeerId) -> bool {
        is_banned(&self.banned, now_ms, host)
    }

    fn assign(&mut self, now_ms: u64, content: ChunkId, host: PeerId) -> Vec<PullSource> {
        let Some(tracked) = self.contents.get_mut(&content) else {
            return vec![PullSource::Coordinator];
        };
        let Some(requester) = tracked.holders.get_mut(&host) else {
            return vec![PullSource::Coordinator];
        };
        requester.parent = None;

        let mut children: BTreeMap<PullSource, u32> = BTreeMap::new();
        for parent in tracked.holders.values().filter_map(|holder| holder.parent) {
            *children.entry(parent).or_default() += 1;
        }
        let children = |source: PullSource| children.get(&source).copied().unwrap_or(0);

        let is_banned = |peer: PeerId| is_banned(&self.banned, now_ms, peer);
        let Some(requester) = tracked.holders.get(&host) else {
            return vec![PullSource::Coordinator];
        };
        let usable = tracked.holders.iter().filter(|(peer, holder)| {
            let is_source = holder.is_usable && (holder.parent.is_some() || holder.bytes_held > 0);
            **peer != host && is_source && !requester.failed.contains(peer) && !is_banned(**peer)
        });
        let is_complete = |holder: &ContentHolder| holder.bytes_held >= tracked.length;
        let dependents = tracked.dependents(host);
        let independent =
            usable.filter(|(peer, holder)| is_complete(holder) || !dependents.contains(peer));

        let mut ranked: Vec<_> = independent
            .map(|(peer, holder)| {
                let source = PullSource::Host(*peer);
                (children(source), std::cmp::Reverse(holder.bytes_held), holder.number, source)
            })
            .collect();
        ranked.sort_unstable();

        let coordinator_children = children(PullSource::Coordinator);
        // Prefer a host as the source, unless that host is busier than the coordinator. A banned
        // host pulls from another host whenever possible, so that it ends up at the end of the
        // chain and delays no other host.
        let is_served_last = is_banned(host);
        let first_is_host = ranked
            .first()
            .is_some_and(|(children, ..)| is_served_last || *children <= coordinator_children);
        let mut sources: Vec<PullSource> =
            ranked.iter().map(|(_, _, _, source)| *source).take(1 + FALLBACK_SOURCES).collect();
        if first_is_host {
            sources.push(PullSource::Coordinator)
        } else {
            sources.insert(0, PullSource::Coordinator)
        }

        if let Some(requester) = tracked.holders.get_mut(&host) {
            requester.parent = sources.first().copied();
        }
        if sources.last() != Some(&PullSource::Coordinator) {
            sources.push(PullSource::Coordinator);
        }

        sources
    }
}

fn is_banned(banned: &BTreeMap<PeerId, u64>, now_ms: u64, host: PeerId) -> bool {
    banned.get(&host).is_some_and(|until_ms| *until_ms > now_ms)
}

impl TrackedContent {
    /// Finds the hosts whose chain of sources leads to `ancestor`, or to no source. Each host is
    /// visited once, because chains of a thousand hosts are common.
    fn dependents(&self, ancestor: PeerId) -> BTreeSet<PeerId> {
        let mut depends = BTreeMap::from([(ancestor, true)]);
        for host in self.holders.keys() {
            let mut path = Vec::new();
            let mut current = *host;
            let depends_on_ancestor = loop {
                if let Some(is_dependent) = depends.get(&current) {
                    break *is_dependent;
                }

                // Mark the host in advance, so that the walk ends if it runs into a cycle.
                depends.insert(current, true);
                path.push(current);
                match self.holders.get(&current).and_then(|holder| holder.parent) {
                    Some(PullSource::Host(parent)) => current = parent,
                    Some(PullSource::Coordinator) | None => break false,
                }
            };
            depends.extend(path.into_iter().map(|host| (host, depends_on_ancestor)));
        }

        depends.into_iter().filter_map(|(host, depends)| depends.then_some(host)).collect()
    }
}

#[cfg(test)]
mod tests;
