//! Request bodies that both `lote` and the console build: for pools, and for schedules of one command.

use crate::api::blob::people::policy_of;
use crate::auth::blob::sas::{ContainerSas, sign_container, sign_under_policy};
use lote_shared::model::{Owner, Timestamp};
use serde_json::{Value, json};

pub use lote_api::azure_pool::{machine, pool_of_machines, set_cores, start_task};
pub use lote_shared::model::file::FILES_PREFIX;

/// The task properties that are copied to a manager task.
const OF_TASK: [&str; 5] =
    ["commandLine", "requiredSlots", "constraints", "environmentSettings", "resourceFiles"];
/// The job properties that are copied to a schedule's jobs. The schedule generates their ids.
const OF_JOB: [&str; 7] =
    ["displayName", "poolInfo", "priority", "share", "keep", "commonEnvironmentSettings", "metadata"];

/// Builds the `jobSpecification` of a schedule whose jobs each run the command of `task`.
pub fn specification(job: &Value, task: &Value) -> Value {
    let only = |of: &Value, names: &[&str]| -> Value {
        let there = names.iter().filter(|name| !of[**name].is_null());
        there.map(|name| ((*name).to_owned(), of[*name].clone())).collect()
    };
    let mut specification = only(job, &OF_JOB);
    specification["jobManagerTask"] = only(task, &OF_TASK);
    let manager = &mut specification["jobManagerTask"];
    manager["id"] = json!("1");
    // End the job when its command ends, and let the command share its node with other tasks.
    manager["killJobOnCompletion"] = json!(true);
    manager["runExclusive"] = json!(false);
    specification
}

/// Lifetime of the signature with which tasks store their results; tasks may wait for a long time.
const STORE_MS: u64 = 400 * 24 * 60 * 60 * 1_000;
/// The placeholder that is replaced by each task's own number or input line.
const PLACEHOLDER: &str = "{}";

/// Builds a task's resource file from `CONTAINER` or `CONTAINER/PREFIX`. The files keep their names.
pub fn input(from: &str) -> Value {
    let (container, prefix) = from.split_once('/').unwrap_or((from, ""));
    let mut files = json!({ "autoStorageContainerName": container, "fileMode": "0755" });
    if !prefix.is_empty() {
        files["blobPrefix"] = json!(prefix);
    }
    files
}

/// The inverse of [`input`]; `None` if `files` has another form.
pub fn input_of(files: &Value) -> Option<String> {
    let container = files["autoStorageContainerName"].as_str()?;
    let from = match files["blobPrefix"].as_str() {
        Some(prefix) => format!("{container}/{prefix}"),
        None => container.to_owned(),
    };
    (input(&from) == *files).then_some(from)
}

/// Where the account's results are stored by default.
pub const RESULTS: &str = "results";

/// Returns a signed URL query that gives tasks write-only access to a container. With `owner`, the signature is valid only while that
/// person owns the container.
pub fn store_query(
    (account, key): (&str, &[u8]),
    container: &str,
    owner: Option<&Owner>,
    now: Timestamp,
) -> String {
    let expiry = now.plus_ms(STORE_MS);
    let sas = ContainerSas { account, key, container, permissions: "cw", expiry, protocol: None };
    owner.map_or_else(|| sign_container(&sas), |owner| sign_under_policy(&sas, &policy_of(owner)))
}

/// Builds the output files that match `patterns`. When a task ends, the files are stored at `url`, below the job's and task's ids.
pub fn stores(url: &str, job: &str, patterns: &[String]) -> Value {
    let store = |pattern: &String| {
        json!({
            "filePattern": pattern,
            "destination": { "container": { "containerUrl": url, "path": format!("{job}/{PLACEHOLDER}/") } },
            "uploadOptions": { "uploadCondition": "taskcompletion" },
        })
    };
    patterns.iter().map(store).collect()
}

/// The container and the pattern of a file that [`stores`] made for this task.
pub fn store_of(file: &Value, job: &str, task: &str) -> Option<(String, String)> {
    let container = &file["destination"]["container"];
    let (url, _) = container["containerUrl"].as_str()?.split_once('?')?;
    let is_ours = container["path"] == format!("{job}/{task}/") && container["uploadHeaders"].is_null();
    let name = url.rsplit('/').next().filter(|_| is_ours)?;
    Some((name.to_owned(), file["filePattern"].as_str()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_are_containers_or_parts_of_them() {
        for from in ["scenes", "scenes/shot-12/", "scenes/{}"] {
            assert_eq!(input_of(&input(from)).as_deref(), Some(from));
        }
        assert_eq!(input_of(&json!({ "httpUrl": "https://h/x", "filePath": "x" })), None);
        let url = format!("http://h/a/frames?{}", store_query(("a", b"key"), "frames", None, Timestamp(0)));
        let task = json!({ "outputFiles": stores(&url, "job", &["out/*.png".to_owned()]) });
        let stored = Some(("frames".to_owned(), "out/*.png".to_owned()));
        assert_eq!(store_of(&task["outputFiles"][0], "job", PLACEHOLDER), stored);
        assert_eq!(store_of(&task["outputFiles"][0], "job", "8"), None);
    }
}
