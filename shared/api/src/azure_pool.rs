//! Builds the Batch API's request for a new pool, for commands and the console.

use lote_types::model::pool::WHOLE_MACHINE;
use lote_types::model::size_catalogue::{Catalogue, name_for_cores};
use lote_types::parse::shell;
use serde_json::{Value, json};

#[doc(hidden)]
pub use crate::released_paths::azure_pool::*;

/// Returns a placeholder VM configuration. The Azure Batch API requires an image, but nodes always
/// run the host's own system.
pub fn vm_configuration() -> Value {
    json!({
        "imageReference": {
            "publisher": "canonical", "offer": "0001-com-ubuntu-server-jammy", "sku": "22_04-lts"
        },
        "nodeAgentSKUId": "batch.node.ubuntu 22.04",
    })
}

/// A pool with one node on each machine.
pub fn pool_of_machines(id: &str) -> Value {
    json!({ "id": id, "vmSize": WHOLE_MACHINE, "virtualMachineConfiguration": vm_configuration() })
}

/// Gives each node of a pool `cores` cores, and one slot per core up to the slot limit.
pub fn set_cores(pool: &mut Value, cores: u32) {
    let size = name_for_cores(cores);
    pool["taskSlotsPerNode"] = json!(cores.min(Catalogue::default().slots_max(&size).into()));
    pool["vmSize"] = json!(size);
}

/// Builds the start task, which each node of a pool runs before it takes tasks.
pub fn start_task(command: &str) -> Value {
    json!({ "commandLine": shell::command_line(command), "waitForSuccess": true })
}
