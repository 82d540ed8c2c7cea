//! Cluster health: the current problems, the effect of losing one more coordinator, and whether the
//! next maintenance step is safe.
//!
//! The pure function [`diagnose`] finds the problems. `lote status`, `/metrics`, `/readyz` and the
//! console all rely on this module.

pub(in crate::api::native) mod copy_evidence;
mod diagnosis;
mod held_jobs;
mod old_versions;
mod safety;

pub use self::safety::SafetyRequest;

use self::diagnosis::diagnose;
use super::status::{StatusSources, StatusViewer};
use crate::api::native::capacity::node_failures::ignores_failed_start_task;
use crate::chunks::census::{Evidence, SpareLosses, Ticket, Verdict, Voter, VoterProgress, judge};
use crate::health::health_exchange::refuses_clients;
use crate::membership::peer_monitor::PeerPoll;
use crate::membership::replaced_coordinators::OldCoordinator;
use crate::replication::{CLOCK_OFF_MS, ClockStep, MemberId, MemberStatus};
use lote_api::cluster::status::{ClusterHealth, WaitProgress};
use lote_core::state::{
    BackupFault, BlockedWorker, Cluster, HostRecord, HostState, MemberRecord, PoolRecord,
};
use lote_types::model::{FullWorkerDisk, NodeError, Timestamp};
use lote_types::protocol::coordinator_health::CoordinatorCondition;
use lote_types::protocol::disk_health::{CoordinatorDiskFaults, DiskFault};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Timeout for confirming with the leader that the local state is current.
const LINEARIZE_TIMEOUT: Duration = Duration::from_secs(2);
/// Report an unresponsive worker only after this time, because every change of leader causes a
/// short silence.
const SILENT_AFTER_MS: u64 = 10_000;

/// Kinds of problems. `/metrics` uses them as labels, and `docs/reference/troubleshooting.md`
/// explains them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProblemKind {
    SilentCoordinator,
    FullDisk,
    FewVoters,
    Behind,
    WrongClock,
    RefusedUploads,
    MissingCopies,
    SingleCopy,
    LostFiles,
    LostWorker,
    UnusableNodes,
    UnfitWorker,
    HeldJobs,
    Backup,
    ReplacedCoordinator,
    StoppedRemote,
    MixedSystems,
    DiskFault,
    OldVersion,
    FailedStartTask,
}

impl ProblemKind {
    pub const ALL: [ProblemKind; 20] = [
        ProblemKind::SilentCoordinator,
        ProblemKind::FullDisk,
        ProblemKind::FewVoters,
        ProblemKind::Behind,
        ProblemKind::WrongClock,
        ProblemKind::RefusedUploads,
        ProblemKind::MissingCopies,
        ProblemKind::SingleCopy,
        ProblemKind::LostFiles,
        ProblemKind::LostWorker,
        ProblemKind::UnusableNodes,
        ProblemKind::UnfitWorker,
        ProblemKind::HeldJobs,
        ProblemKind::Backup,
        ProblemKind::ReplacedCoordinator,
        ProblemKind::StoppedRemote,
        ProblemKind::MixedSystems,
        ProblemKind::DiskFault,
        ProblemKind::OldVersion,
        ProblemKind::FailedStartTask,
    ];

    pub fn label(self) -> &'static str {
        match self {
            ProblemKind::SilentCoordinator => "silent_coordinator",
            ProblemKind::FullDisk => "full_disk",
            ProblemKind::FewVoters => "few_voters",
            ProblemKind::Behind => "behind",
            ProblemKind::WrongClock => "wrong_clock",
            ProblemKind::RefusedUploads => "refused_uploads",
            ProblemKind::MissingCopies => "missing_copies",
            ProblemKind::SingleCopy => "single_copy",
            ProblemKind::LostFiles => "lost_files",
            ProblemKind::LostWorker => "lost_worker",
            ProblemKind::UnusableNodes => "unusable_nodes",
            ProblemKind::UnfitWorker => "unfit_worker",
            ProblemKind::HeldJobs => "held_jobs",
            ProblemKind::Backup => "backup",
            ProblemKind::ReplacedCoordinator => "replaced_coordinator",
            ProblemKind::StoppedRemote => "stopped_remote",
            ProblemKind::MixedSystems => "mixed_systems",
            ProblemKind::DiskFault => "disk_fault",
            ProblemKind::OldVersion => "old_version",
            ProblemKind::FailedStartTask => "failed_start_task",
        }
    }

    /// Whether the problem persists until an operator acts.
    pub fn needs_operator(self) -> bool {
        !matches!(self, ProblemKind::Behind | ProblemKind::MissingCopies)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    /// The problem's description, as a sentence without the final full stop.
    pub text: String,
    /// Whether this problem must be resolved before maintenance takes down anything that the
    /// cluster needs.
    pub is_risky: bool,
}

/// All that is said about the health of the cluster.
#[derive(Debug, Default)]
pub struct Assessment {
    pub problems: Vec<Problem>,
    /// What maintenance has to wait for, although it is no problem.
    pub delays: Vec<String>,
    /// Sentences that qualify a status without problems.
    pub notes: Vec<String>,
    pub wait: Option<WaitProgress>,
    pub unreachable_chunks: u64,
}

impl Assessment {
    pub fn is_safe(&self) -> bool {
        self.delays.is_empty() && self.problems.iter().all(|problem| !problem.is_risky)
    }

    pub fn health(&self) -> ClusterHealth {
        let mut health = render(&self.problems);
        health.waits_for.extend(self.delays.iter().cloned());
        ClusterHealth { wait: self.wait.clone(), ..health }
    }
}

/// An operator's question whether maintenance is safe now.
#[derive(Debug, Clone, Copy)]
pub(super) struct SafetyQuestion {
    /// The ticket from the answer to the previous request.
    pub ticket: Option<Ticket>,
    /// Whether a count that has already ended is too old for it.
    pub is_fresh: bool,
}

/// The health-related facts about one coordinator.
#[derive(Debug, Clone, Default)]
pub struct CoordinatorHealth {
    pub name: String,
    pub is_voter: bool,
    /// Whether the coordinator remains in the cluster and keeps storing chunks.
    pub is_staying: bool,
    /// The coordinator's self-reported condition; `None` if it does not answer.
    pub condition: Option<CoordinatorCondition>,
    pub disk_faults: CoordinatorDiskFaults,
    /// `None` for this coordinator, and for one that does not tell.
    pub progress: Option<VoterProgress>,
    /// The number of its chunks that were found damaged or unreadable within the last day.
    pub recent_damage: u64,
    /// When the report was requested, by the monotonic clock; `None` for this coordinator.
    pub asked_at: Option<Duration>,
}

impl CoordinatorHealth {
    /// Whether the coordinator answers and can write its log, and so can help to commit writes.
    fn is_operational(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.full.is_none())
            && self.disk_faults.log.is_none()
    }

    fn is_stalled(&self) -> bool {
        self.progress.is_some_and(|progress| progress.is_stalled)
    }

    fn can_vote(&self) -> bool {
        self.is_operational() && !self.is_stalled()
    }

    fn accepts_uploads(&self) -> bool {
        self.is_staying
            && self.is_operational()
            && self.condition.as_ref().is_some_and(|condition| !condition.refuses_content)
    }
}

/// The input of [`diagnose`].
#[derive(Debug, Clone, Default)]
pub struct HealthInputs {
    coordinators: Vec<CoordinatorHealth>,
    /// The coordinators that this one has replaced, and that run nevertheless.
    replaced_coordinators: Vec<OldCoordinator>,
    /// Names of the coordinators whose folder of chunks is also used by another process.
    shared_folders: Vec<String>,
    /// Whether this coordinator has the newest state.
    is_current: bool,
    /// How far the cluster's time is ahead of this coordinator's clock, if that clock agrees with
    /// the others.
    ahead_ms: u64,
    /// A step of this coordinator's clock, unless the majority has found that clock wrong.
    clock_step: Option<ClockStep>,
    unconfirmed_steps_ms: u64,
    copies: Evidence,
    /// The ticket of the operator who waits for this answer.
    ticket: Option<Ticket>,
    /// Number of coordinators that should store each file: the highest among the accounts that the
    /// viewer may see.
    copies_wanted: u8,
    /// The accounts visible to the viewer that have containers and keep only one copy of each file.
    single_copy_accounts: Vec<String>,
    /// Names of the member workers whose lease has expired.
    lost_workers: Vec<String>,
    /// The text that identifies the first lost worker in a CLI command.
    first_lost: Option<String>,
    blocked_workers: BTreeSet<BlockedWorker>,
    /// The viewer's pools with unusable nodes, and the node counts. Nodes of other accounts are
    /// only summed, in `unusable_elsewhere`.
    unusable_nodes: Vec<(String, usize)>,
    unusable_elsewhere: usize,
    /// The pools with nodes that run tasks although their start task has failed, and the node
    /// counts.
    unprepared_nodes: Vec<(String, usize)>,
    /// The pools in which only some nodes have an operating system of their own.
    mixed_pools: Vec<String>,
    /// A sentence for each part of the cluster that is too old for this build.
    old_versions: Vec<String>,
    /// Names of the workers whose nodes take no tasks for lack of disk space, with their findings.
    full_disk_workers: Vec<(String, Option<FullWorkerDisk>)>,
    /// Names of the workers whose disk has a fault, with the faults.
    worker_disk_faults: Vec<(String, DiskFault)>,
    /// Names of the workers that do not answer, and are not lost yet.
    unresponsive_workers: Vec<String>,
    /// The workers that tasks in real folders wait for, as a CLI command identifies them.
    awaited_workers: BTreeSet<String>,
    /// Names of the workers that have not returned from a reboot in time.
    overdue_reboots: Vec<String>,
    /// Names of the workers that were drained because they failed, with the reasons.
    failed_workers: Vec<(String, String)>,
    /// The fatal faults that workers have found on their machines, each after its worker's name.
    machine_faults: Vec<(String, String)>,
    /// Names of the workers that fail to start tasks which other workers can start, each with one
    /// such job and, for operators, the reason.
    unfit_workers: BTreeMap<String, (u32, Option<String>)>,
    /// A sentence for each reason for which the cluster holds jobs.
    hold_descriptions: Vec<String>,
    /// A sentence for each remote that keeps tasks waiting until its user acts.
    stopped_remotes: Vec<String>,
    /// Names of the coordinators whose scheduled backup has a fault, with the faults.
    backup_faults: Vec<(String, BackupFault)>,
    /// Whether the viewer is an operator and so may see file system paths.
    is_operator: bool,
}

fn verdict(
    copies: &Evidence,
    coordinators: &[CoordinatorHealth],
    ticket: Option<Ticket>,
) -> Verdict {
    let voters = coordinators.iter().filter(|coordinator| coordinator.is_voter);
    let voters = voters.map(|voter| Voter {
        name: voter.name.clone(),
        can_vote: voter.can_vote(),
        progress: voter.progress,
    });
    judge(copies, &voters.collect::<Vec<Voter>>(), ticket)
}

/// The current problems, limited to the details that `viewer` may see.
pub async fn problems(sources: &StatusSources, viewer: StatusViewer) -> Vec<Problem> {
    assess(sources, viewer, None).await.problems
}

/// Only a `question` starts a count of the copies.
pub(super) async fn assess(
    sources: &StatusSources,
    viewer: StatusViewer,
    question: Option<SafetyQuestion>,
) -> Assessment {
    // Refresh first, so that a call right after a loss or a replacement does not report stale
    // health.
    let ((), is_current) = tokio::join!(sources.versions.refresh(), is_current(sources));
    if !is_current {
        // The probes of an idle personal queue do not write, and would miss a hung disk.
        sources.own.request_log_probe();
    }

    let mut inputs = gather_inputs(sources, viewer);
    // A coordinator that cannot write its log always falls behind, which is no second problem.
    inputs.is_current = is_current
        || sources.own.condition().full.is_some()
        || sources.own.disk_faults().log.is_some();

    let Some(question) = question else { return inputs.assess() };
    let request = SafetyRequest {
        ticket: question.ticket,
        committed_index: is_current.then(|| sources.replica.status().applied.unwrap_or(0)),
        now_ms: crate::clock::monotonic_ms(),
    };

    let copies = sources.own.copies();
    let mut census = copies.census();
    if question.is_fresh {
        census.forget_ended_question();
    }
    let assessment = inputs.answer(request, &mut census);
    if census.is_count_requested() {
        copies.ticket_issued().notify_one();
    }
    assessment
}

/// Like [`problems`], but from cached reports only, for console pages that are rendered repeatedly.
pub fn cached_problems(sources: &StatusSources, viewer: StatusViewer) -> Vec<Problem> {
    diagnose(&gather_inputs(sources, viewer)).problems
}

/// Whether a majority of the voters can save changes, by their cached reports.
pub fn has_majority(sources: &StatusSources) -> bool {
    let reports = CoordinatorReports::now(sources);
    let coordinators = sources.engine.read(|cluster| reports.coordinators(cluster));
    verdict(&Evidence::default(), &coordinators, None).spare_losses != SpareLosses::NoMajority
}

async fn is_current(sources: &StatusSources) -> bool {
    let leadership = sources.tree.leadership();
    let has_leader = leadership.is_ours || leadership.leader.is_some();
    has_leader
        && matches!(
            tokio::time::timeout(LINEARIZE_TIMEOUT, sources.engine.linearize()).await,
            Ok(Ok(()))
        )
}

/// A fault of this coordinator's own machine that keeps it from serving clients.
pub(in crate::api::native) struct LocalFault {
    /// The value of [`lote_api::cluster::status::LOCAL_FAULT_HEADER`].
    pub code: &'static str,
    pub description: String,
}

pub(in crate::api::native) fn local_fault(sources: &StatusSources) -> Option<LocalFault> {
    if let Some(fault) = sources.own.disk_faults().log {
        let description = format!("the disk of this coordinator {}", fault.state);
        return Some(LocalFault { code: "diskFault", description });
    }

    let own = CoordinatorReports::now(sources).own;
    if let Some(full) = own.full {
        return Some(LocalFault { code: "diskFull", description: full.to_string() });
    }

    refuses_clients(own.clock_off_ms).then(|| LocalFault {
        code: "clockWrong",
        description: "this coordinator refuses clients, because its clock is wrong".to_owned(),
    })
}

/// The reason why this coordinator should get no client traffic, if any. Applies to both leaders
/// and followers.
pub(crate) fn unready_reason(sources: &StatusSources) -> Option<String> {
    if let Some(fault) = local_fault(sources) {
        return Some(fault.description);
    }

    let reports = CoordinatorReports::now(sources);
    let coordinators = sources.engine.read(|cluster| reports.coordinators(cluster));
    let is_full = |coordinator: &CoordinatorHealth| {
        coordinator.condition.as_ref().is_some_and(|condition| condition.full.is_some())
    };
    // A coordinator with a full disk answers but cannot write. Raft itself detects a majority that
    // does not answer.
    let is_stuck = coordinators.iter().any(is_full)
        && verdict(&Evidence::default(), &coordinators, None).spare_losses
            == SpareLosses::NoMajority;
    is_stuck.then(|| {
        "the cluster cannot save changes, because the coordinators that still have free disk space \
         are not a majority"
            .to_owned()
    })
}

/// Whether this coordinator refuses uploads that would succeed at another one.
pub(in crate::api::native) fn should_divert_uploads(sources: &StatusSources) -> bool {
    let Some(since) = sources.own.refuses_uploads_since() else { return false };
    gather_inputs(sources, StatusViewer::default()).have_others_had_room_since(since)
}

fn gather_inputs(sources: &StatusSources, viewer: StatusViewer) -> HealthInputs {
    let reports = CoordinatorReports::now(sources);
    let copies = copy_evidence::gather(&sources.engine, &sources.versions, sources.own.copies());
    sources.engine.read(|cluster| {
        let coordinators = reports.coordinators(cluster);
        let now = crate::clock::wall();
        let is_clock_wrong = reports.own.clock_off_ms.unsigned_abs() > CLOCK_OFF_MS;

        let (switched_off, lost): (Vec<&HostRecord>, Vec<&HostRecord>) = member_hosts(cluster)
            .filter(|host| host.state == HostState::Lost)
            .partition(|host| may_be_absent(cluster, host));
        let failed_nodes = |pool: &PoolRecord| {
            let nodes = switched_off.iter().flat_map(|host| cluster.nodes_on_host(host.key));
            cluster
                .nodes_failed(pool.key)
                .saturating_sub(nodes.filter(|node| node.pool == pool.key).count())
        };

        let (own, others): (Vec<_>, Vec<_>) = cluster
            .all_pools()
            .filter(|pool| failed_nodes(pool) > 0)
            .partition(|pool| Some(pool.account) == viewer.account);

        // `/metrics` has no account, and covers all accounts like the operator's status.
        let is_visible = |id| viewer.is_operator || viewer.account.is_none_or(|own| own == id);
        let blobs = cluster.blobs();
        let accounts = || cluster.accounts().filter(|(id, _)| is_visible(*id));
        let single_copy_accounts =
            accounts().filter(|(id, _)| cluster.copies(*id) == 1 && blobs.has_containers(*id));

        HealthInputs {
            coordinators,
            replaced_coordinators: sources.own.replaced().running(),
            shared_folders: reports.shared_folders(cluster),
            is_current: true,
            clock_step: if is_clock_wrong { None } else { sources.engine.clock_step() },
            unconfirmed_steps_ms: cluster.unconfirmed_steps_ms(),
            ahead_ms: if is_clock_wrong { 0 } else { cluster.clock().since_ms(now) },
            copies,
            ticket: None,
            copies_wanted: accounts()
                .map(|(id, _)| cluster.copies(id))
                .max()
                .unwrap_or(cluster.default_copies()),
            single_copy_accounts: single_copy_accounts
                .map(|(_, account)| account.name.clone())
                .collect(),
            first_lost: lost.first().map(|host| cluster.unique_member_name(&host.peer)),
            lost_workers: lost.iter().map(|host| host.name.clone()).collect(),
            blocked_workers: cluster
                .all_pools()
                .flat_map(|pool| cluster.blocked_workers(pool.key))
                .collect(),
            unusable_nodes: own
                .into_iter()
                .map(|pool| (pool.id.to_string(), failed_nodes(pool)))
                .collect(),
            unusable_elsewhere: others.into_iter().map(failed_nodes).sum(),
            unprepared_nodes: cluster
                .all_pools()
                .filter(|pool| is_visible(pool.account))
                .filter_map(|pool| count_unprepared_nodes(cluster, pool))
                .collect(),
            mixed_pools: cluster
                .all_pools()
                .filter(|pool| is_visible(pool.account) && cluster.has_mixed_systems(pool))
                .map(|pool| pool.id.to_string())
                .collect(),
            old_versions: old_versions::describe(cluster),
            unresponsive_workers: unresponsive_workers(cluster, now),
            awaited_workers: awaited_workers(cluster, now),
            full_disk_workers: full_disk_workers(cluster),
            worker_disk_faults: worker_disk_faults(cluster, sources),
            overdue_reboots: overdue_reboots(cluster, now),
            failed_workers: failed_workers(cluster),
            machine_faults: fatal_machine_faults(cluster),
            unfit_workers: unfit_workers(cluster, viewer, now),
            hold_descriptions: held_jobs::describe(cluster, is_visible),
            stopped_remotes: if cluster.operator().is_some_and(is_visible) {
                sources.remotes.problems(cluster)
            } else {
                Vec::new()
            },
            backup_faults: cluster
                .backup_faults(now)
                .map(|(coordinator, fault)| (coordinator.name.clone(), fault))
                .collect(),
            is_operator: viewer.is_operator,
        }
    })
}

fn count_unprepared_nodes(cluster: &Cluster, pool: &PoolRecord) -> Option<(String, usize)> {
    let nodes = cluster.nodes_of(pool.key, None);
    let count = nodes.filter(|node| ignores_failed_start_task(node)).count();
    (count > 0).then(|| (pool.id.to_string(), count))
}

/// The hosts that are still members of the cluster.
fn member_hosts(cluster: &Cluster) -> impl Iterator<Item = &HostRecord> {
    cluster.hosts().filter(|host| cluster.member(&host.peer).is_some())
}

/// Whether the host's absence is no problem. A drained machine may have been switched off on
/// purpose, and the cluster forgets a temporary worker by itself.
fn may_be_absent(cluster: &Cluster, host: &HostRecord) -> bool {
    cluster.is_in_maintenance(host.key) || cluster.temporary_host(host.key).is_some()
}

fn unresponsive_workers(cluster: &Cluster, now: Timestamp) -> Vec<String> {
    let is_awaited = |host: &&HostRecord| {
        host.state == HostState::Unknown
            && now.since_ms(host.changed) >= SILENT_AFTER_MS
            && !may_be_absent(cluster, host)
    };
    member_hosts(cluster).filter(is_awaited).map(|host| host.name.clone()).collect()
}

fn awaited_workers(cluster: &Cluster, now: Timestamp) -> BTreeSet<String> {
    let is_overdue = |host: &&HostRecord| {
        host.state == HostState::Lost || now.since_ms(host.changed) >= SILENT_AFTER_MS
    };
    let hosts = cluster.awaited_copies().map(|(host, _)| host).filter(is_overdue);
    let peers: BTreeSet<&str> = hosts.map(|host| host.peer.as_str()).collect();
    peers.into_iter().map(|peer| cluster.unique_member_name(peer)).collect()
}

fn full_disk_workers(cluster: &Cluster) -> Vec<(String, Option<FullWorkerDisk>)> {
    let findings = |host: &HostRecord| {
        let errors = cluster.nodes_on_host(host.key).flat_map(|node| &node.errors);
        errors.filter_map(NodeError::full_disk).max_by_key(|disk| disk.largest_bytes)
    };

    member_hosts(cluster)
        .filter(|host| cluster.full_since(host).is_some())
        .map(|host| (host.name.clone(), findings(host)))
        .collect()
}

fn worker_disk_faults(cluster: &Cluster, sources: &StatusSources) -> Vec<(String, DiskFault)> {
    let faults = sources.own.worker_disks();
    let now = crate::clock::monotonic();
    member_hosts(cluster)
        .filter_map(|host| Some((host.name.clone(), faults.get(&host.peer, now)?)))
        .collect()
}

fn overdue_reboots(cluster: &Cluster, now: Timestamp) -> Vec<String> {
    cluster
        .pending_reboots()
        .filter(|(_, reboot)| reboot.is_overdue(now))
        .filter_map(|(host, _)| Some(cluster.host(host)?.name.clone()))
        .collect()
}

fn failed_workers(cluster: &Cluster) -> Vec<(String, String)> {
    let joined = member_hosts(cluster).filter(|host| host.state == HostState::Joined);
    let drained = joined.filter_map(|host| {
        let drain = cluster.planned_drain(host.key).filter(|drain| drain.is_fault)?;
        let job = cluster
            .prolog_failure(host.key)
            .filter(|failure| !failure.is_on_trial)
            .map(|failure| format!(" (while starting job {})", failure.job));
        Some((host.name.clone(), format!("{}{}", drain.reason, job.unwrap_or_default())))
    });
    drained.collect()
}

fn fatal_machine_faults(cluster: &Cluster) -> Vec<(String, String)> {
    let faults = member_hosts(cluster).flat_map(|host| {
        let fatal = cluster.machine_faults(host.key).iter().filter(|fault| fault.is_fatal);
        fatal.map(|fault| (host.name.clone(), fault.message.clone()))
    });
    faults.collect()
}

fn unfit_workers(
    cluster: &Cluster,
    viewer: StatusViewer,
    now: Timestamp,
) -> BTreeMap<String, (u32, Option<String>)> {
    let unfit = cluster.proven_start_failures(now).filter_map(|(host, job, failure)| {
        let host = cluster
            .host(host)
            .filter(|host| host.state == HostState::Joined && !cluster.is_draining(host.key))?;

        // A worker that shares its cards refuses some numbers of GPUs on purpose.
        let request = cluster.job(job).and_then(|job| job.spec.request.as_ref());
        if request.is_some_and(|request| host.capacity.refuses_gpu_count(request.resources.gpus)) {
            return None;
        }

        Some((host.name.clone(), (job.0, viewer.is_operator.then(|| failure.reason.clone()))))
    });
    unfit.collect()
}

/// The information that this coordinator has about all coordinators, itself included.
struct CoordinatorReports {
    own_id: MemberId,
    own: CoordinatorCondition,
    own_disk_faults: CoordinatorDiskFaults,
    own_recent_damage: u64,
    is_own_folder_shared: bool,
    peers: BTreeMap<String, PeerPoll>,
    raft: BTreeMap<MemberId, MemberStatus>,
}

impl CoordinatorReports {
    fn now(sources: &StatusSources) -> CoordinatorReports {
        CoordinatorReports {
            own_id: sources.replica.status().member,
            own: sources.own.condition(),
            own_disk_faults: sources.own.disk_faults(),
            own_recent_damage: sources.own.copies().recent_damage(),
            is_own_folder_shared: sources.own.is_folder_shared(),
            peers: sources.versions.peers().polls(),
            raft: sources.replica.members(),
        }
    }

    /// The facts that a coordinator reports about itself.
    fn reported_by(&self, member_id: MemberId, peer: &str) -> CoordinatorHealth {
        let mut health = CoordinatorHealth::default();
        if member_id == self.own_id {
            health.condition = Some(self.own.clone());
            health.disk_faults = self.own_disk_faults.clone();
            health.recent_damage = self.own_recent_damage;
        } else if let Some(poll) = self.peers.get(peer) {
            health.condition = poll.build.as_ref().map(|build| build.condition.clone());
            health.disk_faults = poll.disk_faults.clone();
            health.progress = poll.progress;
            health.recent_damage = poll.recent_damage;
            health.asked_at = Some(poll.asked_at);
        }
        health
    }

    fn shared_folders(&self, cluster: &Cluster) -> Vec<String> {
        let is_shared = |record: &&MemberRecord| {
            if record.member == Some(self.own_id) {
                self.is_own_folder_shared
            } else {
                self.peers.get(&record.peer).is_some_and(|poll| poll.is_folder_shared)
            }
        };
        cluster.coordinators().filter(is_shared).map(|record| record.name.clone()).collect()
    }

    /// The coordinators in the cluster state that are not leaving, plus all voters: a replaced
    /// coordinator may keep its vote for a moment.
    fn coordinators(&self, cluster: &Cluster) -> Vec<CoordinatorHealth> {
        let mut voters: BTreeSet<MemberId> = self
            .raft
            .iter()
            .filter(|(_, status)| status.is_voter)
            .map(|(member_id, _)| *member_id)
            .collect();

        let mut coordinators = Vec::new();
        for record in cluster.coordinators() {
            let member_id = record.member.unwrap_or_default();
            let is_voter = voters.remove(&member_id);
            let is_staying = !cluster.is_leaving(&record.peer);
            if is_voter || is_staying {
                coordinators.push(CoordinatorHealth {
                    name: record.name.clone(),
                    is_voter,
                    is_staying,
                    ..self.reported_by(member_id, &record.peer)
                });
            }
        }

        // Add the voters that the cluster state does not list yet, or no longer lists.
        coordinators.extend(voters.into_iter().map(|member_id| CoordinatorHealth {
            name: format!("{member_id} (not in the member list)"),
            is_voter: true,
            is_staying: false,
            ..self.reported_by(member_id, "")
        }));
        coordinators
    }
}

pub fn render(problems: &[Problem]) -> ClusterHealth {
    let texts = |only_risky: bool| -> Vec<String> {
        let selected = problems.iter().filter(|problem| problem.is_risky || !only_risky);
        selected.map(|problem| problem.text.clone()).collect()
    };

    ClusterHealth {
        is_good: Some(problems.is_empty()),
        problems: texts(false),
        kinds: problems.iter().map(|problem| problem.kind.label().to_owned()).collect(),
        waits_for: texts(true),
        wait: None,
    }
}

#[cfg(test)]
mod tests;
