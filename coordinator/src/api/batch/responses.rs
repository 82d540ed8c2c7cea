//! Writes records as response JSON: with exact names and values, defaults filled in, and absent
//! properties omitted.

mod dependencies;
pub mod file;
pub mod job;
pub mod manager_tasks;
pub mod node;
pub mod pool;
pub mod schedule;
pub mod stats;
pub mod task;

use super::identity_reference;
use super::json_writer::ObjectWriter;
pub(crate) use super::json_writer::name_value;
use super::requests::container::to_json;
use lote_types::model::{
    AutoUserScope, Container, ElevationLevel, EnvironmentSetting, FailureCategory, FailureInfo,
    MetadataItem, PackageReference, ResourceFile, ResourceSource, TaskResult, UserIdentity,
};
use lote_types::spec::StartTask;

fn write_metadata(object: &mut ObjectWriter, items: &[MetadataItem]) {
    object.list("metadata", items, |object, item| {
        object.text("name", &item.name);
        object.text("value", &item.value);
    });
}

fn write_environment(object: &mut ObjectWriter, name: &str, settings: &[EnvironmentSetting]) {
    object.list(name, settings, |object, setting| {
        object.text("name", &setting.name);
        object.text("value", &setting.value);
    });
}

fn write_user_identity(object: &mut ObjectWriter, identity: &UserIdentity) {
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
fn write_url_with_identity(object: &mut ObjectWriter, name: &str, url: &str) {
    let (url, resource) = identity_reference::split(url);
    object.text(name, url);
    if let Some(resource) = resource {
        object.object("identityReference", |object| object.text("resourceId", &resource));
    }
}

/// Writes `containerSettings` for a start, job preparation or job release task. Other tasks store
/// theirs as raw JSON (`others`).
fn container(object: &mut ObjectWriter, settings: Option<&Container>) {
    if let Some(settings) = settings {
        object.echo(&serde_json::json!({ "containerSettings": to_json(settings) }).to_string());
    }
}

fn write_resource_files(object: &mut ObjectWriter, files: &[ResourceFile]) {
    object.list("resourceFiles", files, |object, file| {
        let prefix = match &file.source {
            ResourceSource::HttpUrl(url) => {
                write_url_with_identity(object, "httpUrl", url);
                ""
            }
            ResourceSource::ContainerUrl { url, prefix } => {
                write_url_with_identity(object, "storageContainerUrl", url);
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

fn write_packages(object: &mut ObjectWriter, references: &[PackageReference]) {
    object.list("applicationPackageReferences", references, |object, reference| {
        object.text("applicationId", reference.application.as_str());
        object.maybe_text("version", reference.version.as_ref().map(|version| version.as_str()));
    });
}

fn write_start_task(object: &mut ObjectWriter, task: &StartTask) {
    object.object("startTask", |object| {
        object.text("commandLine", &task.command_line);
        container(object, task.container.as_deref());
        write_resource_files(object, &task.resource_files);
        write_environment(object, "environmentSettings", &task.environment);
        write_user_identity(object, &task.user_identity);
        object.number("maxTaskRetryCount", task.max_retry_count.into());
        object.boolean("waitForSuccess", task.wait_for_success);
    });
}

/// Writes `containerInfo`, with the state names of container runtimes. The error of a container
/// also appears in `failureInfo`.
fn write_container_info(
    object: &mut ObjectWriter,
    id: Option<&str>,
    has_ended: bool,
    failure: Option<&FailureInfo>,
) {
    let error = failure.filter(|failure| failure.code.starts_with("Container"));
    if id.is_some() || error.is_some() {
        object.object("containerInfo", |object| {
            object.maybe_text("containerId", id);
            object.maybe_text("state", id.map(|_| if has_ended { "exited" } else { "running" }));
            object.maybe_text("error", error.map(|error| error.message.as_str()));
        });
    }
}

fn write_failure_info(object: &mut ObjectWriter, info: Option<&FailureInfo>) {
    failure(object, "failureInfo", info);
}

fn failure(object: &mut ObjectWriter, name: &str, failure: Option<&FailureInfo>) {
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
