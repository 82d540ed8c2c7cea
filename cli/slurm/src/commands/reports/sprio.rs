//! `sprio`: the priority and the fair share of waiting jobs, which the scheduler compares in this
//! order.

use super::{FairShareUsage, HELP, VERSION};
use crate::formats::format_columns;
use crate::formats::job_fields::{Field, ValueStyle, field_value};
use crate::formats::job_rows::JobRow;
use crate::formats::job_states::SlurmState;
use crate::invocation::{self, SlurmCommand, SlurmInvocation};
use crate::selection::JobSelection;
use anyhow::anyhow;
use lote_api::job_status::job_filter::TaskDetail;
use lote_jobs::submit::options::getopt::ValueKind::{Nothing, Value};
use lote_jobs::submit::options::getopt::{refused, works};
use std::process::ExitCode;

pub const COMMAND: SlurmCommand = SlurmCommand {
    name: "sprio",
    options: &[
        works(
            "format",
            'o',
            Value,
            "the fields to print, given as `%` codes: `%i %r %u %o %Y %F %N`",
        ),
        HELP,
        works("jobs", 'j', Value, "shows only jobs with these numbers"),
        works("long", 'l', Nothing, "also shows the user"),
        works("noheader", 'h', Nothing, "omits the header"),
        works("partition", 'p', Value, "shows only jobs in these partitions"),
        works("sort", 'S', Value, "sorts by these fields, as in `-Y,-F`"),
        works("user", 'u', Value, "shows only the jobs of these users"),
        VERSION,
        refused(
            "weights",
            'w',
            Nothing,
            "Lote orders jobs by priority and then by fair share, without weights; `lote queue` \
             shows each job's position",
        ),
    ],
    operands: "",
};

const DEFAULT_FORMAT: &str = "%.15i %9r %.10Y %.10F %.6N";
const LONG_FORMAT: &str = "%.15i %9r %.8u %.10Y %.10F %.6N";

#[derive(Debug, Clone, Copy)]
enum Column {
    OfJob(Field),
    FairShare,
}

/// The column of a letter, and its header.
fn find_field(letter: char) -> Option<(Column, &'static str)> {
    Some(match letter {
        'i' => (Column::OfJob(Field::ArrayJobId), "JOBID"),
        'r' => (Column::OfJob(Field::Partition), "PARTITION"),
        'u' => (Column::OfJob(Field::UserName), "USER"),
        'o' => (Column::OfJob(Field::Account), "ACCOUNT"),
        'Y' => (Column::OfJob(Field::Priority), "PRIORITY"),
        'y' => (Column::OfJob(Field::PriorityNormalized), "PRIORITY"),
        'F' | 'f' => (Column::FairShare, "FAIRSHARE"),
        'N' => (Column::OfJob(Field::Nice), "NICE"),
        _ => return None,
    })
}

pub fn main(arguments: &[String]) -> ExitCode {
    COMMAND.run(arguments, report)
}

async fn report(invocation: SlurmInvocation) -> anyhow::Result<String> {
    let format = invocation.get("format").unwrap_or(if invocation.has("long") {
        LONG_FORMAT
    } else {
        DEFAULT_FORMAT
    });
    let pieces = format_columns::parse_letter_format(format, find_field)
        .map_err(|letter| anyhow!("Invalid job format specification: {letter}"))?;

    let mut selection = JobSelection::from_invocation(&invocation, [])?;
    let client = invocation::client()?;
    (selection.filter.open, selection.states) = (true, Some(vec![SlurmState::Pending]));
    let jobs = selection.fetch_jobs(&client, TaskDetail::Open).await?;
    let shares = FairShareUsage::fetch(&client).await?;
    let mut rows = selection.select_rows(jobs, false);
    rows.dedup_by_key(|row| row.job.number);

    let cell = |row: &JobRow, (column, _): &(Column, &str)| match *column {
        Column::FairShare => format!("{:.6}", shares.factor(row.job.owner.as_deref())),
        Column::OfJob(field) => field_value(row, field, &ValueStyle::default()),
    };
    format_columns::sort(
        &mut rows,
        invocation.get("sort").unwrap_or_default(),
        |key| find_field(key.parse().ok()?),
        cell,
    )
    .map_err(|key| anyhow!("Invalid sort specification: {key}"))?;

    let header = (!invocation.has("noheader"))
        .then(|| format_columns::render_line(&pieces, |(_, header)| (*header).to_owned()));
    let lines =
        rows.iter().map(|row| format_columns::render_line(&pieces, |field| cell(row, field)));
    Ok(header.into_iter().chain(lines).map(|line| line + "\n").collect())
}
