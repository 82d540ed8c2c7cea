//! The address that a coordinator advertises if `--advertise` names none.
//!
//! Users' commands, tokens and tasks all receive this one address, so it must not follow every
//! change of the default route. The data folder records it, and the coordinator stays in that
//! network for as long as the machine does.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::local_networks;
use crate::membership::local_networks::LocalNetwork;
use crate::membership::saved_membership;
use lote_terminal::note;
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use std::time::Duration;

pub(crate) const HISTORY_FILE: &str = "addresses.json";
/// The length of each list in the history.
const ADDRESSES_MAX: usize = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The address of one run of a coordinator.
pub(crate) struct GuessedAddress {
    pub address: Ipv4Addr,
    history: AddressHistory,
}

impl GuessedAddress {
    /// Chooses the address, and records it. A problem with the file is only reported, because a
    /// coordinator must also start on a full disk.
    pub fn choose(data_dir: &LockedDataDir) -> GuessedAddress {
        let saved = saved_membership::read(data_dir.path(), HISTORY_FILE).unwrap_or_else(|error| {
            note!(
                "warning: could not read this coordinator's previous address, so a new one will be \
                 chosen: {error:#}"
            );
            None
        });
        let saved: AddressHistory = saved.unwrap_or_default();

        let machine = MachineAddresses::read(&saved.preferred);
        let mut history = saved.clone();
        let address = history.choose(&machine).unwrap_or_else(|| machine.guess());

        if history != saved
            && let Err(error) = saved_membership::write(data_dir, HISTORY_FILE, &history)
        {
            note!(
                "warning: the coordinator uses the address {address}, but could not save it for \
                 its next start: {error:#}"
            );
        }
        GuessedAddress { address, history }
    }

    /// The coordinator's other recorded addresses, which URLs in queued jobs may still contain.
    pub fn earlier(&self) -> Vec<String> {
        let recorded = self.history.preferred.iter().chain(&self.history.replaced);
        recorded.filter(|address| **address != self.address).map(Ipv4Addr::to_string).collect()
    }

    /// Waits until a new start would choose a better address, and returns it. Loopback and
    /// container bridges are never better, so a cable that is pulled for a moment changes nothing.
    pub async fn superseded(&self) -> Ipv4Addr {
        let watched = [&self.history.preferred[..], &[self.address]].concat();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;

            // An address that is not worth recording still follows a change in its own network.
            let machine = MachineAddresses::read(&watched);
            let chosen = self.history.clone().choose(&machine);
            let chosen = chosen.or_else(|| machine.successor_of(self.address));
            if let Some(address) = chosen.filter(|address| *address != self.address) {
                return address;
            }
        }
    }
}

/// What the choice needs to know about the machine.
struct MachineAddresses {
    /// The recorded addresses that the machine still has.
    kept: Vec<Ipv4Addr>,
    on_default_route: Option<Ipv4Addr>,
    networks: Vec<LocalNetwork>,
}

impl MachineAddresses {
    fn read(recorded: &[Ipv4Addr]) -> MachineAddresses {
        let kept = recorded.iter().copied().filter(|address| local_networks::has_address(*address));
        MachineAddresses {
            kept: kept.collect(),
            on_default_route: local_networks::default_route_address(),
            networks: local_networks::local_networks(),
        }
    }

    fn guess(&self) -> Ipv4Addr {
        local_networks::guess_address(self.on_default_route, &self.networks)
    }

    /// The guess, unless it is loopback or belongs to a virtual device that the default route does
    /// not use, such as a container bridge.
    fn lasting_guess(&self) -> Option<Ipv4Addr> {
        let has_physical_network = self.networks.iter().any(|network| network.route.is_physical);
        let is_lasting = self.on_default_route.is_some() || has_physical_network;
        Some(self.guess()).filter(|address| is_lasting && !address.is_loopback())
    }

    /// `recorded` if the machine still has it, or else the machine's address in the same network.
    fn successor_of(&self, recorded: Ipv4Addr) -> Option<Ipv4Addr> {
        if self.kept.contains(&recorded) {
            return Some(recorded);
        }

        let is_same_network = |network: &&LocalNetwork| {
            network.route.contains(recorded) && network.route.contains(network.own_address)
        };
        self.networks.iter().find(is_same_network).map(|network| network.own_address)
    }
}

/// The content of [`HISTORY_FILE`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct AddressHistory {
    /// The latest address in each network that the coordinator has used, oldest network first.
    preferred: Vec<Ipv4Addr>,
    /// The addresses that another one in the same network has replaced, oldest first.
    replaced: Vec<Ipv4Addr>,
}

impl AddressHistory {
    /// Returns the address to advertise, and records it. `None` if the machine has no address that
    /// is worth recording. Pure.
    fn choose(&mut self, machine: &MachineAddresses) -> Option<Ipv4Addr> {
        for recorded in &mut self.preferred {
            let Some(successor) = machine.successor_of(*recorded) else { continue };
            if successor != *recorded {
                push_bounded(&mut self.replaced, std::mem::replace(recorded, successor));
            }
            return Some(successor);
        }

        let address = machine.lasting_guess()?;
        push_bounded(&mut self.preferred, address);
        Some(address)
    }
}

/// Appends an address, and drops the oldest if the list is full.
fn push_bounded(list: &mut Vec<Ipv4Addr>, address: Ipv4Addr) {
    list.retain(|other| *other != address);
    list.push(address);
    list.drain(..list.len().saturating_sub(ADDRESSES_MAX));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::local_networks::Route;

    /// A machine with these addresses, each in a network of 256. `default:` marks the address on
    /// the default route, and `bridge:` one on a virtual device.
    fn machine(description: &str) -> MachineAddresses {
        let mask = Ipv4Addr::new(255, 255, 255, 0);
        let mut machine =
            MachineAddresses { kept: Vec::new(), on_default_route: None, networks: Vec::new() };

        for word in description.split_whitespace() {
            let (kind, address) = word.split_once(':').unwrap_or(("card", word));
            let own_address: Ipv4Addr = address.parse().unwrap();
            let route =
                Route { destination: own_address & mask, mask, is_physical: kind != "bridge" };

            machine.kept.push(own_address);
            machine.networks.push(LocalNetwork { route, own_address });
            if kind == "default" {
                machine.on_default_route = Some(own_address);
            }
        }
        machine
    }

    /// Lets one coordinator choose on each machine in turn. An empty choice is not recorded.
    fn check(steps: &[(&str, &str)]) -> AddressHistory {
        let mut history = AddressHistory::default();
        for (description, expected) in steps {
            let chosen = history.choose(&machine(description));
            assert_eq!(chosen, expected.parse().ok(), "{description}");
        }
        history
    }

    #[test]
    fn a_new_default_route_changes_nothing() {
        check(&[("10.0.0.1", "10.0.0.1"), ("default:172.16.0.9 10.0.0.1", "10.0.0.1")]);
    }

    #[test]
    fn the_first_network_wins_again_even_with_a_new_address() {
        let history = check(&[
            ("10.0.0.1", "10.0.0.1"),
            ("default:172.16.0.9", "172.16.0.9"),
            ("default:172.16.0.9 10.0.0.1", "10.0.0.1"),
            ("default:172.16.0.9 10.0.0.2", "10.0.0.2"),
        ]);
        assert_eq!(history.replaced, [Ipv4Addr::new(10, 0, 0, 1)]);
    }

    #[test]
    fn loopback_and_container_bridges_are_not_recorded() {
        check(&[
            ("", ""),
            ("bridge:172.17.0.1", ""),
            ("default:10.0.0.1 bridge:172.17.0.1", "10.0.0.1"),
            ("bridge:172.17.0.1", ""),
        ]);
    }

    #[test]
    fn the_history_is_bounded() {
        let mut history = AddressHistory::default();
        for network in 0..9 {
            for host in 1..9 {
                history.choose(&machine(&format!("10.0.{network}.{host}")));
            }
        }

        assert_eq!(history.preferred, [5, 6, 7, 8].map(|third| Ipv4Addr::new(10, 0, third, 8)));
        assert_eq!(history.replaced, [4, 5, 6, 7].map(|host| Ipv4Addr::new(10, 0, 8, host)));
    }
}
