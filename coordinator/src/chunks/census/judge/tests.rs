//! The verdicts after each kind of change to a cluster whose files were whole.

use super::*;

type Change = fn(&mut Evidence);

const RESTARTED: Option<StoreEpoch> = Some(StoreEpoch { process: 2, faults: 0 });

fn verdict_after(change: Change, ticket: Option<Ticket>) -> Verdict {
    let mut evidence = Evidence::whole("abcde");
    change(&mut evidence);

    let voter = |holder: &Holder| Voter {
        name: holder.name.clone(),
        can_vote: holder.report.is_some(),
        progress: Some(VoterProgress::after_report(None, 50, 50, 0)),
    };
    let voters: Vec<Voter> = evidence.holders.iter().map(voter).collect();
    judge(&evidence, &voters, ticket)
}

fn count_without_b(evidence: &mut Evidence) {
    evidence.count_without(1);
    evidence.findings().add_present(1, 2);
}

fn count_without_b_and_c(evidence: &mut Evidence) {
    count_without_b(evidence);
    evidence.count_without(2);
    evidence.findings().add_unreachable();
}

#[test]
fn files_are_whole_only_by_a_complete_count_of_the_present_stores() {
    let cases: [(&str, Change, Option<Doubt>); 10] = [
        ("no change", |_| (), None),
        ("only the peers' good news", |evidence| evidence.count = None, Some(Doubt::Uncounted)),
        ("other holders", |evidence| evidence.holders_hash = 8, Some(Doubt::Uncounted)),
        ("a restart", |evidence| evidence.holders[1].epoch = RESTARTED, Some(Doubt::Uncounted)),
        ("a newly silent holder", |evidence| evidence.silence(1), Some(Doubt::SilentHolders)),
        ("copies on a silent holder", count_without_b, Some(Doubt::SilentHolders)),
        ("no copy on a silent holder", |evidence| evidence.count_without(1), None),
        ("no answer", |evidence| evidence.findings().add_present(1, 2), Some(Doubt::Incomplete)),
        ("a bad list", |evidence| evidence.findings().unread_lists = 1, Some(Doubt::Incomplete)),
        (
            "an old write",
            |evidence| evidence.count.as_mut().unwrap().start.has_old_writes = true,
            Some(Doubt::OldWrites),
        ),
    ];
    for (case, change, doubt) in cases {
        let verdict = verdict_after(change, None);
        assert_eq!((verdict.doubt, verdict.are_whole()), (doubt, doubt.is_none()), "{case}");
    }
}

#[test]
fn a_peers_bad_news_counts_only_for_the_present_holders() {
    let bad_news = |evidence: &mut Evidence| {
        let report = CopiesHealth { keepers: 7, are_whole: false, missing: 5, lost: 1 };
        evidence.holders[1].report = Some(report);
        evidence.holders[2].report = Some(CopiesHealth { keepers: 6, missing: 9, ..report });
    };
    let verdict = verdict_after(bad_news, None);
    assert_eq!((verdict.missing, verdict.lost), (5, 1));
    assert!(!verdict.are_whole() && !verdict.was_whole);
}

#[test]
fn a_ticket_needs_a_newer_count_and_voters_that_have_applied_its_entry() {
    let with = |count, index| verdict_after(|_| (), Some(Ticket { process: 1, count, index }));
    assert!(with(1, 50).are_whole() && with(1, 50).lagging_voters.is_empty());
    assert_eq!(with(2, 50).doubt, Some(Doubt::Uncounted));
    assert_eq!(with(1, 51).lagging_voters.len(), 5);
}

#[test]
fn the_spare_losses_are_the_smaller_of_the_spare_votes_and_copies() {
    let cases: [(Change, SpareLosses); 7] = [
        (|_| (), SpareLosses::AtLeast(1)),
        (|evidence| evidence.count = None, SpareLosses::UnknownCopies),
        (|evidence| evidence.silence(1), SpareLosses::NoSpareCopy),
        (|evidence| evidence.holders[1].epoch = RESTARTED, SpareLosses::NoSpareCopy),
        (count_without_b, SpareLosses::NoSpareCopy),
        (|evidence| evidence.count_without(1), SpareLosses::AtLeast(1)),
        (count_without_b_and_c, SpareLosses::NoSpareVote),
    ];
    for (case, (change, expected)) in cases.into_iter().enumerate() {
        assert_eq!(verdict_after(change, None).spare_losses, expected, "case {case}");
    }
}

#[test]
fn chunks_are_unreachable_only_while_their_holders_may_be_the_silent_ones() {
    assert!(!verdict_after(|evidence| evidence.silence(1), None).may_be_unreachable);
    let two_silent = |evidence: &mut Evidence| (1..3).for_each(|holder| evidence.silence(holder));
    assert!(verdict_after(two_silent, None).may_be_unreachable);

    let verdict = verdict_after(count_without_b_and_c, None);
    assert_eq!((verdict.short, verdict.unreachable, verdict.lost), (2, 1, 0));
    assert_eq!(verdict.silent_holders, ["b", "c"]);

    let both_return = |evidence: &mut Evidence| {
        count_without_b_and_c(evidence);
        (1..3).for_each(|holder| evidence.holders[holder].epoch = RESTARTED);
    };
    let verdict = verdict_after(both_return, None);
    assert_eq!((verdict.short, verdict.unreachable), (0, 0));
    assert_eq!((verdict.doubt, verdict.was_whole), (Some(Doubt::Uncounted), true));
}
