//! Decides whether the nodes of a new pool get the operating system that the pool names.
//!
//! Every request must name a system. A program for Azure means it, whereas Lote's own commands send
//! a placeholder unless the user gives `--os`.

use crate::api::batch::errors::{Code, Error};
use crate::api::batch::request_context::BatchCall;
use lote_api::capacity::azure_pool::{MACHINE_SYSTEM, NAMED_SYSTEM, SYSTEM_PARAMETER};
use lote_types::model::pools::node_system::SystemChoice;
use lote_types::spec::JobSpec;

/// The choice for the pool that `call` creates.
pub(super) fn choose(call: &BatchCall) -> Result<SystemChoice, Error> {
    let refuse = |reason: String| Err(Error::new(Code::InvalidQueryParameterValue).because(reason));

    match call.query.get(SYSTEM_PARAMETER) {
        None => Ok(SystemChoice::IfOffered),
        Some(MACHINE_SYSTEM) => Ok(SystemChoice::Machine),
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
