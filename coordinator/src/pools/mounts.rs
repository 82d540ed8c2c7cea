//! A pool's `mountConfiguration`: the file shares that must appear below a node's mounts directory
//! before the node accepts tasks.

use lote_types::model::{Others, ResourceFile, ResourceSource};
use lote_types::spec::StartTask;
use serde_json::Value;

/// Prepends the pool's mounts to the resource files of its start task, creating a start task if the
/// pool has none.
pub fn add(pool: &Others, start: Option<StartTask>) -> Option<StartTask> {
    let mounts = asked(pool);
    if mounts.is_empty() {
        return start;
    }

    let mut start = start.unwrap_or_else(|| StartTask {
        command_line: "true".to_owned(),
        wait_for_success: true,
        ..StartTask::default()
    });
    start.resource_files.splice(0..0, mounts);
    Some(start)
}

fn asked(pool: &Others) -> Vec<ResourceFile> {
    let mounts: Vec<Value> = pool.get("mountConfiguration").unwrap_or_default();
    let mount = |mount: &Value| {
        let (kind, settings) =
            mount.as_object()?.iter().find(|(_, settings)| settings.is_object())?;
        let text = |name: &str| settings[name].as_str().unwrap_or_default().to_owned();
        let share = match kind.as_str() {
            "azureFileShareConfiguration" => text("azureFileUrl"),
            // Give blobfuse shares a name that matches no mount, so that hosts refuse them: hosts
            // look shares up by name.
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
