//! The core of the state machine: the `Cluster` struct, and the steps of applying a command.
//!
//! Applying a command has three parts. The action itself changes records through `change_*` helpers
//! that write the row and move the index entries. Then *settling* checks every job, node and pool
//! that was touched and makes the follow-up changes (a job without live tasks becomes disabled or
//! completed, a drained node leaves, a pool at its target becomes steady), until none is left.
//! Finally the counters are written. So each rule of the kind "as soon as" is in one place,
//! whichever action triggers it.

use super::accounts::audit::AuditIndex;
use super::applying::apply_context::ApplyContext;
use super::applying::idempotency::ReplyCache;
use super::applying::long_operations::CursorRecord;
use super::attempts::containers::ContainerRecord;
use super::attempts::gang_ends::GangEnd;
use super::attempts::gangs::Gang;
use super::attempts::idle_gpus::IdleParts;
use super::attempts::rank_divisions::TaskPart;
use super::attempts::restarts::RestartRecord;
use super::backups::BackupSchedules;
use super::blobs::BlobCatalog;
use super::cluster_version::{Unsupported, UpgradeState};
use super::collections::dense_map::DenseMap;
use super::command::{Action, CursorKey};
use super::index::{
    Deadline, IndexedAccount, IndexedHost, IndexedJob, IndexedNode, IndexedPool, IndexedSchedule,
    TaskIndexEntry, VisibleTaskState,
};
use super::jobs::element_numbers::ElementNumbers;
use super::jobs::failures::FailureIndex;
use super::jobs::job_dependencies::Followers;
use super::jobs::unfit_hosts::UnfitHosts;
use super::members::Membership;
use super::members::hook_faults::HookFaults;
use super::members::lease_length::LeaseSetting;
use super::members::reboots::{BootRecord, PendingReboot};
use super::members::worker_history::HostEventLog;
use super::people::Person;
use super::people::known_people::PersonRecord;
use super::people::recent_usage::FairShareRules;
use super::people::usage_ledger::TaskRunTimes;
use super::persistence::keys;
use super::persistence::write_batch::WriteBatch;
use super::pools::ResizeRequest;
use super::pools::resources::ResourceAccounting;
use super::records::{AwaitedEnd, ChoreRecord, HostRecord, SubtaskRecord, TaskPlace, TaskRecord};
use super::remotes::Remotes;
use super::reply::{RecordVersion, Refusal, RefusalCode};
use super::tasks::RequestedConstraints;
use super::tasks::task_events::TaskLifecycleEvent;
use super::tasks::task_records::TaskRecords;
use super::tasks::task_set::TaskBitSet;
use super::{Command, Reply};
use lote_types::model::{
    AccountId, Attempt, AttemptRef, HostKey, IdleQuestion, JobKey, NodeKey, PoolId, PoolKey,
    ScheduleKey, TaskKey, Timestamp,
};
use lote_types::protocol::host::{KillReason, TaskDirectory};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A command's position in the log, and its time by the leader's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogStamp {
    /// Index of the Raft entry; several commands share one.
    pub index: u64,
    pub now: Timestamp,
}

/// A notification of a state change, for the leader's I/O tasks. Events are only hints: everything
/// can be derived from the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateEvent {
    PoolAdded(PoolKey),
    PoolChanged(PoolKey),
    PoolRemoved(PoolKey),
    HostsChanged,
    /// The host was drained because of a fault.
    HostFailed(HostKey),
    /// The pool may have tasks to dispatch now, because tasks became ready or slots became free.
    Dispatch(PoolKey),
    JobChanged(JobKey),
    ScheduleChanged(ScheduleKey),
    /// An operation too large for one log entry is unfinished; the leader must propose `Continue`.
    CursorPending(CursorKey),
    /// The host of this node should end an attempt, started or not, and report it.
    Kill {
        node: NodeKey,
        attempt: AttemptRef,
        reason: KillReason,
    },
    /// Ask the node's host whether the attempt is still idle.
    ConfirmIdle {
        node: NodeKey,
        attempt: AttemptRef,
        question: IdleQuestion,
    },
    WallClock {
        node: NodeKey,
        attempt: AttemptRef,
        wall_clock_ms: Option<u64>,
    },
    /// The retention time or the retry limit of a running attempt changed.
    Limits {
        node: NodeKey,
        attempt: AttemptRef,
        retention_ms: Option<u64>,
        last_try: bool,
    },
    Clean {
        node: NodeKey,
        directory: TaskDirectory,
    },
    NodeGranted(NodeKey),
    /// The node's host must be ordered to wipe and release the node now.
    NodeLeaving(NodeKey),
    RetryAt {
        task: TaskKey,
        at: Timestamp,
    },
    /// The host should give this attempt back if it has not started it.
    Recall {
        node: NodeKey,
        attempt: AttemptRef,
    },
    /// Tells the pool's dispatcher that this node can take more tasks: a task ended there, or the
    /// node became ready.
    NodeFreed {
        pool: PoolKey,
        node: NodeKey,
    },
    /// The node was removed.
    NodeRemoved {
        pool: PoolKey,
        node: NodeKey,
    },
    /// The cluster's members, or the accounts whose storage they serve, must be read again.
    MembersChanged,
    /// The leader must send these attempts to the node's host.
    Launch {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    /// A task event for users and programs that watch tasks; the leader itself does not act on it.
    Task(Box<TaskLifecycleEvent>),
}

/// Why stored rows could not be loaded into memory.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("the stored record with the key {key} is invalid: {why}")]
    Row { key: String, why: String },
    #[error("{0}")]
    Inconsistent(String),
    /// The rows are intact, but this build does not support their version.
    #[error(transparent)]
    Version(#[from] Unsupported),
}

/// The cluster's clock, and the last key or ETag issued of each kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClockAndCounters {
    /// The latest timestamp of any applied command.
    pub clock: Timestamp,
    pub last_account: AccountId,
    pub last_host: HostKey,
    pub last_pool: PoolKey,
    pub last_node: NodeKey,
    pub last_job: JobKey,
    pub last_task: TaskKey,
    pub last_etag: u64,
}

/// A removed node. Its ids are kept for the `nodeInfo` of tasks that ran on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DepartedNode {
    pub pool: PoolId,
    pub id: String,
}

/// The replicated state.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    pub(super) meta: ClockAndCounters,
    pub(super) accounts: BTreeMap<AccountId, IndexedAccount>,
    pub(super) hosts: BTreeMap<HostKey, IndexedHost>,
    pub(super) peers: BTreeMap<String, HostKey>,
    /// The last records of the latest temporary hosts that have been forgotten.
    pub(super) forgotten_hosts: BTreeMap<HostKey, HostRecord>,
    pub(super) remotes: Remotes,
    pub(super) pools: BTreeMap<PoolKey, IndexedPool>,
    pub(super) nodes: DenseMap<NodeKey, IndexedNode>,
    /// The latest [`super::pools::nodes::DEPARTED_MAX`] removed nodes.
    pub(super) departed_nodes: BTreeMap<NodeKey, DepartedNode>,
    /// The hosts of those that were removed since cluster version 12.
    pub(super) departed_hosts: BTreeMap<NodeKey, HostKey>,
    /// Jobs are boxed to save memory: with ascending keys, the B-tree's nodes stay half empty.
    pub(super) jobs: BTreeMap<JobKey, Box<IndexedJob>>,
    pub(super) element_numbers: ElementNumbers,
    pub(super) job_dependents: Followers,
    /// Maps each job to its retries. The job itself may have been deleted.
    pub(super) retries: BTreeMap<JobKey, BTreeSet<JobKey>>,
    pub(super) schedules: BTreeMap<ScheduleKey, IndexedSchedule>,
    /// The last key given to a schedule.
    pub(super) last_schedule: ScheduleKey,
    pub(super) tasks: TaskRecords,
    /// The job preparation and release tasks of all jobs.
    pub(super) chores: BTreeMap<TaskKey, ChoreRecord>,
    /// Multi-node tasks.
    pub(super) gangs: BTreeMap<TaskKey, Gang>,
    pub(super) gang_ends: BTreeMap<TaskKey, GangEnd>,
    /// The parts of each task whose latest attempt was divided among machines.
    pub(super) divisions: BTreeMap<TaskKey, BTreeMap<NodeKey, TaskPart>>,
    pub(super) idle_tasks: BTreeMap<TaskKey, IdleParts>,
    /// The attempt of each task that has given up its slots, and only stores its results.
    pub(super) storing: BTreeMap<TaskKey, Attempt>,
    /// The latest attempt of each task that has declared itself warm.
    pub(super) warm_attempts: BTreeMap<TaskKey, Attempt>,
    /// An index of the tasks that each warm attempt has borrowed.
    pub(super) loans: BTreeMap<(JobKey, AttemptRef), TaskBitSet>,
    /// The warm task in which each borrowed task has ended.
    pub(super) ran_in: BTreeMap<TaskKey, TaskKey>,
    /// When each job was free to start, if that was after its submission.
    pub(super) eligible_since: BTreeMap<JobKey, Timestamp>,
    /// The last job that was made before cluster version 12, once the cluster is at that version.
    pub(super) last_job_before_lending: Option<JobKey>,
    /// The subtasks of multi-node tasks, one per node.
    pub(super) subtasks: BTreeMap<TaskKey, SubtaskRecord>,
    /// Container records of the latest attempts of containerised tasks, including subtasks and
    /// preparation and release tasks.
    pub(super) containers: BTreeMap<TaskKey, ContainerRecord>,
    pub(super) cursors: BTreeMap<CursorKey, CursorRecord>,
    pub(super) deadlines: BTreeSet<(Timestamp, Deadline)>,
    pub(super) reply_cache: ReplyCache,
    /// Sequence counter for serving jobs round-robin; only a hint, and not stored.
    pub(super) round_robin_counter: u64,
    pub(super) blobs: BlobCatalog,
    pub(super) resource_accounting: ResourceAccounting,
    /// Per-user cap for each named limit, such as `gpus`.
    pub(super) user_limits: BTreeMap<String, u32>,
    /// The record of each known user, by user name.
    pub(super) person_records: BTreeMap<String, PersonRecord>,
    /// How long accounts keep jobs that have ended, in milliseconds.
    pub(super) retentions: BTreeMap<AccountId, u64>,
    pub(super) fair_share_rules: FairShareRules,
    /// Users whose usage rows must be written at the end of the command.
    pub(super) people_changed: Vec<(AccountId, Person)>,
    pub(super) failures: FailureIndex,
    /// Restart counts and causes. Only tasks that have restarted have an entry.
    pub(super) restarts: BTreeMap<TaskKey, RestartRecord>,
    pub(super) unfit_hosts: BTreeMap<JobKey, UnfitHosts>,
    pub(super) hook_faults: BTreeMap<HostKey, HookFaults>,
    pub(super) host_histories: BTreeMap<HostKey, HostEventLog>,
    pub(super) boots: BTreeMap<HostKey, BootRecord>,
    pub(super) reboots: BTreeMap<HostKey, PendingReboot>,
    pub(super) last_backup: Option<Timestamp>,
    pub(super) backup_schedules: BackupSchedules,
    /// An index of the jobs whose start conditions have a `cluster_hold`.
    pub(super) cluster_holds: BTreeSet<JobKey>,
    /// The host lease that an operator has set; `None` while the cluster still uses its initial
    /// lease length.
    pub(super) lease: Option<LeaseSetting>,
    pub(super) clock_correction: super::clock_correction::ClockCorrection,
    pub(super) unconfirmed_steps_ms: u64,
    pub(super) membership: Membership,
    pub(super) former_blob_endpoints: Vec<String>,
    pub(super) upgrade: UpgradeState,
    pub(super) audit: AuditIndex,
    /// Whether users may reimage nodes.
    pub(super) reimage_allowed: bool,
    /// The Raft voters as of the last entry; see [`Cluster::set_voters`].
    pub(super) voters: Vec<BTreeSet<u64>>,
}

impl Cluster {
    pub fn new() -> Cluster {
        Cluster::default()
    }

    /// Containers, blobs and staged blocks.
    pub fn blobs(&self) -> &BlobCatalog {
        &self.blobs
    }

    /// Applies one committed command. Never panics, and never touches more than
    /// [`RECORDS_MAX`](super::applying::apply_context::RECORDS_MAX) records. A command must not refer to
    /// another account's records: names are looked up inside the command's account, and keys come
    /// only from the coordinator's own code.
    pub fn apply(&mut self, stamp: LogStamp, command: &Command, batch: &mut WriteBatch) -> Reply {
        let previous_clock = self.meta.clock;
        let has_leapt = self.advance_clock(stamp.now);
        let mut context =
            ApplyContext::new(self.meta.clock, stamp.index, self.version(), command.account, batch);

        if has_leapt {
            self.record_leap(&mut context, previous_clock);
        }
        self.sample_outage(&mut context, previous_clock);

        if let Some(reply) = self.reply_cache.find(command, self.version()) {
            batch.put_counters(&self.meta);
            return reply;
        }

        let reply = self.apply_action(&mut context, &command.action);
        self.settle(&mut context);
        self.tasks.tidy(self.meta.last_task);
        self.reply_cache.remember(&mut context, command, &reply);
        batch.put_counters(&self.meta);
        reply
    }

    fn apply_action(&mut self, context: &mut ApplyContext, action: &Action) -> Reply {
        self.check_action_version(action)?;

        match action {
            Action::AccountAdd { name, keys } => self.add_account(context, name, keys),
            Action::AccountKeys { change } => self.change_keys(context, change),
            Action::AccountRemove { name } => self.remove_account(context, name),
            Action::CoreQuotaSet { cores } => self.set_core_quota(context, *cores),
            Action::AccessChange { change } => self.change_access(context, change),
            Action::By { deed, action } => {
                let outcome = self.apply_action(context, action)?;
                self.record_audited_change(context, deed);
                Ok(outcome)
            }
            Action::CertificateChange { change } => self.change_certificates(context, change),
            Action::JobsMake { jobs } => self.create_jobs(context, jobs),
            Action::JobsCheck { jobs } => self.dry_run_create_jobs(context, jobs),
            Action::JobFollow { job, others } => self.follow_jobs(context, job, others),
            Action::JobStart { job, change } => self.change_start(context, job, change),
            Action::JobBegin { job } => self.begin_job(context, *job),
            Action::JobRequest { job, request } => {
                self.request_resources(context, job, &(**request).clone().into())
            }
            Action::LimitSet { name, most: limit } => self.set_limit(context, name, *limit),
            Action::LimitEach { name, each: per_user } => {
                self.set_user_limit(context, name, *per_user)
            }
            Action::TurnsSet { rules } => self.set_fair_share_rules(context, *rules),
            Action::RetentionSet { keep_ms } => self.set_retention(context, *keep_ms),
            Action::HostMaintain { peer, begins } => {
                self.set_maintenance_on_request(context, peer, *begins)
            }
            Action::PersonChange { name, change } => self.change_person(context, name, *change),
            Action::HostSurvey { host, survey } => self.record_host_survey(context, *host, survey),
            Action::HostCondition { host, condition } => {
                self.record_host_condition(context, *host, condition)
            }
            Action::HostLoad { host, load } => self.record_host_load(context, *host, *load),
            Action::HostTrust { peer, is_trusted } => self.trust_host(context, peer, *is_trusted),
            Action::PoolAdd { spec } => self.add_pool(context, spec),
            Action::ApplicationChange { application, change } => {
                self.change_application(context, application, change)
            }
            Action::PoolPatch { pool, condition, patch } => {
                self.patch_pool(context, pool, condition, patch)
            }
            Action::PoolResize { pool, condition, dedicated, low_priority, timeout, option } => {
                let resize = ResizeRequest {
                    dedicated: *dedicated,
                    low_priority: *low_priority,
                    timeout: *timeout,
                    option: *option,
                };
                self.resize_pool(context, pool, condition, resize)
            }
            Action::PoolStopResize { pool, condition } => {
                self.stop_resize(context, pool, condition)
            }
            Action::PoolAutoScale { pool, condition, change } => {
                self.change_scaling(context, pool, condition, change.as_deref())
            }
            Action::PoolScaled { pool, revision, run, targets, option } => {
                self.apply_scaling_run(context, *pool, *revision, run, *targets, *option)
            }
            Action::PoolWoken { pool, revision, run, targets, option } => {
                self.wake_pool(context, *pool, *revision, run, *targets, *option)
            }
            Action::PoolsSampled { samples } => self.sample_pools(context, samples),
            Action::PoolDelete { pool, condition } => self.delete_pool(context, pool, condition),
            Action::PoolSettled { pool, errors } => self.finish_resize(context, *pool, errors),
            Action::HostJoined { peer, name, boot, capacity, address, software, machine } => {
                machine.iter().try_for_each(|machine| self.check_host(peer, machine))?;
                let joining = super::pools::hosts::ReportedHost {
                    peer,
                    name,
                    boot: *boot,
                    capacity,
                    address,
                    software,
                };
                self.join_host(context, &joining)
            }
            Action::HostLeft { host } => self.leave_host(context, *host),
            Action::HostForgetDue { host } => self.forget_host_if_due(context, *host),
            Action::RemoteChange { remote, change } => self.change_remote(context, remote, change),
            Action::HostUnknown { host } => self.mark_host_unknown(context, *host),
            Action::HostLost { host } => self.mark_host_lost(context, *host),
            Action::NodeGrant { pool, host, node_id, dedicated } => {
                self.grant_node(context, *pool, *host, node_id, *dedicated)
            }
            Action::NodeRevoke { node, option } => self.revoke_node(context, *node, *option),
            Action::NodeGone { node } => self.node_gone(context, *node),
            Action::NodePreempt { node } => self.preempt_node(context, *node),
            Action::NodeReturn { node, host } => self.return_node(context, *node, *host),
            Action::NodeRebooted { node, asked } => self.node_rebooted(context, *node, *asked),
            Action::NodeChange { pool, node, change } => {
                self.change_node(context, pool, node, *change)
            }
            Action::PreparationsRemove { job } => self.remove_preparations(context, *job),
            Action::ReimageAllow { is_allowed } => self.allow_reimage(context, *is_allowed),
            Action::NodeReport { node, phase, start_task, errors } => {
                self.report_node(context, *node, *phase, start_task.as_deref(), errors)
            }
            Action::JobAdd { spec } => self.add_job(context, spec),
            Action::JobPatch { job, condition, patch } => {
                self.patch_job(context, job, condition, patch)
            }
            Action::JobDisable { job, condition, tasks } => {
                self.disable_job(context, job, condition, *tasks)
            }
            Action::JobEnable { job, condition } => self.enable_job(context, job, condition),
            Action::JobTerminate { job, condition, reason, force } => {
                self.terminate_job(context, job, condition, reason.as_deref(), *force)
            }
            Action::JobDelete { job, condition, force } => {
                self.delete_job(context, job, condition, *force)
            }
            Action::JobExpire { job } => self.expire_job(context, *job),
            Action::JobCheckComplete { job } => self.check_empty_job(context, *job),
            Action::TasksAdd { job, tasks } => self.add_tasks(context, job, tasks),
            Action::ArrayAdd { job, array } => self.add_array(context, job, array),
            Action::TaskPut {
                job,
                task,
                condition,
                max_wall_clock,
                retention,
                max_retry_count,
            } => {
                let constraints = RequestedConstraints {
                    max_wall_clock: *max_wall_clock,
                    retention: *retention,
                    retries: *max_retry_count,
                };
                self.put_task(context, job, task, condition, constraints)
            }
            Action::TaskTerminate { job, task, condition } => {
                self.terminate_task(context, job, task, condition)
            }
            Action::TasksTerminate { job, tasks } => self.terminate_tasks(context, job, tasks),
            Action::Loans { borrower, change } => self.change_loans(context, *borrower, change),
            Action::TaskReactivate { job, task, condition } => {
                self.reactivate_task(context, job, task, condition)
            }
            Action::TaskRequeue { job, task, condition } => {
                self.requeue_task(context, job, task, condition)
            }
            Action::TaskDelete { job, task, condition } => {
                self.delete_task(context, job, task, condition)
            }
            Action::Assign { node, tasks } => self.assign(context, *node, tasks),
            Action::AssignGang { task, nodes } => self.assign_gang(context, *task, nodes),
            Action::Coordinated { node, attempts } => {
                self.finish_coordination(context, *node, attempts)
            }
            Action::Recalled { node, attempts } => self.requeue_recalled(context, *node, attempts),
            Action::Preempt { node, priority, attempts } => {
                self.preempt(context, *node, *priority, attempts)
            }
            Action::Report { node, attempts } => self.apply_reports(context, *node, attempts),
            Action::Evict { manager, victim } => self.evict(context, *manager, *victim),
            Action::Facts { attempts } => self.record_attempt_details(context, attempts),
            Action::NodesRemove { pool, condition, nodes, timeout, option } => {
                self.remove_nodes(context, pool, condition, nodes, *timeout, *option)
            }
            Action::RetryDue { tasks } => self.retry_due(context, tasks),
            Action::Continue { cursor } => self.continue_cursor(context, *cursor),
            Action::Blob(action) => self.change_blobs(context, action),
            Action::ClusterInit { settings } => self.init_cluster(context, settings),
            Action::TokenAdd { token, secret_hash, role, expires, uses, note } => {
                let record = super::TokenRecord {
                    id: *token,
                    secret_hash: *secret_hash,
                    role: *role,
                    made: context.now,
                    expires: *expires,
                    uses_left: *uses,
                    revoked: false,
                    note: note.clone(),
                };
                self.add_token(context, record)
            }
            Action::TrustTokenAdd { token, secret_hash, expires, note } => {
                self.add_trust_token(context, *token, *secret_hash, *expires, note)
            }
            Action::OwnedTokenAdd { token } => self.add_owned_token(context, token),
            Action::OwnAccountSet { is_own } => self.set_own_account(context, *is_own),
            Action::TokenRevoke { token } => self.revoke_token(context, *token),
            Action::MemberAdmit { token, admission, replacing } => {
                self.admit_member(context, token.as_ref(), admission, *replacing)
            }
            Action::MemberRemove { peer } => self.remove_member(context, peer),
            Action::CoordinatorFounded { admission, member } => {
                self.become_sole_coordinator(context, admission, *member)
            }
            Action::ScheduleAdd { spec } => self.add_schedule(context, spec),
            Action::ScheduleChange { schedule, condition, change } => {
                self.change_schedule_named(context, schedule, condition, change)
            }
            Action::ScheduleCheck { schedule } => self.check_schedule(context, *schedule),
            Action::VersionRaise { to, witnesses } => self.raise_version(context, *to, witnesses),
            Action::VersionHold => self.hold_version(context),
            Action::VersionRelease => self.release_version(context),
            Action::AssignParts { task, parts } => self.assign_parts(context, *task, parts),
            Action::IdleReport { node, report } => self.apply_idle_report(context, *node, report),
            Action::Storing { node, attempt, started } => {
                self.begin_storing(context, *node, *attempt, *started)
            }
            Action::MakeRoom { job, attempts } => self.preempt_for_job(context, *job, attempts),
            Action::PoolRulesSet { pool, patch } => self.set_pool_rules(context, pool, patch),
            Action::HostDrainAt { peer, at, reason } => self.plan_drain(context, peer, *at, reason),
            Action::HostDrainDue { host } => self.begin_planned_drain(context, *host),
            Action::LeaseExpired { host } => self.lease_expired(context, *host),
            Action::GiveUp { attempts } => self.give_up_runs(context, attempts),
            Action::Resume { node, boot, attempts } => self.resume(context, *node, *boot, attempts),
            Action::ClockSet { to } => self.set_clock(context, *to),
            Action::ClockStep { to } => self.step_clock(context, *to),
            Action::LeaseSet { lease_ms } => self.set_lease(context, *lease_ms),
            Action::LeaseSettled { revision } => self.settle_lease(context, *revision),
            Action::HostFailed { host, reason } => self.drain_failed_host(context, *host, reason),
            Action::HostHook { host, report } => self.apply_hook_report(context, *host, report),
            Action::HostBoot { host, report } => self.apply_boot_report(context, *host, report),
            Action::HostReboot { peer, reason } => {
                self.request_reboot(context, peer, reason.as_deref())
            }
            Action::HostRebootDue { host } => self.issue_reboot(context, *host),
            Action::BackupTaken => self.record_backup(context),
            Action::BackupSchedule { peer, change } => {
                self.change_backup_schedule(context, peer, change)
            }
            Action::RestoredJobs { jobs, are_held } => {
                self.set_restore_holds(context, jobs, *are_held)
            }
            Action::PoolSpread { pool } => self.convert_to_per_machine(context, pool),
            Action::PoolMachines { pool } => self.resize_per_machine_pool(context, *pool),
            #[cfg(debug_assertions)]
            Action::Rehearse { software } => self.rehearse(context, software),
            Action::CoordinatorLeave { peer } => self.leave_coordinator(context, peer),
            Action::CoordinatorLeft { peer } => self.coordinator_left(context, peer),
            Action::HostDrain { peer, forced } => self.drain_host(context, peer, *forced),
            Action::Output { producer, peer, put } => {
                self.check_producer(producer, peer)?;
                if !matches!(**put, super::blobs::BlobAction::Put { .. }) {
                    return Err(RefusalCode::InvalidPropertyValue.into());
                }
                self.change_blobs(context, put)
            }
        }
    }

    /// Makes the follow-up changes for every record that the command touched, until none is left.
    fn settle(&mut self, context: &mut ApplyContext) {
        loop {
            if let Some(job) = context.managers.pop_first() {
                self.on_manager_ended(context, job);
            } else if let Some((job, action)) = context.exits.pop_first() {
                self.exit_job(context, job, action);
            } else if let Some(job) = context.deliveries.pop_first() {
                self.settle_deliveries(context, job);
            } else if let Some(task) = context.gates.pop_first() {
                self.settle_gate(context, task);
            } else if let Some(job) = context.gated_jobs.pop_first() {
                self.recheck_gates(context, job);
            } else if let Some(task) = context.gangs.pop_first() {
                self.settle_gang(context, task);
            } else if let Some(job) = context.jobs.pop_first() {
                self.settle_loans(context, job);
                self.settle_job(context, job);
            } else if let Some(schedule) = context.schedules.pop_first() {
                self.settle_schedule(context, schedule);
            } else if let Some(node) = context.nodes.pop_first() {
                self.settle_node(context, node);
            } else if let Some(pool) = context.pools.pop_first() {
                self.settle_pool(context, pool);
            } else {
                break;
            }
        }

        while let Some(node) = context.node_rows.pop_first() {
            if let Some(node) = self.nodes.get(node) {
                context.put(keys::node(node.record.account, node.record.key), &node.record);
            }
        }

        self.write_array_segments(context);
        self.write_recent_usage(context);
        self.write_ledger_entries(context);

        while let Some((node, pool)) = context.freed.pop_first() {
            context.event(StateEvent::NodeFreed { pool, node });
            context.dispatch.insert(pool);
        }

        self.wake_planned_pools(context);
        while let Some(pool) = context.dispatch.pop_first() {
            context.event(StateEvent::Dispatch(pool));
        }
    }

    /// Returns a new version (ETag and modification time) for a record.
    pub(super) fn next_version(&mut self, context: &ApplyContext) -> RecordVersion {
        self.meta.last_etag += self.etag_step();
        RecordVersion { etag: self.meta.last_etag, modified: context.now }
    }

    pub(super) fn account_mut(&mut self, id: AccountId) -> Result<&mut IndexedAccount, Refusal> {
        self.accounts.get_mut(&id).ok_or_else(|| Refusal::new(RefusalCode::AccountNotFound))
    }

    /// Changes a task: writes its row, updates its index entries, and marks its job and node for
    /// follow-up changes (`settle`).
    pub(super) fn change_task(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        change: impl FnOnce(&mut TaskRecord),
    ) {
        let Some(task) = self.tasks.get_mut(key) else { return };

        let storing = self.storing.get(&key).copied();
        let before = TaskIndexEntry::new(task, storing);
        let started = task.started;
        let previous_state = task.place;

        change(task);
        task.record_retry_start(started);

        let after = TaskIndexEntry::new(task, storing);
        let run = TaskRunTimes::from_task(task, started);
        let account = task.account;
        let job = task.job;
        // An attempt that was given up may still be resumed, and then takes no slots either.
        let has_stored = storing.is_some_and(|attempt| attempt != task.attempt)
            || (storing.is_some() && after.held.is_none() && task.ending != Some(AwaitedEnd::Lost));
        let became_ready = task.place == TaskPlace::Ready && previous_state != TaskPlace::Ready;
        let has_moved = (before.visible_state, before.held.is_some())
            != (after.visible_state, after.held.is_some());
        let awaited_id = (has_moved && !self.job_dependents.is_empty()).then(|| task.id.clone());

        context.put(keys::task(account, key), &*task);
        if let Some(first) =
            self.jobs.get_mut(&job).and_then(|job| job.arrays.allocated()?.set_apart(key))
        {
            context.stretches.insert((account, job, first));
        }

        if matches!(after.visible_state, VisibleTaskState::Succeeded | VisibleTaskState::Failed) {
            self.tasks.mark_changed(key);
        }
        if before.dependent && !after.dependent {
            self.unwatch(job, key);
        }

        self.record_task_usage(context, run, &before, Some(&after));
        self.update_task_indexes(key, job, Some(before), Some(after));
        if became_ready && self.job(job).is_some_and(|job| job.spec.start.is_some()) {
            context.gates.insert(key);
        }

        if let Some(id) = awaited_id {
            self.notify_of_task_change(context, job, &id);
        }
        if has_moved {
            self.forget_idle(context, account, key);
        }
        if has_stored {
            self.forget_storing(context, account, key);
        }
        if self.gangs.contains_key(&key) {
            context.gangs.insert(key);
        }

        self.mark_job_and_nodes(
            context,
            job,
            before.held.map(|(node, _)| node),
            after.held.map(|(node, _)| node),
        );
    }

    /// Marks a job, and the nodes that its task left or moved to, for follow-up changes (`settle`).
    pub(super) fn mark_job_and_nodes(
        &self,
        context: &mut ApplyContext,
        job: JobKey,
        old_node: Option<NodeKey>,
        new_node: Option<NodeKey>,
    ) {
        context.jobs.insert(job);
        context.nodes.extend(new_node);

        let Some(node) = old_node else { return };
        context.nodes.insert(node);
        if old_node != new_node
            && let Some(record) = self.nodes.get(node)
        {
            context.freed.insert((node, record.record.pool));
        }
    }
}
