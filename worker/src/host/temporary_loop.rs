//! The host loop of a temporary worker. Besides its usual work, it keeps the worker's activity up
//! to date, stops the tasks when the caller says so, and leaves the cluster at the end.
//!
//! It keeps its session until then, even if the keeper has exited after a SIGTERM: no later worker
//! could store the results or send the reports.

use super::input_channels::HostInput;
use super::stopping::{milliseconds, stop_keeper};
use super::{Control, GenerationEnd, HostLoop};
use crate::node::actor::{HasStoredOutput, ToNode};
use crate::session::SessionEvent;
use crate::temporary::handover::Handover;
use crate::temporary::{Interruption, TemporaryHandle};
use lote_keeper::protocol::wire::KeeperEvent;
use lote_keeper::sys::boottime_ms;
use lote_types::protocol::host::{HostMessage, LeaderMessage};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a leaving worker waits for the leader's acknowledgement. Results may still have to be
/// rescued before the worker is killed.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long attempts may take to end once their uploads are cancelled.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

impl HostLoop {
    pub(super) async fn run_temporary(
        mut self,
        handle: TemporaryHandle,
        control: &mut mpsc::Receiver<Control>,
    ) -> GenerationEnd {
        // The session of an earlier generation has ended with it.
        handle.update(|activity| activity.is_connected = false);
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_keeper_signalled = false;

        loop {
            tokio::select! {
                mut input = self.inputs.next() => {
                    // The machine does not shut down. The attempts must learn that the worker stops
                    // before they see their processes exit.
                    if take_keeper_signal(&mut input) {
                        is_keeper_signalled = true;
                        handle.interrupt(Interruption::KeeperSignalled);
                        handle.stop_tasks(self.config.grace);
                        self.stop_nodes_if_ordered(&handle);
                    }
                    if let HostInput::Session(Some(event)) = &input {
                        record_session_event(&handle, event);
                    }

                    if let Err(fault) = self.on_input(input).await {
                        return GenerationEnd::Failed(fault);
                    }
                    if self.inputs.is_keeper_gone && !is_keeper_signalled {
                        return self.on_keeper_lost().await;
                    }
                }
                _ = checks.tick() => self.check_activity(&handle).await,
                command = control.recv() => match command {
                    Some(Control::Stop { grace, done, .. }) => {
                        self.leave(&handle, grace).await;
                        let _ = done.send(());
                        return GenerationEnd::Stopped;
                    }
                    Some(Control::ShutDown) => handle.stop_tasks(self.config.grace),
                    None => return GenerationEnd::Dropped,
                },
            }
        }
    }

    /// Returns whether the tasks are to stop. A node ignores a repeated order.
    fn stop_nodes_if_ordered(&self, handle: &TemporaryHandle) -> bool {
        let Some(grace) = handle.activity().stop_grace else { return false };
        self.notify_nodes(|| ToNode::HostStopping { grace_ms: milliseconds(grace) });
        true
    }

    async fn check_activity(&self, handle: &TemporaryHandle) {
        let is_stopping = self.stop_nodes_if_ordered(handle);
        let is_quiet = self.is_quiet().await;
        let is_busy = !is_quiet || self.context.folders.has_results_to_send();
        let may_leave = is_stopping && is_quiet && self.have_nodes_stored_output(handle).await;

        let now_ms = boottime_ms();
        handle.update(|activity| {
            activity.has_reported_all = may_leave;
            if is_busy {
                activity.last_busy_ms = now_ms;
            }
            if activity.processes > 0 {
                activity.last_process_ms = now_ms;
            }
            if activity.is_connected {
                activity.last_connected_ms = Some(now_ms);
            }
        });
    }

    /// Has the nodes store their output, unless there is no connection to begin with.
    async fn have_nodes_stored_output(&self, handle: &TemporaryHandle) -> bool {
        let may_begin = handle.activity().is_connected;
        let mut have_all_stored = true;
        for node in self.nodes.values() {
            let has_stored = node.actor.send(HasStoredOutput { may_begin }).await;
            have_all_stored &= matches!(has_stored, Ok(true));
        }
        have_all_stored
    }

    /// Stops the keeper, and leaves the cluster. A worker with something to hand over stays a
    /// member, so that its tasks wait for the delivery.
    async fn leave(&mut self, handle: &TemporaryHandle, grace: Duration) {
        self.stop_nodes_if_ordered(handle);
        self.context.stop_deadline.cancel();
        stop_keeper(&self.context.keeper, &mut self.inputs.events, grace).await;

        let activity = handle.activity();
        if handle.handover.is_requested() && !(activity.is_connected && self.is_quiet().await) {
            self.hand_over(&handle.handover).await;
        } else if activity.is_connected {
            self.announce_leave().await;
        }
    }

    /// Collects the ends of all attempts, including those that still waited for their uploads.
    async fn hand_over(&self, handover: &Handover) {
        self.network.shutdown().await;
        handover.cancel_uploads();

        let all_ended = async {
            while !self.have_all_attempts_ended().await {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        if tokio::time::timeout(HANDOVER_TIMEOUT, all_ended).await.is_err() {
            tracing::warn!("some tasks did not end in time, and will run again");
        }
        *handover.ends.lock() = Some(self.context.ends.unacknowledged());
    }

    /// Tells the leader that this worker will not return.
    async fn announce_leave(&mut self) {
        self.context.outgoing.push(HostMessage::Leave);
        let acknowledged = async {
            let mut checks = tokio::time::interval(CHECK_INTERVAL);
            while !self.context.outgoing.is_all_acknowledged() {
                tokio::select! {
                    // The leader may close the session instead of acknowledging the message.
                    event = self.inputs.session.recv() => {
                        if matches!(event, None | Some(SessionEvent::Disconnected)) {
                            return;
                        }
                    }
                    _ = checks.tick() => {}
                }
            }
        };
        if tokio::time::timeout(LEAVE_TIMEOUT, acknowledged).await.is_err() {
            tracing::warn!("the leader did not confirm that this worker has left the cluster");
        }
    }
}

/// Removes the keeper's announcement of a shutdown from the input. Returns whether it was there.
fn take_keeper_signal(input: &mut HostInput) -> bool {
    let HostInput::Keeper(events) = input else { return false };
    let count = events.len();
    events.retain(|event| !matches!(event, KeeperEvent::ShuttingDown));
    events.len() < count
}

fn record_session_event(handle: &TemporaryHandle, event: &SessionEvent) {
    match event {
        SessionEvent::Welcome { .. } => {
            handle.update(|activity| {
                // The time that it took to reach the cluster is no idle time.
                if activity.last_connected_ms.is_none() {
                    activity.last_busy_ms = boottime_ms();
                }
                activity.is_connected = true;
                activity.last_connected_ms = Some(boottime_ms());
            });
        }
        SessionEvent::Disconnected => handle.update(|activity| activity.is_connected = false),
        SessionEvent::Refused if handle.activity().last_connected_ms.is_none() => {
            handle.interrupt(Interruption::Refused);
        }
        SessionEvent::Refused => handle.interrupt(Interruption::Removed),
        // A short task may begin and end between two checks.
        SessionEvent::Message(LeaderMessage::Run(_)) => {
            handle.update(|activity| activity.last_busy_ms = boottime_ms());
        }
        SessionEvent::Message(_) | SessionEvent::NeedHello(_) | SessionEvent::Acknowledged(_) => {}
    }
}
