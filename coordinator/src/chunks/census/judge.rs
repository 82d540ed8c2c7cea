//! Makes every statement about the copies of files, and about the losses that a cluster survives.
//! The commands, the console and the metrics only put its [`Verdict`] into words.

use super::{Count, Findings, StoreEpoch, Ticket, VoterProgress};
use crate::chunks::repair::SCARCE_FROM_PERCENT;
use lote_shared::network::PeerId;
use lote_types::protocol::coordinator_health::CopiesHealth;

/// A coordinator that stores chunks, as it was last heard of. It may be this one.
#[derive(Debug, Clone)]
pub struct Holder {
    pub peer: PeerId,
    pub name: String,
    pub is_staying: bool,
    /// `None` if it is silent, or cannot read its disk.
    pub epoch: Option<StoreEpoch>,
    /// What its own passes have found. Bad news is believed, but good news proves nothing.
    pub report: Option<CopiesHealth>,
}

#[derive(Debug, Clone)]
pub struct Voter {
    pub name: String,
    /// Whether it helps to commit writes now.
    pub can_vote: bool,
    /// `None` for this coordinator, and for one that does not tell.
    pub progress: Option<VoterProgress>,
}

/// What this coordinator knows about the stored files.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    pub holders_hash: u64,
    pub holders: Vec<Holder>,
    /// The fewest copies that an upload after the count may have brought.
    pub copies_per_upload: usize,
    pub count: Option<Count>,
}

/// Why no count shows that all copies exist, although none is known to be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// No count has ended that began after the last change, or after the question.
    Uncounted,
    /// Some copies are on holders that are silent now.
    SilentHolders,
    /// The count could not read a list of chunks, or had no answer from a holder that is back.
    Incomplete,
    /// See [`super::CountStart::has_old_writes`].
    OldWrites,
}

/// How many more coordinators can be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpareLosses {
    /// The majority is lost already.
    NoMajority,
    /// The next loss stops the cluster.
    NoSpareVote,
    /// A majority would remain, but the copies have not been counted.
    UnknownCopies,
    /// A majority would remain, but some files may not.
    NoSpareCopy,
    AtLeast(usize),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// Chunks of which repair is making more copies.
    pub missing: u64,
    /// Chunks with too few confirmed copies, including the missing and the unreachable ones.
    pub short: u64,
    pub unreachable: u64,
    /// If some chunks get no further copies for lack of room, the fewest copies that a chunk has.
    pub copies_without_room: Option<usize>,
    /// Whether so many holders have fallen silent since the count that they may have all copies of
    /// a chunk.
    pub may_be_unreachable: bool,
    pub lost: u64,
    pub doubt: Option<Doubt>,
    /// Whether every holder that answers remembers that these holders once had all copies. This
    /// only decides whether a doubt is worth an alarm.
    pub was_whole: bool,
    pub silent_holders: Vec<String>,
    /// The voters that lack entries from before the question.
    pub lagging_voters: Vec<String>,
    pub spare_losses: SpareLosses,
}

impl Verdict {
    pub fn are_whole(&self) -> bool {
        self.doubt.is_none() && self.short == 0 && self.lost == 0
    }

    /// Says how many losses the files survive, if nearly full disks limit that.
    pub fn room_warning(&self) -> Option<String> {
        let losses = self.copies_without_room?.saturating_sub(1);
        let noun = if losses == 1 { "coordinator" } else { "coordinators" };
        Some(format!(
            "files survive the loss of only {losses} {noun}, because no further copies are made \
             on disks that are {SCARCE_FROM_PERCENT} % full (delete files, or enlarge the disks)"
        ))
    }
}

/// `ticket` is that of a waiting operator, for whom older counts are not enough.
pub fn judge(evidence: &Evidence, voters: &[Voter], ticket: Option<Ticket>) -> Verdict {
    let count = evidence
        .count
        .as_ref()
        .filter(|count| evidence.is_present_hash(count.start.basis.holders_hash));

    let reports = || {
        let reports = evidence.holders.iter().filter_map(|holder| holder.report);
        reports.filter(|report| evidence.is_present_hash(report.keepers))
    };
    let own = count.map(|count| &count.findings);
    let missing = reports().map(|report| report.missing).chain(own.map(|own| own.missing)).max();
    let missing = missing.unwrap_or(0);
    let lost = reports().map(|report| report.lost).chain(own.map(|own| own.lost)).max();

    // What the count could not confirm is outdated once all holders that it missed are back.
    let unconfirmed = own.filter(|findings| evidence.is_still_silent(findings));
    let short = unconfirmed.map_or(0, |own| own.missing + own.unconfirmed + own.unreachable);

    let may_be_unreachable = count.is_some_and(|count| {
        let newly_silent = evidence.newly_silent(count);
        newly_silent > 0 && newly_silent >= evidence.fewest_copies(count)
    });

    Verdict {
        missing,
        short: short.max(missing),
        unreachable: unconfirmed.map_or(0, |own| own.unreachable),
        copies_without_room: own
            .filter(|own| own.without_room > 0)
            .and_then(|own| own.fewest_copies),
        may_be_unreachable,
        lost: lost.unwrap_or(0),
        doubt: count.map_or(Some(Doubt::Uncounted), |count| evidence.doubt(count, ticket)),
        was_whole: evidence.was_whole(),
        silent_holders: evidence.silent_holders().map(|holder| holder.name.clone()).collect(),
        lagging_voters: lagging_voters(voters, ticket),
        spare_losses: spare_losses(voters, count.map(|count| evidence.copies_left(count))),
    }
}

fn lagging_voters(voters: &[Voter], ticket: Option<Ticket>) -> Vec<String> {
    let lags = |progress: VoterProgress| match ticket {
        Some(ticket) => progress.applied < ticket.index,
        None => progress.is_lagging,
    };
    let lagging = voters.iter().filter(|voter| voter.progress.is_some_and(lags));
    lagging.map(|voter| voter.name.clone()).collect()
}

fn spare_losses(voters: &[Voter], copies_left: Option<usize>) -> SpareLosses {
    let votes = voters.iter().filter(|voter| voter.can_vote).count();
    let majority = voters.len() / 2 + 1;

    match (votes.checked_sub(majority), copies_left) {
        (None, _) => SpareLosses::NoMajority,
        (Some(0), _) => SpareLosses::NoSpareVote,
        (Some(_), None) => SpareLosses::UnknownCopies,
        (Some(_), Some(0 | 1)) => SpareLosses::NoSpareCopy,
        (Some(spare_votes), Some(copies)) => SpareLosses::AtLeast(spare_votes.min(copies - 1)),
    }
}

impl Evidence {
    /// The hash is 0 while the holders are unknown.
    fn is_present_hash(&self, hash: u64) -> bool {
        hash == self.holders_hash && hash != 0
    }

    fn silent_holders(&self) -> impl Iterator<Item = &Holder> {
        self.holders.iter().filter(|holder| holder.epoch.is_none())
    }

    fn is_still_silent(&self, findings: &Findings) -> bool {
        self.silent_holders().any(|holder| findings.silent.contains(&holder.peer))
    }

    /// How many holders are silent whose copies the count has included.
    fn newly_silent(&self, count: &Count) -> usize {
        let answering = &count.findings.answering;
        self.silent_holders().filter(|holder| answering.contains(&holder.peer)).count()
    }

    /// The holders that answer in another epoch than when the count began.
    fn changed_holders(&self, count: &Count) -> Vec<PeerId> {
        let has_changed = |holder: &&Holder| {
            let counted = count.start.basis.epochs.get(&holder.peer).copied();
            holder.epoch.is_some() && holder.epoch != counted
        };
        self.holders.iter().filter(has_changed).map(|holder| holder.peer).collect()
    }

    fn fewest_copies(&self, count: &Count) -> usize {
        count.findings.fewest_copies.unwrap_or(usize::MAX).min(self.copies_per_upload)
    }

    /// Each counted holder that is silent or has a new epoch costs one copy, until a count knows
    /// better.
    fn copies_left(&self, count: &Count) -> usize {
        let mut changed = self.changed_holders(count);
        changed.retain(|peer| count.findings.answering.contains(peer));
        self.fewest_copies(count).saturating_sub(self.newly_silent(count) + changed.len())
    }

    fn doubt(&self, count: &Count, ticket: Option<Ticket>) -> Option<Doubt> {
        let findings = &count.findings;
        let has_unconfirmed = findings.unconfirmed + findings.unreachable > 0;
        // The list of a lost file cannot be read either, which is no second finding.
        let has_unread_lists = findings.unread_lists > 0 && findings.lost == 0;
        let is_too_old = ticket.is_some_and(|ticket| count.start.number < ticket.count);

        if self.newly_silent(count) > 0 || (has_unconfirmed && self.is_still_silent(findings)) {
            Some(Doubt::SilentHolders)
        } else if is_too_old || !self.changed_holders(count).is_empty() {
            Some(Doubt::Uncounted)
        } else if has_unconfirmed || has_unread_lists {
            Some(Doubt::Incomplete)
        } else if count.start.has_old_writes {
            Some(Doubt::OldWrites)
        } else {
            None
        }
    }

    fn was_whole(&self) -> bool {
        let staying = self.holders.iter().filter(|holder| holder.is_staying);
        let mut reports = staying.filter_map(|holder| holder.report);
        reports.all(|report| report.are_whole && self.is_present_hash(report.keepers))
    }
}

#[cfg(test)]
impl Evidence {
    /// A cluster with one holder for each letter, just after a count has found two copies of all.
    pub fn whole(names: &str) -> Evidence {
        let holders_hash = 7;
        let epoch = StoreEpoch { process: 1, faults: 0 };
        let report = CopiesHealth { keepers: holders_hash, are_whole: true, missing: 0, lost: 0 };
        let holder = |name: char| Holder {
            peer: PeerId::random(),
            name: name.to_string(),
            is_staying: true,
            epoch: Some(epoch),
            report: Some(report),
        };
        let holders: Vec<Holder> = names.chars().map(holder).collect();

        let mut count = Count::default();
        count.start.number = 1;
        count.start.basis.holders_hash = holders_hash;
        count.start.basis.epochs = holders.iter().map(|holder| (holder.peer, epoch)).collect();
        count.findings.answering = holders.iter().map(|holder| holder.peer).collect();
        count.findings.fewest_copies = Some(2);
        Evidence { holders_hash, holders, copies_per_upload: 2, count: Some(count) }
    }

    pub fn findings(&mut self) -> &mut Findings {
        &mut self.count.as_mut().unwrap().findings
    }

    pub fn silence(&mut self, holder: usize) {
        self.holders[holder].epoch = None;
        self.holders[holder].report = None;
    }

    /// Makes the count one that began while this holder was silent.
    pub fn count_without(&mut self, holder: usize) {
        self.silence(holder);
        let peer = self.holders[holder].peer;
        self.count.as_mut().unwrap().start.basis.epochs.remove(&peer);
        self.findings().answering.remove(&peer);
        self.findings().silent.insert(peer);
    }
}

#[cfg(test)]
mod tests;
