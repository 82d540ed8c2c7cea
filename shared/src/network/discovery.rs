//! Finds coordinators that have moved, by multicast DNS and by their names.
//!
//! Coordinators answer all the time, and a member asks only while it has lost a coordinator
//! ([`super::dial_failures`]). So the workers of a healthy cluster send nothing.
//!
//! A search only adds addresses for peer ids that this member already admits as coordinators, and
//! the handshake proves the peer id. So two clusters on one network cannot mix, and a forged answer
//! costs a failed dial.

mod multicast;

use self::multicast::{MulticastRun, start_multicast};
use super::addresses::{host_and_port, is_loopback, multiaddr, resolve};
use super::config::DiscoveryMode;
use super::{NetworkShared, PeerRole};
use libp2p::{Multiaddr, PeerId};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How often the task looks for lost coordinators and for new addresses of this machine.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before the first search. It is random, because all workers lose a coordinator at once.
const FIRST_DELAY_MS: Range<u64> = 0..10_000;
const REPEAT_DELAY_MS: Range<u64> = 10_000..30_000;
/// How long a worker listens in one search. The library answers every query while it runs, so with
/// a longer time all lost workers would answer each other.
const WORKER_LISTEN_TIME: Duration = Duration::from_millis(300);
/// How often a coordinator restarts the library, which then forgets the peers that it has heard.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10 * 60);

pub(super) struct Discovery {
    shared: Arc<NetworkShared>,
    own_peer: PeerId,
    mode: DiscoveryMode,
    schedule: SearchSchedule,
    announcement: Option<Announcement>,
}

/// A run of the library that answers queries with this member's addresses.
struct Announcement {
    addresses: Vec<Multiaddr>,
    renew_at: Instant,
    _run: MulticastRun,
}

impl Discovery {
    pub(super) fn new(shared: Arc<NetworkShared>, own_peer: PeerId, mode: DiscoveryMode) -> Self {
        Self { shared, own_peer, mode, schedule: SearchSchedule::default(), announcement: None }
    }

    /// Runs until the network has stopped.
    pub(super) async fn run(mut self) {
        let stopped = self.shared.stopped.clone();
        let steps = async {
            loop {
                self.step().await;

                let next_poll = Instant::now() + POLL_INTERVAL;
                sleep_until(self.schedule.next.map_or(next_poll, |next| next.min(next_poll))).await;
            }
        };

        tokio::select! {
            () = stopped.cancelled() => {}
            () = steps => {}
        }
    }

    async fn step(&mut self) {
        let now = Instant::now();
        let lost = self.lost_coordinators(now);
        let is_search_due = self.schedule.advance(now, !lost.is_empty(), rand::random_range);

        if is_search_due {
            tracing::info!(
                ?lost,
                "some coordinators are not responding; searching for their new addresses"
            );
            self.search_by_multicast().await;
            futures::future::join_all(lost.iter().map(|peer| self.search_by_name(*peer))).await;
        }
        self.keep_announcing(now);
    }

    /// A coordinator that is known only at loopback has not moved, so it is left out.
    fn lost_coordinators(&self, now: Instant) -> Vec<PeerId> {
        let mut lost = self.shared.dial_failures.lock().lost(now);
        lost.retain(|peer| !self.shared.addresses.get(peer).iter().all(is_loopback));
        lost
    }

    pub(super) async fn search_by_multicast(&mut self) {
        // The library sends a query only at its start, so a running announcement starts again.
        self.announcement = None;
        self.keep_announcing(Instant::now());

        if self.announcement.is_none() {
            let _run = self.start_run(Vec::new());
            sleep(WORKER_LISTEN_TIME).await;
        }
    }

    /// Looks up the coordinator's name, which also works across routers.
    async fn search_by_name(&self, peer: PeerId) {
        let book = &self.shared.addresses;
        let Some(name) = book.host_name(&peer) else { return };
        let Some((_, port)) = book.get(&peer).iter().find_map(host_and_port) else { return };

        // Debian resolves a machine's own name to loopback, which the driver tries anyway.
        let resolved = resolve(vec![multiaddr(&name, port)]).await;
        for address in resolved.into_iter().filter(|address| !is_loopback(address)) {
            book.add_discovered(peer, address);
        }
    }

    /// Announces this member at its start and whenever the machine's addresses change.
    fn keep_announcing(&mut self, now: Instant) {
        if self.mode == DiscoveryMode::Worker {
            return;
        }

        let mut addresses = self.shared.listen_addresses.lock().clone();
        addresses.retain(|address| !is_loopback(address));
        let is_current =
            |running: &Announcement| running.addresses == addresses && now < running.renew_at;
        if self.announcement.as_ref().is_some_and(is_current) {
            return;
        }

        self.announcement = None;
        if !addresses.is_empty() {
            let run = self.start_run(addresses.clone());
            let renew_at = now + RENEWAL_INTERVAL;
            self.announcement = Some(Announcement { addresses, renew_at, _run: run });
        }
    }

    fn start_run(&self, announced: Vec<Multiaddr>) -> MulticastRun {
        let shared = Arc::clone(&self.shared);
        let keeps_strangers = self.mode == DiscoveryMode::Newcomer;

        start_multicast(self.own_peer, announced, move |peer, address| {
            if keeps_strangers || shared.members.has_role(&peer, PeerRole::Coordinator) {
                tracing::debug!(%peer, %address, "discovered a peer on the local network");
                shared.addresses.add_discovered(peer, address);
            }
        })
    }
}

/// When a member searches next. Pure.
#[derive(Default)]
struct SearchSchedule {
    /// `None` while no coordinator is lost.
    next: Option<Instant>,
}

impl SearchSchedule {
    /// Returns whether to search now. `draw` picks a random number from a range.
    fn advance(&mut self, now: Instant, is_lost: bool, draw: impl Fn(Range<u64>) -> u64) -> bool {
        if !is_lost {
            self.next = None;
            return false;
        }

        let after = |delay_ms| now + Duration::from_millis(draw(delay_ms));
        let is_due = *self.next.get_or_insert_with(|| after(FIRST_DELAY_MS)) <= now;
        if is_due {
            self.next = Some(after(REPEAT_DELAY_MS));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_searches_only_while_it_has_lost_a_coordinator() {
        let start = Instant::now();
        let mut schedule = SearchSchedule::default();

        let searches = (0..200).filter(|second| {
            let is_lost = (20..100).contains(second) || *second >= 150;
            schedule.advance(start + Duration::from_secs(*second), is_lost, |range| range.end)
        });
        assert_eq!(searches.collect::<Vec<u64>>(), [30, 60, 90, 160, 190]);
    }

    #[test]
    fn a_coordinator_that_is_known_only_at_loopback_is_not_searched_for() {
        let [near, far] = [(); 2].map(|()| PeerId::random());
        let start = Instant::now();
        let now = start + Duration::from_secs(20);

        let shared = Arc::new(NetworkShared::default());
        for (peer, host) in [(near, "localhost"), (far, "10.0.0.1")] {
            shared.addresses.add(peer, multiaddr("127.0.0.1", 7));
            shared.addresses.add(peer, multiaddr(host, 7));
            shared.dial_failures.lock().record(peer, start, now);
        }

        let discovery = Discovery::new(shared, PeerId::random(), DiscoveryMode::Worker);
        assert_eq!(discovery.lost_coordinators(now), [far]);
    }
}
