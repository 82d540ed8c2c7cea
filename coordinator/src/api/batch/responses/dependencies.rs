//! Writes a task's dependencies and exit conditions as response JSON.

use crate::api::batch::json_writer::ObjectWriter;
use lote_types::model::{
    DependsOn, ExitCodeRange, ExitConditions, ExitOptions, TaskDependencyRules,
};

pub fn write(object: &mut ObjectWriter, ties: &TaskDependencyRules) {
    if !ties.depends_on.is_empty() {
        object.object("dependsOn", |object| depends_on(object, &ties.depends_on));
    }
    if let Some(conditions) = &ties.exit_conditions {
        object.object("exitConditions", |object| exit_conditions(object, conditions));
    }
}

fn depends_on(object: &mut ObjectWriter, dependencies: &DependsOn) {
    object.texts("taskIds", dependencies.ids.iter().map(|id| id.as_str()));
    object.list("taskIdRanges", &dependencies.ranges, |object, range| {
        object.number("start", range.start.into());
        object.number("end", range.end.into());
    });
}

fn exit_conditions(object: &mut ObjectWriter, conditions: &ExitConditions) {
    object.list("exitCodes", &conditions.codes, |object, (code, exit_options)| {
        object.number("code", (*code).into());
        object.object("exitOptions", |object| write_exit_options(object, exit_options));
    });
    object.list("exitCodeRanges", &conditions.ranges, |object, range: &ExitCodeRange| {
        object.number("start", range.start.into());
        object.number("end", range.end.into());
        object.object("exitOptions", |object| write_exit_options(object, &range.options));
    });

    let named_conditions = [
        ("preProcessingError", &conditions.pre_processing_error),
        ("fileUploadError", &conditions.file_upload_error),
        ("default", &conditions.default),
    ];
    for (name, exit_options) in named_conditions {
        if let Some(exit_options) = exit_options {
            object.object(name, |object| write_exit_options(object, exit_options));
        }
    }
}

fn write_exit_options(object: &mut ObjectWriter, options: &ExitOptions) {
    object.maybe_text("jobAction", options.job.map(|action| action.as_str()));
    object.maybe_text("dependencyAction", options.dependency.map(|action| action.as_str()));
}
