//! How temporary workers end, and what becomes of their tasks.

use super::*;
use crate::leader::host_messages::{MessageHandling, translate};
use crate::leader::{Hosts, HostsEffect, LeaderTime, TICK_MS};
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::{ClusterVersion, RefusalCode};
use lote_types::protocol::host::HostMessage;
use std::collections::BTreeSet;

const LEASE_MS: u64 = 10_000;

/// Lets a new leader, to which only `desk` connects, work for this time.
fn lead_for(queue: &mut Queue, duration_ms: u64) {
    let mut hosts = Hosts::new(LeaderTime { time: queue.w.now, ms: 0 }, LEASE_MS, &queue.w.cluster);
    for tick in 1..=duration_ms / TICK_MS {
        queue.w.pass_ms(TICK_MS);
        let now = LeaderTime { time: queue.w.now, ms: tick * TICK_MS };
        hosts.on_hello(now, queue.desk, 1, BootId(1));

        for effect in hosts.on_tick(now, &queue.w.cluster) {
            let HostsEffect::Propose(proposal) = effect else { continue };
            for action in proposal.actions() {
                let _ = queue.w.act(action);
            }
            hosts.on_answer(now, &queue.w.cluster, &proposal, true);
        }
    }
    queue.settle();
}

/// A queue in which a worker of `uni` runs one task.
fn busy_queue(limit_ms: Option<u64>) -> (Queue, HostKey, TaskKey) {
    make_busy(Queue::new(), limit_ms)
}

fn make_busy(mut queue: Queue, limit_ms: Option<u64>) -> (Queue, HostKey, TaskKey) {
    let host = queue.start_allocation("1", limit_ms);
    let task = queue.submit(Job::new("j", "uni", cores(1)));
    queue.dispatch();
    (queue, host, task)
}

fn assert_requeued_without_a_retry(queue: &Queue, task: TaskKey, cause: RestartCause) {
    let record = queue.w.record(task);
    assert_eq!((record.place, record.retry_count), (TaskPlace::Ready, 0));
    assert_eq!(queue.w.cluster.restart_cause(task), Some(cause));
}

#[test]
fn a_worker_gives_its_task_back_and_leaves() {
    let (mut queue, host, task) = busy_queue(Some(HOUR_MS));
    let node = queue.w.record(task).held_by().unwrap();
    let cause = RestartCause::WorkerStopped;
    queue.end(task, AttemptOutcome::Interrupted { exit_code: Some(143), cause });

    let leave = Action::HostLeft { host };
    assert_eq!(
        translate(&queue.w.cluster, host, HostMessage::Leave),
        MessageHandling::Propose { account: keys::CLUSTER, actions: vec![leave.clone()] }
    );
    queue.w.ok(leave);
    queue.settle();

    assert_requeued_without_a_retry(&queue, task, cause);
    assert!(queue.w.cluster.host(host).is_none() && queue.w.cluster.member("1").is_none());
    assert_eq!(queue.w.cluster.host_of_node(node).unwrap().name, "1");

    let next = queue.start_allocation("2", Some(HOUR_MS));
    queue.dispatch();
    assert_eq!(queue.host_of(task), Some(next));
}

#[test]
fn a_lasting_worker_cannot_leave() {
    let mut queue = Queue::new();
    let host = queue.desk;
    assert_eq!(translate(&queue.w.cluster, host, HostMessage::Leave), MessageHandling::Nothing);
    for action in [Action::HostLeft { host }, Action::HostForgetDue { host }] {
        assert_eq!(code(queue.w.act(action)), RefusalCode::Fenced);
    }
}

#[test]
fn a_task_waits_beyond_its_workers_end_and_its_delivered_outcome_counts() {
    let (mut queue, host, task) = busy_queue(Some(HOUR_MS));
    lead_for(&mut queue, MINUTE_MS);
    assert_eq!(queue.w.cluster.wait_for_host_ms(host), Some(25 * HOUR_MS));

    // The workstation sleeps for a month.
    queue.pass_ms(30 * 24 * HOUR_MS);
    lead_for(&mut queue, MINUTE_MS);
    assert_eq!(queue.host_of(task), Some(host));

    queue.end(task, AttemptOutcome::Exited { exit_code: 0, upload: None });
    queue.change_uni(RemoteChange::AllocationEnded("1".parse().unwrap()));
    assert!(queue.w.record(task).ended.is_some());
    assert_eq!(queue.w.cluster.restart_cause(task), None);
}

fn busy_queue_of_version_13() -> (Queue, HostKey, TaskKey) {
    let mut world = World::unsaid();
    world.ok(Action::VersionRaise { to: ClusterVersion::V13, witnesses: Vec::new() });
    make_busy(Queue::in_world(world), Some(HOUR_MS))
}

#[test]
fn an_upgrade_extends_the_wait_for_a_worker_that_is_already_unreachable() {
    let (mut queue, host, task) = busy_queue_of_version_13();
    lead_for(&mut queue, MINUTE_MS);
    queue.w.ok(Action::VersionRaise { to: ClusterVersion::V14, witnesses: Vec::new() });
    assert!(queue.w.reload().deadlines().eq(queue.w.cluster.deadlines()));

    queue.pass_ms(2 * HOUR_MS);
    assert_eq!(queue.host_of(task), Some(host));
}

#[test]
fn in_version_13_a_task_waits_for_its_unreachable_worker_until_that_ends_whoever_leads() {
    let (mut queue, host, task) = busy_queue_of_version_13();
    lead_for(&mut queue, 20 * MINUTE_MS);
    queue.w.cluster = queue.w.reload();
    lead_for(&mut queue, 39 * MINUTE_MS);
    assert_eq!(queue.host_of(task), Some(host));

    lead_for(&mut queue, MINUTE_MS);
    assert_requeued_without_a_retry(&queue, task, RestartCause::HostLost);
    assert!(queue.w.cluster.host(host).is_none());
}

#[test]
fn a_task_stops_waiting_when_its_allocation_has_ended() {
    for limit_ms in [Some(HOUR_MS), None] {
        let (mut queue, host, task) = busy_queue(limit_ms);
        lead_for(&mut queue, 10 * MINUTE_MS);
        queue.change_uni(RemoteChange::AllocationEnded("another".parse().unwrap()));
        assert_eq!(queue.host_of(task), Some(host));

        queue.change_uni(RemoteChange::AllocationEnded("1".parse().unwrap()));
        assert_requeued_without_a_retry(&queue, task, RestartCause::HostLost);
        assert!(queue.w.cluster.host(host).is_none());
    }
}

#[test]
fn a_worker_that_reconnects_is_not_forgotten() {
    let (mut queue, host, task) = busy_queue(Some(HOUR_MS));
    lead_for(&mut queue, 10 * MINUTE_MS);
    queue.connect("1", temporary_machine("1", Some(50 * MINUTE_MS)));
    queue.pass_ms(HOUR_MS);
    assert_eq!(queue.host_of(task), Some(host));
}

#[test]
fn a_pod_is_lost_like_any_machine_and_forgotten_an_hour_later() {
    let mut queue = Queue::new();
    let host = queue.start_pod("pod", None);
    let mut job = Job::new("j", "", cores(3));
    job.spec.faults.may_overlap = true;
    let task = queue.submit(job);
    queue.dispatch();

    lead_for(&mut queue, 6 * MINUTE_MS);
    assert_requeued_without_a_retry(&queue, task, RestartCause::HostLost);
    assert!(queue.w.cluster.host(host).is_some());

    queue.pass_ms(HOUR_MS);
    assert!(queue.w.cluster.host(host).is_none());
}

#[test]
fn however_a_worker_ends_only_its_name_remains() {
    let endings: [fn(&mut Queue, HostKey); 5] = [
        |queue, host| _ = queue.w.ok(Action::HostLeft { host }),
        |queue, _| _ = queue.w.ok(Action::HostDrain { peer: "1".to_owned(), forced: false }),
        |queue, host| {
            queue.w.ok(Action::HostDrain { peer: "1".to_owned(), forced: true });
            queue.w.ok(Action::HostLost { host });
        },
        |queue, host| {
            queue.w.ok(Action::HostLost { host });
            queue.pass_ms(7 * 24 * HOUR_MS);
        },
        |queue, _| queue.change_uni(RemoteChange::Remove),
    ];

    for (index, end) in endings.into_iter().enumerate() {
        let (mut queue, host, task) = busy_queue(Some(HOUR_MS));
        let at = queue.w.now.plus_ms(2 * HOUR_MS);
        queue.w.ok(Action::HostDrainAt { peer: "1".to_owned(), at, reason: String::new() });
        end(&mut queue, host);
        queue.w.obey();
        queue.settle();

        let tables: BTreeSet<StoreTable> = queue
            .w
            .rows
            .keys()
            .filter_map(|key| keys::split(key))
            .filter(|(account, _, rest)| *account == keys::CLUSTER && *rest == host.0.to_be_bytes())
            .map(|(_, table, _)| table)
            .filter(|table| *table != StoreTable::DepartedHost)
            .collect();
        assert_eq!(tables, BTreeSet::from([StoreTable::ForgottenHost]), "ending {index}");
        assert_eq!(queue.w.cluster.remote_of_peer("1"), None, "ending {index}");
        assert_eq!(queue.w.cluster.deadlines().count(), 0, "ending {index}");
        assert_eq!(queue.w.record(task).place, TaskPlace::Ready, "ending {index}");
        assert_eq!(queue.w.pool_record("main").spec.target_dedicated, 1, "ending {index}");
    }
}
