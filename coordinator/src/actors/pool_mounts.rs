//! A pool's `mountConfiguration`: the file shares that must appear below a node's mounts directory
//! before the node accepts tasks.

use lote_core::state::{Cluster, PoolRecord};
use lote_types::model::{ExtraProperties, ResourceFile, ResourceSource};
use lote_types::spec::StartTask;
use serde_json::Value;

/// Prepends the pool's mounts to the resource files of its start task, creating a start task if the
/// pool has none.
pub fn add_to_start_task(
    pool_properties: &ExtraProperties,
    start_task: Option<StartTask>,
) -> Option<StartTask> {
    let mounts = configured_mounts(pool_properties);
    if mounts.is_empty() {
        return start_task;
    }

    let mut start_task = start_task.unwrap_or_else(empty_start_task);
    start_task.resource_files.splice(0..0, mounts);
    Some(start_task)
}

/// The start task that carries a node's mounts or system if the pool has no start task.
pub(super) fn empty_start_task() -> StartTask {
    StartTask { command_line: "true".to_owned(), wait_for_success: true, ..StartTask::default() }
}

/// Whether a worker keeps the pool's shares from its containers or from a node's own system.
pub(crate) fn are_withheld(cluster: &Cluster, pool: &PoolRecord) -> bool {
    if configured_mounts(pool.spec.others.text()).is_empty() {
        return false;
    }

    let has_containers = pool.spec.others.has_container_configuration();
    cluster.nodes_of(pool.key, None).any(|node| {
        (has_containers || cluster.node_system(node.key).is_some())
            && cluster.host(node.host).is_some_and(|host| host.capacity.isolates_pools())
    })
}

/// The names under which machines mount the pool's shares.
pub(crate) fn share_names(pool: &PoolRecord) -> Vec<String> {
    let name = |mount: ResourceFile| match mount.source {
        ResourceSource::Mount { share } => Some(share),
        _ => None,
    };
    configured_mounts(pool.spec.others.text()).into_iter().filter_map(name).collect()
}

fn configured_mounts(pool_properties: &ExtraProperties) -> Vec<ResourceFile> {
    let mounts: Vec<Value> = pool_properties.get("mountConfiguration").unwrap_or_default();
    let mount = |mount: &Value| {
        let (kind, settings) =
            mount.as_object()?.iter().find(|(_, settings)| settings.is_object())?;
        let text = |name: &str| settings[name].as_str().unwrap_or_default().to_owned();
        let share = match kind.as_str() {
            "azureFileShareConfiguration" => text("azureFileUrl"),
            // The operator mounts a blob container under this device name.
            "azureBlobFileSystemConfiguration" => {
                format!("blobfuse:{}/{}", text("accountName"), text("containerName"))
            }
            _ => text("source"),
        };

        Some(ResourceFile {
            source: ResourceSource::Mount { share },
            file_path: text("relativeMountPath"),
            file_mode: ResourceFile::DEFAULT_MODE,
        })
    };

    mounts.iter().filter_map(mount).collect()
}
