//! The pool of one node with the cores of this machine.

use lote_api::capacity::azure_pool::vm_configuration;
use lote_types::model::pools::size_catalogue::Catalogue;
use serde_json::{Value, json};

/// The metadata key that marks a pool as created with `--here`.
pub const HERE_METADATA_KEY: &str = "lote-here";

pub fn local_cores() -> u64 {
    std::thread::available_parallelism().map_or(1, usize::from) as u64
}

/// A pool of one node with a slot for each core of this machine. It uses the smallest cloud size
/// that allows that many slots.
pub fn pool_definition(name: &str) -> Value {
    let sizes = Catalogue::default();
    let slots_max = sizes.names().map(|size| sizes.slots_max(size)).max().unwrap_or(1);
    let slots = u16::try_from(local_cores()).unwrap_or(u16::MAX).min(slots_max);

    let fitting = sizes.names().filter(|size| sizes.slots_max(size) >= slots);
    let size = fitting.min_by_key(|size| (sizes.size(size).cores, sizes.size(size).memory_mib));

    json!({
        "id": name,
        "vmSize": size.unwrap_or_default(),
        "virtualMachineConfiguration": vm_configuration(),
        "taskSlotsPerNode": slots,
        "targetDedicatedNodes": 1,
    })
}

/// Makes the pool's jobs run in the folder from which they are submitted.
pub(crate) fn mark_as_here(pool: &mut Value) {
    pool["metadata"] = json!([{ "name": HERE_METADATA_KEY, "value": "true" }]);
}
