//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::version_upgrade as versions;
    pub use lote_api::websocket_fragments as fragments;
    pub use lote_core::{autoscale, leader, scheduling, state};
    pub use lote_shared::manual;
    pub mod conditions {
        pub use crate::health_exchange::*;
        pub use crate::health_exchange::{OwnHealth as Own, fetch as ask};
    }
    pub mod data {
        pub use crate::chunks::referenced_chunks as references;
        pub use crate::chunks::state_backend as backend;
        pub use crate::chunks::*;
        pub mod address {
            pub use crate::chunks::blob_address::*;
            pub use crate::chunks::blob_address::{
                AccountHints as Hints, BlobAddress as Address, PathNotUtf8 as NotText,
                UrlParts as Parts,
            };
        }
        pub mod collect {
            pub use crate::chunks::gc::*;
            pub use crate::chunks::gc::{
                CLOCK_JUMP_MS as JUMP_MS, ChunkRemoval as Removal, SHORT_GRACE_MS as SOON_MS,
                SliceLimits as Slice,
            };
        }
        pub mod copies {
            pub use crate::chunks::copies_status::combine as together;
            pub use crate::chunks::copies_status::*;
        }
        pub mod others {
            pub use crate::chunks::peer_coordinators::{
                LeavingCoordinators as Farewells, PeerCoordinators as Others,
                PeerCoordinatorsFn as Roll, holders_hash as keepers,
            };
        }
        pub mod plan {
            pub use crate::chunks::swarm_plan::PullSource as Source;
            pub use crate::chunks::swarm_plan::*;
        }
        pub mod quota {
            pub use crate::chunks::quota::QuotaReservation as Reservation;
            pub use crate::chunks::quota::*;
        }
        pub mod repair {
            pub use crate::chunks::repair::*;
            pub use crate::chunks::repair::{
                ChunkPresence as Holding, RepairVerdict as Verdict, UnreachableSince as Silence,
                decide as judge,
            };
        }
        pub mod replicas {
            pub use crate::chunks::replicas::ReplicaClient as Replicas;
            pub use crate::chunks::replicas::*;
        }
        pub mod storage {
            pub use crate::chunks::storage::FileStorage as Storage;
            pub use crate::chunks::storage::*;
        }
        pub mod swarm {
            pub use crate::chunks::swarm::SwarmService as Swarm;
            pub use crate::chunks::swarm::*;
        }
        pub mod sweeper {
            pub use crate::chunks::sweeper::run_round as round;
            pub use crate::chunks::sweeper::*;
        }
        pub mod upkeep {
            pub use crate::chunks::maintenance::{
                ChunkMaintenance as Upkeep, ClockReading as Clock, DEFAULT_GRACE as GRACE,
                MaintenanceSettings as Settings,
            };
            pub mod asking {
                pub use crate::chunks::maintenance::rpc::*;
                pub use crate::chunks::maintenance::rpc::{
                    PeerConnection as PeerConversation, request_once as ask,
                };
            }
        }
    }
    pub mod directory {
        pub use crate::discovery::*;
        pub use crate::discovery::{
            DirectoryPublisher as Publisher, MemberDirectory as Directory, sync_network as admit,
        };
    }
    pub mod folders {
        pub use crate::folder_snapshots::run as keep;
    }
    pub mod passes {
        pub use crate::sign_in::*;
        pub use crate::sign_in::{PassIssuer as Passes, record_new_user as sign_in};
    }
    pub mod pools {
        pub use crate::actors::*;
        pub use crate::actors::{
            LeaderActors as LeaderTree, LeaderDependencies as LeaderParts,
            PoolActorStatus as GroupStatus, TermActors as Tree, TermDependencies as TreeParts,
            input_locator as inputs, message_builder as messages,
        };
        pub mod faults {
            pub use crate::actors::faults::ActorFault as Fault;
            pub use crate::actors::faults::*;
        }
        pub mod guard {
            pub use crate::actors::panic_guard::*;
            pub use crate::actors::panic_guard::{PanicGuard as Guard, catch_panic as contain};
        }
        pub mod host_registry {
            pub use crate::actors::host_registry::*;
            pub use crate::actors::host_registry::{
                RenewLease as Renew, SlotsRequested as AskLevel,
            };
        }
        pub mod identities {
            pub use crate::actors::signed_urls::TaskIdentity as Identity;
        }
        pub mod old_jobs {
            pub use crate::actors::job_retention::find_expired as outdated;
            pub use crate::actors::job_retention::*;
        }
    }
    pub mod restored {
        pub use crate::hold_after_restore::RELEASE_COMMAND as RELEASE;
        pub use crate::hold_after_restore::*;
    }
    pub mod store {
        pub use crate::sled_store::*;
        pub use crate::sled_store::{
            ReadView as Frozen, RowSliceLimits as SliceMax, RowStore as Store, RowWrite as Write,
            StoreRows as Rows, WriteBehindStore as BehindStore,
        };
    }
}

pub mod api {
    pub use crate::api::retries as again;
    pub mod content {
        pub use crate::api::chunk_server::*;
        pub use crate::api::chunk_server::{StreamPeer as Caller, serve_stream as conversation};
        pub mod access {
            pub use crate::api::chunk_server::access::{
                AuthorizedTarget as Target, authorize as open,
            };
        }
    }
    pub mod made {
        pub use crate::api::blob::reserved_containers::RESULTS;
        pub use crate::api::native::results_container::store_query;
        pub use lote_api::azure_pool::{
            pool_of_machines, set_cores, start_task, vm_configuration as machine,
        };
        pub use lote_types::model::file::FILES_PREFIX;
    }
}

pub mod api_batch {
    pub use crate::api::batch::http_response as response;
    pub use crate::api::batch::json_writer as json;
    pub use crate::api::batch::record_copies as views;
    pub use crate::api::batch::request_context as call;
    pub use crate::api::batch::{
        BatchCaller as Caller, GuardedRoutes as Pages, RouteAccess as For, base_url as base,
    };
    pub mod answers {
        pub use crate::api::batch::responses::*;
        pub mod special {
            pub use crate::api::batch::responses::manager_tasks::*;
            pub use crate::api::batch::responses::manager_tasks::{
                write_pool_info as pool_info, write_preparation_status as write_prepared,
                write_scheduling_error as scheduling_error,
            };
        }
        pub mod stats {
            pub use crate::api::batch::responses::stats::write_properties as fill;
            pub use crate::api::batch::responses::stats::*;
        }
        pub mod task {
            pub use crate::api::batch::responses::task::*;
            pub use crate::api::batch::responses::task::{
                needs_spec as needs_cold, start_time as started,
            };
        }
    }
    pub mod identity {
        pub use crate::api::batch::identity_reference::attach_to_url as keep;
        pub use crate::api::batch::identity_reference::*;
    }
}

pub mod api_batch_access {
    pub use crate::api::batch::access::{authorize_job as judge_job, authorize_new_job as take};
}

pub mod api_batch_call {
    pub use crate::api::batch::request_context::{
        BatchCall as Call, parse_preconditions as condition,
    };
}

pub mod api_batch_errors {
    pub use crate::api::batch::errors::code_for_refusal as code_of;
}

pub mod api_batch_json {
    pub use crate::api::batch::json_writer::ObjectWriter as Object;
}

pub mod api_batch_lookup {
    pub use crate::api::batch::lookup::{
        ListSlice as Slice, collect_slice as slice, map_pools as of_pools,
        preparation_statuses as prepared,
    };
}

pub mod api_batch_operations {
    pub use crate::api::batch::operations::{OwnedResource as Owned, RouteMatch as Match};
}

pub mod api_batch_requests {
    pub use crate::api::batch::requests::{
        ValidatedObject as Members, parse_body as body, parse_optional_body as optional_body,
        strip_bom as without_mark,
    };
    pub mod parts {
        pub use crate::api::batch::requests::common::*;
        pub use crate::api::batch::requests::common::{
            constraint_error as constraint, required_name as name,
        };
    }
    pub mod ties {
        pub use crate::api::batch::requests::dependencies::parse_ties as ties;
    }
}

pub mod api_batch_requests_certificate {
    pub use crate::api::batch::requests::certificate::{
        normalise_thumbprint as thumbprint, referenced_thumbprints as referenced,
    };
}

pub mod api_batch_requests_container {
    pub use crate::api::batch::requests::container::to_json as shown;
}

pub mod api_batch_requests_node {
    pub use crate::api::batch::requests::node::deallocation_option as option;
}

pub mod api_batch_requests_task {
    pub use crate::api::batch::requests::task::{
        TaskCollectionItem as Item, command_setup as setup,
    };
}

pub mod api_batch_response {
    pub use crate::api::batch::http_response::{
        BatchResponder as Stamp, BatchResponse as Answer, BatchResponseBody as Body,
    };
}

pub mod api_batch_schema {
    pub use crate::api::batch::schema::{PropertyType as Type, SchemaField as Field};
}

pub mod api_batch_views {
    pub use crate::api::batch::record_copies::{
        BatchJobView as JobView, BatchPoolView as PoolView, BatchStats as Stats,
        BatchTaskView as TaskView, PrepareReleaseView as ChoreView, RecentTaskView as RecentView,
    };
}

pub mod api_blob {
    pub use crate::api::blob::structured_body as structured;
    pub mod reserved {
        pub use crate::api::blob::reserved_containers::*;
        pub use crate::api::blob::reserved_containers::{
            applications_container as applications_of, results_container as results_of,
            snapshots_container as snapshots_of,
        };
        pub use lote_types::model::application::APPLICATIONS_CONTAINER as APPLICATIONS;
    }
}

pub mod api_blob_multipart {
    pub use crate::api::blob::multipart::{Subrequest as Part, parse_boundary as boundary};
}

pub mod api_native {
    pub use crate::api::native::account_keys as account;
    pub use crate::api::native::azure_sign_in as identity;
    pub use crate::api::native::chunk_status as storage;
    pub use crate::api::native::download_links as links;
    pub use crate::api::native::host_show_and_reboot as hosts;
    pub use crate::api::native::job_overview as overview;
    pub use crate::api::native::monitoring::{Monitoring as Ops, service};
    pub use crate::api::native::task_resources as resources;
    pub use crate::api::native::{
        PrometheusMetrics as Metrics, change_resources as needs, folder_probe as look,
        folder_snapshots as folders, people_admin as roster, results_container as results,
        slurm_options as labels, start_conditions as start, vouched_tasks as people,
    };
    pub use crate::api::versions::{job_dependencies as following, submit};
    pub mod measured {
        pub use crate::api::native::resource_usage::*;
        pub use crate::api::native::resource_usage::{
            job_usage as of_job, measure_task as of_task, status_notes as notes,
        };
    }
    pub mod turn {
        pub use crate::api::native::queue_position::estimate_positions as of_jobs;
    }
}

pub mod api_native_backup {
    pub use crate::api::native::backup::BackupSources as Sources;
}

pub mod api_native_events {
    pub use crate::api::native::events::TaskEventBuffer as TaskEvents;
}

pub mod chunks_copies_status {
    use lote_types::protocol::coordinator_health::CopiesHealth;

    pub fn combine(reports: impl IntoIterator<Item = CopiesHealth>, keepers: u64) -> CopiesHealth {
        let mut all = CopiesHealth { keepers, ..CopiesHealth::default() };
        for report in reports.into_iter().filter(|one| one.keepers == keepers && keepers != 0) {
            all.are_whole |= report.are_whole;
            all.missing = all.missing.max(report.missing);
            all.lost = all.lost.max(report.lost);
        }
        CopiesHealth { are_whole: all.are_whole && all.missing + all.lost == 0, ..all }
    }
}

pub mod api_native_health {
    pub use crate::api::native::health::{
        ProblemKind as Kind, cached_problems as known, render as shown, unready_reason as obstacle,
    };
}

pub mod api_native_inspect {
    pub use crate::api::native::inspect::{
        describe_wait as reason, node_details as of_node, pool_details as whole_pool,
        task_details as whole_task,
    };
}

pub mod api_native_jobs {
    pub use crate::api::native::jobs::{
        JobListOrder as Order, job_status as standing, job_summary as shown, jobs_after as after,
    };
    pub use lote_api::jobs::LISTED_JOBS_MAX as SHOWN_MAX;
}

pub mod api_native_members {
    pub use crate::api::native::members::{AdminContext as Admin, issue_token as make_token};
}

pub mod api_native_overview {
    pub use crate::api::native::job_overview::{display_name as name, job_overview as of_job};
}

pub mod api_native_pool_rules {
    pub use crate::api::native::pool_rules::operator_required_reason as needs_an_operator;
}

pub mod api_native_status {
    pub use crate::api::native::status::{StatusViewer as Viewer, build_status as facts};
}

pub mod api_native_storage {
    pub use crate::api::native::chunk_status::{
        CoordinatorStores as Stores, start_on_all_coordinators as begin_everywhere,
        storage_status as shown,
    };
}

pub mod api_native_submission_files {
    pub use crate::api::native::submission::input_and_store::{
        input_file as input, input_location as input_of, store_container as store_container_of,
    };
}

pub mod api_native_submission_specs {
    pub use crate::api::native::submission::specs::{
        ARRAY_INDEX_VARIABLE as INDEX, ENTRY_VARIABLE as ENTRY, SubmissionSpecs as Specs,
    };
}

pub mod api_native_upgrade {
    pub use crate::api::native::upgrade::{supported_range as range, version_view as shown};
}

pub mod api_odata {
    pub use crate::api::odata::filter::{
        FilterField as Field, FilterFieldKind as Kind, FilterOperators as Operators,
        FilterValue as Value, ODataFilter as Filter,
    };
    pub mod page {
        pub use crate::api::odata::pagination::*;
        pub use crate::api::odata::pagination::{decode_token as position, encode_token as token};
    }
}

pub mod api_odata_filter {
    pub use crate::api::odata::filter::{
        FilterField as Field, FilterFieldKind as Kind, FilterOperators as Operators,
        FilterValue as Value, ODataFilter as Filter,
    };
}

pub mod api_retries {
    pub use crate::api::retries::retry_id as name;
}

pub mod audit {
    pub use crate::audit::{on_behalf_of as on_behalf, with_caller as signed};
}

pub mod auth {
    pub use crate::auth::person_token as person;
    pub use crate::auth::task_token as token;
    pub use lote_api::credentials::is_valid_signature as verifies;
}

pub mod auth_batch {
    pub use crate::auth::batch::{
        BatchSignedRequest as Request, SharedKeyClaim as Claim, bearer_token as bearer,
        parse_authorization as claim,
    };
}

pub mod auth_bearer {
    pub use crate::auth::bearer::{
        AllowedContainer as Container, TokenAudience as Door,
        containers_from_metadata as containers_in, job_containers as containers_of,
        token_rights as rights_of,
    };
    pub use lote_api::credentials::access_token::AccessTokenClaims as Claim;
    pub use lote_types::model::pool::CONTAINERS_METADATA as CONTAINERS;
}

pub mod auth_blob {
    pub use crate::auth::blob::{
        AccessVerdict as Verdict, BlobAccess as Access, BlobSignedRequest as Request,
        RequiredPermissions as Needs, bearer_access as of_bearer, bearer_token as bearer,
        delegating_token as delegate,
    };
}

pub mod auth_blob_delegation {
    pub use crate::auth::blob::delegation::derive_key as key;
}

pub mod auth_blob_sas {
    pub use crate::auth::blob::sas::SasGrant as Grant;
}

pub mod auth_blob_shared_key {
    pub use crate::auth::blob::shared_key::HeaderOrder as Order;
}

pub mod auth_rights {
    pub use crate::auth::rights::{
        Principal as Who, ResourceRef as Thing, is_allowed as may, refusal_message as refusal,
    };
}

pub mod engine {
    pub use crate::engine::{
        CommandProposal as Proposal, DriverRequest as Request, ReadBudget as Turn,
    };
}

pub mod join {
    pub use crate::join::{HttpsConfig as Https, JoinConfig as Joinable, PublicEndpoints as Front};
}

pub mod join_client {
    pub use crate::join::client::JoiningMember as Newcomer;
}

pub mod join_message {
    pub use crate::join::message::{
        AccountCredentials as Account, JoinErrorResponse as Refused, JoinRequest as Request,
        JoinResponse as Answer, ListedMember as Member,
    };
}

pub mod leadership {
    pub use crate::leadership::LeaderInfo as Leader;
}

pub mod members {
    pub use crate::members::{
        initialise_cluster as found, is_transient as waits, peer_coordinators_fn as roll,
        propose_removal as take_out, wait_until as until,
    };
}

pub mod node_files_interface {
    pub use crate::node_files::host_requests::{
        LogUploadRequest as Logs, NodeFileAccess as NodeFiles, NodeFileContent as Content,
        NodeFileListRequest as Listing,
    };
}

pub mod replication {
    pub use crate::replication::{
        AppliedPosition as Position, ApplierStatus as View, ClusterClocks as Clocks,
        CommandMachine as Machine, DriverParts as Parts, EngineRequest as EngineQuestion,
        EngineResponse as EngineAnswer, ForwardedRequest as Forwarded,
        MemoryStoreFactory as MemoryHome, NO_LEADER_TIMEOUT as GIVE_UP_AFTER, PeerLinks as Links,
        RaftDriver as Driver, RaftMember as Member, RaftRole as Role, RaftTransport as Transport,
        RaftTypes as Types, ReplicaStatus as Status, ReplicationConfig as Config,
        StartMode as Start, StoreFactory as Home, SystemClocks as SystemTime,
        TimeReading as Reading, TimeSource as Time, UploadSpaceCheck as ContentRoom,
        open_member_with_clock as open_member_at,
    };
    pub mod folder {
        pub use crate::replication::data_dir::*;
        pub use crate::replication::data_dir::{
            CoordinatorDataDir as Folder, record_version as note_version,
        };
    }
    pub mod life {
        pub use crate::replication::member_thread::*;
        pub use crate::replication::member_thread::{
            MemberParts as Parts, MemberThreadArgs as Life, StartResult as Started,
            run_member as live,
        };
    }
}

pub mod replication_data_dir_log {
    pub use crate::replication::data_dir::log::disk::LogDisk as Disk;
    pub use crate::replication::data_dir::log::record::{LogEntry as Entry, RaftLogState as State};
    pub use crate::replication::data_dir::log::{
        LogCounts as Counts, LogOptions as Options, RaftLog as Log, WriteCallback as Done,
    };
    pub use crate::replication::log::ManualWriter as Hand;
}

pub mod replication_data_dir_log_disk {
    pub use crate::replication::data_dir::log::disk::{LogDisk as Disk, LogFile as File};
}

pub mod replication_data_dir_log_record {
    pub use crate::replication::data_dir::log::record::{
        ChainHash as Chain, ENTRY_BODY_OFFSET as ENTRY_BODY_AT, LogEntry as Entry,
        LogRecord as Record, RaftLogState as State, RecordError as Flaw,
    };
}

pub mod replication_data_dir_log_salvage {
    pub use crate::replication::data_dir::log::salvage::SalvagedLog as Salvage;
}

pub mod replication_data_dir_opening {
    pub use crate::replication::data_dir::opening::OpenedDataDir as Opened;
}

pub mod replication_membership {
    pub use crate::replication::membership::{
        MembershipChange as Step, MembershipInputs as MembershipFacts, apply_change as change,
        collect_inputs as look, next_change as next_step, reconcile as keep,
    };
}

pub mod service {
    pub use crate::service::ConfigureRoutes as Configure;
}

pub mod versions {
    pub use crate::version_upgrade::{VersionTracker as Versions, is_responsive as answers};
}

/// The former names of methods.
mod methods {
    use crate::actors::faults::Faults;
    use crate::actors::input_locator::InputLocator;
    use crate::actors::panic_guard::ActorStep;
    use crate::api::batch::operations::Operation;
    use crate::api::batch::operations::OwnedResource;
    use crate::api::batch::request_context::BatchCall;
    use crate::api::batch::requests::ValidatedObject;
    use crate::api::native::health::ProblemKind;
    use crate::api::native::submission::specs::SubmissionSpecs;
    use crate::auth::bearer::TokenAudience;
    use crate::auth::rights::Principal;
    use crate::chunks::copies_status::CopiesStatus;
    use crate::chunks::copies_status::RepairCounts;
    use crate::chunks::gc::SliceLimits;
    use crate::chunks::maintenance::ClockReading;
    use crate::chunks::maintenance::MaintenanceSettings;
    use crate::chunks::maintenance::rpc::PeerConnection;
    use crate::chunks::replicas::ReplicaClient;
    use crate::discovery::MemberDirectory;
    use crate::engine::Engine;
    use crate::engine::ReadBudget;
    use crate::node_files::HostFiles;
    use crate::replication::ApplierStatus;
    use crate::replication::LogStore;
    use crate::replication::MemberId;
    use crate::replication::UploadSpaceCheck;
    use crate::replication::data_dir::log::LogOptions;
    use crate::replication::data_dir::log::RaftLog;
    use crate::replication::data_dir::log::disk::LogDisk;
    use crate::replication::log::ManualWriter;
    use crate::version_upgrade::CoordinatorBuild;
    use crate::version_upgrade::VersionTracker;
    use lote_api::errors::Code;
    use lote_api::submission::Submission;
    use lote_core::scheduling::locality::TaskInputs;
    use lote_core::state::Cluster;
    use lote_core::state::access_tokens::AccessToken;
    use lote_core::state::cluster_version::UpgradePlan;
    use lote_shared::chunks::store::ChunkStore;
    use lote_shared::network::PeerStream;
    use lote_types::content::manifest::Manifest;
    use lote_types::model::ExtraProperties;
    use lote_types::model::Person;
    use lote_types::model::ids::AccountId;
    use lote_types::model::ids::PoolKey;
    use lote_types::model::ids::TaskKey;
    use lote_types::protocol::members::Member;
    use lote_types::protocol::storage::StorageRequest;
    use lote_types::protocol::storage::StorageResponse;
    use lote_types::protocol::tunnel::TunnelRequest;
    use std::collections::BTreeMap;
    use std::ops::ControlFlow;
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    #[doc(hidden)]
    impl ApplierStatus {
        pub async fn unpressed(&self) {
            self.wait_until_unblocked().await
        }
    }

    #[doc(hidden)]
    impl BatchCall<'_> {
        pub async fn judge(
            &mut self,
            operation: Operation,
        ) -> Result<(), crate::api::batch::errors::Error> {
            self.authorize(operation).await
        }
    }

    #[doc(hidden)]
    impl CopiesStatus {
        pub fn learn(&self, keepers: u64, found: RepairCounts, has_ended: bool) {
            self.record(keepers, found, has_ended)
        }
    }

    #[doc(hidden)]
    impl Engine {
        pub fn by_turns<T>(
            &self,
            look: impl FnMut(&Cluster, &mut ReadBudget) -> ControlFlow<T>,
        ) -> impl Future<Output = T> {
            self.read_in_batches(look)
        }
    }

    #[doc(hidden)]
    impl Faults {
        pub fn strike(&self, pool: PoolKey, place: ActorStep) {
            self.trigger(pool, place)
        }
    }

    #[doc(hidden)]
    impl HostFiles {
        pub async fn reach(&self, request: &TunnelRequest) -> Result<(u64, PeerStream), String> {
            self.open_tunnel(request).await
        }
    }

    #[doc(hidden)]
    impl InputLocator {
        pub fn of(&self, tasks: &[TaskKey]) -> TaskInputs {
            self.find_inputs(tasks)
        }

        pub fn named(&self, url: &str) -> Option<(AccountId, String, String)> {
            self.resolve_url(url)
        }
    }

    #[doc(hidden)]
    impl LogStore {
        pub fn of_member(log: Arc<RaftLog>, me: MemberId) -> LogStore {
            Self::for_member(log, me)
        }
    }

    #[doc(hidden)]
    impl MaintenanceSettings {
        pub fn of_grace(grace: Duration) -> MaintenanceSettings {
            Self::from_grace(grace)
        }
    }

    #[doc(hidden)]
    impl ManualWriter {
        pub async fn wanted(&self) {
            self.wait_for_request().await
        }

        pub fn settle(&self) {
            self.sync_all()
        }
    }

    #[doc(hidden)]
    impl MemberDirectory {
        pub fn see(&mut self) -> Arc<Vec<Member>> {
            self.read_and_mark_seen()
        }
    }

    #[doc(hidden)]
    impl Operation {
        pub fn is_about(self) -> Option<OwnedResource> {
            self.owned_resource()
        }
    }

    #[doc(hidden)]
    impl PeerConnection {
        pub async fn ask(
            &mut self,
            request: &StorageRequest,
        ) -> Result<StorageResponse, crate::chunks::maintenance::rpc::Error> {
            self.request(request).await
        }
    }

    #[doc(hidden)]
    impl ProblemKind {
        pub fn needs_a_person(self) -> bool {
            self.needs_operator()
        }
    }

    #[doc(hidden)]
    impl RaftLog {
        pub fn open_by_hand(
            disk: Arc<dyn LogDisk>,
            options: &LogOptions,
        ) -> Result<(RaftLog, ManualWriter), crate::replication::data_dir::log::Error> {
            Self::open_manual(disk, options)
        }
    }

    #[doc(hidden)]
    impl ReplicaClient {
        pub async fn secure(
            &self,
            store: &ChunkStore,
            content: &Manifest,
            copies: u8,
        ) -> Result<(), crate::chunks::replicas::Error> {
            self.replicate(store, content, copies).await
        }
    }

    #[doc(hidden)]
    impl SliceLimits {
        pub fn sparing(self) -> SliceLimits {
            self.without_removals()
        }

        pub fn stands(&self, now: ClockReading) -> bool {
            self.is_valid(now)
        }
    }

    #[doc(hidden)]
    impl TokenAudience {
        pub fn of(token: &AccessToken) -> TokenAudience {
            Self::from_token(token)
        }

        pub fn is_view(name: &str) -> bool {
            Self::is_console_token(name)
        }
    }

    #[doc(hidden)]
    impl UploadSpaceCheck {
        pub fn below(folder: &Path) -> UploadSpaceCheck {
            Self::for_folder(folder)
        }
    }

    #[doc(hidden)]
    impl ValidatedObject {
        pub fn within(
            &mut self,
            name: &str,
            least: i64,
            most: i64,
        ) -> Result<Option<i64>, crate::api::batch::errors::Error> {
            self.integer_in_range(name, least, most)
        }

        pub fn refuse_unbuilt(
            &mut self,
            names: &[&str],
        ) -> Result<(), crate::api::batch::errors::Error> {
            self.refuse_unimplemented(names)
        }

        pub fn others(&mut self, names: &[&str]) -> ExtraProperties {
            self.extra_properties(names)
        }

        pub fn changed_others(&mut self, names: &[&str]) -> Option<ExtraProperties> {
            self.changed_extra_properties(names)
        }
    }

    #[doc(hidden)]
    impl VersionTracker {
        pub fn told(&self) -> BTreeMap<String, CoordinatorBuild> {
            self.builds()
        }

        pub fn prospect(&self) -> UpgradePlan {
            self.upgrade_plan()
        }
    }

    #[doc(hidden)]
    impl crate::api::batch::errors::Error {
        pub fn of_property(
            code: Code,
            name: &str,
            value: &str,
            reason: impl Into<String>,
        ) -> crate::api::batch::errors::Error {
            Self::property_with_code(code, name, value, reason)
        }

        pub fn not_built(name: &str) -> crate::api::batch::errors::Error {
            Self::not_implemented(name)
        }
    }

    #[doc(hidden)]
    impl<'a> SubmissionSpecs<'a> {
        pub fn of(
            submission: &'a Submission,
            who: &Principal,
            person: Option<&Person>,
        ) -> Result<SubmissionSpecs<'a>, crate::api::batch::errors::Error> {
            Self::new(submission, who, person)
        }
    }
}

pub mod node_files {
    pub use crate::node_files::host_requests as interface;
}

pub mod api_native_submission {
    pub use crate::api::native::submission::input_and_store as files;
}
