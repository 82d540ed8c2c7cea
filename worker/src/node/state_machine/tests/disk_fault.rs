//! A node whose disk fails and heals.

use super::*;

impl Bench {
    fn disk_is(&mut self, at: u64, state: DiskState, expected: &[&str]) {
        self.check(at, |machine, now| machine.on_disk_state(now, state), expected);
    }
}

#[test]
fn a_fault_returns_queued_tasks_and_kills_none() {
    let mut bench = Bench::ready(1);
    bench.chunk(10, vec![launch(1, 1), launch(2, 1)], &["start 1"]);
    bench.disk_is(15, DiskState::Full, &[]);

    bench.disk_is(20, DiskState::Failed, &["Unusable", "report 2 killed", "ask 0"]);
    bench.chunk(30, vec![launch(3, 1), launch(4, 0)], &["report 3 killed 4 killed"]);
    bench.disk_is(40, DiskState::Good, &["Ready", "ask 1"]);
}

#[test]
fn a_healed_disk_does_not_open_a_full_node() {
    let mut bench = Bench::ready(1);
    bench.check(10, |machine, now| machine.on_disk(now, true), &["Unusable", "ask 0"]);
    bench.disk_is(20, DiskState::Stalled, &["Unusable"]);
    bench.disk_is(30, DiskState::Good, &["Unusable"]);
}

#[test]
fn a_lost_start_task_waits_for_the_disk() {
    let mut bench = Bench::granted(grant(1, start_task(0, true)));
    bench.machine.on_directories(bench.now(), Ok(()));
    bench.disk_is(10, DiskState::ReadOnly, &["WaitingForStartTask"]);
    bench.machine.on_start_task_ended(bench.now(), lost("the disk"));
    assert_eq!(bench.next_tick(), None);
    bench.tick(5_000, &[]);

    bench.disk_is(6_000, DiskState::Good, &["WaitingForStartTask"]);
    bench.tick(6_000, &["run start task 2", "WaitingForStartTask"]);
}
