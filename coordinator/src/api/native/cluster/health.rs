//! Cluster health: the current problems, the effect of losing one more coordinator, and whether the
//! next maintenance step is safe.
//!
//! The pure function [`find_problems`] finds the problems. `lote status`, `/metrics`, `/readyz` and
//! the console all rely on this module.

mod diagnosis;
mod held_jobs;

use self::diagnosis::find_problems;
use super::status::{StatusSources, StatusViewer};
use crate::chunks::copies_status;
use crate::chunks::peer_coordinators::holders_hash;
use crate::health_exchange::refuses_clients;
use crate::replaced_coordinators::OldCoordinator;
use crate::replication::{CLOCK_OFF_MS, ClockStep, MemberId, MemberStatus};
use crate::version_upgrade::PeerPoll;
use lote_api::status::ClusterHealth;
use lote_core::state::blobs::COPIES_DEFAULT;
use lote_core::state::{BackupFault, BlockedWorker, Cluster, HostRecord, HostState, PoolRecord};
use lote_types::model::{FullWorkerDisk, NodeError, Timestamp};
use lote_types::protocol::coordinator_health::{CoordinatorCondition, CopiesHealth};
use lote_types::protocol::disk_health::{CoordinatorDiskFaults, DiskFault};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[doc(hidden)]
pub use crate::released_paths::api_native_health::*;

/// Timeout for confirming with the leader that the local state is current.
const LINEARIZE_TIMEOUT: Duration = Duration::from_secs(2);
/// Report an unresponsive worker only after this time, because every change of leader causes a
/// short silence.
const SILENT_AFTER_MS: u64 = 10_000;

/// Kinds of problems. `/metrics` uses them as labels, and `docs/guides/monitoring.md` explains
/// them.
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
}

impl ProblemKind {
    pub const ALL: [ProblemKind; 18] = [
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

/// The health-related facts about one coordinator.
#[derive(Debug, Clone, Default)]
struct CoordinatorHealth {
    name: String,
    is_voter: bool,
    /// Whether the coordinator remains in the cluster and keeps storing chunks.
    is_staying: bool,
    /// The coordinator's self-reported condition; `None` if it does not answer.
    condition: Option<CoordinatorCondition>,
    disk_faults: CoordinatorDiskFaults,
    /// When the report was requested, by the monotonic clock; `None` for this coordinator.
    asked_at: Option<Duration>,
}

impl CoordinatorHealth {
    /// Whether the coordinator answers and can write its log, and so can help to commit writes.
    fn is_operational(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.full.is_none())
            && self.disk_faults.log.is_none()
    }

    fn accepts_uploads(&self) -> bool {
        self.is_staying
            && self.is_operational()
            && self.condition.as_ref().is_some_and(|condition| !condition.refuses_content)
    }
}

/// The input of [`find_problems`].
#[derive(Debug, Clone, Default)]
struct HealthInputs {
    coordinators: Vec<CoordinatorHealth>,
    /// The coordinators that this one has replaced, and that run nevertheless.
    replaced_coordinators: Vec<OldCoordinator>,
    /// Whether this coordinator has the newest state.
    is_current: bool,
    /// How far the cluster's time is ahead of this coordinator's clock, if that clock agrees with
    /// the others.
    ahead_ms: u64,
    /// A step of this coordinator's clock, unless the majority has found that clock wrong.
    clock_step: Option<ClockStep>,
    unconfirmed_steps_ms: u64,
    /// Replication status of files, combined from all coordinators.
    copies: CopiesHealth,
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
    /// The pools in which only some nodes have an operating system of their own.
    mixed_pools: Vec<String>,
    /// Names of the workers whose nodes take no tasks for lack of disk space, with their findings.
    full_disk_workers: Vec<(String, Option<FullWorkerDisk>)>,
    /// Names of the workers whose disk has a fault, with the faults.
    worker_disk_faults: Vec<(String, DiskFault)>,
    /// Names of the workers that do not answer, and are not lost yet.
    unresponsive_workers: Vec<String>,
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

/// How many more voters can fail before the quorum is lost; `None` if it is lost already.
fn spare_voters(coordinators: &[CoordinatorHealth]) -> Option<usize> {
    let voters = || coordinators.iter().filter(|coordinator| coordinator.is_voter);
    voters().filter(|voter| voter.is_operational()).count().checked_sub(voters().count() / 2 + 1)
}

/// The current problems, limited to the details that `viewer` may see.
pub async fn problems(sources: &StatusSources, viewer: StatusViewer) -> Vec<Problem> {
    // Refresh first, so that a call right after a loss or a replacement does not report stale
    // health.
    let ((), is_current) = tokio::join!(sources.versions.refresh(), is_current(sources));
    if !is_current {
        // The probes of an idle personal queue do not write, and would miss a hung disk.
        sources.own.request_log_probe();
    }

    // A coordinator that cannot write its log always falls behind, which is no second problem.
    let is_current = is_current
        || sources.own.condition().full.is_some()
        || sources.own.disk_faults().log.is_some();
    find_problems(&HealthInputs { is_current, ..gather_inputs(sources, viewer) })
}

/// Like [`problems`], but from cached reports only, for console pages that are rendered repeatedly.
pub fn cached_problems(sources: &StatusSources, viewer: StatusViewer) -> Vec<Problem> {
    find_problems(&gather_inputs(sources, viewer))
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
    /// The value of [`lote_api::status::LOCAL_FAULT_HEADER`].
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
pub fn unready_reason(sources: &StatusSources) -> Option<String> {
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
    let is_stuck = coordinators.iter().any(is_full) && spare_voters(&coordinators).is_none();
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
    sources.engine.read(|cluster| {
        let coordinators = reports.coordinators(cluster);
        let reported_copies = coordinators
            .iter()
            .filter_map(|coordinator| Some(coordinator.condition.as_ref()?.copies));
        let copies = copies_status::combine(reported_copies, holders_hash(cluster));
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
            accounts().filter(|(id, _)| blobs.copies(*id) == 1 && blobs.has_containers(*id));

        HealthInputs {
            coordinators,
            replaced_coordinators: sources.own.replaced().running(),
            is_current: true,
            clock_step: if is_clock_wrong { None } else { sources.engine.clock_step() },
            unconfirmed_steps_ms: cluster.unconfirmed_steps_ms(),
            ahead_ms: if is_clock_wrong { 0 } else { cluster.clock().since_ms(now) },
            copies,
            copies_wanted: accounts()
                .map(|(id, _)| blobs.copies(id))
                .max()
                .unwrap_or(COPIES_DEFAULT),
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
            mixed_pools: cluster
                .all_pools()
                .filter(|pool| is_visible(pool.account) && cluster.has_mixed_systems(pool))
                .map(|pool| pool.id.to_string())
                .collect(),
            unresponsive_workers: unresponsive_workers(cluster, now),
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
    peers: BTreeMap<String, PeerPoll>,
    raft: BTreeMap<MemberId, MemberStatus>,
}

impl CoordinatorReports {
    fn now(sources: &StatusSources) -> CoordinatorReports {
        CoordinatorReports {
            own_id: sources.replica.status().member,
            own: sources.own.condition(),
            own_disk_faults: sources.own.disk_faults(),
            peers: sources.versions.polls(),
            raft: sources.replica.members(),
        }
    }

    /// The facts that a coordinator reports about itself.
    fn reported_by(&self, member_id: MemberId, peer: &str) -> CoordinatorHealth {
        let mut health = CoordinatorHealth::default();
        if member_id == self.own_id {
            health.condition = Some(self.own.clone());
            health.disk_faults = self.own_disk_faults.clone();
        } else if let Some(poll) = self.peers.get(peer) {
            health.condition = poll.build.as_ref().map(|build| build.condition.clone());
            health.disk_faults = poll.disk_faults.clone();
            health.asked_at = Some(poll.asked_at);
        }
        health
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
        waits_for: Some(texts(true)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::protocol::coordinator_health::FullDisk;
    use lote_types::protocol::disk_health::DiskState;

    const WHOLE: CopiesHealth = CopiesHealth { keepers: 7, are_whole: true, missing: 0, lost: 0 };

    fn cluster(names: &str) -> HealthInputs {
        let coordinators = names.chars().map(|name| CoordinatorHealth {
            name: name.to_string(),
            is_voter: true,
            is_staying: true,
            condition: Some(CoordinatorCondition::default()),
            ..CoordinatorHealth::default()
        });
        let coordinators = coordinators.collect();
        HealthInputs {
            coordinators,
            is_current: true,
            copies: WHOLE,
            copies_wanted: 2,
            ..HealthInputs::default()
        }
    }

    fn texts(inputs: &HealthInputs) -> String {
        find_problems(inputs).into_iter().map(|problem| problem.text).collect::<Vec<_>>().join("; ")
    }

    fn condition(inputs: &mut HealthInputs, at: usize) -> &mut CoordinatorCondition {
        inputs.coordinators[at].condition.as_mut().unwrap()
    }

    #[test]
    fn what_one_more_loss_would_cost_is_said() {
        let without = |names: &str, silent: &[usize]| {
            let mut inputs = cluster(names);
            silent.iter().for_each(|at| inputs.coordinators[*at].condition = None);
            texts(&inputs)
        };
        assert_eq!(without("abc", &[]), "");
        assert_eq!(
            without("abc", &[1]),
            "coordinator b does not answer, and one more loss stops the cluster"
        );
        assert_eq!(
            without("abcde", &[1]),
            "coordinator b does not answer, and the cluster can survive the loss of 1 more of its \
             coordinators"
        );
        assert_eq!(
            without("abc", &[1, 2]),
            "coordinator b, c do not answer, and the remaining coordinators are not a majority"
        );
        assert_eq!(without("a", &[]), "", "one that is alone is well");
    }

    #[test]
    fn one_voter_beside_others_is_no_safety() {
        let mut inputs = cluster("ab");
        inputs.coordinators[1].is_voter = false;
        let [problem] = &find_problems(&inputs)[..] else { panic!("{:?}", find_problems(&inputs)) };
        assert_eq!(
            problem.text,
            "only 1 of 2 coordinators can vote, and one more loss stops the cluster; a cluster \
             needs three coordinators to survive the loss of one"
        );
        assert!(problem.is_risky);
        // A fourth coordinator is a learner, which is normal.
        let mut inputs = cluster("abcd");
        inputs.coordinators[3].is_voter = false;
        assert_eq!(texts(&inputs), "");
        // A coordinator that is being replaced votes until its replacement becomes a voter.
        inputs.coordinators[2] = CoordinatorHealth {
            name: "c".to_owned(),
            is_voter: true,
            ..CoordinatorHealth::default()
        };
        assert_eq!(
            texts(&inputs),
            "coordinator c does not answer, and one more loss stops the cluster"
        );
    }

    #[test]
    fn a_full_disk_of_any_coordinator_counts_as_a_loss_and_only_the_operator_sees_its_path() {
        let mut inputs = cluster("abc");
        let largest = Some("`/data/b/workers/0/out.bin` (9 MiB)".to_owned());
        condition(&mut inputs, 1).full =
            Some(FullDisk { folder: "/data/b".to_owned(), free_mib: 3, largest });
        let said = "the disk of coordinator b is full, and one more loss stops the cluster";
        assert_eq!(texts(&inputs), said);
        inputs.is_operator = true;
        let told = texts(&inputs);
        assert!(
            told.starts_with(said) && told.contains("out.bin") && told.contains("3 MiB are free"),
            "{told}"
        );
        inputs.coordinators[2].condition = None;
        assert!(texts(&inputs).contains(
            "c does not answer, and the remaining coordinators are not a majority; the disk of \
             coordinator b"
        ));

        let mut alone = cluster("a");
        condition(&mut alone, 0).full =
            Some(FullDisk { folder: String::new(), free_mib: 0, largest: None });
        assert_eq!(
            texts(&alone),
            "the disk of the coordinator is full, and nothing can be written"
        );
    }

    #[test]
    fn only_the_operator_learns_which_file_keeps_a_worker_closed() {
        let with = |file: Option<&str>, is_operator| {
            let disk = FullWorkerDisk {
                data_dir: "/data/my worker".to_owned(),
                largest_file: file.map(str::to_owned),
                largest_bytes: 9 << 20,
            };
            let full_disk_workers = vec![("w".to_owned(), Some(disk))];
            texts(&HealthInputs { full_disk_workers, is_operator, ..cluster("a") })
        };

        let of_task = Some("/data/my worker/nodes/$1");
        for (file, command) in [
            (of_task, "`lote disk remove --data-dir '/data/my worker' '/data/my worker/nodes/$1'`"),
            (Some("/home/ann/slurm-1.out"), "`rm /home/ann/slurm-1.out`"),
            (None, "`lote disk show --data-dir '/data/my worker'`"),
        ] {
            assert!(with(file, true).contains(command), "{}", with(file, true));
            assert!(!with(file, false).contains('/'), "{}", with(file, false));
        }
    }

    #[test]
    fn full_storage_blocks_maintenance_only_if_uploads_fit_nowhere() {
        for (names, is_risky) in [("abc", false), ("a", true)] {
            let mut inputs = cluster(names);
            condition(&mut inputs, 0).refuses_content = true;
            assert_eq!(find_problems(&inputs)[0].is_risky, is_risky, "{names}");
        }
    }

    #[test]
    fn uploads_are_diverted_only_after_enough_newer_reports_of_room() {
        let mut inputs = cluster("abc");
        let at = Duration::from_secs;
        inputs.coordinators[1].asked_at = Some(at(10));
        inputs.coordinators[2].asked_at = Some(at(12));
        assert!(inputs.have_others_had_room_since(at(9)));
        assert!(!inputs.have_others_had_room_since(at(11)));

        condition(&mut inputs, 2).refuses_content = true;
        assert!(!inputs.have_others_had_room_since(at(9)));
        assert!(!cluster("a").have_others_had_room_since(at(0)));
    }

    #[test]
    fn only_the_operator_sees_the_folder_of_a_faulty_disk() {
        let mut inputs = cluster("abc");
        condition(&mut inputs, 1).refuses_content = true;
        inputs.coordinators[1].disk_faults.storage = Some(DiskFault {
            state: DiskState::ReadOnly,
            folder: "/nas/b".to_owned(),
            cause: String::new(),
        });
        assert_eq!(
            texts(&inputs),
            "the storage disk of coordinator b is read-only, so it accepts no uploads"
        );

        inputs.is_operator = true;
        assert!(texts(&inputs).contains("/nas/b"));
    }

    #[test]
    fn clocks_and_uploads_of_all_coordinators_are_judged() {
        let mut inputs = cluster("abc");
        condition(&mut inputs, 2).clock_off_ms = -60_000;
        let problems = find_problems(&inputs);
        assert_eq!(problems[0].text, "the clock of coordinator c is 60 s behind");
        assert!(!problems[0].is_risky, "it serves clients, and the others lead");
        condition(&mut inputs, 2).clock_off_ms = 20 * 60_000;
        let problems = find_problems(&inputs);
        assert_eq!(
            problems[0].text,
            "the clock of coordinator c is 1200 s ahead, so that coordinator refuses clients"
        );
        assert!(problems[0].is_risky);

        let mut inputs = cluster("abc");
        condition(&mut inputs, 0).refuses_content = true;
        assert_eq!(
            texts(&inputs),
            "uploads to coordinator a are refused: there is too little free disk space"
        );
        condition(&mut inputs, 1).refuses_content = true;
        assert_eq!(
            texts(&inputs),
            "uploads are refused: each file must be stored on 2 coordinators, but only 1 of 3 are \
             reachable and have free space"
        );
        inputs.copies_wanted = 1;
        assert!(texts(&inputs).starts_with("uploads to coordinator a, coordinator b are refused"));
    }

    #[test]
    fn files_without_their_copies_and_unchecked_files_are_no_safety() {
        let with = |copies: CopiesHealth| find_problems(&HealthInputs { copies, ..cluster("abc") });
        let unknown = CopiesHealth { are_whole: false, ..WHOLE };
        for (copies, kind) in [
            (unknown, ProblemKind::MissingCopies),
            (CopiesHealth { missing: 4, ..unknown }, ProblemKind::MissingCopies),
            (CopiesHealth { lost: 4, ..unknown }, ProblemKind::LostFiles),
        ] {
            let [problem] = &with(copies)[..] else { panic!("{copies:?}: {:?}", with(copies)) };
            assert_eq!((problem.kind, problem.is_risky), (kind, true), "{copies:?}");
        }
        assert_eq!(with(WHOLE), []);
        assert_eq!(
            texts(&HealthInputs { copies: unknown, ..cluster("a") }),
            "",
            "there can be no copies"
        );
    }

    #[test]
    fn one_copy_of_each_file_is_no_safety() {
        let with = |names: &str| {
            find_problems(&HealthInputs {
                single_copy_accounts: vec!["lab".to_owned()],
                ..cluster(names)
            })
        };
        let [problem] = &with("abc")[..] else { panic!("{:?}", with("abc")) };
        assert_eq!((problem.kind, problem.is_risky), (ProblemKind::SingleCopy, true));
        assert!(problem.text.starts_with("account lab keeps one copy"), "{}", problem.text);
        assert_eq!(with("a"), [], "there can be no copies");
    }

    #[test]
    fn what_is_wrong_with_workers_does_not_hold_up_maintenance() {
        let lost = vec!["w".to_owned()];
        let unusable = vec![("own".to_owned(), 1)];
        let first_lost = Some("w".to_owned());
        let inputs = HealthInputs {
            lost_workers: lost,
            first_lost,
            unusable_nodes: unusable,
            unusable_elsewhere: 2,
            ..cluster("abc")
        };
        let problems = find_problems(&inputs);
        assert_eq!(problems.len(), 3);
        assert!(problems.iter().all(|problem| !problem.is_risky));
        assert_eq!(problems[2].text, "2 of the nodes in other accounts' pools cannot be used");
        assert_eq!(render(&problems).waits_for, Some(Vec::new()));
    }
}
