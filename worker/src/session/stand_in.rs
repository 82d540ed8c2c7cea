//! Speaks for a host whose actors do not answer, so that a hung disk costs no lease.
//!
//! If the host does not provide its `Hello` in time, the session sends the one of [`HostView`]. The
//! host learns nothing of such a session. If the disk has a fault, the session also closes the
//! host's nodes, so that new tasks go elsewhere. As soon as the host answers, the session ends, and
//! the next handshake makes up for all that either side has missed.

use super::host_view::HostView;
use super::{Error, SessionEvent, SessionTask};
use lote_keeper::sys::boottime_ms;
use lote_shared::disk_monitor::DiskMonitor;
use lote_types::protocol::disk_health::DiskState;
use lote_types::protocol::host::Hello;
use parking_lot::Mutex;
use std::future::pending;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The longest wait for the host's answer. The leader waits twice as long for a `Hello`.
const ANSWER_TIMEOUT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct StandIn {
    pub view: Mutex<HostView>,
    /// `None` for a host that has no disk.
    pub disk: Option<DiskMonitor>,
}

/// The `Hello` for a new session.
pub(super) struct Introduction {
    pub hello: Hello,
    /// The host's answer, if the session has not waited for it.
    pub late_answer: Option<oneshot::Receiver<Hello>>,
}

impl SessionTask {
    pub(super) async fn introduce_host(&self, stand_in: &StandIn) -> Result<Introduction, Error> {
        let mut answer = self.ask_for_hello().await?;

        let patience = (self.remaining_lease() / 2).min(ANSWER_TIMEOUT_MAX);
        let answered = match timeout(patience, &mut answer).await {
            Ok(answered) => answered,
            Err(_) => {
                let known = stand_in.view.lock().hello();
                // After the lease's end the tasks may run elsewhere, and only the host can act on
                // that news.
                match known.filter(|_| !self.remaining_lease().is_zero()) {
                    Some(hello) => return Ok(Introduction { hello, late_answer: Some(answer) }),
                    None => answer.await,
                }
            }
        };

        let hello = answered.map_err(|_| Error::HostGone)?;
        stand_in.view.lock().on_hello(&hello);
        Ok(Introduction { hello, late_answer: None })
    }

    /// Runs beside a session, and ends it once a blocked host answers again.
    pub(super) async fn cover_for_host(
        &self,
        stand_in: &StandIn,
        late_answer: Option<oneshot::Receiver<Hello>>,
    ) -> Result<(), Error> {
        let answer = match late_answer {
            Some(answer) => answer,
            None => self.wait_until_host_is_blocked(stand_in).await?,
        };

        let close_nodes = async {
            if let Some(disk) = &stand_in.disk {
                let fault = disk.wait_for(DiskState::is_fault).await;
                let reports = stand_in.view.lock().closing_reports(fault);
                reports.into_iter().for_each(|report| self.outgoing.push(report));
            }
            pending::<()>().await
        };
        tokio::select! {
            _ = answer => {}
            () = close_nodes => {}
        }

        // Only a new session makes the nodes report their phases again.
        self.outgoing.give_up();
        Err(Error::HostWasBlocked)
    }

    /// Returns the answer that the host has failed to give while its disk hangs.
    async fn wait_until_host_is_blocked(
        &self,
        stand_in: &StandIn,
    ) -> Result<oneshot::Receiver<Hello>, Error> {
        let Some(disk) = &stand_in.disk else { return pending().await };
        loop {
            disk.wait_for(|state| state == DiskState::Stalled).await;
            let mut answer = self.ask_for_hello().await?;
            if timeout(ANSWER_TIMEOUT_MAX, &mut answer).await.is_err() {
                return Ok(answer);
            }

            // The nodes have closed themselves.
            disk.wait_for(|state| state != DiskState::Stalled).await;
        }
    }

    async fn ask_for_hello(&self) -> Result<oneshot::Receiver<Hello>, Error> {
        let (reply, answer) = oneshot::channel();
        self.send_event(SessionEvent::NeedHello(reply)).await?;
        Ok(answer)
    }

    fn remaining_lease(&self) -> Duration {
        Duration::from_millis(self.lease.lock().remaining(boottime_ms()))
    }
}
