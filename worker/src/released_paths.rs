//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::machine::address;
    pub use crate::node::free_disk_space as reclaim;
    pub use crate::node_files::{kept_logs, log_uploads as logs};
    pub use crate::services::{ssh_logins as logins, tunnel};
    pub use lote_keeper as keeper;
    pub use lote_keeper::remove_tree as removal;
    pub mod cache {
        pub use crate::snapshots::cache_limit::maintain as keep;
        pub use crate::transfer::cache::*;
    }
    pub mod clock {
        pub use crate::machine::clock::HostClock as Clock;
    }
    pub mod coordinators {
        pub use crate::session::coordinators::KnownCoordinators as Coordinators;
    }
    pub mod files {
        pub use crate::node_files::*;
        pub use crate::node_files::{
            NodeFileView as NodeFiles, ServedNode as Served, ServedNodes as Roots,
        };
        pub use crate::services::{Services, serve};
    }
    pub mod folders {
        pub use crate::snapshots::SnapshotStore as Folders;
        pub use crate::snapshots::*;
        pub mod stage {
            pub use crate::snapshots::staging_folder::*;
            pub use crate::snapshots::staging_folder::{
                HOME_FOLDER as HOME, UPPER_PREFIX as UPPER,
            };
        }
    }
    pub mod layout {
        pub use crate::disk::layout::removed_directory as removed;
        pub use crate::disk::layout::*;
        pub use lote_shared::file_names::safe_relative_path as inside;
    }
    pub mod outgoing {
        pub use crate::session::outbox::HostOutbox as Outgoing;
        pub use crate::session::outbox::*;
    }
    pub mod search {
        pub use crate::session::leader_search::*;
        pub use crate::session::leader_search::{LeaderSearch as Search, NextDial as Try};
    }
    pub mod swarm {
        pub use crate::transfer::swarm::*;
        pub use crate::transfer::swarm::{DownloadPermit as Turn, HostSwarm as Swarm};
    }
    pub mod user_process {
        pub use crate::users::user_process::*;
        pub use crate::users::user_process::{
            read_tail as read_end, stop_idle_children as end_idle,
        };
    }
}

pub mod attempt {
    pub use crate::attempt::idle_gpus as idle;
    pub mod http {
        pub use crate::transfer::http::HttpLimits as Limits;
        pub use crate::transfer::http::*;
    }
    pub mod machine {
        pub use crate::attempt::state_machine::*;
        pub use crate::attempt::state_machine::{
            AttemptEffect as Effect, AttemptEffects as Effects, AttemptEvent as Input,
            AttemptSettings as Plan,
        };
    }
    pub mod own {
        pub use crate::transfer::cluster_store::{
            ClusterStore as OwnStore, StorageEndpoints as Home,
        };
    }
    pub mod transfer {
        pub use crate::transfer::*;
        pub use crate::transfer::{
            ContainerListPage as Page, DownloadSource as Source, ListedBlob as Listed,
            UploadSink as Sink, redact_url as shown,
        };
    }
}

pub mod attempt_actor {
    pub use crate::attempt::actor::{
        AttemptDone as Done, AttemptProgress as Progress, invalid_id_outcome as unnameable,
    };
}

pub mod attempt_container {
    pub use crate::attempt::container::{
        CaBundlePaths as Authorities, ContainerRole as Role, ContainerTrust as Trust,
    };
    use crate::attempt::container::{Confinement, ContainerPaths, ResourceLimits, runtime_command};
    use lote_types::model::Container;
    use std::collections::BTreeMap;

    pub fn command(
        container: &Container,
        arguments: Vec<String>,
        environment: BTreeMap<String, String>,
        role: Role,
        paths: ContainerPaths,
        (trust, limits): (Trust, &ResourceLimits),
    ) -> Result<(Vec<String>, BTreeMap<String, String>), String> {
        let confinement =
            Confinement { trust, limits, task_user: None, reserved_ports: Default::default() };
        runtime_command(container, arguments, environment, role, paths, confinement, None)
    }
}

pub mod attempt_directories {
    pub use crate::disk::layout::set_aside;
}

pub mod attempt_environment {
    pub use crate::attempt::environment::EnvironmentSources as Sources;
}

pub mod attempt_packages {
    pub use crate::attempt::packages::install as deploy;
}

pub mod attempt_state_machine {
    /// The former time limit for uploads, which are now limited only if they make no progress.
    pub const UPLOAD_LIMIT_MS: u64 = 3_600_000;
}

pub mod attempt_upload {
    pub use crate::attempt::upload::ReadPermissions as Reader;
}

pub mod machine {
    pub use crate::machine::{
        MachineResources as Machine, ReservationHolder as Holder, ResourceReservation as Seat,
    };
    pub use lote_gpus::reader_process::read_gpus;
    pub use lote_gpus::{
        AMD_GPUS, Card, GPU_UUIDS, GPUS, GpuProbe as GpuLook, GpuReading as Reading,
        reader_process as reader,
    };
}

pub mod node {
    pub use crate::node_files::node_log as log;
    pub mod machine {
        pub use crate::attempt::assigned_attempt::AssignedAttempt as Work;
        pub use crate::machine::clock::HostTime as Now;
        pub use crate::node::state_machine::*;
        pub use crate::node::state_machine::{JournalRecord as Note, NodeEffect as Effect};
    }
    pub mod start {
        pub use crate::node::start_task::StartTaskVerdict as Verdict;
        pub use crate::node::start_task::*;
    }
}

pub mod node_prefetch {
    pub use crate::node::prefetch::is_worth_reporting as worth_telling;
}

pub mod node_retention {
    pub use crate::node::retention::DirectoryRetention as Retention;
}

pub mod session {
    pub use crate::session::SessionEvent as FromSession;
}

pub mod terminals {
    pub use crate::terminals::{TerminalView as View, ViewerInput as Keyboard};
}

pub mod users {
    pub use crate::users::user_namespace as namespace;
    pub use crate::users::{TaskUser as User, pool_group_id as group_of};
    pub use lote_keeper::users::is_pool_id as is_own;
    pub mod here {
        pub use crate::users::local_users::LocalPeople as People;
    }
    pub mod people {
        pub use crate::services::identity_socket::IdentitySocket as Desk;
    }
    pub mod rights {
        pub use crate::users::permissions::*;
        pub use crate::users::permissions::{
            TreeOwnership as Owner, allow_traversal as let_through, chown_tree as give,
            create_group_dir as make_for_group, find_obstacle as obstacle,
            reader_credentials as owner, set_host_permissions as open_host,
            set_node_permissions as open_node,
        };
        pub use lote_keeper::users::acting_with_groups as acting_in;
        pub use lote_shared::machine_id::is_nosuid;
    }
}

/// The former names of methods.
mod methods {
    use crate::attempt::actor::AttemptDone;
    use crate::attempt::actor::AttemptProgress;
    use crate::attempt::actor::AttemptRecipients;
    use crate::attempt::idle_gpus::IdleWatch;
    use crate::attempt::state_machine::ProcessEnd;
    use crate::machine::MachineResources;
    use crate::machine::ReservationHolder;
    use crate::machine::ResourceReservation;
    use crate::machine::clock::HostClock;
    use crate::machine::clock::HostTime;
    use crate::node::retention::DirectoryName;
    use crate::node::retention::DirectoryRetention;
    use crate::node::state_machine::NodeMachine;
    use crate::node_files::node_log::NodeLog;
    use crate::services::identity_socket::IdentitySocket;
    use crate::session::coordinators::KnownCoordinators;
    use crate::snapshots::SnapshotStore;
    use crate::snapshots::staging_folder::{Stage, StageRecord};
    use crate::terminals::TerminalView;
    use crate::terminals::Terminals;
    use crate::transfer::Retries;
    use crate::transfer::cluster_store::ClusterStore;
    use crate::transfer::content_part::ContentPart;
    use crate::transfer::swarm::Bundle;
    use crate::transfer::swarm::DownloadPermit;
    use crate::transfer::swarm::HostSwarm;
    use crate::users::local_users::LocalPeople;
    use actix::Addr;
    use actix::Handler;
    use actix::dev::ToEnvelope;
    use lote_keeper::wire::ExitCause;
    use lote_shared::chunks::read_from_task_files::TargetFile;
    use lote_shared::network::Network;
    use lote_shared::network::PeerId;
    use lote_shared::network::identity::PeerIdentity;
    use lote_types::content::hash_tree::ChunkId;
    use lote_types::content::manifest::Manifest;
    use lote_types::model::Person;
    use lote_types::model::Resources;
    use lote_types::model::TerminalSize;
    use lote_types::model::ids::AttemptRef;
    use lote_types::model::ids::NodeKey;
    use lote_types::model::ids::TaskKey;
    use lote_types::model::task::AttemptOutcome;
    use lote_types::model::task::EnvironmentSetting;
    use lote_types::model::task::FailureInfo;
    use lote_types::model::time::Timestamp;
    use lote_types::protocol::host::HostMessage;
    use lote_types::protocol::host::TaskLaunch;
    use lote_types::protocol::members::Member;
    use lote_types::protocol::snapshot_results::ResultKind;
    use std::path::PathBuf;
    use std::sync::Arc;

    #[doc(hidden)]
    impl AttemptRecipients {
        pub fn of<A>(address: &Addr<A>) -> AttemptRecipients
        where
            A: Handler<AttemptDone> + Handler<AttemptProgress>,
            A::Context: ToEnvelope<A, AttemptDone> + ToEnvelope<A, AttemptProgress>,
        {
            Self::from_address(address)
        }
    }

    #[doc(hidden)]
    impl ClusterStore {
        pub async fn fetch_content(&self, content: Manifest) -> Result<(), crate::transfer::Error> {
            self.fetch_part(content, &ContentPart::Whole).await
        }
    }

    #[doc(hidden)]
    impl DirectoryRetention {
        pub fn give_up_kept(&mut self, now: Timestamp, max: usize) -> Vec<DirectoryName> {
            self.evict_extended(now, max)
        }
    }

    #[doc(hidden)]
    impl DownloadPermit<'_> {
        pub async fn bring(
            self,
            coordinator: PeerId,
            manifest: &Manifest,
            target: Option<Arc<TargetFile>>,
        ) -> Result<bool, crate::transfer::Error> {
            self.fetch(coordinator, manifest, target).await
        }

        pub async fn bring_bundle(
            self,
            coordinator: PeerId,
            bundle: &Bundle,
        ) -> Result<bool, crate::transfer::Error> {
            self.fetch_bundle(coordinator, bundle).await
        }
    }

    #[doc(hidden)]
    impl HostClock {
        pub fn heard(&self, time: Timestamp) {
            self.sync_to_leader(time)
        }
    }

    #[doc(hidden)]
    impl HostSwarm {
        pub async fn turn(
            &self,
            content: ChunkId,
        ) -> Result<DownloadPermit<'_>, crate::transfer::Error> {
            self.acquire_permit(content).await
        }

        pub async fn turn_of(
            &self,
            bundle: &Bundle,
        ) -> Result<DownloadPermit<'_>, crate::transfer::Error> {
            self.acquire_bundle_permit(bundle).await
        }
    }

    #[doc(hidden)]
    impl IdentitySocket {
        pub fn of_people(
            network: Network,
            coordinators: KnownCoordinators,
        ) -> std::io::Result<IdentitySocket> {
            Self::open_for_passes(network, coordinators)
        }

        pub fn of_root(identity: PeerIdentity) -> std::io::Result<IdentitySocket> {
            Self::open_for_root(identity)
        }
    }

    #[doc(hidden)]
    impl IdleWatch {
        pub fn of(launch: &TaskLaunch, now: HostTime) -> Option<IdleWatch> {
            Self::for_launch(launch, now)
        }

        pub fn look_every_ms(&self) -> u64 {
            self.sample_interval_ms()
        }
    }

    #[doc(hidden)]
    impl KnownCoordinators {
        pub fn told(&self, leader: PeerId, list: &[Member]) {
            self.update_from_leader(leader, list)
        }

        pub fn heard(&self, rumour: &[Member]) {
            self.add_hints(rumour)
        }
    }

    #[doc(hidden)]
    impl LocalPeople {
        pub async fn here(&self, person: &Person) -> Result<Person, FailureInfo> {
            self.resolve(person).await
        }
    }

    #[doc(hidden)]
    impl MachineResources {
        pub fn this(gpus: Option<u32>) -> MachineResources {
            Self::detect(gpus)
        }

        pub fn with_gpus(gpus: Option<u32>) -> Result<MachineResources, String> {
            Self::with_listed_gpus(gpus, crate::machine::VisibleGpuLists::from_environment())
        }

        pub fn seat(&self, holder: ReservationHolder, wanted: &Resources) -> ResourceReservation {
            self.reserve(holder, wanted)
        }

        pub fn shared_seat(
            &self,
            node: NodeKey,
            task: TaskKey,
        ) -> Option<Arc<ResourceReservation>> {
            self.shared_reservation(node, task)
        }

        pub fn seat_again(
            &self,
            holder: ReservationHolder,
            environment: &[EnvironmentSetting],
        ) -> Option<ResourceReservation> {
            self.restore_reservation(holder, environment)
        }
    }

    #[doc(hidden)]
    impl NodeLog {
        pub fn begins(&self, now: Timestamp, attempt: AttemptRef, job: &str, task: &str) {
            self.record_start(now, attempt, job, task)
        }

        pub fn ended(&self, now: Timestamp, attempt: AttemptRef, outcome: &AttemptOutcome) {
            self.record_end(now, attempt, outcome)
        }

        pub fn tells(&self, now: Timestamp, message: &HostMessage) {
            self.record_message(now, message)
        }
    }

    #[doc(hidden)]
    impl NodeMachine {
        pub fn on_said(&mut self, attempt: AttemptRef, line: String) {
            self.on_failure_line(attempt, line)
        }
    }

    #[doc(hidden)]
    impl crate::attempt::state_machine::AttemptMachine {
        /// Does nothing, because uploads have no such limit any more.
        pub fn double_upload_limit(&mut self) {}
    }

    #[doc(hidden)]
    impl SnapshotStore {
        pub async fn save(
            self: Arc<Self>,
            (stage, record): (Stage, StageRecord),
            kind: ResultKind,
            shown_at: PathBuf,
            retries: Retries,
        ) -> Result<(), String> {
            let stored = self.store_or_set_aside(stage, record, kind, shown_at, retries).await;
            stored.map_err(|not_stored| not_stored.reason)
        }
    }

    #[doc(hidden)]
    impl ProcessEnd {
        pub fn of_exit(
            exit_code: i32,
            cause: ExitCause,
            survivors: u32,
            is_shutting_down: bool,
        ) -> ProcessEnd {
            Self::from_exit(exit_code, cause, survivors, is_shutting_down)
        }
    }

    #[doc(hidden)]
    impl Terminals {
        pub fn look_after(&self, key: String, signal: impl Fn(i32) + Send + 'static) {
            self.attach(key, signal)
        }

        pub async fn look(
            &self,
            key: &str,
            size: TerminalSize,
            after: Option<u64>,
        ) -> Result<TerminalView, String> {
            self.open_view(key, size, after).await
        }
    }
}
