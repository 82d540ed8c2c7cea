//! The driver's queue of proposals, from which it builds log entries in order.
//!
//! Adding many tasks is bulk work: an entry carries a bounded amount of it, and other proposals
//! overtake the remaining bulk. So a caller who adds a million tasks delays a small write by one
//! entry at most. Bulk proposals keep their order among themselves, and so do the other proposals.

use super::openraft_types::{COMMAND_BYTES_MAX, COMMANDS_MAX};
use super::peers::forward::EngineResponse;
use super::peers::wire::WireBytes;
use crate::engine::{CommandProposal, Unavailable};
use lote_core::state::{Action, Reply, command};
use std::collections::VecDeque;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Maximum bytes of task submissions in one log entry; enough for a few hundred tasks.
const BULK_BYTES_MAX: usize = 16 * 1024;
/// A batch forwarded by another member counts as bulk work, which other proposals may overtake, if
/// it has at least this many bytes.
const BULK_BYTES_MIN: usize = 8 * 1024;

pub type ReplySender<T> = oneshot::Sender<Result<T, Unavailable>>;

/// Commands that stay together: one local caller's proposal, or a batch forwarded by another
/// member.
#[derive(Debug)]
pub enum QueuedProposal {
    Local {
        command: WireBytes,
        /// The channel for the caller's reply; `None` once the caller has been sent a timeout.
        answer: Option<ReplySender<Reply>>,
        deadline: Instant,
        /// If set, the command is valid only in an entry of this term.
        term: Option<u64>,
        is_bulk: bool,
    },
    Forwarded {
        commands: Vec<WireBytes>,
        answer: oneshot::Sender<EngineResponse>,
    },
}

impl QueuedProposal {
    pub fn local(proposal: CommandProposal, deadline: Instant) -> QueuedProposal {
        let is_bulk = matches!(proposal.command.action, Action::TasksAdd { .. });
        let command = WireBytes(proposal.bytes.into());
        QueuedProposal::Local {
            command,
            answer: Some(proposal.answer),
            deadline,
            term: proposal.term,
            is_bulk,
        }
    }

    pub fn commands(&self) -> &[WireBytes] {
        match self {
            QueuedProposal::Local { command, .. } => std::slice::from_ref(command),
            QueuedProposal::Forwarded { commands, .. } => commands,
        }
    }

    /// Returns the only term in which the proposal is valid; `None` if it is valid in any term.
    pub fn term(&self) -> Option<u64> {
        match self {
            QueuedProposal::Local { term, .. } => *term,
            QueuedProposal::Forwarded { .. } => None,
        }
    }

    fn bytes(&self) -> usize {
        self.commands().iter().map(|command| command.0.len()).sum()
    }

    fn is_bulk(&self) -> bool {
        match self {
            QueuedProposal::Local { is_bulk, .. } => *is_bulk,
            QueuedProposal::Forwarded { .. } => self.bytes() >= BULK_BYTES_MIN,
        }
    }

    /// Whether a caller still waits for the item's answer.
    pub fn is_awaited(&self) -> bool {
        match self {
            QueuedProposal::Local { answer, .. } => {
                answer.as_ref().is_some_and(|answer| !answer.is_closed())
            }
            QueuedProposal::Forwarded { answer, .. } => !answer.is_closed(),
        }
    }

    /// Sends the caller a timeout if the deadline has passed. The commands may still be applied.
    pub fn expire(&mut self, now: Instant) {
        if matches!(self, QueuedProposal::Local { deadline, .. } if *deadline <= now) {
            self.give_up();
        }
    }

    fn give_up(&mut self) {
        if let QueuedProposal::Local { answer, .. } = self
            && let Some(answer) = answer.take()
        {
            let _ = answer.send(Err(Unavailable::NoQuorum));
        }
    }
}

/// An ordered queue of proposals that tracks its size in commands and bytes.
#[derive(Debug, Default)]
pub struct ProposalQueue {
    items: VecDeque<QueuedProposal>,
    commands: usize,
    bytes: usize,
}

impl ProposalQueue {
    /// Whether one more command of any allowed size is sure to fit into the next entry.
    pub fn has_capacity(&self) -> bool {
        self.commands < COMMANDS_MAX && self.bytes + command::SIZE_MAX as usize <= COMMAND_BYTES_MAX
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub fn push(&mut self, item: QueuedProposal) {
        self.add_to_totals(&item);
        self.items.push_back(item);
    }

    /// Returns taken items to the front of the queue, in their original order.
    pub fn put_back(&mut self, items: Vec<QueuedProposal>) {
        for item in items.into_iter().rev() {
            self.add_to_totals(&item);
            self.items.push_front(item);
        }
    }

    fn add_to_totals(&mut self, item: &QueuedProposal) {
        self.commands += item.commands().len();
        self.bytes += item.bytes();
    }

    /// Takes as many proposals as fit into the next log entry. Term-bound proposals in one entry
    /// all have the same term. Drops proposals that no caller waits for any more.
    pub fn take_batch(&mut self) -> Vec<QueuedProposal> {
        let mut taken: Vec<QueuedProposal> = Vec::new();
        let mut commands = 0;
        let mut bytes = 0;
        let mut bulk_bytes = 0;
        let mut term = None;
        let mut deferred: Vec<QueuedProposal> = Vec::new();

        while let Some(item) = self.items.pop_front() {
            let item_commands = item.commands().len();
            let item_bytes = item.bytes();
            let is_full =
                commands + item_commands > COMMANDS_MAX || bytes + item_bytes > COMMAND_BYTES_MAX;
            let has_other_term = term.is_some() && item.term().is_some() && item.term() != term;
            if (is_full || has_other_term) && !taken.is_empty() {
                self.items.push_front(item);
                break;
            }

            if item.is_bulk() && item.is_awaited() {
                // The first bulk item is always taken, whatever its size.
                if bulk_bytes > 0 && bulk_bytes + item_bytes > BULK_BYTES_MAX {
                    // Defer all later bulk items too, to keep their order.
                    bulk_bytes = BULK_BYTES_MAX;
                    deferred.push(item);
                    continue;
                }
                bulk_bytes += item_bytes;
            }

            self.commands -= item_commands;
            self.bytes -= item_bytes;
            if item.is_awaited() {
                commands += item_commands;
                bytes += item_bytes;
                term = term.or(item.term());
                taken.push(item);
            }
        }

        for item in deferred.into_iter().rev() {
            self.items.push_front(item);
        }
        taken
    }

    /// Sends a timeout to the callers whose deadline has passed, and drops their items.
    pub fn expire(&mut self, now: Instant) {
        for item in &mut self.items {
            item.expire(now);
        }
        self.retain(QueuedProposal::is_awaited);
    }

    /// Fails the proposals that are bound to a term other than `leading_term`. `leading_term` is
    /// the term in which this member leads; `None` on a follower.
    pub fn fence(&mut self, leading_term: Option<u64>) {
        let is_stale = |item: &QueuedProposal| {
            matches!(
                item,
                QueuedProposal::Local { term, .. } if term.is_some() && *term != leading_term
            )
        };
        if self.items.iter().any(is_stale) {
            self.items.iter_mut().filter(|item| is_stale(item)).for_each(QueuedProposal::give_up);
            self.retain(|item| !is_stale(item));
        }
    }

    /// Empties the queue because the disk is full. Local callers retry later; other members retry
    /// with the then current leader.
    pub fn refuse_all(&mut self, reason: &str) {
        for item in std::mem::take(self).items {
            if let QueuedProposal::Local { answer: Some(answer), .. } = item {
                let _ = answer.send(Err(Unavailable::Full(reason.to_owned())));
            }
        }
    }

    /// Drops the forwarded items, so that their senders retry with the current leader.
    pub fn reject_forwarded(&mut self) {
        self.retain(|item| matches!(item, QueuedProposal::Local { .. }));
    }

    fn retain(&mut self, keep: impl Fn(&QueuedProposal) -> bool) {
        self.items.retain(keep);
        self.commands = self.items.iter().map(|item| item.commands().len()).sum();
        self.bytes = self.items.iter().map(QueuedProposal::bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn item(
        size: usize,
        deadline: Instant,
    ) -> (QueuedProposal, oneshot::Receiver<Result<Reply, Unavailable>>) {
        let (answer, wait) = oneshot::channel();
        let command = WireBytes(vec![0; size].into());
        (
            QueuedProposal::Local {
                command,
                answer: Some(answer),
                deadline,
                term: None,
                is_bulk: false,
            },
            wait,
        )
    }

    fn sizes(items: &[QueuedProposal]) -> Vec<usize> {
        items.iter().map(QueuedProposal::bytes).collect()
    }

    #[tokio::test]
    async fn entries_keep_their_limits_and_what_is_put_back_its_order() {
        let later = Instant::now() + Duration::from_secs(60);
        let mut waiting = ProposalQueue::default();
        let mut waits = Vec::new();
        for size in [1, COMMAND_BYTES_MAX - 1, 2, 3, 4] {
            let (item, wait) = item(size, later);
            waiting.push(item);
            waits.push(wait);
        }
        assert!(!waiting.has_capacity());
        let first = waiting.take_batch();
        assert_eq!(sizes(&first), [1, COMMAND_BYTES_MAX - 1]);
        assert!(waiting.has_capacity());
        waiting.put_back(first);
        assert_eq!(sizes(&waiting.take_batch()), [1, COMMAND_BYTES_MAX - 1]);
        drop(waits.remove(3));
        assert_eq!(sizes(&waiting.take_batch()), [2, 4], "nobody waits for the third");
        assert!(
            waiting.is_empty()
                && waiting.has_capacity()
                && waiting.bytes == 0
                && waiting.commands == 0
        );
    }

    #[tokio::test]
    async fn small_writes_go_past_bulk_and_bulk_keeps_its_order() {
        let later = Instant::now() + Duration::from_secs(60);
        let mut waiting = ProposalQueue::default();
        let mut waits = Vec::new();
        let third = BULK_BYTES_MAX / 3;
        for (size, bulk) in
            [(third, true), (1, false), (2 * third, true), (third, true), (5, true), (2, false)]
        {
            let (mut item, wait) = item(size, later);
            if let QueuedProposal::Local { is_bulk, .. } = &mut item {
                *is_bulk = bulk;
            }
            waiting.push(item);
            waits.push(wait);
        }
        assert_eq!(sizes(&waiting.take_batch()), [third, 1, 2 * third, 2]);
        assert_eq!((waiting.commands, waiting.bytes), (2, third + 5));
        assert_eq!(sizes(&waiting.take_batch()), [third, 5]);
        let (mut huge, _wait) = item(BULK_BYTES_MAX * 2, later);
        if let QueuedProposal::Local { is_bulk, .. } = &mut huge {
            *is_bulk = true;
        }
        waiting.push(huge);
        assert_eq!(sizes(&waiting.take_batch()), [BULK_BYTES_MAX * 2], "one always goes");
    }

    #[tokio::test]
    async fn time_is_up_for_each_by_itself() {
        let now = Instant::now();
        let (early, early_wait) = item(1, now);
        let (late, mut late_wait) = item(2, now + Duration::from_secs(60));
        let mut waiting = ProposalQueue::default();
        waiting.push(early);
        waiting.push(late);
        waiting.expire(now);
        assert_eq!(early_wait.await, Ok(Err(Unavailable::NoQuorum)));
        assert!(late_wait.try_recv().is_err());
        assert_eq!(sizes(&waiting.take_batch()), [2]);
    }

    #[tokio::test]
    async fn what_is_fenced_goes_with_its_term() {
        let later = Instant::now() + Duration::from_secs(60);
        let mut waits = Vec::new();
        let mut waiting = ProposalQueue::default();
        for (size, fence) in [(1, None), (2, Some(7)), (3, Some(8))] {
            let (mut item, wait) = item(size, later);
            if let QueuedProposal::Local { term, .. } = &mut item {
                *term = fence;
            }
            waiting.push(item);
            waits.push(wait);
        }
        let first = waiting.take_batch();
        assert_eq!(sizes(&first), [1, 2], "an entry is fenced to one term");
        waiting.put_back(first);
        waiting.fence(Some(7));
        assert_eq!(waits.pop().unwrap().await, Ok(Err(Unavailable::NoQuorum)));
        waiting.fence(None);
        assert_eq!(waits.pop().unwrap().await, Ok(Err(Unavailable::NoQuorum)));
        assert_eq!((waiting.commands, waiting.bytes), (1, 1));
        assert_eq!(sizes(&waiting.take_batch()), [1]);
    }

    #[tokio::test]
    async fn what_others_forwarded_goes_when_this_member_does_not_lead() {
        let mut waiting = ProposalQueue::default();
        let (answer, wait) = oneshot::channel();
        waiting.push(QueuedProposal::Forwarded { commands: vec![WireBytes::default(); 3], answer });
        assert_eq!(waiting.commands, 3);
        waiting.reject_forwarded();
        assert!(wait.await.is_err());
        assert_eq!(waiting.commands, 0);
    }
}
