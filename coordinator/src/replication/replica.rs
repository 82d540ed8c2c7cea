//! The coordinator's handle to its running Raft member. Its threads are in
//! [`super::member_thread`].

use super::apply::applier::ApplierStatus;
use super::apply::command_machine::CommandMachine;
use super::clock::TimeSource;
use super::clock_skew::watch::ClusterClocks;
use super::cluster_clock::ClusterClock;
use super::data_dir::disk_space::WriteGate;
use super::data_dir::disk_trait::MachineDisks;
use super::data_dir::log::{self, RaftLog};
use super::member_thread::{MemberThreadArgs, run};
use super::membership::{self, Roster};
use super::openraft_types::{MemberId, RaftMember, RaftTypes, TypeConfig};
use super::{Error, ReplicationConfig, StartMode};
use crate::engine::DriverRequest;
use crate::leadership::Leadership;
use lote_shared::network::Network;
use lote_types::model::Timestamp;
use lote_types::protocol::coordinator_health::FullDisk;
use openraft::error::Fatal;
use openraft::{Raft, ServerState};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// How long the start waits for a sole voter to become leader. A sole voter needs no other votes,
/// so the timeout only catches a hang.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(30);

/// A member's current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRole {
    Leader,
    Candidate,
    Follower,
    Learner,
    /// The member applies no more entries; see [`ReplicaStatus::stopped`].
    Stopped,
}

/// A member's status at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    pub member: MemberId,
    pub role: RaftRole,
    pub term: u64,
    pub leader: Option<MemberId>,
    /// Index of the last entry in the log.
    pub last_log: Option<u64>,
    pub applied: Option<u64>,
    /// Index up to which the newest snapshot reaches.
    pub snapshot: Option<u64>,
    /// Index up to which the log was purged.
    pub purged: Option<u64>,
    /// Running hash of the state as of `applied`, in hex: equal on all members at the same entry.
    pub state_hash: String,
    /// Time of the last applied entry.
    pub now: Timestamp,
    /// The log's counters since the start.
    pub log: log::LogCounts,
    /// Why this member has stopped by itself.
    pub stopped: Option<String>,
    /// The error of the last snapshot build, if it failed. Failed builds are retried.
    pub snapshot_trouble: Option<String>,
    /// The details of a full disk; `None` while there is enough space to write log entries.
    pub disk_trouble: Option<FullDisk>,
}

/// A member as Raft knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: RaftMember,
    pub is_voter: bool,
    /// The last entry that the member is known to have. Only the leader knows this.
    pub matched: Option<u64>,
}

/// A handle to a running Raft member. Dropping the handle asks the member to stop;
/// [`Replica::shutdown`] also waits for the stop.
pub struct Replica<C: RaftTypes = TypeConfig> {
    pub(super) raft: Raft<C>,
    pub(super) view: Arc<ApplierStatus>,
    pub(super) log: Arc<RaftLog>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) clocks: watch::Receiver<ClusterClocks>,
    pub(super) cluster_clock: ClusterClock,
    pub(super) gate: WriteGate,
    /// The runtime of the thread `lote-raft`.
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) stop: watch::Sender<bool>,
    pub(super) ended: watch::Receiver<bool>,
}

impl<C: RaftTypes> fmt::Debug for Replica<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("status", &self.status()).finish_non_exhaustive()
    }
}

pub(super) fn halt(view: &ApplierStatus, stop: &watch::Sender<bool>, why: String) {
    tracing::error!(why, "this coordinator is stopping because of an error");
    view.stop(why);
    stop.send_replace(true);
}

/// Explains why Raft has stopped. openraft's own messages consist of the names of its types.
fn describe_fatal_error(fatal: &Fatal<MemberId>) -> String {
    match fatal {
        Fatal::StorageError(error) => {
            let cause = std::error::Error::source(error);
            cause.map_or_else(|| error.to_string(), |cause| cause.to_string())
        }
        Fatal::Panicked => "internal error (panic) in the replication service".to_owned(),
        Fatal::Stopped => "the replication service has stopped".to_owned(),
    }
}

impl Replica {
    /// Starts a member on a data folder; `queue` carries the engine's requests. Returns once the
    /// member runs. If the member is the only voter, it is then the leader and has applied its
    /// whole log. If `network` is `None`, the cluster has only this member.
    pub async fn start<M: CommandMachine>(
        config: ReplicationConfig,
        start: StartMode,
        network: Option<Network>,
        machine: Arc<M>,
        queue: mpsc::Receiver<DriverRequest>,
        time: Arc<dyn TimeSource>,
    ) -> Result<Replica, Error> {
        let (started, start_result) = oneshot::channel();
        let path = config.folder.clone();
        let disks = Arc::new(MachineDisks { store_cache_bytes: config.store_cache_bytes });
        let args = MemberThreadArgs { config, start, network, queue, time, disks };
        std::thread::Builder::new()
            .name("lote-raft".to_owned())
            .spawn(move || run(args, machine, started))
            .map_err(|source| Error::Io { path, source })?;

        let (replica, is_only_voter) = start_result
            .await
            .map_err(|_| Error::Raft("the startup thread exited unexpectedly".to_owned()))??;
        if is_only_voter {
            replica.wait_to_lead().await?;
        }
        Ok(replica)
    }
}

impl<C: RaftTypes> Replica<C> {
    async fn wait_to_lead(&self) -> Result<(), Error> {
        let mut leadership = self.leadership.clone();
        let leads = leadership.wait_for(|leadership| leadership.is_ours);
        let reason = match tokio::time::timeout(LEADERSHIP_TIMEOUT, leads).await {
            Ok(Ok(_)) => return Ok(()),
            // The driver has ended, so report why the member stopped.
            Ok(Err(_)) => self.stopped().await,
            Err(_) => {
                format!(
                    "this coordinator is the only voting member, but did not become the leader \
                     within {} s",
                    LEADERSHIP_TIMEOUT.as_secs()
                )
            }
        };
        Err(Error::Raft(reason))
    }

    /// Stops proposing, finishes the batch in flight, flushes, and unlocks the folder.
    pub async fn shutdown(&self) {
        let _ = self.stop.send(true);
        // Ignore an error: it also means that the thread has ended.
        let _ = self.ended.clone().wait_for(|ended| *ended).await;
    }

    /// Stops this member as if it had failed: it no longer takes part in the cluster.
    pub fn halt(&self, reason: String) {
        halt(&self.view, &self.stop, reason);
    }

    /// Waits until this member stops by itself, and returns the reason: a disk failure, an entry
    /// that could not be applied, or a [halt](Replica::halt). The member then serves no requests,
    /// and the process should exit.
    pub async fn stopped(&self) -> String {
        let mut ended = self.ended.clone();
        let _ = ended.wait_for(|ended| *ended).await;
        self.status().stopped.unwrap_or_else(|| "the replication service has stopped".to_owned())
    }

    /// Subscribes to changes of leadership.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// The voters' wall clocks, as this member sees them.
    pub fn clocks(&self) -> ClusterClocks {
        self.clocks.borrow().clone()
    }

    pub fn status(&self) -> ReplicaStatus {
        let metrics = self.raft.metrics().borrow().clone();
        let applied = self.view.applied();
        let stopped = match (self.view.stopped(), &metrics.running_state) {
            (Some(reason), _) => Some(reason),
            (None, Err(fatal)) => Some(describe_fatal_error(fatal)),
            (None, Ok(())) => None,
        };

        let role = match metrics.state {
            _ if stopped.is_some() => RaftRole::Stopped,
            ServerState::Leader => RaftRole::Leader,
            ServerState::Candidate => RaftRole::Candidate,
            ServerState::Follower => RaftRole::Follower,
            ServerState::Learner => RaftRole::Learner,
            ServerState::Shutdown => RaftRole::Stopped,
        };

        ReplicaStatus {
            member: metrics.id,
            role,
            term: metrics.current_term,
            leader: metrics.current_leader,
            last_log: metrics.last_log_index,
            applied: applied.index(),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            state_hash: hex::encode(applied.hash),
            now: applied.now,
            log: self.log.counts(),
            stopped,
            snapshot_trouble: self.view.snapshot_trouble(),
            disk_trouble: self.gate.last_full_disk(),
        }
    }

    /// Free bytes on the disk of this member.
    pub fn disk_free(&self) -> Option<u64> {
        self.gate.free_bytes()
    }

    /// Returns Raft's members. Only the leader also knows their replication progress.
    pub fn members(&self) -> BTreeMap<MemberId, MemberStatus> {
        let metrics = self.raft.metrics().borrow().clone();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<MemberId> = membership.voter_ids().collect();
        let matched = metrics.replication.unwrap_or_default();
        let status = |(id, member): (&MemberId, &RaftMember)| {
            let matched = matched.get(id).copied().flatten().map(|id| id.index);
            (*id, MemberStatus { member: member.clone(), is_voter: voters.contains(id), matched })
        };
        membership.nodes().map(status).collect()
    }

    /// This member's number, if it is the only voter.
    pub fn only_voter(&self) -> Option<MemberId> {
        let metrics = self.raft.metrics().borrow().clone();
        metrics.membership_config.membership().voter_ids().eq([metrics.id]).then_some(metrics.id)
    }

    /// Starts the task that matches Raft's membership to the coordinators that `roster` lists,
    /// whenever this member leads.
    pub fn keep_membership(&self, roster: impl Roster) {
        self.runtime.spawn(membership::reconcile(self.raft.clone(), self.leadership(), roster));
    }

    /// Triggers a snapshot build, and returns without waiting for it.
    pub async fn snapshot(&self) -> Result<(), Error> {
        self.raft.trigger().snapshot().await.map_err(|error| Error::Raft(error.to_string()))
    }
}
