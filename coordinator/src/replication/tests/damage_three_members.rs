//! Randomized damage tests with three members that talk over libp2p. One, two or all members are
//! stopped and restarted. In between, their files are truncated, zeroed, bit-flipped, removed or
//! replaced by older copies.
//!
//! A damaged member either reaches the others' state, from its disk or by a snapshot, or is refused
//! with an error that names the remedy. A refused member is replaced by one with an empty disk; if
//! no quorum is left, the remaining member is recovered first. After every case, all members have
//! the same state with every acknowledged task, and no term has had two leaders.
//!
//! Each round of [`CASES`] cases starts a new cluster and has its own seed. `LOTE_FAULTS` sets the
//! number of cases (`LOTE_SLOW=1`: 1 000), `LOTE_SEED` the first round.

use super::damage_one_member::{Dice, copy, damage, number};
use super::members::{Desired, Node, Stopped, introduce, leader, same_state, three, until, voters};
use crate::replication::data_dir::recover::force_single;
use crate::replication::{MemberId, RaftRole};
use lote_core::state::Cluster;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const CASES: u64 = 25;
/// The number of cases in a short run.
const CASES_SHORT: u64 = 10;

/// Prints the current case when the test fails.
struct CampaignProgress {
    seed: u64,
    case: u64,
    what: Vec<String>,
}

impl Drop for CampaignProgress {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "round of seed {}, case {}: {}\nagain: LOTE_SEED={} LOTE_FAULTS={CASES}",
                self.seed,
                self.case,
                self.what.join("; "),
                self.seed
            );
        }
    }
}

/// Counts the outcomes for damaged members, by kind of damage.
type Outcomes = BTreeMap<(String, &'static str), u64>;

struct Round {
    nodes: Vec<Node>,
    desired: Desired,
    dice: Dice,
    acknowledged: BTreeSet<String>,
    /// The observed leader of each term.
    leaders: BTreeMap<u64, MemberId>,
    /// Copies of folders that were taken while their members were stopped.
    copies: BTreeMap<MemberId, PathBuf>,
    shelf: tempfile::TempDir,
    number: MemberId,
}

impl Round {
    async fn new(seed: u64) -> Round {
        let (nodes, desired) = three().await;
        Round {
            nodes,
            desired,
            dice: Dice(seed),
            acknowledged: BTreeSet::new(),
            leaders: BTreeMap::new(),
            copies: BTreeMap::new(),
            shelf: tempfile::tempdir().unwrap(),
            number: 3,
        }
    }

    async fn write(&mut self, count: usize) {
        for _ in 0..count {
            let name = format!("t{}", self.acknowledged.len());
            let node = &self.nodes[self.dice.below(self.nodes.len())];
            node.add(&name).await.unwrap();
            self.acknowledged.insert(name);
        }
    }

    /// Records the current leaders, and checks that no term has two.
    fn note_leaders(&mut self) {
        for node in &self.nodes {
            let status = node.replica.status();
            if status.role == RaftRole::Leader {
                let first = *self.leaders.entry(status.term).or_insert(status.member);
                assert_eq!(first, status.member, "two members led term {}", status.term);
            }
        }
    }

    /// Replaces the member's folder, or a part of it, with an older copy.
    fn age(&mut self, member: &Stopped) -> Option<(String, String)> {
        let old = self.copies.get(&member.id)?;
        let part =
            [".", ".", ".", "raft/log", "raft/log", "state", "raft/snapshots"][self.dice.below(7)];
        if part == "." {
            // Leave the lock file alone: it holds no data.
            for name in ["raft", "state"] {
                replace(&old.join(name), &member.folder.path().join(name));
            }
        } else {
            replace(&old.join(part), &member.folder.path().join(part));
        }
        let part = if part == "." { "all" } else { part };
        Some((format!("older {part}"), format!("member {} has an older copy of {part}", member.id)))
    }

    /// Runs one case and records its outcome.
    async fn case(&mut self, place: &mut CampaignProgress, outcomes: &mut Outcomes) {
        let written = [0, 1, 3, 8, 70][self.dice.below(5)];
        self.write(written).await;
        same_state(&self.nodes.iter().collect::<Vec<_>>()).await;
        self.note_leaders();
        // How many members are stopped, and how many of them are damaged.
        let (stopped, damaged) =
            [(1, 1), (1, 1), (1, 1), (1, 1), (2, 1), (2, 2), (3, 1), (3, 1)][self.dice.below(8)];
        let mut down = Vec::new();
        for _ in 0..stopped {
            let node = self.nodes.remove(self.dice.below(self.nodes.len()));
            down.push(node.stop().await);
        }
        let meanwhile = [0, 2, 5, 90][self.dice.below(4)];
        if self.nodes.len() > 1 {
            self.write(meanwhile).await;
        }
        place.what.push(format!("{written} writes, {stopped} stopped, {meanwhile} writes"));
        let mut kinds = BTreeMap::new();
        for member in down.iter().take(damaged) {
            let aged = if self.dice.below(3) == 0 { self.age(member) } else { None };
            let (kind, what) = aged.unwrap_or_else(|| {
                let (kind, how, what) = damage(member.folder.path(), &mut self.dice);
                (format!("{kind} {how}"), format!("member {}: {what}", member.id))
            });
            place.what.push(what);
            kinds.insert(member.id, kind);
        }
        // Copy the folders of undamaged members, to serve as older copies in later cases.
        for member in down.iter().skip(damaged) {
            self.keep_copy(member);
        }
        if kinds.is_empty() || self.dice.below(2) == 0 {
            down.reverse();
        }
        let mut refused = Vec::new();
        for member in down {
            let id = member.id;
            match member.start(&self.desired).await {
                Ok(node) => self.nodes.push(node),
                Err((member, error)) => {
                    assert!(kinds.contains_key(&id), "a whole member {id} is refused: {error}");
                    let text = error.to_string();
                    let has_remedy = text.contains("lote recover") || text.contains("newer Lote");
                    assert!(has_remedy, "refused without a remedy: {text}");
                    refused.push((id, "refused"));
                    drop(member);
                }
            }
        }
        introduce(&self.nodes.iter().collect::<Vec<_>>());
        let begun: BTreeMap<MemberId, Option<u64>> =
            self.nodes.iter().map(|node| (node.id, node.replica.status().applied)).collect();
        self.settle(&kinds, &mut refused).await;
        if self.nodes.len() == 1 {
            place.what.push("the last one is recovered".to_owned());
            self.recover().await;
        }
        for node in self.nodes.iter().filter(|node| kinds.contains_key(&node.id)) {
            let purged = node.replica.status().purged;
            let outcome = if purged > begun[&node.id] { "by snapshot" } else { "same state" };
            *outcomes.entry((kinds[&node.id].clone(), outcome)).or_default() += 1;
        }
        for (id, outcome) in &refused {
            *outcomes.entry((kinds[id].clone(), outcome)).or_default() += 1;
        }
        self.replace_missing().await;
        self.check(place).await;
    }

    /// Waits until each running member has the same state as the others, or has learnt that its
    /// disk is an older copy.
    async fn settle(
        &mut self,
        kinds: &BTreeMap<MemberId, String>,
        refused: &mut Vec<(MemberId, &'static str)>,
    ) {
        let nodes = &self.nodes;
        let looking = Looking(nodes);
        until("the same state, or a refusal", || {
            if nodes.len() - nodes.iter().filter(|node| has_stopped(node)).count() < 2 {
                return Some(()); // No quorum: nothing more can be waited for.
            }
            let running = || nodes.iter().filter(|node| !has_stopped(node));
            let states: BTreeSet<_> = running()
                .map(|node| node.replica.status())
                .map(|status| (status.applied, status.state_hash, status.last_log))
                .collect();
            let is_led = running().any(|node| node.replica.leadership().borrow().is_ours);
            (states.len() == 1 && is_led).then_some(())
        })
        .await;
        drop(looking);
        let (stopped, running): (Vec<_>, Vec<_>) = self.nodes.drain(..).partition(has_stopped);
        self.nodes = running;
        for node in stopped {
            let why = node.replica.stopped().await;
            assert!(kinds.contains_key(&node.id), "a whole member {} stops: {why}", node.id);
            assert!(why.contains("--replace"), "stopped without a remedy: {why}");
            refused.push((node.id, "refused by the others"));
            drop(node.stop().await);
        }
    }

    /// Recovers from a lost quorum, as an operator would.
    async fn recover(&mut self) {
        let last = self.nodes.remove(0).stop().await;
        let recovery = force_single(last.folder.path()).unwrap();
        self.number = self.number.max(recovery.member);
        self.desired.lock().clear();
        let node = last.start(&self.desired).await.map_err(|(_, error)| error).unwrap();
        assert_eq!(node.id, recovery.member);
        self.desired.lock().insert(node.id, node.member());
        self.nodes.push(node);
    }

    /// Replaces each lost member with a new member whose disk is empty.
    async fn replace_missing(&mut self) {
        let present: BTreeSet<MemberId> = self.nodes.iter().map(|node| node.id).collect();
        let gone: Vec<MemberId> =
            self.desired.lock().keys().filter(|id| !present.contains(id)).copied().collect();
        while self.nodes.len() < 3 {
            self.number += 1;
            let node = Node::start(self.number, &self.desired).await;
            self.nodes.push(node);
        }
        introduce(&self.nodes.iter().collect::<Vec<_>>());
        {
            let mut desired = self.desired.lock();
            desired.retain(|id, _| !gone.contains(id));
            desired.extend(self.nodes.iter().map(|node| (node.id, node.member())));
        }
        self.copies.retain(|id, _| !gone.contains(id));
        let wanted: BTreeSet<MemberId> = self.nodes.iter().map(|node| node.id).collect();
        until("three voters", || {
            let is_so = |node: &Node| {
                voters(node) == wanted
                    && node.replica.members().keys().copied().eq(wanted.iter().copied())
            };
            self.nodes.iter().all(is_so).then_some(())
        })
        .await;
    }

    fn keep_copy(&mut self, member: &Stopped) {
        let path = self.shelf.path().join(member.id.to_string());
        let _ = fs::remove_dir_all(&path);
        copy(member.folder.path(), &path);
        self.copies.insert(member.id, path);
    }

    /// Checks that every member has all writes, and that the cluster still works.
    async fn check(&mut self, place: &mut CampaignProgress) {
        leader(self.nodes.iter()).await;
        self.write(1).await;
        let nodes: Vec<&Node> = self.nodes.iter().collect();
        same_state(&nodes).await;
        for node in &nodes {
            node.engine.linearize().await.unwrap();
            assert_eq!(node.tasks(), self.acknowledged, "member {} of {}", node.id, place.case);
        }
        let digests: BTreeSet<_> =
            nodes.iter().map(|node| node.engine.read(Cluster::digest)).collect();
        assert_eq!(digests.len(), 1, "the states differ although their hashes do not");
        self.note_leaders();
    }
}

/// Prints the status of each member when the test fails.
struct Looking<'a>(&'a [Node]);

impl Drop for Looking<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in self.0 {
                eprintln!("{:?}\n  {:?}", node.replica.status(), node.replica.members());
            }
        }
    }
}

fn has_stopped(node: &Node) -> bool {
    node.replica.status().stopped.is_some()
}

fn replace(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    copy(from, to);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs in the long run"]
async fn three_members_outlive_damage_and_older_copies() {
    let slow = std::env::var_os("LOTE_SLOW").is_some_and(|value| value == "1");
    let cases = number("LOTE_FAULTS").unwrap_or(if slow { 1_000 } else { CASES_SHORT });
    let first = number("LOTE_SEED").unwrap_or(1);
    let mut outcomes = Outcomes::new();
    for (seed, begin) in (first..).zip((0..cases).step_by(CASES as usize)) {
        let mut round = Round::new(seed).await;
        for case in begin..cases.min(begin + CASES) {
            let mut place = CampaignProgress { seed, case, what: Vec::new() };
            round.case(&mut place, &mut outcomes).await;
            println!("seed {seed} case {case}: {}", place.what.join("; "));
        }
    }
    println!("{cases} cases from seed {first}");
    for ((kind, outcome), count) in &outcomes {
        println!("{kind:>20} {outcome:<22} {count:>4}");
    }
    let sum = |wanted: &str| {
        outcomes
            .iter()
            .filter(|((_, outcome), _)| *outcome == wanted)
            .map(|(_, count)| count)
            .sum::<u64>()
    };
    assert!(sum("same state") + sum("by snapshot") > 0, "nobody came back");
    assert!(sum("refused") > 0, "nobody was refused");
}
