//! Chooses the cores of a task: on one socket if they fit there, and with the hyper-threads of a
//! physical core together.
//!
//! Lote's "core" is a logical CPU as the kernel numbers it, that is, a hyper-thread.

use lote_keeper::cores::allowed;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A socket, and a physical core in it.
type Place = (i64, i64);

#[derive(Debug, Default)]
pub(super) struct Cores {
    /// For each core: its socket and physical core, and how many tasks have reserved it.
    all: BTreeMap<u32, (Place, u32)>,
}

impl Cores {
    pub fn here() -> Cores {
        let read = |core: u32, name: &str| {
            std::fs::read_to_string(format!("/sys/devices/system/cpu/cpu{core}/topology/{name}"))
                .ok()
        };
        // Ids of physical cores repeat on some processors, so a physical core is named by its first
        // thread.
        let first = |text: String| text.split([',', '-', '\n']).next()?.parse().ok();
        let place = |core| {
            let socket = read(core, "physical_package_id").and_then(first).unwrap_or(0);
            (socket, read(core, "thread_siblings_list").and_then(first).unwrap_or(i64::from(core)))
        };
        Cores { all: allowed().into_iter().map(|core| (core, (place(core), 0))).collect() }
    }

    pub fn choose(&self, count: u32) -> Vec<u32> {
        if count == 0 {
            return Vec::new();
        }

        let mut of_physical: BTreeMap<Place, u32> = BTreeMap::new();
        self.all.values().for_each(|(place, uses)| *of_physical.entry(*place).or_default() += uses);
        let mut room: BTreeMap<i64, u32> = BTreeMap::new();
        for (place, _) in self.all.values() {
            *room.entry(place.0).or_default() += u32::from(of_physical[place] == 0);
        }

        let fullest_that_fits =
            room.iter().filter(|(_, room)| **room >= count).min_by_key(|(_, room)| **room);
        let best = fullest_that_fits.map(|(socket, _)| *socket);

        let mut cores: Vec<u32> = self.all.keys().copied().collect();
        cores.sort_by_cached_key(|core| {
            let (place, uses) = self.all[core];
            (uses, of_physical[&place], best != Some(place.0), Reverse(room[&place.0]), place)
        });
        cores.truncate(count as usize);
        cores.sort_unstable();
        cores
    }

    pub fn count(&mut self, cores: &[u32], by: i32) {
        for core in cores {
            self.all.entry(*core).and_modify(|(_, uses)| *uses = uses.saturating_add_signed(by));
        }
    }

    /// The cores that no task has reserved. Empty stands for all, so tasks still run while every
    /// core is reserved.
    pub fn shared(&self) -> Vec<u32> {
        let free: Vec<u32> =
            self.all.iter().filter(|(_, (_, uses))| *uses == 0).map(|(core, _)| *core).collect();
        if free.len() == self.all.len() { Vec::new() } else { free }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two sockets of four physical cores. Even cores are on the first socket, and 8 to 15 are the
    /// siblings of 0 to 7.
    fn taken(counts: &[u32]) -> (Vec<Vec<u32>>, Cores) {
        let all = (0..16).map(|core| (core, ((i64::from(core % 2), i64::from(core % 8)), 0)));
        let mut cores = Cores { all: all.collect() };
        let take = |count: &u32| {
            let chosen = cores.choose(*count);
            cores.count(&chosen, 1);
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
