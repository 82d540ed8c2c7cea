//! Parses a task's `dependsOn` and `exitConditions` (`jobs-and-tasks.md` §6).

use super::ValidatedObject;
use crate::api::batch::errors::{Code, Error};
use lote_types::model::{
    DependencyAction, DependsOn, ExitCodeRange, ExitConditions, ExitJobAction, ExitOptions,
    TaskDependencyRules, TaskId, TaskIdRange,
};

/// Maximum total length of the listed task ids, in characters.
const ID_CHARACTERS_MAX: usize = 64_000;
const RANGES_MAX: usize = 1_000;

/// Takes `dependsOn` and `exitConditions` out of a task's JSON and parses them.
pub(crate) fn parse_ties(
    task: &mut ValidatedObject,
    id: &TaskId,
) -> Result<TaskDependencyRules, Error> {
    let ties = TaskDependencyRules {
        depends_on: depends_on(task)?,
        exit_conditions: exit_conditions(task)?,
    };
    if ties.depends_on.names(id) {
        return Err(Error::property("dependsOn", id.as_str(), "a task cannot depend on itself"));
    }
    Ok(ties)
}

fn depends_on(task: &mut ValidatedObject) -> Result<DependsOn, Error> {
    let Some(mut object) = task.object("dependsOn") else { return Ok(DependsOn::default()) };

    let path = object.path("taskIds");
    let ids = object.texts("taskIds");
    if ids.iter().map(String::len).sum::<usize>() > ID_CHARACTERS_MAX {
        return Err(Error::property_with_code(
            Code::TaskDependencyListTooLong,
            &path,
            "",
            format!(
                "the ids may have at most {ID_CHARACTERS_MAX} characters in total; use \
                 taskIdRanges for integer ids"
            ),
        ));
    }

    let parse_id = |text: &String| {
        TaskId::new(text).map_err(|error| Error::property(&path, text, error.to_string()))
    };
    let ids = ids.iter().map(parse_id).collect::<Result<_, _>>()?;

    let ranges = object.objects("taskIdRanges");
    if ranges.len() > RANGES_MAX {
        return Err(Error::property_with_code(
            Code::TaskDependencyRangesTooLong,
            &object.path("taskIdRanges"),
            &ranges.len().to_string(),
            format!("at most {RANGES_MAX} ranges are allowed"),
        ));
    }

    let range = |mut range: ValidatedObject| {
        let (start, end) = bounds(&mut range)?;
        Ok(TaskIdRange { start, end })
    };
    Ok(DependsOn { ids, ranges: ranges.into_iter().map(range).collect::<Result<_, Error>>()? })
}

/// Reads the inclusive bounds `start` and `end`.
fn bounds(range: &mut ValidatedObject) -> Result<(i32, i32), Error> {
    let start = required_i32(range, "start")?;
    let end = required_i32(range, "end")?;
    if start > end {
        let reason = format!("it is greater than the end of the range, {end}");
        return Err(Error::property(&range.path("start"), &start.to_string(), reason));
    }
    Ok((start, end))
}

fn required_i32(object: &mut ValidatedObject, name: &str) -> Result<i32, Error> {
    let number = object.integer_in_range(name, i32::MIN.into(), i32::MAX.into())?;
    let number = number.and_then(|number| i32::try_from(number).ok());
    number.ok_or_else(|| Error::missing(&object.path(name)))
}

fn exit_conditions(task: &mut ValidatedObject) -> Result<Option<ExitConditions>, Error> {
    let Some(mut object) = task.object("exitConditions") else { return Ok(None) };

    let mut conditions = ExitConditions::default();
    for mut mapping in object.objects("exitCodes") {
        let code = required_i32(&mut mapping, "code")?;
        conditions.codes.push((code, required_exit_options(&mut mapping)?));
    }
    for mut mapping in object.objects("exitCodeRanges") {
        let (start, end) = bounds(&mut mapping)?;
        let options = required_exit_options(&mut mapping)?;
        conditions.ranges.push(ExitCodeRange { start, end, options });
    }

    conditions.pre_processing_error = exit_options(&mut object, "preProcessingError");
    conditions.file_upload_error = exit_options(&mut object, "fileUploadError");
    conditions.default = exit_options(&mut object, "default");

    Ok(Some(conditions).filter(|conditions| *conditions != ExitConditions::default()))
}

fn required_exit_options(mapping: &mut ValidatedObject) -> Result<ExitOptions, Error> {
    exit_options(mapping, "exitOptions").ok_or_else(|| Error::missing(&mapping.path("exitOptions")))
}

fn exit_options(object: &mut ValidatedObject, name: &str) -> Option<ExitOptions> {
    let mut options = object.object(name)?;
    let job = options.text("jobAction").and_then(|text| match text.as_str() {
        "none" => Some(ExitJobAction::None),
        "disable" => Some(ExitJobAction::Disable),
        "terminate" => Some(ExitJobAction::Terminate),
        _ => None,
    });
    let dependency = options.text("dependencyAction").and_then(|text| match text.as_str() {
        "satisfy" => Some(DependencyAction::Satisfy),
        "block" => Some(DependencyAction::Block),
        _ => None,
    });
    Some(ExitOptions { job, dependency })
}
