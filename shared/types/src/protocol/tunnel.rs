//! Bytes to and from a task, through a substream of its host's connection: the task's terminal, a
//! new process in it, or a port of its machine.
//!
//! The caller writes one [`TunnelRequest`] frame, and the host answers with one [`TunnelResponse`]
//! frame. After [`TunnelResponse::Open`] both write [`TunnelFrame`]s. The host sends an end mark
//! when it has no more data.

use crate::model::{AttemptRef, NodeKey, TerminalSize};
use serde::{Deserialize, Serialize};

/// The maximum number of data bytes in one frame.
pub const BLOCK_MAX: usize = 32 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelRequest {
    pub node: NodeKey,
    pub attempt: AttemptRef,
    pub to: TunnelTarget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelTarget {
    Terminal {
        size: TerminalSize,
        /// The byte offset from which to send the terminal's output; `None`: start with its current
        /// screen.
        after: Option<u64>,
    },
    /// A TCP port of the machine's own address.
    Port(u16),
    /// A new process in a job from Slurm's commands, which starts a step for `srun --jobid`. Since
    /// protocol 11.
    Guest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelResponse {
    /// The tunnel is open. `from` is the offset of the following bytes in the terminal's output; 0
    /// for a port.
    Open { from: u64 },
    /// The request is refused; the text is a human-readable reason.
    Refused(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelFrame {
    Bytes(Vec<u8>),
    Size(TerminalSize),
    /// A half-close: the caller has finished writing, but still reads.
    End,
    /// Acknowledges that this many bytes of terminal output were shown. Unacknowledged output may
    /// be requested again, so the terminal blocks before too much of it accumulates.
    Seen(u64),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Attempt, TaskKey};
    use crate::protocol::codec;

    /// The encoding must not change, because members of different builds talk to each other.
    #[test]
    fn the_messages_keep_their_form() {
        let hex =
            |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let size = TerminalSize { rows: 24, columns: 80 };
        let request = |to| TunnelRequest {
            node: NodeKey(1),
            attempt: AttemptRef { task: TaskKey(2), attempt: Attempt(3) },
            to,
        };
        let encoded = [
            hex(codec::encode(1, &request(TunnelTarget::Terminal { size, after: Some(4) }))
                .unwrap()),
            hex(codec::encode(1, &request(TunnelTarget::Port(8888))).unwrap()),
            hex(codec::encode(1, &TunnelResponse::Open { from: 5 }).unwrap()),
            hex(codec::encode(1, &TunnelResponse::Refused("x".into())).unwrap()),
            hex(codec::encode(
                1,
                &[
                    TunnelFrame::Bytes(vec![7]),
                    TunnelFrame::Size(size),
                    TunnelFrame::End,
                    TunnelFrame::Seen(9),
                ],
            )
            .unwrap()),
        ];
        let expected = [
            "01010102030018500104",
            "010101020301fbb822",
            "01010005",
            "0101010178",
            "0101000107011850020309",
        ];
        assert_eq!(encoded, expected);
    }
}
