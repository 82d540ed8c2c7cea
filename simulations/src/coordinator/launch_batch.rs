//! Builds the task chunks and node grants for hosts from the in-memory state and stored task specs,
//! as the real coordinator does.

use crate::planted_bugs::Sabotage;
use crate::simulation::World;
use lote_core::scheduling::{Catalogue, GangMember, LaunchBatch};
use lote_core::state::{Cluster, read_task_spec};
use lote_types::model::{AttemptRef, NodeKey};
use lote_types::protocol::codec;
use lote_types::protocol::host::{AttemptRole, LeaderMessage, NodeGrant};

/// Builds the message that assigns attempts to a node, skipping attempts that are no longer valid.
/// `row` reads a stored row by key.
pub fn launch_message<'a>(
    cluster: &Cluster,
    row: impl Fn(&[u8]) -> Option<&'a [u8]>,
    node: NodeKey,
    attempts: &[AttemptRef],
) -> Option<LeaderMessage> {
    LaunchBatch::for_attempts(cluster, attempts).into_message(node, |entry| {
        let task = entry.whole().task;
        let stored =
            || read_task_spec(entry.account, task, |key| Ok::<_, codec::Error>(row(key))).ok()?;
        let mut spec =
            entry.spec.clone().or_else(|| cluster.array_task_spec(task)).or_else(stored)?;
        let shape =
            |(_, member): &(_, GangMember)| member.rewrite_spec(&mut spec, &Catalogue::default());
        let part = entry.member.as_ref().map_or(AttemptRole::Whole, shape);
        Some((spec, part))
    })
}

/// Builds the grant that tells a host to run this node.
pub fn node_grant(world: &World, cluster: &Cluster, node: NodeKey) -> Option<NodeGrant> {
    let extra_slots = u16::from(world.has_bug(Sabotage::CountSlotsWrong));
    let record = cluster.node(node)?;
    let pool = cluster.pool(record.pool)?;
    Some(NodeGrant {
        node,
        node_id: record.id.clone(),
        pool_id: pool.id.to_string(),
        account: record.account,
        account_name: cluster.account(record.account)?.name.clone(),
        account_url: "http://simulated".to_owned(),
        dedicated: record.dedicated,
        slots: record.slots + extra_slots,
        cores: 1,
        start_task: pool.spec.start_task.clone(),
    })
}
