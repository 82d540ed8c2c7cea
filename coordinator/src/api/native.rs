//! Lote's own interface: the endpoints below `/lote`, and those for monitoring.

mod access;
mod capacity;
mod cluster;
mod file_storage;
mod job_control;
mod job_status;
mod table_routes;
mod task_details;

pub use self::access::{account_keys, audit, azure_sign_in, logins, people_admin};
use self::capacity::{core_quota, node_failures};
pub use self::capacity::{nodes, partitions, pool_rules, usage};
use self::cluster::metrics;
pub use self::cluster::{
    backup, health, host_show_and_reboot, members, monitoring, remotes, status, upgrade,
};
pub use self::file_storage::{
    applications, chunk_status, download_links, folder_probe, folder_snapshots, job_files,
    provenance, results_container,
};
pub use self::job_control::{
    arrays, change_resources, job_cleanup, retention, retry, slurm_options, start_conditions,
    submission, task_resources, vouched_tasks,
};
pub use self::job_status::{
    events, failures, gpu_notes, inspect, job_names, job_overview, job_search, jobs, queue,
    queue_position,
};
pub use self::task_details::{resource_usage, signals, task_history, task_table, tunnels};

pub use metrics::PrometheusMetrics;
pub use table_routes::TableRoutes;
pub(super) use table_routes::{CustomAnswer, ReadsBody};

use super::error::Error;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use serde_json::json;

#[doc(hidden)]
pub use crate::released_paths::api_native::*;

/// An error response in the format that the CLI parses.
pub fn refuse(error: &Error) -> HttpResponse {
    let status = StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut message = error.text().replacen('\n', " ", 1);

    // If the message is only the code's generic sentence, append the error's values.
    if message == error.code.sentence() {
        let values = error.values.iter().map(|(name, value)| format!(" {name}: {value}"));
        message.extend(values);
    }

    HttpResponse::build(status).json(json!({
        "code": error.code.as_str(),
        "message": { "lang": "en-US", "value": message.trim() },
    }))
}
