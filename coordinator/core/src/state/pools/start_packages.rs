//! Remembers with which versions of its pool's applications a node ran its start task. A start task
//! may install an application, so such a node may keep running a version that has been replaced.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::records::PoolRecord;
use crate::state::stored_formats::since;
use crate::state::{Cluster, NodeRecord};
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{NodeKey, PackageReference};
use std::collections::BTreeSet;

impl Cluster {
    /// Whether the node's start task may have run with other versions than its pool has now. A node
    /// that started before cluster version 16 counts as current.
    pub fn has_old_start(&self, key: NodeKey) -> bool {
        let Some(node) = self.pools.node(key) else { return false };
        let Some(recorded) = node.start_packages else { return false };

        // While a reboot is pending, the record is already that of the next start.
        self.is_rebooting(key)
            || self.pool(node.record.pool).is_some_and(|pool| self.pool_packages(pool) != recorded)
    }

    /// A node with an old start that may still get tasks.
    pub fn node_with_old_start(&self, pool: &PoolRecord) -> Option<&NodeRecord> {
        let todays = self.pool_packages(pool);
        self.nodes_of(pool.key, None).find(|node| {
            let recorded = self.pools.node(node.key).and_then(|node| node.start_packages);
            node.leaving.is_none() && recorded.is_some_and(|recorded| recorded != todays)
        })
    }

    /// Call this before sending the order to start the node. A version that is added in between
    /// makes the node look older than it is, and never newer.
    pub(super) fn record_start_packages(&mut self, context: &mut ApplyContext, key: NodeKey) {
        if self.version() < since::START_PACKAGES {
            return;
        }

        let Some(pool) = self.node(key).and_then(|node| self.pool(node.pool)) else { return };
        let packages = pool.spec.start_task.is_some().then(|| self.pool_packages(pool));
        self.pools.set_start_packages(context, key, packages);
    }

    /// The digest of the versions that the pool's references stand for now.
    fn pool_packages(&self, pool: &PoolRecord) -> Digest {
        let resolve = |reference: &PackageReference| {
            let application = self.application(pool.account, &reference.application)?;
            let package = application.resolve_version(reference.version.as_ref())?;
            Some(format!("{}:{}", application.id.folded(), package.version.folded()))
        };
        Digest::of(BTreeSet::from_iter(pool.spec.packages.iter().filter_map(resolve)))
    }
}
