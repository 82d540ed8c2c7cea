//! The simulator's event queue, ordered by virtual millisecond and then by insertion.

use std::collections::BTreeMap;

/// How many upcoming milliseconds have a preallocated event list.
const NEAR_MS: u64 = 4_096;
/// The null value for a slot index.
const NONE: u32 = u32::MAX;

/// The events of one millisecond, as a linked list of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Line {
    first: u32,
    last: u32,
}

const EMPTY: Line = Line { first: NONE, last: NONE };

#[derive(Debug)]
struct Slot<E> {
    /// The event in this slot; `None` while the slot is free.
    event: Option<E>,
    next: u32,
}

/// Events in time order. Each millisecond has many events, so the queue keeps one list per
/// millisecond instead of a heap. The most recently freed slot is reused first, because it is
/// probably still in the CPU cache.
#[derive(Debug)]
pub struct Queue<E> {
    now_ms: u64,
    /// The remaining events of the current millisecond.
    now: Line,
    /// The events within the next [`NEAR_MS`], indexed by their time modulo that constant.
    near: Vec<Line>,
    /// The events that were too far in the future for `near` when they were scheduled.
    later: BTreeMap<u64, Line>,
    slots: Vec<Slot<E>>,
    free: u32,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        let near = vec![EMPTY; NEAR_MS as usize];
        Queue { now_ms: 0, now: EMPTY, near, later: BTreeMap::new(), slots: Vec::new(), free: NONE }
    }
}

fn line_of(at_ms: u64) -> usize {
    (at_ms % NEAR_MS) as usize
}

/// Appends the list `behind` to `line`.
fn join<E>(slots: &mut [Slot<E>], line: &mut Line, behind: Line) {
    match slots.get_mut(line.last as usize) {
        Some(last) => (last.next, line.last) = (behind.first, behind.last),
        None => *line = behind,
    }
}

impl<E> Queue<E> {
    /// Time of the event that was taken last.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Schedules an event. An event in the past happens now, after the events that are already due.
    pub fn at(&mut self, at_ms: u64, event: E) {
        let slot = self.keep(event);
        let line = if at_ms <= self.now_ms {
            &mut self.now
        } else if at_ms - self.now_ms < NEAR_MS {
            &mut self.near[line_of(at_ms)]
        } else {
            self.later.entry(at_ms).or_insert(EMPTY)
        };
        join(&mut self.slots, line, Line { first: slot, last: slot });
    }

    fn keep(&mut self, event: E) -> u32 {
        let number = self.free;
        let kept = Slot { event: Some(event), next: NONE };
        match self.slots.get_mut(number as usize) {
            Some(slot) => {
                self.free = slot.next;
                *slot = kept;
                number
            }
            None => {
                self.slots.push(kept);
                self.slots.len() as u32 - 1
            }
        }
    }

    /// Takes the next event and moves time on to it.
    pub fn pop(&mut self) -> Option<(u64, E)> {
        if self.now == EMPTY {
            self.move_on()?;
        }

        let number = self.now.first;
        let slot = self.slots.get_mut(number as usize)?;
        self.now = if slot.next == NONE { EMPTY } else { Line { first: slot.next, ..self.now } };
        (slot.next, self.free) = (self.free, number);
        Some((self.now_ms, slot.event.take()?))
    }

    fn move_on(&mut self) -> Option<()> {
        let later_ms = self.later.first_key_value().map(|(at_ms, _)| *at_ms);
        let mut coming = self.now_ms + 1..self.now_ms + NEAR_MS;
        let near_ms = coming.find(|at_ms| self.near[line_of(*at_ms)] != EMPTY);
        self.now_ms = later_ms.into_iter().chain(near_ms).min()?;

        // Events from `later` come first, because they were scheduled before the events in `near`.
        if later_ms == Some(self.now_ms) {
            self.now = self.later.pop_first()?.1;
        }
        if near_ms == Some(self.now_ms) {
            let line = std::mem::replace(&mut self.near[line_of(self.now_ms)], EMPTY);
            join(&mut self.slots, &mut self.now, line);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_first_then_order_of_insertion_and_never_backwards() {
        let mut queue = Queue::default();
        for (at_ms, name) in [(5, "c"), (3, "a"), (5, "d"), (3, "b")] {
            queue.at(at_ms, name);
        }
        let mut seen = Vec::new();
        while let Some((at_ms, name)) = queue.pop() {
            seen.push((at_ms, name));
            if name == "c" {
                queue.at(1, "late"); // An event in the past happens now.
            }
        }
        assert_eq!(seen, [(3, "a"), (3, "b"), (5, "c"), (5, "d"), (5, "late")]);
        assert_eq!(queue.now_ms(), 5);
    }

    #[test]
    fn what_was_far_away_when_it_was_put_in_comes_before_what_was_near() {
        let mut queue = Queue::default();
        for (at_ms, name) in [(2 * NEAR_MS, "far"), (NEAR_MS, "first"), (NEAR_MS + 2, "second")] {
            queue.at(at_ms, name);
        }
        assert_eq!(queue.pop(), Some((NEAR_MS, "first")));
        queue.at(2 * NEAR_MS, "a whole round away");
        queue.at(2 * NEAR_MS - 1, "near");
        assert_eq!(queue.pop(), Some((NEAR_MS + 2, "second")));
        queue.at(2 * NEAR_MS, "last");
        let rest: Vec<_> = std::iter::from_fn(|| queue.pop()).map(|(_, name)| name).collect();
        assert_eq!(rest, ["near", "far", "a whole round away", "last"]);
    }
}
