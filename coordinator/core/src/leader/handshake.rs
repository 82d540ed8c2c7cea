//! The leader's side of the handshake with a connecting host, from the host's `Hello` message to
//! the `Welcome` reply.
//!
//! 1. If the host is known, check that no other machine uses its identity.
//! 2. Propose `HostJoined`. If the host has restarted, this requeues its old attempts, which may
//!    take further commands.
//! 3. Resume the attempts that count as lost but still run, and compare the host's inventory with
//!    the state ([`Reconciliation`]).
//! 4. End the attempts that the host no longer has.
//!
//! Before steps 2 and 4 the handshake checks that the host has not sent a newer `Hello`, which
//! would make this inventory outdated. [`super::Hosts::on_welcomed`] then sends the decisions made
//! between the comparison and the opening of the session.

use super::reconcile::{Reconciliation, next_take_back_command, resume_commands};
use crate::state::persistence::keys;
use crate::state::{Action, Cluster, CommandOutcome, Refusal, Reply};
use lote_types::model::{AccountId, BootId, HostKey, Timestamp};
use lote_types::protocol::host::{Hello, OLDEST_PROTOCOL, PROTOCOL_LABEL};
use std::collections::VecDeque;

/// The next action for the caller of [`Handshake::next`].
#[derive(Debug, PartialEq)]
pub enum HandshakeRequest {
    /// Call [`super::Hosts::on_hello`]. If that returns a session, ping it. Answer with
    /// [`HandshakeResponse::IsCopied`].
    Probe { host: HostKey, boot: BootId },
    /// Call [`super::Hosts::is_newest`], and answer with [`HandshakeResponse::IsNewest`].
    CheckNewest { host: HostKey },
    /// Propose this command, and answer with its [`HandshakeResponse::Reply`].
    Propose { account: AccountId, action: Action },
    /// The handshake has succeeded: send the `Welcome` message, and open the session.
    Welcome { host: HostKey, boot: BootId, plan: Box<Reconciliation> },
    /// The handshake has failed: close the session.
    Reject(Rejection),
}

/// The caller's answer to the previous [`HandshakeRequest`].
#[derive(Debug)]
pub enum HandshakeResponse {
    /// There was no request yet.
    Begin,
    /// Whether another machine with the host's identity answered.
    IsCopied(bool),
    IsNewest(bool),
    Reply(Reply),
}

/// Why the leader rejects a host's connection.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Rejection {
    #[error("another machine with the same identity is already connected")]
    Copied,
    #[error("{0}")]
    Refused(Refusal),
    /// The worker is not told, because a refusal would make it kill its tasks.
    #[error("the worker's build is too old; upgrade the worker")]
    TooOld,
    #[error("the worker has opened a newer session, which replaces this one")]
    Replaced,
    #[error("internal error: unexpected reply during the handshake with the worker")]
    OutOfOrder,
}

#[derive(Debug)]
enum HandshakeStage {
    New,
    Probing(HostKey),
    /// Awaits the answer to `CheckNewest` before proposing `HostJoined`.
    Probed,
    Joining,
    /// Awaits a command that requeues attempts from before the host's restart.
    TakingBack(HostKey),
    /// Awaits the reply to a command that resumes attempts. The queue holds the remaining commands.
    Resuming(HostKey, VecDeque<(AccountId, Action)>),
    /// Awaits the answer to `CheckNewest` before carrying out the reconciliation.
    Compared(HostKey, Box<Reconciliation>),
    /// Awaits the reply to a command of the reconciliation. The queue holds the remaining commands.
    Settling(HostKey, Box<Reconciliation>, VecDeque<(AccountId, Action)>),
    Finished,
}

/// The state of one host's handshake, from its `Hello` to the `Welcome` reply or a rejection.
#[derive(Debug)]
pub struct Handshake {
    peer: String,
    hello: Hello,
    stage: HandshakeStage,
}

impl Handshake {
    pub fn new(peer: String, hello: Hello) -> Handshake {
        Handshake { peer, hello, stage: HandshakeStage::New }
    }

    pub fn hello(&self) -> &Hello {
        &self.hello
    }

    /// Takes the answer to the previous request, and returns the next request.
    pub fn next(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        response: HandshakeResponse,
    ) -> HandshakeRequest {
        match (std::mem::replace(&mut self.stage, HandshakeStage::Finished), response) {
            (HandshakeStage::New, HandshakeResponse::Begin) => {
                if self.hello.capacity.number(PROTOCOL_LABEL) < OLDEST_PROTOCOL {
                    return HandshakeRequest::Reject(Rejection::TooOld);
                }

                match cluster.host_by_peer(&self.peer).map(|host| host.key) {
                    Some(host) => self.enter(
                        HandshakeStage::Probing(host),
                        HandshakeRequest::Probe { host, boot: self.hello.boot },
                    ),
                    None => self.join(),
                }
            }
            (HandshakeStage::Probing(_), HandshakeResponse::IsCopied(true)) => {
                HandshakeRequest::Reject(Rejection::Copied)
            }
            (HandshakeStage::Probing(host), HandshakeResponse::IsCopied(false)) => {
                self.enter(HandshakeStage::Probed, HandshakeRequest::CheckNewest { host })
            }
            (_, HandshakeResponse::IsNewest(false)) => {
                HandshakeRequest::Reject(Rejection::Replaced)
            }
            (HandshakeStage::Probed, HandshakeResponse::IsNewest(true)) => self.join(),
            (HandshakeStage::Joining, HandshakeResponse::Reply(Err(refusal))) => {
                HandshakeRequest::Reject(Rejection::Refused(refusal))
            }
            // Ignore refusals after `HostJoined`: they only mean that the change is already made or
            // no longer needed.
            (
                HandshakeStage::Joining,
                HandshakeResponse::Reply(Ok(CommandOutcome::HostJoined(host))),
            )
            | (HandshakeStage::TakingBack(host), HandshakeResponse::Reply(_)) => {
                self.take_back_or_resume(cluster, host)
            }
            (HandshakeStage::Resuming(host, commands), HandshakeResponse::Reply(_)) => {
                self.resume_or_compare(cluster, host, commands)
            }
            (HandshakeStage::Compared(host, reconciliation), HandshakeResponse::IsNewest(true)) => {
                let commands = reconciliation.settle(now, cluster).into();
                self.settle(host, reconciliation, commands)
            }
            (
                HandshakeStage::Settling(host, reconciliation, commands),
                HandshakeResponse::Reply(_),
            ) => self.settle(host, reconciliation, commands),
            _ => HandshakeRequest::Reject(Rejection::OutOfOrder),
        }
    }

    fn enter(&mut self, stage: HandshakeStage, request: HandshakeRequest) -> HandshakeRequest {
        self.stage = stage;
        request
    }

    fn join(&mut self) -> HandshakeRequest {
        let hello = &self.hello;
        let action = Action::HostJoined {
            peer: self.peer.clone(),
            name: hello.name.clone(),
            boot: hello.boot,
            capacity: hello.capacity.clone(),
            address: hello.address.clone(),
            software: hello.software.clone(),
            machine: Some(hello.machine.clone()),
        };
        self.enter(
            HandshakeStage::Joining,
            HandshakeRequest::Propose { account: keys::CLUSTER, action },
        )
    }

    fn take_back_or_resume(&mut self, cluster: &Cluster, host: HostKey) -> HandshakeRequest {
        if let Some(action) = next_take_back_command(cluster, host) {
            return self.enter(
                HandshakeStage::TakingBack(host),
                HandshakeRequest::Propose { account: keys::CLUSTER, action },
            );
        }
        self.resume_or_compare(cluster, host, resume_commands(cluster, host, &self.hello).into())
    }

    fn resume_or_compare(
        &mut self,
        cluster: &Cluster,
        host: HostKey,
        mut commands: VecDeque<(AccountId, Action)>,
    ) -> HandshakeRequest {
        if let Some((account, action)) = commands.pop_front() {
            return self.enter(
                HandshakeStage::Resuming(host, commands),
                HandshakeRequest::Propose { account, action },
            );
        }

        let reconciliation = Box::new(Reconciliation::compare(cluster, host, &self.hello.attempts));
        self.enter(
            HandshakeStage::Compared(host, reconciliation),
            HandshakeRequest::CheckNewest { host },
        )
    }

    fn settle(
        &mut self,
        host: HostKey,
        reconciliation: Box<Reconciliation>,
        mut commands: VecDeque<(AccountId, Action)>,
    ) -> HandshakeRequest {
        match commands.pop_front() {
            Some((account, action)) => self.enter(
                HandshakeStage::Settling(host, reconciliation, commands),
                HandshakeRequest::Propose { account, action },
            ),
            None => HandshakeRequest::Welcome { host, boot: self.hello.boot, plan: reconciliation },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::TaskPlace;
    use crate::state::testing::World;
    use lote_types::model::{AttemptRef, NodeKey};

    /// A node that runs one task.
    fn world() -> (World, NodeKey, AttemptRef) {
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let task = w.task("j", "t");
        let attempt = w.run(node, task);
        (w, node, attempt)
    }

    /// The node's host connects again, without a restart, and holds these attempts.
    fn handshake(w: &World, node: NodeKey, attempts: &[AttemptRef]) -> Handshake {
        let host = w.cluster.host(w.node(node).host).unwrap();
        let mut capacity = host.capacity.clone();
        capacity.labels.push((PROTOCOL_LABEL.to_owned(), OLDEST_PROTOCOL.to_string()));
        let hello = Hello {
            name: host.name.clone(),
            boot: host.boot,
            capacity,
            software: host.software.clone(),
            address: host.address.clone(),
            nodes: vec![node],
            attempts: attempts.iter().map(|attempt| (node, *attempt)).collect(),
            machine: w
                .cluster
                .member(&host.peer)
                .map(|member| member.machine.clone())
                .unwrap_or_default(),
        };
        Handshake::new(host.peer.clone(), hello)
    }

    /// Runs a handshake to its end. `newest` holds the answers to the two `CheckNewest` requests.
    fn finish(
        w: &mut World,
        mut handshake: Handshake,
        is_copied: bool,
        newest: [bool; 2],
    ) -> HandshakeRequest {
        let mut response = HandshakeResponse::Begin;
        let mut newest = newest.into_iter();
        loop {
            response = match handshake.next(w.now, &w.cluster, response) {
                HandshakeRequest::Probe { .. } => HandshakeResponse::IsCopied(is_copied),
                HandshakeRequest::CheckNewest { .. } => {
                    HandshakeResponse::IsNewest(newest.next().unwrap())
                }
                HandshakeRequest::Propose { action, .. } => HandshakeResponse::Reply(w.act(action)),
                end @ (HandshakeRequest::Welcome { .. } | HandshakeRequest::Reject(_)) => {
                    return end;
                }
            };
        }
    }

    #[test]
    fn a_host_keeps_what_it_holds_and_loses_the_rest_before_its_welcome() {
        let (mut w, node, attempt) = world();
        for (held, place) in
            [(vec![attempt], TaskPlace::Running { node }), (vec![], TaskPlace::Ready)]
        {
            let handshake = handshake(&w, node, &held);
            let end = finish(&mut w, handshake, false, [true; 2]);
            let HandshakeRequest::Welcome { plan: reconciliation, .. } = end else {
                panic!("{end:?}")
            };
            assert_eq!((reconciliation.nodes, reconciliation.keep), (vec![node], held));
            assert_eq!(w.record(attempt.task).place, place);
        }
    }

    #[test]
    fn a_task_that_was_on_its_way_during_a_backup_is_not_sent_again() {
        let (mut w, node, _) = world();
        let task = w.task("j", "next");
        assert_eq!(w.assign(node, &[task]).len(), 1);
        w.ok(Action::RestoredJobs { jobs: vec![w.job_record("j").key], are_held: true });

        let handshake = handshake(&w, node, &[]);
        let end = finish(&mut w, handshake, false, [true; 2]);
        assert!(matches!(
            end,
            HandshakeRequest::Welcome { plan: reconciliation, .. }
                if reconciliation.resend.is_empty()
        ));
        assert_eq!(w.record(task).place, TaskPlace::Ready);
    }

    #[test]
    fn neither_a_copy_nor_an_old_hello_ends_an_attempt() {
        let cases = [
            (true, [true, true], Rejection::Copied),
            (false, [false, true], Rejection::Replaced),
            (false, [true, false], Rejection::Replaced),
        ];
        for (is_copied, newest, rejection) in cases {
            let (mut w, node, attempt) = world();
            let handshake = handshake(&w, node, &[]);
            assert_eq!(
                finish(&mut w, handshake, is_copied, newest),
                HandshakeRequest::Reject(rejection)
            );
            assert_eq!(w.record(attempt.task).place, TaskPlace::Running { node });
        }
    }

    #[test]
    fn an_older_worker_is_rejected_without_losing_its_attempts() {
        let (mut w, node, attempt) = world();
        let mut old = handshake(&w, node, &[]);
        old.hello.capacity.labels =
            vec![(PROTOCOL_LABEL.to_owned(), (OLDEST_PROTOCOL - 1).to_string())];

        let end = finish(&mut w, old, false, [true; 2]);
        assert_eq!(end, HandshakeRequest::Reject(Rejection::TooOld));
        assert_eq!(w.record(attempt.task).place, TaskPlace::Running { node });
    }

    #[test]
    fn a_peer_that_was_never_admitted_is_refused() {
        let (mut w, node, _) = world();
        let stranger = Handshake::new("stranger".to_owned(), handshake(&w, node, &[]).hello);
        let end = finish(&mut w, stranger, false, [true; 2]);
        assert!(matches!(end, HandshakeRequest::Reject(Rejection::Refused(_))), "{end:?}");
    }
}
