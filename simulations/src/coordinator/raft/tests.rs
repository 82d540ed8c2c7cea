use super::*;

const NOW: Timestamp = Timestamp(1_000);

/// A test cluster in which messages arrive at once and disks sync on demand.
struct Rig {
    members: Vec<SimulatedRaft>,
    now_ms: u64,
    /// Isolated members, which can neither send nor receive.
    cut: BTreeSet<u32>,
}

impl Rig {
    fn new(size: u32) -> Rig {
        let members = (0..size).map(|member| SimulatedRaft::new(member, size)).collect();
        Rig { members, now_ms: 10_000, cut: BTreeSet::new() }
    }

    fn carry(&mut self, from: u32, words: OutgoingMessages) {
        let mut way: VecDeque<(u32, u32, u64, RaftMessage)> = VecDeque::new();
        let term = self.members[from as usize].term();
        way.extend(words.into_iter().map(|(to, word)| (from, to, term, word)));
        while let Some((from, to, term, word)) = way.pop_front() {
            if self.cut.contains(&from) || self.cut.contains(&to) {
                continue;
            }
            let member = &mut self.members[to as usize];
            let mut words = member.on_message(self.now_ms, NOW, RaftEnvelope { from, term, word });
            while let Some(place) = member.unsynced() {
                words.extend(member.on_synced(place));
            }
            let term = member.term();
            way.extend(words.into_iter().map(|(next, word)| (to, next, term, word)));
        }
    }

    /// Has a member stand for election after a long silence.
    fn campaign(&mut self, member: u32) {
        self.now_ms += ELECTION_MAX_MS;
        let words = self.members[member as usize].campaign(self.now_ms, NOW);
        self.carry(member, words);
        self.sync(member);
    }

    fn sync(&mut self, member: u32) {
        let raft = &mut self.members[member as usize];
        if let Some(place) = raft.unsynced() {
            let words = raft.on_synced(place);
            let beat = self.members[member as usize].heartbeat(self.now_ms);
            self.carry(member, words);
            self.carry(member, beat);
        }
    }

    fn append(&mut self, leader: u32) -> u64 {
        let raft = &mut self.members[leader as usize];
        let index = raft.append(NOW, Vec::new());
        let words = raft.replicate(self.now_ms);
        self.carry(leader, words);
        self.sync(leader);
        index
    }

    fn committed(&self) -> Vec<u64> {
        self.members.iter().map(SimulatedRaft::committed).collect()
    }
}

#[test]
fn a_majority_elects_and_commits() {
    let mut rig = Rig::new(3);
    rig.campaign(0);
    assert!(rig.members[0].is_leader());
    // Followers learn of a commit only with the next entry or heartbeat.
    assert_eq!((rig.append(0), rig.committed()), (2, vec![2, 1, 1]));
    rig.cut = BTreeSet::from([2]);
    assert_eq!((rig.append(0), rig.committed()), (3, vec![3, 2, 1]));
    rig.cut = BTreeSet::from([1, 2]);
    assert_eq!((rig.append(0), rig.committed()), (4, vec![3, 2, 1]), "alone it commits nothing");
}

#[test]
fn who_lacks_a_committed_entry_is_not_elected_and_what_was_not_committed_goes() {
    let mut rig = Rig::new(3);
    rig.campaign(0);
    rig.cut = BTreeSet::from([2]);
    rig.append(0);
    rig.cut = BTreeSet::from([0]);
    rig.append(0);
    rig.campaign(2);
    assert!(!rig.members[2].is_leader(), "1 has more");
    rig.campaign(1);
    assert!(rig.members[1].is_leader());
    rig.append(1);
    rig.cut.clear();
    let beat = rig.members[0].heartbeat(rig.now_ms);
    rig.carry(0, beat);
    assert!(!rig.members[0].is_leader(), "it learnt the later term");
    for _ in 0..3 {
        let beat = rig.members[1].heartbeat(rig.now_ms);
        rig.carry(1, beat);
    }
    assert_eq!(rig.committed(), [4, 4, 4]);
    let places: BTreeSet<LogPosition> =
        rig.members.iter().map(|member| member.position(3)).collect();
    assert_eq!(places.len(), 1, "{places:?}");
}

#[test]
fn a_member_that_lost_its_disk_counts_only_when_the_others_have_gone_on() {
    let mut rig = Rig::new(3);
    rig.campaign(0);
    rig.append(0);
    rig.members[1] = SimulatedRaft::learner(1, 3);
    rig.cut = BTreeSet::from([2]);
    let index = rig.append(0);
    assert!(rig.members[0].committed() < index, "the learner is no majority");
    rig.cut.clear();
    for _ in 0..4 {
        let beat = rig.members[0].heartbeat(rig.now_ms);
        rig.carry(0, beat);
        rig.sync(0);
    }
    assert!(rig.members[1].is_voter() && rig.members[0].committed() > index);
}

#[test]
fn a_crash_keeps_what_was_synced_and_some_of_the_rest() {
    let mut raft = SimulatedRaft::new(0, 1);
    raft.campaign(0, NOW);
    let place = raft.unsynced().unwrap();
    raft.on_synced(place);
    raft.append(NOW, Vec::new());
    raft.append(NOW, Vec::new());
    assert_eq!((raft.committed(), raft.unsynced_count()), (1, 2));
    raft.crash(1, 0);
    assert_eq!((raft.stored().index, raft.committed(), raft.is_leader()), (2, 0, false));
}

/// Regression test for seed 854 of `mixed-faults`, in which a deposed leader answered reads.
#[test]
fn whoever_forgot_its_vote_does_not_confirm_the_old_leader() {
    let mut rig = Rig::new(3);
    rig.campaign(0);
    rig.append(0);
    rig.cut = BTreeSet::from([0]);
    rig.campaign(2);
    assert!(rig.members[2].is_leader());
    // Member 1 loses its disk after voting for member 2. Then the old leader reaches member 1
    // again.
    rig.members[1] = SimulatedRaft::learner(1, 3);
    rig.cut = BTreeSet::from([2]);
    rig.now_ms += 5_000;
    let beat = rig.members[0].heartbeat(rig.now_ms);
    rig.carry(0, beat);
    assert!(rig.members[0].quorum_ms(rig.now_ms) < rig.now_ms);
}
