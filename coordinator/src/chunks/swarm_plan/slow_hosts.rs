//! Finds the host whose link holds up a chain.
//!
//! Progress alone cannot tell: the head of every chain is behind its source, whether its own link
//! is slow, the source's link, or all of them. So the plan makes a *trial*: it offers the suspect's
//! source to a host that waits for the suspect. That host probes the source for up to a second, and
//! changes to it if it is several times faster.
//!
//! ```text
//!   coordinator ─► suspect ─► prober ─► …        coordinator ─► suspect
//!                                                           └─► prober ─► …
//! ```
//!
//! The suspect is slow if the prober then receives several times what the suspect's link carries.
//! A declined offer costs the chain about a second, so only long downloads get one, and a host that
//! has gained nothing gets no other for ten minutes.

use super::{Chain, DistributionPlan, Download, HOSTS_MAX, MARK_DURATION_MS, PullSource};
use lote_shared::chunks::{ChunkId, UNIT};
use lote_shared::network::PeerId;
use serde::{Deserialize, Serialize};

/// The time over which a download's speed is measured.
const MEASUREMENT_MS: u64 = 2_000;
/// The time from an offer to the verdict. It includes the probe.
const TRIAL_MS: u64 = 2_000;
/// A chain may lose one trial of each [`Direction`] for each such time that its file takes.
const DOWNLOAD_MS_PER_FAILED_TRIAL: u64 = 16_000;
/// It may lose a further one only for each such part of its file, because a probe also costs the
/// bytes that are under way when it ends.
const BYTES_PER_FURTHER_TRIAL: u64 = 32 << 20;
const FAILED_TRIALS_MAX: u64 = 3;
/// A download that ends sooner than this makes no trial.
const REMAINING_MS_MIN: u64 = 4_000;
/// How many times faster the prober must be.
const SLOW_FACTOR: u64 = 3;

/// The evidence against a slow host, in bytes per second. Coordinators send it to each other, so
/// its format must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlowLink {
    pub rate: u64,
    /// What the prober received without the slow host.
    pub rate_without: u64,
}

#[derive(Debug)]
pub(super) struct SlowMark {
    pub until_ms: u64,
    pub link: SlowLink,
}

/// The direction in which a suspect's link may be slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    /// The suspect passes on all that it gets, and is behind its own source.
    Receiving,
    /// The suspect has the data, and the prober is behind it.
    Sending,
}

#[derive(Debug, Clone, Copy)]
struct Suspect {
    host: PeerId,
    direction: Direction,
}

/// A download's progress at some time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checkpoint {
    at_ms: u64,
    bytes: u64,
}

impl Checkpoint {
    /// The bytes per second since this checkpoint.
    fn rate(self, now_ms: u64, bytes: u64) -> u64 {
        let elapsed_ms = now_ms.saturating_sub(self.at_ms).max(1);
        bytes.saturating_sub(self.bytes).saturating_mul(1_000) / elapsed_ms
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Trial {
    pub prober: PeerId,
    /// The prober's source before the trial. Its place there is not given to another host.
    pub former_parent: PullSource,
    suspect: Suspect,
    /// The bytes per second that the suspect's link carried before the trial.
    suspect_rate: u64,
    prober_start: Checkpoint,
    suspect_start: Checkpoint,
    /// The prober's bytes per second, if it has finished during the trial.
    final_rate: Option<u64>,
}

impl DistributionPlan {
    /// Makes, ends or skips a trial when a host has reported its progress. Returns the sources that
    /// are offered to it, if any.
    pub(super) fn review(
        &mut self,
        now_ms: u64,
        content: ChunkId,
        host: PeerId,
    ) -> Vec<PullSource> {
        let Some(chain) = self.chains.get_mut(&content) else { return Vec::new() };
        let Some(download) = chain.downloads.get_mut(&host) else { return Vec::new() };
        let rate = download.measure(now_ms);
        let bytes_held = download.bytes_held;
        let has_coordinator_failed = download.failed.contains(&PullSource::Coordinator);

        if let Some(trial) = chain.trial {
            let own_rate = || trial.prober_start.rate(now_ms, bytes_held);
            let prober_rate =
                if trial.prober == host { Some(own_rate()) } else { trial.final_rate };
            if now_ms >= trial.prober_start.at_ms + TRIAL_MS
                && let Some(rate) = prober_rate
            {
                self.judge_trial(now_ms, content, rate);
            }
            return Vec::new();
        }

        let Some(rate) = rate else { return Vec::new() };
        if has_coordinator_failed {
            return Vec::new();
        }
        self.start_trial(now_ms, content, host, rate).unwrap_or_default()
    }

    /// Ends the trial of a host that keeps its source, and returns that source. `None` if the host
    /// has no trial.
    pub(super) fn decline_offer(
        &mut self,
        now_ms: u64,
        content: ChunkId,
        host: PeerId,
    ) -> Option<PullSource> {
        let chain = self.chains.get_mut(&content)?;
        let trial = chain.trial.filter(|trial| trial.prober == host)?;
        chain.downloads.get_mut(&host)?.change_parent(trial.former_parent);
        self.judge_trial(now_ms, content, 0);
        Some(trial.former_parent)
    }

    /// Notes the speed of a prober that has finished its download. The verdict on a receiving
    /// suspect waits for its next reports.
    pub(super) fn finish_probe(&mut self, now_ms: u64, content: ChunkId, host: PeerId) {
        let Some(chain) = self.chains.get_mut(&content) else { return };
        let Some(trial) = chain.trial.as_mut().filter(|trial| trial.prober == host) else { return };

        let rate = trial.prober_start.rate(now_ms, chain.length);
        trial.final_rate = Some(rate);
        if trial.suspect.direction == Direction::Sending {
            self.judge_trial(now_ms, content, rate);
        }
    }

    /// `rate` is the prober's present speed.
    fn start_trial(
        &mut self,
        now_ms: u64,
        content: ChunkId,
        prober: PeerId,
        rate: u64,
    ) -> Option<Vec<PullSource>> {
        let chain = self.chains.get(&content)?;
        let download = chain.downloads.get(&prober)?;
        let time_ms = |bytes: u64| bytes.saturating_mul(1_000).checked_div(rate);
        let is_worthwhile = time_ms(chain.length - download.bytes_held)? >= REMAINING_MS_MIN;
        if !is_worthwhile || !self.may_probe(now_ms, prober, download) {
            return None;
        }

        let suspect = self.find_suspect(now_ms, chain, prober, rate)?;
        let failed = chain.failed_trials.iter().filter(|failed| **failed == suspect.direction);
        let allowed = (time_ms(chain.length)? / DOWNLOAD_MS_PER_FAILED_TRIAL)
            .min(1 + chain.length / BYTES_PER_FURTHER_TRIAL)
            .min(FAILED_TRIALS_MAX);
        if failed.count() as u64 >= allowed {
            return None;
        }

        let suspect_download = chain.downloads.get(&suspect.host);
        let source = match suspect_download.map(|download| download.parent) {
            Some(PullSource::Host(peer)) if self.may_serve(now_ms, peer, download) => {
                PullSource::Host(peer)
            }
            _ => PullSource::Coordinator,
        };
        let suspect_bytes = suspect_download.map_or(0, |download| download.bytes_held);
        let trial = Trial {
            prober,
            former_parent: download.parent,
            suspect,
            suspect_rate: rate.saturating_mul(self.transfers_on_link(suspect)),
            prober_start: Checkpoint { at_ms: now_ms, bytes: download.bytes_held },
            suspect_start: Checkpoint { at_ms: now_ms, bytes: suspect_bytes },
            final_rate: None,
        };

        let chain = self.chains.get_mut(&content)?;
        chain.downloads.get_mut(&prober)?.change_parent(source);
        chain.trial = Some(trial);

        let mut sources = vec![source, PullSource::Coordinator];
        sources.dedup();
        Some(sources)
    }

    fn may_probe(&self, now_ms: u64, host: PeerId, download: &Download) -> bool {
        download.can_move
            && download.parent != PullSource::Coordinator
            && self.failed_probers.get(&host).is_none_or(|until_ms| *until_ms <= now_ms)
            && !self.is_host_slow(now_ms, host)
            && !self.is_banned(now_ms, host)
    }

    /// Follows the prober's sources to the first link at which data piles up. Returns `None` if a
    /// host nearer to that link can make the trial.
    fn find_suspect(
        &self,
        now_ms: u64,
        chain: &Chain,
        prober: PeerId,
        rate: u64,
    ) -> Option<Suspect> {
        // The reports of two hosts are not simultaneous, so a smaller lead means nothing.
        let lead_max = rate.saturating_mul(MEASUREMENT_MS) / 1_000;

        let mut host = prober;
        for _ in 0..chain.downloads.len() {
            let download = chain.downloads.get(&host)?;
            if host != prober && self.may_probe(now_ms, host, download) {
                return None;
            }

            let PullSource::Host(parent) = download.parent else { break };
            let waits_for_parent = chain.downloads.get(&parent).is_some_and(|parent| {
                parent.bytes_held.saturating_sub(download.bytes_held) <= lead_max
            });
            if waits_for_parent {
                host = parent;
            } else if host == prober {
                return Some(Suspect { host: parent, direction: Direction::Sending });
            } else {
                break;
            }
        }

        (host != prober).then_some(Suspect { host, direction: Direction::Receiving })
    }

    /// The number of transfers that share the suspect's link. A busy link is not a slow one.
    fn transfers_on_link(&self, suspect: Suspect) -> u64 {
        let downloads = self.chains.values().flat_map(|chain| &chain.downloads);
        let sharing = downloads.filter(|(host, download)| match suspect.direction {
            Direction::Receiving => **host == suspect.host,
            Direction::Sending => download.parent == PullSource::Host(suspect.host),
        });
        sharing.count() as u64
    }

    /// Ends the trial in which the prober has received `rate` bytes per second.
    fn judge_trial(&mut self, now_ms: u64, content: ChunkId, rate: u64) {
        let Some(chain) = self.chains.get_mut(&content) else { return };
        let Some(trial) = chain.trial.take() else { return };

        // If the suspect got faster too, then its source was the cause.
        let suspect_rate_now = match trial.suspect.direction {
            Direction::Receiving => {
                let download = chain.downloads.get(&trial.suspect.host);
                download.map_or(rate, |held| trial.suspect_start.rate(now_ms, held.bytes_held))
            }
            Direction::Sending => 0,
        };
        // Progress is counted in units, so less than one in a second cannot be measured.
        let suspect_rate = trial.suspect_rate.max(suspect_rate_now).max(UNIT as u64);
        let is_slow = rate >= suspect_rate.saturating_mul(SLOW_FACTOR);

        let until_ms = now_ms + MARK_DURATION_MS;
        if is_slow {
            self.slow.retain(|_, mark| mark.until_ms > now_ms);
            if self.slow.len() < HOSTS_MAX {
                let link = SlowLink { rate: trial.suspect_rate, rate_without: rate };
                self.slow.insert(trial.suspect.host, SlowMark { until_ms, link });
            }
        } else {
            chain.failed_trials.push(trial.suspect.direction);
            self.failed_probers.retain(|_, until_ms| *until_ms > now_ms);
            if self.failed_probers.len() < HOSTS_MAX {
                self.failed_probers.insert(trial.prober, until_ms);
            }
        }
    }
}

impl Chain {
    /// Ends a host's trial without a verdict.
    pub(super) fn cancel_trial(&mut self, host: PeerId) {
        if let Some(trial) = self.trial.take_if(|trial| trial.prober == host) {
            self.failed_trials.push(trial.suspect.direction);
        }
    }
}

impl Download {
    /// Returns the bytes per second whenever a measurement is complete.
    fn measure(&mut self, now_ms: u64) -> Option<u64> {
        let now = Checkpoint { at_ms: now_ms, bytes: self.bytes_held };
        let start = *self.measurement.get_or_insert(now);
        if now_ms < start.at_ms + MEASUREMENT_MS {
            return None;
        }

        self.measurement = Some(now);
        Some(start.rate(now_ms, self.bytes_held))
    }
}
