//! Parsers that several requests share: names, metadata, environments, identities, files.

use super::container::container;
use super::task::command_line;
use super::{ValidatedObject, checks};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::identity_reference;
use crate::api::batch::upload_headers::HeaderUse;
use crate::api::blob::tier_and_tags::tags_from_header;
use lote_types::model::{
    ApplicationId, AutoUserScope, ContainerDestination, ElevationLevel, EnvironmentSetting,
    InvalidName, MetadataItem, OutputFile, PackageReference, PackageVersion, ResourceFile,
    ResourceSource, Span, UploadCondition, UserIdentity,
};
use lote_types::protocol::content_transfer::TAGS_HEADER;
use lote_types::spec::StartTask;

/// Maximum size of a start task as JSON, in characters (`pools-and-nodes.md` §2.2).
const START_TASK_CHARACTERS_MAX: usize = 32_768;

/// Parses the required property `property` as a name, such as a pool, job or task id.
pub(crate) fn required_name<T>(
    object: &mut ValidatedObject,
    property: &str,
    parse: impl Fn(&str) -> Result<T, InvalidName>,
) -> Result<T, Error> {
    let text = object.text(property).ok_or_else(|| Error::missing(&object.path(property)))?;
    checks::id(&object.path, property, &text, parse)
}

pub fn display_name(object: &mut ValidatedObject) -> Result<Option<String>, Error> {
    object.text("displayName").map(|text| checks::display_name(&object.path, text)).transpose()
}

pub fn metadata(object: &mut ValidatedObject) -> Result<Vec<MetadataItem>, Error> {
    let parse_item = |mut item: ValidatedObject| MetadataItem {
        name: item.text("name").unwrap_or_default(),
        value: item.text("value").unwrap_or_default(),
    };
    let items: Vec<_> = object.objects("metadata").into_iter().map(parse_item).collect();
    checks::metadata(&object.path, &items)?;
    Ok(items)
}

pub fn environment(
    object: &mut ValidatedObject,
    property: &str,
) -> Result<Vec<EnvironmentSetting>, Error> {
    let mut settings = Vec::new();
    for mut item in object.objects(property) {
        let name = item.required_text("name")?;
        let setting = EnvironmentSetting { name, value: item.text("value").unwrap_or_default() };
        checks::variable(&item.path, &setting)?;
        settings.push(setting);
    }
    Ok(settings)
}

/// Parses `userIdentity`, which must have exactly one of `username` and `autoUser`. Returns the
/// default identity if it is absent.
pub fn user_identity(object: &mut ValidatedObject) -> Result<UserIdentity, Error> {
    let Some(mut identity) = object.object("userIdentity") else {
        return Ok(UserIdentity::default());
    };
    if identity.has("username") == identity.has("autoUser") {
        let reason = "exactly one of username and autoUser must be given";
        return Err(Error::property(&object.path("userIdentity"), "", reason));
    }

    if identity.has("username") {
        return identity.required_text("username").map(UserIdentity::UserName);
    }

    let mut auto =
        identity.object("autoUser").ok_or_else(|| Error::missing(&identity.path("autoUser")))?;
    let scope = match auto.text("scope").as_deref() {
        Some("task") => AutoUserScope::Task,
        _ => AutoUserScope::Pool,
    };
    let elevation = match auto.text("elevationLevel").as_deref() {
        Some("admin") => ElevationLevel::Admin,
        _ => ElevationLevel::NonAdmin,
    };

    Ok(UserIdentity::AutoUser { scope, elevation })
}

pub fn resource_files(object: &mut ValidatedObject) -> Result<Vec<ResourceFile>, Error> {
    object.objects("resourceFiles").into_iter().map(resource_file).collect()
}

pub(crate) fn resource_file(mut file: ValidatedObject) -> Result<ResourceFile, Error> {
    let url = file.text("httpUrl").map(|url| identity_reference::attach_to_url(url, &mut file));
    let container_url = file
        .text("storageContainerUrl")
        .map(|url| identity_reference::attach_to_url(url, &mut file));
    let container = file.text("autoStorageContainerName");
    let prefix = file.text("blobPrefix");
    let path = file.text("filePath").unwrap_or_default();
    let mode = file_mode(&mut file)?;

    let invalid_file = |reason: &str| Error::property(&file.path, "", reason);
    let source = match (url, container_url, container) {
        (Some(_), None, None) if path.is_empty() => {
            return Err(invalid_file("filePath is required when httpUrl is given"));
        }
        (Some(_), None, None) if prefix.is_some() => {
            return Err(invalid_file("blobPrefix cannot be combined with httpUrl"));
        }
        (Some(url), None, None) if !url.is_empty() => ResourceSource::HttpUrl(url),
        (None, Some(url), None) if !url.is_empty() => {
            ResourceSource::ContainerUrl { url, prefix: prefix.unwrap_or_default() }
        }
        (None, None, Some(container)) if !container.is_empty() => {
            ResourceSource::AutoStorage { container, prefix: prefix.unwrap_or_default() }
        }
        _ => {
            let reason = "exactly one of httpUrl, storageContainerUrl and \
                          autoStorageContainerName must be given";
            return Err(invalid_file(reason));
        }
    };

    if !stays_inside(&path) {
        return Err(Error::property(
            &file.path("filePath"),
            &path,
            "it must be a relative path without `..`; write a path such as `input/data.txt`, which \
             the task finds in its working directory",
        ));
    }

    Ok(ResourceFile { source, file_path: path, file_mode: mode })
}

/// Parses `applicationPackageReferences`.
pub fn packages(object: &mut ValidatedObject) -> Result<Vec<PackageReference>, Error> {
    let references =
        object.objects("applicationPackageReferences").into_iter().map(|mut reference| {
            let application = required_name(&mut reference, "applicationId", |text| {
                ApplicationId::new(strip_resource_prefix(text))
            })?;
            let version = if reference.has("version") {
                Some(required_name(&mut reference, "version", PackageVersion::new)?)
            } else {
                None
            };
            Ok(PackageReference { application, version })
        });
    references.collect()
}

/// Returns the last segment of a full resource id, or else `id` unchanged. The clients'
/// documentation names a pool's packages by full ids that start with `/subscriptions/`.
fn strip_resource_prefix(id: &str) -> &str {
    let is_full = id.get(..15).is_some_and(|start| start.eq_ignore_ascii_case("/subscriptions/"));
    id.rsplit('/').next().filter(|_| is_full).unwrap_or(id)
}

fn file_mode(file: &mut ValidatedObject) -> Result<u32, Error> {
    let Some(text) = file.text("fileMode") else { return Ok(ResourceFile::DEFAULT_MODE) };
    let digits = text.trim_start_matches("0o");
    let mode = u32::from_str_radix(digits, 8).ok().filter(|mode| *mode <= 0o7777);
    mode.ok_or_else(|| {
        Error::property(&file.path("fileMode"), &text, "it is not an octal file mode")
    })
}

/// Whether a relative path stays inside its base directory, with either `/` or `\` as separator.
pub fn stays_inside(path: &str) -> bool {
    let absolute = path.starts_with(['/', '\\']);
    !absolute && !path.contains('\0') && !path.split(['/', '\\']).any(|part| part == "..")
}

pub fn output_files(object: &mut ValidatedObject) -> Result<Vec<OutputFile>, Error> {
    object.objects("outputFiles").into_iter().map(output_file).collect()
}

fn output_file(mut file: ValidatedObject) -> Result<OutputFile, Error> {
    let pattern = file.required_text("filePattern")?;
    let condition =
        file.object("uploadOptions").and_then(|mut options| options.text("uploadCondition"));
    let condition = match condition.as_deref() {
        Some("tasksuccess") => UploadCondition::TaskSuccess,
        Some("taskfailure") => UploadCondition::TaskFailure,
        _ => UploadCondition::TaskCompletion,
    };

    let mut destination =
        file.object("destination").ok_or_else(|| Error::missing(&file.path("destination")))?;
    let container = destination.object("container");
    let mut container = container.ok_or_else(|| Error::missing(&destination.path("container")))?;
    let url = container.required_text("containerUrl")?;
    let url = identity_reference::attach_to_url(url, &mut container);
    let path = container.text("path").unwrap_or_default();

    let mut headers = Vec::new();
    for mut header in container.objects("uploadHeaders") {
        let name = header.text("name").unwrap_or_default();
        let value = header.text("value").unwrap_or_default();

        if HeaderUse::of(&name, &value) == HeaderUse::Refused {
            let reason = "Lote cannot honour this header when it uploads an output file";
            return Err(Error::property(&header.path("name"), &name, reason));
        }

        if value.chars().any(char::is_control) {
            return Err(Error::property(
                &header.path("value"),
                &value,
                "it contains a control character",
            ));
        }

        if name.eq_ignore_ascii_case(TAGS_HEADER)
            && let Err(error) = tags_from_header(&value)
        {
            return Err(Error::property(&header.path("value"), &value, error.detail));
        }

        headers.push((name, value));
    }

    Ok(OutputFile { pattern, destination: ContainerDestination { url, path, headers }, condition })
}

/// Parses `startTask`, the task that prepares each node (`pools-and-nodes.md` §9.2).
pub fn start_task(object: &mut ValidatedObject) -> Result<Option<StartTask>, Error> {
    let size = object.peek("startTask").map_or(0, |value| value.to_string().chars().count());
    if size > START_TASK_CHARACTERS_MAX {
        let reason = format!(
            "it has {size} characters, but at most {START_TASK_CHARACTERS_MAX} are allowed"
        );
        return Err(Error::property("startTask", "", reason));
    }

    let Some(mut task) = object.object("startTask") else { return Ok(None) };
    let container = container(&mut task)?;
    let max_retry_count = retry_count(&mut task)?.unwrap_or(0);
    let command_line = command_line(&mut task, container.is_some())?;

    Ok(Some(StartTask {
        command_line,
        container: container.map(Box::new),
        resource_files: resource_files(&mut task)?,
        environment: environment(&mut task, "environmentSettings")?,
        user_identity: user_identity(&mut task)?,
        has_shared_on_path: false,
        max_retry_count,
        wait_for_success: task.boolean("waitForSuccess").unwrap_or(true),
        azure_route: None,
        system: None,
        system_obstacle: None,
    }))
}

/// Parses `maxTaskRetryCount`, which must be −1 or more.
pub fn retry_count(object: &mut ValidatedObject) -> Result<Option<i32>, Error> {
    object
        .integer("maxTaskRetryCount")
        .map(|count| checks::retry_count(&object.path, count))
        .transpose()
}

/// Parses `maxWallClockTime`, which must be positive; unlimited if absent.
pub fn wall_clock(object: &mut ValidatedObject) -> Result<Span, Error> {
    let span = object.span("maxWallClockTime");
    checks::wall_clock(&object.path, span)
}

/// The error for a constraint that is out of range.
pub(crate) fn constraint_error(
    object: &ValidatedObject,
    name: &str,
    value: &str,
    reason: &str,
) -> Error {
    Error::property_with_code(Code::InvalidConstraintValue, &object.path(name), value, reason)
}
