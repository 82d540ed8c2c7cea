//! `lote usage`: compares used and requested resources.

use crate::times::Since;
use anyhow::Context;
use lote_api::capacity::usage::{UsageGroup, UsageLine, UsageReport};
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line};
use lote_terminal::{Output, note};
use lote_types::model::Mib;
use std::process::ExitCode;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum UsageGrouping {
    Person,
    Pool,
    Job,
    Day,
    Account,
}

#[derive(Debug, clap::Args)]
pub struct UsageArguments {
    /// How to group the usage
    #[arg(long, value_enum, default_value = "person")]
    by: UsageGrouping,
    /// Start date, e.g. 2026-12-01, or how long ago, e.g. 30d [default: 400 days]
    #[arg(long, value_name = "TIME")]
    since: Option<Since>,
    /// Print comma-separated values, for a spreadsheet
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    #[command(flatten)]
    common: ClientOptions,
}

/// The numeric fields of a response row, which become CSV columns.
const NUMERIC_FIELDS: [&str; 6] =
    ["tasks", "failures", "coreSeconds", "gpuSeconds", "cpuSeconds", "peakMemoryMiB"];

impl UsageGrouping {
    /// The fields that identify a row.
    fn key_fields(self) -> &'static [&'static str] {
        match self {
            UsageGrouping::Person => &["person"],
            UsageGrouping::Pool => &["pool"],
            UsageGrouping::Job => &["job", "person", "pool"],
            UsageGrouping::Day => &["day"],
            UsageGrouping::Account => &["account"],
        }
    }
}

pub fn main(arguments: &UsageArguments) -> anyhow::Result<ExitCode> {
    let UsageArguments { by, since, csv, common } = arguments;
    let key_fields = by.key_fields();
    let request = routes::USAGE
        .request()
        .query("by", &key_fields[0])
        .optional_query("since", since.as_ref().map(|Since(at)| at));

    let client = client(common)?;
    let UsageReport { usage: lines, left, .. } =
        lote_client::async_runtime::block_on(client.ask(request))?
            .context("could not fetch the usage report")?;

    if *csv {
        write_csv(Output::Stdout, key_fields, &lines)?;
    } else {
        let mut columns: Vec<TableColumn> = key_fields
            .iter()
            .map(|name| match *name {
                "person" => TableColumn::Name("USER"),
                "pool" => TableColumn::Name("POOL"),
                "job" => TableColumn::Name("JOB"),
                "account" => TableColumn::Name("ACCOUNT"),
                _ => TableColumn::Whole("DAY"),
            })
            .collect();
        let numbers = ["TASKS", "FAILED", "CORE HOURS", "GPU HOURS", "CPU USED", "PEAK MEMORY"];
        columns.extend(numbers.map(TableColumn::Number));
        output::print_list(common.output, "usage", &lines, &columns, table_row)?;
    }

    if left > 0 && (*csv || common.output == OutputFormat::Text) {
        note!("{left} more lines are not shown; shorten the report with --since or --by");
    }
    Ok(ExitCode::SUCCESS)
}

/// The cells that identify a line, in the order of [`UsageGrouping::key_fields`]. `no_person`
/// stands for the account's key.
fn group_cells(group: &UsageGroup, no_person: &str) -> Vec<String> {
    let name = |person: &Option<String>| one_line(person.as_deref().unwrap_or(no_person));
    match group {
        UsageGroup::Person { person } => vec![name(person)],
        UsageGroup::Pool { pool } => vec![one_line(pool)],
        UsageGroup::Job { job, person, pool, .. } => {
            vec![one_line(job), name(person), one_line(pool)]
        }
        UsageGroup::Day { day } => vec![one_line(day)],
        UsageGroup::Account { account } => vec![one_line(account)],
    }
}

fn table_row(line: &UsageLine) -> Vec<String> {
    let hours = |seconds: u64| match seconds {
        1..180 => "<0.1".to_owned(),
        _ => format!("{:.1}", seconds as f64 / 3_600.0),
    };

    // This can exceed 100 %, because tasks may use more cores than they requested.
    let cpu_used = match line.core_seconds {
        0 => "-".to_owned(),
        requested => format!("{} %", line.cpu_seconds.saturating_mul(100) / requested),
    };
    let memory = match line.peak_memory_mib {
        0 => "-".to_owned(),
        mib => Mib(mib.into()).to_string(),
    };

    let numbers = [
        line.tasks.to_string(),
        line.failures.to_string(),
        hours(line.core_seconds),
        hours(line.gpu_seconds),
        cpu_used,
        memory,
    ];
    group_cells(&line.group, "(the account)").into_iter().chain(numbers).collect()
}

fn write_csv(
    out: impl std::io::Write,
    key_fields: &[&str],
    lines: &[UsageLine],
) -> anyhow::Result<()> {
    let columns: Vec<&str> = key_fields.iter().copied().chain(NUMERIC_FIELDS).collect();
    let rows = lines.iter().map(|line| {
        let numbers = [
            line.tasks,
            line.failures,
            line.core_seconds,
            line.gpu_seconds,
            line.cpu_seconds,
            line.peak_memory_mib.into(),
        ];
        group_cells(&line.group, "")
            .into_iter()
            .chain(numbers.map(|number| number.to_string()))
            .collect()
    });
    crate::spreadsheet::write(out, &columns, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_line_says_what_was_asked_for_and_what_was_used() {
        let line = json!({
            "person": "anna",
            "tasks": 12,
            "failures": 1,
            "coreSeconds": 36_000,
            "gpuSeconds": 5_400,
            "cpuSeconds": 3_600,
            "peakMemoryMiB": 1_536,
        });
        let line: UsageLine = serde_json::from_value(line).unwrap();
        assert_eq!(table_row(&line), ["anna", "12", "1", "10.0", "1.5", "10 %", "1.5 GiB"]);

        let of_job = json!({
            "number": 1, "job": "a,b", "person": null, "pool": "p", "tasks": 1, "failures": 0,
            "coreSeconds": 0, "gpuSeconds": 0, "cpuSeconds": 0, "peakMemoryMiB": 0,
        });
        let of_job: UsageLine = serde_json::from_value(of_job).unwrap();
        assert_eq!(
            table_row(&of_job),
            ["a,b", "(the account)", "p", "1", "0", "0.0", "0.0", "-", "-"]
        );
        let mut written = Vec::new();
        write_csv(&mut written, UsageGrouping::Job.key_fields(), &[of_job]).unwrap();
        assert_eq!(
            String::from_utf8(written).unwrap(),
            "job,person,pool,tasks,failures,coreSeconds,gpuSeconds,cpuSeconds,peakMemoryMiB\n\
             \"a,b\",,p,1,0,0,0,0,0\n"
        );
    }
}
