//! Keeps a node from running tasks while one of its shares is not mounted.
//!
//! The leader requeues all attempts of an unusable node. That includes the running ones, which may
//! have written to the bare mount point.

use super::{NodeEffect, NodeMachine, RemovalState};
use crate::attempt::mounts::VANISHED_CODE;
use crate::machine::clock::HostTime;
use lote_types::model::NodeError;
use lote_types::protocol::host::NodePhase;

impl NodeMachine {
    /// Records the result of a check of the node's shares.
    pub(crate) fn on_shares(
        &mut self,
        now: HostTime,
        check: Result<(), NodeError>,
    ) -> Vec<NodeEffect> {
        if self.is_ending() || self.removal != RemovalState::No {
            return Vec::new();
        }

        let is_about_share = |error: &NodeError| error.code == VANISHED_CODE;
        match check {
            Err(error) if self.phase == NodePhase::Ready || self.is_full() => {
                self.errors.retain(|earlier| !is_about_share(earlier));
                self.errors.push(error);
                self.phase = NodePhase::Unusable;
            }
            Ok(()) if self.errors.iter().any(is_about_share) => {
                self.errors.retain(|earlier| !is_about_share(earlier));
                if self.errors.is_empty() && self.phase == NodePhase::Unusable {
                    self.phase = NodePhase::Ready;
                }
            }
            _ => return Vec::new(),
        }

        let phase_report = self.phase_report();
        self.finish_step(now, vec![phase_report])
    }
}
