//! Records the ends of attempts that a worker saved before its machine restarted.
//!
//! They are handled like the reports of a session, so those about another host's nodes, repeats
//! and outdated attempts change nothing.

use super::host_session::Error;
use crate::engine::Engine;
use lote_core::leader::host_messages::{MessageHandling, translate};
use lote_shared::network::{IncomingStreams, PeerStream};
use lote_types::protocol::host::{EndsRecorded, HostMessage, SavedEnds};
use std::time::Duration;

const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn serve(mut incoming: IncomingStreams, engine: Engine) {
    while let Some((peer, stream)) = incoming.next().await {
        let engine = engine.clone();
        tokio::spawn(async move {
            if let Err(error) = record(&engine, &peer.to_string(), stream).await {
                tracing::info!(
                    %peer,
                    %error,
                    "could not record the tasks that ended before a host restarted; the host \
                     will try again"
                );
            }
        });
    }
}

async fn record(engine: &Engine, peer: &str, mut stream: PeerStream) -> Result<(), Error> {
    let received = tokio::time::timeout(RECEIVE_TIMEOUT, stream.receive()).await;
    let SavedEnds(messages) = received.map_err(|_| Error::Silent)??.ok_or(Error::Closed)?;

    // A new leader may not have applied the creation of the host's nodes yet.
    engine.linearize().await?;

    let is_about_an_end = |message: &HostMessage| {
        matches!(message, HostMessage::Report { .. } | HostMessage::Facts { .. })
    };
    for message in messages.into_iter().filter(is_about_an_end) {
        let handling = engine.read(|cluster| {
            cluster.host_by_peer(peer).map(|host| translate(cluster, host.key, message))
        });
        let Some(MessageHandling::Propose { account, actions }) = handling else { continue };

        for action in actions {
            if let Err(refusal) = engine.propose(account, action).await? {
                tracing::debug!(%refusal, "dropped a saved report that is outdated");
            }
        }
    }

    stream.send(&EndsRecorded).await?;
    stream.close().await;
    Ok(())
}
