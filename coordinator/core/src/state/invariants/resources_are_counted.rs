//! Checks that tasks hold the machine resources and named limits that their jobs request, that no
//! machine is overcommitted, that only current attempts are storing, and that the failure groups
//! match the failed tasks.

use super::super::cluster::Cluster;
use super::super::records::AwaitedEnd;
use super::{PreviousState, ensure};

pub(super) fn check(before: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    let actual = &cluster.resource_accounting.taken;
    let expected = cluster.taken_from_records();
    ensure(*actual == expected, || format!("{actual:?} is taken, by the tasks {expected:?}"))?;

    let actual_by_user = cluster.held_from_counters();
    let expected = cluster.held_from_records();
    ensure(actual_by_user == expected, || {
        format!("people have {actual_by_user:?}, by the tasks {expected:?}")
    })?;

    // A mark that outlived its attempt would stay for ever, or let a command run uncounted.
    for (key, attempt) in &cluster.storing {
        let is_current = cluster.task(*key).is_some_and(|task| {
            task.attempt == *attempt
                && (task.held_by().is_some() || task.ending == Some(AwaitedEnd::Lost))
        });
        ensure(is_current, || format!("task {key} is marked as storing after its attempt"))?;
    }

    // Check this only in tests that check after every command. Elsewhere a restarted worker may
    // report a smaller machine.
    if before.every_step
        && let Some(host) = cluster.hosts.keys().find(|host| cluster.is_overcommitted(**host))
    {
        return Err(format!("the machine of host {host} is promised twice: {actual:?}"));
    }

    cluster.check_failures()
}
