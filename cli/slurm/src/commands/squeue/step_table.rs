//! `squeue --steps`: a line for each running step.

use super::{Field, ValueStyle, field_value};
use crate::formats::format_columns::{self, FormatPiece};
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
        text += &(format_columns::render_line(pieces, |(name, header)| {
            if *name == "jobarrayid" { "STEPID" } else { header }.to_owned()
        }) + "\n");
    }

    for (row, step) in steps {
        text += &format_columns::render_line(pieces, |(name, _)| match *name {
            "jobarrayid" => step.full_id(row),
            "name" => step.record.name.clone(),
            "nodelist" | "reasonlist" => step.record.hosts.clone(),
            "numcpus" => step.record.cpus.to_string(),
            "numnodes" => step.record.nodes.to_string(),
            "numtasks" => step.record.tasks.to_string(),
            "starttime" => style.time_format.format(step.record.started),
            "timeused" => times::short(step.elapsed(row.now)),
            name => field_value(row, name, style),
        });
        text.push('\n');
    }
    text
}
