//! `squeue --steps`: a line for each running step.

use super::{Field, Style, value};
use crate::call::Call;
use crate::columns::{self, Piece};
use crate::record::Row;
use crate::selection::Selection;
use crate::{steps, times};
use lote_client::Client;

pub const USUAL: &str = "%.15i %.8j %.9P %.8u %.9M %N";

pub async fn table(
    client: &Client,
    selection: &Selection,
    rows: &[Row],
    (call, pieces, style): (&Call, &[Piece<Field>], &Style),
) -> String {
    let mut text = String::new();
    if !call.has("noheader") {
        text += &(columns::line(pieces, |(name, header)| {
            if *name == "jobarrayid" { "STEPID" } else { header }.to_owned()
        }) + "\n");
    }
    for (row, steps) in rows.iter().zip(steps::of_rows(client, rows).await) {
        // Slurm lists the script last.
        let in_order = steps.iter().skip(1).chain(steps.first());
        for step in in_order.filter(|step| step.state.is_open() && selection.has_step(row, Some(step.id))) {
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
    }
    text
}
