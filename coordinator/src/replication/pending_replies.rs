//! Holds answers back until this member has applied their entry, so that callers can read their own
//! writes.

use super::proposal_queue::ReplySender;
use crate::engine::Unavailable;
use lote_core::state::{RefusalCode, Reply};
use tokio::time::Instant;

/// A pending linearizable read.
pub struct WaitingRead {
    pub answer: ReplySender<()>,
    /// The request is answered only while this member leads in this term.
    pub term: Option<u64>,
    pub deadline: Instant,
}

impl WaitingRead {
    pub fn refuse(self) {
        let _ = self.answer.send(Err(Unavailable::NoQuorum));
    }
}

/// Answers that wait until this member has applied the entry at `index`.
pub struct PendingReplies {
    pub index: u64,
    pub deadline: Instant,
    pub replies: Vec<(ReplySender<Reply>, Reply)>,
    pub reads: Vec<WaitingRead>,
}

impl PendingReplies {
    pub fn send(self) {
        for (answer, reply) in self.replies {
            let is_fenced =
                matches!(&reply, Err(refusal) if refusal.code == RefusalCode::OtherTerm);
            let _ = answer.send(if is_fenced { Err(Unavailable::NoQuorum) } else { Ok(reply) });
        }

        for read in self.reads {
            let _ = read.answer.send(Ok(()));
        }
    }

    pub fn refuse(self) {
        for (answer, _) in self.replies {
            let _ = answer.send(Err(Unavailable::NoQuorum));
        }
        self.reads.into_iter().for_each(WaitingRead::refuse);
    }
}
