//! Outgoing messages, kept until the peer acknowledges them as durable.

use super::{Error, SessionLimits};
use std::collections::VecDeque;

/// Pushed messages that are not acknowledged, bounded by count and by size.
#[derive(Debug)]
pub struct MessageOutbox<M> {
    /// The unacknowledged messages in order. The first has the number `acknowledged + 1`.
    pending: VecDeque<UnackedMessage<M>>,
    acknowledged: u64,
    bytes: u64,
    limits: SessionLimits,
}

#[derive(Debug)]
struct UnackedMessage<M> {
    message: M,
    size_bytes: u64,
}

/// The outbox is full because the peer does not keep up. Holds the rejected message.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{messages} messages ({bytes} bytes) are waiting to be acknowledged")]
pub struct OutboxFull<M> {
    pub message: M,
    /// The number of messages already in the outbox.
    pub messages: usize,
    pub bytes: u64,
}

impl<M> MessageOutbox<M> {
    pub(super) fn new(limits: SessionLimits) -> Self {
        Self { pending: VecDeque::new(), acknowledged: 0, bytes: 0, limits }
    }

    /// Queues a message and returns its sequence number. `size_bytes` counts against the size
    /// limit. An empty outbox takes any message, so that a large one cannot be stuck for ever; the
    /// frame limit bounds it.
    pub fn push(&mut self, message: M, size_bytes: u64) -> Result<u64, OutboxFull<M>> {
        let fits = self.pending.len() < self.limits.messages_max
            && self.bytes.saturating_add(size_bytes) <= self.limits.bytes_max;
        if !fits && !self.pending.is_empty() {
            return Err(OutboxFull { message, messages: self.pending.len(), bytes: self.bytes });
        }

        self.bytes = self.bytes.saturating_add(size_bytes);
        self.pending.push_back(UnackedMessage { message, size_bytes });
        Ok(self.pushed())
    }

    /// Drops all messages up to this number. An outdated acknowledgement changes nothing.
    pub fn ack(&mut self, up_to: u64) -> Result<(), Error> {
        let pushed = self.pushed();
        if up_to > pushed {
            return Err(Error::AckOfUnsent { up_to, pushed });
        }

        while self.acknowledged < up_to {
            let Some(first) = self.pending.pop_front() else { break };
            self.bytes = self.bytes.saturating_sub(first.size_bytes);
            self.acknowledged += 1;
        }
        Ok(())
    }

    /// The unacknowledged messages with their numbers, in order, for resending after a reconnect.
    pub fn unacked(&self) -> impl ExactSizeIterator<Item = (u64, &M)> {
        let first = self.acknowledged + 1;
        self.pending
            .iter()
            .enumerate()
            .map(move |(index, entry)| (first + index as u64, &entry.message))
    }

    /// Returns the unacknowledged message with this number, so that a sender can send each message
    /// once without copying it.
    pub fn get(&self, number: u64) -> Option<&M> {
        let index = number.checked_sub(self.acknowledged + 1)?;
        self.pending.get(usize::try_from(index).ok()?).map(|entry| &entry.message)
    }

    /// Number of the last message pushed; 0 = none.
    pub fn pushed(&self) -> u64 {
        self.acknowledged + self.pending.len() as u64
    }

    /// Everything up to this number is acknowledged; 0 = nothing.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn into_messages(self) -> Vec<M> {
        self.pending.into_iter().map(|entry| entry.message).collect()
    }
}
