//! Writes records as response JSON: with exact names and values, defaults filled in, and absent
//! properties omitted.

pub mod file;
pub mod job;
pub mod node;
pub mod pool;
pub mod schedule;
pub mod special;
pub mod stats;
pub mod task;
mod ties;

use super::identity;
use super::json::Object;
pub(crate) use super::json::name_value;
use super::requests::container::shown;
use lote_types::model::{
    AutoUserScope, Container, ElevationLevel, EnvironmentSetting, FailureCategory, FailureInfo,
    MetadataItem, PackageReference, ResourceFile, ResourceSource, TaskResult, UserIdentity,
};
use lote_types::spec::StartTask;

fn metadata(object: &mut Object, items: &[MetadataItem]) {
    object.list("metadata", items, |object, item| {
        object.text("name", &item.name);
        object.text("value", &item.value);
    });
}

fn environment(object: &mut Object, name: &str, settings: &[EnvironmentSetting]) {
    object.list(name, settings, |object, setting| {
        object.text("name", &setting.name);
        object.text("value", &setting.value);
    });
}

fn user_identity(object: &mut Object, identity: &UserIdentity) {
    object.object("userIdentity", |object| match identity {
        UserIdentity::UserName(name) | UserIdentity::NoAccount(name) => {
            object.text("username", name)
        }
        UserIdentity::Account(account) => object.text("username", &account.name),
        UserIdentity::Person(person) => object.text("username", &person.name),
        UserIdentity::AutoUser { scope, elevation } => object.object("autoUser", |object| {
            object.text(
                "scope",
                match scope {
                    AutoUserScope::Task => "task",
                    AutoUserScope::Pool => "pool",
                },
            );
            object.text(
                "elevationLevel",
                match elevation {
                    ElevationLevel::NonAdmin => "nonadmin",
                    ElevationLevel::Admin => "admin",
                },
            );
        }),
    });
}

/// Writes a URL and, if it has one, the `identityReference` used to access it.
fn by_identity(object: &mut Object, name: &str, url: &str) {
    let (url, resource) = identity::split(url);
    object.text(name, url);
    if let Some(resource) = resource {
        object.object("identityReference", |object| object.text("resourceId", &resource));
    }
}

/// Writes `containerSettings` for a start, job preparation or job release task. Other tasks store
/// theirs as raw JSON (`others`).
fn container(object: &mut Object, container: Option<&Container>) {
    if let Some(container) = container {
        object.echo(&serde_json::json!({ "containerSettings": shown(container) }).to_string());
    }
}

fn resource_files(object: &mut Object, files: &[ResourceFile]) {
    object.list("resourceFiles", files, |object, file| {
        let prefix = match &file.source {
            ResourceSource::HttpUrl(url) => {
                by_identity(object, "httpUrl", url);
                ""
            }
            ResourceSource::ContainerUrl { url, prefix } => {
                by_identity(object, "storageContainerUrl", url);
                prefix
            }
            ResourceSource::AutoStorage { container, prefix } => {
                object.text("autoStorageContainerName", container);
                prefix
            }
            // These sources are sent only to hosts, never to clients.
            ResourceSource::Package { .. }
            | ResourceSource::NoPackage { .. }
            | ResourceSource::Mount { .. } => "",
        };

        object.filled_text("blobPrefix", prefix);
        object.filled_text("filePath", &file.file_path);
        object.text("fileMode", &format!("{:04o}", file.file_mode));
    });
}

fn packages(object: &mut Object, references: &[PackageReference]) {
    object.list("applicationPackageReferences", references, |object, reference| {
        object.text("applicationId", reference.application.as_str());
        object.maybe_text("version", reference.version.as_ref().map(|version| version.as_str()));
    });
}

fn start_task(object: &mut Object, task: &StartTask) {
    object.object("startTask", |object| {
        object.text("commandLine", &task.command_line);
        container(object, task.container.as_deref());
        resource_files(object, &task.resource_files);
        environment(object, "environmentSettings", &task.environment);
        user_identity(object, &task.user_identity);
        object.number("maxTaskRetryCount", task.max_retry_count.into());
        object.boolean("waitForSuccess", task.wait_for_success);
    });
}

/// Writes `containerInfo`, with the state names of container runtimes. The error of a container
/// also appears in `failureInfo`.
fn container_info(
    object: &mut Object,
    id: Option<&str>,
    is_over: bool,
    failure: Option<&FailureInfo>,
) {
    let error = failure.filter(|failure| failure.code.starts_with("Container"));
    if id.is_some() || error.is_some() {
        object.object("containerInfo", |object| {
            object.maybe_text("containerId", id);
            object.maybe_text("state", id.map(|_| if is_over { "exited" } else { "running" }));
            object.maybe_text("error", error.map(|error| error.message.as_str()));
        });
    }
}

fn failure_info(object: &mut Object, info: Option<&FailureInfo>) {
    failure(object, "failureInfo", info);
}

fn failure(object: &mut Object, name: &str, failure: Option<&FailureInfo>) {
    let Some(failure) = failure else { return };
    object.object(name, |object| {
        object.text(
            "category",
            match failure.category {
                FailureCategory::UserError => "usererror",
                FailureCategory::ServerError => "servererror",
            },
        );
        object.text("code", &failure.code);
        object.text("message", &failure.message);
        object.list("details", &failure.details, name_value);
    });
}

/// The task result as the Batch API spells it.
pub fn result_text(result: TaskResult) -> &'static str {
    match result {
        TaskResult::Success => "success",
        TaskResult::Failure => "failure",
    }
}
