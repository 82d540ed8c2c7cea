//! Remembers removed account keys.
//!
//! Waiting tasks and start tasks hold URLs that were signed with them. The leader must still
//! recognise those URLs as the cluster's own, or workers would take the files to another host.
//! Authentication never reads these rows.
//!
//! Versions 15 to 18 keep only the last keys, and also the last Blob endpoints.

use super::cluster::Cluster;
use lote_types::model::AccountId;

impl Cluster {
    /// The keys that were removed from the account, newest first. They grant nothing.
    pub fn removed_keys(&self, account: AccountId) -> &[Vec<u8>] {
        self.accounts.get(&account).map_or(&[], |account| &account.removed_keys)
    }
}

#[cfg(test)]
mod tests {
    use crate::state::Action;
    use crate::state::cluster_version::ClusterVersion;
    use crate::state::records::REMEMBERED_MAX;
    use crate::state::testing::{ACCOUNT, World};

    #[test]
    fn each_version_remembers_by_its_own_rules() {
        for (version, keys, endpoints) in [
            (ClusterVersion::V14, 0, 0),
            (ClusterVersion::V18, REMEMBERED_MAX, 1),
            (ClusterVersion::V19, 20, 0),
        ] {
            let mut w = World::unsaid();
            w.ok(Action::VersionRaise { to: version, witnesses: Vec::new() });
            for number in 0..20 {
                w.rotate_key(&[number]);
            }
            w.found_cluster("first", "https://a:1");
            w.found_cluster("restored", "https://b:1");

            let cluster = w.reload();
            assert_eq!(cluster.removed_keys(ACCOUNT).len(), keys, "{version}");
            assert_eq!(cluster.members.former_blob_endpoints().len(), endpoints, "{version}");
        }
    }
}
