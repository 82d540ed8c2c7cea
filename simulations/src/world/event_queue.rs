//! The simulator's event queue, ordered by virtual millisecond and then by insertion.

use std::collections::BTreeMap;

/// How many upcoming milliseconds have a preallocated event list.
const NEAR_MS: u64 = 4_096;
/// The null value for a slot index.
const NONE: u32 = u32::MAX;

/// The events of one millisecond, as a linked list of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct EventList {
    first: u32,
    last: u32,
}

const EMPTY: EventList = EventList { first: NONE, last: NONE };

#[derive(Debug)]
struct EventSlot<E> {
    /// The event in this slot; `None` while the slot is free.
    event: Option<E>,
    next: u32,
}

/// Events in time order. Each millisecond has many events, so the queue keeps one list per
/// millisecond instead of a heap. The most recently freed slot is reused first, because it is
/// probably still in the CPU cache.
#[derive(Debug)]
pub struct EventQueue<E> {
    now_ms: u64,
    /// The remaining events of the current millisecond.
    now: EventList,
    /// The events within the next [`NEAR_MS`], indexed by their time modulo that constant.
    near: Vec<EventList>,
    /// The events that were too far in the future for `near` when they were scheduled.
    later: BTreeMap<u64, EventList>,
    slots: Vec<EventSlot<E>>,
    free: u32,
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        let near = vec![EMPTY; NEAR_MS as usize];
        EventQueue {
            now_ms: 0,
            now: EMPTY,
            near,
            later: BTreeMap::new(),
            slots: Vec::new(),
            free: NONE,
        }
    }
}

fn bucket_index(at_ms: u64) -> usize {
    (at_ms % NEAR_MS) as usize
}

/// Appends the list `tail` to `list`.
fn append<E>(slots: &mut [EventSlot<E>], list: &mut EventList, tail: EventList) {
    match slots.get_mut(list.last as usize) {
        Some(last) => (last.next, list.last) = (tail.first, tail.last),
        None => *list = tail,
    }
}

impl<E> EventQueue<E> {
    /// Time of the event that was taken last.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Schedules an event. An event in the past happens now, after the events that are already due.
    pub fn at(&mut self, at_ms: u64, event: E) {
        let slot = self.allocate_slot(event);
        let list = if at_ms <= self.now_ms {
            &mut self.now
        } else if at_ms - self.now_ms < NEAR_MS {
            &mut self.near[bucket_index(at_ms)]
        } else {
            self.later.entry(at_ms).or_insert(EMPTY)
        };
        append(&mut self.slots, list, EventList { first: slot, last: slot });
    }

    fn allocate_slot(&mut self, event: E) -> u32 {
        let index = self.free;
        let new_slot = EventSlot { event: Some(event), next: NONE };
        match self.slots.get_mut(index as usize) {
            Some(slot) => {
                self.free = slot.next;
                *slot = new_slot;
                index
            }
            None => {
                self.slots.push(new_slot);
                self.slots.len() as u32 - 1
            }
        }
    }

    /// Takes the next event and moves time on to it.
    pub fn pop(&mut self) -> Option<(u64, E)> {
        if self.now == EMPTY {
            self.advance_time()?;
        }

        let index = self.now.first;
        let slot = self.slots.get_mut(index as usize)?;
        self.now =
            if slot.next == NONE { EMPTY } else { EventList { first: slot.next, ..self.now } };
        (slot.next, self.free) = (self.free, index);
        Some((self.now_ms, slot.event.take()?))
    }

    fn advance_time(&mut self) -> Option<()> {
        let later_ms = self.later.first_key_value().map(|(at_ms, _)| *at_ms);
        let mut upcoming = self.now_ms + 1..self.now_ms + NEAR_MS;
        let near_ms = upcoming.find(|at_ms| self.near[bucket_index(*at_ms)] != EMPTY);
        self.now_ms = later_ms.into_iter().chain(near_ms).min()?;

        // Events from `later` come first, because they were scheduled before the events in `near`.
        if later_ms == Some(self.now_ms) {
            self.now = self.later.pop_first()?.1;
        }
        if near_ms == Some(self.now_ms) {
            let list = std::mem::replace(&mut self.near[bucket_index(self.now_ms)], EMPTY);
            append(&mut self.slots, &mut self.now, list);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_first_then_order_of_insertion_and_never_backwards() {
        let mut queue = EventQueue::default();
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
        let mut queue = EventQueue::default();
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
