//! The requests that commands send to the Azure Batch API, because Lote has no route of its own for
//! them. They are declared and sent like those of [`lote_api::routes`], so no command writes a
//! path.
//!
//! A body is Azure's JSON. An answer `()` has no body, so send its request with `Client::call`.

use crate::batch_types::{
    BatchFile, BatchJob, BatchNode, BatchPool, BatchSchedule, ListPage, ResourceId,
};
use lote_api::capacity::azure_pool::SYSTEM_PARAMETER;
use lote_api::routes::{ByteStream, RouteRequest};
use serde_json::Value;

lote_api::declare_routes! {
    // Pools and their nodes.
    LIST_POOLS: Get "/pools", () => ListPage<BatchPool>, Repeatable;
    POOL: Get "/pools/{pool}", () => BatchPool, Repeatable;
    /// See [`create_pool`].
    ADD_POOL: Post "/pools", Value => (), Once;
    PATCH_POOL: Patch "/pools/{pool}", Value => (), Once;
    REPLACE_POOL_PROPERTIES: Post "/pools/{pool}/updateproperties", Value => (), Once;
    RESIZE_POOL: Post "/pools/{pool}/resize", Value => (), Once;
    STOP_RESIZE: Post "/pools/{pool}/stopresize", () => (), Once;
    ENABLE_AUTOSCALE: Post "/pools/{pool}/enableautoscale", Value => (), Once;
    DISABLE_AUTOSCALE: Post "/pools/{pool}/disableautoscale", () => (), Once;
    DELETE_POOL: Delete "/pools/{pool}", () => (), Once;
    LIST_NODES: Get "/pools/{pool}/nodes", () => ListPage<BatchNode>, Repeatable;
    LIST_NODE_IDS: Get "/pools/{pool}/nodes?$select=id", () => ListPage<ResourceId>, Repeatable;
    NODE: Get "/pools/{pool}/nodes/{node}", () => BatchNode, Repeatable;
    REBOOT_NODE: Post "/pools/{pool}/nodes/{node}/reboot", () => (), Once;
    NODE_FILE: Get "/pools/{pool}/nodes/{node}/files/{name}", () => ByteStream, Repeatable;

    // Schedules.
    LIST_SCHEDULES: Get "/jobschedules", () => ListPage<BatchSchedule>, Repeatable;
    SCHEDULE: Get "/jobschedules/{schedule}", () => BatchSchedule, Repeatable;
    LIST_SCHEDULED_JOBS: Get "/jobschedules/{schedule}/jobs", () => ListPage<BatchJob>, Repeatable;
    PATCH_SCHEDULE: Patch "/jobschedules/{schedule}", Value => (), Once;
    ENABLE_SCHEDULE: Post "/jobschedules/{schedule}/enable", () => (), Once;
    DISABLE_SCHEDULE: Post "/jobschedules/{schedule}/disable", () => (), Once;
    TERMINATE_SCHEDULE: Post "/jobschedules/{schedule}/terminate", () => (), Once;
    DELETE_SCHEDULE: Delete "/jobschedules/{schedule}", () => (), Once;

    // Changes to one run of a job, and the files of its tasks.
    PATCH_RUN: Patch "/jobs/{run}", Value => (), Once;
    TERMINATE_RUN: Post "/jobs/{run}/terminate", () => (), Once;
    DELETE_RUN: Delete "/jobs/{run}", () => (), Once;
    TERMINATE_TASK: Post "/jobs/{run}/tasks/{task}/terminate", () => (), Once;
    REQUEUE_TASK: Post "/jobs/{run}/tasks/{task}/requeue", () => (), Once;
    DELETE_TASK: Delete "/jobs/{run}/tasks/{task}", () => (), Once;
    /// The entries of the task's own folder, without those of its subfolders.
    LIST_TASK_FOLDER: Get "/jobs/{run}/tasks/{task}/files", () => ListPage<BatchFile>, Repeatable;
    LIST_TASK_FILES: Get "/jobs/{run}/tasks/{task}/files?recursive=true",
        () => ListPage<BatchFile>, Repeatable;
    TASK_FILE: Get "/jobs/{run}/tasks/{task}/files/{name}", () => ByteStream, Repeatable;

    /// For `lote job list --output json`, which prints each run as Azure's interface writes it.
    LIST_RUNS: Get "/jobs", () => ListPage<ResourceId>, Repeatable;

    // For `lote demo`, which shows the steps of a program for Azure.
    ADD_JOB: Post "/jobs", Value => (), Once;
    ADD_TASKS: Post "/jobs/{job}/addtaskcollection", Value => Value, Once;
}

type FileListRequest = RouteRequest<(), ListPage<BatchFile>>;

/// The request that creates `pool`. `system` is the value of [`SYSTEM_PARAMETER`].
pub fn create_pool(pool: &Value, system: &str) -> serde_json::Result<RouteRequest<(), ()>> {
    let id = pool["id"].as_str().unwrap_or_default();
    ADD_POOL.request().query(SYSTEM_PARAMETER, &system).creating(id).body(pool)
}

/// Restricts a list of files to the names that begin with `prefix`.
pub fn with_name_prefix(files: FileListRequest, prefix: &str) -> FileListRequest {
    files.query("$filter", &format!("startswith(name,'{}')", prefix.replace('\'', "''")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_api::capacity::azure_pool::MACHINE_SYSTEM;
    use serde_json::json;

    #[test]
    fn a_prefix_cannot_end_its_filter() {
        let request = with_name_prefix(LIST_TASK_FILES.at(["fit", "1"]), "it's a&b");
        assert_eq!(
            request.into_encoded().path,
            "/jobs/fit/tasks/1/files?recursive=true&$filter=startswith(name,'it''s a%26b')"
        );
    }

    #[test]
    fn the_refusal_of_a_new_pool_can_name_it() {
        let request = create_pool(&json!({ "id": "gpu" }), MACHINE_SYSTEM).unwrap().into_encoded();
        assert_eq!(request.path, "/pools?lote-system=machine");
        assert_eq!(request.new_id, "gpu");
    }
}
