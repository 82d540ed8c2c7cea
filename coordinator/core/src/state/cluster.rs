//! The core of the state machine: the `Cluster` struct, and the steps of applying a command.
//!
//! Applying a command has three parts. The action itself changes records through `change_*` helpers
//! that write the row and move the index entries. Then *settling* checks every job, node and pool
//! that was touched and makes the follow-up changes (a job without live tasks becomes disabled or
//! completed, a drained node leaves, a pool at its target becomes steady), until none is left.
//! Finally the counters are written. So each rule of the kind "as soon as" is in one place,
//! whichever action triggers it.

use super::accounts::audit::AuditLog;
use super::batch::Batch;
use super::blobs::Blobs;
use super::command::{Action, CursorKey};
use super::cursors::CursorRecord;
use super::idempotency::ReplyCache;
use super::index::{
    Account, Deadline, Host, Job, Node, Pool, Schedule, ShownState, TaskIndexEntry,
};
use super::jobs::element_numbers::ElementNumbers;
use super::jobs::failures::Failures;
use super::jobs::following::Followers;
use super::jobs::unfit_hosts::UnfitHosts;
use super::members::Membership;
use super::members::history::History;
use super::members::hook_faults::HookFaults;
use super::members::lease::LeaseSetting;
use super::members::reboots::{BootRecord, PendingReboot};
use super::people::Person;
use super::people::ledger::TaskRunTimes;
use super::people::recent::TurnRules;
use super::people::roster::PersonRecord;
use super::pools::resources::ResourceAccounting;
use super::records::{ChoreRecord, SubtaskRecord, TaskPlace, TaskRecord};
use super::reply::{Refusal, RefusalCode, Version};
use super::runs::containers::ContainerRecord;
use super::runs::divisions::TaskPart;
use super::runs::gang_ends::GangEnd;
use super::runs::gangs::Gang;
use super::runs::idle::IdleParts;
use super::runs::restarts::Restarts;
use super::step::Step;
use super::table::Numbered;
use super::tasks::all_tasks::Tasks;
use super::tasks::task_events::TaskEvent;
use super::version::{Unsupported, Upgrade};
use super::{Command, Reply, keys};
use lote_types::model::{
    AccountId, AttemptRef, HostKey, IdleQuestion, JobKey, NodeKey, PoolId, PoolKey, ScheduleKey,
    TaskKey, Timestamp,
};
use lote_types::protocol::host::{KillReason, TaskDirectory};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A command's position in the log, and its time by the leader's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// Index of the Raft entry; several commands share one.
    pub index: u64,
    pub now: Timestamp,
}

/// A notification of a state change, for the leader's I/O tasks. Events are only hints: everything
/// can be derived from the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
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
    /// The cluster's membership changed and must be read again.
    MembersChanged,
    /// The leader must send these attempts to the node's host.
    Launch {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    /// A task event for users and programs that watch tasks; the leader itself does not act on it.
    Task(Box<TaskEvent>),
}

/// Why stored rows could not be loaded into memory.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("row {key}: {why}")]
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
    pub(super) accounts: BTreeMap<AccountId, Account>,
    pub(super) hosts: BTreeMap<HostKey, Host>,
    pub(super) peers: BTreeMap<String, HostKey>,
    pub(super) pools: BTreeMap<PoolKey, Pool>,
    pub(super) nodes: Numbered<NodeKey, Node>,
    /// The latest [`super::pools::nodes::DEPARTED_MAX`] removed nodes.
    pub(super) departed: BTreeMap<NodeKey, DepartedNode>,
    /// The hosts of those that were removed since cluster version 12.
    pub(super) departed_hosts: BTreeMap<NodeKey, HostKey>,
    /// Jobs are boxed to save memory: with ascending keys, the B-tree's nodes stay half empty.
    pub(super) jobs: BTreeMap<JobKey, Box<Job>>,
    pub(super) element_numbers: ElementNumbers,
    pub(super) followers: Followers,
    /// Maps each job to its retries. The job itself may have been deleted.
    pub(super) retries: BTreeMap<JobKey, BTreeSet<JobKey>>,
    pub(super) schedules: BTreeMap<ScheduleKey, Schedule>,
    /// The last key given to a schedule.
    pub(super) last_schedule: ScheduleKey,
    pub(super) tasks: Tasks,
    /// The job preparation and release tasks of all jobs.
    pub(super) chores: BTreeMap<TaskKey, ChoreRecord>,
    /// Multi-node tasks.
    pub(super) gangs: BTreeMap<TaskKey, Gang>,
    pub(super) gang_ends: BTreeMap<TaskKey, GangEnd>,
    /// The parts of each task whose latest attempt was divided among machines.
    pub(super) divisions: BTreeMap<TaskKey, BTreeMap<NodeKey, TaskPart>>,
    pub(super) idle_tasks: BTreeMap<TaskKey, IdleParts>,
    /// When each job was free to start, if that was after its submission.
    pub(super) eligible: BTreeMap<JobKey, Timestamp>,
    /// The last job that was made before cluster version 12, once the cluster is at that version.
    pub(super) last_job_before_lending: Option<JobKey>,
    /// The subtasks of multi-node tasks, one per node.
    pub(super) subtasks: BTreeMap<TaskKey, SubtaskRecord>,
    /// Container records of the latest attempts of containerised tasks, including subtasks and
    /// preparation and release tasks.
    pub(super) containers: BTreeMap<TaskKey, ContainerRecord>,
    pub(super) cursors: BTreeMap<CursorKey, CursorRecord>,
    pub(super) deadlines: BTreeSet<(Timestamp, Deadline)>,
    pub(super) answers: ReplyCache,
    /// Sequence counter for serving jobs round-robin; only a hint, and not stored.
    pub(super) turns: u64,
    pub(super) blobs: Blobs,
    pub(super) supplies: ResourceAccounting,
    /// Per-user cap for each named limit, such as `gpus`.
    pub(super) shares: BTreeMap<String, u32>,
    /// The record of each known user, by user name.
    pub(super) roster: BTreeMap<String, PersonRecord>,
    /// How long accounts keep jobs that have ended, in milliseconds.
    pub(super) retentions: BTreeMap<AccountId, u64>,
    pub(super) turn_rules: TurnRules,
    /// Users whose usage rows must be written at the end of the command.
    pub(super) people_changed: Vec<(AccountId, Person)>,
    pub(super) failures: Failures,
    /// Restart counts and causes. Only tasks that have restarted have an entry.
    pub(super) restarts: BTreeMap<TaskKey, Restarts>,
    pub(super) unfit_hosts: BTreeMap<JobKey, UnfitHosts>,
    pub(super) hook_faults: BTreeMap<HostKey, HookFaults>,
    pub(super) host_histories: BTreeMap<HostKey, History>,
    pub(super) boots: BTreeMap<HostKey, BootRecord>,
    pub(super) reboots: BTreeMap<HostKey, PendingReboot>,
    pub(super) last_backup: Option<Timestamp>,
    /// An index of the jobs whose start conditions have a `cluster_hold`.
    pub(super) cluster_holds: BTreeSet<JobKey>,
    /// The host lease that an operator has set; `None` while the cluster still uses its initial
    /// lease length.
    pub(super) lease: Option<LeaseSetting>,
    pub(super) correction: super::clock::ClockCorrection,
    pub(super) membership: Membership,
    pub(super) upgrade: Upgrade,
    pub(super) audit: AuditLog,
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
    pub fn blobs(&self) -> &Blobs {
        &self.blobs
    }

    /// Applies one committed command. Never panics, and never touches more than
    /// [`RECORDS_MAX`](super::step::RECORDS_MAX) records. A command must not refer to another
    /// account's records: names are looked up inside the command's account, and keys come only from
    /// the coordinator's own code.
    pub fn apply(&mut self, stamp: Stamp, command: &Command, batch: &mut Batch) -> Reply {
        let before = self.meta.clock;
        let has_leapt = self.advance_clock(stamp.now);
        let mut step =
            Step::new(self.meta.clock, stamp.index, self.version(), command.account, batch);

        if has_leapt {
            self.note_leap(&mut step, before);
        }

        if let Some(reply) = self.answers.find(command, self.version()) {
            batch.put_counters(&self.meta);
            return reply;
        }

        let reply = self.act(&mut step, &command.action);
        self.settle(&mut step);
        self.tasks.tidy(self.meta.last_task);
        self.answers.remember(&mut step, command, &reply);
        batch.put_counters(&self.meta);
        reply
    }

    fn act(&mut self, step: &mut Step, action: &Action) -> Reply {
        self.check_since(action)?;

        match action {
            Action::AccountAdd { name, keys } => self.add_account(step, name, keys),
            Action::AccountKeys { change } => self.change_keys(step, change),
            Action::AccountRemove { name } => self.remove_account(step, name),
            Action::AccessChange { change } => self.change_access(step, change),
            Action::By { deed, action } => {
                let outcome = self.act(step, action)?;
                self.note_deed(step, deed);
                Ok(outcome)
            }
            Action::CertificateChange { change } => self.change_certificates(step, change),
            Action::JobsMake { jobs } => self.make_jobs(step, jobs),
            Action::JobsCheck { jobs } => self.try_jobs(step, jobs),
            Action::JobFollow { job, others } => self.follow_jobs(step, job, others),
            Action::JobStart { job, change } => self.change_start(step, job, change),
            Action::JobBegin { job } => self.begin_job(step, *job),
            Action::JobRequest { job, request } => {
                self.request_resources(step, job, &(**request).clone().into())
            }
            Action::LimitSet { name, most } => self.set_limit(step, name, *most),
            Action::LimitEach { name, each } => self.set_share(step, name, *each),
            Action::TurnsSet { rules } => self.set_turn_rules(step, *rules),
            Action::RetentionSet { keep_ms } => self.set_retention(step, *keep_ms),
            Action::HostMaintain { peer, begins } => self.maintain_on_request(step, peer, *begins),
            Action::PersonChange { name, change } => self.change_person(step, name, *change),
            Action::HostSurvey { host, survey } => self.note_host_survey(step, *host, survey),
            Action::HostCondition { host, condition } => {
                self.note_host_condition(step, *host, condition)
            }
            Action::HostLoad { host, load } => self.load_host(step, *host, *load),
            Action::HostTrust { peer, is_trusted } => self.trust_host(step, peer, *is_trusted),
            Action::PoolAdd { spec } => self.add_pool(step, spec),
            Action::ApplicationChange { application, change } => {
                self.change_application(step, application, change)
            }
            Action::PoolPatch { pool, condition, patch } => {
                self.patch_pool(step, pool, condition, patch)
            }
            Action::PoolResize { pool, condition, dedicated, low_priority, timeout, option } => {
                let targets = (*dedicated, *low_priority);
                self.resize_pool(step, pool, condition, targets, *timeout, *option)
            }
            Action::PoolStopResize { pool, condition } => self.stop_resize(step, pool, condition),
            Action::PoolAutoScale { pool, condition, change } => {
                self.change_scaling(step, pool, condition, change.as_deref())
            }
            Action::PoolScaled { pool, revision, run, targets, option } => {
                self.scaled_pool(step, *pool, *revision, run, *targets, *option)
            }
            Action::PoolsSampled { samples } => self.sample_pools(step, samples),
            Action::PoolDelete { pool, condition } => self.delete_pool(step, pool, condition),
            Action::PoolSettled { pool, errors } => self.settled_pool(step, *pool, errors),
            Action::HostJoined { peer, name, boot, capacity, address, software, machine } => {
                machine.iter().try_for_each(|machine| self.check_host(peer, machine))?;
                let seen = super::pools::hosts::Seen {
                    peer,
                    name,
                    boot: *boot,
                    capacity,
                    address,
                    software,
                };
                self.join_host(step, &seen)
            }
            Action::HostUnknown { host } => self.host_unknown(step, *host),
            Action::HostLost { host } => self.host_lost(step, *host),
            Action::NodeGrant { pool, host, node_id, dedicated } => {
                self.grant_node(step, *pool, *host, node_id, *dedicated)
            }
            Action::NodeRevoke { node, option } => self.revoke_node(step, *node, *option),
            Action::NodeGone { node } => self.node_gone(step, *node),
            Action::NodePreempt { node } => self.preempt_node(step, *node),
            Action::NodeReturn { node, host } => self.return_node(step, *node, *host),
            Action::NodeRebooted { node, asked } => self.node_rebooted(step, *node, *asked),
            Action::NodeChange { pool, node, change } => {
                self.change_node(step, pool, node, *change)
            }
            Action::PreparationsRemove { job } => self.remove_preparations(step, *job),
            Action::ReimageAllow { is_allowed } => self.allow_reimage(step, *is_allowed),
            Action::NodeReport { node, phase, start_task, errors } => {
                self.report_node(step, *node, *phase, start_task.as_deref(), errors)
            }
            Action::JobAdd { spec } => self.add_job(step, spec),
            Action::JobPatch { job, condition, patch } => {
                self.patch_job(step, job, condition, patch)
            }
            Action::JobDisable { job, condition, tasks } => {
                self.disable_job(step, job, condition, *tasks)
            }
            Action::JobEnable { job, condition } => self.enable_job(step, job, condition),
            Action::JobTerminate { job, condition, reason, force } => {
                self.terminate_job(step, job, condition, reason.as_deref(), *force)
            }
            Action::JobDelete { job, condition, force } => {
                self.delete_job(step, job, condition, *force)
            }
            Action::JobExpire { job } => self.expire_job(step, *job),
            Action::JobCheckComplete { job } => self.check_empty_job(step, *job),
            Action::TasksAdd { job, tasks } => self.add_tasks(step, job, tasks),
            Action::ArrayAdd { job, array } => self.add_array(step, job, array),
            Action::TaskPut {
                job,
                task,
                condition,
                max_wall_clock,
                retention,
                max_retry_count,
            } => {
                let limits = (*max_wall_clock, *retention, *max_retry_count);
                self.put_task(step, job, task, condition, limits)
            }
            Action::TaskTerminate { job, task, condition } => {
                self.terminate_task(step, job, task, condition)
            }
            Action::TaskReactivate { job, task, condition } => {
                self.reactivate_task(step, job, task, condition)
            }
            Action::TaskRequeue { job, task, condition } => {
                self.requeue_task(step, job, task, condition)
            }
            Action::TaskDelete { job, task, condition } => {
                self.delete_task(step, job, task, condition)
            }
            Action::Assign { node, tasks } => self.assign(step, *node, tasks),
            Action::AssignGang { task, nodes } => self.assign_gang(step, *task, nodes),
            Action::Coordinated { node, attempts } => self.coordinated(step, *node, attempts),
            Action::Recalled { node, attempts } => self.recalled(step, *node, attempts),
            Action::Preempt { node, priority, attempts } => {
                self.preempt(step, *node, *priority, attempts)
            }
            Action::Report { node, attempts } => self.report(step, *node, attempts),
            Action::Evict { manager, victim } => self.evict(step, *manager, *victim),
            Action::Facts { attempts } => self.note_facts(step, attempts),
            Action::NodesRemove { pool, condition, nodes, timeout, option } => {
                self.remove_nodes(step, pool, condition, nodes, *timeout, *option)
            }
            Action::RetryDue { tasks } => self.retry_due(step, tasks),
            Action::Continue { cursor } => self.proceed(step, *cursor),
            Action::Blob(action) => self.change_blobs(step, action),
            Action::ClusterInit { settings } => self.init_cluster(step, settings),
            Action::TokenAdd { token, secret_hash, role, expires, uses, note } => {
                let record = super::TokenRecord {
                    id: *token,
                    secret_hash: *secret_hash,
                    role: *role,
                    made: step.now,
                    expires: *expires,
                    uses_left: *uses,
                    revoked: false,
                    note: note.clone(),
                };
                self.add_token(step, record)
            }
            Action::TrustTokenAdd { token, secret_hash, expires, note } => {
                self.add_trust_token(step, *token, *secret_hash, *expires, note)
            }
            Action::TokenRevoke { token } => self.revoke_token(step, *token),
            Action::MemberAdmit { token, admission, replacing } => {
                self.admit_member(step, token.as_ref(), admission, *replacing)
            }
            Action::MemberRemove { peer } => self.remove_member(step, peer),
            Action::CoordinatorFounded { admission, member } => {
                self.found_alone(step, admission, *member)
            }
            Action::ScheduleAdd { spec } => self.add_schedule(step, spec),
            Action::ScheduleChange { schedule, condition, change } => {
                self.change_schedule_named(step, schedule, condition, change)
            }
            Action::ScheduleCheck { schedule } => self.check_schedule(step, *schedule),
            Action::VersionRaise { to, witnesses } => self.raise_version(step, *to, witnesses),
            Action::VersionHold => self.hold_version(step),
            Action::VersionRelease => self.release_version(step),
            Action::AssignParts { task, parts } => self.assign_parts(step, *task, parts),
            Action::IdleReport { node, report } => self.hear_idle(step, *node, report),
            Action::MakeRoom { job, attempts } => self.make_room(step, *job, attempts),
            Action::PoolRulesSet { pool, patch } => self.set_pool_rules(step, pool, patch),
            Action::HostDrainAt { peer, at, reason } => self.plan_drain(step, peer, *at, reason),
            Action::HostDrainDue { host } => self.begin_planned_drain(step, *host),
            Action::LeaseExpired { host } => self.lease_expired(step, *host),
            Action::Resume { node, boot, attempts } => self.resume(step, *node, *boot, attempts),
            Action::ClockSet { to } => self.set_clock(step, *to),
            Action::LeaseSet { lease_ms } => self.set_lease(step, *lease_ms),
            Action::LeaseSettled { revision } => self.settle_lease(step, *revision),
            Action::HostFailed { host, reason } => self.drain_failed_host(step, *host, reason),
            Action::HostHook { host, report } => self.hear_hook(step, *host, report),
            Action::HostBoot { host, report } => self.hear_boot(step, *host, report),
            Action::HostReboot { peer, reason } => {
                self.request_reboot(step, peer, reason.as_deref())
            }
            Action::HostRebootDue { host } => self.issue_reboot(step, *host),
            Action::BackupTaken => self.note_backup(step),
            Action::RestoredJobs { jobs, are_held } => self.hold_restored(step, jobs, *are_held),
            Action::PoolSpread { pool } => self.spread_pool(step, pool),
            Action::PoolMachines { pool } => self.follow_machines(step, *pool),
            #[cfg(debug_assertions)]
            Action::Rehearse { software } => self.rehearse(step, software),
            Action::CoordinatorLeave { peer } => self.leave_coordinator(step, peer),
            Action::CoordinatorLeft { peer } => self.coordinator_left(step, peer),
            Action::HostDrain { peer, forced } => self.drain_host(step, peer, *forced),
            Action::Output { producer, peer, put } => {
                self.check_producer(producer, peer)?;
                if !matches!(**put, super::blobs::BlobAction::Put { .. }) {
                    return Err(RefusalCode::InvalidPropertyValue.into());
                }
                self.change_blobs(step, put)
            }
        }
    }

    /// Makes the follow-up changes for every record that the command touched, until none is left.
    fn settle(&mut self, step: &mut Step) {
        loop {
            if let Some(job) = step.managers.pop_first() {
                self.manager_ended(step, job);
            } else if let Some((job, action)) = step.exits.pop_first() {
                self.exit_job(step, job, action);
            } else if let Some(job) = step.deliveries.pop_first() {
                self.settle_deliveries(step, job);
            } else if let Some(task) = step.gates.pop_first() {
                self.settle_gate(step, task);
            } else if let Some(job) = step.gated_jobs.pop_first() {
                self.regate(step, job);
            } else if let Some(task) = step.gangs.pop_first() {
                self.settle_gang(step, task);
            } else if let Some(job) = step.jobs.pop_first() {
                self.settle_job(step, job);
            } else if let Some(schedule) = step.schedules.pop_first() {
                self.settle_schedule(step, schedule);
            } else if let Some(node) = step.nodes.pop_first() {
                self.settle_node(step, node);
            } else if let Some(pool) = step.pools.pop_first() {
                self.settle_pool(step, pool);
            } else {
                break;
            }
        }

        while let Some(node) = step.node_rows.pop_first() {
            if let Some(node) = self.nodes.get(node) {
                step.put(keys::node(node.record.account, node.record.key), &node.record);
            }
        }

        self.write_stretches(step);
        self.write_people(step);
        self.write_spent(step);

        while let Some((node, pool)) = step.freed.pop_first() {
            step.event(Event::NodeFreed { pool, node });
            step.dispatch.insert(pool);
        }

        self.wake_planned_pools(step);
        while let Some(pool) = step.dispatch.pop_first() {
            step.event(Event::Dispatch(pool));
        }
    }

    /// Returns a new version (ETag and modification time) for a record.
    pub(super) fn next_version(&mut self, step: &Step) -> Version {
        self.meta.last_etag += self.etag_step();
        Version { etag: self.meta.last_etag, modified: step.now }
    }

    pub(super) fn account_mut(&mut self, id: AccountId) -> Result<&mut Account, Refusal> {
        self.accounts.get_mut(&id).ok_or_else(|| Refusal::new(RefusalCode::AccountNotFound))
    }

    /// Changes a task: writes its row, updates its index entries, and marks its job and node for
    /// follow-up changes (`settle`).
    pub(super) fn change_task(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        change: impl FnOnce(&mut TaskRecord),
    ) {
        let Some(task) = self.tasks.get_mut(key) else { return };

        let before = TaskIndexEntry::of(task);
        let started = task.started;
        let place = task.place;

        change(task);
        task.note_retry(started);

        let after = TaskIndexEntry::of(task);
        let run = TaskRunTimes::of(task, started);
        let account = task.account;
        let job = task.job;
        let is_ready_anew = task.place == TaskPlace::Ready && place != TaskPlace::Ready;
        let has_moved =
            (before.shown, before.held.is_some()) != (after.shown, after.held.is_some());
        let followed = (has_moved && !self.followers.is_empty()).then(|| task.id.clone());

        step.put(keys::task(account, key), &*task);
        if let Some(first) =
            self.jobs.get_mut(&job).and_then(|job| job.arrays.allocated()?.set_apart(key))
        {
            step.stretches.insert((account, job, first));
        }

        if matches!(after.shown, ShownState::Succeeded | ShownState::Failed) {
            self.tasks.changed(key);
        }
        if before.dependent && !after.dependent {
            self.unwatch(job, key);
        }

        self.note_spent(step, run, &before, Some(&after));
        self.move_standing(key, job, Some(before), Some(after));
        if is_ready_anew && self.job(job).is_some_and(|job| job.spec.start.is_some()) {
            step.gates.insert(key);
        }

        if let Some(id) = followed {
            self.tell_of_task(step, job, &id);
        }
        if has_moved {
            self.forget_idle(step, account, key);
        }
        if self.gangs.contains_key(&key) {
            step.gangs.insert(key);
        }

        self.touch_around(
            step,
            job,
            before.held.map(|(node, _)| node),
            after.held.map(|(node, _)| node),
        );
    }

    /// Marks a job, and the nodes that its task left or moved to, for follow-up changes (`settle`).
    pub(super) fn touch_around(
        &self,
        step: &mut Step,
        job: JobKey,
        left: Option<NodeKey>,
        came: Option<NodeKey>,
    ) {
        step.jobs.insert(job);
        step.nodes.extend(came);

        let Some(node) = left else { return };
        step.nodes.insert(node);
        if left != came
            && let Some(record) = self.nodes.get(node)
        {
            step.freed.insert((node, record.record.pool));
        }
    }
}
