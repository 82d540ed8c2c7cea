//! Requests that a follower forwards to the leader, and the leader's handler for them.
//!
//! Only coordinators can open the stream, but its input is validated as if it were untrusted: a
//! command that cannot be decoded would, once in the log, stop every member.

use super::wire::{WireBytes, WireId};
use crate::replication::openraft_types::{COMMAND_BYTES_MAX, COMMANDS_MAX, MemberId};
use lote_core::state::{Command, Reply};
use lote_shared::network::PeerStream;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of one peer's requests that are handled concurrently.
const CONCURRENCY_MAX: usize = 16;
/// Maximum number of requests, from all peers together, that wait for the driver.
pub const FORWARDED_MAX: usize = 64;

/// A request from another coordinator. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineRequest {
    /// Encoded commands, to be applied in this order.
    Propose(Vec<WireBytes>),
    /// Asks for the log index up to which the sender must apply entries to see every write
    /// acknowledged so far.
    ReadIndex,
    /// Asks whether the receiver has also lost its connection to this leader.
    HasLost(MemberId),
}

/// The answer to an [`EngineRequest`]. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineResponse {
    /// All commands were applied. `index` is the log entry that holds the last command.
    Replies {
        index: u64,
        replies: Vec<Reply>,
    },
    Index(u64),
    /// This member is not, or no longer, the leader; the outcome of the proposed commands is
    /// unknown.
    NotLeading,
    /// Whether this member has lost contact with the leader. Includes its last log entry, because
    /// the longest log should win the election.
    Lost {
        is_lost: bool,
        last: Option<WireId>,
    },
    /// The request was refused; the text gives the reason.
    Refused(String),
}

/// A request from another coordinator, queued for the Raft driver.
#[derive(Debug)]
pub enum ForwardedRequest {
    Propose { commands: Vec<WireBytes>, answer: oneshot::Sender<EngineResponse> },
    ReadIndex(oneshot::Sender<EngineResponse>),
}

/// Answers [`EngineRequest::HasLost`].
pub type HasLost = Arc<dyn Fn(MemberId) -> EngineResponse + Send + Sync>;

/// Serves one peer's stream until it ends.
pub async fn serve(stream: PeerStream, driver: mpsc::Sender<ForwardedRequest>, has_lost: HasLost) {
    let peer = stream.peer();
    let answer = |request: EngineRequest| {
        let (answer, response) = oneshot::channel();
        let forwarded = match request {
            EngineRequest::Propose(commands) => match validate_commands(&commands) {
                Ok(()) => Ok(ForwardedRequest::Propose { commands, answer }),
                Err(reason) => Err(EngineResponse::Refused(reason)),
            },
            EngineRequest::ReadIndex => Ok(ForwardedRequest::ReadIndex(answer)),
            EngineRequest::HasLost(member) => Err(has_lost(member)),
        };

        // Send to the driver here and not in the future, to preserve the order of a peer's
        // proposals.
        let forwarded = forwarded.and_then(|forwarded| {
            driver
                .try_send(forwarded)
                .map_err(|_| EngineResponse::Refused("too many requests are waiting".to_owned()))
        });

        async move {
            match forwarded {
                Ok(()) => response.await.unwrap_or(EngineResponse::NotLeading),
                Err(answer) => answer,
            }
        }
    };

    if let Err(error) = super::request_stream::serve_requests(stream, CONCURRENCY_MAX, answer).await
    {
        tracing::debug!(%peer, %error, "the stream of forwarded requests from a coordinator ended");
    }
}

fn validate_commands(commands: &[WireBytes]) -> Result<(), String> {
    let bytes: usize = commands.iter().map(|command| command.0.len()).sum();
    if commands.is_empty() || commands.len() > COMMANDS_MAX || bytes > COMMAND_BYTES_MAX {
        return Err(format!(
            "the batch of forwarded commands is too large ({} commands, {bytes} bytes)",
            commands.len()
        ));
    }

    for command in commands {
        Command::decode(&command.0)
            .map_err(|error| format!("a forwarded command cannot be decoded: {error}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::cluster_version::NEWEST;

    #[test]
    fn what_must_not_get_into_the_log_is_refused() {
        let good =
            WireBytes(crate::replication::tests::toy::command("a").encode(NEWEST).unwrap().into());
        assert_eq!(validate_commands(std::slice::from_ref(&good)), Ok(()));
        for (what, commands) in [
            ("none", vec![]),
            ("too many", vec![good.clone(); COMMANDS_MAX + 1]),
            (
                "too large together",
                vec![WireBytes(vec![0; COMMAND_BYTES_MAX].into()), good.clone()],
            ),
            (
                "an unreadable one",
                vec![good.clone(), WireBytes(b"\x01\x01nonsense".as_slice().into())],
            ),
            ("an empty one", vec![WireBytes::default()]),
        ] {
            assert!(validate_commands(&commands).is_err(), "{what}");
        }
    }
}
