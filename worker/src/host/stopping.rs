//! The three ways in which all tasks of a host end at once: the worker is told to stop them, the
//! machine shuts down, or the keeper dies.
//!
//! Each time the host keeps its session for a while, so that the attempts can store their results
//! and report why they ended.

use super::{Control, GenerationEnd, HostLoop};
use crate::attempt::container::orphans;
use crate::context::signal;
use crate::node::actor::ToNode;
use lote_keeper::protocol::client;
use lote_keeper::protocol::client::{KeeperConnection, KeeperLink};
use lote_keeper::protocol::wire::{KeeperEvent, KeeperRequest};
use lote_types::model::BootId;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long a stopping worker waits, after the tasks' grace period, for the leader to acknowledge
/// the last reports.
const FINAL_ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long attempts get to store their results and report, after a shutdown or the keeper's death
/// has ended their processes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const QUIET_POLL_INTERVAL: Duration = Duration::from_millis(10);
const UPLOAD_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl HostLoop {
    pub(super) async fn stop(
        mut self,
        grace: Duration,
        give_up: CancellationToken,
        done: oneshot::Sender<()>,
    ) -> GenerationEnd {
        self.notify_nodes(|| ToNode::HostStopping { grace_ms: milliseconds(grace) });
        self.run_until_quiet(grace).await;

        // Without a session no upload could succeed, and the results stay on the disk.
        let may_store = self.context.has_session.load(Ordering::Relaxed);
        while may_store && !give_up.is_cancelled() && !self.have_all_attempts_ended().await {
            self.run_until_quiet(UPLOAD_POLL_INTERVAL).await;
        }

        self.context.stop_deadline.cancel();
        self.wind_down(FINAL_ACK_TIMEOUT).await;
        stop_keeper(&self.context.keeper, &mut self.inputs.events, grace).await;
        let _ = done.send(());
        GenerationEnd::Stopped
    }

    /// Ignores a node that has crashed, because no end of its attempts will follow.
    pub(super) async fn have_all_attempts_ended(&self) -> bool {
        self.context.ends.has_all(&self.held_attempts().await.attempts)
    }

    pub(super) fn begin_shutdown(&mut self) {
        self.is_shutting_down = true;
        self.notify_nodes(|| ToNode::ShutDown);
    }

    pub(super) async fn finish_shutdown(mut self) -> GenerationEnd {
        tracing::info!("the machine is shutting down; stopping its tasks");
        self.wind_down(self.config.longest_grace() + REPORT_TIMEOUT).await;
        stop_keeper(&self.context.keeper, &mut self.inputs.events, self.config.grace).await;
        GenerationEnd::ShutDown
    }

    /// Reports the attempts of a keeper that has died. Otherwise the leader would take the next
    /// boot id for a restart of the machine.
    pub(super) async fn on_keeper_lost(mut self) -> GenerationEnd {
        // A new keeper answers only after it has killed the processes of the dead one.
        if let Ok(keeper) = client::connect(&self.config.keeper_config()).await
            && keeper.boot != self.context.boot.0
        {
            orphans::remove(self.config.data_dir.clone(), BootId(keeper.boot)).await;
            self.notify_nodes(|| ToNode::KeeperLost);
            self.wind_down(REPORT_TIMEOUT).await;
        }
        GenerationEnd::Failed("the connection to the task supervisor (keeper) was lost".to_owned())
    }

    pub(super) fn notify_nodes(&self, message: impl Fn() -> ToNode) {
        for node in self.nodes.values() {
            signal(&node.actor, message());
        }
    }

    /// Reports the end of every attempt, and saves those that no leader acknowledges in time.
    async fn wind_down(&mut self, limit: Duration) {
        self.run_until_quiet(limit).await;
        self.context.ends.save().await;
    }

    /// Runs the host until the leader has acknowledged the end of every attempt, or the time is up.
    async fn run_until_quiet(&mut self, limit: Duration) {
        let mut deadline = Instant::now() + limit;
        let mut poll = tokio::time::interval(QUIET_POLL_INTERVAL);
        while Instant::now() < deadline {
            tokio::select! {
                input = self.inputs.next() => {
                    if let Err(fault) = self.on_input(input).await {
                        return tracing::error!(
                            fault,
                            "the worker failed while it was stopping its tasks"
                        );
                    }
                }
                _ = poll.tick() => {
                    if self.is_quiet().await {
                        return;
                    }
                }
            }

            if self.inputs.is_keeper_gone {
                deadline = deadline.min(Instant::now() + REPORT_TIMEOUT);
            }
        }
    }
}

/// Handles a stop request that arrives while connecting to the keeper: finishes connecting, then
/// stops the keeper.
pub(super) async fn stop_while_connecting(
    control: Option<Control>,
    keeper: impl Future<Output = Result<KeeperConnection, client::Error>>,
) -> GenerationEnd {
    let Some(Control::Stop { grace, done, .. }) = control else { return GenerationEnd::Dropped };
    match keeper.await {
        Ok(KeeperConnection { link, mut events, .. }) => {
            stop_keeper(&link, &mut events, grace).await
        }
        Err(error) => tracing::debug!(%error, "found no task supervisor (keeper) to stop"),
    }
    let _ = done.send(());
    GenerationEnd::Stopped
}

/// Stops the keeper and all processes that it still runs, and waits for it to exit.
pub(super) async fn stop_keeper(
    link: &KeeperLink,
    events: &mut mpsc::Receiver<Vec<KeeperEvent>>,
    grace: Duration,
) {
    // The keeper may have exited already.
    let _ = link.send(KeeperRequest::Shutdown { grace_ms: milliseconds(grace) });

    let gone = async { while events.recv().await.is_some() {} };
    if tokio::time::timeout(grace + FINAL_ACK_TIMEOUT, gone).await.is_err() {
        tracing::error!(
            "the task supervisor (keeper) did not exit in time; tasks may still be running"
        );
    }
}

pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
