//! `sprio`: the priority and the fair share of waiting jobs, which the scheduler compares in this
//! order.

use super::{HELP, Shares, VERSION};
use crate::call::{self, Call, Command};
use crate::columns;
use crate::record::Row;
use crate::selection::Selection;
use crate::squeue::{Style, value};
use crate::state::State;
use anyhow::anyhow;
use lote_api::filter::TaskDetail;
use lote_jobs::submit::getopt::Takes::{Nothing, Value};
use lote_jobs::submit::getopt::{refused, works};
use std::process::ExitCode;

pub const COMMAND: Command = Command {
    name: "sprio",
    options: &[
        works("format", 'o', Value, "fields by their letters: `%i %r %u %o %Y %F %N`"),
        HELP,
        works("jobs", 'j', Value, "jobs with these numbers"),
        works("long", 'l', Nothing, "the user too"),
        works("noheader", 'h', Nothing, "no first line"),
        works("partition", 'p', Value, "jobs of these partitions"),
        works("sort", 'S', Value, "by these fields, as in `-Y,-F`"),
        works("user", 'u', Value, "jobs of these users"),
        VERSION,
        refused(
            "weights",
            'w',
            Nothing,
            "priority decides first, then fair share; `lote job list` shows each job's place",
        ),
    ],
    operands: "",
};

const USUAL: &str = "%.15i %9r %.10Y %.10F %.6N";
const LONG: &str = "%.15i %9r %.8u %.10Y %.10F %.6N";

/// The field's name in `squeue`, and its header.
fn field(letter: char) -> Option<(&'static str, &'static str)> {
    Some(match letter {
        'i' => ("arrayjobid", "JOBID"),
        'r' => ("partition", "PARTITION"),
        'u' => ("username", "USER"),
        'o' => ("account", "ACCOUNT"),
        'Y' => ("prioritylong", "PRIORITY"),
        'y' => ("prioritynormalized", "PRIORITY"),
        'F' | 'f' => ("fairshare", "FAIRSHARE"),
        'N' => ("nice", "NICE"),
        _ => return None,
    })
}

pub fn main(words: &[String]) -> ExitCode {
    COMMAND.run(words, report)
}

async fn report(call: Call) -> anyhow::Result<String> {
    let format = call.get("format").unwrap_or(if call.has("long") { LONG } else { USUAL });
    let pieces = columns::of_format(format, field)
        .map_err(|letter| anyhow!("Invalid job format specification: {letter}"))?;

    let mut selection = Selection::of_call(&call, [])?;
    let client = call::client()?;
    (selection.filter.open, selection.states) = (true, Some(vec![State::Pending]));
    let queue = selection.queue(&client, TaskDetail::Open).await?;
    let shares = Shares::ask(&client).await?;
    let mut rows = selection.rows(queue, false);
    rows.dedup_by_key(|row| row.job.number);

    let cell = |row: &Row, (name, _): &(&str, &str)| match *name {
        "fairshare" => format!("{:.6}", shares.factor(row.job.owner.as_deref())),
        name => value(row, name, &Style::default()),
    };
    columns::sort(
        &mut rows,
        call.get("sort").unwrap_or_default(),
        |key| field(key.parse().ok()?),
        cell,
    )
    .map_err(|key| anyhow!("Invalid sort specification: {key}"))?;

    let header =
        (!call.has("noheader")).then(|| columns::line(&pieces, |(_, header)| (*header).to_owned()));
    let lines = rows.iter().map(|row| columns::line(&pieces, |field| cell(row, field)));
    Ok(header.into_iter().chain(lines).map(|line| line + "\n").collect())
}
