//! Messages that survive broken connections: numbered, acknowledged, resent; in both directions.
//! Pure: no clock, no randomness, no I/O.
//!
//! ```text
//!   host                                              leader
//!     │ Resume { session: S or none, durable }           │   first frame on every new stream
//!     │─────────────────────────────────────────────────►│   S is mine? go on :
//!     │                                                  │     draw a new id, start again
//!     │                  Resume { session: S', durable } │
//!     │◄─────────────────────────────────────────────────│
//!     │ Hello ─► · ◄─ Welcome                            │   inventories, see `host`
//!     │ Message 7, 8, 9 ─►     ◄─ Message 3    ◄─ Ack 8  │
//! ```
//!
//! **Within one session** each message is delivered once and in order: unacknowledged messages are
//! resent after a reconnect, duplicates are dropped, and a gap is an error, since streams keep
//! order. A message is acknowledged when its effect is durable, not when it arrives
//! ([`MessageInbox::durable`]); until then it is held by the receiving process, which is alive as
//! long as the session is. One acknowledgement is sent for all messages that became durable within
//! a short interval ([`DelayedAcks`]).
//!
//! **When a side has lost its session state** (its process ended, or the leader changed), the
//! session is over, and a new one with a new id begins with number 1 in both directions. Each side
//! is handed back the messages that were not acknowledged; it may not know whether they had an
//! effect, so it decides by the inventories of `Hello` and `Welcome` which of them to resend.
//! Across sessions a message may thus have its effect twice, and must be harmless then: attempts
//! and grants are fenced by their numbers.
//!
//! The accepting side picks a random id, and a session continues only if both sides hold the same
//! id. An interrupted handshake leaves different ids, so the next handshake starts a new session
//! instead of joining two unrelated states.

mod acks;
mod inbox;
mod lease;
mod outbox;
#[cfg(test)]
mod tests;

pub use acks::DelayedAcks;
pub use inbox::{AcceptOutcome, MessageInbox};
pub use lease::{LeaseClock, LeaseTable, lost_after_ms};
pub use outbox::{MessageOutbox, OutboxFull};

use serde::{Deserialize, Serialize};

/// Names one session; drawn at random by the accepting side.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub u64);

/// The first frame of each side on a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionResume {
    /// The id of the sender's current session, if any.
    pub session: Option<SessionId>,
    /// The sender has made all messages up to this number durable. This repeats an acknowledgement
    /// that may have been lost.
    pub durable: u64,
}

/// Whether a session continues or restarts on a new stream.
#[derive(Debug, PartialEq, Eq)]
pub enum ResumeOutcome<M> {
    /// The session continues. Send an acknowledgement of [`MessageInbox::durable_level`], which may
    /// have risen since it was put into the offer, and then [`MessageOutbox::unacked`] again, in
    /// order.
    Continued,
    /// A new session began, with number 1 in both directions.
    Restarted {
        /// The unacknowledged messages of the old session, in order. They are no longer in the
        /// outbox.
        unacknowledged: Vec<M>,
    },
}

/// Limits on the messages that one side buffers for the other. Both sides use the same limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionLimits {
    /// The maximum number of unacknowledged messages.
    pub messages_max: usize,
    /// The maximum total size of unacknowledged messages.
    pub bytes_max: u64,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self { messages_max: 4_096, bytes_max: 64 * 1024 * 1024 }
    }
}

/// The peer violated the protocol. The caller must close the stream; the next stream starts a new
/// session.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("protocol error: expected message {expected}, but received message {number}")]
    Gap { number: u64, expected: u64 },
    #[error(
        "protocol error: message {number} arrived while {held} messages were still waiting to be \
         saved to disk; the limit is {held_max}"
    )]
    Overrun { number: u64, held: u64, held_max: u64 },
    #[error(
        "protocol error: message {up_to} was acknowledged, but only {pushed} messages were sent"
    )]
    AckOfUnsent { up_to: u64, pushed: u64 },
    #[error(
        "internal error: message {number} was reported as saved, but only {received} messages were \
         received"
    )]
    DurableBeforeReceived { number: u64, received: u64 },
    #[error("protocol error: the peer's reply on a new connection does not identify a session")]
    NoSession,
}

/// One side's session state. It survives reconnects, and lives as long as the process or the
/// leadership.
#[derive(Debug)]
pub struct Session<M> {
    id: Option<SessionId>,
    limits: SessionLimits,
    pub outbox: MessageOutbox<M>,
    pub inbox: MessageInbox,
}

impl<M> Session<M> {
    /// Creates the state without a session id. Messages may already be pushed; the first handshake
    /// returns them to the caller.
    pub fn new(limits: SessionLimits) -> Self {
        Self {
            id: None,
            limits,
            outbox: MessageOutbox::new(limits),
            inbox: MessageInbox::new(limits),
        }
    }

    pub fn id(&self) -> Option<SessionId> {
        self.id
    }

    /// The first frame of the side that opened the stream.
    pub fn offer(&self) -> SessionResume {
        SessionResume { session: self.id, durable: self.inbox.durable_level() }
    }

    /// Handles an offer on the accepting side: decides whether the session continues, and returns
    /// the answer to send. `new_id` is a newly drawn id, used if a new session begins.
    pub fn on_offer(
        &mut self,
        offer: SessionResume,
        new_id: SessionId,
    ) -> Result<(SessionResume, ResumeOutcome<M>), Error> {
        let resumed = if self.id.is_some() && offer.session == self.id {
            self.continue_session(offer.durable)?
        } else {
            self.restart(new_id)
        };
        Ok((self.offer(), resumed))
    }

    /// Handles the answer on the side that opened the stream.
    pub fn on_answer(&mut self, answer: SessionResume) -> Result<ResumeOutcome<M>, Error> {
        match answer.session {
            None => {
                self.id = None;
                Err(Error::NoSession)
            }
            id if id == self.id => self.continue_session(answer.durable),
            Some(id) => Ok(self.restart(id)),
        }
    }

    /// Ends the session from this side, for example after an [`Error`] of the inbox or outbox. The
    /// next stream starts a new session.
    pub fn give_up(&mut self) {
        self.id = None;
    }

    fn continue_session(&mut self, durable: u64) -> Result<ResumeOutcome<M>, Error> {
        if let Err(error) = self.outbox.ack(durable) {
            self.give_up();
            return Err(error);
        }
        Ok(ResumeOutcome::Continued)
    }

    fn restart(&mut self, id: SessionId) -> ResumeOutcome<M> {
        self.id = Some(id);
        self.inbox = MessageInbox::new(self.limits);
        let old_outbox = std::mem::replace(&mut self.outbox, MessageOutbox::new(self.limits));
        ResumeOutcome::Restarted { unacknowledged: old_outbox.into_messages() }
    }
}
