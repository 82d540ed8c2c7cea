//! `squeue --steps`: a line for each running step.

use super::{Field, Style, value};
use crate::call::Call;
use crate::columns::{self, Piece};
use crate::record::Row;
use crate::steps::Step;
use crate::times;

pub const USUAL: &str = "%.15i %.8j %.9P %.8u %.9M %N";

pub fn table(
    steps: &[(&Row, Step)],
    call: &Call,
    pieces: &[Piece<Field>],
    style: &Style,
) -> String {
    let mut text = String::new();
    if !call.has("noheader") {
        text += &(columns::line(pieces, |(name, header)| {
            if *name == "jobarrayid" { "STEPID" } else { header }.to_owned()
        }) + "\n");
    }

    for (row, step) in steps {
        text += &columns::line(pieces, |(name, _)| match *name {
            "jobarrayid" => step.id_in(row),
            "name" => step.record.name.clone(),
            "nodelist" | "reasonlist" => step.record.hosts.clone(),
            "numcpus" => step.record.cpus.to_string(),
            "numnodes" => step.record.nodes.to_string(),
            "numtasks" => step.record.tasks.to_string(),
            "starttime" => style.clock.write(step.record.started),
            "timeused" => times::short(step.elapsed(row.now)),
            name => value(row, name, style),
        });
        text.push('\n');
    }
    text
}
