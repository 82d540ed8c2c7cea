//! Compares the inventory of a reconnecting host with the replicated state.
//!
//! The host reports the attempts that it holds, and the cluster state records which attempts the
//! host should hold. The differences cover all messages that were lost in either direction:
//!
//! | the run in the state | is in the inventory | is missing there |
//! | --- | --- | --- |
//! | `ending` is `Recall` | send `Recall` again | propose `Recalled` |
//! | any other `ending` | send `Kill` again | propose a report that it was killed |
//! | not started | nothing | send it again, unless a restore holds its job |
//! | started | nothing | propose a report that it was lost |
//!
//! The host kills every attempt of its inventory that is not recorded in the cluster state.

use super::host_messages::ATTEMPTS_PER_COMMAND;
use crate::state::command::CursorKey;
use crate::state::persistence::keys;
use crate::state::{Action, AwaitedEnd, Cluster, JobRecord, TaskRecord};
use lote_types::model::{AccountId, AttemptOutcome, AttemptRef, HostKey, NodeKey, Timestamp};
use lote_types::protocol::host::{AttemptEnd, AttemptReport, Hello, KillReason, LeaderMessage};
use std::collections::BTreeSet;

/// Returns the next `Continue` command that takes back attempts from the host's nodes or fails its
/// unsynced successes, or `None` when that is done. Propose these commands before comparing the
/// inventory: the state works in batches, the remaining attempts must not be resent to the node,
/// and no new success may be taken for an old one.
pub(super) fn next_take_back_command(cluster: &Cluster, host: HostKey) -> Option<Action> {
    let nodes = cluster.nodes_on_host(host).map(|node| CursorKey::Node(node.key));
    let mut cursors = nodes.chain([CursorKey::PowerCut(host)]);
    let cursor = cursors.find(|cursor| cluster.has_cursor(*cursor))?;
    Some(Action::Continue { cursor })
}

/// Returns the commands that resume attempts which the host still holds although the cluster state
/// has recorded them as lost.
pub(super) fn resume_commands(
    cluster: &Cluster,
    host: HostKey,
    hello: &Hello,
) -> Vec<(AccountId, Action)> {
    let mut commands = Vec::new();
    for node in cluster.nodes_on_host(host) {
        let held = hello.attempts.iter().filter(|(node_key, attempt)| {
            *node_key == node.key && cluster.may_resume(*node_key, *attempt)
        });
        let attempts: Vec<AttemptRef> = held.map(|(_, attempt)| *attempt).collect();

        let resume = |batch: &[AttemptRef]| Action::Resume {
            node: node.key,
            boot: hello.boot,
            attempts: batch.to_vec(),
        };
        commands.extend(
            attempts.chunks(ATTEMPTS_PER_COMMAND).map(|batch| (node.account, resume(batch))),
        );
    }
    commands
}

/// How to record the end of an attempt that the host no longer has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingEnd {
    /// The attempt was recalled before it started; record it as recalled.
    Recalled,
    /// The leader had ordered the attempt to be killed, or must not send it again; record it as
    /// killed.
    Killed,
    /// The attempt had started and has disappeared; record it as lost.
    Lost,
}

/// The differences between a host's inventory and the state.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reconciliation {
    /// The nodes that the host should run.
    pub nodes: Vec<NodeKey>,
    /// Attempts in the inventory that are still valid.
    pub keep: Vec<AttemptRef>,
    /// Attempts assigned to the host that it never received. They are resent with the same attempt
    /// numbers.
    pub resend: Vec<(NodeKey, Vec<AttemptRef>)>,
    /// Attempts that the cluster state assigns to the host, but that the host no longer holds. The
    /// leader records their end before it sends the `Welcome` message.
    pub missing: Vec<(NodeKey, Vec<(AttemptRef, MissingEnd)>)>,
}

impl Reconciliation {
    pub(super) fn compare(
        cluster: &Cluster,
        host: HostKey,
        inventory: &[(NodeKey, AttemptRef)],
    ) -> Reconciliation {
        let inventory: BTreeSet<(NodeKey, AttemptRef)> = inventory.iter().copied().collect();
        let mut plan = Reconciliation::default();

        for record in cluster.nodes_on_host(host) {
            let node = record.key;
            let mut resend = Vec::new();
            let mut missing = Vec::new();
            for held in cluster.attempts_on(node) {
                let attempt = held.attempt;
                if inventory.contains(&(node, attempt)) {
                    plan.keep.push(attempt);
                    continue;
                }

                match held.ending {
                    Some(AwaitedEnd::Recall) => missing.push((attempt, MissingEnd::Recalled)),
                    Some(_) => missing.push((attempt, MissingEnd::Killed)),
                    None if held.started => missing.push((attempt, MissingEnd::Lost)),
                    // The attempt may have run after the backup was made.
                    None if cluster.job(held.job).is_some_and(JobRecord::is_held_after_restore) => {
                        missing.push((attempt, MissingEnd::Killed))
                    }
                    None => resend.push(attempt),
                }
            }

            if !resend.is_empty() {
                plan.resend.push((node, resend));
            }
            if !missing.is_empty() {
                plan.missing.push((node, missing));
            }

            // A node that is being revoked is not granted again: its host wipes it and reports it
            // gone.
            if !cluster.node_wants_revoke(node) {
                plan.nodes.push(node);
            }
        }

        plan
    }

    /// Returns the commands that end the attempts that the host no longer has. Wait for their
    /// replies before sending the `Welcome` message.
    pub(super) fn settle(&self, now: Timestamp, cluster: &Cluster) -> Vec<(AccountId, Action)> {
        let mut commands = Vec::new();
        for (node, missing) in &self.missing {
            let node = *node;
            let account = cluster.node(node).map_or(keys::CLUSTER, |node| node.account);

            let mut recalled = Vec::new();
            let mut ended = Vec::new();
            for (attempt, end) in missing {
                let outcome = match end {
                    MissingEnd::Recalled => {
                        recalled.push(*attempt);
                        continue;
                    }
                    MissingEnd::Killed => AttemptOutcome::Killed { exit_code: None },
                    MissingEnd::Lost => AttemptOutcome::Lost {
                        reason: "the worker reconnected and had no record of this attempt"
                            .to_owned(),
                    },
                };
                let end = Some(AttemptEnd { at: now, outcome });
                ended.push(AttemptReport { attempt: *attempt, started: None, end });
            }

            let recalled = recalled.chunks(ATTEMPTS_PER_COMMAND);
            let ended = ended.chunks(ATTEMPTS_PER_COMMAND);
            commands.extend(
                recalled
                    .map(|attempts| Action::Recalled { node, attempts: attempts.to_vec() })
                    .chain(
                        ended.map(|attempts| Action::Report { node, attempts: attempts.to_vec() }),
                    )
                    .map(|action| (account, action)),
            );
        }

        commands
    }

    /// Returns the attempts that the host holds or that are resent to the host.
    pub fn attempts(&self) -> BTreeSet<AttemptRef> {
        let resent = self.resend.iter().flat_map(|(_, attempts)| attempts);
        self.keep.iter().chain(resent).copied().collect()
    }
}

/// Returns the kill, recall and limit messages that a reconnected host may have missed for the
/// attempts in `known_attempts`. These messages may have been lost with the last session, or
/// decided after the inventory was compared, so they are sent once the new session is current.
pub(super) fn missed_messages(
    cluster: &Cluster,
    host: HostKey,
    known_attempts: &BTreeSet<AttemptRef>,
) -> Vec<LeaderMessage> {
    let mut messages = Vec::new();
    for node in cluster.nodes_on_host(host) {
        for held in
            cluster.attempts_on(node.key).filter(|held| known_attempts.contains(&held.attempt))
        {
            match held.ending {
                Some(ending) => messages.push(ending_message(node.key, held.attempt, ending)),
                None => messages.extend(limit_messages(cluster, node.key, held.attempt)),
            }
        }
    }
    messages
}

/// Returns messages with the task's current time and retry limits if the task was ever modified, as
/// the host may have the old limits.
fn limit_messages(cluster: &Cluster, node: NodeKey, attempt: AttemptRef) -> Vec<LeaderMessage> {
    // Skip multi-node tasks: their time limit started to count before their main command.
    let changed = |task: &&TaskRecord| {
        task.version.modified > task.created && cluster.subtasks_of(task.key).next().is_none()
    };
    let Some(task) = cluster.task(attempt.task).filter(changed) else {
        return Vec::new();
    };

    let limits = task.constraints;
    let wall_clock_ms = limits.max_wall_clock.as_limit_ms();
    let retention_ms = limits.retention.as_limit_ms();
    let last_try = limits.is_last_try(task.retry_count);
    vec![
        LeaderMessage::WallClock { node, attempt, wall_clock_ms },
        LeaderMessage::Limits { node, attempt, retention_ms, last_try },
    ]
}

fn ending_message(node: NodeKey, attempt: AttemptRef, ending: AwaitedEnd) -> LeaderMessage {
    match ending {
        AwaitedEnd::Recall => LeaderMessage::Recall { node, attempts: vec![attempt] },
        AwaitedEnd::Closed => LeaderMessage::Kill { node, attempt, reason: KillReason::Ended },
        AwaitedEnd::Requeue | AwaitedEnd::Recover | AwaitedEnd::Lost | AwaitedEnd::Again => {
            LeaderMessage::Kill { node, attempt, reason: KillReason::Requeued }
        }
    }
}
