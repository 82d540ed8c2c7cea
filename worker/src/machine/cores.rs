//! Chooses the cores of a task: on one socket if they fit there, and with the hyper-threads of a
//! physical core together.
//!
//! Lote's "core" is a logical CPU as the kernel numbers it, that is, a hyper-thread.

use lote_keeper::isolation::core_pinning::allowed;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A socket, and a physical core in it.
type CoreLocation = (i64, i64);

#[derive(Debug, Default)]
pub(super) struct Cores {
    /// For each core: its socket and physical core, and how many tasks have reserved it.
    by_number: BTreeMap<u32, (CoreLocation, u32)>,
}

impl Cores {
    pub fn detect() -> Cores {
        let read = |core: u32, name: &str| {
            std::fs::read_to_string(format!("/sys/devices/system/cpu/cpu{core}/topology/{name}"))
                .ok()
        };
        // Ids of physical cores repeat on some processors, so a physical core is named by its first
        // thread.
        let first_number = |text: String| text.split([',', '-', '\n']).next()?.parse().ok();
        let location = |core| {
            let socket = read(core, "physical_package_id").and_then(first_number).unwrap_or(0);
            (
                socket,
                read(core, "thread_siblings_list")
                    .and_then(first_number)
                    .unwrap_or(i64::from(core)),
            )
        };
        Cores { by_number: allowed().into_iter().map(|core| (core, (location(core), 0))).collect() }
    }

    pub fn choose(&self, count: u32) -> Vec<u32> {
        if count == 0 {
            return Vec::new();
        }

        let mut uses_per_physical: BTreeMap<CoreLocation, u32> = BTreeMap::new();
        self.by_number
            .values()
            .for_each(|(location, uses)| *uses_per_physical.entry(*location).or_default() += uses);
        let mut free_per_socket: BTreeMap<i64, u32> = BTreeMap::new();
        for (location, _) in self.by_number.values() {
            *free_per_socket.entry(location.0).or_default() +=
                u32::from(uses_per_physical[location] == 0);
        }

        let fullest_that_fits = free_per_socket
            .iter()
            .filter(|(_, free_per_socket)| **free_per_socket >= count)
            .min_by_key(|(_, free_per_socket)| **free_per_socket);
        let best_socket = fullest_that_fits.map(|(socket, _)| *socket);

        let mut cores: Vec<u32> = self.by_number.keys().copied().collect();
        cores.sort_by_cached_key(|core| {
            let (location, uses) = self.by_number[core];
            (
                uses,
                uses_per_physical[&location],
                best_socket != Some(location.0),
                Reverse(free_per_socket[&location.0]),
                location,
            )
        });
        cores.truncate(count as usize);
        cores.sort_unstable();
        cores
    }

    pub fn add_uses(&mut self, cores: &[u32], delta: i32) {
        for core in cores {
            self.by_number
                .entry(*core)
                .and_modify(|(_, uses)| *uses = uses.saturating_add_signed(delta));
        }
    }

    /// The cores that no task has reserved. Empty stands for all, so tasks still run while every
    /// core is reserved.
    pub fn shared(&self) -> Vec<u32> {
        let free: Vec<u32> = self
            .by_number
            .iter()
            .filter(|(_, (_, uses))| *uses == 0)
            .map(|(core, _)| *core)
            .collect();
        if free.len() == self.by_number.len() { Vec::new() } else { free }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two sockets of four physical cores. Even cores are on the first socket, and 8 to 15 are the
    /// siblings of 0 to 7.
    fn taken(counts: &[u32]) -> (Vec<Vec<u32>>, Cores) {
        let all = (0..16).map(|core| (core, ((i64::from(core % 2), i64::from(core % 8)), 0)));
        let mut cores = Cores { by_number: all.collect() };
        let take = |count: &u32| {
            let chosen = cores.choose(*count);
            cores.add_uses(&chosen, 1);
            chosen
        };
        (counts.iter().map(take).collect(), cores)
    }

    #[test]
    fn a_task_gets_whole_physical_cores_of_one_socket() {
        assert_eq!(
            taken(&[4, 6, 2, 4]).0,
            [vec![0, 2, 8, 10], vec![1, 3, 5, 9, 11, 13], vec![7, 15], vec![4, 6, 12, 14]]
        );
        assert_eq!(taken(&[2, 10]).0[1], [1, 2, 3, 5, 7, 9, 10, 11, 13, 15]);
    }

    #[test]
    fn two_tasks_share_a_physical_core_only_when_none_is_free() {
        let (chosen, cores) = taken(&[1; 9]);
        assert_eq!(chosen.concat(), [0, 2, 4, 6, 1, 3, 5, 7, 8]);
        assert_eq!(cores.shared(), (9..16).collect::<Vec<_>>());
    }
}
