//! Checks that the account's nodes never have more cores than the quota that the user has set, even
//! if two pools grow at once or the leader changes (`pools-and-nodes.md` §6.5).

use crate::workload::ACCOUNT;
use lote_core::scheduling::NodeTotals;
use lote_core::state::Cluster;

pub fn check(cluster: &Cluster, quota: u32) -> Result<(), String> {
    let NodeTotals { nodes, cores } = NodeTotals::of_account(cluster, ACCOUNT);
    if cores > quota {
        return Err(format!("{nodes} nodes have {cores} cores, but the quota is {quota}"));
    }
    Ok(())
}
