//! The cluster version, which selects the rules and commands in force
//! (`docs/development/decisions/0007-rolling-upgrades.md`).
//!
//! A build supports a range of versions. The cluster's current version is replicated state; a
//! command raises it once every coordinator supports the next one, and it is never lowered. All
//! behaviour that is new or differs from older builds depends on the version: [`Action::since`]
//! gives the first version at which a command may be proposed, and a rule of `apply` whose outcome
//! changed compares [`Cluster::version`] with its constant in [`since`]. So all builds that
//! support the cluster's version work side by side and can replace each other.
//!
//! To add a version: add a constant here that documents its features, point [`NEWEST`] to it, list
//! the new commands in [`Action::since`], and record the log of the previous version
//! (`replication/tests/golden.rs`).

mod specs;

use super::applying::apply_context::ApplyContext;
use super::applying::stored_message::StoredMessage;
use super::cluster::Cluster;
use super::command::{Action, ScheduleOperation};
use super::reply::{CommandOutcome, MembershipCode as Code, Refusal, RefusalCode, Reply};
use super::stored_formats::first_versions::first_version;
use super::stored_formats::since;
use super::subjects::accounts::access::AccessChange;
use lote_types::build_name;
use lote_types::model::Timestamp;
use lote_types::protocol::build_report::BuildReport;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hash;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// A set of rules and commands. A later version includes all commands of the earlier versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The first version. It also applies until a cluster has recorded its version, as in its first
    /// second.
    pub const V8: ClusterVersion = ClusterVersion(8);
    /// Adds: account keys, access tokens and certificates; worker maintenance; job dependencies;
    /// task requests for a share of a machine or of a limit; error lines of failed tasks; peak
    /// memory; node deallocation.
    pub(crate) const V9: ClusterVersion = ClusterVersion(9);
    /// Adds: specs as JSON text, in one row with their record; atomic creation of jobs with their
    /// tasks; users, with fair-share order, per-user limits and usage; the audit log; retention of
    /// jobs; pools with a node on each machine; the load of machines; leases of blobs.
    pub const V10: ClusterVersion = ClusterVersion(10);
    /// Adds: typed processes and Slurm options; independent start conditions; retries within their
    /// job; one account of resources for each machine; pool rules and planned drains; tasks that
    /// outlive an outage; quotas for each person; snapshots of folders.
    pub(crate) const V11: ClusterVersion = ClusterVersion(11);
    /// Adds: tickets and rounds for the results of snapshots; confirmed ends of multi-node tasks;
    /// ranks divided among machines; lending, and reclaiming idle GPUs; successors of several jobs
    /// on one node; drains that end by themselves; holds after a restore or failed prologs;
    /// notifications of schedules; surveys, histories and reboots of machines; join tokens that
    /// grant trust; the time of the last backup.
    pub(crate) const V12: ClusterVersion = ClusterVersion(12);
    /// Adds: a limit on the failed tasks of a job; the table rows of tasks; dependencies on tasks
    /// that `--resume` has added; backup schedules; remotes and temporary workers.
    /// Tasks beyond a limit give way to other users' borrowers, and are chosen by priority and age.
    /// Failed attempts are kept when a task is restarted, and stored messages are reworded.
    pub const V13: ClusterVersion = ClusterVersion(13);
    /// Adds: pools and jobs that use Azure's host names.
    /// A snapshot says which of its files came from rounds of `--sync`.
    /// Deletions by age ignore a step of the clock until it is confirmed.
    /// A pool's new identity opens the account's blob containers.
    /// A job keeps the container that was granted for `--store`.
    /// Nodes can have an operating system of their own.
    /// A remote's worker is not forgotten at its end time, so that its results can be delivered.
    pub const V14: ClusterVersion = ClusterVersion(14);
    /// Adds: stored jobs, whose inputs and results are named files in the cluster's storage.
    /// Deleting a task also deletes the row of an attempt that completed it after being given up.
    /// A job wakes an empty autoscaled pool, and the ends of its logs outlive their nodes.
    /// Accounts have core quotas, and an operator can act in any account.
    /// Removed keys and former Blob endpoints are remembered.
    pub(crate) const V15: ClusterVersion = ClusterVersion(15);
    /// Adds: the recipes and projects of stored jobs, and sealed stamps.
    /// A node remembers the packages with which it ran its start task.
    /// A faulty disk does not end a node's attempts.
    /// The tasks that one pattern of `--store` has failed share a failure group.
    pub(crate) const V16: ClusterVersion = ClusterVersion(16);
    /// Adds: a task of a stored job gives up its slots while it stores its results.
    pub const V17: ClusterVersion = ClusterVersion(17);
    /// Adds: `lote make` sets results aside, and takes local folders.
    /// A pool without a formula stores a sample only when its counts have changed.
    pub const V18: ClusterVersion = ClusterVersion(18);
    /// Adds: a task in a real folder waits for its lost machine, workers with one owner, warm tasks,
    /// observed stages, and access tokens that a restore suspends.
    pub const V19: ClusterVersion = ClusterVersion(19);
    /// Adds: a success whose files a power cut may have lost counts as a failure, and samples
    /// that show an outage.
    pub const V20: ClusterVersion = ClusterVersion(20);
    /// The version of the simulated [next build](play_next_build). Tests recognise it by its
    /// behaviour: ETags go up by two, and it has one extra command.
    #[cfg(debug_assertions)]
    pub const NEXT: ClusterVersion = ClusterVersion(NEWEST.0 + 1);
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The oldest version that this build reads.
pub const OLDEST: ClusterVersion = ClusterVersion::V8;
/// The oldest version at which this build runs tasks. An older cluster can only be upgraded.
pub const OLDEST_SERVED: ClusterVersion = ClusterVersion(NEWEST.0 - 1);
/// The newest version that this build supports.
pub const NEWEST: ClusterVersion = ClusterVersion::V20;

static IS_NEXT_BUILD: AtomicBool = AtomicBool::new(false);

/// Makes this process act as the next build, which supports one more version. For upgrade tests;
/// only in debug builds.
#[cfg(debug_assertions)]
pub fn play_next_build() {
    IS_NEXT_BUILD.store(true, Ordering::Relaxed);
}

pub(super) fn is_next_build() -> bool {
    IS_NEXT_BUILD.load(Ordering::Relaxed)
}

/// The name of this build.
pub fn software() -> &'static str {
    static NEXT: OnceLock<String> = OnceLock::new();
    if is_next_build() {
        NEXT.get_or_init(|| format!("{}.next", build_name::name()))
    } else {
        build_name::name()
    }
}

/// Maximum accepted length of a build's name, in bytes.
const BUILD_NAME_MAX: usize = 64;

/// A range of versions, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupportedVersions {
    pub oldest: ClusterVersion,
    pub newest: ClusterVersion,
}

/// The versions that this build supports.
pub fn supported() -> SupportedVersions {
    let extra_versions = u32::from(is_next_build());
    SupportedVersions { oldest: OLDEST, newest: ClusterVersion(NEWEST.0 + extra_versions) }
}

impl SupportedVersions {
    pub fn includes(&self, version: ClusterVersion) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// Checks that a build with this range, named `software`, can work in a cluster at version
    /// `cluster`.
    pub fn check(&self, software: &str, cluster: ClusterVersion) -> Result<(), Unsupported> {
        let software = software.to_owned();
        let supported = *self;
        if cluster > self.newest {
            Err(Unsupported::TooOld { cluster, software, supported })
        } else if cluster < self.oldest {
            Err(Unsupported::TooNew { cluster, software, supported })
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for SupportedVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.oldest == self.newest {
            write!(f, "only version {}", self.oldest)
        } else {
            write!(f, "versions {} to {}", self.oldest, self.newest)
        }
    }
}

/// Why a build cannot run in this cluster: it is too old or too new for the cluster version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "the cluster is at version {cluster}, but lote {software} supports {supported}: on this \
         machine, start a newer build that supports version {cluster}. A cluster's version cannot \
         be lowered; to keep a rollback possible, run `lote upgrade hold` before the next upgrade"
    )]
    TooOld { cluster: ClusterVersion, software: String, supported: SupportedVersions },
    #[error(
        "the cluster is at version {cluster}, but lote {software} supports {supported}: first \
         upgrade to a build that supports both version {cluster} and version {}, and check `lote \
         upgrade status` before you upgrade further",
        supported.oldest
    )]
    TooNew { cluster: ClusterVersion, software: String, supported: SupportedVersions },
}

/// This build's name and version range, as reported to peers.
pub fn build() -> BuildReport {
    let supported = supported();
    BuildReport {
        software: software().to_owned(),
        oldest: supported.oldest.0,
        newest: supported.newest.0,
    }
}

/// Returns the name and version range of a peer's build, if they are valid.
pub fn read_build(build: &BuildReport) -> Option<(String, SupportedVersions)> {
    let supported = SupportedVersions {
        oldest: ClusterVersion(build.oldest),
        newest: ClusterVersion(build.newest),
    };

    let is_valid = supported.oldest.0 > 0
        && supported.oldest <= supported.newest
        && build.software.len() <= BUILD_NAME_MAX
        && build.software.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then(|| (build.software.clone(), supported))
}

/// This build's name and version range as one word for a header: `0.11.0+0123abcd.20270105/8-20`.
pub fn build_text() -> String {
    let supported = supported();
    format!("{}/{}-{}", software(), supported.oldest, supported.newest)
}

/// Parses the output of [`build_text`].
pub fn parse_build_text(text: &str) -> Option<(String, SupportedVersions)> {
    let (software, range) = text.rsplit_once('/')?;
    let (oldest, newest) = range.split_once('-')?;
    let build = BuildReport {
        software: software.to_owned(),
        oldest: oldest.parse().ok()?,
        newest: newest.parse().ok()?,
    };
    read_build(&build)
}

/// One coordinator's supported versions, as it reported them when the version upgrade was proposed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionSupportReport {
    pub peer: String,
    pub supported: SupportedVersions,
}

impl Action {
    /// Whether a cluster needs this action to be founded, or to reach a version that is served.
    pub fn may_precede_upgrade(&self) -> bool {
        matches!(
            self,
            Action::AccountAdd { .. }
                | Action::ClusterInit { .. }
                | Action::CoordinatorFounded { .. }
                | Action::CoordinatorLeave { .. }
                | Action::CoordinatorLeft { .. }
                | Action::MemberAdmit { .. }
                | Action::MemberRemove { .. }
                | Action::VersionHold
                | Action::VersionRaise { .. }
                | Action::VersionRelease
        )
    }

    /// The first version at which this action may be proposed. A build that supports only older
    /// versions cannot decode the action and would stop at its log entry.
    ///
    /// It is [`OLDEST`] for all that the served versions share.
    pub fn since(&self) -> ClusterVersion {
        match self {
            Action::By { action, .. } => action.since(),
            Action::PoolAdd { spec } => specs::pool_since(spec),
            Action::JobAdd { spec } => specs::job_since(spec),
            Action::JobsMake { jobs } | Action::JobsCheck { jobs } => specs::jobs_since(jobs),
            Action::JobPatch { patch, .. } => specs::job_patch_since(patch),
            Action::TasksAdd { tasks, .. } => specs::tasks_since(tasks),
            Action::ArrayAdd { array, .. } => specs::task_since(&array.task.spec),
            Action::ScheduleAdd { spec } => specs::job_since(&spec.job),
            Action::ScheduleChange { change: ScheduleOperation::Patch(patch), .. } => {
                patch.job.as_ref().map_or(OLDEST, specs::job_since)
            }
            Action::AccessChange {
                change: AccessChange::SuspendAll { .. } | AccessChange::Enable(_),
            }
            | Action::GiveUp { .. }
            | Action::Loans { .. }
            | Action::TasksTerminate { .. }
            | Action::OwnedTokenAdd { .. }
            | Action::OwnAccountSet { .. } => ClusterVersion::V19,
            #[cfg(debug_assertions)]
            Action::Rehearse { .. } => ClusterVersion::NEXT,

            // Every version that is served has these.
            Action::AccessChange { .. }
            | Action::AccountAdd { .. }
            | Action::AccountKeys { .. }
            | Action::AccountRemove { .. }
            | Action::ApplicationChange { .. }
            | Action::Assign { .. }
            | Action::AssignGang { .. }
            | Action::AssignParts { .. }
            | Action::BackupSchedule { .. }
            | Action::BackupTaken
            | Action::Blob(_)
            | Action::CertificateChange { .. }
            | Action::ClockSet { .. }
            | Action::ClockStep { .. }
            | Action::ClusterInit { .. }
            | Action::Continue { .. }
            | Action::Coordinated { .. }
            | Action::CoordinatorFounded { .. }
            | Action::CoordinatorLeave { .. }
            | Action::CoordinatorLeft { .. }
            | Action::CoreQuotaSet { .. }
            | Action::Evict { .. }
            | Action::Facts { .. }
            | Action::HostBoot { .. }
            | Action::HostCondition { .. }
            | Action::HostDrain { .. }
            | Action::HostDrainAt { .. }
            | Action::HostDrainDue { .. }
            | Action::HostFailed { .. }
            | Action::HostForgetDue { .. }
            | Action::HostHook { .. }
            | Action::HostJoined { .. }
            | Action::HostLeft { .. }
            | Action::HostLoad { .. }
            | Action::HostLost { .. }
            | Action::HostMaintain { .. }
            | Action::HostReboot { .. }
            | Action::HostRebootDue { .. }
            | Action::HostSurvey { .. }
            | Action::HostTrust { .. }
            | Action::HostUnknown { .. }
            | Action::IdleReport { .. }
            | Action::JobBegin { .. }
            | Action::JobCheckComplete { .. }
            | Action::JobDelete { .. }
            | Action::JobDisable { .. }
            | Action::JobEnable { .. }
            | Action::JobExpire { .. }
            | Action::JobFollow { .. }
            | Action::JobRequest { .. }
            | Action::JobStart { .. }
            | Action::JobTerminate { .. }
            | Action::LeaseExpired { .. }
            | Action::LeaseSet { .. }
            | Action::LeaseSettled { .. }
            | Action::LimitEach { .. }
            | Action::LimitSet { .. }
            | Action::MakeRoom { .. }
            | Action::MemberAdmit { .. }
            | Action::MemberRemove { .. }
            | Action::NodeChange { .. }
            | Action::NodeGone { .. }
            | Action::NodeGrant { .. }
            | Action::NodePreempt { .. }
            | Action::NodeRebooted { .. }
            | Action::NodeReport { .. }
            | Action::NodeReturn { .. }
            | Action::NodeRevoke { .. }
            | Action::NodesRemove { .. }
            | Action::Output { .. }
            | Action::PersonChange { .. }
            | Action::PoolAutoScale { .. }
            | Action::PoolDelete { .. }
            | Action::PoolMachines { .. }
            | Action::PoolPatch { .. }
            | Action::PoolResize { .. }
            | Action::PoolRulesSet { .. }
            | Action::PoolScaled { .. }
            | Action::PoolSettled { .. }
            | Action::PoolSpread { .. }
            | Action::PoolStopResize { .. }
            | Action::PoolWoken { .. }
            | Action::PoolsSampled { .. }
            | Action::Preempt { .. }
            | Action::PreparationsRemove { .. }
            | Action::Recalled { .. }
            | Action::ReimageAllow { .. }
            | Action::RemoteChange { .. }
            | Action::Report { .. }
            | Action::RestoredJobs { .. }
            | Action::Resume { .. }
            | Action::RetentionSet { .. }
            | Action::RetryDue { .. }
            | Action::ScheduleChange { .. }
            | Action::ScheduleCheck { .. }
            | Action::Storing { .. }
            | Action::TaskDelete { .. }
            | Action::TaskPut { .. }
            | Action::TaskReactivate { .. }
            | Action::TaskRequeue { .. }
            | Action::TaskTerminate { .. }
            | Action::TokenAdd { .. }
            | Action::TokenRevoke { .. }
            | Action::TrustTokenAdd { .. }
            | Action::TurnsSet { .. }
            | Action::VersionHold
            | Action::VersionRaise { .. }
            | Action::VersionRelease => OLDEST,
        }
    }
}

/// The next step for the cluster version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradePlan {
    /// No coordinator reports support for a newer version.
    Newest,
    /// The cluster could be raised to this version, but upgrades are on hold.
    Held(ClusterVersion),
    /// The upgrade waits until the coordinators in `until` support `to`. Each comes with its
    /// supported range (`None` if not reported).
    Waits {
        to: ClusterVersion,
        until: Vec<(String, Option<SupportedVersions>)>,
    },
    Raise {
        to: ClusterVersion,
        witnesses: Vec<VersionSupportReport>,
    },
}

/// Decides whether the cluster version can be raised. `reported` holds the version ranges that the
/// coordinators have just reported. `current` is `None` until the cluster has recorded its first
/// version.
pub fn plan_upgrade<'a>(
    current: Option<ClusterVersion>,
    is_held: bool,
    coordinators: impl Iterator<Item = &'a str>,
    reported: &BTreeMap<String, SupportedVersions>,
) -> UpgradePlan {
    let ranges: Vec<(&str, Option<SupportedVersions>)> =
        coordinators.map(|peer| (peer, reported.get(peer).copied())).collect();
    let known_ranges = || ranges.iter().filter_map(|(_, supported)| *supported);
    let newest = known_ranges().map(|supported| supported.newest);
    let Some(highest) = newest.clone().max() else { return UpgradePlan::Newest };
    let Some(common) = newest.min() else { return UpgradePlan::Newest };
    if Some(highest) <= current {
        return UpgradePlan::Newest;
    }

    let is_complete = ranges.iter().all(|(_, supported)| supported.is_some());
    if !is_complete
        || Some(common) <= current
        || known_ranges().any(|supported| supported.oldest > common)
    {
        let lacks_support = |supported: &Option<SupportedVersions>| {
            supported.is_none_or(|range| !range.includes(highest))
        };
        let until = ranges.iter().filter(|(_, supported)| lacks_support(supported));
        let until = until.map(|(peer, supported)| ((*peer).to_owned(), *supported)).collect();
        return UpgradePlan::Waits { to: highest, until };
    }

    if is_held {
        return UpgradePlan::Held(common);
    }

    let to_report = |(peer, supported): &(&str, Option<SupportedVersions>)| {
        Some(VersionSupportReport { peer: (*peer).to_owned(), supported: (*supported)? })
    };
    UpgradePlan::Raise { to: common, witnesses: ranges.iter().filter_map(to_report).collect() }
}

fn refuse(code: Code, detail: impl Into<String>) -> Refusal {
    Refusal::new(RefusalCode::Membership(code)).because(detail)
}

/// Queries about the version.
impl Cluster {
    /// The version whose rules are in force.
    pub fn version(&self) -> ClusterVersion {
        self.recorded_version().unwrap_or(OLDEST)
    }

    /// The recorded cluster version; `None` until the cluster has recorded one.
    pub fn recorded_version(&self) -> Option<ClusterVersion> {
        self.members.recorded_version()
    }

    /// The time at which upgrades were put on hold; `None` if they are not on hold.
    pub fn version_held(&self) -> Option<Timestamp> {
        self.members.version_held_since()
    }

    /// The build name that an upgrade test recorded, if any.
    pub fn rehearsed(&self) -> Option<&str> {
        self.members.rehearsed()
    }
}

impl Cluster {
    /// Refuses an action that needs a newer cluster version. This is only a safeguard: the engine
    /// never proposes such an action.
    pub(super) fn check_action_version(&self, action: &Action) -> Result<(), Refusal> {
        let version = self.version();
        let since = if version < OLDEST_SERVED {
            action.since().max(first_version(action))
        } else {
            action.since()
        };
        if since <= version {
            return Ok(());
        }

        let detail = format!("this needs cluster version {since}; the cluster is at {version}");
        Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(detail))
    }

    pub(super) fn raise_version(
        &mut self,
        context: &mut ApplyContext,
        to: ClusterVersion,
        witnesses: &[VersionSupportReport],
    ) -> Reply {
        if Some(to) <= self.recorded_version() {
            return Ok(CommandOutcome::Done);
        }

        if let Some(since) = self.members.version_held_since() {
            let detail =
                StoredMessage::UpgradeHeld { current: self.version(), since }.text(context.version);
            return Err(refuse(Code::VersionHeld, detail));
        }

        // Check every current coordinator: one may have joined, or changed its build, since the
        // reports (`witnesses`) were collected.
        for member in self.coordinators() {
            let witness = witnesses.iter().find(|witness| witness.peer == member.peer);
            if !witness.is_some_and(|witness| witness.supported.includes(to)) {
                let detail = format!(
                    "coordinator `{}` has not said that it supports version {to}",
                    member.name
                );
                return Err(refuse(Code::VersionNotSupported, detail));
            }
        }

        if self.version() < since::USAGE && to >= since::USAGE {
            self.usage.start_tracking(context.now);
        }
        if to >= since::RESOURCE_CLAIMS {
            self.jobs.begin_new_claims(context, self.counters.last_job());
        }
        if to >= since::LENDING {
            self.jobs.begin_lending(context, self.counters.last_job());
        }
        if to >= since::LATE_REMOTE_RESULTS {
            self.hosts.index_forget_deadlines(to);
        }

        self.members.record_version(context, to);
        Ok(CommandOutcome::Done)
    }
}
