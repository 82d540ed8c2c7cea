//! Parses task requests: add one, add many, update (`jobs-and-tasks.md` §5).

use super::common::{
    constraint_error, display_name, environment, output_files, packages, required_name,
    resource_file, resource_files, retry_count, user_identity, wall_clock,
};
use super::container::{container, to_json as shown_container};
use super::dependencies::parse_ties;
use super::process_settings::parse_extensions;
use super::{ValidatedObject, checks, parse_body, parse_json};
use crate::api::batch::errors::{Code, Error};
use lote_api::capacity::azure_pool;
use lote_core::state::command::TaskAdd;
use lote_types::model::{
    Container, ExtraProperties, PackageReference, Span, TaskConstraints, TaskId, Terminal,
};
use lote_types::spec::{MultiInstance, TaskSpec};
use serde_json::{Map, Value};

const TOKEN_SETTINGS: &str = "authenticationTokenSettings";
pub(crate) const MULTI_INSTANCE: &str = "multiInstanceSettings";

/// Maximum number of tasks in one `addtaskcollection` request.
pub(crate) const COLLECTION_MAX: usize = 100;

/// Parses the body of `POST /jobs/{id}/tasks`.
pub fn add(bytes: &[u8]) -> Result<TaskAdd, Error> {
    parse_task(parse_body(bytes, "BatchTaskCreateOptions")?)
}

/// One task of an `addtaskcollection` request: its id as sent, and the parsed task or the error.
#[derive(Debug, PartialEq, Eq)]
pub struct TaskCollectionItem {
    pub id: String,
    pub task: Result<TaskAdd, Error>,
}

/// Parses the body of `POST /jobs/{id}/addtaskcollection`. An invalid task fails alone; an
/// unreadable body, an unknown property or too many tasks fail the whole request
/// (`jobs-and-tasks.md` §5.5).
pub fn collection(bytes: &[u8]) -> Result<Vec<TaskCollectionItem>, Error> {
    let Value::Object(mut body) = parse_json(bytes)? else {
        return Err(Error::new(Code::InvalidRequestBody).because("The body must be an object."));
    };

    body.retain(|name, value| !value.is_null() && !name.starts_with("odata."));
    let items = body.remove("value").ok_or_else(|| Error::missing("value"))?;
    if let Some(name) = body.keys().next() {
        return Err(Error::new(Code::UnsupportedProperty).with("PropertyName", name));
    }

    let Value::Array(items) = items else {
        return Err(Error::new(Code::InvalidRequestBody).because("`value` must be a list."));
    };
    if items.len() > COLLECTION_MAX {
        let reason = format!("at most {COLLECTION_MAX} tasks can be added in one request");
        return Err(Error::property("value", &items.len().to_string(), reason));
    }

    items.into_iter().map(parse_item).collect()
}

fn parse_item(value: Value) -> Result<TaskCollectionItem, Error> {
    let id = value.get("id").and_then(Value::as_str).map(str::to_owned);
    let task = ValidatedObject::new("BatchTaskCreateOptions", value).and_then(parse_task);
    match (id, task) {
        (Some(id), Err(error)) if !fails_whole_request(error.code) => {
            Ok(TaskCollectionItem { id, task: Err(error) })
        }
        (Some(id), Ok(task)) => Ok(TaskCollectionItem { id, task: Ok(task) }),
        (_, Err(error)) => Err(error),
        (None, Ok(_)) => Err(Error::missing("value.id")),
    }
}

fn fails_whole_request(code: Code) -> bool {
    matches!(code, Code::UnsupportedProperty | Code::InvalidRequestBody | Code::InternalError)
}

fn parse_task(mut task: ValidatedObject) -> Result<TaskAdd, Error> {
    let (multi_instance, as_sent) = multi_instance(&mut task)?.unzip();
    let CommandSetup { packages, has_token, container, shown: mut echoed } =
        command_setup(&mut task)?;
    // A multi-instance task needs a command line: its container starts with the coordination
    // command, not the image's own.
    let may_be_empty = multi_instance.is_none() && container.is_some();
    echoed.extend(parse_extensions(&mut task, container.is_some())?);

    let id = required_name(&mut task, "id", TaskId::new)?;
    let (max_wall_clock, retention, max_retry_count) = constraints(&mut task)?;
    let slots = task.integer("requiredSlots");
    let slots = checks::slots(&task.path, slots, multi_instance.is_some())?;

    if let Some(as_sent) = as_sent {
        if echoed.contains_key(Terminal::MEMBER) {
            let reason = "a multi-instance task cannot have a terminal";
            return Err(Error::property(Terminal::MEMBER, "", reason));
        }
        echoed.insert(MULTI_INSTANCE.into(), as_sent);
    }

    let affinity = task.object("affinityInfo").and_then(|mut affinity| affinity.text("affinityId"));
    Ok(TaskAdd {
        slots,
        max_wall_clock,
        retention,
        max_retry_count,
        ties: parse_ties(&mut task, &id)?,
        spec: TaskSpec {
            id,
            display_name: display_name(&mut task)?,
            command_line: command_line(&mut task, may_be_empty)?,
            process: None,
            assignment: None,
            is_person_optional: false,
            container,
            multi_instance: multi_instance.map(Box::new),
            packages,
            resource_files: resource_files(&mut task)?,
            output_files: output_files(&mut task)?,
            environment: environment(&mut task, "environmentSettings")?,
            user_identity: user_identity(&mut task)?,
            has_token,
            affinity_id: affinity.unwrap_or_default(),
            table_row: None,
            command_template: None,
            file_templates: None,
            has_whole_inputs: false,
            value: None,
            implied_variables: Default::default(),
            others: ExtraProperties::new(echoed),
        },
    })
}

/// Parses a task's multi-instance settings, if any. Also returns them as JSON for GET responses.
fn multi_instance(task: &mut ValidatedObject) -> Result<Option<(MultiInstance, Value)>, Error> {
    let as_sent = task.peek(MULTI_INSTANCE).cloned();
    let Some(mut settings) = task.object(MULTI_INSTANCE) else { return Ok(None) };
    let Some(mut as_sent) = as_sent else { return Ok(None) };

    let instances = settings.integer("numberOfInstances").unwrap_or(1);
    let instances = checks::instances(&settings.path, instances)?;
    let common_files = settings.objects("commonResourceFiles").into_iter().map(resource_file);
    let settings = MultiInstance {
        common_files: common_files.collect::<Result<_, _>>()?,
        instances,
        coordination_command: settings.required_text("coordinationCommandLine")?,
    };

    as_sent["numberOfInstances"] = settings.instances.into();
    Ok(Some((settings, as_sent)))
}

/// The packages, token and container that a task or a job manager needs for its command.
pub struct CommandSetup {
    pub packages: Vec<PackageReference>,
    pub has_token: bool,
    pub container: Option<Box<Container>>,
    /// The same settings as JSON for GET responses, without passwords.
    pub shown: Map<String, Value>,
}

pub(crate) fn command_setup(task: &mut ValidatedObject) -> Result<CommandSetup, Error> {
    Ok(CommandSetup::new(packages(task)?, has_token(task)?, container(task)?))
}

impl CommandSetup {
    pub fn new(
        packages: Vec<PackageReference>,
        has_token: bool,
        container: Option<Container>,
    ) -> CommandSetup {
        let mut echoed = Map::new();

        if !packages.is_empty() {
            echoed.insert(
                "applicationPackageReferences".into(),
                azure_pool::package_references(&packages),
            );
        }
        if has_token {
            echoed.insert(TOKEN_SETTINGS.into(), serde_json::json!({ "access": ["job"] }));
        }
        if let Some(container) = &container {
            echoed.insert("containerSettings".into(), shown_container(container));
        }

        CommandSetup { packages, has_token, container: container.map(Box::new), shown: echoed }
    }
}

/// Reads `commandLine`. `may_be_empty` is for container tasks, because only an image has a default
/// command.
pub fn command_line(task: &mut ValidatedObject, may_be_empty: bool) -> Result<String, Error> {
    const NAME: &str = "commandLine";
    let is_empty = task.peek(NAME).and_then(Value::as_str) == Some("");
    if may_be_empty && is_empty {
        Ok(task.text(NAME).unwrap_or_default())
    } else {
        task.required_text(NAME)
    }
}

fn has_token(task: &mut ValidatedObject) -> Result<bool, Error> {
    let access = task
        .object(TOKEN_SETTINGS)
        .map(|mut settings| settings.texts("access"))
        .unwrap_or_default();
    match access.iter().find(|access| *access != "job") {
        None => Ok(!access.is_empty()),
        Some(other) => {
            let path = format!("{}.access", task.path(TOKEN_SETTINGS));
            Err(Error::property(&path, other, "it can contain only `job`"))
        }
    }
}

/// A task's maximum wall-clock time, retention time and maximum retry count.
pub type Constraints = (Span, Span, Option<i32>);

/// Parses the body of `PUT /jobs/{id}/tasks/{id}` and returns the constraints, with defaults for
/// absent ones. Newer clients send back the whole task from a GET; properties that cannot be
/// updated are ignored.
pub fn put(bytes: &[u8]) -> Result<Constraints, Error> {
    constraints(&mut parse_body(bytes, "BatchTask")?)
}

pub fn constraints(task: &mut ValidatedObject) -> Result<Constraints, Error> {
    let Some(mut constraints) = task.object("constraints") else {
        return Ok((Span::UNLIMITED, TaskConstraints::DEFAULT_RETENTION, None));
    };

    let max_wall_clock = wall_clock(&mut constraints)?;
    let retention = constraints.span("retentionTime").unwrap_or(TaskConstraints::DEFAULT_RETENTION);
    if retention < Span::default() {
        return Err(constraint_error(
            &constraints,
            "retentionTime",
            &retention.to_string(),
            "it must not be negative",
        ));
    }

    let max_retry_count = retry_count(&mut constraints)?;
    Ok((max_wall_clock, retention, max_retry_count))
}
