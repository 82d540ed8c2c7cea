//! Tells the host why a node's actor has ended.

use lote_types::model::NodeKey;
use tokio::sync::mpsc::UnboundedSender;

#[derive(Debug)]
pub enum NodeExit {
    Gone(NodeKey),
    Crashed { node: NodeKey, fault: String },
}

/// Sends exactly one [`NodeExit`], even if the actor is dropped by a panic that nothing catches.
#[derive(Debug)]
pub(super) struct ExitReport {
    node: NodeKey,
    /// `None` once the exit has been sent.
    host: Option<UnboundedSender<NodeExit>>,
}

impl ExitReport {
    pub fn new(node: NodeKey, host: UnboundedSender<NodeExit>) -> ExitReport {
        ExitReport { node, host: Some(host) }
    }

    pub fn report_gone(&mut self) {
        self.send(NodeExit::Gone(self.node));
    }

    pub fn report_crash(&mut self, fault: String) {
        self.send(NodeExit::Crashed { node: self.node, fault });
    }

    fn send(&mut self, exit: NodeExit) {
        if let Some(host) = self.host.take() {
            // The host loop may have ended first, and then drops all its nodes.
            let _ = host.send(exit);
        }
    }
}

impl Drop for ExitReport {
    fn drop(&mut self) {
        self.report_crash("its actor stopped unexpectedly".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "each report sends one message")]
    fn only_an_actor_that_ends_without_a_report_has_crashed() {
        let (host, mut exits) = tokio::sync::mpsc::unbounded_channel();
        ExitReport::new(NodeKey(1), host.clone()).report_gone();
        drop(ExitReport::new(NodeKey(2), host));

        assert!(matches!(exits.try_recv(), Ok(NodeExit::Gone(NodeKey(1)))));
        assert!(matches!(exits.try_recv(), Ok(NodeExit::Crashed { node: NodeKey(2), .. })));
        assert!(exits.try_recv().is_err());
    }
}
