//! Builds the task chunks and node grants for hosts from the in-memory state and stored task specs,
//! as the real coordinator does.

use crate::sabotage::Sabotage;
use crate::simulation::World;
use lote_core::scheduling::{Catalogue, GangMember, LaunchBatch};
use lote_core::state::{Cluster, read_task_spec};
use lote_types::model::{AttemptRef, NodeKey};
use lote_types::protocol::codec;
use lote_types::protocol::host::{LeaderMessage, NodeGrant, Part};

/// Builds the message that assigns attempts to a node, skipping attempts that are no longer valid.
/// `row` reads a stored row by key.
pub fn launch<'a>(
    cluster: &Cluster,
    row: impl Fn(&[u8]) -> Option<&'a [u8]>,
    node: NodeKey,
    attempts: &[AttemptRef],
) -> Option<LeaderMessage> {
    LaunchBatch::of(cluster, attempts).into_message(node, |one| {
        let task = one.whole().task;
        let stored =
            || read_task_spec(one.account, task, |key| Ok::<_, codec::Error>(row(key))).ok()?;
        let mut spec =
            one.spec.clone().or_else(|| cluster.array_task_spec(task)).or_else(stored)?;
        let shape = |(_, member): &(_, GangMember)| member.shape(&mut spec, &Catalogue::default());
        let part = one.member.as_ref().map_or(Part::Whole, shape);
        Some((spec, part))
    })
}

/// Builds the grant that tells a host to run this node.
pub fn grant(world: &World, cluster: &Cluster, node: NodeKey) -> Option<NodeGrant> {
    let extra = u16::from(world.is_sabotaged(Sabotage::CountSlotsWrong));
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
        slots: record.slots + extra,
        cores: 1,
        start_task: pool.spec.start_task.clone(),
    })
}
