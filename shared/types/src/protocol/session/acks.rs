//! Decides when to send acknowledgements, which let the peer drop its copies of messages.

/// The longest delay before a durable message is acknowledged.
const ACK_AFTER_MS: u64 = 250;
/// An acknowledgement is sent at once when this many messages await it.
const ACK_AT_COUNT: u64 = 512;

/// Gathers acknowledgements, so that a busy side sends a few a second instead of one for each
/// message. The delay only costs memory at the peer.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Acks {
    level: u64,
    told: u64,
    due_ms: u64,
}

impl Acks {
    /// Records that all messages up to number `level` are durable.
    pub fn rose(&mut self, now_ms: u64, level: u64) {
        if level <= self.level {
            return;
        }

        if self.level == self.told {
            self.due_ms = now_ms + ACK_AFTER_MS;
        }
        self.level = level;
        if self.level - self.told >= ACK_AT_COUNT {
            self.due_ms = now_ms;
        }
    }

    /// When [`Acks::take`] is next due; `None` if all durable messages are acknowledged.
    pub fn due_ms(&self) -> Option<u64> {
        (self.level > self.told).then_some(self.due_ms)
    }

    /// Returns the message number to acknowledge, if an acknowledgement is due.
    pub fn take(&mut self, now_ms: u64) -> Option<u64> {
        self.due_ms().filter(|due_ms| *due_ms <= now_ms)?;
        self.told = self.level;
        Some(self.level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_rises_within_a_moment_is_told_once() {
        let mut acks = Acks::default();
        assert_eq!((acks.due_ms(), acks.take(9_999)), (None, None));
        acks.rose(1_000, 3);
        acks.rose(1_200, 7);
        acks.rose(1_249, 5);
        assert_eq!((acks.due_ms(), acks.take(1_249)), (Some(1_250), None));
        assert_eq!((acks.take(1_250), acks.due_ms()), (Some(7), None));
        acks.rose(1_260, 7);
        assert_eq!(acks.due_ms(), None, "old news");
        acks.rose(1_300, 8);
        assert_eq!(acks.due_ms(), Some(1_550));
    }

    #[test]
    fn many_messages_do_not_wait() {
        let mut acks = Acks::default();
        acks.rose(0, ACK_AT_COUNT - 1);
        assert_eq!(acks.due_ms(), Some(ACK_AFTER_MS));
        acks.rose(10, ACK_AT_COUNT);
        assert_eq!(acks.take(10), Some(ACK_AT_COUNT));
    }
}
