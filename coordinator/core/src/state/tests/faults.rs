//! Jobs with fault rules: they outlive a lease, run once, or avoid the hosts on which they cannot
//! start.

use crate::state::stored_formats::protocols::FAULTS_PROTOCOL;
use crate::state::testing::*;
use crate::state::{Action, TaskPlace};
use lote_types::model::*;
use lote_types::protocol::host::PROTOCOL_LABEL;
use lote_types::spec::{JobProperties, JobSpec};

/// A pool with one node of four slots on each of `hosts` workers, which speak the current protocol.
pub(super) fn lab(hosts: usize) -> (World, Vec<NodeKey>) {
    let mut w = World::new();
    let pool = w.pool_with(pool_spec("p", 0, 4));
    w.resize("p", hosts.try_into().unwrap(), DeallocationOption::Requeue).unwrap();
    let nodes = (0..hosts).map(|number| {
        let host = w.host(&number.to_string(), 4);
        rejoin(&mut w, host, 1);
        let node = w.grant(pool, host, true);
        w.ready(node);
        node
    });
    let nodes = nodes.collect();
    (w, nodes)
}

pub(super) fn rejoin(w: &mut World, host: HostKey, boot: u64) {
    let name = w.cluster.host(host).unwrap().name.clone();
    let mut capacity = capacity(4);
    capacity.labels.push((PROTOCOL_LABEL.to_owned(), FAULTS_PROTOCOL.to_string()));
    w.ok(host_joined(&format!("peer-{name}"), &name, boot, capacity));
}

/// A job of this person, with one task.
pub(super) fn task_of(w: &mut World, person: &str, faults: FaultRules) -> TaskKey {
    let others = JobProperties::owned_by(person);
    w.job_with(JobSpec { faults, others, ..job_spec(person, "p") });
    w.task(person, "t")
}

fn cannot_enter(lack: InaccessibleResource) -> AttemptOutcome {
    let failure =
        SetupFailure { exit_code: 126, upload: None, reason: "no /home".to_owned(), lack };
    AttemptOutcome::SetupFailed(Box::new(failure))
}

const PLAIN: FaultRules = FaultRules {
    outlives_lease: false,
    may_overlap: false,
    runs_once: false,
    tries_other_hosts: false,
};
const OUTLIVES: FaultRules = FaultRules { outlives_lease: true, may_overlap: true, ..PLAIN };
const ONCE: FaultRules = FaultRules { runs_once: true, ..PLAIN };
pub(super) const TRIES: FaultRules = FaultRules { tries_other_hosts: true, ..PLAIN };

#[test]
fn a_task_outlives_the_lease_and_is_resumed_after_the_wait() {
    let (mut w, nodes) = lab(1);
    let node = nodes[0];
    let host = w.node(nodes[0]).host;
    let stays = task_of(&mut w, "ann", OUTLIVES);
    let stops = task_of(&mut w, "bob", FaultRules::default());
    let attempts = vec![w.run(node, stays), w.run(node, stops)];
    assert_eq!(w.cluster.wait_for_host_ms(host), Some(300_000));
    w.ok(Action::LeaseExpired { host });
    assert_eq!(
        [stays, stops].map(|task| w.record(task).place),
        [TaskPlace::Running { node }, TaskPlace::Ready]
    );
    w.ok(Action::HostLost { host });
    assert_eq!(w.cluster.restart_cause(stays), Some(RestartCause::HostLost));
    assert_eq!(w.record(stays).requeue_count, 0, "the counter of the Batch interface");

    rejoin(&mut w, host, 1);
    assert!(w.act(Action::Resume { node, boot: BootId(2), attempts: attempts.clone() }).is_err());
    w.ok(Action::Resume { node, boot: BootId(1), attempts });
    assert_eq!(
        [stays, stops].map(|task| w.record(task).place),
        [TaskPlace::Running { node }, TaskPlace::Ready]
    );
    assert_eq!([stays, stops].map(|task| w.cluster.restart_count(w.record(task))), [0, 1]);
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

#[test]
fn a_task_that_must_not_run_twice_starts_again_only_if_it_had_no_process() {
    let (mut w, nodes) = lab(1);
    let task = task_of(&mut w, "ann", ONCE);
    for (exit_code, state) in [(None, TaskState::Active), (Some(143), TaskState::Completed)] {
        let attempt = w.run(nodes[0], task);
        w.end(
            nodes[0],
            attempt,
            AttemptOutcome::Interrupted { exit_code, cause: RestartCause::WorkerStopped },
        );
        assert_eq!(w.record(task).state(), state);
    }
    assert_eq!(w.record(task).failure.as_deref(), Some(&RestartCause::WorkerStopped.as_failure()));
    let requeue = Action::TaskRequeue {
        job: job_id("ann"),
        task: task_id("t"),
        condition: Default::default(),
    };
    assert!(w.act(requeue).is_err());
}

#[test]
fn a_task_that_can_start_nowhere_fails_and_blames_no_host() {
    let (mut w, nodes) = lab(2);
    let task = task_of(&mut w, "ann", TRIES);
    let attempt = w.run(nodes[0], task);
    w.end(nodes[0], attempt, cannot_enter(InaccessibleResource::Path));
    assert!(w.assign(nodes[0], &[task]).is_empty());
    assert_eq!(w.reload().digest(), w.cluster.digest());
    let attempt = w.run(nodes[1], task);
    w.end(nodes[1], attempt, cannot_enter(InaccessibleResource::Path));
    assert_eq!((w.record(task).exit_code, w.record(task).retry_count), (Some(126), 0));
    assert_eq!(w.cluster.proven_start_failures(w.now).count(), 0);
    let next = w.task("ann", "next");
    assert_eq!(w.assign(nodes[0], &[next]).len(), 1);
}

#[test]
fn a_host_is_drained_if_two_people_lose_known_folders_but_never_more_than_half_of_a_pool() {
    let (mut w, nodes) = lab(3);
    let mut fail_on = |node: usize, person: &str, lack| {
        let task = task_of(&mut w, person, TRIES);
        let attempt = w.run(nodes[node], task);
        w.end(nodes[node], attempt, cannot_enter(lack));
        let attempt = w.run(nodes[2], task);
        w.exit(nodes[2], attempt, 0);
        w.cluster.planned_drain(w.node(nodes[node]).host).is_some()
    };
    assert!(!fail_on(0, "ann", InaccessibleResource::KnownFolder));
    assert!(!fail_on(0, "bob", InaccessibleResource::Path));
    assert!(fail_on(0, "cleo", InaccessibleResource::KnownFolder));
    assert!(
        !fail_on(1, "dora", InaccessibleResource::KnownFolder)
            && !fail_on(1, "emil", InaccessibleResource::KnownFolder)
    );
}
