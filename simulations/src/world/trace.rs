//! The trace of a run: a hash of all events, and the most recent events as text.
//!
//! Two runs with the same hash had identical events in the same order. So running a seed twice
//! detects code that depends on a real clock, unseeded randomness or the order of a hash map.

use std::collections::VecDeque;
use std::fmt;

/// Events are buffered up to this size before hashing, because hashing long inputs is much faster.
const BUFFER_BYTES: usize = 64 * 1024;
/// Maximum length of an event's description.
const DETAIL_MAX: usize = 400;

/// The component that produced an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceSource {
    World,
    Coordinator(u32),
    Client,
    Host(u32),
    /// A coordinator by its number (`crate::raft`).
    Member(u64),
}

impl TraceSource {
    fn code(self) -> u64 {
        match self {
            TraceSource::World => 0,
            TraceSource::Client => 1,
            TraceSource::Coordinator(number) => 2 + u64::from(number),
            TraceSource::Host(number) => (1 << 32) + u64::from(number),
            TraceSource::Member(number) => (1 << 33) + number,
        }
    }
}

impl fmt::Display for TraceSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TraceSource::World => f.write_str("world"),
            TraceSource::Coordinator(number) => write!(f, "coordinator {number}"),
            TraceSource::Client => f.write_str("client"),
            TraceSource::Host(number) => write!(f, "host {number}"),
            TraceSource::Member(number) => write!(f, "member {number}"),
        }
    }
}

/// The hash of everything that happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceHash(pub [u8; 32]);

impl fmt::Display for TraceHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// One event as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceLine {
    pub at_ms: u64,
    pub source: TraceSource,
    pub kind: &'static str,
    /// A human-readable description, which is not hashed.
    pub detail: String,
}

impl fmt::Display for TraceLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>9} ms  {:<13} {}", self.at_ms, self.source.to_string(), self.kind)?;
        if self.detail.is_empty() { Ok(()) } else { write!(f, "  {}", self.detail) }
    }
}

/// A callback for every event.
pub type TraceListener = Box<dyn FnMut(&TraceLine) + Send>;

pub struct Trace {
    hasher: blake3::Hasher,
    /// Buffered bytes that are not hashed yet.
    buffer: Vec<u8>,
    events: u64,
    /// How many lines are kept; 0 = none.
    lines_max: usize,
    lines: VecDeque<TraceLine>,
    listener: Option<TraceListener>,
}

impl Trace {
    /// Creates a trace that keeps the last `lines_max` events as text, and passes every event to
    /// the listener.
    pub fn new(lines_max: usize, listener: Option<TraceListener>) -> Trace {
        let hasher = blake3::Hasher::new();
        let buffer = Vec::with_capacity(BUFFER_BYTES);
        Trace { hasher, buffer, events: 0, lines_max, lines: VecDeque::new(), listener }
    }

    /// Records an event. `payload` is hashed; `detail` builds the description, and is called only
    /// if the text is needed.
    pub fn event(
        &mut self,
        at_ms: u64,
        source: TraceSource,
        kind: &'static str,
        payload: &[u8],
        detail: impl FnOnce() -> String,
    ) {
        self.events += 1;
        // Hash the lengths first, so that different events never give the same bytes.
        let header =
            [at_ms, source.code(), kind.len() as u64, payload.len() as u64].map(u64::to_le_bytes);
        for part in [header.as_flattened(), kind.as_bytes(), payload] {
            self.buffer.extend_from_slice(part);
        }
        if self.buffer.len() >= BUFFER_BYTES {
            self.hasher.update(&self.buffer);
            self.buffer.clear();
        }

        if self.lines_max == 0 && self.listener.is_none() {
            return;
        }

        let line =
            TraceLine { at_ms, source, kind, detail: detail().chars().take(DETAIL_MAX).collect() };
        if let Some(listener) = &mut self.listener {
            listener(&line);
        }
        if self.lines_max > 0 {
            if self.lines.len() == self.lines_max {
                self.lines.pop_front();
            }
            self.lines.push_back(line);
        }
    }

    pub fn events(&self) -> u64 {
        self.events
    }

    pub fn hash(&self) -> TraceHash {
        let mut hasher = self.hasher.clone();
        hasher.update(&self.buffer);
        TraceHash(*hasher.finalize().as_bytes())
    }

    /// The last events, oldest first.
    pub fn lines(&self) -> impl Iterator<Item = &TraceLine> {
        self.lines.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Event<'a> = (u64, TraceSource, &'static str, &'a [u8]);

    fn hash(events: &[Event]) -> TraceHash {
        let mut trace = Trace::new(0, None);
        for (at_ms, source, kind, payload) in events {
            trace.event(*at_ms, *source, kind, payload, String::new);
        }
        trace.hash()
    }

    #[test]
    fn every_part_of_an_event_counts() {
        let base = hash(&[(1, TraceSource::Host(0), "kind", b"payload")]);
        assert_eq!(base, hash(&[(1, TraceSource::Host(0), "kind", b"payload")]));
        let others: [&[Event]; 6] = [
            &[(2, TraceSource::Host(0), "kind", b"payload")],
            &[(1, TraceSource::Host(1), "kind", b"payload")],
            &[(1, TraceSource::Client, "kind", b"payload")],
            &[(1, TraceSource::Host(0), "kin", b"dpayload")],
            &[(1, TraceSource::Host(0), "kind", b"payloaD")],
            &[
                (1, TraceSource::Host(0), "kind", b"pay"),
                (1, TraceSource::Host(0), "kind", b"load"),
            ],
        ];
        for other in others {
            assert_ne!(base, hash(other), "{other:?}");
        }
    }

    #[test]
    fn keeps_the_last_lines() {
        let mut trace = Trace::new(2, None);
        for n in 0..5_u64 {
            trace.event(n, TraceSource::World, "tick", &[], || n.to_string());
        }
        let lines: Vec<&str> = trace.lines().map(|line| line.detail.as_str()).collect();
        assert_eq!((lines, trace.events()), (vec!["3", "4"], 5));
    }
}
