//! The machines of a run and the faults injected into them.

use super::client::RunningMembers;
use super::member::{MemberMachine, RaftEnvironment, identity};
use super::world::CastVote;
use crate::world::{RandomStream, TraceSource};
use lote_coordinator::replication::{MemberId, RaftRole, ReplicaStatus};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Initial number of members.
const MEMBERS: u64 = 3;
/// Time limit for electing a new leader after the old leader is isolated.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(8);

pub struct RaftCluster {
    site: Arc<RaftEnvironment>,
    hosts: BTreeMap<MemberId, MemberMachine>,
    /// The members that clients can reach.
    reachable: RunningMembers,
    /// The id of the next member.
    next_id: MemberId,
}

/// The kinds of injected faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RaftFault {
    LosePower,
    KillProcess,
    /// All members lose power at once.
    Blackout,
    Restart,
    Freeze,
    /// One member can neither send nor receive.
    Isolate,
    /// The link between two members is cut in one direction.
    OneWay,
    Storm,
    SlowDisk,
    FullDisk,
    WrongClock,
    Replace,
    /// A former leader reconnects to a member that has just voted for another candidate and then
    /// lost power.
    OldReign,
}

const FAULTS: [RaftFault; 13] = [
    RaftFault::LosePower,
    RaftFault::KillProcess,
    RaftFault::Blackout,
    RaftFault::Restart,
    RaftFault::Freeze,
    RaftFault::Isolate,
    RaftFault::OneWay,
    RaftFault::Storm,
    RaftFault::SlowDisk,
    RaftFault::FullDisk,
    RaftFault::WrongClock,
    RaftFault::Replace,
    RaftFault::OldReign,
];

impl RaftCluster {
    pub fn new(site: Arc<RaftEnvironment>, reachable: RunningMembers) -> RaftCluster {
        RaftCluster { site, hosts: BTreeMap::new(), reachable, next_id: 1 }
    }

    /// Creates the cluster with its initial members.
    pub fn bootstrap(&mut self) {
        for _ in 0..MEMBERS {
            self.add_member();
        }
    }

    fn add_member(&mut self) -> MemberId {
        let number = self.next_id;
        self.next_id += 1;
        self.site.desired_members.lock().insert(number, identity(number));
        self.hosts.insert(number, MemberMachine::new(self.site.clone(), number));
        self.start(number);
        number
    }

    pub fn start(&mut self, number: MemberId) {
        let Some(host) = self.hosts.get_mut(&number) else { return };
        host.start();
        self.reachable.lock().extend(host.running.clone().map(|running| (number, running)));
    }

    pub fn crash(&mut self, number: MemberId, loses_power: bool) {
        self.reachable.lock().remove(&number);
        if let Some(host) = self.hosts.get_mut(&number) {
            host.crash(loses_power);
        }
    }

    fn choose_victim(&self, rng: &mut RandomStream) -> MemberId {
        let numbers: Vec<MemberId> = self.hosts.keys().copied().collect();
        // Prefer the leader: its faults are the most interesting.
        let leader = numbers.iter().copied().find(|number| self.is_leader(*number));
        match leader {
            Some(leader) if rng.chance(400_000) => leader,
            _ => numbers[rng.below(numbers.len() as u64) as usize],
        }
    }

    fn is_leader(&self, number: MemberId) -> bool {
        self.status(number).is_some_and(|status| status.role == RaftRole::Leader)
    }

    /// A member that is not the leader.
    pub fn follower(&self) -> Option<MemberId> {
        self.hosts.keys().copied().find(|number| !self.is_leader(*number))
    }

    /// The highest term of any running member.
    pub fn term(&self) -> Option<u64> {
        self.hosts.keys().filter_map(|number| Some(self.status(*number)?.term)).max()
    }

    fn status(&self, number: MemberId) -> Option<ReplicaStatus> {
        let running = self.hosts.get(&number)?.running.as_ref()?;
        Some(running.replica.borrow().as_ref()?.status())
    }

    /// Injects one random fault and waits until it is over.
    pub async fn inject_fault(&mut self, rng: &mut RandomStream) {
        let fault = FAULTS[rng.below(FAULTS.len() as u64) as usize];
        let victim = self.choose_victim(rng);
        let duration = Duration::from_millis(match fault {
            RaftFault::WrongClock => rng.between(2_000, 15_000),
            // Long enough for the other members to elect a new leader.
            RaftFault::Isolate => rng.between(10, 9_000),
            _ => rng.between(10, 1_500) + rng.exponential(1_200).min(12_000),
        });

        let world = self.site.world.clone();
        world.count(|counts| counts.faults += 1);
        world.trace(TraceSource::World, "fault", &[fault as u8], || {
            format!("{fault:?} of {victim} for {duration:?}")
        });

        match fault {
            RaftFault::LosePower | RaftFault::KillProcess => {
                self.crash(victim, fault == RaftFault::LosePower);
                tokio::time::sleep(duration).await;
                self.start(victim);
            }
            RaftFault::Blackout => {
                let numbers: Vec<MemberId> = self.hosts.keys().copied().collect();
                for number in &numbers {
                    self.crash(*number, true);
                }
                tokio::time::sleep(duration / 4).await;
                for number in numbers {
                    self.start(number);
                    tokio::time::sleep(Duration::from_millis(rng.below(1_500))).await;
                }
            }
            RaftFault::Restart => {
                self.reachable.lock().remove(&victim);
                if let Some(host) = self.hosts.get_mut(&victim) {
                    host.stop().await;
                }
                self.start(victim);
            }
            RaftFault::Freeze => {
                let host = &self.hosts[&victim];
                host.freeze();
                tokio::time::sleep(duration).await;
                host.thaw();
            }
            RaftFault::Isolate | RaftFault::OneWay | RaftFault::Storm => {
                match fault {
                    RaftFault::Storm => self.site.conditions.degrade(100_000, rng.below(300)),
                    RaftFault::OneWay => {
                        let peers: Vec<MemberId> = self.peers(victim).collect();
                        let other = peers[rng.below(peers.len() as u64) as usize];
                        self.site.conditions.cut(victim, other);
                    }
                    _ => self.isolate(victim),
                }
                tokio::time::sleep(duration).await;
                self.site.conditions.clear();
            }
            RaftFault::SlowDisk | RaftFault::FullDisk => {
                let hardware = self.hosts[&victim].hardware.clone();
                match fault {
                    RaftFault::SlowDisk => hardware.lock().slow_ms = rng.between(20, 800),
                    _ => hardware.lock().is_full = true,
                }
                tokio::time::sleep(duration).await;
                let mut hardware = hardware.lock();
                (hardware.slow_ms, hardware.is_full) = (0, false);
            }
            RaftFault::WrongClock => {
                let clock = self.hosts[&victim].clock.clone();
                let ahead_ms = i64::try_from(rng.below(200_000)).unwrap_or(0) - 100_000;
                clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
                tokio::time::sleep(duration).await;
                clock.ahead_ms.store(0, Ordering::Relaxed);
            }
            RaftFault::Replace => self.replace(victim).await,
            RaftFault::OldReign => self.restore_old_leader(rng).await,
        }
    }

    /// Isolates the leader so that the others hold an election. Right after a member has voted,
    /// that member loses power, the candidate is isolated, and the old leader returns, unaware of
    /// the election. A member that forgot its vote would follow the old leader, and the entries
    /// that the two commit would be lost when the new leader returns.
    async fn restore_old_leader(&mut self, rng: &mut RandomStream) {
        let Some(old_leader) = self.hosts.keys().copied().find(|number| self.is_leader(*number))
        else {
            return;
        };

        let slow_ms = rng.below(200);
        self.hosts.values().for_each(|host| host.hardware.lock().slow_ms = slow_ms);

        let mut votes = self.site.world.subscribe_to_votes();
        votes.mark_unchanged();
        self.isolate(old_leader);
        let voted = votes.wait_for(|voted| {
            voted.is_some_and(|voted| voted.member != old_leader && voted.candidate != old_leader)
        });
        let voted = tokio::time::timeout(ELECTION_TIMEOUT, voted)
            .await
            .ok()
            .and_then(|voted| *voted.ok()?);

        if let Some(CastVote { member, candidate }) = voted {
            // Give the vote time to arrive.
            tokio::time::sleep(Duration::from_millis(rng.between(2, 6))).await;
            self.crash(member, true);
            self.site.conditions.clear();
            self.isolate(candidate);
            tokio::time::sleep(Duration::from_millis(rng.between(10, 500))).await;
            self.start(member);
            tokio::time::sleep(Duration::from_millis(rng.between(3_000, 8_000))).await;
        }

        self.hosts.values().for_each(|host| host.hardware.lock().slow_ms = 0);
        self.site.conditions.clear();
    }

    fn peers(&self, number: MemberId) -> impl Iterator<Item = MemberId> {
        self.hosts.keys().copied().filter(move |other| *other != number)
    }

    /// Cuts all links of one member in both directions.
    fn isolate(&self, number: MemberId) {
        for other in self.peers(number) {
            self.site.conditions.cut(number, other);
            self.site.conditions.cut(other, number);
        }
    }

    /// Adds a new member to replace `old`, and stops `old` once the leader has removed it from the
    /// membership.
    async fn replace(&mut self, old: MemberId) {
        self.add_member();
        self.site.desired_members.lock().remove(&old);

        for _ in 0..300 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let has_removed_old = |number: &MemberId| {
                let running = self.hosts[number].running.as_ref()?;
                let members = running.replica.borrow().as_ref()?.members();
                Some(self.is_leader(*number) && !members.contains_key(&old))
            };
            if self
                .hosts
                .keys()
                .filter(|number| **number != old)
                .any(|number| has_removed_old(number) == Some(true))
            {
                self.crash(old, false);
                self.hosts.remove(&old);
                self.site.world.count(|counts| counts.replaced += 1);
                return;
            }
        }
        self.site
            .world
            .report_violation("everything_finishes", format!("member {old} could not be removed"));
    }

    /// Whether every member has applied the newest entry that any member has applied.
    fn is_caught_up(&self) -> bool {
        let last = self.site.world.last_applied();
        self.hosts.keys().all(|number| {
            self.status(*number).is_some_and(|status| status.applied.unwrap_or(0) >= last)
        })
    }

    pub async fn wait_until_caught_up(&self) {
        while !self.is_caught_up() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Describes the Raft status of every member.
    pub fn describe_status(&self) -> String {
        let describe = |number: &MemberId| match self.status(*number) {
            Some(status) => format!(
                "member {number} is {:?} in term {} (leader: {:?}, last log entry: {:?}, last \
                 applied entry: {:?})",
                status.role, status.term, status.leader, status.last_log, status.applied
            ),
            None => format!("member {number} has not started"),
        };
        self.hosts.keys().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Checks that all running members have the same rows.
    pub fn check_rows(&self) {
        let mut first = None;
        for (number, host) in &self.hosts {
            let Some(running) = &host.running else { continue };

            let mut hasher = blake3::Hasher::new();
            let store = running.engine.store();
            for (key, value) in lote_coordinator::sled_store::rows(&**store).flatten() {
                hasher.update(&(key.len() as u64).to_le_bytes()).update(&key);
                hasher.update(&(value.len() as u64).to_le_bytes()).update(&value);
            }
            let digest = hasher.finalize();

            let (other, expected) = *first.get_or_insert((*number, digest));
            if digest != expected {
                let message = format!(
                    "members {other} and {number} have different stored data at the end of the run"
                );
                self.site.world.report_violation("replicas_identical_at_same_index", message);
            }
        }
    }
}
