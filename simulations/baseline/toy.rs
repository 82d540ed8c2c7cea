//! The baseline for `cargo xtask bench sim`: the simulator's workload on a plain event loop without
//! Lote. Ten thousand nodes run a million tasks; a task is two integers, a message is an event, and
//! nothing is written, checked or lost. The simulator's timings are reported as multiples of this
//! baseline, so they can be compared between machines.
//!
//! One file without dependencies, compiled by `rustc` itself.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Instant;

const NODES: usize = 10_000;
const SLOTS: u8 = 4;
const TASKS: u32 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// The node receives the task.
    Assigned {
        node: u32,
        task: u32,
    },
    Started {
        node: u32,
        task: u32,
    },
    Ended {
        node: u32,
        task: u32,
    },
    /// The coordinator receives the report of the task's start.
    StartReported {
        task: u32,
    },
    EndReported {
        node: u32,
        task: u32,
    },
    /// The node receives the acknowledgement of its report.
    Acknowledged {
        node: u32,
    },
}

struct World {
    now_ms: u64,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    put_in: u64,
    chance: u64,
}

impl World {
    fn after(&mut self, delay_ms: u64, event: Event) {
        self.put_in += 1;
        self.events.push(Reverse((self.now_ms + delay_ms, self.put_in, event)));
    }

    /// Uniform in `0..bound` (splitmix64).
    fn below(&mut self, bound: u64) -> u64 {
        self.chance = self.chance.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.chance;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }
}

fn main() {
    let begun = Instant::now();
    let mut world = World { now_ms: 0, events: BinaryHeap::new(), put_in: 0, chance: 1 };
    let mut waiting: VecDeque<u32> = (0..TASKS).collect();
    let mut free = vec![SLOTS; NODES];
    let mut started = vec![0_u64; TASKS as usize];
    let mut ended = vec![0_u64; TASKS as usize];
    let mut unacknowledged = vec![0_u32; NODES];
    let mut events = 0_u64;
    let mut completed = 0_u32;
    let give = |world: &mut World, free: &mut [u8], waiting: &mut VecDeque<u32>, node: u32| {
        while free[node as usize] > 0
            && let Some(task) = waiting.pop_front()
        {
            free[node as usize] -= 1;
            let way_ms = world.below(3);
            world.after(way_ms, Event::Assigned { node, task });
        }
    };
    (0..NODES as u32).for_each(|node| give(&mut world, &mut free, &mut waiting, node));
    while let Some(Reverse((at_ms, _, event))) = world.events.pop() {
        world.now_ms = at_ms;
        events += 1;
        let way_ms = world.below(3);
        match event {
            Event::Assigned { node, task } => world.after(way_ms, Event::Started { node, task }),
            Event::Started { node, task } => {
                started[task as usize] = at_ms;
                let run_ms = world.below(20_000);
                world.after(way_ms, Event::StartReported { task });
                world.after(run_ms, Event::Ended { node, task });
            }
            Event::StartReported { task } => assert!(started[task as usize] <= at_ms),
            Event::Ended { node, task } => {
                ended[task as usize] = at_ms;
                unacknowledged[node as usize] += 1;
                world.after(way_ms, Event::EndReported { node, task });
            }
            Event::EndReported { node, task } => {
                assert!(started[task as usize] <= ended[task as usize]);
                completed += 1;
                free[node as usize] += 1;
                give(&mut world, &mut free, &mut waiting, node);
                world.after(way_ms, Event::Acknowledged { node });
            }
            Event::Acknowledged { node } => unacknowledged[node as usize] -= 1,
        }
    }
    assert!(completed == TASKS && unacknowledged.iter().all(|count| *count == 0));
    // Print the nanoseconds per event for `cargo xtask bench sim`.
    println!("{}", begun.elapsed().as_nanos() as u64 / events);
}
