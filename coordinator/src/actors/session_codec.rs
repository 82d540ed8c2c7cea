//! Sends and receives session messages in the format that the host supports: the current format or
//! that of older releases.

use super::host_session::Error;
use lote_shared::network::{PeerStreamError, ReceiveHalf, SendHalf};
use lote_types::model::HostCapacity;
use lote_types::protocol::host::{
    HelloResponse, HostMessage, LeaderMessage, PROTOCOL_LABEL, SessionFrame, Welcome,
};
use lote_types::protocol::session::MessageOutbox;
use lote_types::versions::host as released;
use serde::Serialize;

#[derive(Debug)]
pub(super) enum SessionCodec {
    Current,
    /// The host runs an older release and uses the older message format. The `HostCapacity` holds
    /// the host's labels.
    Released(HostCapacity),
}

impl SessionCodec {
    pub fn for_host(host: &HostCapacity) -> SessionCodec {
        if host.number(PROTOCOL_LABEL) > 0 {
            SessionCodec::Current
        } else {
            SessionCodec::Released(host.clone())
        }
    }

    pub fn welcome(&self, welcome: Welcome) -> HelloResponse {
        match self {
            SessionCodec::Current => HelloResponse::Welcome(Box::new(welcome)),
            SessionCodec::Released(_) => HelloResponse::WelcomeReleased(Box::new(welcome.into())),
        }
    }

    /// At the start of a session, asks a host of an older release to report attempt details. Sends
    /// nothing to other hosts.
    pub async fn begin(
        &self,
        send: &mut SendHalf,
        outbox: &mut MessageOutbox<()>,
    ) -> Result<(), Error> {
        let SessionCodec::Released(host) = self else { return Ok(()) };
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
        outbox: &mut MessageOutbox<()>,
        message: LeaderMessage,
    ) -> Result<(), Error> {
        let SessionCodec::Released(host) = self else {
            return send_numbered(send, outbox, message).await;
        };
        let Some(message) = released::LeaderMessage::for_host(message, host) else { return Ok(()) };
        send_numbered(send, outbox, message).await
    }

    pub async fn receive(
        &self,
        receive: &mut ReceiveHalf,
    ) -> Result<Option<SessionFrame<HostMessage>>, PeerStreamError> {
        let SessionCodec::Released(_) = self else { return receive.receive().await };
        let frame = receive.receive::<SessionFrame<released::HostMessage>>().await?;
        Ok(frame.map(|frame| frame.map(HostMessage::from)))
    }
}

/// Numbers and sends a message. The outbox only counts messages, and none is resent: the next
/// session compares the host's nodes and attempts with the cluster state instead.
async fn send_numbered<M: Serialize + Sync>(
    send: &mut SendHalf,
    outbox: &mut MessageOutbox<()>,
    message: M,
) -> Result<(), Error> {
    let number = outbox.push((), 0).map_err(|_| Error::Slow)?;
    Ok(send.send(&SessionFrame::Message { number, message }).await?)
}
