//! All endpoints of the Batch port, in registration order.

use super::batch::{self, BatchApi};
use super::native::access::{account_keys, audit, azure_sign_in, logins, people_admin};
use super::native::capacity::{limits, nodes, partitions, pool_rules, usage};
use super::native::cluster::{backup, members, monitoring, status, upgrade};
use super::native::file_storage::{applications, chunk_status, download_links, results_container};
use super::native::job_control::{
    arrays, retention, retry, slurm_options, start_conditions, submission,
};
use super::native::job_status::{events, failures, inspect, jobs, queue};
use super::native::task_details::{resource_usage, signals, tunnels};
use super::{management, native};
use crate::chunks::storage::FileStorage;
use crate::node_files::HostFiles;
use crate::sign_in::PassIssuer;
use actix_web::web::ServiceConfig;
use std::sync::Arc;

/// Registers an interface's routes. All interfaces share this type, so that the HTTP server is
/// compiled only once.
pub type ConfigureRoutes = dyn Fn(&mut ServiceConfig) + Send + Sync;

/// Shared data of the routes.
pub struct RouteState {
    pub batch: BatchApi,
    pub console: Option<Arc<ConfigureRoutes>>,
    pub storage: FileStorage,
    pub monitoring: monitoring::Monitoring,
    pub watch: status::StatusSources,
    pub sources: backup::BackupSources,
    pub admin: members::AdminContext,
    pub passes: PassIssuer,
    pub hosts: Arc<HostFiles>,
    pub task_events: events::TaskEventBuffer,
    pub stores: chunk_status::CoordinatorStores,
    pub remotes: native::cluster::remotes::RemoteRoutes,
}

impl RouteState {
    pub fn register(&self, config: &mut ServiceConfig) {
        monitoring::service(config, self.monitoring.clone());
        status::service(config, self.watch.clone());
        inspect::service(config);
        native::capacity::inspect_pools::service(config);
        backup::service(config, self.sources.clone());
        members::service(config, self.admin.clone());
        native::cluster::host_show_and_reboot::service(config);
        native::cluster::remotes::service(config, self.remotes.clone());
        upgrade::service(config);
        account_keys::service(config);
        azure_sign_in::service(config);
        applications::service(config);
        nodes::service(config);
        native::capacity::node_removal::service(config);
        jobs::service(config);
        queue::service(config);
        partitions::service(config);
        pool_rules::service(config);
        arrays::service(config);
        retry::service(config);
        native::job_control::cancel_tasks::service(config);
        start_conditions::service(config);
        slurm_options::service(config);
        native::job_control::change_resources::service(config);
        native::job_status::job_views::service(config);
        native::job_status::released_routes::service(config);
        native::job_status::job_names::service(config);
        native::job_control::job_cleanup::service(config);
        native::file_storage::job_files::service(config);
        native::file_storage::provenance::service(config);
        limits::service(config);
        usage::service(config);
        retention::service(config);
        failures::service(config);
        people_admin::service(config, self.storage.clone());
        resource_usage::service(config);
        native::task_details::task_history::service(config);
        native::task_details::task_views::service(config);
        native::task_details::task_waits::service(config);
        signals::service(config);
        native::task_details::python_calls::service(config);
        native::file_storage::folder_probe::service(config);
        native::file_storage::folder_snapshots::service(config, self.sources.chunks.clone());
        logins::service(config, self.passes.clone());
        submission::service(config);
        tunnels::service(config, Arc::clone(&self.hosts));
        events::service(config, self.task_events.clone());
        audit::service(config);
        chunk_status::service(config, self.stores.clone());
        download_links::service(config);
        results_container::service(config);

        if let Some(console) = &self.console {
            console(config);
        }
        management::service(config);

        // Register the Azure Batch API last, because it matches every remaining path.
        batch::service(config, self.batch.clone());
    }
}
