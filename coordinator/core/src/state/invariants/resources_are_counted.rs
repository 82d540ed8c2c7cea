//! Checks that tasks hold the machine resources and named limits that their jobs request, that no
//! machine is overcommitted, that only current attempts are storing, and that the failure groups
//! match the failed tasks.

use super::super::cluster::Cluster;
use super::PreviousState;
use crate::state::subjects::ensure;

pub(super) fn check(before: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    let actual = cluster.usage.taken();
    let expected = cluster.taken_from_records();
    ensure(*actual == expected, || format!("{actual:?} is taken, by the tasks {expected:?}"))?;

    let actual_by_user = cluster.held_from_counters();
    let expected = cluster.held_from_records();
    ensure(actual_by_user == expected, || {
        format!("people have {actual_by_user:?}, by the tasks {expected:?}")
    })?;

    cluster.tasks.check_attempts()?;

    // Check this only in tests that check after every command. Elsewhere a restarted worker may
    // report a smaller machine.
    if before.every_step
        && let Some(host) =
            cluster.hosts().map(|host| host.key).find(|host| cluster.is_overcommitted(*host))
    {
        return Err(format!("the machine of host {host} is promised twice: {actual:?}"));
    }

    cluster.jobs.check_failures(&cluster.tasks)
}
