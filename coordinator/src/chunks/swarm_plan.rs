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
//! A host whose link holds up a chain is found by a trial (`slow_hosts`), in which its child moves
//! to another source. It then joins chains at their end, and serves faster hosts only if the
//! coordinator fails.
//!
//! The plan is bounded, and lives only in the leader's memory. Hosts report their progress again to
//! a new leader.

mod complete_copies;
mod slow_hosts;

pub(crate) use self::slow_hosts::SlowLink;

use self::complete_copies::CompleteCopies;
use self::slow_hosts::{Checkpoint, Direction, SlowMark, Trial};
use lote_core::scheduling::locality::ContentHolders;
use lote_core::scheduling::locality_rank::HOLDERS_MAX;
use lote_shared::chunks::ChunkId;
use lote_shared::network::PeerId;
use lote_types::protocol::swarm::SourceFault;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of files (distinct contents) whose holders the plan remembers, and of files that
/// are being downloaded.
pub(crate) const CONTENTS_MAX: usize = 100_000;
/// Maximum number of hosts tracked per file. Further hosts pull from the coordinator.
pub const HOSTS_MAX: usize = 4_096;
/// The number of fallback sources that a host gets besides its first source.
const FALLBACK_SOURCES: usize = 2;
/// How long the plan remembers that a host sent wrong bytes, is slow, or gained nothing by a trial.
const MARK_DURATION_MS: u64 = 10 * 60 * 1_000;

/// The peer from which a host pulls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PullSource {
    Host(PeerId),
    Coordinator,
}

/// One host's download of a content.
#[derive(Debug)]
struct Download {
    /// Order of arrival.
    number: u64,
    bytes_held: u64,
    parent: PullSource,
    /// Sources from which this host failed to pull.
    failed: BTreeSet<PullSource>,
    /// Whether the host may serve as a source. False once it was reported to lack the content.
    is_usable: bool,
    /// Whether the host has asked if it should change its source, which older workers never do.
    can_move: bool,
    /// The start of the running measurement of its speed.
    measurement: Option<Checkpoint>,
}

/// The running downloads of one content.
#[derive(Debug, Default)]
struct Chain {
    length: u64,
    downloads: BTreeMap<PeerId, Download>,
    trial: Option<Trial>,
    failed_trials: Vec<Direction>,
}

/// A possible source. The order of the fields is that of the rules, and the least is the best.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RankedSource {
    is_too_slow: bool,
    children: u32,
    bytes_held: Reverse<u64>,
    number: u64,
    source: PullSource,
}

/// Tracks which hosts have which files, and which host pulls from which source.
#[derive(Debug, Default)]
pub struct DistributionPlan {
    chains: BTreeMap<ChunkId, Chain>,
    copies: CompleteCopies,
    /// When the ban ends, for each host that sent wrong bytes.
    banned: BTreeMap<PeerId, u64>,
    slow: BTreeMap<PeerId, SlowMark>,
    /// When each host that gained nothing by a trial may make the next one.
    failed_probers: BTreeMap<PeerId, u64>,
    next_number: u64,
}

impl ContentHolders for DistributionPlan {
    fn is_empty(&self) -> bool {
        self.chains.is_empty() && self.copies.is_empty()
    }

    fn of(&self, content: ChunkId) -> Vec<(String, u64)> {
        let downloads = self.chains.get(&content).into_iter().flat_map(|chain| &chain.downloads);
        let partial = downloads
            .filter(|(_, download)| download.is_usable && download.bytes_held > 0)
            .map(|(peer, download)| (*peer, download.bytes_held));

        let holders = self.copies.holders(content).chain(partial).take(HOLDERS_MAX);
        holders.map(|(peer, bytes)| (peer.to_string(), bytes)).collect()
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
        // The new report replaces the old one, because the host may have lost its cache.
        self.copies.remove(content, host);
        if !self.chains.contains_key(&content) && self.chains.len() >= CONTENTS_MAX {
            return vec![PullSource::Coordinator];
        }

        let chain =
            self.chains.entry(content).or_insert_with(|| Chain { length, ..Chain::default() });
        if chain.downloads.len() >= HOSTS_MAX && !chain.downloads.contains_key(&host) {
            return vec![PullSource::Coordinator];
        }
        chain.cancel_trial(host);

        let number = self.next_number;
        self.next_number += 1;
        let download = chain.downloads.entry(host).or_insert_with(|| Download::new(number));
        download.bytes_held = have.min(chain.length);
        download.is_usable = true;

        self.assign(now_ms, content, host)
    }

    /// Records how much of a content a host has received.
    pub fn progress(&mut self, content: ChunkId, host: PeerId, have: u64) {
        if let Some(chain) = self.chains.get_mut(&content)
            && let Some(download) = chain.downloads.get_mut(&host)
        {
            download.bytes_held = have.min(chain.length);
        }
    }

    /// As [`DistributionPlan::progress`], for a host that can change its source. Returns the
    /// sources that are offered to it, if any.
    pub(crate) fn report(
        &mut self,
        now_ms: u64,
        content: ChunkId,
        host: PeerId,
        have: u64,
    ) -> Vec<PullSource> {
        self.progress(content, host, have);
        if let Some(download) = self.download_mut(content, host) {
            download.can_move = true;
        }
        self.review(now_ms, content, host)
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
        if fault == SourceFault::Slow
            && let Some(parent) = self.decline_offer(now_ms, content, host)
        {
            return vec![parent, PullSource::Coordinator];
        }

        let Some(chain) = self.chains.get_mut(&content) else {
            return vec![PullSource::Coordinator];
        };
        chain.cancel_trial(host);
        if let Some(download) = chain.downloads.get_mut(&host) {
            if download.failed.len() >= HOSTS_MAX {
                download.failed.clear();
            }
            download.failed.insert(source);
        }

        match (source, fault) {
            (PullSource::Host(source), SourceFault::Missing) => {
                self.copies.remove(content, source);
                if let Some(accused) = chain.downloads.get_mut(&source) {
                    accused.is_usable = false;
                }
            }
            (PullSource::Host(source), SourceFault::Lying) => {
                self.banned.retain(|_, until_ms| *until_ms > now_ms);
                if self.banned.len() < HOSTS_MAX {
                    self.banned.insert(source, now_ms + MARK_DURATION_MS);
                }
            }
            _ => {}
        }

        self.assign(now_ms, content, host)
    }

    /// Records that a host has the whole content.
    pub fn done(&mut self, content: ChunkId, host: PeerId) {
        if let Some(length) = self.end_download(content, host) {
            self.copies.add(content, length, host);
        }
    }

    /// As [`DistributionPlan::done`]. The time tells the speed of a host that was making a trial.
    pub(crate) fn done_at(&mut self, now_ms: u64, content: ChunkId, host: PeerId) {
        self.finish_probe(now_ms, content, host);
        self.done(content, host);
    }

    /// Records that a host gave up pulling this content.
    pub(crate) fn gave_up(&mut self, content: ChunkId, host: PeerId) {
        if let Some(chain) = self.chains.get_mut(&content) {
            chain.cancel_trial(host);
        }
        self.end_download(content, host);
        self.copies.remove(content, host);
    }

    /// Records that a host cannot be reached any more.
    pub fn gone(&mut self, host: PeerId) {
        self.copies.remove_host(host);
        self.chains.retain(|_, chain| {
            chain.cancel_trial(host);
            chain.downloads.remove(&host);
            !chain.downloads.is_empty()
        });
    }

    /// Bytes of a content that a host holds.
    pub fn held(&self, content: ChunkId, host: PeerId) -> u64 {
        match self.chains.get(&content).and_then(|chain| chain.downloads.get(&host)) {
            Some(download) if download.is_usable => download.bytes_held,
            _ => self.copies.held(content, host).unwrap_or(0),
        }
    }

    /// Whether the host recently sent wrong bytes. A banned host is no source, and pulls from the
    /// coordinator only if no host can serve it.
    pub(crate) fn is_banned(&self, now_ms: u64, host: PeerId) -> bool {
        self.banned.get(&host).is_some_and(|until_ms| *until_ms > now_ms)
    }

    /// The hosts whose links recently held up others.
    pub(crate) fn slow_links(&self, now_ms: u64) -> impl Iterator<Item = (PeerId, SlowLink)> {
        let current = self.slow.iter().filter(move |(_, mark)| mark.until_ms > now_ms);
        current.map(|(host, mark)| (*host, mark.link))
    }

    pub(crate) fn is_host_slow(&self, now_ms: u64, host: PeerId) -> bool {
        self.slow.get(&host).is_some_and(|mark| mark.until_ms > now_ms)
    }

    fn download_mut(&mut self, content: ChunkId, host: PeerId) -> Option<&mut Download> {
        self.chains.get_mut(&content)?.downloads.get_mut(&host)
    }

    /// Returns the content's length if the host was downloading it.
    fn end_download(&mut self, content: ChunkId, host: PeerId) -> Option<u64> {
        let chain = self.chains.get_mut(&content)?;
        chain.downloads.remove(&host)?;

        let length = chain.length;
        if chain.downloads.is_empty() {
            self.chains.remove(&content);
        }
        Some(length)
    }

    fn may_serve(&self, now_ms: u64, source: PeerId, download: &Download) -> bool {
        !download.failed.contains(&PullSource::Host(source)) && !self.is_banned(now_ms, source)
    }

    /// Chooses a host's sources, and records the first as its parent.
    fn assign(&mut self, now_ms: u64, content: ChunkId, host: PeerId) -> Vec<PullSource> {
        let mut sources = self.choose_sources(now_ms, content, host).unwrap_or_default();
        if sources.last() != Some(&PullSource::Coordinator) {
            sources.push(PullSource::Coordinator);
        }

        if let Some(download) = self.download_mut(content, host) {
            download.change_parent(sources[0]);
        }
        sources
    }

    fn choose_sources(
        &self,
        now_ms: u64,
        content: ChunkId,
        host: PeerId,
    ) -> Option<Vec<PullSource>> {
        let chain = self.chains.get(&content)?;
        let download = chain.downloads.get(&host)?;
        let is_slow = self.is_host_slow(now_ms, host);
        let avoids_slow_hosts = !is_slow && !download.failed.contains(&PullSource::Coordinator);

        // A slow child takes little from its source, so only other slow hosts make way for it.
        let children = chain.count_children(|child| {
            child != host && (is_slow || !self.is_host_slow(now_ms, child))
        });
        let children_of = |source: PullSource| children.get(&source).copied().unwrap_or(0);
        let rank = |peer: PeerId, bytes_held: u64, number: u64| RankedSource {
            is_too_slow: avoids_slow_hosts && self.is_host_slow(now_ms, peer),
            children: children_of(PullSource::Host(peer)),
            bytes_held: Reverse(bytes_held),
            number,
            source: PullSource::Host(peer),
        };

        let mut ranked = Vec::new();
        for (number, (peer, length)) in (0..).zip(self.copies.holders(content)) {
            if self.may_serve(now_ms, peer, download) {
                ranked.push(rank(peer, length, number));
            }
        }
        let dependents = chain.dependents(host);
        for (peer, other) in &chain.downloads {
            let is_candidate = other.is_usable && !dependents.contains(peer);
            if is_candidate && self.may_serve(now_ms, *peer, download) {
                ranked.push(rank(*peer, other.bytes_held, other.number));
            }
        }
        ranked.sort_unstable();

        // Prefer a host as the source, unless that host is busier than the coordinator. A banned or
        // slow host pulls from another host whenever possible, so that it ends up at the end of the
        // chain and delays no other host.
        let is_served_last = is_slow || self.is_banned(now_ms, host);
        let is_host_first = ranked.first().is_some_and(|best| {
            let is_less_busy = best.children <= children_of(PullSource::Coordinator);
            !best.is_too_slow && (is_served_last || is_less_busy)
        });

        let hosts = ranked.iter().map(|ranked| ranked.source).take(1 + FALLBACK_SOURCES);
        let coordinator = (!is_host_first).then_some(PullSource::Coordinator);
        Some(coordinator.into_iter().chain(hosts).collect())
    }
}

impl Download {
    fn new(number: u64) -> Download {
        Download {
            number,
            bytes_held: 0,
            parent: PullSource::Coordinator,
            failed: BTreeSet::new(),
            is_usable: true,
            can_move: false,
            measurement: None,
        }
    }

    fn change_parent(&mut self, parent: PullSource) {
        self.parent = parent;
        self.measurement = None;
    }
}

impl Chain {
    /// Counts, for each source, the hosts that pull from it and that `is_counted` accepts.
    fn count_children(&self, is_counted: impl Fn(PeerId) -> bool) -> BTreeMap<PullSource, u32> {
        let pulls = self.downloads.iter().map(|(host, download)| (*host, download.parent));
        let reserved = self.trial.map(|trial| (trial.prober, trial.former_parent));

        let mut children = BTreeMap::new();
        for (_, parent) in pulls.chain(reserved).filter(|(child, _)| is_counted(*child)) {
            *children.entry(parent).or_default() += 1;
        }
        children
    }

    /// Finds `ancestor` and the hosts whose chain of sources leads to it, or runs in a circle. Each
    /// host is visited once, because chains of a thousand hosts are common.
    fn dependents(&self, ancestor: PeerId) -> BTreeSet<PeerId> {
        let mut depends = BTreeMap::from([(ancestor, true)]);
        for host in self.downloads.keys() {
            let mut path = Vec::new();
            let mut current = *host;
            let depends_on_ancestor = loop {
                if let Some(is_dependent) = depends.get(&current) {
                    break *is_dependent;
                }

                // Mark the host in advance, so that the walk ends if it runs into a cycle.
                depends.insert(current, true);
                path.push(current);
                match self.downloads.get(&current).map(|download| download.parent) {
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
mod slow_host_tests;
#[cfg(test)]
mod tests;
