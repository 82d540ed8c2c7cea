//! The arithmetic of leases (architecture, hosts and leases; spec `pools-and-nodes.md` §7.2, §9.5).
//!
//! The invariant: **when a leader counts a host as lost, the host's own deadline has passed**, so
//! that its tasks are dead before they are placed elsewhere. For one renewal, in real time:
//!
//! ```text
//!   quorum confirmed ≤ leader answers        host sent the ping ≤ leader answers
//!        q                   r                      s                  r
//!
//!   granted  = lease − (r − q)
//!   deadline = s + granted ≤ q + lease            (the host's clock)
//!   lost     = q + lease × 1.1 + 1 s              (the leader's clock)
//! ```
//!
//! The extra tenth allows for clock drift. The invariant also holds across an election: another
//! leader is elected after `q`, and waits a lease and a tenth from there; the old one can grant
//! nothing beyond `q + lease`.
//!
//! All times are readings of the machine's own monotonic clock in milliseconds, passed in by the
//! caller. They are never compared between machines. The host's clock must keep running during
//! suspend (boottime), or the host would wake up trusting an expired lease. The leader's clock need
//! not: a suspended leader only counts its hosts as lost later. Its grants still end one lease
//! after the ping was sent, which was before the quorum was asked.

use crate::model::HostKey;
use crate::protocol::host::LeaseRenewal;
use std::collections::BTreeMap;

/// The safety margin that is added to 1.1 lease periods before a host counts as lost.
const GRACE_MS: u64 = 1_000;
/// The minimum time that a host waits for a renewal before it abandons a session.
const RENEWAL_TIMEOUT_MIN_MS: u64 = 3_000;

/// The time from a host's last confirmed lease renewal until the leader may count the host as lost.
pub fn lost_after_ms(lease_ms: u64) -> u64 {
    lease_ms.saturating_add(lease_ms.div_ceil(10)).saturating_add(GRACE_MS)
}

/// The host's side of a lease: tracks until when the host may run tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseClock {
    /// The latest clock reading that was sent in a ping.
    last_ping_ms: Option<u64>,
    deadline_ms: Option<u64>,
}

impl LeaseClock {
    /// Creates a clock without a lease.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that a ping was sent at `sent_ms`.
    pub fn asked(&mut self, sent_ms: u64) {
        self.last_ping_ms = self.last_ping_ms.max(Some(sent_ms));
    }

    /// Handles the answer to a ping, and returns whether the deadline moved. Late or outdated
    /// answers do not move it, and an answer to a ping that was never sent is ignored.
    pub fn renewed(&mut self, lease: &LeaseRenewal) -> bool {
        if Some(lease.sent_ms) > self.last_ping_ms {
            return false;
        }

        let deadline_ms = Some(lease.sent_ms.saturating_add(lease.lease_ms));
        let moved = deadline_ms > self.deadline_ms;
        self.deadline_ms = self.deadline_ms.max(deadline_ms);
        moved
    }

    /// End of the lease; `None` before the first renewal.
    pub fn deadline_ms(&self) -> Option<u64> {
        self.deadline_ms
    }

    /// The remaining milliseconds of the lease; 0 if it has expired or was never granted.
    pub fn remaining(&self, now_ms: u64) -> u64 {
        self.deadline_ms.map_or(0, |deadline_ms| deadline_ms.saturating_sub(now_ms))
    }

    /// How much longer the host keeps a session without a renewal. After half a lease without
    /// renewal, the coordinator no longer leads or has lost its quorum, and the host needs the
    /// other half to find a new leader before its tasks must end. Short leases leave no time for
    /// that; there a minimum wait allows for a busy machine.
    pub fn renewal_timeout_ms(&self, now_ms: u64, lease_ms: u64) -> u64 {
        let timeout_ms = (lease_ms / 2).max(RENEWAL_TIMEOUT_MIN_MS);
        let renewed_ms =
            self.deadline_ms.map_or(now_ms, |deadline_ms| deadline_ms.saturating_sub(lease_ms));
        renewed_ms.saturating_add(timeout_ms).saturating_sub(now_ms)
    }

    /// Returns the interval between pings: a third of the lease.
    pub fn ping_interval_ms(lease_ms: u64) -> u64 {
        (lease_ms / 3).max(1)
    }
}

/// The leader's side: which hosts are silent or lost. Rebuilt for each term.
#[derive(Debug)]
pub struct LeaseTable {
    lease_ms: u64,
    elected_ms: u64,
    hosts: BTreeMap<HostKey, HostLeaseEntry>,
}

#[derive(Debug)]
struct HostLeaseEntry {
    /// When the host was last heard from.
    heard_ms: u64,
    /// The time from which the host counts as lost; never decreases.
    lost_ms: u64,
}

impl LeaseTable {
    /// Creates the lease records of a newly elected leader. `lease_ms` is the longest lease that
    /// may be in force.
    pub fn new(elected_ms: u64, lease_ms: u64) -> Self {
        Self { lease_ms, elected_ms, hosts: BTreeMap::new() }
    }

    /// Sets the length of future leases. Leases that are already granted keep their length.
    pub fn set_lease_ms(&mut self, lease_ms: u64) {
        self.lease_ms = lease_ms;
    }

    /// Postpones the time at which each host counts as lost, in case the host has just been granted
    /// a lease of `lease_ms`.
    pub fn allow_for(&mut self, now_ms: u64, lease_ms: u64) {
        let lost_ms = now_ms.saturating_add(lost_after_ms(lease_ms));
        self.hosts.values_mut().for_each(|entry| entry.lost_ms = entry.lost_ms.max(lost_ms));
    }

    pub fn lease_ms(&self) -> u64 {
        self.lease_ms
    }

    /// Starts tracking a host, for example after an election. The previous leader may have renewed
    /// its lease until the election, so the host gets a full lease from then, or from now if it
    /// joined later.
    pub fn watch(&mut self, host: HostKey, now_ms: u64) {
        let from_ms = now_ms.max(self.elected_ms);
        let lost_ms = from_ms.saturating_add(lost_after_ms(self.lease_ms));
        self.hosts.entry(host).or_insert(HostLeaseEntry { heard_ms: from_ms, lost_ms });
    }

    /// Handles a host's ping at `now_ms`. `quorum_ms` is the *send* time of the last heartbeat that
    /// a quorum answered, or now for a single coordinator. Returns the `lease_ms` to answer with;
    /// `None` if nothing can be granted, and then the ping is not to be answered.
    pub fn renew(&mut self, host: HostKey, now_ms: u64, quorum_ms: u64) -> Option<u64> {
        self.watch(host, now_ms);

        let quorum_ms = quorum_ms.min(now_ms);
        let granted_ms = self.lease_ms.saturating_sub(now_ms - quorum_ms);
        let lost_ms = quorum_ms.saturating_add(lost_after_ms(self.lease_ms));

        let entry = self.hosts.get_mut(&host)?;
        entry.heard_ms = entry.heard_ms.max(now_ms);
        if granted_ms == 0 {
            return None;
        }

        entry.lost_ms = entry.lost_ms.max(lost_ms);
        Some(granted_ms)
    }

    /// Returns the hosts without a renewal for 1.1 lease periods plus 1 s. They stay listed until
    /// they are removed or renewed.
    pub fn lost(&self, now_ms: u64) -> Vec<HostKey> {
        self.hosts_where(|entry| now_ms >= entry.lost_ms)
    }

    /// Hosts that have been silent for half a lease: shown as `unknown`.
    pub fn silent(&self, now_ms: u64) -> Vec<HostKey> {
        self.hosts_where(|entry| now_ms.saturating_sub(entry.heard_ms) >= self.lease_ms / 2)
    }

    /// The next time at which [`LeaseTable::lost`] may name a further host.
    pub fn next_loss_ms(&self, now_ms: u64) -> Option<u64> {
        self.hosts.values().map(|entry| entry.lost_ms).filter(|lost_ms| *lost_ms > now_ms).min()
    }

    /// For display: each host, how long it has been silent, and the time until it counts as lost.
    pub fn host_statuses(&self, now_ms: u64) -> impl Iterator<Item = (HostKey, u64, u64)> {
        self.hosts.iter().map(move |(host, entry)| {
            (*host, now_ms.saturating_sub(entry.heard_ms), entry.lost_ms.saturating_sub(now_ms))
        })
    }

    /// Stops tracking a host that has left, or whose loss has been handled.
    pub fn remove(&mut self, host: HostKey) {
        self.hosts.remove(&host);
    }

    fn hosts_where(&self, matches: impl Fn(&HostLeaseEntry) -> bool) -> Vec<HostKey> {
        self.hosts.iter().filter(|(_, entry)| matches(entry)).map(|(host, _)| *host).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Timestamp;
    use proptest::prelude::*;

    const LEASE_MS: u64 = 60_000;

    fn lease(sent_ms: u64, lease_ms: u64) -> LeaseRenewal {
        LeaseRenewal { sent_ms, lease_ms, now: Timestamp::default() }
    }

    #[test]
    fn a_hosts_deadline_follows_the_newest_answered_ping() {
        let mut clock = LeaseClock::new();
        assert_eq!(clock.remaining(0), 0);
        clock.asked(1_000);
        clock.asked(21_000);
        assert!(clock.renewed(&lease(21_000, LEASE_MS)));
        assert_eq!(clock.deadline_ms(), Some(81_000));
        // Neither a late answer to an earlier ping nor a shorter grant moves the deadline.
        assert!(!clock.renewed(&lease(1_000, LEASE_MS)));
        clock.asked(41_000);
        assert!(!clock.renewed(&lease(41_000, 10_000)));
        assert_eq!(clock.deadline_ms(), Some(81_000));
        // An answer to a ping that was never sent is ignored.
        assert!(!clock.renewed(&lease(41_001, LEASE_MS)));
        assert_eq!([80_999, 81_000, 90_000].map(|now_ms| clock.remaining(now_ms)), [1, 0, 0]);
    }

    #[test]
    fn a_session_without_renewals_is_given_up_while_there_is_time() {
        let mut clock = LeaseClock::new();
        assert_eq!(clock.renewal_timeout_ms(5, LEASE_MS), 30_000, "there was none yet");
        clock.asked(1_000);
        clock.renewed(&lease(1_000, LEASE_MS));
        assert_eq!(
            [1_000, 30_999, 31_000, 99_000].map(|now| clock.renewal_timeout_ms(now, LEASE_MS)),
            [30_000, 1, 0, 0]
        );
        // A leader that has lost its quorum grants only the rest of the lease, which does not count
        // as a renewal.
        clock.asked(25_000);
        clock.renewed(&lease(25_000, 37_000));
        assert_eq!(clock.renewal_timeout_ms(25_000, LEASE_MS), 7_000);
        // With a short lease, the minimum wait applies.
        let mut clock = LeaseClock::new();
        clock.asked(1_000);
        clock.renewed(&lease(1_000, 2_000));
        assert_eq!(
            [1_000, 3_999, 4_000].map(|now| clock.renewal_timeout_ms(now, 2_000)),
            [3_000, 1, 0]
        );
    }

    #[test]
    fn a_host_is_lost_a_lease_and_a_tenth_and_a_second_after_its_renewal() {
        let host = HostKey(1);
        let mut book = LeaseTable::new(0, LEASE_MS);
        assert_eq!(book.renew(host, 100_000, 100_000), Some(LEASE_MS));
        assert_eq!(book.lost(166_999), []);
        assert_eq!(book.next_loss_ms(100_000), Some(167_000));
        assert_eq!(book.lost(167_000), [host]);
        assert_eq!(book.silent(129_999), []);
        assert_eq!(book.silent(130_000), [host]);
        book.renew(host, 167_000, 167_000).unwrap();
        assert_eq!(book.lost(167_001), []);
        book.remove(host);
        assert_eq!(book.lost(u64::MAX), []);
    }

    #[test]
    fn no_one_is_lost_before_a_lease_and_a_tenth_after_an_election() {
        let mut book = LeaseTable::new(500_000, LEASE_MS);
        book.watch(HostKey(1), 500_010);
        // Add one host with a time before the election, and another host with a time after it.
        book.watch(HostKey(2), 0);
        book.watch(HostKey(3), 560_000);
        assert_eq!(book.lost(500_000 + LEASE_MS + LEASE_MS / 10), []);
        assert_eq!(book.lost(567_000), [HostKey(2)]);
        assert_eq!(book.lost(567_010), [HostKey(1), HostKey(2)]);
    }

    #[test]
    fn a_leader_that_lost_its_quorum_grants_less_and_then_nothing() {
        let host = HostKey(1);
        let mut book = LeaseTable::new(0, LEASE_MS);
        book.watch(host, 0);
        let quorum_ms = 100_000;
        assert_eq!(book.renew(host, 100_200, quorum_ms), Some(LEASE_MS - 200));
        assert_eq!(book.renew(host, 159_999, quorum_ms), Some(1));
        assert_eq!(book.renew(host, 160_000, quorum_ms), None);
        assert_eq!(book.renew(host, 170_000, quorum_ms), None);
        // The lease counts from the quorum's confirmation, not from the host's ping.
        assert_eq!(book.lost(166_999), []);
        assert_eq!(book.lost(167_000), [host]);
        // A quorum time in the future is clamped, so the grant is at most one lease from now.
        assert_eq!(book.renew(host, 180_000, 999_999), Some(LEASE_MS));
        assert_eq!(book.lost(247_000), [host]);
    }

    #[test]
    fn a_shorter_lease_takes_nothing_back() {
        let host = HostKey(1);
        let mut book = LeaseTable::new(0, LEASE_MS);
        book.renew(host, 100_000, 100_000).unwrap();
        book.set_lease_ms(2_000);
        assert_eq!(book.renew(host, 100_500, 100_500), Some(2_000));
        assert_eq!(book.lost(166_999), [], "the host may still hold the long one");
        assert_eq!(book.lost(167_000), [host]);
    }

    #[test]
    fn absurd_numbers_do_not_wrap() {
        let host = HostKey(1);
        let mut book = LeaseTable::new(u64::MAX - 1, u64::MAX);
        book.watch(host, u64::MAX);
        assert_eq!(book.renew(host, u64::MAX, 0), None);
        let mut clock = LeaseClock::new();
        clock.asked(u64::MAX);
        assert!(clock.renewed(&lease(u64::MAX, u64::MAX)));
        assert_eq!(clock.remaining(u64::MAX), 0);
    }

    proptest! {
        /// Checks the lease invariant across a change of leader, with clocks that have different
        /// origins and drift by up to 3 %.
        #[test]
        fn a_lost_host_has_stopped_before(
            lease_ms in 300_u64..100_000,
            speeds in prop::array::uniform3(970_u64..=1_030),
            // For each ping: its real time, the network delays of the ping and its answer, and the
            // age of the quorum.
            pings in prop::collection::vec(
                (0_u64..300_000, 0_u64..20_000, 0_u64..20_000, 0_u64..30_000),
                1..12,
            ),
            elected_at in 0_u64..300_000,
        ) {
            let [host_clock, old_clock, new_clock] = speeds
                .map(|per_mille| move |real_ms: u64| 10_000_000 + real_ms * per_mille / 1_000);
            let host = HostKey(1);
            let mut clock = LeaseClock::new();
            let mut old = LeaseTable::new(0, lease_ms);
            // The quorum cannot have confirmed the old leader after it elected the new one.
            let mut new = LeaseTable::new(new_clock(elected_at), lease_ms);
            new.watch(host, new_clock(elected_at));
            let mut deadline_by_old = None;
            for (sent, there, back, age) in pings {
                clock.asked(host_clock(sent));
                let answered = sent + there;
                let quorum = answered.saturating_sub(age).min(elected_at);
                if let Some(granted) = old.renew(host, old_clock(answered), old_clock(quorum)) {
                    clock.renewed(&lease(host_clock(sent), granted));
                    deadline_by_old = clock.deadline_ms();
                }
                let _arrives_at = answered + back;
            }
            // Step through real time, and check that the host has stopped whenever a leader counts
            // it as lost.
            for at in (0..600_000).step_by(97) {
                let stopped = deadline_by_old.is_none_or(|deadline| host_clock(at) >= deadline);
                prop_assert!(
                    stopped || !new.lost(new_clock(at)).contains(&host),
                    "new leader at {at}"
                );
                prop_assert!(
                    stopped || !old.lost(old_clock(at)).contains(&host),
                    "old leader at {at}"
                );
            }
        }
    }
}
