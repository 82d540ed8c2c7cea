//! Remembers removed account keys.
//!
//! Waiting tasks and start tasks hold URLs that were signed with them. The leader must still
//! recognise those URLs as the cluster's own, or workers would take the files to another host.
//! Authentication never reads these rows.
//!
//! Versions 15 to 18 keep only the last keys, and also the last Blob endpoints.

use super::applying::apply_context::ApplyContext;
use super::cluster::Cluster;
use super::cluster_version::ClusterVersion;
use super::persistence::keys;
use super::records::MemberRecord;
use crate::state::stored_formats::since;
use lote_types::model::AccountId;

/// Below version 19, the number of remembered keys of each account, and of endpoints.
const REMEMBERED_MAX: usize = 16;

impl Cluster {
    /// The keys that were removed from the account, newest first. They grant nothing.
    pub fn removed_keys(&self, account: AccountId) -> &[Vec<u8>] {
        self.accounts.get(&account).map_or(&[], |account| &account.removed_keys)
    }

    pub(super) fn remember_removed_key(&mut self, context: &mut ApplyContext, key: &[u8]) {
        let id = context.account;
        let version = self.version();
        if version >= since::URL_HISTORY
            && let Some(account) = self.accounts.get_mut(&id)
        {
            remember(&mut account.removed_keys, key.to_vec(), version);
            context.put(keys::removed_keys(id), &account.removed_keys);
        }
    }

    /// Remembers the endpoint in a member's earlier record, unless a coordinator still serves it.
    pub(super) fn remember_endpoint(&mut self, context: &mut ApplyContext, earlier: &MemberRecord) {
        let Some(endpoints) = &earlier.endpoints else { return };
        let is_served = self
            .coordinators()
            .filter_map(|member| member.endpoints.as_ref())
            .any(|present| present.blob == endpoints.blob);

        let version = self.version();
        if (since::URL_HISTORY..ClusterVersion::V19).contains(&version) && !is_served {
            remember(&mut self.former_blob_endpoints, endpoints.blob.clone(), version);
            context.put(keys::former_blob_endpoints(), &self.former_blob_endpoints);
        }
    }
}

fn remember<T: PartialEq>(history: &mut Vec<T>, newest: T, version: ClusterVersion) {
    history.retain(|entry| *entry != newest);
    history.insert(0, newest);
    if version < ClusterVersion::V19 {
        history.truncate(REMEMBERED_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::REMEMBERED_MAX;
    use crate::state::Action;
    use crate::state::cluster_version::ClusterVersion;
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
            assert_eq!(cluster.former_blob_endpoints.len(), endpoints, "{version}");
        }
    }
}
