//! The fault schedule. It is generated before the run, so that no fault depends on the effects of
//! other faults.

use crate::scenario::{FaultsScenario, PlannedFault};
use crate::world::RandomStream;
use serde::{Deserialize, Serialize};

/// The kinds of faults. A coordinator fault hits either the leader or the coordinator with the
/// fault's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// Power loss of a host: its processes and unsynced state are gone, its boot id changes.
    HostCrash,
    /// Like `host-crash`, but the machine never comes back.
    HostDeath,
    /// The worker process dies and restarts; the keeper and its tasks keep running.
    WorkerRestart,
    /// The worker process is paused; the keeper and its tasks keep running.
    WorkerPause,
    /// The whole machine freezes.
    HostPause,
    /// A host is cut off.
    Partition,
    /// A host can send but not receive, or the reverse.
    OneWay,
    /// A host is cut off again and again, each time for a moment.
    Flapping,
    /// A host's connection breaks, but the network keeps working.
    Disconnect,
    /// The leader dies and restarts from its disk.
    CoordinatorCrash,
    /// A coordinator dies and restarts. The coordinators are chosen in rotation.
    CoordinatorRestart,
    /// The leader's process is paused.
    CoordinatorPause,
    /// A coordinator is cut off from the other coordinators; hosts and clients still reach every
    /// coordinator.
    CoordinatorPartition,
    /// The leader is cut off together with a third of the hosts.
    Island,
    /// A coordinator's disk takes no more writes.
    DiskFull,
    /// A coordinator's disk is lost with everything on it, and an empty one takes its place.
    DiskLoss,
    /// A coordinator's wall clock jumps by the fault's outage duration.
    ClockJump,
    /// A pool's actor group is dropped and rebuilt.
    GroupRestart,
    /// An operator reboots a host's node, either ending its tasks or waiting for them.
    NodeReboot,
    /// A host shuts down in good order and boots again. Its worker stops either before or after its
    /// tasks.
    HostShutdown,
    /// A worker's disk returns errors for a while.
    WorkerDiskFault,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InjectedFault {
    pub kind: FaultKind,
    /// The number of the affected host, for faults that affect a host.
    pub host: u32,
    pub outage_ms: u64,
}

impl FaultKind {
    pub fn name(self) -> &'static str {
        match self {
            FaultKind::HostCrash => "host-crash",
            FaultKind::HostDeath => "host-death",
            FaultKind::WorkerRestart => "worker-restart",
            FaultKind::WorkerPause => "worker-pause",
            FaultKind::HostPause => "host-pause",
            FaultKind::Partition => "partition",
            FaultKind::OneWay => "one-way",
            FaultKind::Flapping => "flapping",
            FaultKind::Disconnect => "disconnect",
            FaultKind::CoordinatorCrash => "coordinator-crash",
            FaultKind::CoordinatorRestart => "coordinator-restart",
            FaultKind::CoordinatorPause => "coordinator-pause",
            FaultKind::CoordinatorPartition => "coordinator-partition",
            FaultKind::Island => "island",
            FaultKind::DiskFull => "disk-full",
            FaultKind::DiskLoss => "disk-loss",
            FaultKind::ClockJump => "clock-jump",
            FaultKind::GroupRestart => "group-restart",
            FaultKind::NodeReboot => "node-reboot",
            FaultKind::HostShutdown => "host-shutdown",
            FaultKind::WorkerDiskFault => "worker-disk-fault",
        }
    }

    /// Whether this kind of fault affects a coordinator.
    pub fn is_of_coordinator(self) -> bool {
        matches!(
            self,
            FaultKind::CoordinatorCrash
                | FaultKind::CoordinatorRestart
                | FaultKind::CoordinatorPause
                | FaultKind::CoordinatorPartition
                | FaultKind::Island
                | FaultKind::DiskFull
                | FaultKind::DiskLoss
                | FaultKind::ClockJump
        )
    }
}

/// Generates all faults of a run. The intervals between faults of one kind are exponentially
/// distributed.
pub fn plan(
    scenario: &FaultsScenario,
    hosts: u32,
    mut rng: RandomStream,
) -> Vec<(u64, InjectedFault)> {
    let mut faults = Vec::new();
    for (kind, per_1000_minutes) in &scenario.rates {
        let kind = *kind;
        let per_1000_minutes = *per_1000_minutes;
        if per_1000_minutes == 0 {
            continue;
        }

        let mean_ms = 60_000 * 1_000 / per_1000_minutes;
        let mut at_ms = scenario.from_ms + rng.exponential(mean_ms);
        while at_ms < scenario.until_ms {
            let host = rng.below(u64::from(hosts)) as u32;
            let outage = if kind.is_of_coordinator() {
                scenario.coordinator_outage_ms
            } else {
                scenario.outage_ms
            };
            faults.push((at_ms, InjectedFault { kind, host, outage_ms: outage.draw(&mut rng) }));
            at_ms += 1 + rng.exponential(mean_ms);
        }
    }

    for planned in &scenario.planned {
        expand_planned(planned, hosts, &mut rng, &mut faults);
    }
    faults
}

fn expand_planned(
    planned: &PlannedFault,
    hosts: u32,
    rng: &mut RandomStream,
    faults: &mut Vec<(u64, InjectedFault)>,
) {
    let PlannedFault { fault: kind, at_ms, every_ms, times, share, outage_ms } = planned;
    for time in 0..*times {
        let at_ms = at_ms + u64::from(time) * every_ms;
        let mut victims: Vec<u32> = match share {
            None => vec![time % hosts.max(1)],
            Some(_) => (0..hosts).collect(),
        };

        if let Some(share) = share {
            let count = (u64::from(hosts) * u64::from(*share)).div_ceil(1_000) as usize;
            for index in 0..count.min(victims.len()) {
                let other = index + rng.below((victims.len() - index) as u64) as usize;
                victims.swap(index, other);
            }
            victims.truncate(count);
        }

        for host in victims {
            faults
                .push((at_ms, InjectedFault { kind: *kind, host, outage_ms: outage_ms.draw(rng) }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Scenario;
    use crate::scenario::InclusiveRange;
    use crate::world::Random;

    #[test]
    fn planned_faults_strike_in_turn_or_a_share_at_once() {
        let once_each = PlannedFault {
            fault: FaultKind::WorkerRestart,
            at_ms: 1_000,
            every_ms: 500,
            times: 3,
            share: None,
            outage_ms: InclusiveRange { min: 7, max: 7 },
        };
        let half = PlannedFault {
            fault: FaultKind::HostDeath,
            times: 1,
            share: Some(500),
            ..once_each.clone()
        };
        let scenario =
            FaultsScenario { planned: vec![once_each, half], ..FaultsScenario::default() };
        let faults = plan(&scenario, 10, Random::new(1).stream("faults", &[]));
        let of = |kind| {
            faults
                .iter()
                .filter(move |(_, fault)| fault.kind == kind)
                .map(|(at, fault)| (*at, fault.host))
        };
        assert_eq!(
            of(FaultKind::WorkerRestart).collect::<Vec<_>>(),
            [(1_000, 0), (1_500, 1), (2_000, 2)]
        );
        let dead: std::collections::BTreeSet<_> = of(FaultKind::HostDeath).collect();
        assert_eq!((dead.len(), of(FaultKind::HostDeath).count()), (5, 5), "five different ones");
    }

    #[test]
    fn faults_come_as_often_as_asked_and_stop() {
        let mut scenario = Scenario::first_light().faults;
        scenario.until_ms = scenario.from_ms + 100 * 60_000;
        let faults = plan(&scenario, 50, Random::new(1).stream("faults", &[]));
        let count = |kind| faults.iter().filter(|(_, fault)| fault.kind == kind).count() as u64;
        for kind in [FaultKind::HostCrash, FaultKind::Disconnect] {
            let expected = scenario.rates[&kind] / 10;
            assert!(
                (expected * 8 / 10..expected * 12 / 10).contains(&count(kind)),
                "{kind:?}: {}",
                count(kind)
            );
        }
        assert!(faults.iter().all(|(at_ms, fault)| *at_ms < scenario.until_ms && fault.host < 50));
    }
}
