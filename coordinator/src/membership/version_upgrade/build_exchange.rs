//! Tells other coordinators which build this one runs, and asks for theirs.

use crate::membership::peer_monitor::RESPONSE_TIMEOUT;
use lote_core::state::cluster_version::{self, SupportedVersions};
use lote_shared::network::{IncomingStreams, Network, PeerId, Protocol};
use lote_types::protocol::build_report::BuildReport;

/// Asks another coordinator for the name of its build and for the versions that it supports. `None`
/// if it gives no valid answer.
pub async fn request(network: &Network, peer: PeerId) -> Option<(String, SupportedVersions)> {
    let mut stream = match network.open(peer, Protocol::Build).await {
        Ok(stream) => stream,
        Err(error) => {
            tracing::debug!(
                %peer,
                %error,
                "could not ask a coordinator for its build; will ask again"
            );
            return None;
        }
    };

    let build = stream.receive::<BuildReport>().await.ok()??;
    let parsed = cluster_version::read_build(&build);
    if parsed.is_none() {
        tracing::warn!(
            peer = peer.to_string(),
            ?build,
            "ignored invalid version information from another coordinator"
        );
    }
    parsed
}

/// Answers other coordinators' requests for this coordinator's build.
pub async fn serve(mut incoming: IncomingStreams) {
    while let Some((peer, mut stream)) = incoming.next().await {
        let sending = async move {
            if let Err(error) = stream.send(&cluster_version::build()).await {
                tracing::debug!(
                    %peer,
                    %error,
                    "could not tell another coordinator which version this one runs"
                );
            }
            stream.close().await;
        };
        tokio::spawn(async move {
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, sending).await;
        });
    }
}
