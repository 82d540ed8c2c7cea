//! Tracks which messages have arrived, and which are durable and need no resending.

use super::{Error, SessionLimits};
use std::collections::BTreeSet;

/// Whether an arriving message is to be handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcceptOutcome {
    New,
    /// The message was resent after a reconnect, and had already arrived.
    Duplicate,
}

/// Tracks the sequence numbers of incoming messages.
///
/// All messages up to `received` have arrived. All messages up to `durable` have a durable effect,
/// so the sender may drop them. Messages become durable in any order.
#[derive(Debug)]
pub struct MessageInbox {
    received: u64,
    durable: u64,
    /// The numbers of messages that became durable out of order; all are in
    /// `durable + 2 ..= received`.
    out_of_order: BTreeSet<u64>,
    held_max: u64,
}

impl MessageInbox {
    pub(super) fn new(limits: SessionLimits) -> Self {
        Self {
            received: 0,
            durable: 0,
            out_of_order: BTreeSet::new(),
            held_max: limits.messages_max.max(1) as u64,
        }
    }

    /// Checks an arriving message's number, and records a `New` message as received.
    pub fn accept(&mut self, number: u64) -> Result<AcceptOutcome, Error> {
        let expected = self.received + 1;
        if number == 0 || number > expected {
            return Err(Error::Gap { number, expected });
        }
        if number < expected {
            return Ok(AcceptOutcome::Duplicate);
        }

        let held = self.received - self.durable;
        if held >= self.held_max {
            return Err(Error::Overrun { number, held, held_max: self.held_max });
        }

        self.received = number;
        Ok(AcceptOutcome::New)
    }

    /// Marks a received message's effect as durable. Returns the new level to acknowledge, if the
    /// level rose. Idempotent.
    pub fn durable(&mut self, number: u64) -> Result<Option<u64>, Error> {
        if number > self.received {
            return Err(Error::DurableBeforeReceived { number, received: self.received });
        }

        let old_level = self.durable;
        // Fast path: messages usually become durable in their order of arrival.
        if number == self.durable + 1 {
            self.durable = number;
        } else if number > self.durable {
            self.out_of_order.insert(number);
        }

        while self.out_of_order.first() == Some(&(self.durable + 1)) {
            self.out_of_order.pop_first();
            self.durable += 1;
        }

        Ok((self.durable > old_level).then_some(self.durable))
    }

    /// Number of the last message that arrived; 0 = none.
    pub fn received_level(&self) -> u64 {
        self.received
    }

    /// All messages up to this number are durable. Acknowledgements carry this number.
    pub fn durable_level(&self) -> u64 {
        self.durable
    }
}
