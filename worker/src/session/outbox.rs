//! The host's half of its session with the leader, shared by the nodes, which push messages, and
//! the session task, which sends them.
//!
//! The queue lives until the host's actors restart. It records which message carries each attempt's
//! final report. When the leader acknowledges that message, the node is informed and lets the
//! keeper discard the exit record.

use super::saved_ends::EndStore;
use lote_types::model::{AttemptRef, BootReport, HookReport, NodeKey};
use lote_types::protocol::host::{HostMessage, SessionFrame};
use lote_types::protocol::session::{
    AcceptOutcome, Error, ResumeOutcome, Session, SessionLimits, SessionResume,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;

/// The estimated size of a message without its contents, in bytes; counted against the session's
/// size limit.
const MESSAGE_BYTES: u64 = 64;
const REPORT_BYTES: u64 = 64;

/// Final reports that the leader has stored durably, by node.
pub type Acknowledged = Vec<(NodeKey, Vec<AttemptRef>)>;

#[derive(Debug)]
struct OutboxState {
    session: Session<HostMessage>,
    /// Messages that do not fit in the outbox, for example while there is no leader; none is
    /// dropped for lack of room. The queue stays bounded: it holds at most one `Ask` per node and
    /// three reports per attempt, and the leader assigns no more attempts until it receives
    /// these. When the leader changes, all but `NodeGone` and the reports of hooks are dropped,
    /// because the inventory repeats them.
    overflow: VecDeque<HostMessage>,
    /// Final reports by the number of their message.
    final_reports: BTreeMap<u64, (NodeKey, Vec<AttemptRef>)>,
    /// Whether a leader's `Welcome` has arrived in this session.
    is_welcomed: bool,
    /// The number of the last message sent on the current stream.
    last_sent: u64,
}

#[derive(Debug, Clone)]
pub struct HostOutbox {
    state: Arc<Mutex<OutboxState>>,
    wake: Arc<Notify>,
    /// `None` for a host that has no disk.
    ends: Option<Arc<EndStore>>,
}

impl HostOutbox {
    pub fn new() -> HostOutbox {
        let session = Session::new(SessionLimits::default());
        let state = OutboxState {
            session,
            overflow: VecDeque::new(),
            final_reports: BTreeMap::new(),
            is_welcomed: false,
            last_sent: 0,
        };
        HostOutbox { state: Arc::new(Mutex::new(state)), wake: Arc::default(), ends: None }
    }

    /// An outbox whose final reports outlive a restart of the machine.
    pub(crate) fn with_end_store(ends: Arc<EndStore>) -> HostOutbox {
        HostOutbox { ends: Some(ends), ..HostOutbox::new() }
    }

    pub(crate) fn end_store(&self) -> Option<&Arc<EndStore>> {
        self.ends.as_ref()
    }

    /// Whether a leader has accepted this session.
    pub(crate) fn has_current_leader(&self) -> bool {
        self.state.lock().is_welcomed
    }

    /// Queues a message for the leader until it is acknowledged, even across reconnects.
    pub fn push(&self, message: HostMessage) {
        if let Some(ends) = &self.ends {
            ends.record(&message);
        }

        let mut state = self.state.lock();
        state.queue(message);
        state.fill_outbox();
        drop(state);
        self.wake.notify_one();
    }

    /// Records that a leader has accepted this session.
    pub(crate) fn set_welcomed(&self) {
        self.state.lock().is_welcomed = true;
    }

    /// Whether the leader has durably recorded every message of this session.
    pub(crate) fn is_all_acknowledged(&self) -> bool {
        let state = self.state.lock();
        let outbox = &state.session.outbox;
        state.overflow.is_empty() && outbox.get(outbox.acknowledged() + 1).is_none()
    }

    /// Waits until something was pushed.
    pub async fn pushed(&self) {
        self.wake.notified().await;
    }

    /// Returns the first handshake message for a new stream, which offers to resume the session.
    pub fn offer(&self) -> SessionResume {
        self.state.lock().session.offer()
    }

    /// Handles the leader's answer in the handshake. Returns whether a new session began, and the
    /// acknowledged final reports. A new session resends only those old messages that the nodes
    /// would not send again themselves.
    pub fn on_answer(&self, answer: SessionResume) -> Result<(bool, Acknowledged), Error> {
        let mut state = self.state.lock();
        match state.session.on_answer(answer)? {
            ResumeOutcome::Continued => {
                state.last_sent = state.session.outbox.acknowledged();
                let acknowledged = state.take_acknowledged();
                state.fill_outbox();
                Ok((false, acknowledged))
            }
            ResumeOutcome::Restarted { unacknowledged } => {
                state.final_reports.clear();
                state.is_welcomed = false;
                state.last_sent = 0;

                let waiting = unacknowledged.into_iter().chain(std::mem::take(&mut state.overflow));
                for message in waiting.filter(outlives_session) {
                    state.queue(message);
                }
                state.fill_outbox();
                Ok((true, Vec::new()))
            }
        }
    }

    /// Returns up to `limit` frames that have not yet been sent on the current stream.
    pub fn take(&self, limit: usize) -> Vec<SessionFrame<HostMessage>> {
        let mut state = self.state.lock();
        let mut frames = Vec::new();
        while frames.len() < limit {
            let number = state.last_sent + 1;
            let Some(message) = state.session.outbox.get(number).cloned() else { break };
            state.last_sent = number;
            frames.push(SessionFrame::Message { number, message });
        }
        frames
    }

    /// Handles the leader's acknowledgement that all messages up to `up_to` are durable.
    pub fn on_ack(&self, up_to: u64) -> Result<Acknowledged, Error> {
        let mut state = self.state.lock();
        state.session.outbox.ack(up_to)?;
        let acknowledged = state.take_acknowledged();

        let had_overflow = !state.overflow.is_empty();
        state.fill_outbox();
        if had_overflow {
            self.wake.notify_one();
        }
        Ok(acknowledged)
    }

    /// Records a message from the leader. Returns whether it is new, and the number to acknowledge.
    /// The message need not be saved first: if this process dies, so does the session, and the next
    /// session's inventory reconciles any differences.
    pub fn on_message(&self, number: u64) -> Result<(bool, Option<u64>), Error> {
        let mut state = self.state.lock();
        match state.session.inbox.accept(number)? {
            AcceptOutcome::Duplicate => Ok((false, Some(state.session.inbox.durable_level()))),
            AcceptOutcome::New => Ok((true, state.session.inbox.durable(number)?)),
        }
    }

    /// The message number to acknowledge up to at the start of a stream.
    pub fn received(&self) -> u64 {
        self.state.lock().session.inbox.durable_level()
    }

    /// Abandons the session after a protocol violation: the next stream starts a new one.
    pub fn give_up(&self) {
        self.state.lock().session.give_up();
    }

    /// Whether nothing waits for an acknowledgement.
    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.session.outbox.is_empty() && state.overflow.is_empty()
    }
}

impl Default for HostOutbox {
    fn default() -> Self {
        HostOutbox::new()
    }
}

impl OutboxState {
    fn queue(&mut self, message: HostMessage) {
        match self.overflow.iter_mut().find(|earlier| supersedes(&message, earlier)) {
            Some(earlier) => *earlier = message,
            None => self.overflow.push_back(message),
        }
    }

    /// Moves messages into the outbox as far as there is room.
    fn fill_outbox(&mut self) {
        while let Some(message) = self.overflow.pop_front() {
            let (size_bytes, final_reports) = size_and_final_reports(&message);
            match self.session.outbox.push(message, size_bytes) {
                Ok(number) => {
                    if let Some(final_reports) = final_reports {
                        self.final_reports.insert(number, final_reports);
                    }
                }
                Err(full) => {
                    self.overflow.push_front(full.message);
                    return;
                }
            }
        }
    }

    /// Removes and returns the final reports whose messages have been acknowledged.
    fn take_acknowledged(&mut self) -> Acknowledged {
        let rest = self.final_reports.split_off(&(self.session.outbox.acknowledged() + 1));
        std::mem::replace(&mut self.final_reports, rest).into_values().collect()
    }
}

/// Whether the next session has to carry the message, because no inventory repeats it.
fn outlives_session(message: &HostMessage) -> bool {
    matches!(
        message,
        HostMessage::NodeGone { .. } | HostMessage::Failed { .. } | HostMessage::Hook(_)
    )
}

/// Whether `new` replaces an unsent message. An `Ask` states a node's total of wanted slots, so
/// only the latest matters. A health check that keeps failing must not fill the queue either.
fn supersedes(new: &HostMessage, earlier: &HostMessage) -> bool {
    let is_prolog_failure = |report: &HookReport| matches!(report, HookReport::PrologFailed { .. });
    match (new, earlier) {
        (HostMessage::Ask { node, .. }, HostMessage::Ask { node: other, .. }) => node == other,
        (HostMessage::Idle { report: new, .. }, HostMessage::Idle { report: earlier, .. }) => {
            new.attempt == earlier.attempt
        }
        (HostMessage::Hook(new), HostMessage::Hook(earlier)) => {
            is_prolog_failure(new) == is_prolog_failure(earlier)
        }
        (HostMessage::Failed { .. }, HostMessage::Failed { .. })
        | (HostMessage::Boot(BootReport::Running(_)), HostMessage::Boot(BootReport::Running(_)))
        | (HostMessage::Survey(_), HostMessage::Survey(_))
        | (HostMessage::Condition(_), HostMessage::Condition(_)) => true,
        _ => false,
    }
}

/// Returns a message's approximate size and the final reports in it.
fn size_and_final_reports(message: &HostMessage) -> (u64, Option<(NodeKey, Vec<AttemptRef>)>) {
    let (node, attempts) = match message {
        HostMessage::Report { node, attempts } => (node, attempts),
        HostMessage::Facts { attempts, .. } => {
            let texts = attempts.iter().filter_map(|(_, details)| details.others.as_ref());
            let text_bytes: usize = texts.map(|properties| properties.as_str().len()).sum();
            return (
                MESSAGE_BYTES + REPORT_BYTES * attempts.len() as u64 + text_bytes as u64,
                None,
            );
        }
        _ => return (MESSAGE_BYTES, None),
    };

    let final_reports: Vec<AttemptRef> = attempts
        .iter()
        .filter(|report| report.end.is_some())
        .map(|report| report.attempt)
        .collect();
    let size_bytes = MESSAGE_BYTES + REPORT_BYTES * attempts.len() as u64;
    (size_bytes, (!final_reports.is_empty()).then_some((*node, final_reports)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{Attempt, AttemptOutcome, TaskKey, Timestamp};
    use lote_types::protocol::host::{AttemptEnd, AttemptReport};
    use lote_types::protocol::session::SessionId;

    const NODE: NodeKey = NodeKey(1);

    fn attempt(task: u64) -> AttemptRef {
        AttemptRef { task: TaskKey(task), attempt: Attempt(1) }
    }

    fn report(task: u64) -> HostMessage {
        let end = AttemptEnd {
            at: Timestamp(1),
            outcome: AttemptOutcome::Exited { exit_code: 0, upload: None },
        };
        let report = AttemptReport { attempt: attempt(task), started: None, end: Some(end) };
        HostMessage::Report { node: NODE, attempts: vec![report] }
    }

    fn numbers(frames: &[SessionFrame<HostMessage>]) -> Vec<u64> {
        let number = |frame: &SessionFrame<_>| match frame {
            SessionFrame::Message { number, .. } => Some(*number),
            _ => None,
        };
        frames.iter().filter_map(number).collect()
    }

    fn answer(id: u64, durable: u64) -> SessionResume {
        SessionResume { session: Some(SessionId(id)), durable }
    }

    #[test]
    fn final_reports_are_acknowledged_with_their_message_even_over_a_reconnect() {
        let outgoing = HostOutbox::new();
        assert_eq!(outgoing.on_answer(answer(5, 0)).unwrap(), (true, vec![]));
        for task in 1..=4 {
            outgoing.push(report(task));
        }
        assert_eq!(numbers(&outgoing.take(3)), [1, 2, 3]);
        assert_eq!(numbers(&outgoing.take(3)), [4]);
        assert_eq!(outgoing.on_ack(1).unwrap(), [(NODE, vec![attempt(1)])]);
        // The acknowledgement of 2 was lost with the stream; the handshake repeats it.
        assert_eq!(
            outgoing.on_answer(answer(5, 2)).unwrap(),
            (false, vec![(NODE, vec![attempt(2)])])
        );
        assert_eq!(numbers(&outgoing.take(9)), [3, 4], "resent on the new stream");
        assert!(outgoing.on_ack(9).is_err());
        assert_eq!(outgoing.on_ack(4).unwrap().len(), 2);
        assert!(outgoing.is_empty());
    }

    #[test]
    fn a_new_session_leaves_retelling_to_the_nodes_but_for_nodes_that_are_gone() {
        let outgoing = HostOutbox::new();
        outgoing.push(report(1));
        outgoing.push(HostMessage::NodeGone { node: NODE });
        assert_eq!(outgoing.on_answer(answer(5, 0)).unwrap(), (true, vec![]));
        let frames = outgoing.take(9);
        assert_eq!(
            frames,
            [SessionFrame::Message { number: 1, message: HostMessage::NodeGone { node: NODE } }]
        );
        assert_eq!(outgoing.on_message(1).unwrap(), (true, Some(1)));
        assert_eq!(outgoing.on_message(1).unwrap(), (false, Some(1)));
        assert!(outgoing.on_message(3).is_err());
    }

    #[test]
    fn more_than_the_outbox_takes_waits_its_turn() {
        let outgoing = HostOutbox::new();
        outgoing.on_answer(answer(5, 0)).unwrap();
        let limit = SessionLimits::default().messages_max as u64;
        for task in 1..=limit + 2 {
            outgoing.push(report(task));
        }
        assert_eq!(outgoing.take(usize::MAX).len() as u64, limit);
        assert_eq!(outgoing.on_ack(limit).unwrap().len() as u64, limit);
        assert_eq!(numbers(&outgoing.take(usize::MAX)), [limit + 1, limit + 2]);
    }

    #[test]
    fn what_a_node_wants_waits_once() {
        let outgoing = HostOutbox::new();
        outgoing.on_answer(answer(5, 0)).unwrap();
        let limit = SessionLimits::default().messages_max as u64;
        (1..=limit).for_each(|task| outgoing.push(report(task)));
        for slots in 1..=1_000 {
            outgoing.push(HostMessage::Ask { node: NODE, slots });
        }
        outgoing.push(HostMessage::Ask { node: NodeKey(2), slots: 7 });
        let waiting: Vec<HostMessage> = outgoing.state.lock().overflow.iter().cloned().collect();
        let expected = [(NODE, 1_000), (NodeKey(2), 7)];
        assert_eq!(waiting, expected.map(|(node, slots)| HostMessage::Ask { node, slots }));
    }
}
