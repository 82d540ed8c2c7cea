//! Decides whether the nodes of a new pool get the operating system that the pool names.
//!
//! Every request must name a system. A program for Azure means it, whereas Lote's own commands send
//! a placeholder unless the user gives `--os`.

use crate::api::batch::errors::{Code, Error};
use crate::api::batch::request_context::BatchCall;
use actix_web::http::header::USER_AGENT;
use lote_api::capacity::azure_pool;
use lote_api::capacity::azure_pool::{MACHINE_SYSTEM, NAMED_SYSTEM, SYSTEM_PARAMETER};
use lote_types::model::pools::node_system::SystemChoice;
use lote_types::spec::JobSpec;
use serde_json::Value;

/// The choice for the pool that `call` creates.
pub(super) fn choose(call: &BatchCall) -> Result<SystemChoice, Error> {
    let refuse = |reason: String| Err(Error::new(Code::InvalidQueryParameterValue).because(reason));

    match call.query.get(SYSTEM_PARAMETER) {
        None if !is_from_released_lote(call) => Ok(SystemChoice::IfOffered),
        None | Some(MACHINE_SYSTEM) => Ok(SystemChoice::Machine),
        Some(NAMED_SYSTEM) => Ok(SystemChoice::Required),
        Some(_) => {
            refuse(format!("{SYSTEM_PARAMETER} must be `{MACHINE_SYSTEM}` or `{NAMED_SYSTEM}`."))
        }
    }
}

/// Only programs for Azure create auto pools.
pub(super) fn choose_for_auto_pool(job: &mut JobSpec) {
    if let Some(auto_pool) = &mut job.auto_pool {
        auto_pool.pool.system = SystemChoice::IfOffered;
    }
}

/// Earlier releases send exactly the placeholder and, unlike Azure's clients, no `User-Agent`. A
/// call from the management API has no headers either, but it also has no `api-version`.
fn is_from_released_lote(call: &BatchCall) -> bool {
    let has_placeholder =
        |pool: Value| pool["virtualMachineConfiguration"] == azure_pool::vm_configuration();

    call.query.get("api-version").is_some()
        && !call.headers.contains_key(USER_AGENT)
        && serde_json::from_slice(&call.body).is_ok_and(has_placeholder)
}
