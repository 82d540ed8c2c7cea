//! All endpoints of the Batch port, in registration order.

use super::batch::{self, BatchApi};
use super::native::{
    account, applications, arrays, audit, backup, events, failures, identity, inspect, jobs,
    labels, links, logins, measured, members, monitoring, nodes, partitions, people, pool_rules,
    queue, resources, results, retention, retry, roster, signals, start, status, storage,
    submission, tunnels, upgrade, usage,
};
use super::versions::{following, submit};
use super::{management, native, versions};
use crate::data::storage::Storage;
use crate::node_files::HostFiles;
use crate::passes::Passes;
use actix_web::web::ServiceConfig;
use std::sync::Arc;

/// Registers an interface's routes. All interfaces share this type, so that the HTTP server is
/// compiled only once.
pub type Configure = dyn Fn(&mut ServiceConfig) + Send + Sync;

/// Shared data of the routes.
pub struct Pages {
    pub batch: BatchApi,
    pub console: Option<Arc<Configure>>,
    pub storage: Storage,
    pub monitoring: monitoring::Monitoring,
    pub watch: status::StatusSources,
    pub sources: backup::Sources,
    pub admin: members::Admin,
    pub passes: Passes,
    pub hosts: Arc<HostFiles>,
    pub task_events: events::TaskEvents,
    pub stores: storage::Stores,
}

impl Pages {
    pub fn register(&self, config: &mut ServiceConfig) {
        monitoring::service(config, self.monitoring.clone());
        status::service(config, self.watch.clone());
        inspect::service(config);
        backup::service(config, self.sources.clone());
        members::service(config, self.admin.clone());
        native::hosts::service(config);
        upgrade::service(config);
        account::service(config);
        identity::service(config);
        applications::service(config);
        nodes::service(config);
        jobs::service(config);
        queue::service(config);
        versions::queue::service(config);
        partitions::service(config);
        pool_rules::service(config);
        arrays::service(config);
        following::service(config);
        retry::service(config);
        start::service(config);
        labels::service(config);
        native::needs::service(config);
        native::overview::service(config);
        resources::service(config);
        usage::service(config);
        retention::service(config);
        failures::service(config);
        people::service(config);
        roster::service(config, self.storage.clone());
        measured::service(config);
        native::task_table::service(config);
        signals::service(config);
        native::look::service(config);
        native::folders::service(config, self.sources.chunks.clone());
        logins::service(config, self.passes.clone());
        submission::service(config);
        submit::service(config);
        tunnels::service(config, Arc::clone(&self.hosts));
        events::service(config, self.task_events.clone());
        audit::service(config);
        storage::service(config, self.stores.clone());
        links::service(config);
        results::service(config);

        if let Some(console) = &self.console {
            console(config);
        }
        management::service(config);

        // Register the Azure Batch API last, because it matches every remaining path.
        batch::service(config, self.batch.clone());
    }
}
