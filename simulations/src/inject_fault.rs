//! Injects a fault that is due: picks the affected machines and applies the fault to them.

use crate::coordinator::SimulatedCoordinator;
use crate::faults::{FaultKind, InjectedFault};
use crate::simulation::{Simulation, SimulationEvent, World};
use crate::time_series::FaultMark;
use crate::world::{MachineId, NetworkPath, TraceSource};
use std::cmp::Reverse;

/// How many times a flapping host is cut off.
const FLAPS: u64 = 8;

/// Returns the network paths, in both directions, between the machines in `inside` and all other
/// machines.
fn boundary_paths(world: &World, inside: &[MachineId]) -> Vec<NetworkPath> {
    let hosts = (0..world.scenario.hosts.count).map(MachineId::Host);
    let coordinators = (0..world.scenario.cluster.coordinators).map(MachineId::Coordinator);
    let outside: Vec<MachineId> =
        hosts.chain(coordinators).filter(|one| !inside.contains(one)).collect();

    // Omit paths between two hosts, which exchange no messages.
    let can_communicate = |one: MachineId, other: MachineId| {
        matches!(one, MachineId::Coordinator(_)) || matches!(other, MachineId::Coordinator(_))
    };
    let pairs = inside.iter().flat_map(|one| outside.iter().map(|other| (*one, *other)));
    pairs
        .filter(|(one, other)| can_communicate(*one, *other))
        .flat_map(|(one, other)| [(one, other), (other, one)])
        .collect()
}

impl Simulation {
    pub(crate) fn inject_fault(&mut self, fault: InjectedFault) {
        let world = &mut self.world;
        let InjectedFault { kind, host: number, outage_ms } = fault;
        let payload = [u64::from(number).to_le_bytes(), outage_ms.to_le_bytes()].concat();
        world.note(TraceSource::World, kind.name(), &payload, || {
            format!("host {number} for {outage_ms} ms")
        });

        let Some(host) = self.hosts.get_mut(number as usize) else { return };
        world.counts.faults += 1;
        world.series.mark(FaultMark {
            at_ms: world.queue.now_ms(),
            kind: kind.name(),
            host: number,
            outage_ms,
        });

        let machine = MachineId::Host(number);
        match kind {
            FaultKind::HostCrash => host.crash(world, Some(outage_ms)),
            FaultKind::HostShutdown => host.shut_down(world, outage_ms),
            FaultKind::WorkerDiskFault => host.break_disk(world, outage_ms),
            FaultKind::HostDeath => host.crash(world, None),
            FaultKind::WorkerRestart => host.kill_worker(world, outage_ms / 10),
            FaultKind::WorkerPause => host.pause_worker(world, outage_ms),
            FaultKind::HostPause => host.freeze(world, outage_ms),
            FaultKind::Disconnect => host.disconnect(world),
            FaultKind::Partition => world.cut(boundary_paths(world, &[machine]), outage_ms),
            FaultKind::OneWay => {
                let blocks_incoming = world.chance.coin();
                let paths = boundary_paths(world, &[machine])
                    .into_iter()
                    .filter(|(_, to)| (*to == machine) == blocks_incoming);
                world.cut(paths.collect(), outage_ms);
            }
            FaultKind::Flapping => {
                let flap_ms = (outage_ms / FLAPS).max(1);
                for flap in 0..FLAPS {
                    let fault = InjectedFault {
                        kind: FaultKind::Partition,
                        host: number,
                        outage_ms: flap_ms,
                    };
                    world.schedule_in(flap * 2 * flap_ms, SimulationEvent::Fault(fault));
                }
            }
            FaultKind::GroupRestart => {
                self.coordinators
                    .iter_mut()
                    .for_each(|coordinator| coordinator.restart_groups(world));
            }
            FaultKind::NodeReboot => {
                if let Some(leader) = find_leader(&mut self.coordinators) {
                    leader.reboot_node(world, number);
                }
            }
            FaultKind::CoordinatorCrash => self.crash_coordinator(None, outage_ms),
            FaultKind::CoordinatorRestart => self.crash_coordinator(Some(number), outage_ms),
            FaultKind::CoordinatorPause => {
                if let Some(leader) = find_leader(&mut self.coordinators) {
                    leader.pause(world, outage_ms);
                }
            }
            FaultKind::CoordinatorPartition => {
                let isolated = MachineId::Coordinator(number % world.scenario.cluster.coordinators);
                let is_coordinator =
                    |machine: &MachineId| matches!(machine, MachineId::Coordinator(_));
                let paths = boundary_paths(world, &[isolated]).into_iter();
                let paths = paths.filter(|(from, to)| is_coordinator(from) && is_coordinator(to));
                world.cut(paths.collect(), outage_ms);
            }
            FaultKind::Island => {
                let Some(leader) = find_leader(&mut self.coordinators) else { return };
                let hosts = world.scenario.hosts.count;
                let island_hosts =
                    (0..hosts.div_ceil(3)).map(|next| MachineId::Host((number + next) % hosts));
                let inside: Vec<MachineId> = island_hosts.chain([leader.machine()]).collect();
                world.counts.islands += 1;
                world.cut(boundary_paths(world, &inside), outage_ms);
            }
            FaultKind::DiskFull => {
                let number = number as usize % self.coordinators.len();
                self.coordinators[number].fill_disk(world, outage_ms);
            }
            FaultKind::DiskLoss => self.lose_disk(number, outage_ms),
            FaultKind::ClockJump => {
                let number = number as usize % self.coordinators.len();
                self.coordinators[number].set_clock_wrong(world, outage_ms);
            }
        }
    }

    /// Crashes coordinator `number`, or the leader if `number` is `None`.
    fn crash_coordinator(&mut self, number: Option<u32>, outage_ms: u64) {
        let world = &mut self.world;
        let victim = match number {
            Some(number) => {
                let number = number as usize % self.coordinators.len();
                self.coordinators.get_mut(number)
            }
            None => find_leader(&mut self.coordinators),
        };
        let Some(victim) = victim else { return };

        let machine = victim.machine();
        let is_noticed = victim.crash(world, outage_ms);
        for other in self.coordinators.iter_mut().filter(|_| is_noticed) {
            if !world.network.is_cut(other.machine(), machine) {
                other.lost_sight_of(world, machine);
            }
        }
    }

    /// Wipes a coordinator's disk, unless it is the only coordinator or another coordinator is
    /// still recovering from a lost disk. In these cases committed entries would be lost, which no
    /// cluster survives.
    fn lose_disk(&mut self, number: u32, outage_ms: u64) {
        let all_are_voting = self.coordinators.iter().all(|one| one.is_up() && one.votes());
        if self.coordinators.len() < 3 || !all_are_voting {
            return;
        }

        self.crash_coordinator(Some(number), outage_ms);
        let number = number as usize % self.coordinators.len();
        self.coordinators[number].lose_disk(&mut self.world);
    }
}

/// Returns the leader, or else the first running coordinator.
fn find_leader(coordinators: &mut [SimulatedCoordinator]) -> Option<&mut SimulatedCoordinator> {
    let running = coordinators.iter_mut().filter(|one| one.is_up());
    running.max_by_key(|one| (one.leader_term(), Reverse(one.machine())))
}
