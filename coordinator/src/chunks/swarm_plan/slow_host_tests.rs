//! Tests the search for slow hosts on simulated links, each of which its transfers share equally.

use super::*;

const MIB: u64 = 1 << 20;
const CONTENT: ChunkId = ChunkId([7; 32]);
const STEP_MS: u64 = 10;
const REPORT_MS: u64 = 500;
/// Bytes per second: 2 Mbit/s and 100 Mbit/s.
const SLOW: u64 = 250_000;
const FAST: u64 = 12_500_000;

struct Host {
    peer: PeerId,
    download_rate: u64,
    upload_rate: u64,
    starts_ms: u64,
    source: Option<PullSource>,
    bytes: u64,
    /// The bytes at the last report.
    reported_bytes: u64,
    finished_ms: Option<u64>,
}

fn host(rate: u64, starts_ms: u64) -> Host {
    Host {
        peer: PeerId::random(),
        download_rate: rate,
        upload_rate: rate,
        starts_ms,
        source: None,
        bytes: 0,
        reported_bytes: 0,
        finished_ms: None,
    }
}

/// Hosts with these rates, which start almost together in this order.
fn chain(rates: &[u64]) -> Vec<Host> {
    (0..).zip(rates).map(|(number, rate)| host(*rate, number * STEP_MS)).collect()
}

struct Distribution {
    plan: DistributionPlan,
    hosts: Vec<Host>,
    length: u64,
    now_ms: u64,
    coordinator_bytes: u64,
    declined_offers: usize,
}

impl Distribution {
    fn new(length: u64, hosts: Vec<Host>) -> Distribution {
        let plan = DistributionPlan::default();
        Distribution { plan, hosts, length, now_ms: 0, coordinator_bytes: 0, declined_offers: 0 }
    }

    /// Runs until all hosts have the file. `coordinator_rate` gives its upload rate at a time.
    fn run(mut self, coordinator_rate: impl Fn(u64) -> u64) -> Distribution {
        while self.hosts.iter().any(|host| host.finished_ms.is_none()) {
            for number in 0..self.hosts.len() {
                self.transfer(number, coordinator_rate(self.now_ms));
                self.talk_to_plan(number, coordinator_rate(self.now_ms));
            }
            self.now_ms += STEP_MS;
            assert!(self.now_ms < MARK_DURATION_MS, "a host never gets the file");
        }
        self
    }

    fn transfer(&mut self, number: usize, coordinator_rate: u64) {
        let Some(source) = self.hosts[number].source else { return };
        let parent = self.hosts.iter().find(|host| source == PullSource::Host(host.peer));
        let upload_rate = parent.map_or(coordinator_rate, |parent| parent.upload_rate);
        let available = parent.map_or(self.length, |parent| parent.bytes);
        let sharing = self.hosts.iter().filter(|host| host.source == Some(source)).count() as u64;

        let host = &mut self.hosts[number];
        let rate = host.download_rate.min(upload_rate / sharing);
        let bytes = (rate * STEP_MS / 1_000).min(available.saturating_sub(host.bytes));
        host.bytes += bytes;
        if source == PullSource::Coordinator {
            self.coordinator_bytes += bytes;
        }
    }

    fn talk_to_plan(&mut self, number: usize, coordinator_rate: u64) {
        let now_ms = self.now_ms;
        let host = &mut self.hosts[number];
        if now_ms == host.starts_ms {
            host.source = Some(self.plan.want(now_ms, CONTENT, self.length, host.peer, 0)[0]);
        } else if host.source.is_some() && host.bytes == self.length {
            self.plan.done_at(now_ms, CONTENT, host.peer);
            host.source = None;
            host.finished_ms = Some(now_ms);
        } else if host.source.is_some() && (now_ms - host.starts_ms).is_multiple_of(REPORT_MS) {
            let sources = self.plan.report(now_ms, CONTENT, host.peer, host.bytes);
            let rate = (host.bytes - host.reported_bytes) * 1_000 / REPORT_MS;
            host.reported_bytes = host.bytes;
            if let Some(offered) = sources.first() {
                self.probe(number, *offered, rate, coordinator_rate);
            }
        }
    }

    /// Accepts or declines an offer to a host that receives `rate` bytes per second.
    fn probe(&mut self, number: usize, offered: PullSource, rate: u64, coordinator_rate: u64) {
        let parent = self.hosts.iter().find(|host| offered == PullSource::Host(host.peer));
        let upload_rate = parent.map_or(coordinator_rate, |parent| parent.upload_rate);
        let sharing = self.hosts.iter().filter(|host| host.source == Some(offered)).count() as u64;

        let host = &mut self.hosts[number];
        if host.download_rate.min(upload_rate / (sharing + 1)) >= 3 * rate {
            host.source = Some(offered);
        } else {
            let kept =
                self.plan.failed(self.now_ms, CONTENT, host.peer, offered, SourceFault::Slow);
            assert_eq!(kept.first().copied(), host.source);
            self.declined_offers += 1;
        }
    }

    fn slow_hosts(&self) -> Vec<usize> {
        let is_slow =
            |number: &usize| self.plan.is_host_slow(self.now_ms, self.hosts[*number].peer);
        (0..self.hosts.len()).filter(is_slow).collect()
    }

    fn seconds_of(&self, number: usize) -> u64 {
        let host = &self.hosts[number];
        (host.finished_ms.unwrap() - host.starts_ms).div_ceil(1_000)
    }

    fn copies_percent(&self) -> u64 {
        self.coordinator_bytes * 100 / self.length
    }
}

#[test]
fn a_slow_host_at_the_head_delays_the_others_by_seconds() {
    for length in [8 * MIB, 32 * MIB] {
        let hosts = chain(&[SLOW, FAST, FAST, FAST, FAST, FAST]);
        let run = Distribution::new(length, hosts).run(|_| FAST);

        assert_eq!(run.slow_hosts(), [0]);
        assert!(run.seconds_of(5) <= 8, "{} s", run.seconds_of(5));
        assert!(run.copies_percent() <= 200);

        let (_, link) = run.plan.slow_links(run.now_ms).next().unwrap();
        assert!(link.rate.abs_diff(SLOW) < SLOW / 10 && link.rate_without > FAST / 3, "{link:?}");
    }
}

#[test]
fn a_slow_host_in_the_middle_is_bypassed_without_the_coordinator() {
    let hosts = chain(&[FAST, FAST, SLOW, FAST, FAST]);
    let run = Distribution::new(8 * MIB, hosts).run(|_| FAST);

    assert_eq!(run.slow_hosts(), [2]);
    assert!(run.seconds_of(4) <= 8, "{} s", run.seconds_of(4));
    assert!(run.copies_percent() <= 110, "{} %", run.copies_percent());
}

#[test]
fn two_slow_hosts_in_a_row_are_bypassed() {
    let run = Distribution::new(32 * MIB, chain(&[SLOW, SLOW, FAST])).run(|_| FAST);
    assert_eq!(run.slow_hosts(), [0]);
    assert!(run.seconds_of(2) <= 12, "{} s", run.seconds_of(2));
}

#[test]
fn a_holder_that_sends_slowly_is_left() {
    let hosts = vec![Host { upload_rate: SLOW, ..host(FAST, 0) }, host(FAST, 5_000)];
    let run = Distribution::new(8 * MIB, hosts).run(|_| FAST);

    assert_eq!(run.slow_hosts(), [0]);
    assert!(run.seconds_of(1) <= 4, "{} s", run.seconds_of(1));
}

#[test]
fn no_host_is_slow_if_all_links_are_or_the_coordinator_is() {
    for (host_rate, coordinator_rate) in [(SLOW, SLOW), (SLOW, FAST), (FAST, SLOW)] {
        let hosts = chain(&[host_rate; 8]);
        let run = Distribution::new(8 * MIB, hosts).run(|_| coordinator_rate);

        assert!(run.slow_hosts().is_empty(), "{host_rate} from {coordinator_rate}");
        assert_eq!(run.coordinator_bytes, run.length);
        assert_eq!(run.declined_offers, 1);
    }
}

#[test]
fn a_short_download_makes_no_trial() {
    let run = Distribution::new(100 * MIB, chain(&[FAST; 8])).run(|_| FAST);
    assert_eq!(run.declined_offers, 0);
}

#[test]
fn a_coordinator_that_recovers_during_a_trial_makes_no_host_slow() {
    for length in [8 * MIB, 64 * MIB] {
        let coordinator_rate = |now_ms| if now_ms < 2_510 { SLOW } else { FAST };
        let run = Distribution::new(length, chain(&[FAST; 3])).run(coordinator_rate);
        assert!(run.slow_hosts().is_empty());
    }
}

#[test]
fn a_host_that_shares_its_link_among_downloads_is_not_slow() {
    let mut distribution = Distribution::new(64 * MIB, chain(&[FAST / 8, FAST]));
    for other in 0..7 {
        distribution.plan.want(0, ChunkId([100 + other; 32]), MIB, distribution.hosts[0].peer, 0);
    }
    assert!(distribution.run(|_| FAST).slow_hosts().is_empty());
}

#[test]
fn a_slow_host_joins_at_the_end_and_serves_last_for_ten_minutes() {
    let Distribution { mut plan, hosts, now_ms, .. } =
        Distribution::new(8 * MIB, chain(&[SLOW, FAST])).run(|_| FAST);
    let [slow, fast, third] = [hosts[0].peer, hosts[1].peer, PeerId::random()];

    let next = ChunkId([8; 32]);
    plan.want(now_ms, next, MIB, fast, 0);
    assert_eq!(plan.want(now_ms, next, MIB, slow, 0)[0], PullSource::Host(fast));
    assert_eq!(plan.want(now_ms, next, MIB, third, 0)[0], PullSource::Host(fast));

    plan.gone(fast);
    assert_eq!(plan.want(now_ms, CONTENT, 8 * MIB, third, 0)[0], PullSource::Coordinator);
    let instead = plan.failed(now_ms, CONTENT, third, PullSource::Coordinator, SourceFault::Dead);
    assert_eq!(instead[0], PullSource::Host(slow));

    plan.gone(third);
    let later_ms = now_ms + MARK_DURATION_MS;
    assert_eq!(plan.want(later_ms, CONTENT, 8 * MIB, third, 0)[0], PullSource::Host(slow));
    assert_eq!(plan.slow_links(later_ms).count(), 0);
}
