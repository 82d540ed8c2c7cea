//! Parses task requests: add one, add many, update (`jobs-and-tasks.md` §5).

use super::container::{container, shown as shown_container};
use super::parts::{
    constraint, display_name, environment, name, output_files, packages, resource_file,
    resource_files, retry_count, user_identity, wall_clock,
};
use super::process::process;
use super::ties::ties;
use super::{Members, body, checks, json};
use crate::api::batch::errors::{Code, Error};
use lote_core::state::command::TaskAdd;
use lote_types::model::{
    Container, Others, PackageReference, Span, TaskConstraints, TaskId, Terminal,
};
use lote_types::spec::{MultiInstance, TaskSpec};
use serde_json::{Map, Value};

const TOKEN: &str = "authenticationTokenSettings";
pub(crate) const MULTI_INSTANCE: &str = "multiInstanceSettings";

/// Maximum number of tasks in one `addtaskcollection` request.
pub const COLLECTION_MAX: usize = 100;

/// Parses the body of `POST /jobs/{id}/tasks`.
pub fn add(bytes: &[u8]) -> Result<TaskAdd, Error> {
    build(body(bytes, "BatchTaskCreateOptions")?)
}

/// One task of an `addtaskcollection` request: its id as sent, and the parsed task or the error.
#[derive(Debug, PartialEq, Eq)]
pub struct Item {
    pub id: String,
    pub task: Result<TaskAdd, Error>,
}

/// Parses the body of `POST /jobs/{id}/addtaskcollection`. An invalid task fails alone; an
/// unreadable body, an unknown property or too many tasks fail the whole request
/// (`jobs-and-tasks.md` §5.5).
pub fn collection(bytes: &[u8]) -> Result<Vec<Item>, Error> {
    let Value::Object(mut body) = json(bytes)? else {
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

    items.into_iter().map(item).collect()
}

fn item(value: Value) -> Result<Item, Error> {
    let id = value.get("id").and_then(Value::as_str).map(str::to_owned);
    let task = Members::of("BatchTaskCreateOptions", value).and_then(build);
    match (id, task) {
        (Some(id), Err(error)) if !concerns_the_request(error.code) => {
            Ok(Item { id, task: Err(error) })
        }
        (Some(id), Ok(task)) => Ok(Item { id, task: Ok(task) }),
        (_, Err(error)) => Err(error),
        (None, Ok(_)) => Err(Error::missing("value.id")),
    }
}

fn concerns_the_request(code: Code) -> bool {
    matches!(code, Code::UnsupportedProperty | Code::InvalidRequestBody | Code::InternalError)
}

fn build(mut task: Members) -> Result<TaskAdd, Error> {
    let (multi_instance, as_sent) = multi_instance(&mut task)?.unzip();
    let CommandSetup { packages, has_token, container, mut shown } = setup(&mut task)?;
    // A multi-instance task needs a command line: its container starts with the coordination
    // command, not the image's own.
    let may_be_empty = multi_instance.is_none() && container.is_some();
    shown.extend(process(&mut task, container.is_some())?);

    let id = name(&mut task, "id", TaskId::new)?;
    let (max_wall_clock, retention, max_retry_count) = constraints(&mut task)?;
    let slots = task.integer("requiredSlots");
    let slots = checks::slots(&task.path, slots, multi_instance.is_some())?;

    if let Some(as_sent) = as_sent {
        if shown.contains_key(Terminal::MEMBER) {
            let reason = "a multi-instance task cannot have a terminal";
            return Err(Error::property(Terminal::MEMBER, "", reason));
        }
        shown.insert(MULTI_INSTANCE.into(), as_sent);
    }

    let affinity = task.object("affinityInfo").and_then(|mut affinity| affinity.text("affinityId"));
    Ok(TaskAdd {
        slots,
        max_wall_clock,
        retention,
        max_retry_count,
        ties: ties(&mut task, &id)?,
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
            others: Others::new(shown),
        },
    })
}

/// Parses a task's multi-instance settings, if any. Also returns them as JSON for GET responses.
fn multi_instance(task: &mut Members) -> Result<Option<(MultiInstance, Value)>, Error> {
    let shown = task.peek(MULTI_INSTANCE).cloned();
    let (Some(mut settings), Some(mut shown)) = (task.object(MULTI_INSTANCE), shown) else {
        return Ok(None);
    };

    let instances = settings.integer("numberOfInstances").unwrap_or(1);
    let instances = checks::instances(&settings.path, instances)?;
    let common_files = settings.objects("commonResourceFiles").into_iter().map(resource_file);
    let settings = MultiInstance {
        common_files: common_files.collect::<Result<_, _>>()?,
        instances,
        coordination_command: settings.required_text("coordinationCommandLine")?,
    };

    shown["numberOfInstances"] = settings.instances.into();
    Ok(Some((settings, shown)))
}

/// The packages, token and container that a task or a job manager needs for its command.
pub struct CommandSetup {
    pub packages: Vec<PackageReference>,
    pub has_token: bool,
    pub container: Option<Box<Container>>,
    /// The same settings as JSON for GET responses, without passwords.
    pub shown: Map<String, Value>,
}

pub fn setup(task: &mut Members) -> Result<CommandSetup, Error> {
    Ok(CommandSetup::new(packages(task)?, has_token(task)?, container(task)?))
}

impl CommandSetup {
    pub fn new(
        packages: Vec<PackageReference>,
        has_token: bool,
        container: Option<Container>,
    ) -> CommandSetup {
        let mut shown = Map::new();

        if !packages.is_empty() {
            shown.insert(
                "applicationPackageReferences".into(),
                packages.iter().map(shown_package).collect(),
            );
        }
        if has_token {
            shown.insert(TOKEN.into(), serde_json::json!({ "access": ["job"] }));
        }
        if let Some(container) = &container {
            shown.insert("containerSettings".into(), shown_container(container));
        }

        CommandSetup { packages, has_token, container: container.map(Box::new), shown }
    }
}

/// Reads `commandLine`. `may_be_empty` is for container tasks, because only an image has a default
/// command.
pub fn command_line(task: &mut Members, may_be_empty: bool) -> Result<String, Error> {
    const NAME: &str = "commandLine";
    let is_empty = task.peek(NAME).and_then(Value::as_str) == Some("");
    if may_be_empty && is_empty {
        Ok(task.text(NAME).unwrap_or_default())
    } else {
        task.required_text(NAME)
    }
}

fn shown_package(reference: &PackageReference) -> Value {
    let mut shown = serde_json::json!({ "applicationId": reference.application.as_str() });
    if let Some(version) = &reference.version {
        shown["version"] = version.as_str().into();
    }
    shown
}

fn has_token(task: &mut Members) -> Result<bool, Error> {
    let access =
        task.object(TOKEN).map(|mut settings| settings.texts("access")).unwrap_or_default();
    match access.iter().find(|access| *access != "job") {
        None => Ok(!access.is_empty()),
        Some(other) => {
            let path = format!("{}.access", task.path(TOKEN));
            Err(Error::property(&path, other, "access can be given to the job alone"))
        }
    }
}

/// A task's maximum wall-clock time, retention time and maximum retry count.
pub type Constraints = (Span, Span, Option<i32>);

/// Parses the body of `PUT /jobs/{id}/tasks/{id}` and returns the constraints, with defaults for
/// absent ones. Newer clients send back the whole task from a GET; properties that cannot be
/// updated are ignored.
pub fn put(bytes: &[u8]) -> Result<Constraints, Error> {
    constraints(&mut body(bytes, "BatchTask")?)
}

pub fn constraints(task: &mut Members) -> Result<Constraints, Error> {
    let Some(mut constraints) = task.object("constraints") else {
        return Ok((Span::UNLIMITED, TaskConstraints::DEFAULT_RETENTION, None));
    };

    let max_wall_clock = wall_clock(&mut constraints)?;
    let retention = constraints.span("retentionTime").unwrap_or(TaskConstraints::DEFAULT_RETENTION);
    if retention < Span::default() {
        return Err(constraint(
            &constraints,
            "retentionTime",
            &retention.to_string(),
            "it must not be negative",
        ));
    }

    let max_retry_count = retry_count(&mut constraints)?;
    Ok((max_wall_clock, retention, max_retry_count))
}
