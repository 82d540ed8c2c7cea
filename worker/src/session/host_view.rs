//! What the session knows about its host from the messages that it has carried. Pure.
//!
//! With this, the session speaks for a host whose actors wait for a hung disk. The view may list an
//! attempt that the host has not seen yet, or no longer has. It never lacks one that the leader
//! still awaits from the host, because the leader would run that task again.

use super::outbox::Acknowledged;
use crate::disk::health::node_error;
use lote_types::model::{AttemptRef, NodeError, NodeKey};
use lote_types::protocol::disk_health::DiskState;
use lote_types::protocol::host::{Hello, HostMessage, KillReason, LeaderMessage, NodePhase};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct HostView {
    /// The host's own last `Hello`.
    hello: Option<Hello>,
    attempts: BTreeSet<(NodeKey, AttemptRef)>,
    /// The last [`HostMessage::Node`] of each node.
    node_reports: BTreeMap<NodeKey, HostMessage>,
}

impl HostView {
    pub fn has_hello(&self) -> bool {
        self.hello.is_some()
    }

    pub fn on_hello(&mut self, hello: &Hello) {
        self.attempts = hello.attempts.iter().copied().collect();
        self.node_reports.retain(|node, _| hello.nodes.contains(node));
        self.hello = Some(hello.clone());
    }

    /// Records a message of the leader that is passed on to the host.
    pub fn on_forwarded(&mut self, message: &LeaderMessage) {
        match message {
            LeaderMessage::Run(chunk) => {
                self.attempts.extend(chunk.tasks.iter().map(|task| (chunk.node, task.attempt)));
            }
            LeaderMessage::Kill { node, attempt, reason: KillReason::Fenced } => {
                self.remove(*node, &[*attempt]);
            }
            _ => {}
        }
    }

    pub fn on_sent(&mut self, message: &HostMessage) {
        match message {
            HostMessage::Node { node, .. } => _ = self.node_reports.insert(*node, message.clone()),
            HostMessage::Recalled { node, attempts } => self.remove(*node, attempts),
            HostMessage::NodeGone { node } => {
                self.node_reports.remove(node);
                self.attempts.retain(|(holder, _)| holder != node);
            }
            _ => {}
        }
    }

    pub fn on_acknowledged(&mut self, acknowledged: &Acknowledged) {
        for (node, attempts) in acknowledged {
            self.remove(*node, attempts);
        }
    }

    fn remove(&mut self, node: NodeKey, attempts: &[AttemptRef]) {
        for attempt in attempts {
            self.attempts.remove(&(node, *attempt));
        }
    }

    /// The host's last `Hello`, brought up to date; `None` before the first.
    pub fn hello(&self) -> Option<Hello> {
        let last = self.hello.clone()?;
        let nodes: BTreeSet<NodeKey> =
            last.nodes.iter().chain(self.node_reports.keys()).copied().collect();
        Some(Hello {
            nodes: nodes.into_iter().collect(),
            attempts: self.attempts.iter().copied().collect(),
            ..last
        })
    }

    /// The reports with which the nodes would close themselves for a fault of the disk.
    pub fn closing_reports(&self, fault: DiskState) -> Vec<HostMessage> {
        let mut reports: Vec<HostMessage> = self.node_reports.values().cloned().collect();
        for report in &mut reports {
            if let HostMessage::Node { phase, errors, .. } = report {
                if *phase == NodePhase::Ready {
                    *phase = NodePhase::Unusable;
                }
                errors.retain(|error| error.code != NodeError::DISK_FAULT);
                errors.insert(0, node_error(fault));
            }
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{Attempt, BootId, HostCapacity, TaskKey};

    const NODE: NodeKey = NodeKey(1);

    fn attempt(task: u64) -> AttemptRef {
        AttemptRef { task: TaskKey(task), attempt: Attempt(1) }
    }

    fn hello(tasks: &[u64]) -> Hello {
        Hello {
            name: "w1".to_owned(),
            boot: BootId(1),
            capacity: HostCapacity { cores: 1, memory_mib: 1, disk_mib: 1, labels: Vec::new() },
            software: String::new(),
            address: String::new(),
            nodes: vec![NODE],
            attempts: tasks.iter().map(|task| (NODE, attempt(*task))).collect(),
            machine: String::new(),
        }
    }

    fn report(phase: NodePhase, errors: Vec<NodeError>) -> HostMessage {
        HostMessage::Node { node: NODE, phase, start_task: None, errors }
    }

    #[test]
    fn an_attempt_stays_for_as_long_as_the_leader_awaits_it() {
        let mut view = HostView::default();
        assert_eq!(view.hello(), None);
        view.on_hello(&hello(&[1, 2, 3, 4, 5]));

        let kill =
            |task, reason| LeaderMessage::Kill { node: NODE, attempt: attempt(task), reason };
        view.on_forwarded(&kill(1, KillReason::Ended));
        view.on_forwarded(&LeaderMessage::Recall { node: NODE, attempts: vec![attempt(2)] });
        view.on_forwarded(&kill(3, KillReason::Fenced));
        view.on_sent(&HostMessage::Recalled { node: NODE, attempts: vec![attempt(4)] });
        view.on_acknowledged(&vec![(NODE, vec![attempt(5)])]);
        assert_eq!(view.hello(), Some(hello(&[1, 2])));

        view.on_sent(&HostMessage::NodeGone { node: NODE });
        assert_eq!(view.hello(), Some(hello(&[])));
    }

    #[test]
    fn a_node_is_closed_with_one_error_however_often_the_leader_changes() {
        let mut view = HostView::default();
        view.on_sent(&report(NodePhase::Ready, Vec::new()));

        let closed = report(NodePhase::Unusable, vec![node_error(DiskState::Stalled)]);
        for _ in 0..2 {
            assert_eq!(view.closing_reports(DiskState::Stalled), std::slice::from_ref(&closed));
            view.on_sent(&closed);
        }
    }
}
