//! Tests the plan directly, and in a simulation where each host passes one part per round to each
//! of its children.

use super::*;
use proptest::prelude::*;

const LENGTH: u64 = 100;
const CONTENT: ChunkId = ChunkId([7; 32]);

fn peers(count: usize) -> Vec<PeerId> {
    (0..count).map(|_| PeerId::random()).collect()
}

#[test]
fn many_hosts_make_a_chain_and_the_coordinator_uploads_once() {
    let mut plan = DistributionPlan::default();
    let peers = peers(8);
    let firsts: Vec<PullSource> =
        peers.iter().map(|peer| plan.want(0, CONTENT, LENGTH, *peer, 0)[0]).collect();
    assert_eq!(firsts[0], PullSource::Coordinator);
    for (number, source) in firsts.iter().enumerate().skip(1) {
        assert_eq!(*source, PullSource::Host(peers[number - 1]));
    }
}

#[test]
fn a_host_that_loses_its_source_takes_that_ones_place() {
    let mut plan = DistributionPlan::default();
    let peers = peers(4);
    peers.iter().for_each(|peer| drop(plan.want(0, CONTENT, LENGTH, *peer, 0)));
    for (peer, have) in peers.iter().zip([50, 40, 30, 20]) {
        plan.progress(CONTENT, *peer, have);
    }
    plan.gone(peers[1]);
    let sources = plan.failed(1, CONTENT, peers[2], PullSource::Host(peers[1]), SourceFault::Dead);
    assert_eq!(sources[0], PullSource::Host(peers[0]), "{sources:?}");
    assert!(
        !sources.contains(&PullSource::Host(peers[3])),
        "it pulls from this one itself: {sources:?}"
    );
    assert_eq!(sources.last(), Some(&PullSource::Coordinator));
}

#[test]
fn latecomers_take_who_holds_it_and_liars_are_asked_by_no_one() {
    let mut plan = DistributionPlan::default();
    let peers = peers(4);
    plan.want(0, CONTENT, LENGTH, peers[0], 0);
    plan.done(CONTENT, peers[0]);
    assert_eq!(plan.held(CONTENT, peers[0]), LENGTH);
    assert_eq!(plan.want(1, CONTENT, LENGTH, peers[1], 0)[0], PullSource::Host(peers[0]));
    let instead = plan.failed(2, CONTENT, peers[1], PullSource::Host(peers[0]), SourceFault::Lying);
    assert_eq!(instead, [PullSource::Coordinator]);
    let other = plan.want(3, CONTENT, LENGTH, peers[2], 0);
    assert!(!other.contains(&PullSource::Host(peers[0])), "{other:?}");
    let later = plan.want(3 + MARK_DURATION_MS, CONTENT, LENGTH, peers[3], 0);
    assert!(later.contains(&PullSource::Host(peers[0])), "{later:?}");
}

#[test]
fn whoever_lies_pulls_from_the_end_of_the_chain() {
    let mut plan = DistributionPlan::default();
    let peers = peers(4);
    peers.iter().for_each(|peer| drop(plan.want(0, CONTENT, LENGTH, *peer, 0)));
    let instead = plan.failed(1, CONTENT, peers[1], PullSource::Host(peers[0]), SourceFault::Lying);
    assert_eq!(instead, [PullSource::Coordinator], "all others hang on this one");
    assert!(plan.is_banned(2, peers[0]) && !plan.is_banned(2, peers[1]));
    // The coordinator has refused the banned host.
    let liars = plan.failed(2, CONTENT, peers[0], PullSource::Coordinator, SourceFault::Missing);
    assert_eq!(liars[0], PullSource::Host(peers[3]), "{liars:?}");
    assert_eq!(liars.last(), Some(&PullSource::Coordinator));
    assert!(!plan.is_banned(1 + MARK_DURATION_MS, peers[0]));
}

#[test]
fn a_large_stage_finds_its_first_file_and_a_lost_copy_is_forgotten() {
    let mut plan = DistributionPlan::default();
    let peers = peers(3);
    let content = |number: u64| {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&number.to_le_bytes());
        ChunkId(id)
    };
    for number in 0..10_000 {
        plan.want(number, content(number), LENGTH, peers[0], LENGTH);
        plan.done(content(number), peers[0]);
    }
    assert!(plan.chains.is_empty());

    let holder = PullSource::Host(peers[0]);
    assert_eq!(plan.of(content(0)), [(peers[0].to_string(), LENGTH)]);
    assert_eq!(plan.want(0, content(0), LENGTH, peers[1], 0)[0], holder);

    plan.failed(0, content(0), peers[1], holder, SourceFault::Missing);
    assert!(!plan.want(0, content(0), LENGTH, peers[2], 0).contains(&holder));

    peers.iter().for_each(|peer| plan.gone(*peer));
    assert!(plan.is_empty());
}

/// Simulates a distribution in which each host arrives, and may die, in its given round. A host
/// whose source has died asks for a new source.
fn play(comes: &[usize], dies: &[Option<usize>]) -> Result<(usize, u64), TestCaseError> {
    let peers = peers(comes.len());
    let number = |peer: PeerId| peers.iter().position(|other| *other == peer);
    let mut plan = DistributionPlan::default();
    let mut have = vec![0_u64; comes.len()];
    let mut sources: Vec<Option<PullSource>> = vec![None; comes.len()];
    let mut seed_sent = 0;
    let dead = |host: usize, round: usize| dies[host].is_some_and(|at| at <= round);
    for round in 0..4_000 {
        let now_ms = round as u64;
        let mut news = have.clone();
        for host in 0..comes.len() {
            if dead(host, round) || round < comes[host] || have[host] == LENGTH {
                continue;
            }
            if round == comes[host] {
                sources[host] = plan.want(now_ms, CONTENT, LENGTH, peers[host], 0).first().copied();
            }
            let mut source = sources[host];
            if let Some(PullSource::Host(peer)) = source
                && number(peer).is_some_and(|other| dead(other, round))
            {
                source = plan
                    .failed(now_ms, CONTENT, peers[host], PullSource::Host(peer), SourceFault::Dead)
                    .first()
                    .copied();
                sources[host] = source;
                continue; // Detecting the failure takes time.
            }
            let Some(source) = source else { continue };
            let gives = match source {
                PullSource::Coordinator => true,
                PullSource::Host(peer) => {
                    number(peer).is_some_and(|other| have[other] > have[host])
                }
            };
            if gives {
                news[host] = have[host] + 1;
                seed_sent += u64::from(source == PullSource::Coordinator);
            }
        }
        have = news;
        for host in 0..comes.len() {
            if round >= comes[host] && !dead(host, round) {
                match have[host] {
                    LENGTH => plan.done(CONTENT, peers[host]),
                    bytes => plan.progress(CONTENT, peers[host], bytes),
                }
            }
        }
        let waits = |host: usize| !dead(host, round) && have[host] < LENGTH;
        if round > *comes.iter().max().unwrap_or(&0) && !(0..comes.len()).any(waits) {
            return Ok((round, seed_sent));
        }
    }
    Err(TestCaseError::fail(format!("hosts wait for ever: {have:?} from {sources:?}")))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn whoever_lives_gets_it(
        hosts in prop::collection::vec(
            (0_usize..300, prop::option::weighted(0.3, 0_usize..400)),
            1..24,
        ),
    ) {
        let (comes, dies): (Vec<_>, Vec<_>) = hosts.into_iter().unzip();
        play(&comes, &dies)?;
    }

    #[test]
    fn the_coordinator_uploads_little_when_no_one_dies(
        comes in prop::collection::vec(0_usize..300, 1..24),
    ) {
        let dies = vec![None; comes.len()];
        let (rounds, sent) = play(&comes, &dies)?;
        prop_assert!(sent <= LENGTH * 13 / 10, "{sent} of {LENGTH} with {comes:?}");
        let last = comes.iter().max().copied().unwrap_or(0);
        prop_assert!(
            rounds <= last + LENGTH as usize + 2 * comes.len(),
            "{rounds} rounds with {comes:?}"
        );
    }
}
