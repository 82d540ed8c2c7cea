//! Lote's own interface: the endpoints below `/lote`, and those for monitoring.

pub mod access;
pub mod capacity;
pub mod cluster;
pub mod file_storage;
pub mod job_control;
pub mod job_status;
mod table_routes;
pub mod task_details;

pub use cluster::metrics::PrometheusMetrics;
pub(super) use table_routes::CustomAnswer;
pub use table_routes::TableRoutes;

use super::error::Error;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use serde_json::json;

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
