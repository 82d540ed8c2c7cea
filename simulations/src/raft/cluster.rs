//! The machines of a run and the faults injected into them.

use super::client::RunningMembers;
use super::member::{Host, Site, identity};
use super::world::Voted;
use crate::world::{Source, Stream};
use lote_coordinator::replication::{MemberId, Role, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Initial number of members.
const MEMBERS: u64 = 3;
/// Time limit for electing a new leader after the old leader is isolated.
const ELECTED_WITHIN: Duration = Duration::from_secs(8);

pub struct Cluster {
    site: Arc<Site>,
    hosts: BTreeMap<MemberId, Host>,
    /// The members that clients can reach.
    open: RunningMembers,
    /// The number of the next member.
    next: MemberId,
}

/// The kinds of injected faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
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

const FAULTS: [Fault; 13] = [
    Fault::LosePower,
    Fault::KillProcess,
    Fault::Blackout,
    Fault::Restart,
    Fault::Freeze,
    Fault::Isolate,
    Fault::OneWay,
    Fault::Storm,
    Fault::SlowDisk,
    Fault::FullDisk,
    Fault::WrongClock,
    Fault::Replace,
    Fault::OldReign,
];

impl Cluster {
    pub fn new(site: Arc<Site>, open: RunningMembers) -> Cluster {
        Cluster { site, hosts: BTreeMap::new(), open, next: 1 }
    }

    /// Creates the cluster with its initial members.
    pub fn begin(&mut self) {
        for _ in 0..MEMBERS {
            self.add();
        }
    }

    fn add(&mut self) -> MemberId {
        let number = self.next;
        self.next += 1;
        self.site.roster.lock().insert(number, identity(number));
        self.hosts.insert(number, Host::new(self.site.clone(), number));
        self.start(number);
        number
    }

    fn start(&mut self, number: MemberId) {
        let Some(host) = self.hosts.get_mut(&number) else { return };
        host.start();
        self.open.lock().extend(host.running.clone().map(|running| (number, running)));
    }

    fn crash(&mut self, number: MemberId, power: bool) {
        self.open.lock().remove(&number);
        if let Some(host) = self.hosts.get_mut(&number) {
            host.crash(power);
        }
    }

    fn victim(&self, chance: &mut Stream) -> MemberId {
        let numbers: Vec<MemberId> = self.hosts.keys().copied().collect();
        // Prefer the leader: its faults are the most interesting.
        let leader = numbers.iter().copied().find(|number| self.leads(*number));
        match leader {
            Some(leader) if chance.chance(400_000) => leader,
            _ => numbers[chance.below(numbers.len() as u64) as usize],
        }
    }

    fn leads(&self, number: MemberId) -> bool {
        self.status(number).is_some_and(|status| status.role == Role::Leader)
    }

    fn status(&self, number: MemberId) -> Option<Status> {
        let running = self.hosts.get(&number)?.running.as_ref()?;
        Some(running.replica.borrow().as_ref()?.status())
    }

    /// Injects one random fault and waits until it is over.
    pub async fn suffer(&mut self, chance: &mut Stream) {
        let fault = FAULTS[chance.below(FAULTS.len() as u64) as usize];
        let victim = self.victim(chance);
        let lasts = Duration::from_millis(match fault {
            Fault::WrongClock => chance.between(2_000, 15_000),
            // Long enough for the other members to elect a new leader.
            Fault::Isolate => chance.between(10, 9_000),
            _ => chance.between(10, 1_500) + chance.exponential(1_200).min(12_000),
        });

        let world = self.site.world.clone();
        world.count(|counts| counts.faults += 1);
        world.note(Source::World, "fault", &[fault as u8], || {
            format!("{fault:?} of {victim} for {lasts:?}")
        });

        match fault {
            Fault::LosePower | Fault::KillProcess => {
                self.crash(victim, fault == Fault::LosePower);
                tokio::time::sleep(lasts).await;
                self.start(victim);
            }
            Fault::Blackout => {
                let numbers: Vec<MemberId> = self.hosts.keys().copied().collect();
                for number in &numbers {
                    self.crash(*number, true);
                }
                tokio::time::sleep(lasts / 4).await;
                for number in numbers {
                    self.start(number);
                    tokio::time::sleep(Duration::from_millis(chance.below(1_500))).await;
                }
            }
            Fault::Restart => {
                self.open.lock().remove(&victim);
                if let Some(host) = self.hosts.get_mut(&victim) {
                    host.stop().await;
                }
                self.start(victim);
            }
            Fault::Freeze => {
                let host = &self.hosts[&victim];
                host.freeze();
                tokio::time::sleep(lasts).await;
                host.thaw();
            }
            Fault::Isolate | Fault::OneWay | Fault::Storm => {
                match fault {
                    Fault::Storm => self.site.weather.worsen(100_000, chance.below(300)),
                    Fault::OneWay => {
                        let others: Vec<MemberId> = self.others(victim).collect();
                        let other = others[chance.below(others.len() as u64) as usize];
                        self.site.weather.cut(victim, other);
                    }
                    _ => self.isolate(victim),
                }
                tokio::time::sleep(lasts).await;
                self.site.weather.clear();
            }
            Fault::SlowDisk | Fault::FullDisk => {
                let hardware = self.hosts[&victim].hardware.clone();
                match fault {
                    Fault::SlowDisk => hardware.lock().slow_ms = chance.between(20, 800),
                    _ => hardware.lock().is_full = true,
                }
                tokio::time::sleep(lasts).await;
                let mut hardware = hardware.lock();
                (hardware.slow_ms, hardware.is_full) = (0, false);
            }
            Fault::WrongClock => {
                let clock = self.hosts[&victim].clock.clone();
                let ahead_ms = i64::try_from(chance.below(200_000)).unwrap_or(0) - 100_000;
                clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
                tokio::time::sleep(lasts).await;
                clock.ahead_ms.store(0, Ordering::Relaxed);
            }
            Fault::Replace => self.replace(victim).await,
            Fault::OldReign => self.restore_old_reign(chance).await,
        }
    }

    /// Isolates the leader so that the others hold an election. Right after a member has voted,
    /// that member loses power, the candidate is isolated, and the old leader returns, unaware of
    /// the election. A member that forgot its vote would follow the old leader, and the entries
    /// that the two commit would be lost when the new leader returns.
    async fn restore_old_reign(&mut self, chance: &mut Stream) {
        let Some(old) = self.hosts.keys().copied().find(|number| self.leads(*number)) else {
            return;
        };

        let slow_ms = chance.below(200);
        self.hosts.values().for_each(|host| host.hardware.lock().slow_ms = slow_ms);

        let mut votes = self.site.world.votes();
        votes.mark_unchanged();
        self.isolate(old);
        let voted = votes.wait_for(|voted| {
            voted.is_some_and(|voted| voted.member != old && voted.candidate != old)
        });
        let voted =
            tokio::time::timeout(ELECTED_WITHIN, voted).await.ok().and_then(|voted| *voted.ok()?);

        if let Some(Voted { member, candidate }) = voted {
            // Give the vote time to arrive.
            tokio::time::sleep(Duration::from_millis(chance.between(2, 6))).await;
            self.crash(member, true);
            self.site.weather.clear();
            self.isolate(candidate);
            tokio::time::sleep(Duration::from_millis(chance.between(10, 500))).await;
            self.start(member);
            tokio::time::sleep(Duration::from_millis(chance.between(3_000, 8_000))).await;
        }

        self.hosts.values().for_each(|host| host.hardware.lock().slow_ms = 0);
        self.site.weather.clear();
    }

    fn others(&self, number: MemberId) -> impl Iterator<Item = MemberId> {
        self.hosts.keys().copied().filter(move |other| *other != number)
    }

    /// Cuts all links of one member in both directions.
    fn isolate(&self, number: MemberId) {
        for other in self.others(number) {
            self.site.weather.cut(number, other);
            self.site.weather.cut(other, number);
        }
    }

    /// Adds a new member to replace `old`, and stops `old` once the leader has removed it from the
    /// membership.
    async fn replace(&mut self, old: MemberId) {
        self.add();
        self.site.roster.lock().remove(&old);

        for _ in 0..300 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let is_out = |number: &MemberId| {
                let running = self.hosts[number].running.as_ref()?;
                let members = running.replica.borrow().as_ref()?.members();
                Some(self.leads(*number) && !members.contains_key(&old))
            };
            if self
                .hosts
                .keys()
                .filter(|number| **number != old)
                .any(|number| is_out(number) == Some(true))
            {
                self.crash(old, false);
                self.hosts.remove(&old);
                self.site.world.count(|counts| counts.replaced += 1);
                return;
            }
        }
        self.site.world.violated("everything_finishes", format!("member {old} is not let go"));
    }

    /// Whether every member has applied the newest entry that any member has applied.
    pub fn is_even(&self) -> bool {
        let last = self.site.world.last_applied();
        self.hosts.keys().all(|number| {
            self.status(*number).is_some_and(|status| status.applied.unwrap_or(0) >= last)
        })
    }

    /// Describes the Raft status of every member.
    pub fn standing(&self) -> String {
        let one = |number: &MemberId| match self.status(*number) {
            Some(status) => format!(
                "member {number}: {:?} in term {} of {:?}, log to {:?}, applied to {:?}",
                status.role, status.term, status.leader, status.last_log, status.applied
            ),
            None => format!("member {number} has not started"),
        };
        self.hosts.keys().map(one).collect::<Vec<_>>().join("; ")
    }

    /// Checks that all running members have the same rows.
    pub fn check_rows(&self) {
        let mut first = None;
        for (number, host) in &self.hosts {
            let Some(running) = &host.running else { continue };

            let mut hasher = blake3::Hasher::new();
            let store = running.engine.store();
            for (key, value) in lote_coordinator::store::rows(&**store).flatten() {
                hasher.update(&(key.len() as u64).to_le_bytes()).update(&key);
                hasher.update(&(value.len() as u64).to_le_bytes()).update(&value);
            }
            let rows = hasher.finalize();

            let (other, expected) = *first.get_or_insert((*number, rows));
            if rows != expected {
                let what = format!("members {other} and {number} have other rows at the end");
                self.site.world.violated("replicas_identical_at_same_index", what);
            }
        }
    }
}
