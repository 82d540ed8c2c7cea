//! Decides when to send acknowledgements, which let the peer drop its copies of messages.

/// The longest delay before a durable message is acknowledged.
const ACK_DELAY_MS: u64 = 250;
/// An acknowledgement is sent at once when this many messages await it.
const ACK_THRESHOLD: u64 = 512;

/// Gathers acknowledgements, so that a busy side sends a few a second instead of one for each
/// message. The delay only costs memory at the peer.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct DelayedAcks {
    durable_level: u64,
    acknowledged_level: u64,
    due_ms: u64,
}

impl DelayedAcks {
    /// Records that all messages up to number `level` are durable.
    pub fn mark_durable(&mut self, now_ms: u64, level: u64) {
        if level <= self.durable_level {
            return;
        }

        if self.durable_level == self.acknowledged_level {
            self.due_ms = now_ms + ACK_DELAY_MS;
        }
        self.durable_level = level;
        if self.durable_level - self.acknowledged_level >= ACK_THRESHOLD {
            self.due_ms = now_ms;
        }
    }

    /// When [`DelayedAcks::take`] is next due; `None` if all durable messages are acknowledged.
    pub fn due_ms(&self) -> Option<u64> {
        (self.durable_level > self.acknowledged_level).then_some(self.due_ms)
    }

    /// Returns the message number to acknowledge, if an acknowledgement is due.
    pub fn take(&mut self, now_ms: u64) -> Option<u64> {
        self.due_ms().filter(|due_ms| *due_ms <= now_ms)?;
        self.acknowledged_level = self.durable_level;
        Some(self.durable_level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_rises_within_a_moment_is_told_once() {
        let mut acks = DelayedAcks::default();
        assert_eq!((acks.due_ms(), acks.take(9_999)), (None, None));
        acks.mark_durable(1_000, 3);
        acks.mark_durable(1_200, 7);
        acks.mark_durable(1_249, 5);
        assert_eq!((acks.due_ms(), acks.take(1_249)), (Some(1_250), None));
        assert_eq!((acks.take(1_250), acks.due_ms()), (Some(7), None));
        acks.mark_durable(1_260, 7);
        assert_eq!(acks.due_ms(), None, "old news");
        acks.mark_durable(1_300, 8);
        assert_eq!(acks.due_ms(), Some(1_550));
    }

    #[test]
    fn many_messages_do_not_wait() {
        let mut acks = DelayedAcks::default();
        acks.mark_durable(0, ACK_THRESHOLD - 1);
        assert_eq!(acks.due_ms(), Some(ACK_DELAY_MS));
        acks.mark_durable(10, ACK_THRESHOLD);
        assert_eq!(acks.take(10), Some(ACK_THRESHOLD));
    }
}
