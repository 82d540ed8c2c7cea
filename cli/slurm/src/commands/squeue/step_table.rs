//! `squeue --steps`: a line for each running step.

use crate::formats::format_columns::{self, FormatPiece};
use crate::formats::job_fields::{Field, ValueStyle, field_value};
use crate::formats::job_rows::JobRow;
use crate::formats::step_rows::JobStep;
use crate::formats::times;
use crate::invocation::SlurmInvocation;

pub const DEFAULT_FORMAT: &str = "%.15i %.8j %.9P %.8u %.9M %N";

pub fn render(
    steps: &[(&JobRow, JobStep)],
    invocation: &SlurmInvocation,
    pieces: &[FormatPiece<Field>],
    style: &ValueStyle,
) -> String {
    let mut text = String::new();
    if !invocation.has("noheader") {
        text += &(format_columns::render_line(pieces, |field| {
            if *field == Field::FullId { "STEPID" } else { field.header() }.to_owned()
        }) + "\n");
    }

    for (row, step) in steps {
        text += &format_columns::render_line(pieces, |field| match *field {
            Field::FullId => step.full_id(row),
            Field::Name => step.record.name.clone(),
            Field::NodeList | Field::ReasonList => step.record.hosts.clone(),
            Field::NumCpus => step.record.cpus.to_string(),
            Field::NumNodes => step.record.nodes.to_string(),
            Field::NumTasks => step.record.tasks.to_string(),
            Field::StartTime => style.time_format.format(step.record.started),
            Field::TimeUsed => times::short(step.elapsed(row.now)),
            field => field_value(row, field, style),
        });
        text.push('\n');
    }
    text
}
