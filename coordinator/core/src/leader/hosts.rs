//! The leader's view of joined hosts: their sessions, their leases, the messages sent to them, and
//! the allocation of nodes.
//!
//! The leader sends all messages for a host on the newest accepted session, and drops messages
//! while the host has no session. That is safe: on reconnect the host sends its inventory (the
//! attempts that it holds), which shows the leader which messages were missed.

use super::LeaderTime;
use super::host_messages::ATTEMPTS_PER_COMMAND;
use super::reconcile::missed_messages;
use crate::scheduling::{Allocator, AllocatorDecision, any_pool_awaits_first_node};
use crate::state::members::reboots::PendingReboot;
use crate::state::{Action, Cluster, HostState, LeaseTerms, NodeOrder, StateEvent};
use lote_types::model::{AttemptRef, BootId, HostKey, NodeKey, PoolKey, Timestamp};
use lote_types::protocol::host::{LeaderMessage, TaskDirectory};
use lote_types::protocol::input_hints::InputHints;
use lote_types::protocol::session::{LeaseTable, lost_after_ms};
use std::collections::{BTreeMap, BTreeSet};

/// Interval between checks for hosts that are permanently gone.
const GONE_CHECK_INTERVAL_MS: u64 = 60_000;
/// Interval between checks for idle nodes while some pool has no nodes.
const IDLE_CHECK_INTERVAL_MS: u64 = 1_000;
/// Interval between checks for machines that can reboot now, and for dead runs on lost hosts.
const STATE_CHECK_INTERVAL_MS: u64 = 1_000;
/// Maximum time that one tick counts towards the wait for a silent host, in case the leader itself
/// was frozen.
const TICK_MAX_MS: u64 = 4 * super::TICK_MS;
/// Maximum number of directories in one `Clean` message. With one message per directory, deleting a
/// large job would overflow the session's queue.
const CLEAN_BATCH_MAX: usize = 256;

/// An action for the caller to carry out, in the order returned. Sessions are identified by their
/// number.
#[derive(Debug, Clone, PartialEq)]
pub enum HostsEffect {
    Say {
        session: u64,
        message: LeaderMessage,
    },
    /// Send the host attempts that may start now. The caller reads their specs first.
    Launch {
        session: u64,
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    /// Tell the host to run this node.
    Grant {
        session: u64,
        node: NodeKey,
    },
    /// Tell the host to reboot this node.
    Reboot {
        session: u64,
        node: NodeKey,
        asked: Timestamp,
    },
    /// Close the session. The host then reconnects and sends its inventory.
    End {
        session: u64,
    },
    /// Tell the pool's `PoolScheduler` how many task slots this node wants filled in total; `None`:
    /// none until its host reconnects.
    Level {
        pool: PoolKey,
        node: NodeKey,
        slots: Option<u32>,
    },
    /// Propose a command, then call [`Hosts::on_answer`] whether it succeeded or not.
    Propose(HostsProposal),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostsProposal {
    /// The host's lease expired, so its tasks are requeued. `is_again`: whether this repeats a
    /// proposal that was not accepted.
    HostLost {
        host: HostKey,
        is_again: bool,
    },
    /// Like `HostLost`, but the leader still waits for the tasks that are allowed to keep running
    /// without a lease.
    LeaseExpired {
        host: HostKey,
        is_again: bool,
    },
    HostUnknown {
        host: HostKey,
    },
    LeaseSettled {
        revision: u32,
    },
    RebootDue {
        host: HostKey,
    },
    /// Runs on lost hosts that are not awaited any longer.
    GiveUp(Vec<AttemptRef>),
    Allocate(Vec<AllocatorDecision>),
}

impl HostsProposal {
    /// The commands to propose, in order. All belong to the cluster itself, not to a user's
    /// account.
    pub fn actions(&self) -> Vec<Action> {
        match self {
            HostsProposal::HostLost { host, .. } => vec![Action::HostLost { host: *host }],
            HostsProposal::LeaseExpired { host, .. } => vec![Action::LeaseExpired { host: *host }],
            HostsProposal::LeaseSettled { revision } => {
                vec![Action::LeaseSettled { revision: *revision }]
            }
            HostsProposal::HostUnknown { host } => vec![Action::HostUnknown { host: *host }],
            HostsProposal::RebootDue { host } => vec![Action::HostRebootDue { host: *host }],
            HostsProposal::GiveUp(attempts) => vec![Action::GiveUp { attempts: attempts.clone() }],
            HostsProposal::Allocate(allocations) => {
                allocations.iter().map(AllocatorDecision::action).collect()
            }
        }
    }
}

/// A host whose connection the leader has accepted, with the nodes and attempts listed in the
/// `Welcome` message.
#[derive(Debug)]
pub struct WelcomedHost {
    pub host: HostKey,
    /// The session number. It is greater than the numbers of the host's earlier, abandoned
    /// sessions.
    pub session: u64,
    pub boot: BootId,
    /// The lease length that was sent to the host in the `Welcome` message.
    pub lease_ms: u64,
    pub nodes: Vec<NodeKey>,
    /// Attempts that the host holds or was just sent.
    pub attempts: BTreeSet<AttemptRef>,
}

/// A host's session and lease, for display.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct HostSessionStatus {
    pub host: u32,
    /// Number of the session that is open; `None` while there is none.
    pub session: Option<u64>,
    /// Time since the leader last heard from the host, in this term.
    pub silent_ms: u64,
    /// Time until the host counts as lost; 0 if it is lost already.
    pub lost_in_ms: u64,
}

#[derive(Debug)]
struct OpenHostSession {
    number: u64,
    boot: BootId,
    /// Attempts that the host had or was sent when the session began. Older events must not launch
    /// them again.
    known_attempts: BTreeSet<AttemptRef>,
}

#[derive(Debug)]
pub struct Hosts {
    leases: LeaseTable,
    allocator: Allocator,
    /// Whether proposed allocations still await their answer.
    is_allocating: bool,
    allocator_checked_ms: Option<u64>,
    state_checked_ms: u64,
    sessions: BTreeMap<HostKey, OpenHostSession>,
    /// Number of the newest session on which each host sent its `Hello`.
    newest_hellos: BTreeMap<HostKey, u64>,
    /// Total slots that each node asked for. Covers only hosts that have a session.
    slot_requests: BTreeMap<NodeKey, u32>,
    /// Hosts for which `HostUnknown` was proposed because they have not connected to this leader in
    /// this term.
    unknown: BTreeSet<HostKey>,
    /// Lost hosts whose `HostLost` is not applied yet; the value is true while that proposal is in
    /// flight.
    pending_losses: BTreeMap<HostKey, bool>,
    /// How long this leader has waited for each host since the host's `LeaseExpired` was applied,
    /// which proved that a quorum works.
    waited_ms: BTreeMap<HostKey, u64>,
    last_tick_ms: u64,
    /// The lease length in the coordinator's settings.
    configured_lease_ms: u64,
    /// The latest revision of the lease setting that this leader has seen.
    lease_revision: u32,
    /// The time by which all leases granted under the previous lease setting have expired.
    settled_ms: Option<u64>,
}

impl Hosts {
    /// Creates the tracker at the start of a term. The caller must call [`Hosts::on_tick`] at once.
    pub fn new(now: LeaderTime, lease_ms: u64, cluster: &Cluster) -> Hosts {
        let mut leases = LeaseTable::new(now.ms, 0);
        cluster.hosts().for_each(|host| leases.watch(host.key, now.ms));
        let mut hosts = Hosts {
            leases,
            allocator: Allocator::default(),
            is_allocating: false,
            allocator_checked_ms: None,
            state_checked_ms: now.ms,
            sessions: BTreeMap::new(),
            newest_hellos: BTreeMap::new(),
            slot_requests: BTreeMap::new(),
            unknown: BTreeSet::new(),
            pending_losses: BTreeMap::new(),
            waited_ms: BTreeMap::new(),
            last_tick_ms: now.ms,
            configured_lease_ms: lease_ms,
            lease_revision: 0,
            settled_ms: None,
        };

        hosts.adopt_lease(now, cluster.lease_terms(lease_ms));
        hosts
    }

    fn adopt_lease(&mut self, now: LeaderTime, terms: LeaseTerms) {
        self.leases.set_lease_ms(terms.lease_ms);
        self.leases.allow_for(now.ms, terms.longest_ms);
        self.lease_revision = terms.revision;
        self.settled_ms =
            (terms.longest_ms > terms.lease_ms).then(|| now.ms + lost_after_ms(terms.longest_ms));
    }

    /// Applies a changed lease setting. Closes all sessions, because a host learns the lease length
    /// from the `Welcome` message of a new session.
    fn apply_lease_change(&mut self, now: LeaderTime, cluster: &Cluster) -> Vec<HostsEffect> {
        let terms = cluster.lease_terms(self.configured_lease_ms);
        if terms.revision != self.lease_revision {
            self.adopt_lease(now, terms);
            return self
                .sessions
                .values()
                .map(|open_session| HostsEffect::End { session: open_session.number })
                .collect();
        }

        let is_settled = self.settled_ms.take_if(|settled_ms| *settled_ms <= now.ms).is_some();
        Vec::from_iter(is_settled.then_some(HostsEffect::Propose(HostsProposal::LeaseSettled {
            revision: self.lease_revision,
        })))
    }

    // ---- hosts connecting and disconnecting ----

    /// Handles a known host's `Hello`. Renews the lease so that it cannot expire during the
    /// handshake: a `HostLost` after `HostJoined` would requeue attempts that the host still runs.
    /// Returns the host's open session if that session has another boot id. If that session still
    /// responds, two machines share one identity, and the caller must reject the new one.
    pub fn on_hello(
        &mut self,
        now: LeaderTime,
        host: HostKey,
        session: u64,
        boot: BootId,
    ) -> Option<u64> {
        self.leases.renew(host, now.ms, now.ms);
        self.waited_ms.remove(&host);
        self.is_newest(host, session);
        self.sessions
            .get(&host)
            .filter(|open_session| open_session.boot != boot)
            .map(|open_session| open_session.number)
    }

    /// Returns whether `session` is the newest on which the host sent `Hello`, and records the
    /// session if the host was not known yet. Call it before proposing `HostJoined`, and again
    /// after comparing the host's inventory. By then the host may have restarted or received new
    /// tasks; the old inventory lacks those tasks, but they must not count as lost.
    pub fn is_newest(&mut self, host: HostKey, session: u64) -> bool {
        let newest = self.newest_hellos.entry(host).or_insert(session);
        *newest = session.max(*newest);
        *newest == session
    }

    /// Makes the newly accepted session the host's current one, and sends the host everything that
    /// it has missed since its `Hello`.
    pub fn on_welcomed(
        &mut self,
        now: LeaderTime,
        cluster: &Cluster,
        welcomed: WelcomedHost,
    ) -> Vec<HostsEffect> {
        let WelcomedHost { host, session, boot, lease_ms, nodes, attempts: mut known_attempts } =
            welcomed;
        let mut effects = self.apply_lease_change(now, cluster);
        if lease_ms != self.leases.lease_ms()
            || self.sessions.get(&host).is_some_and(|newer| newer.number > session)
        {
            effects.push(HostsEffect::End { session });
            return effects;
        }

        self.unknown.remove(&host);
        self.leases.renew(host, now.ms, now.ms);
        let missed = missed_messages(cluster, host, &known_attempts);
        effects.extend(missed.into_iter().map(|message| HostsEffect::Say { session, message }));

        for node in cluster.nodes_on_host(host).map(|node| node.key) {
            // Attempts assigned to the node since the inventory have not been sent yet.
            let unsent = cluster
                .attempts_on(node)
                .filter(|held| !held.started && !known_attempts.contains(&held.attempt));
            let (ending, attempts): (Vec<_>, Vec<_>) =
                unsent.partition(|held| held.ending.is_some());
            if !ending.is_empty() {
                // Force a reconnect: the next inventory will show that the host does not have the
                // ending attempts.
                effects.push(HostsEffect::End { session });
            }

            let attempts: Vec<AttemptRef> = attempts.into_iter().map(|held| held.attempt).collect();
            if !attempts.is_empty() {
                known_attempts.extend(&attempts);
                effects.push(HostsEffect::Launch { session, node, attempts });
            }
        }

        if let Some(old) =
            self.sessions.insert(host, OpenHostSession { number: session, boot, known_attempts })
        {
            effects.push(HostsEffect::End { session: old.number });
        }
        effects.extend(self.end_unless_joined(cluster, host));

        for node in cluster.nodes_on_host(host) {
            // Revoke a node even if the host never heard of it: the host then reports it as gone.
            if nodes.contains(&node.key) || cluster.node_wants_revoke(node.key) {
                effects.extend(self.node_order_effect(cluster, node.key));
            } else if node.leaving.is_none() {
                // The node was granted after the `Welcome` message was built. A duplicate grant is
                // harmless, as the host knows its nodes.
                effects.push(HostsEffect::Grant { session, node: node.key });
            }
        }

        effects.extend(self.allocate(now, cluster));
        effects
    }

    /// Handles a closed session. If it was the host's current session, marks the host as unknown
    /// until it reconnects or its lease expires.
    pub fn on_session_over(
        &mut self,
        cluster: &Cluster,
        host: HostKey,
        session: u64,
    ) -> Vec<HostsEffect> {
        if self.sessions.get(&host).is_none_or(|open_session| open_session.number != session) {
            return Vec::new();
        }
        let mut effects = self.drop_session(cluster, host);
        effects.push(HostsEffect::Propose(HostsProposal::HostUnknown { host }));
        effects
    }

    /// Renews a host's lease on a ping. `quorum_ms` is when the last heartbeat that a quorum
    /// answered was sent. Returns the lease length in milliseconds, or `None` if no lease is
    /// granted.
    pub fn on_ping(
        &mut self,
        now: LeaderTime,
        host: HostKey,
        session: u64,
        quorum_ms: u64,
    ) -> Option<u64> {
        self.sessions.get(&host).filter(|open_session| open_session.number == session)?;
        self.leases.renew(host, now.ms, quorum_ms)
    }

    /// Runs the periodic check: proposes to mark silent hosts as unknown and hosts with expired
    /// leases as lost, and runs the allocator if due.
    pub fn on_tick(&mut self, now: LeaderTime, cluster: &Cluster) -> Vec<HostsEffect> {
        let mut effects = self.apply_lease_change(now, cluster);

        // A frozen leader cannot hear hosts, so that time must not count as their silence.
        let elapsed_ms = now
            .ms
            .saturating_sub(std::mem::replace(&mut self.last_tick_ms, now.ms))
            .min(TICK_MAX_MS);

        // Set the status of hosts to unknown if they had a session with the previous leader and
        // have not connected to this leader.
        for host in self.leases.silent(now.ms) {
            if is_joined(cluster, host)
                && !self.sessions.contains_key(&host)
                && self.unknown.insert(host)
            {
                effects.push(HostsEffect::Propose(HostsProposal::HostUnknown { host }));
            }
        }

        let lost = self.leases.lost(now.ms);
        self.pending_losses.retain(|host, is_in_flight| *is_in_flight || lost.contains(host));
        self.waited_ms.retain(|host, _| lost.contains(host));
        self.waited_ms.values_mut().for_each(|waited_ms| *waited_ms += elapsed_ms);

        for host in lost {
            effects.extend(
                self.sessions
                    .get(&host)
                    .map(|open_session| HostsEffect::End { session: open_session.number }),
            );
            effects.extend(self.drop_session(cluster, host));

            let waited_ms = self.waited_ms.get(&host);
            let left_ms = cluster
                .wait_for_host_ms(host)
                .map(|wait_ms| wait_ms.saturating_sub(self.leases.lease_ms()));
            if waited_ms.zip(left_ms).is_some_and(|(waited_ms, left_ms)| *waited_ms < left_ms) {
                continue;
            }

            let should_wait = waited_ms.is_none() && left_ms.is_some();
            // Keep the expired lease until `HostLost` is applied, so that a failed proposal (full
            // disk, lost quorum) is retried. Otherwise the host's tasks would count as running for
            // ever.
            let previous = self.pending_losses.insert(host, true);
            if previous != Some(true) {
                let is_again = previous.is_some();
                effects.push(HostsEffect::Propose(if should_wait {
                    HostsProposal::LeaseExpired { host, is_again }
                } else {
                    HostsProposal::HostLost { host, is_again }
                }));
            }
        }

        let is_due = |interval_ms: u64| {
            self.allocator_checked_ms.is_none_or(|checked_ms| now.ms >= checked_ms + interval_ms)
        };
        if is_due(GONE_CHECK_INTERVAL_MS)
            || (is_due(IDLE_CHECK_INTERVAL_MS) && any_pool_awaits_first_node(cluster))
        {
            self.allocator_checked_ms = Some(now.ms);
            effects.extend(self.allocate(now, cluster));
        }

        if now.ms >= self.state_checked_ms + STATE_CHECK_INTERVAL_MS {
            self.state_checked_ms = now.ms;
            effects.extend(
                cluster
                    .pending_reboots()
                    .filter_map(|(host, reboot)| self.advance_reboot(now, cluster, host, reboot)),
            );

            let dead: Vec<_> =
                cluster.runs_to_give_up(now.time).take(ATTEMPTS_PER_COMMAND).collect();
            if !dead.is_empty() {
                effects.push(HostsEffect::Propose(HostsProposal::GiveUp(dead)));
            }
        }

        effects
    }

    /// Issues the order for a machine that has become idle, or repeats the order.
    fn advance_reboot(
        &self,
        now: LeaderTime,
        cluster: &Cluster,
        host: HostKey,
        reboot: &PendingReboot,
    ) -> Option<HostsEffect> {
        let session = self.sessions.get(&host)?.number;
        if reboot.is_overdue(now.time) || !cluster.is_ready_to_reboot(host) {
            return None;
        }
        Some(match reboot.order {
            None => HostsEffect::Propose(HostsProposal::RebootDue { host }),
            Some(order) => {
                HostsEffect::Say { session, message: LeaderMessage::RebootMachine(order) }
            }
        })
    }

    /// Handles the result of a proposal; `is_accepted` is false if it was not accepted.
    pub fn on_answer(
        &mut self,
        now: LeaderTime,
        cluster: &Cluster,
        proposal: &HostsProposal,
        is_accepted: bool,
    ) -> Vec<HostsEffect> {
        match proposal {
            HostsProposal::HostLost { host, .. } | HostsProposal::LeaseExpired { host, .. }
                if !is_accepted =>
            {
                self.pending_losses.insert(*host, false);
                Vec::new()
            }
            HostsProposal::LeaseExpired { host, .. } => {
                self.pending_losses.remove(host);
                self.waited_ms.insert(*host, 0);
                self.end_unless_joined(cluster, *host).into_iter().collect()
            }
            // Do not retry a failed proposal: the only cost is that the next leader waits longer
            // than necessary.
            HostsProposal::LeaseSettled { .. } => Vec::new(),
            // A later tick proposes it again if necessary.
            HostsProposal::RebootDue { .. } | HostsProposal::GiveUp(_) => Vec::new(),
            HostsProposal::HostLost { host, .. } => {
                self.pending_losses.remove(host);
                // Remove the lease only if it is still expired: the host may have reconnected by
                // now.
                if self.leases.lost(now.ms).contains(host) {
                    self.leases.remove(*host);
                }
                Vec::new()
            }
            // The host may have reconnected by now, so that its `HostJoined` was applied before
            // this `HostUnknown`. Closing the session makes the host join again.
            HostsProposal::HostUnknown { host } => {
                self.end_unless_joined(cluster, *host).into_iter().collect()
            }
            HostsProposal::Allocate(allocations) => {
                allocations.iter().for_each(|allocation| self.allocator.on_answer(allocation));
                self.is_allocating = false;
                // These allocations may make room for more, so run the allocator again until it
                // decides nothing.
                self.allocate(now, cluster).into_iter().collect()
            }
        }
    }

    fn end_unless_joined(&self, cluster: &Cluster, host: HostKey) -> Option<HostsEffect> {
        let open_session = self.sessions.get(&host).filter(|_| !is_joined(cluster, host))?;
        Some(HostsEffect::End { session: open_session.number })
    }

    /// Drops the host's session and cancels its nodes' requests for tasks, until it reconnects.
    fn drop_session(&mut self, cluster: &Cluster, host: HostKey) -> Vec<HostsEffect> {
        self.sessions.remove(&host);
        let nodes = cluster
            .nodes_on_host(host)
            .filter(|node| self.slot_requests.remove(&node.key).is_some());
        nodes
            .map(|node| HostsEffect::Level { pool: node.pool, node: node.key, slots: None })
            .collect()
    }

    // ---- messages to hosts ----

    /// Turns state events into messages to hosts, and runs the allocator if pools or hosts changed.
    pub fn on_events(
        &mut self,
        now: LeaderTime,
        cluster: &Cluster,
        events: &[StateEvent],
    ) -> Vec<HostsEffect> {
        let mut effects = Vec::new();
        let mut should_allocate = false;
        let mut to_clean: BTreeMap<NodeKey, Vec<TaskDirectory>> = BTreeMap::new();

        for event in events {
            match event {
                StateEvent::Kill { node, attempt, reason } => {
                    let message =
                        LeaderMessage::Kill { node: *node, attempt: *attempt, reason: *reason };
                    effects.extend(self.send_to_node(cluster, *node, message));
                }
                StateEvent::Recall { node, attempt } => {
                    let message = LeaderMessage::Recall { node: *node, attempts: vec![*attempt] };
                    effects.extend(self.send_to_node(cluster, *node, message));
                }
                &StateEvent::ConfirmIdle { node, attempt, question } => {
                    effects.extend(self.send_to_node(
                        cluster,
                        node,
                        LeaderMessage::ConfirmIdle { node, attempt, question },
                    ));
                }
                StateEvent::WallClock { node, attempt, wall_clock_ms } => {
                    let node = *node;
                    let attempt = *attempt;
                    let wall_clock_ms = *wall_clock_ms;
                    let message = LeaderMessage::WallClock { node, attempt, wall_clock_ms };
                    effects.extend(self.send_to_node(cluster, node, message));
                }
                StateEvent::Limits { node, attempt, retention_ms, last_try } => {
                    let node = *node;
                    let attempt = *attempt;
                    let retention_ms = *retention_ms;
                    let last_try = *last_try;
                    let message = LeaderMessage::Limits { node, attempt, retention_ms, last_try };
                    effects.extend(self.send_to_node(cluster, node, message));
                }
                StateEvent::Clean { node, directory } => {
                    to_clean.entry(*node).or_default().push(directory.clone())
                }
                StateEvent::Launch { node, attempts } => {
                    effects.extend(self.launch(cluster, *node, attempts))
                }
                StateEvent::NodeGranted(node) => {
                    let grant = |session| HostsEffect::Grant { session, node: *node };
                    effects.extend(self.session_of(cluster, *node).map(grant));
                }
                StateEvent::NodeLeaving(node) => {
                    effects.extend(self.node_order_effect(cluster, *node))
                }
                StateEvent::PoolAdded(_)
                | StateEvent::PoolChanged(_)
                | StateEvent::PoolRemoved(_)
                | StateEvent::HostsChanged => should_allocate = true,
                _ => {}
            }
        }

        for (node, directories) in to_clean {
            let clean = |batch: &[TaskDirectory]| LeaderMessage::Clean {
                node,
                directories: batch.to_vec(),
            };
            effects.extend(
                directories
                    .chunks(CLEAN_BATCH_MAX)
                    .filter_map(|batch| self.send_to_node(cluster, node, clean(batch))),
            );
        }

        if should_allocate {
            effects.extend(self.drop_forgotten_hosts(cluster));
            effects.extend(self.allocate(now, cluster));
        }
        effects
    }

    /// Ends the sessions and leases of the temporary hosts that the state has forgotten.
    fn drop_forgotten_hosts(&mut self, cluster: &Cluster) -> Vec<HostsEffect> {
        let known = self.newest_hellos.keys().chain(&self.unknown).copied();
        let forgotten: Vec<HostKey> = known.filter(|host| cluster.host(*host).is_none()).collect();
        if forgotten.is_empty() {
            return Vec::new();
        }

        let mut effects = Vec::new();
        for host in forgotten {
            self.newest_hellos.remove(&host);
            self.unknown.remove(&host);
            self.leases.remove(host);
            if let Some(open_session) = self.sessions.remove(&host) {
                effects.push(HostsEffect::End { session: open_session.number });
            }
        }

        self.slot_requests.retain(|node, _| cluster.node(*node).is_some());
        effects
    }

    /// Closes all sessions after too many events were missed, so that every host reconnects and
    /// sends its inventory.
    pub fn on_events_missed(&mut self, now: LeaderTime, cluster: &Cluster) -> Vec<HostsEffect> {
        let mut effects: Vec<HostsEffect> = self
            .sessions
            .values()
            .map(|open_session| HostsEffect::End { session: open_session.number })
            .collect();
        effects.extend(self.allocate(now, cluster));
        effects
    }

    /// Returns the effect that sends `message` to the node's host; `None` if the host has no
    /// session.
    pub fn send_to_node(
        &self,
        cluster: &Cluster,
        node: NodeKey,
        message: LeaderMessage,
    ) -> Option<HostsEffect> {
        self.session_of(cluster, node).map(|session| HostsEffect::Say { session, message })
    }

    pub fn send_hints(&self, cluster: &Cluster, hints: InputHints) -> Option<HostsEffect> {
        self.send_to_node(cluster, hints.node, LeaderMessage::Hints(hints))
    }

    fn session_of(&self, cluster: &Cluster, node: NodeKey) -> Option<u64> {
        self.sessions.get(&cluster.node(node)?.host).map(|open_session| open_session.number)
    }

    fn launch(
        &self,
        cluster: &Cluster,
        node: NodeKey,
        attempts: &[AttemptRef],
    ) -> Option<HostsEffect> {
        let open_session = self.sessions.get(&cluster.node(node)?.host)?;
        // Skip attempts that were already sent. They could run twice, because the host forgets
        // attempts that have ended.
        let attempts =
            attempts.iter().filter(|attempt| !open_session.known_attempts.contains(attempt));
        let attempts: Vec<AttemptRef> = attempts.copied().collect();
        (!attempts.is_empty()).then_some(HostsEffect::Launch {
            session: open_session.number,
            node,
            attempts,
        })
    }

    /// Returns the node's pending order, if any: revoke (the host wipes the node and reports it
    /// gone) or reboot (the host confirms it).
    fn node_order_effect(&self, cluster: &Cluster, node: NodeKey) -> Option<HostsEffect> {
        let session = self.session_of(cluster, node)?;
        match cluster.node_order(node)? {
            NodeOrder::Revoke => {
                Some(HostsEffect::Say { session, message: LeaderMessage::Revoke(node) })
            }
            NodeOrder::Reboot { asked } => Some(HostsEffect::Reboot { session, node, asked }),
        }
    }

    // ---- nodes' requests for tasks, and allocation ----

    /// Records how many task slots a node wants filled in total, and forwards the request to its
    /// pool's dispatcher.
    pub fn on_slot_request(
        &mut self,
        cluster: &Cluster,
        host: HostKey,
        node: NodeKey,
        slots: u32,
    ) -> Option<HostsEffect> {
        self.sessions.get(&host)?;
        let pool = cluster.node(node).filter(|record| record.host == host)?.pool;
        self.slot_requests.insert(node, slots);
        Some(HostsEffect::Level { pool, node, slots: Some(slots) })
    }

    /// Returns the current slot requests of a pool's nodes, to initialise a new `PoolScheduler` for
    /// that pool.
    pub fn slot_requests_of(&self, cluster: &Cluster, pool: PoolKey) -> Vec<HostsEffect> {
        let level = |node: NodeKey| {
            Some(HostsEffect::Level { pool, node, slots: Some(*self.slot_requests.get(&node)?) })
        };
        cluster.nodes_of(pool, None).filter_map(|node| level(node.key)).collect()
    }

    /// Runs the allocator. Call it when pools or hosts may have changed, or a resize has timed out.
    pub fn allocate(&mut self, now: LeaderTime, cluster: &Cluster) -> Option<HostsEffect> {
        if self.is_allocating {
            return None; // `on_answer` runs the allocator again.
        }

        let allocations = self.allocator.plan(now.time, cluster);
        self.is_allocating = !allocations.is_empty();
        self.is_allocating.then_some(HostsEffect::Propose(HostsProposal::Allocate(allocations)))
    }

    pub fn session_statuses(&self, now: LeaderTime) -> Vec<HostSessionStatus> {
        let statuses = self.leases.host_statuses(now.ms).map(|(host, silent_ms, lost_in_ms)| {
            HostSessionStatus {
                host: host.0,
                session: self.sessions.get(&host).map(|open_session| open_session.number),
                silent_ms,
                lost_in_ms,
            }
        });
        statuses.collect()
    }
}

fn is_joined(cluster: &Cluster, host: HostKey) -> bool {
    cluster.host(host).is_some_and(|host| host.state == HostState::Joined)
}

#[cfg(test)]
mod tests;
