//! Builds the Batch API's requests that create and change a pool, for commands and the console.

use lote_types::model::PackageReference;
use lote_types::model::pools::node_system::NODE_AGENT_PREFIX;
use lote_types::model::pools::pool::WHOLE_MACHINE;
use lote_types::model::pools::size_catalogue::{Catalogue, name_for_cores};
use lote_types::parse::shell;
use serde_json::{Value, json};

/// The query parameter with which Lote's own clients say which system a new pool's nodes get:
/// [`MACHINE_SYSTEM`] or [`NAMED_SYSTEM`].
pub const SYSTEM_PARAMETER: &str = "lote-system";
pub const MACHINE_SYSTEM: &str = "machine";
pub const NAMED_SYSTEM: &str = "named";

/// The `offer` in the image reference of a pool that was created with `--os`.
const IMAGE_OFFER: &str = "node-image";

/// Returns the VM configuration of a pool that names an operating system.
pub fn vm_configuration_for(system: &str) -> Value {
    json!({
        "imageReference": { "publisher": "lote", "offer": IMAGE_OFFER, "sku": system },
        "nodeAgentSKUId": format!("{NODE_AGENT_PREFIX}{system}"),
    })
}

/// Returns a placeholder VM configuration. The Azure Batch API requires an image, even if the nodes
/// use the machine's own system.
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

/// Returns the start task of `pool` with another command. Its files, variables and user stay.
/// The first start task of a pool with `--os` runs as administrator, to install software.
pub fn start_task_with_command(pool: &Value, command: &str) -> Value {
    let mut task = pool["startTask"].clone();
    if task.is_object() {
        task["commandLine"] = shell::command_line(command).into();
        return task;
    }

    task = start_task(command);
    if pool["virtualMachineConfiguration"]["imageReference"]["offer"] == IMAGE_OFFER {
        task["userIdentity"] =
            json!({ "autoUser": { "scope": "pool", "elevationLevel": "admin" } });
    }
    task
}

/// Builds the `applicationPackageReferences` of a pool or task.
pub fn package_references(packages: &[PackageReference]) -> Value {
    packages.iter().map(package_reference).collect()
}

fn package_reference(package: &PackageReference) -> Value {
    let mut reference = json!({ "applicationId": package.application.as_str() });
    if let Some(version) = &package.version {
        reference["version"] = version.as_str().into();
    }
    reference
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_command_changes_nothing_else_in_a_start_task() {
        let pool = json!({ "startTask": { "commandLine": "a", "waitForSuccess": false } });
        let changed = json!({ "commandLine": "/bin/sh -c 'b; c'", "waitForSuccess": false });

        assert_eq!(start_task_with_command(&pool, "b; c"), changed);
        assert_eq!(start_task_with_command(&pool, "/bin/sh -c 'b; c'"), changed);
        assert_eq!(start_task_with_command(&json!({}), "b"), start_task("b"));
    }
}
