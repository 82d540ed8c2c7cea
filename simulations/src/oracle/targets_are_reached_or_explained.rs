//! Checks that, once the cluster is quiet, each pool has its target number of nodes or a resize
//! error (`pools-and-nodes.md`, resizing).

use lote_core::state::Cluster;

pub fn check(cluster: &Cluster) -> Result<(), String> {
    for pool in cluster.all_pools() {
        let nodes = cluster
            .nodes_of(pool.key, None)
            .filter(|node| node.dedicated && node.leaving.is_none());
        let nodes = nodes.count() as u64;
        let target = u64::from(pool.spec.target_dedicated);
        if nodes != target && pool.resize_errors.is_empty() {
            return Err(format!(
                "pool `{}` has {nodes} nodes instead of {target}, but reports no resize error",
                pool.id
            ));
        }
    }
    Ok(())
}
