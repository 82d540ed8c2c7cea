//! Passes the verdict on the disk to a node, and catches up on its writes after a fault.

use super::NodeActor;
use actix::{Context, Handler, Message};

/// Tells a node that the verdict on the disk has changed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct DiskChanged;

impl Handler<DiskChanged> for NodeActor {
    type Result = ();

    fn handle(&mut self, _: DiskChanged, ctx: &mut Self::Context) {
        self.check_storage(ctx);
    }
}

impl NodeActor {
    pub(super) fn check_disk_state(&mut self, ctx: &mut Context<Self>) {
        let state = self.host.disk.monitor.state();
        if !state.is_fault() && !self.machine.has_disk_fault() {
            return;
        }

        // While the fault lasts, the writes are postponed again.
        let mut effects = std::mem::take(&mut self.postponed_writes);
        self.step(ctx, |machine, now| {
            effects.extend(machine.on_disk_state(now, state));
            effects
        });
    }
}
