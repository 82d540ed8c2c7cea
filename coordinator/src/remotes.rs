//! The coordinator's side of remotes: ssh hosts and Slurm clusters that run the jobs which name
//! them.
//!
//! A process of the user holds each remote's ssh connection, and talks to the routes of
//! [`crate::api::native::cluster::remotes`]. The cluster's state has the remotes, their tokens and their
//! workers. This module adds the port at which those workers join ([`join_port`]), the connections'
//! latest reports ([`reports`]), and the rules that keep a remote apart from the rest of the
//! cluster.

mod credentials;
pub mod join_port;
pub mod reports;
mod summary;
#[cfg(test)]
pub(crate) mod tests;

use lote_core::state::Cluster;
use lote_shared::protocol_io::members::{Member, PeerRole};
use lote_types::model::RemoteName;

/// Checks that the cluster can have remotes. The error is a message for the user.
pub(crate) fn check_cluster(cluster: &Cluster) -> Result<(), String> {
    check_single_user(cluster)?;

    if cluster.coordinators().count() > 1 {
        let message = "Remotes work only in a cluster with one coordinator, and this cluster has \
                       several; add the remote to a personal queue (`lote up --detach`).";
        return Err(message.to_owned());
    }
    Ok(())
}

/// Checks that only the user who runs this coordinator uses the cluster. The error is a message
/// for the user.
pub(crate) fn check_single_user(cluster: &Cluster) -> Result<(), String> {
    let own_id = rustix::process::geteuid().as_raw();
    let Some(evidence) = sign_of_other_users(cluster, own_id) else { return Ok(()) };

    Err(format!(
        "Several users share this cluster ({evidence}), and a remote would run all their tasks \
         under one login; add the remote to a personal queue (`lote up --detach`)."
    ))
}

fn sign_of_other_users(cluster: &Cluster, own_id: u32) -> Option<&'static str> {
    if cluster.accounts().count() > 1 {
        return Some("it has several accounts");
    }

    let mut people = cluster.roster().map(|(_, person)| person);
    if people.any(|person| !person.is_removed && person.first_id != Some(own_id)) {
        return Some("users have signed in");
    }

    // A remote's worker chooses its labels itself, so they prove nothing.
    let mut local_hosts =
        cluster.present_hosts().filter(|host| cluster.remote_of_host(host.key).is_none());
    local_hosts
        .any(|host| host.capacity.runs_people())
        .then_some("a worker runs tasks as their owners")
}

/// The member list for a worker of `remote`: the coordinators, and the workers of the same remote.
/// The worker accepts only these as peers. `None` stands for the cluster's own machines.
pub(crate) fn visible_members(
    cluster: &Cluster,
    remote: Option<&RemoteName>,
    members: &[Member],
) -> Vec<Member> {
    let is_visible = |member: &&Member| {
        member.role == PeerRole::Coordinator || cluster.remote_of_peer(&member.peer) == remote
    };
    members.iter().filter(is_visible).cloned().collect()
}
