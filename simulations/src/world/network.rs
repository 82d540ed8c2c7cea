//! The simulated network between machines.
//!
//! A session is a connection of a host to a coordinator: what one side sends arrives in order, each
//! message after a random delay, or not at all once the connection broke. So messages are reordered
//! between machines and never within a session, and the only loss is that of a suffix, when a
//! session ends.
//!
//! ```text
//!   close   the other side notices after all earlier messages; with a reset the last messages are lost
//!   vanish  nothing is sent; the other side notices after `silence_ms`
//!   cut     messages wait; they arrive late if the cut heals in time, else the receiver times out
//! ```
//!
//! A cut blocks one direction of a link. Cuts may overlap; the direction works again when the last
//! cut is healed.
//!
//! Coordinators exchange datagrams (*letters*). Each datagram may be delayed, duplicated or lost
//! independently.
//!
//! The network schedules no events itself. Its methods return each [`Arrival`] or [`Notice`] with a
//! time, for the caller to schedule.

use super::random::Stream;
use std::collections::{BTreeMap, VecDeque};

/// Events for the caller to schedule, each with its time in milliseconds.
pub type Due<T> = Vec<(u64, T)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Machine {
    Host(u32),
    Coordinator(u32),
}

/// A directed network path: (sender, receiver).
pub type Way = (Machine, Machine);

/// Identifies a connection. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    Host,
    Coordinator,
}

impl Side {
    pub fn other(self) -> Side {
        match self {
            Side::Host => Side::Coordinator,
            Side::Coordinator => Side::Host,
        }
    }
}

#[derive(Debug, Clone)]
pub struct NetworkSettings {
    /// Minimum one-way delay of a message.
    pub delay_min_ms: u64,
    /// Maximum one-way delay of a message.
    pub delay_max_ms: u64,
    /// The time without incoming data after which a side treats the connection as broken.
    pub silence_ms: u64,
    /// How many messages between coordinators are lost, per million.
    pub letters_lost: u32,
    /// How many messages between coordinators are duplicated, per million.
    pub letters_doubled: u32,
}

/// Signals that a message may have arrived. Receive the message with [`Network::take`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    pub session: SessionId,
    pub to: Side,
}

/// Signals that a side may now detect the end of its session. Check with [`Network::noticed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Notice {
    pub session: SessionId,
    pub to: Side,
    why: Why,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Why {
    /// The other side closed the session.
    Closed,
    /// The other side died without closing the session.
    Vanished,
    /// This cut of the link lasted too long.
    Cut(u64),
}

#[derive(Debug)]
struct Cut {
    number: u64,
    /// The number of active faults that cut this path.
    depth: u32,
}

#[derive(Debug)]
struct Session<M> {
    /// The host and the coordinator.
    ends: [Machine; 2],
    /// Whether the host's end and the coordinator's end are still open.
    open: [bool; 2],
    /// Messages in transit to the host and to the coordinator, each with its arrival time.
    on_the_way: [VecDeque<(u64, M)>; 2],
}

impl<M> Session<M> {
    /// Returns the network path that leads to side `to`.
    fn way(&self, to: Side) -> Way {
        (self.ends[to.other() as usize], self.ends[to as usize])
    }

    /// The earliest time at which another message may arrive without overtaking.
    fn not_before(&self, to: Side) -> u64 {
        self.on_the_way[to as usize].back().map_or(0, |(due, _)| *due)
    }
}

fn session_of<M>(sessions: &mut [Option<Session<M>>], id: SessionId) -> Option<&mut Session<M>> {
    sessions.get_mut(id.0 as usize)?.as_mut()
}

#[derive(Debug)]
pub struct Network<M> {
    settings: NetworkSettings,
    stream: Stream,
    /// All sessions of the run, indexed by id; `None` once both ends are closed.
    sessions: Vec<Option<Session<M>>>,
    /// The network paths that are currently cut.
    cuts: BTreeMap<Way, Cut>,
    next_cut: u64,
}

impl<M> Network<M> {
    pub fn new(settings: NetworkSettings, stream: Stream) -> Network<M> {
        Network { settings, stream, sessions: Vec::new(), cuts: BTreeMap::new(), next_cut: 1 }
    }

    fn session(&self, id: SessionId) -> Option<&Session<M>> {
        self.sessions.get(id.0 as usize)?.as_ref()
    }

    fn delay(&mut self) -> u64 {
        self.stream.between(self.settings.delay_min_ms, self.settings.delay_max_ms)
    }

    /// Whether the link between the two machines is cut in either direction.
    pub fn is_cut(&self, one: Machine, other: Machine) -> bool {
        !self.cuts.is_empty()
            && (self.cuts.contains_key(&(one, other)) || self.cuts.contains_key(&(other, one)))
    }

    /// Returns the arrival times of a message between coordinators: no time if it is lost, two
    /// times if it is duplicated.
    pub fn letter(
        &mut self,
        now_ms: u64,
        from: Machine,
        to: Machine,
    ) -> impl Iterator<Item = u64> + use<M> {
        let first = now_ms + self.delay();
        let second = now_ms + self.delay();
        // A cut in either direction loses the message, because real connections need both
        // directions.
        let arrives = !self.is_cut(from, to) && !self.stream.chance(self.settings.letters_lost);
        let again = arrives && self.stream.chance(self.settings.letters_doubled);
        arrives.then_some(first).into_iter().chain(again.then_some(second))
    }

    /// Returns the time at which a connection request reaches the other side.
    pub fn dial(&mut self, now_ms: u64) -> u64 {
        now_ms + self.delay() + self.delay()
    }

    /// Opens a session, unless the link is cut in either direction.
    pub fn open(&mut self, host: u32, coordinator: u32) -> Option<SessionId> {
        let ends = [Machine::Host(host), Machine::Coordinator(coordinator)];
        if self.is_cut(ends[0], ends[1]) {
            return None;
        }

        let on_the_way = [VecDeque::new(), VecDeque::new()];
        self.sessions.push(Some(Session { ends, open: [true; 2], on_the_way }));
        Some(SessionId(self.sessions.len() as u64 - 1))
    }

    /// Sends a message and returns its arrival event; `None` if this side's end is closed and
    /// nothing was sent.
    pub fn send(
        &mut self,
        now_ms: u64,
        id: SessionId,
        from: Side,
        message: M,
    ) -> Option<(u64, Arrival)> {
        let delay = self.delay();
        let to = from.other();
        let session =
            session_of(&mut self.sessions, id).filter(|session| session.open[from as usize])?;

        let due = (now_ms + delay).max(session.not_before(to));
        session.on_the_way[to as usize].push_back((due, message));
        Some((due, Arrival { session: id, to }))
    }

    /// Returns the next message that has arrived at side `to`, unless that end is closed or the
    /// path to it is cut.
    pub fn take(&mut self, now_ms: u64, id: SessionId, to: Side) -> Option<M> {
        let session = session_of(&mut self.sessions, id)?;
        let is_cut = !self.cuts.is_empty() && self.cuts.contains_key(&session.way(to));
        if is_cut || !session.open[to as usize] {
            return None;
        }

        let way = &mut session.on_the_way[to as usize];
        let due = way.front().is_some_and(|(due, _)| *due <= now_ms);
        if due { way.pop_front().map(|(_, message)| message) } else { None }
    }

    /// Returns the host and the coordinator of a session, if at least one end is still open.
    pub fn ends(&self, id: SessionId) -> Option<(u32, u32)> {
        match self.session(id)?.ends {
            [Machine::Host(host), Machine::Coordinator(coordinator)] => Some((host, coordinator)),
            _ => None,
        }
    }

    /// Whether this side's end of the session is still open.
    pub fn is_open(&self, id: SessionId, side: Side) -> bool {
        self.session(id).is_some_and(|session| session.open[side as usize])
    }

    /// Closes one side's end, as its process or operating system would. With `reset`, messages in
    /// transit are lost.
    pub fn close(
        &mut self,
        now_ms: u64,
        id: SessionId,
        by: Side,
        reset: bool,
    ) -> Option<(u64, Notice)> {
        let delay = self.delay();
        let lost = if reset { self.stream.number() } else { 0 };
        let to = by.other();
        let session = self.end(id, by)?;

        let way = &mut session.on_the_way[to as usize];
        if reset {
            let kept = way.len() - (lost % (way.len() as u64 + 1)) as usize;
            way.truncate(kept);
        }

        let due = (now_ms + delay).max(session.not_before(to));
        Some((due, Notice { session: id, to, why: Why::Closed }))
    }

    /// Drops one side's end without notifying the other side, as a power failure does.
    pub fn vanish(&mut self, now_ms: u64, id: SessionId, side: Side) -> Option<(u64, Notice)> {
        let silence_ms = self.settings.silence_ms;
        self.end(id, side)?;
        Some((now_ms + silence_ms, Notice { session: id, to: side.other(), why: Why::Vanished }))
    }

    /// Closes one end. Returns the session if the other end is still open.
    fn end(&mut self, id: SessionId, side: Side) -> Option<&mut Session<M>> {
        let session = self.sessions.get_mut(id.0 as usize)?;
        let ended = session.as_mut()?;
        ended.open[side as usize] = false;
        ended.on_the_way[side as usize].clear();
        if ended.open == [false; 2] {
            *session = None;
        }
        session.as_mut()
    }

    /// Returns whether this notice makes the side detect that its session is over. If so, closes
    /// that side's end.
    pub fn noticed(&mut self, notice: Notice) -> bool {
        let Some(session) = self.session(notice.session) else { return false };
        let cut = self.cuts.get(&session.way(notice.to)).map(|cut| cut.number);
        let learns = match notice.why {
            Why::Closed => cut.is_none(),
            Why::Vanished => true,
            Why::Cut(number) => cut == Some(number),
        };
        let open = session.open[notice.to as usize];

        if learns && open {
            self.end(notice.session, notice.to);
        }
        learns && open
    }

    /// Cuts a network path. Returns the timeouts to schedule for the sessions that use the path.
    pub fn cut(&mut self, now_ms: u64, way: Way) -> Due<Notice> {
        if let Some(cut) = self.cuts.get_mut(&way) {
            cut.depth += 1;
            return Vec::new();
        }

        let number = self.next_cut;
        self.next_cut += 1;
        self.cuts.insert(way, Cut { number, depth: 1 });

        let at_ms = now_ms + self.settings.silence_ms;
        let notice = |(id, to)| (at_ms, Notice { session: id, to, why: Why::Cut(number) });
        self.sessions_on(way).map(notice).collect()
    }

    /// Returns the sessions on this path whose receiving end is open, each with its receiving side.
    fn sessions_on(&self, way: Way) -> impl Iterator<Item = (SessionId, Side)> {
        let to = if matches!(way.1, Machine::Host(_)) { Side::Host } else { Side::Coordinator };
        let on = move |session: &Session<M>| session.way(to) == way && session.open[to as usize];
        let numbered = (0..).map(SessionId).zip(&self.sessions);
        numbered
            .filter(move |(_, session)| session.as_ref().is_some_and(on))
            .map(move |(id, _)| (id, to))
    }

    /// Removes one cut from a path. After the last cut, waiting messages arrive with a new delay,
    /// and each side learns if its peer closed the session during the cut.
    pub fn heal(&mut self, now_ms: u64, way: Way) -> (Due<Arrival>, Due<Notice>) {
        let mut arrivals = Vec::new();
        let mut notices = Vec::new();
        let Some(cut) = self.cuts.get_mut(&way) else { return (arrivals, notices) };
        cut.depth -= 1;
        if cut.depth > 0 {
            return (arrivals, notices);
        }
        self.cuts.remove(&way);

        for (id, side) in self.sessions_on(way).collect::<Vec<_>>() {
            let Some(session) = session_of(&mut self.sessions, id) else { continue };
            let mut due_before = now_ms;
            for (due, _) in &mut session.on_the_way[side as usize] {
                let delay =
                    self.stream.between(self.settings.delay_min_ms, self.settings.delay_max_ms);
                *due = (now_ms + delay).max(*due).max(due_before);
                due_before = *due;
                arrivals.push((*due, Arrival { session: id, to: side }));
            }

            if !session.open[side.other() as usize] {
                let at_ms = due_before + self.settings.delay_max_ms;
                notices.push((at_ms, Notice { session: id, to: side, why: Why::Closed }));
            }
        }
        (arrivals, notices)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Queue, Random};
    use super::*;

    const TO: Way = (Machine::Host(4), Machine::Coordinator(0));
    const BACK: Way = (TO.1, TO.0);

    #[derive(Debug)]
    enum Event {
        Arrival(Arrival),
        Notice(Notice),
        Heal(Way),
    }

    struct Rig {
        network: Network<u32>,
        queue: Queue<Event>,
        /// The received messages as (time, side, message). `None` means that the side detected the
        /// end of the session.
        seen: Vec<(u64, Side, Option<u32>)>,
    }

    impl Rig {
        fn new(seed: u64) -> Rig {
            let letters_lost = 100_000;
            let letters_doubled = 100_000;
            let settings = NetworkSettings {
                delay_min_ms: 1,
                delay_max_ms: 50,
                silence_ms: 3_000,
                letters_lost,
                letters_doubled,
            };
            let network = Network::new(settings, Random::new(seed).stream("network", &[]));
            Rig { network, queue: Queue::default(), seen: Vec::new() }
        }

        fn send(&mut self, id: SessionId, from: Side, numbers: std::ops::Range<u32>) {
            for number in numbers {
                let sent = self.network.send(self.queue.now_ms(), id, from, number);
                let (due, arrival) = sent.expect("the end is open");
                self.queue.at(due, Event::Arrival(arrival));
            }
        }

        fn notices(&mut self, notices: impl IntoIterator<Item = (u64, Notice)>) {
            for (at_ms, notice) in notices {
                self.queue.at(at_ms, Event::Notice(notice));
            }
        }

        fn run(&mut self) {
            while let Some((now_ms, event)) = self.queue.pop() {
                match event {
                    Event::Arrival(Arrival { session, to }) => {
                        while let Some(message) = self.network.take(now_ms, session, to) {
                            self.seen.push((now_ms, to, Some(message)));
                        }
                    }
                    Event::Notice(notice) => {
                        if self.network.noticed(notice) {
                            self.seen.push((now_ms, notice.to, None));
                        }
                    }
                    Event::Heal(way) => {
                        let (arrivals, notices) = self.network.heal(now_ms, way);
                        for (at_ms, arrival) in arrivals {
                            self.queue.at(at_ms, Event::Arrival(arrival));
                        }
                        self.notices(notices);
                    }
                }
            }
        }

        fn messages(&self, at: Side) -> Vec<u32> {
            self.seen
                .iter()
                .filter(|(_, side, _)| *side == at)
                .filter_map(|(_, _, message)| *message)
                .collect()
        }
    }

    #[test]
    fn a_session_keeps_its_order_and_links_do_not() {
        let mut overtakes = 0;
        for seed in 0..20 {
            let mut rig = Rig::new(seed);
            let first = rig.network.open(4, 0).unwrap();
            let second = rig.network.open(5, 0).unwrap();
            rig.send(first, Side::Host, 0..50);
            rig.send(second, Side::Host, 100..101);
            rig.run();
            let seen = rig.messages(Side::Coordinator);
            let of_first: Vec<u32> = seen.iter().copied().filter(|n| *n < 100).collect();
            assert_eq!(of_first, (0..50).collect::<Vec<_>>());
            overtakes += usize::from(seen.last() != Some(&100));
        }
        assert!(overtakes > 0);
    }

    #[test]
    fn closing_lets_everything_arrive_and_a_reset_loses_a_suffix() {
        let mut lost = 0;
        for seed in 0..20 {
            for reset in [false, true] {
                let mut rig = Rig::new(seed);
                let id = rig.network.open(4, 0).unwrap();
                rig.send(id, Side::Host, 0..10);
                rig.send(id, Side::Coordinator, 0..3);
                let notice = rig.network.close(0, id, Side::Host, reset);
                rig.notices(notice);
                assert!(rig.network.send(0, id, Side::Host, 99).is_none());
                rig.run();
                let seen = rig.messages(Side::Coordinator);
                assert_eq!(seen, (0..seen.len() as u32).collect::<Vec<_>>());
                assert!(reset || seen.len() == 10);
                lost += 10 - seen.len();
                assert!(rig.messages(Side::Host).is_empty());
                assert!(
                    matches!(rig.seen.last(), Some((_, Side::Coordinator, None))),
                    "it hears of the end last"
                );
            }
        }
        assert!(lost > 0);
    }

    #[test]
    fn a_short_cut_only_delays_and_a_long_one_breaks_both_ends() {
        for (heal_at_ms, breaks) in [(2_000, false), (9_000, true)] {
            let mut rig = Rig::new(1);
            let id = rig.network.open(4, 0).unwrap();
            rig.send(id, Side::Host, 0..10);
            for way in [TO, BACK] {
                let notices = rig.network.cut(0, way);
                rig.notices(notices);
                assert_eq!((rig.network.open(4, 0), rig.network.is_cut(TO.0, TO.1)), (None, true));
                rig.queue.at(heal_at_ms, Event::Heal(way));
            }
            rig.run();
            if breaks {
                let ends = [(3_000, Side::Coordinator, None), (3_000, Side::Host, None)];
                assert_eq!(rig.seen, ends);
                assert!(rig.network.sessions.iter().all(Option::is_none));
            } else {
                assert_eq!(rig.messages(Side::Coordinator), (0..10).collect::<Vec<_>>());
                assert!(
                    rig.seen
                        .iter()
                        .all(|(at_ms, _, message)| *at_ms > heal_at_ms && message.is_some())
                );
                assert!(rig.network.is_open(id, Side::Host));
            }
        }
    }

    #[test]
    fn an_end_closed_during_a_cut_is_told_after_it() {
        let mut rig = Rig::new(3);
        let id = rig.network.open(4, 0).unwrap();
        for way in [TO, BACK] {
            let notices = rig.network.cut(0, way);
            rig.notices(notices);
            rig.queue.at(1_000, Event::Heal(way));
        }
        let notice = rig.network.close(10, id, Side::Coordinator, false);
        rig.notices(notice);
        rig.run();
        assert!(
            matches!(rig.seen[..], [(at_ms, Side::Host, None)] if (1_000..1_200).contains(&at_ms)),
            "{:?}",
            rig.seen
        );
    }

    #[test]
    fn who_vanishes_is_missed_after_the_silence() {
        let mut rig = Rig::new(2);
        let id = rig.network.open(4, 0).unwrap();
        rig.send(id, Side::Coordinator, 0..5);
        let notice = rig.network.vanish(0, id, Side::Host);
        rig.notices(notice);
        rig.run();
        assert_eq!(rig.seen, [(3_000, Side::Coordinator, None)]);
    }

    #[test]
    fn a_cut_of_one_way_is_noticed_by_who_hears_nothing() {
        let mut rig = Rig::new(2);
        let id = rig.network.open(4, 0).unwrap();
        rig.send(id, Side::Coordinator, 0..5);
        rig.send(id, Side::Host, 5..10);
        let notices = rig.network.cut(0, TO);
        rig.notices(notices);
        rig.run();
        assert_eq!(rig.messages(Side::Host), [0, 1, 2, 3, 4]);
        assert_eq!(rig.seen.last(), Some(&(3_000, Side::Coordinator, None)));
        assert!(rig.network.open(4, 0).is_none(), "a connection needs both ways");
    }

    #[test]
    fn a_way_carries_again_when_the_last_fault_is_healed() {
        let mut rig = Rig::new(2);
        let _ = (rig.network.cut(0, TO), rig.network.cut(0, TO));
        rig.network.heal(1, TO);
        assert!(rig.network.open(4, 0).is_none());
        rig.network.heal(2, TO);
        assert!(rig.network.open(4, 0).is_some());
    }

    #[test]
    fn letters_arrive_once_twice_or_never() {
        let mut network = Rig::new(5).network;
        let one = Machine::Coordinator(1);
        let other = Machine::Coordinator(2);
        let mut times = [0; 3];
        for _ in 0..1_000 {
            times[network.letter(0, one, other).count()] += 1;
        }
        assert!(times[0] > 50 && times[1] > 700 && times[2] > 50, "{times:?}");
        network.cut(0, (other, one));
        assert_eq!(network.letter(0, one, other).count(), 0);
    }
}
