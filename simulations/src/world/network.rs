//! The simulated network between machines.
//!
//! A session is a connection of a host to a coordinator: what one side sends arrives in order, each
//! message after a random delay, or not at all once the connection broke. So messages are reordered
//! between machines and never within a session, and the only loss is that of a suffix, when a
//! session ends.
//!
//! ```text
//!   close   the other side notices after all earlier messages;
//!           with a reset the last messages are lost
//!   vanish  nothing is sent; the other side notices after `silence_ms`
//!   cut     messages wait; they arrive late if the cut heals in time, else the receiver times out
//! ```
//!
//! A cut blocks one direction of a link. Cuts may overlap; the direction works again when the last
//! cut is healed.
//!
//! Coordinators exchange datagrams (`letters` in the settings). Each datagram may be delayed,
//! duplicated or lost independently.
//!
//! The network schedules no events itself. Its methods return each [`PacketArrival`] or [`DisconnectNotice`] with a
//! time, for the caller to schedule.

use super::random::RandomStream;
use std::collections::{BTreeMap, VecDeque};

/// Events for the caller to schedule, each with its time in milliseconds.
pub type Scheduled<T> = Vec<(u64, T)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MachineId {
    Host(u32),
    Coordinator(u32),
}

/// A directed network path: (sender, receiver).
pub type NetworkPath = (MachineId, MachineId);

/// Identifies a connection. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NetworkSessionId(pub u64);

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

/// Signals that a message may have arrived. Receive the message with [`SimulatedNetwork::take`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketArrival {
    pub session: NetworkSessionId,
    pub to: Side,
}

/// Signals that a side may now detect the end of its session. Check with
/// [`SimulatedNetwork::detect_disconnect`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DisconnectNotice {
    pub session: NetworkSessionId,
    pub to: Side,
    reason: DisconnectReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DisconnectReason {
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
struct NetworkSession<M> {
    /// The host and the coordinator.
    ends: [MachineId; 2],
    /// Whether the host's end and the coordinator's end are still open.
    open: [bool; 2],
    /// Messages in transit to the host and to the coordinator, each with its arrival time.
    in_transit: [VecDeque<(u64, M)>; 2],
}

impl<M> NetworkSession<M> {
    /// Returns the network path that leads to side `to`.
    fn path_to(&self, to: Side) -> NetworkPath {
        (self.ends[to.other() as usize], self.ends[to as usize])
    }

    /// The earliest time at which another message may arrive without overtaking.
    fn not_before(&self, to: Side) -> u64 {
        self.in_transit[to as usize].back().map_or(0, |(due, _)| *due)
    }
}

fn session_mut<M>(
    sessions: &mut [Option<NetworkSession<M>>],
    id: NetworkSessionId,
) -> Option<&mut NetworkSession<M>> {
    sessions.get_mut(id.0 as usize)?.as_mut()
}

#[derive(Debug)]
pub struct SimulatedNetwork<M> {
    settings: NetworkSettings,
    rng: RandomStream,
    /// All sessions of the run, indexed by id; `None` once both ends are closed.
    sessions: Vec<Option<NetworkSession<M>>>,
    /// The network paths that are currently cut.
    cuts: BTreeMap<NetworkPath, Cut>,
    next_cut: u64,
}

impl<M> SimulatedNetwork<M> {
    pub fn new(settings: NetworkSettings, rng: RandomStream) -> SimulatedNetwork<M> {
        SimulatedNetwork { settings, rng, sessions: Vec::new(), cuts: BTreeMap::new(), next_cut: 1 }
    }

    fn session(&self, id: NetworkSessionId) -> Option<&NetworkSession<M>> {
        self.sessions.get(id.0 as usize)?.as_ref()
    }

    fn delay(&mut self) -> u64 {
        self.rng.between(self.settings.delay_min_ms, self.settings.delay_max_ms)
    }

    /// Whether the link between the two machines is cut in either direction.
    pub fn is_cut(&self, one: MachineId, other: MachineId) -> bool {
        !self.cuts.is_empty()
            && (self.cuts.contains_key(&(one, other)) || self.cuts.contains_key(&(other, one)))
    }

    /// Returns the arrival times of a message between coordinators: no time if it is lost, two
    /// times if it is duplicated.
    pub fn send_datagram(
        &mut self,
        now_ms: u64,
        from: MachineId,
        to: MachineId,
    ) -> impl Iterator<Item = u64> + use<M> {
        let first = now_ms + self.delay();
        let second = now_ms + self.delay();
        // A cut in either direction loses the message, because real connections need both
        // directions.
        let arrives = !self.is_cut(from, to) && !self.rng.chance(self.settings.letters_lost);
        let is_duplicated = arrives && self.rng.chance(self.settings.letters_doubled);
        arrives.then_some(first).into_iter().chain(is_duplicated.then_some(second))
    }

    /// Returns the time at which a connection request reaches the other side.
    pub fn dial(&mut self, now_ms: u64) -> u64 {
        now_ms + self.delay() + self.delay()
    }

    /// Opens a session, unless the link is cut in either direction.
    pub fn open(&mut self, host: u32, coordinator: u32) -> Option<NetworkSessionId> {
        let ends = [MachineId::Host(host), MachineId::Coordinator(coordinator)];
        if self.is_cut(ends[0], ends[1]) {
            return None;
        }

        let in_transit = [VecDeque::new(), VecDeque::new()];
        self.sessions.push(Some(NetworkSession { ends, open: [true; 2], in_transit }));
        Some(NetworkSessionId(self.sessions.len() as u64 - 1))
    }

    /// Sends a message and returns its arrival event; `None` if this side's end is closed and
    /// nothing was sent.
    pub fn send(
        &mut self,
        now_ms: u64,
        id: NetworkSessionId,
        from: Side,
        message: M,
    ) -> Option<(u64, PacketArrival)> {
        let delay = self.delay();
        let to = from.other();
        let session =
            session_mut(&mut self.sessions, id).filter(|session| session.open[from as usize])?;

        let due = (now_ms + delay).max(session.not_before(to));
        session.in_transit[to as usize].push_back((due, message));
        Some((due, PacketArrival { session: id, to }))
    }

    /// Returns the next message that has arrived at side `to`, unless that end is closed or the
    /// path to it is cut.
    pub fn take(&mut self, now_ms: u64, id: NetworkSessionId, to: Side) -> Option<M> {
        let session = session_mut(&mut self.sessions, id)?;
        let is_cut = !self.cuts.is_empty() && self.cuts.contains_key(&session.path_to(to));
        if is_cut || !session.open[to as usize] {
            return None;
        }

        let in_transit = &mut session.in_transit[to as usize];
        let is_due = in_transit.front().is_some_and(|(is_due, _)| *is_due <= now_ms);
        if is_due { in_transit.pop_front().map(|(_, message)| message) } else { None }
    }

    /// Returns the host and the coordinator of a session, if at least one end is still open.
    pub fn ends(&self, id: NetworkSessionId) -> Option<(u32, u32)> {
        match self.session(id)?.ends {
            [MachineId::Host(host), MachineId::Coordinator(coordinator)] => {
                Some((host, coordinator))
            }
            _ => None,
        }
    }

    /// Whether this side's end of the session is still open.
    pub fn is_open(&self, id: NetworkSessionId, side: Side) -> bool {
        self.session(id).is_some_and(|session| session.open[side as usize])
    }

    /// Closes one side's end, as its process or operating system would. With `reset`, messages in
    /// transit are lost.
    pub fn close(
        &mut self,
        now_ms: u64,
        id: NetworkSessionId,
        by: Side,
        reset: bool,
    ) -> Option<(u64, DisconnectNotice)> {
        let delay = self.delay();
        let lost = if reset { self.rng.number() } else { 0 };
        let to = by.other();
        let session = self.close_end(id, by)?;

        let in_transit = &mut session.in_transit[to as usize];
        if reset {
            let surviving = in_transit.len() - (lost % (in_transit.len() as u64 + 1)) as usize;
            in_transit.truncate(surviving);
        }

        let due = (now_ms + delay).max(session.not_before(to));
        Some((due, DisconnectNotice { session: id, to, reason: DisconnectReason::Closed }))
    }

    /// Drops one side's end without notifying the other side, as a power failure does.
    pub fn vanish(
        &mut self,
        now_ms: u64,
        id: NetworkSessionId,
        side: Side,
    ) -> Option<(u64, DisconnectNotice)> {
        let silence_ms = self.settings.silence_ms;
        self.close_end(id, side)?;
        Some((
            now_ms + silence_ms,
            DisconnectNotice { session: id, to: side.other(), reason: DisconnectReason::Vanished },
        ))
    }

    /// Closes one end. Returns the session if the other end is still open.
    fn close_end(&mut self, id: NetworkSessionId, side: Side) -> Option<&mut NetworkSession<M>> {
        let session = self.sessions.get_mut(id.0 as usize)?;
        let ended = session.as_mut()?;
        ended.open[side as usize] = false;
        ended.in_transit[side as usize].clear();
        if ended.open == [false; 2] {
            *session = None;
        }
        session.as_mut()
    }

    /// Returns whether this notice makes the side detect that its session is over. If so, closes
    /// that side's end.
    pub fn detect_disconnect(&mut self, notice: DisconnectNotice) -> bool {
        let Some(session) = self.session(notice.session) else { return false };
        let cut = self.cuts.get(&session.path_to(notice.to)).map(|cut| cut.number);
        let is_detected = match notice.reason {
            DisconnectReason::Closed => cut.is_none(),
            DisconnectReason::Vanished => true,
            DisconnectReason::Cut(number) => cut == Some(number),
        };
        let is_open = session.open[notice.to as usize];

        if is_detected && is_open {
            self.close_end(notice.session, notice.to);
        }
        is_detected && is_open
    }

    /// Cuts a network path. Returns the timeouts to schedule for the sessions that use the path.
    pub fn cut(&mut self, now_ms: u64, path: NetworkPath) -> Scheduled<DisconnectNotice> {
        if let Some(cut) = self.cuts.get_mut(&path) {
            cut.depth += 1;
            return Vec::new();
        }

        let number = self.next_cut;
        self.next_cut += 1;
        self.cuts.insert(path, Cut { number, depth: 1 });

        let at_ms = now_ms + self.settings.silence_ms;
        let notice = |(id, to)| {
            (at_ms, DisconnectNotice { session: id, to, reason: DisconnectReason::Cut(number) })
        };
        self.sessions_on(path).map(notice).collect()
    }

    /// Returns the sessions on this path whose receiving end is open, each with its receiving side.
    fn sessions_on(&self, path: NetworkPath) -> impl Iterator<Item = (NetworkSessionId, Side)> {
        let to = if matches!(path.1, MachineId::Host(_)) { Side::Host } else { Side::Coordinator };
        let uses_path = move |session: &NetworkSession<M>| {
            session.path_to(to) == path && session.open[to as usize]
        };
        let numbered = (0..).map(NetworkSessionId).zip(&self.sessions);
        numbered
            .filter(move |(_, session)| session.as_ref().is_some_and(uses_path))
            .map(move |(id, _)| (id, to))
    }

    /// Removes one cut from a path. After the last cut, waiting messages arrive with a new delay,
    /// and each side learns if its peer closed the session during the cut.
    pub fn heal(
        &mut self,
        now_ms: u64,
        path: NetworkPath,
    ) -> (Scheduled<PacketArrival>, Scheduled<DisconnectNotice>) {
        let mut arrivals = Vec::new();
        let mut notices = Vec::new();
        let Some(cut) = self.cuts.get_mut(&path) else { return (arrivals, notices) };
        cut.depth -= 1;
        if cut.depth > 0 {
            return (arrivals, notices);
        }
        self.cuts.remove(&path);

        for (id, side) in self.sessions_on(path).collect::<Vec<_>>() {
            let Some(session) = session_mut(&mut self.sessions, id) else { continue };
            let mut previous_due = now_ms;
            for (due, _) in &mut session.in_transit[side as usize] {
                let delay =
                    self.rng.between(self.settings.delay_min_ms, self.settings.delay_max_ms);
                *due = (now_ms + delay).max(*due).max(previous_due);
                previous_due = *due;
                arrivals.push((*due, PacketArrival { session: id, to: side }));
            }

            if !session.open[side.other() as usize] {
                let at_ms = previous_due + self.settings.delay_max_ms;
                notices.push((
                    at_ms,
                    DisconnectNotice { session: id, to: side, reason: DisconnectReason::Closed },
                ));
            }
        }
        (arrivals, notices)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{EventQueue, Random};
    use super::*;

    const TO: NetworkPath = (MachineId::Host(4), MachineId::Coordinator(0));
    const BACK: NetworkPath = (TO.1, TO.0);

    #[derive(Debug)]
    enum Event {
        Arrival(PacketArrival),
        Notice(DisconnectNotice),
        Heal(NetworkPath),
    }

    struct Rig {
        network: SimulatedNetwork<u32>,
        queue: EventQueue<Event>,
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
            let network = SimulatedNetwork::new(settings, Random::new(seed).stream("network", &[]));
            Rig { network, queue: EventQueue::default(), seen: Vec::new() }
        }

        fn send(&mut self, id: NetworkSessionId, from: Side, numbers: std::ops::Range<u32>) {
            for number in numbers {
                let sent = self.network.send(self.queue.now_ms(), id, from, number);
                let (due, arrival) = sent.expect("the end is open");
                self.queue.at(due, Event::Arrival(arrival));
            }
        }

        fn notices(&mut self, notices: impl IntoIterator<Item = (u64, DisconnectNotice)>) {
            for (at_ms, notice) in notices {
                self.queue.at(at_ms, Event::Notice(notice));
            }
        }

        fn run(&mut self) {
            while let Some((now_ms, event)) = self.queue.pop() {
                match event {
                    Event::Arrival(PacketArrival { session, to }) => {
                        while let Some(message) = self.network.take(now_ms, session, to) {
                            self.seen.push((now_ms, to, Some(message)));
                        }
                    }
                    Event::Notice(notice) => {
                        if self.network.detect_disconnect(notice) {
                            self.seen.push((now_ms, notice.to, None));
                        }
                    }
                    Event::Heal(path) => {
                        let (arrivals, notices) = self.network.heal(now_ms, path);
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
            for path in [TO, BACK] {
                let notices = rig.network.cut(0, path);
                rig.notices(notices);
                assert_eq!((rig.network.open(4, 0), rig.network.is_cut(TO.0, TO.1)), (None, true));
                rig.queue.at(heal_at_ms, Event::Heal(path));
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
        for path in [TO, BACK] {
            let notices = rig.network.cut(0, path);
            rig.notices(notices);
            rig.queue.at(1_000, Event::Heal(path));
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
        let one = MachineId::Coordinator(1);
        let other = MachineId::Coordinator(2);
        let mut times = [0; 3];
        for _ in 0..1_000 {
            times[network.send_datagram(0, one, other).count()] += 1;
        }
        assert!(times[0] > 50 && times[1] > 700 && times[2] > 50, "{times:?}");
        network.cut(0, (other, one));
        assert_eq!(network.send_datagram(0, one, other).count(), 0);
    }
}
