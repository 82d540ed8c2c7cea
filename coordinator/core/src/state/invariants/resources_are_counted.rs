//! Checks that tasks hold the machine resources and named limits that their jobs request, that no
//! machine is overcommitted, and that the failure groups match the failed tasks.

use super::super::cluster::Cluster;
use super::{PreviousState, ensure};

pub(super) fn check(before: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    let found = &cluster.supplies.taken;
    let expected = cluster.taken_by_records();
    ensure(*found == expected, || format!("{found:?} is taken, by the tasks {expected:?}"))?;

    let found_by_people = cluster.held_by_people();
    let expected = cluster.held_by_records();
    ensure(found_by_people == expected, || {
        format!("people have {found_by_people:?}, by the tasks {expected:?}")
    })?;

    // Check this only in tests that check after every command. Elsewhere a restarted worker may
    // report a smaller machine.
    if before.every_step
        && let Some(host) = cluster.hosts.keys().find(|host| cluster.is_overcommitted(**host))
    {
        return Err(format!("the machine of host {host} is promised twice: {found:?}"));
    }

    cluster.check_failures()
}
