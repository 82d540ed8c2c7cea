//! Checks that no task's process starts before the start task of its node has succeeded. A success
//! counts until the node or its machine starts again (`pools-and-nodes.md` §9.2).

use lote_types::model::{AttemptRef, NodeKey};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct StartTaskChecker {
    /// The hosts and nodes on which the start task's process has exited with 0.
    prepared: BTreeSet<(u32, NodeKey)>,
}

impl StartTaskChecker {
    pub fn record_success(&mut self, host: u32, node: NodeKey) {
        self.prepared.insert((host, node));
    }

    pub fn record_restart(&mut self, host: u32, node: NodeKey) {
        self.prepared.remove(&(host, node));
    }

    /// Checks a process that starts on a node with a start task.
    pub fn check_start(&self, host: u32, node: NodeKey, attempt: AttemptRef) -> Result<(), String> {
        if self.prepared.contains(&(host, node)) {
            return Ok(());
        }
        Err(format!("{attempt} started on node {node} before the node's start task had succeeded"))
    }
}
