//! Sends and receives session messages in the format that the host supports: the current format or
//! that of older releases.

use super::host_session::Error;
use lote_shared::network::{ReceiveHalf, SendHalf, StreamError};
use lote_types::model::HostCapacity;
use lote_types::protocol::host::{
    Answer, Frame, HostMessage, LeaderMessage, PROTOCOL_LABEL, Welcome,
};
use lote_types::protocol::session::Outbox;
use lote_types::versions::host as released;
use serde::Serialize;

#[derive(Debug)]
pub(super) enum Wire {
    Current,
    /// The host runs an older release and uses the older message format. The `HostCapacity` holds
    /// the host's labels.
    Released(HostCapacity),
}

impl Wire {
    pub fn of(host: &HostCapacity) -> Wire {
        if host.number(PROTOCOL_LABEL) > 0 { Wire::Current } else { Wire::Released(host.clone()) }
    }

    pub fn welcome(&self, welcome: Welcome) -> Answer {
        match self {
            Wire::Current => Answer::Welcome(Box::new(welcome)),
            Wire::Released(_) => Answer::WelcomeReleased(Box::new(welcome.into())),
        }
    }

    /// At the start of a session, asks a host of an older release to report attempt details. Sends
    /// nothing to other hosts.
    pub async fn begin(&self, send: &mut SendHalf, outbox: &mut Outbox<()>) -> Result<(), Error> {
        let Wire::Released(host) = self else { return Ok(()) };
        for message in released::LeaderMessage::requests_for_facts(host) {
            send_numbered(send, outbox, message).await?;
        }
        Ok(())
    }

    /// Sends a message in the host's format. Drops the message if the host is too old to understand
    /// it.
    pub async fn send(
        &self,
        send: &mut SendHalf,
        outbox: &mut Outbox<()>,
        message: LeaderMessage,
    ) -> Result<(), Error> {
        let Wire::Released(host) = self else { return send_numbered(send, outbox, message).await };
        let Some(message) = released::LeaderMessage::for_host(message, host) else { return Ok(()) };
        send_numbered(send, outbox, message).await
    }

    pub async fn receive(
        &self,
        receive: &mut ReceiveHalf,
    ) -> Result<Option<Frame<HostMessage>>, StreamError> {
        let Wire::Released(_) = self else { return receive.receive().await };
        let frame = receive.receive::<Frame<released::HostMessage>>().await?;
        Ok(frame.map(|frame| frame.map(HostMessage::from)))
    }
}

/// Numbers and sends a message. The outbox only counts messages, and none is resent: the next
/// session compares the host's nodes and attempts with the cluster state instead.
async fn send_numbered<M: Serialize + Sync>(
    send: &mut SendHalf,
    outbox: &mut Outbox<()>,
    message: M,
) -> Result<(), Error> {
    let number = outbox.push((), 0).map_err(|_| Error::Slow)?;
    Ok(send.send(&Frame::Message { number, message }).await?)
}
