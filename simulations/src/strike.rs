//! Injects a fault that is due: picks the affected machines and applies the fault to them.

use crate::coordinator::Coordinator;
use crate::faults::{Fault, Kind};
use crate::series::Mark;
use crate::simulation::{Event, Simulation, World};
use crate::world::{Machine, Source, Way};
use std::cmp::Reverse;

/// How many times a flapping host is cut off.
const FLAPS: u64 = 8;

/// Returns the network paths, in both directions, between the machines in `inside` and all other
/// machines.
fn around(world: &World, inside: &[Machine]) -> Vec<Way> {
    let hosts = (0..world.scenario.hosts.count).map(Machine::Host);
    let coordinators = (0..world.scenario.cluster.coordinators).map(Machine::Coordinator);
    let outside: Vec<Machine> =
        hosts.chain(coordinators).filter(|one| !inside.contains(one)).collect();

    // Omit paths between two hosts, which exchange no messages.
    let talk = |one: Machine, other: Machine| {
        matches!(one, Machine::Coordinator(_)) || matches!(other, Machine::Coordinator(_))
    };
    let pairs = inside.iter().flat_map(|one| outside.iter().map(|other| (*one, *other)));
    pairs
        .filter(|(one, other)| talk(*one, *other))
        .flat_map(|(one, other)| [(one, other), (other, one)])
        .collect()
}

impl Simulation {
    pub(crate) fn strike(&mut self, fault: Fault) {
        let world = &mut self.world;
        let Fault { kind, host: number, outage_ms } = fault;
        let payload = [u64::from(number).to_le_bytes(), outage_ms.to_le_bytes()].concat();
        world.note(Source::World, kind.name(), &payload, || {
            format!("host {number} for {outage_ms} ms")
        });

        let Some(host) = self.hosts.get_mut(number as usize) else { return };
        world.counts.faults += 1;
        world.series.mark(Mark {
            at_ms: world.queue.now_ms(),
            kind: kind.name(),
            host: number,
            outage_ms,
        });

        let machine = Machine::Host(number);
        match kind {
            Kind::HostCrash => host.crash(world, Some(outage_ms)),
            Kind::HostShutdown => host.shut_down(world, outage_ms),
            Kind::HostDeath => host.crash(world, None),
            Kind::WorkerRestart => host.kill_worker(world, outage_ms / 10),
            Kind::WorkerPause => host.pause_worker(world, outage_ms),
            Kind::HostPause => host.freeze(world, outage_ms),
            Kind::Disconnect => host.disconnect(world),
            Kind::Partition => world.cut(around(world, &[machine]), outage_ms),
            Kind::OneWay => {
                let is_deaf = world.chance.coin();
                let ways = around(world, &[machine])
                    .into_iter()
                    .filter(|(_, to)| (*to == machine) == is_deaf);
                world.cut(ways.collect(), outage_ms);
            }
            Kind::Flapping => {
                let moment_ms = (outage_ms / FLAPS).max(1);
                for flap in 0..FLAPS {
                    let fault = Fault { kind: Kind::Partition, host: number, outage_ms: moment_ms };
                    world.in_ms(flap * 2 * moment_ms, Event::Fault(fault));
                }
            }
            Kind::GroupRestart => {
                self.coordinators
                    .iter_mut()
                    .for_each(|coordinator| coordinator.restart_groups(world));
            }
            Kind::NodeReboot => {
                if let Some(leader) = leader(&mut self.coordinators) {
                    leader.reboot_node(world, number);
                }
            }
            Kind::CoordinatorCrash => self.crash_coordinator(None, outage_ms),
            Kind::CoordinatorRestart => self.crash_coordinator(Some(number), outage_ms),
            Kind::CoordinatorPause => {
                if let Some(leader) = leader(&mut self.coordinators) {
                    leader.pause(world, outage_ms);
                }
            }
            Kind::CoordinatorPartition => {
                let one = Machine::Coordinator(number % world.scenario.cluster.coordinators);
                let is_of_coordinators =
                    |machine: &Machine| matches!(machine, Machine::Coordinator(_));
                let ways = around(world, &[one]).into_iter();
                let ways =
                    ways.filter(|(from, to)| is_of_coordinators(from) && is_of_coordinators(to));
                world.cut(ways.collect(), outage_ms);
            }
            Kind::Island => {
                let Some(leader) = leader(&mut self.coordinators) else { return };
                let hosts = world.scenario.hosts.count;
                let with =
                    (0..hosts.div_ceil(3)).map(|next| Machine::Host((number + next) % hosts));
                let inside: Vec<Machine> = with.chain([leader.machine()]).collect();
                world.counts.islands += 1;
                world.cut(around(world, &inside), outage_ms);
            }
            Kind::DiskFull => {
                let number = number as usize % self.coordinators.len();
                self.coordinators[number].fill_disk(world, outage_ms);
            }
            Kind::DiskLoss => self.lose_disk(number, outage_ms),
            Kind::ClockJump => {
                let number = number as usize % self.coordinators.len();
                self.coordinators[number].set_clock_wrong(world, outage_ms);
            }
        }
    }

    /// Crashes coordinator `number`, or the leader if `number` is `None`.
    fn crash_coordinator(&mut self, number: Option<u32>, outage_ms: u64) {
        let world = &mut self.world;
        let struck = match number {
            Some(number) => {
                let number = number as usize % self.coordinators.len();
                self.coordinators.get_mut(number)
            }
            None => leader(&mut self.coordinators),
        };
        let Some(struck) = struck else { return };

        let machine = struck.machine();
        let is_noticed = struck.crash(world, outage_ms);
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
        let is_whole = self.coordinators.iter().all(|one| one.is_up() && one.votes());
        if self.coordinators.len() < 3 || !is_whole {
            return;
        }

        self.crash_coordinator(Some(number), outage_ms);
        let number = number as usize % self.coordinators.len();
        self.coordinators[number].lose_disk(&mut self.world);
    }
}

/// Returns the leader, or else the first running coordinator.
fn leader(coordinators: &mut [Coordinator]) -> Option<&mut Coordinator> {
    let up = coordinators.iter_mut().filter(|one| one.is_up());
    up.max_by_key(|one| (one.reign(), Reverse(one.machine())))
}
