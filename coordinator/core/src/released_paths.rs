//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod autoscale {
    pub use crate::autoscale::{
        FormulaInputs as Inputs, FormulaOutcome as Run, SAMPLE_INTERVAL_MS as SAMPLE_EVERY_MS,
        SampleSource as Samples, SampledMetric as Sampled,
    };
}

pub mod leader {
    pub use crate::leader::host_messages as reports;
    pub use crate::leader::{
        HostsEffect as Effect, HostsProposal as Proposal, LeaderTime as Now, NextAction as Plan,
        PoolScheduler as Group, reconcile as returning,
    };
    pub mod due {
        pub use crate::leader::due_commands::next_deadline as next;
        pub use crate::leader::due_commands::*;
    }
}

pub mod leader_handshake {
    pub use crate::leader::handshake::{
        HandshakeRequest as Request, HandshakeResponse as Response,
    };
}

pub mod leader_reports {
    pub use crate::leader::host_messages::translate as meaning;
}

pub mod leader_scaling {
    pub use crate::leader::scaling::{
        AutoscalePoller as Scaling, POLL_INTERVAL_MS as LOOK_EVERY_MS, sample_commands as counted,
    };
}

pub mod scheduling {
    pub use crate::scheduling::job_log_replay as replay;
    pub use crate::scheduling::{
        ASSIGN_BATCH_MAX as CHUNK_MAX, AllocatorDecision as Allocation,
        DispatchDecision as Decision, TaskReservation as Reservation,
        any_pool_awaits_first_node as is_any_without_nodes, explain_no_capacity as no_room,
        explain_queue_position as explain_turn, free_capacity_by_host as room,
        queue_positions as places, resize_deadline as gives_up,
    };
    pub use lote_types::model::catalogue;
    pub use lote_types::model::pool::GIVES_WAY_METADATA as GIVES_WAY;
    pub use lote_types::model::size_catalogue::NodeSize as Size;
    pub mod near {
        pub use crate::scheduling::locality_rank::*;
        pub use crate::scheduling::locality_rank::{
            InputFile as Input, NodeLocality as Held, NodesByHost as NodesOfHosts,
            RANKED_NODES_MAX as NEAR_MAX,
        };
    }
}

pub mod scheduling_locality {
    pub use crate::scheduling::locality::ContentHolders as Holders;
}

pub mod scheduling_replay {
    pub use crate::scheduling::job_log_replay::{NotRunReason as LeftOut, ReplayPolicy as Policy};
}

pub mod state {
    pub use crate::state::access_tokens as access;
    pub use crate::state::command::Precondition as Condition;
    pub use crate::state::members::ReplacementMode as Replacing;
    pub use crate::state::planner_view as planning;
    pub use crate::state::reply::CommandOutcome as Outcome;
    pub use crate::state::{
        AdmissionRequest as Admission, AwaitedEnd as Ending, CoordinatorEndpoints as Endpoints,
        JobTaskCounts as TaskCounts, LEASE_RANGE_MS as LEASE_MS, LatestRun as Run,
        LogStamp as Stamp, NOT_ENDED as NOT_YET, NodeRequirements as Needs,
        PreconditionFailure as Unmet, RunRecordKind as RunKind, StartObstacle as Obstacle,
        StateEvent as Event, TaskLifecycleEvent as TaskEvent, TaskTimes as Times,
        WriteBatch as Batch, per_machine_pools as machines,
    };
    pub mod folders {
        pub use crate::state::results::*;
        pub use crate::state::results::{
            CONTAINER_PREFIX as CONTAINERS, DeliveryOutcome as Outcome,
        };
    }
    pub mod packing {
        pub use crate::state::delta_encoding::TextBuffer as Text;
        pub use crate::state::delta_encoding::*;
    }
    pub mod version {
        pub use crate::state::cluster_version::plan_upgrade as prospect;
        pub use crate::state::cluster_version::*;
    }
}

pub mod state_accounts_access {
    pub use crate::state::access_tokens::OsUser as User;
}

pub mod state_accounts_audit {
    pub use crate::state::audit::{
        AuditActor as Agent, AuditRow as Noted, RETENTION_MS as KEPT_MS, ROWS_MAX as KEPT_MAX,
    };
}

pub mod state_attempts_preemption {
    pub use crate::state::preemption::RUN_BEFORE_PREEMPTION_MS as PREEMPTED_AFTER_MS;
}

pub mod state_blobs {
    pub use crate::state::blobs::{
        BlobCatalog as Blobs, BlobContainer as Container, BlobListEntry as Item,
        BlobListPage as Page, BlobRecord as Blob, BlockListBasis as Composed,
        CompletedCopy as Copied, ReferencedContent as Referred, StagedBlock as Block,
    };
}

pub mod state_blobs_leases {
    pub use crate::state::blobs::leases::{LeaseTarget as Leased, StorageLease as Lease};
}

pub mod state_blobs_owners {
    pub use crate::state::blobs::owners::{user_metadata as shown, with_owner as own};
}

pub mod state_command {
    pub use crate::state::AdmissionRequest as Admission;
    pub use crate::state::command::{
        JobWithTasks as WholeJob, Precondition as Condition, ScheduleOperation as ScheduleChange,
    };
    pub use crate::state::members::ReplacementMode as Replacing;
}

pub mod state_invariants {
    pub use crate::state::invariants::{
        InvariantChecker as Watch, InvariantViolation as Violation,
    };
}

pub mod state_jobs_retention {
    pub use crate::state::retention::RETENTION_MIN_MS as LEAST_MS;
}

pub mod state_keys {
    pub use crate::state::keys::{
        StoreTable as Table, array_segment as stretch, cached_reply as remembered,
        departed_node as departed, fair_share_rules as turn_rules, ledger_entry as spent,
        ledger_page_date as spent_page, ledger_page_entries as spent_entries,
        recent_usage as recent, satisfied_range as satisfied_run, user_limit as share,
    };
}

pub mod state_members {
    pub use crate::state::members::worker_history as history;
    pub use crate::state::members::{
        ReplacementMode as Replacing, TOKEN_RETENTION_MS as TOKEN_KEPT_MS,
    };
}

pub mod state_people {
    pub use crate::state::people::known_people as roster;
    pub use crate::state::people::run_time_estimates as estimates;
    pub use crate::state::people::usage_ledger as ledger;
    pub use crate::state::people::usage_samples as samples;
    pub use crate::state::people::{
        HeldAmounts as Work, OWNER_PROPERTY as OWNER, SHARE_PROPERTY as SHARE, fair_share as turns,
    };
    pub mod recent {
        pub use crate::state::people::recent_usage::*;
        pub use crate::state::people::recent_usage::{
            FairShareRules as TurnRules, fair_share_score as standing,
        };
    }
    pub mod shares {
        pub use crate::state::people::user_limits::UserLimit as Share;
        pub use crate::state::people::user_limits::*;
    }
}

pub mod state_people_estimates {
    pub use crate::state::people::run_time_estimates::{
        EstimateBasis as Basis, RunTimeEstimate as Estimate, RunTimeRank as Length,
    };
}

pub mod state_people_ledger {
    pub use crate::state::people::usage_ledger::{
        RETENTION_DAYS as KEPT_DAYS, UsageLedgerEntry as Entry, UsageLedgerPage as Page,
    };
}

pub mod state_people_quotas {
    pub use crate::state::people::quotas::QueuedCounts as Queued;
}

pub mod state_people_roster {
    pub use crate::state::people::known_people::removed_user_message as removed;
}

pub mod state_people_samples {
    pub use crate::state::people::usage_samples::{
        RETENTION_MINUTES as KEPT_MINUTES, UsageSample as Sample,
    };
}

pub mod state_pools_autoscale {
    pub use crate::state::autoscale::{
        CHANGE_COOLDOWN_MS as CHANGE_EVERY_MS, FIRST_RUN_DELAY_MS as FIRST_RUN_MS,
        INTERVAL_MAX_MS as INTERVAL_MOST_MS, INTERVAL_MIN_MS as INTERVAL_LEAST_MS,
        POOLS_SAMPLED_MAX as SAMPLED_MAX, PoolSampleHistory as History,
    };
}

pub mod state_queue {
    pub use crate::state::queue::{
        JobShape as Shape, SameShapeJobs as EqualJobs, SlotsAndNodes as Width,
    };
}

pub mod state_records {
    pub use crate::state::{
        AwaitedEnd as Ending, CoordinatorEndpoints as Endpoints, JobTaskCounts as TaskCounts,
    };
}

pub mod state_reply {
    pub use crate::state::reply::{CommandOutcome as Outcome, RecordVersion as Version};
}

pub mod state_tasks_task_set {
    pub use crate::state::task_set::TaskBitSet as TaskSet;
}

/// The former names of methods.
mod methods {
    use crate::leader::HostSessionStatus;
    use crate::leader::Hosts;
    use crate::leader::HostsEffect;
    use crate::leader::LeaderTime;
    use crate::leader::NextAction;
    use crate::leader::PoolScheduler;
    use crate::leader::scaling::AutoscalePoller;
    use crate::leader::scaling::FormulaContext;
    use crate::leader::scaling::ScalingDue;
    use crate::scheduling::Forecast;
    use crate::scheduling::GangMember;
    use crate::scheduling::LaunchBatch;
    use crate::scheduling::locality::ContentHolders;
    use crate::scheduling::locality::TaskInputs;
    use crate::scheduling::locality_rank::NodesByHost;
    use crate::scheduling::locality_rank::NodesByLocality;
    use crate::state::ApplicationRecord;
    use crate::state::ChoreRecord;
    use crate::state::Cluster;
    use crate::state::DispatchNode;
    use crate::state::JobRecord;
    use crate::state::NeverStarts;
    use crate::state::NodeCounts;
    use crate::state::NodeRequirements;
    use crate::state::PackageRecord;
    use crate::state::SubtaskRecord;
    use crate::state::TaskRecord;
    use crate::state::TokenRecord;
    use crate::state::access_tokens::OsUser;
    use crate::state::cluster_version::ClusterVersion;
    use crate::state::invariants::InvariantChecker;
    use crate::state::invariants::InvariantViolation;
    use crate::state::people::HeldAmounts;
    use crate::state::people::Person;
    use crate::state::people::recent_usage::FairShareRules;
    use crate::state::people::run_time_estimates::RunTimeEstimate;
    use crate::state::people::run_time_estimates::RunTimeRank;
    use crate::state::people::usage_samples::UsageByMinute;
    use crate::state::planner_view::WaitingTask;
    use crate::state::query::ReadyPool;
    use crate::state::results::StoredResult;
    use lote_types::model::BootReport;
    use lote_types::model::HookReport;
    use lote_types::model::ids::AccountId;
    use lote_types::model::ids::AttemptRef;
    use lote_types::model::ids::HostKey;
    use lote_types::model::ids::JobKey;
    use lote_types::model::ids::NodeKey;
    use lote_types::model::ids::PackageVersion;
    use lote_types::model::ids::PoolKey;
    use lote_types::model::ids::TaskKey;
    use lote_types::model::node::NodeState;
    use lote_types::model::size_catalogue::Catalogue;
    use lote_types::model::time::Timestamp;
    use lote_types::protocol::host::AttemptRole;
    use lote_types::protocol::host::LeaderMessage;
    use lote_types::protocol::snapshot_results::ResultOrigin;
    use lote_types::spec::TaskSpec;

    #[doc(hidden)]
    impl ApplicationRecord {
        pub fn meant(&self, version: Option<&PackageVersion>) -> Option<&PackageRecord> {
            self.resolve_version(version)
        }
    }

    #[doc(hidden)]
    impl AutoscalePoller {
        pub fn look(&mut self, now: Timestamp, cluster: &Cluster) -> ScalingDue {
            self.poll(now, cluster)
        }
    }

    #[doc(hidden)]
    impl ChoreRecord {
        pub fn is_out(&self) -> bool {
            self.is_in_flight()
        }
    }

    #[doc(hidden)]
    impl Cluster {
        pub fn lets_in(&self, account: AccountId, user: &OsUser) -> bool {
            self.admits_user(account, user)
        }

        pub fn failed_alike(
            &self,
            job: JobKey,
            group: u32,
            after: TaskKey,
        ) -> impl Iterator<Item = &TaskRecord> {
            self.tasks_in_failure_group(job, group, after)
        }

        pub fn origin_of(&self, job: &JobRecord, result: &StoredResult) -> ResultOrigin {
            self.result_origin(job, result)
        }

        pub fn is_news(&self, host: HostKey, report: &HookReport) -> bool {
            self.is_new_hook_report(host, report)
        }

        pub fn is_boot_news(&self, host: HostKey, report: &BootReport) -> bool {
            self.is_new_boot_report(host, report)
        }

        pub fn has_spent_page(&self, account: AccountId, number: u32) -> bool {
            self.has_ledger_page(account, number)
        }

        pub fn ran(&self, account: AccountId, now: Timestamp) -> UsageByMinute {
            self.usage_by_minute(account, now)
        }

        pub fn turn_rules(&self) -> FairShareRules {
            self.fair_share_rules()
        }

        pub fn is_of_machines(&self, pool: PoolKey) -> bool {
            self.is_per_machine_pool(pool)
        }

        pub fn is_to_follow_machines(&self, key: PoolKey) -> bool {
            self.needs_per_machine_resize(key)
        }

        pub fn is_renewed(&self, key: NodeKey) -> bool {
            self.has_transition(key)
        }

        pub fn carrier(&self, key: NodeKey) -> Option<DispatchNode<'_>> {
            self.dispatch_node(key)
        }

        pub fn never(&self, key: TaskKey) -> Option<NeverStarts> {
            self.never_starts(key)
        }

        pub fn version_said(&self) -> Option<ClusterVersion> {
            self.recorded_version()
        }
    }

    #[doc(hidden)]
    impl Forecast {
        pub fn of(cluster: &Cluster, now: Timestamp) -> Forecast {
            Self::compute(cluster, now)
        }

        pub fn held_up(cluster: &Cluster, account: AccountId, now: Timestamp) -> Vec<String> {
            Self::overdue_warnings(cluster, account, now)
        }
    }

    #[doc(hidden)]
    impl FormulaContext {
        pub fn is_blank(&self) -> bool {
            self.has_no_samples()
        }
    }

    #[doc(hidden)]
    impl GangMember {
        pub fn shape(&self, spec: &mut TaskSpec, catalogue: &Catalogue) -> AttemptRole {
            self.rewrite_spec(spec, catalogue)
        }
    }

    #[doc(hidden)]
    impl Hosts {
        pub fn tell(
            &self,
            cluster: &Cluster,
            node: NodeKey,
            message: LeaderMessage,
        ) -> Option<HostsEffect> {
            self.send_to_node(cluster, node, message)
        }

        pub fn on_ask(
            &mut self,
            cluster: &Cluster,
            host: HostKey,
            node: NodeKey,
            slots: u32,
        ) -> Option<HostsEffect> {
            self.on_slot_request(cluster, host, node, slots)
        }

        pub fn levels_of(&self, cluster: &Cluster, pool: PoolKey) -> Vec<HostsEffect> {
            self.slot_requests_of(cluster, pool)
        }

        pub fn facts(&self, now: LeaderTime) -> Vec<HostSessionStatus> {
            self.session_statuses(now)
        }
    }

    #[doc(hidden)]
    impl InvariantChecker {
        pub fn look(&mut self, cluster: &Cluster) -> Result<(), InvariantViolation> {
            self.check(cluster)
        }
    }

    #[doc(hidden)]
    impl LaunchBatch {
        pub fn of(cluster: &Cluster, attempts: &[AttemptRef]) -> LaunchBatch {
            Self::for_attempts(cluster, attempts)
        }
    }

    #[doc(hidden)]
    impl NodeCounts {
        pub fn of(&self, dedicated: bool, state: NodeState) -> u32 {
            self.count(dedicated, state)
        }
    }

    #[doc(hidden)]
    impl NodeRequirements {
        pub fn of(slots: u16) -> NodeRequirements {
            Self::from_slots(slots)
        }
    }

    #[doc(hidden)]
    impl NodesByHost {
        pub fn of(cluster: &Cluster, pool: PoolKey) -> NodesByHost {
            Self::for_pool(cluster, pool)
        }
    }

    #[doc(hidden)]
    impl NodesByLocality {
        pub fn to(&self, task: TaskKey) -> &[NodeKey] {
            self.for_task(task)
        }
    }

    #[doc(hidden)]
    impl PoolScheduler {
        pub fn on_ask(&mut self, node: NodeKey, slots: u32) {
            self.on_slot_request(node, slots)
        }

        pub fn on_found(
            &mut self,
            now: LeaderTime,
            cluster: &Cluster,
            holders: &impl ContentHolders,
            found: TaskInputs,
        ) -> NextAction {
            self.on_inputs_found(now, cluster, holders, found)
        }

        pub fn on_look_again(&mut self) {
            self.on_recheck_timer()
        }
    }

    #[doc(hidden)]
    impl ReadyPool<'_> {
        pub fn takes_successors(&self, task: TaskKey, node: NodeKey, count: u16) -> bool {
            self.can_prefetch(task, node, count)
        }
    }

    #[doc(hidden)]
    impl SubtaskRecord {
        pub fn is_out(&self) -> bool {
            self.is_in_flight()
        }
    }

    #[doc(hidden)]
    impl TaskRecord {
        pub fn wish(&self) -> Option<NodeKey> {
            self.preferred_node()
        }
    }

    #[doc(hidden)]
    impl TokenRecord {
        pub fn is_good(&self, now: Timestamp) -> bool {
            self.is_usable(now)
        }
    }

    #[doc(hidden)]
    impl WaitingTask<'_> {
        pub fn length(&self, estimate: &RunTimeEstimate) -> RunTimeRank {
            self.run_time_rank(estimate)
        }
    }

    #[doc(hidden)]
    impl<'a> ReadyPool<'a> {
        pub fn lately(&self, person: &Person, now: Timestamp) -> u64 {
            self.recent_usage(person, now)
        }

        pub fn standing(&self, lately: u64, has: HeldAmounts) -> u64 {
            self.fair_share_score(lately, has)
        }
    }
}
