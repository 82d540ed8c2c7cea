//! Lote's own interface: the endpoints below `/lote`, and those for monitoring.

pub mod account_keys;
pub mod applications;
pub mod arrays;
pub mod audit;
pub mod azure_sign_in;
pub mod backup;
pub mod change_resources;
pub mod chunk_status;
mod core_quota;
pub mod download_links;
pub mod events;
pub mod failures;
pub mod folder_probe;
pub mod folder_snapshots;
pub mod gpu_notes;
pub mod health;
pub mod host_show_and_reboot;
pub mod inspect;
pub mod job_cleanup;
pub(crate) mod job_files;
pub mod job_names;
pub mod job_overview;
pub mod job_search;
pub mod jobs;
pub mod logins;
pub mod members;
mod metrics;
pub mod monitoring;
mod node_failures;
pub mod nodes;
pub mod partitions;
pub mod people_admin;
pub mod pool_rules;
pub mod provenance;
pub mod queue;
pub mod queue_position;
pub mod remotes;
pub mod resource_usage;
pub mod results_container;
pub mod retention;
pub mod retry;
pub mod signals;
pub mod slurm_options;
pub mod start_conditions;
pub mod status;
pub mod submission;
pub mod task_history;
pub mod task_resources;
pub mod task_table;
pub mod tunnels;
pub mod upgrade;
pub mod usage;
pub mod vouched_tasks;

pub use metrics::PrometheusMetrics;

use super::batch::errors::Error;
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
