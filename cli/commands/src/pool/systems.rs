//! `lote pool create --os`, and how the operating systems of a pool's nodes are shown.

use lote_api::capacity::inspect_pool_and_node::PoolDetails;
use lote_api::wording;
use lote_types::model::pools::node_system::system_name;
use std::collections::BTreeSet;

pub(super) fn parse_name(text: &str) -> Result<String, &'static str> {
    let name = system_name(text);
    if name.is_empty() || name.contains(['=', ':', '/', ',']) {
        return Err("expected the name of a system, such as 'ubuntu 22.04'; its image is chosen \
                    with the worker's --node-image");
    }
    Ok(name)
}

pub(super) fn has_own(pool: &PoolDetails) -> bool {
    pool.required_system.is_some() || pool.nodes.iter().any(|node| node.system.is_some())
}

/// Lists the different systems of the pool's nodes.
pub(super) fn describe(pool: &PoolDetails) -> String {
    if pool.nodes.is_empty() {
        return pool.required_system.clone().unwrap_or_else(|| "-".to_owned());
    }

    let systems: BTreeSet<String> =
        pool.nodes.iter().map(|node| wording::system(node.system.as_ref())).collect();
    Vec::from_iter(systems).join(", ")
}
