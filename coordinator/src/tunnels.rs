//! Tunnels to running tasks: their terminals, and ports of their machines
//! (`lote_types::protocol::tunnel`).
//!
//! As with files of nodes, a coordinator that has no connection to the host asks the leader, which
//! passes on all bytes.

use crate::node_files::{HostFiles, OPEN_TIMEOUT, REQUEST_TIMEOUT};
use lote_shared::network::{IncomingStreams, PeerStream, PeerStreamError, Protocol};
use lote_types::protocol::tunnel::{TunnelRequest, TunnelResponse};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for the host's answer. It allows for the host waiting for the task's process or for a
/// port.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const UNREACHABLE_MESSAGE: &str = "the task's machine is not responding";

impl HostFiles {
    /// Opens a tunnel to a task. Returns how much data the tunnel has already carried, and the
    /// stream. The error is a message for the user.
    pub async fn open_tunnel(&self, request: &TunnelRequest) -> Result<(u64, PeerStream), String> {
        let unreachable = || UNREACHABLE_MESSAGE.to_owned();
        let host = self.peer_of(request.node).ok_or_else(unreachable)?;
        let mut stream = self.open(host, Protocol::Tunnel).await.map_err(|_| unreachable())?;

        let response = async {
            stream.send(request).await?;
            stream.receive::<TunnelResponse>().await
        };
        match timeout(ANSWER_TIMEOUT, response).await {
            Ok(Ok(Some(TunnelResponse::Open { from }))) => Ok((from, stream)),
            Ok(Ok(Some(TunnelResponse::Refused(reason)))) => Err(reason),
            _ => Err(unreachable()),
        }
    }

    async fn relay_tunnel(&self, mut incoming: PeerStream) -> Result<(), PeerStreamError> {
        let request = timeout(REQUEST_TIMEOUT, incoming.receive::<TunnelRequest>()).await;
        let Ok(Some(request)) = request.unwrap_or(Ok(None)) else { return Ok(()) };

        let opened = match self.peer_of(request.node) {
            Some(host) => self.open_to(host, Protocol::Tunnel, OPEN_TIMEOUT).await.ok(),
            None => None,
        };
        let Some(mut stream) = opened else {
            incoming.send(&TunnelResponse::Refused(UNREACHABLE_MESSAGE.to_owned())).await?;
            incoming.close().await;
            return Ok(());
        };

        stream.send(&request).await?;
        tokio::io::copy_bidirectional(&mut incoming, &mut stream).await?;
        Ok(())
    }
}

/// Relays other coordinators' tunnels until the network ends. The network layer limits the number
/// of streams.
pub async fn serve(mut incoming: IncomingStreams, hosts: Arc<HostFiles>) {
    while let Some((peer, stream)) = incoming.next().await {
        let hosts = Arc::clone(&hosts);
        tokio::spawn(async move {
            if let Err(error) = hosts.relay_tunnel(stream).await {
                tracing::debug!(
                    %peer,
                    %error,
                    "could not relay another coordinator's connection to a task"
                );
            }
        });
    }
}
