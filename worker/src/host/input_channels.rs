//! The channels that the host loop listens to.

use crate::node::actor::NodeExit;
use crate::session::SessionEvent;
use lote_keeper::protocol::wire::KeeperEvent;
use lote_shared::disk_monitor::DiskMonitor;
use lote_types::protocol::disk_health::DiskState;
use tokio::sync::mpsc;

pub enum HostInput {
    Keeper(Vec<KeeperEvent>),
    /// `None` if the session's task has ended.
    Session(Option<SessionEvent>),
    Node(NodeExit),
    DiskChanged,
}

pub struct HostInputs {
    pub events: mpsc::Receiver<Vec<KeeperEvent>>,
    pub session: mpsc::Receiver<SessionEvent>,
    pub signals: mpsc::UnboundedReceiver<NodeExit>,
    /// Whether the connection to the keeper has closed. Its last input is an empty batch.
    pub is_keeper_gone: bool,
    pub disk: DiskMonitor,
    /// The disk's state at the last input about it.
    pub disk_state: DiskState,
}

impl HostInputs {
    /// Cancelling the call loses no input.
    pub async fn next(&mut self) -> HostInput {
        tokio::select! {
            batch = self.events.recv(), if !self.is_keeper_gone => {
                self.is_keeper_gone = batch.is_none();
                HostInput::Keeper(batch.unwrap_or_default())
            }
            event = self.session.recv() => HostInput::Session(event),
            Some(exit) = self.signals.recv() => HostInput::Node(exit),
            state = self.disk.wait_for(|state| state != self.disk_state) => {
                self.disk_state = state;
                HostInput::DiskChanged
            }
        }
    }
}
