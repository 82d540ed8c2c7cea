//! Checks that no machine of a replay runs more than it has.
//!
//! The state cannot check this, because it may assign tasks that a real worker would start later.

use lote_types::model::{AttemptRef, NodeKey, Resources};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct MachineLoads {
    free: BTreeMap<NodeKey, Resources>,
    held: BTreeMap<(NodeKey, AttemptRef), Resources>,
}

impl MachineLoads {
    pub(super) fn add_machine(&mut self, node: NodeKey, resources: Resources) {
        self.free.insert(node, resources);
    }

    /// Panics if the attempt does not fit, because every figure of the replay would be wrong.
    pub(super) fn hold(&mut self, node: NodeKey, attempt: AttemptRef, resources: Resources) {
        let free = self.free.entry(node).or_default();
        assert!(
            resources.fit_in(free),
            "the replay started a task that needs {resources:?} on a machine with {free:?} free"
        );

        *free = free.minus(&resources);
        self.held.insert((node, attempt), resources);
    }

    pub(super) fn release(&mut self, node: NodeKey, attempt: AttemptRef) {
        if let Some(resources) = self.held.remove(&(node, attempt)) {
            let free = self.free.entry(node).or_default();
            *free = free.plus(&resources);
        }
    }
}
