//! Describes what is too old for this build to serve: the cluster's version, or workers.

use super::member_hosts;
use lote_core::state::Cluster;
use lote_core::state::cluster_version::OLDEST_SERVED;
use lote_types::protocol::host::OLDEST_PROTOCOL;

pub(super) fn describe(cluster: &Cluster) -> Vec<String> {
    let mut sentences = Vec::new();
    if let Some(version) = cluster.recorded_version().filter(|version| *version < OLDEST_SERVED) {
        sentences.push(format!(
            "no task starts until the cluster has been upgraded from version {version}; `lote \
             upgrade status` shows what the upgrade is waiting for"
        ));
    }

    let old_workers: Vec<&str> = member_hosts(cluster)
        .filter(|host| !cluster.host_speaks(host.key, OLDEST_PROTOCOL))
        .map(|host| host.name.as_str())
        .collect();
    if !old_workers.is_empty() {
        sentences.push(format!(
            "these workers cannot connect until you upgrade them: {}",
            old_workers.join(", ")
        ));
    }
    sentences
}
