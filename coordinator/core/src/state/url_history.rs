//! Remembers removed account keys and former Blob endpoints.
//!
//! Waiting tasks and start tasks hold URLs that were made with them. The leader must still
//! recognise those URLs as the cluster's own, or workers would take the files to another host.
//! Authentication never reads these rows.

use super::applying::apply_context::ApplyContext;
use super::cluster::Cluster;
use super::persistence::keys;
use super::records::MemberRecord;
use crate::state::stored_formats::since;
use lote_types::model::AccountId;

/// The number of keys that are remembered for each account, and of endpoints for the cluster.
const REMEMBERED_MAX: usize = 16;

impl Cluster {
    /// The keys that were last removed from the account, newest first. They grant nothing.
    pub fn removed_keys(&self, account: AccountId) -> &[Vec<u8>] {
        self.accounts.get(&account).map_or(&[], |account| &account.removed_keys)
    }

    /// The Blob endpoints that coordinators have last given up, newest first.
    pub fn former_blob_endpoints(&self) -> &[String] {
        &self.former_blob_endpoints
    }

    pub(super) fn remember_removed_key(&mut self, context: &mut ApplyContext, key: &[u8]) {
        let id = context.account;
        if self.version() >= since::URL_HISTORY
            && let Some(account) = self.accounts.get_mut(&id)
        {
            remember(&mut account.removed_keys, key.to_vec());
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

        if self.version() >= since::URL_HISTORY && !is_served {
            remember(&mut self.former_blob_endpoints, endpoints.blob.clone());
            context.put(keys::former_blob_endpoints(), &self.former_blob_endpoints);
        }
    }
}

fn remember<T: PartialEq>(history: &mut Vec<T>, newest: T) {
    history.retain(|entry| *entry != newest);
    history.insert(0, newest);
    history.truncate(REMEMBERED_MAX);
}

#[cfg(test)]
mod tests {
    use crate::state::Action;
    use crate::state::cluster_version::ClusterVersion;
    use crate::state::testing::{ACCOUNT, World};

    #[test]
    fn only_the_last_removed_keys_are_remembered() {
        let mut w = World::new();
        for number in 0..=20 {
            w.rotate_key(&[number]);
        }

        let expected: Vec<Vec<u8>> = (4..20).rev().map(|number| vec![number]).collect();
        assert_eq!(w.reload().removed_keys(ACCOUNT), expected);
        assert_eq!(w.cluster.account(ACCOUNT).unwrap().keys, [[20]]);
    }

    #[test]
    fn an_endpoint_is_remembered_when_its_coordinator_moves_or_is_replaced() {
        let mut w = World::new();
        w.found_cluster("first", "https://a:1");
        w.found_cluster("first", "https://a:1");
        assert!(w.cluster.former_blob_endpoints().is_empty());

        w.found_cluster("first", "https://b:1");
        w.found_cluster("restored", "https://c:1");
        assert_eq!(w.reload().former_blob_endpoints(), ["https://b:1", "https://a:1"]);
    }

    #[test]
    fn an_older_cluster_remembers_nothing() {
        let mut w = World::unsaid();
        w.ok(Action::VersionRaise { to: ClusterVersion::V14, witnesses: Vec::new() });
        w.rotate_key(b"new");
        w.found_cluster("first", "https://a:1");
        w.found_cluster("restored", "https://b:1");

        assert!(w.reload().removed_keys(ACCOUNT).is_empty());
        assert!(w.reload().former_blob_endpoints().is_empty());
    }
}
