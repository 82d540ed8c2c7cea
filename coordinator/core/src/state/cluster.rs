//! The core of the state machine: the `Cluster` struct, and the steps of applying a command.
//!
//! Applying a command has three parts. The action itself changes records through operations of the
//! subjects, which write rows and indexes. Then *settling* checks every job, node and pool that was
//! touched and makes the follow-up changes (a job without live tasks becomes disabled or completed,
//! a drained node leaves, a pool at its target becomes steady), until none is left. Finally the
//! counters are written. So each rule of the kind "as soon as" is in one place, whichever action
//! triggers it.

use super::applying::apply_context::{ApplyContext, LogStamp};
use super::blobs::BlobCatalog;
use super::command::Action;
use super::events::StateEvent;
use super::persistence::write_batch::WriteBatch;
use super::pools::ResizeRequest;
use super::reply::{RecordVersion, RefusalCode};
use super::subjects::accounts::Accounts;
use super::subjects::clock::Clock;
use super::subjects::counters::Counters;
use super::subjects::hosts::Hosts;
use super::subjects::jobs::Jobs;
use super::subjects::members::Members;
use super::subjects::operations::Operations;
use super::subjects::pools::Pools;
use super::subjects::schedules::Schedules;
use super::subjects::tasks::Tasks;
use super::subjects::usage::UsageAccounting;
use super::tasks::RequestedConstraints;
use super::{Command, Reply};

/// The replicated state, divided into [subjects](super::subjects). Its methods are the queries, and
/// the rules that span several subjects.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    pub(super) clock: Clock,
    pub(super) counters: Counters,
    pub(super) operations: Operations,
    pub(super) accounts: Accounts,
    pub(super) blobs: BlobCatalog,
    pub(super) hosts: Hosts,
    pub(super) members: Members,
    pub(super) tasks: Tasks,
    pub(super) pools: Pools,
    pub(super) jobs: Jobs,
    pub(super) schedules: Schedules,
    pub(super) usage: UsageAccounting,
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
    /// [`RECORDS_MAX`](super::applying::apply_context::RECORDS_MAX) records. A command must not
    /// refer to another account's records: names are looked up inside the command's account, and
    /// keys come only from the coordinator's own code.
    pub fn apply(&mut self, stamp: LogStamp, command: &Command, batch: &mut WriteBatch) -> Reply {
        let version = self.version();
        let previous_time = self.clock.now();
        self.clock.advance(stamp.now, version, batch);

        let mut context =
            ApplyContext::new(self.clock.now(), stamp.index, version, command.account, batch);
        self.sample_outage(&mut context, previous_time);

        let reply = self.operations.earlier_reply(command, version).unwrap_or_else(|| {
            let reply = self.apply_action(&mut context, &command.action);
            self.settle(&mut context);
            self.tidy();
            self.operations.remember_reply(&mut context, command, &reply);
            reply
        });

        batch.put_counters(&(self.clock.now(), &self.counters));
        reply
    }

    fn apply_action(&mut self, context: &mut ApplyContext, action: &Action) -> Reply {
        self.check_action_version(action)?;

        match action {
            Action::AccountAdd { name, keys } => self.add_account(context, name, keys),
            Action::AccountKeys { change } => self.accounts.change_keys(context, change),
            Action::AccountRemove { name } => self.remove_account(context, name),
            Action::CoreQuotaSet { cores } => self.accounts.set_core_quota(context, *cores),
            Action::AccessChange { change } => {
                self.accounts.change_access(context, change, self.age_clock_since_v14())
            }
            Action::By { deed, action } => {
                let outcome = self.apply_action(context, action)?;
                self.accounts.record_audited_change(context, deed, self.clock.time_for_ages());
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
            Action::PersonChange { name, change } => {
                self.accounts.change_person(context, name, *change)
            }
            Action::HostSurvey { host, survey } => self.record_host_survey(context, *host, survey),
            Action::HostCondition { host, condition } => {
                self.record_host_condition(context, *host, condition)
            }
            Action::HostLoad { host, load } => self.hosts.record_load(context, *host, *load),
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
            Action::ReimageAllow { is_allowed } => self.pools.allow_reimage(context, *is_allowed),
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
            Action::ClusterInit { settings } => self.members.init_cluster(context, settings),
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
            Action::TokenRevoke { token } => self.members.revoke_token(context, *token),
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
            Action::VersionHold => self.members.hold_version(context),
            Action::VersionRelease => self.members.release_version(context),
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
            Action::ClockSet { to } => self.clock.set(context, *to),
            Action::ClockStep { to } => self.clock.step(context, *to),
            Action::LeaseSet { lease_ms } => self.members.set_lease(context, *lease_ms),
            Action::LeaseSettled { revision } => self.members.settle_lease(context, *revision),
            Action::HostFailed { host, reason } => self.drain_failed_host(context, *host, reason),
            Action::HostHook { host, report } => self.apply_hook_report(context, *host, report),
            Action::HostBoot { host, report } => self.apply_boot_report(context, *host, report),
            Action::HostReboot { peer, reason } => {
                self.request_reboot(context, peer, reason.as_deref())
            }
            Action::HostRebootDue { host } => self.issue_reboot(context, *host),
            Action::BackupTaken => self.members.record_backup(context),
            Action::BackupSchedule { peer, change } => {
                self.members.change_backup_schedule(context, peer, change)
            }
            Action::RestoredJobs { jobs, are_held } => {
                self.set_restore_holds(context, jobs, *are_held)
            }
            Action::PoolSpread { pool } => self.convert_to_per_machine(context, pool),
            Action::PoolMachines { pool } => self.resize_per_machine_pool(context, *pool),
            #[cfg(debug_assertions)]
            Action::Rehearse { software } => self.members.rehearse(context, software),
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

        self.pools.write_changed_nodes(context);
        self.jobs.write_array_segments(context);
        self.usage.write_changes(context);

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
        self.counters.issue_version(context)
    }
}
