//! `lote usage`: compares used and requested resources.

use crate::times::Since;
use anyhow::Context;
use lote_client::options::{ClientOptions, client};
use lote_shared::model::Mib;
use lote_terminal::output::{self, Column, Output, cell};
use serde_json::Value;
use std::process::ExitCode;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum By {
    Person,
    Pool,
    Job,
    Day,
}

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Group the usage by this
    #[arg(long, value_enum, default_value = "person")]
    by: By,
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
const NUMBERS: [&str; 6] = ["tasks", "failures", "coreSeconds", "gpuSeconds", "cpuSeconds", "peakMemoryMiB"];

impl By {
    /// The fields that identify a row.
    fn names(self) -> &'static [&'static str] {
        match self {
            By::Person => &["person"],
            By::Pool => &["pool"],
            By::Job => &["job", "person", "pool"],
            By::Day => &["day"],
        }
    }
}

pub fn main(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let Arguments { by, since, csv, common } = arguments;
    let names = by.names();
    let mut path = format!("/lote/usage?by={}", names[0]);
    if let Some(Since(at)) = since {
        path.push_str(&format!("&since={at}"));
    }
    let client = client(common)?;
    let found = lote_client::runtime::block_on(async move { client.get(&path).await })?
        .context("asking who used what")?;
    let lines = found["usage"].as_array().cloned().unwrap_or_default();
    if *csv {
        write_csv(std::io::stdout(), names, &lines)?;
    } else {
        let mut columns: Vec<Column> = names
            .iter()
            .map(|name| match *name {
                "person" => Column::Name("PERSON"),
                "pool" => Column::Name("POOL"),
                "job" => Column::Name("JOB"),
                _ => Column::Whole("DAY"),
            })
            .collect();
        let numbers = ["TASKS", "FAILED", "CORE HOURS", "GPU HOURS", "CPU USED", "MOST MEMORY"];
        columns.extend(numbers.map(Column::Number));
        output::list(common.output, "usage", &lines, &columns, |line| row(names, line))?;
    }
    let left = found["left"].as_u64().unwrap_or(0);
    if left > 0 && (*csv || common.output == Output::Text) {
        eprintln!("lote: {left} more lines are not shown; --since and --by make it fewer");
    }
    Ok(ExitCode::SUCCESS)
}

fn row(names: &[&str], line: &Value) -> Vec<String> {
    let number = |name: &str| line[name].as_u64().unwrap_or(0);
    let hours = |seconds: u64| match seconds {
        1..180 => "<0.1".to_owned(),
        _ => format!("{:.1}", seconds as f64 / 3_600.0),
    };
    let named = names.iter().map(|name| match (*name, &line[*name]) {
        ("person", Value::Null) => "(the account)".to_owned(),
        (_, value) => cell(value),
    });
    // This can exceed 100 %, because tasks may use more cores than they requested.
    let used = match number("coreSeconds") {
        0 => "-".to_owned(),
        asked => format!("{} %", number("cpuSeconds").saturating_mul(100) / asked),
    };
    let memory = match number("peakMemoryMiB") {
        0 => "-".to_owned(),
        mib => Mib(mib).to_string(),
    };
    let numbers = [
        number("tasks").to_string(),
        number("failures").to_string(),
        hours(number("coreSeconds")),
        hours(number("gpuSeconds")),
        used,
        memory,
    ];
    named.chain(numbers).collect()
}

fn write_csv(out: impl std::io::Write, names: &[&str], lines: &[Value]) -> anyhow::Result<()> {
    let columns: Vec<&str> = names.iter().copied().chain(NUMBERS).collect();
    let text = |value: &Value| if value.is_null() { String::new() } else { cell(value) };
    let rows = lines.iter().map(|line| columns.iter().map(|name| text(&line[*name])).collect());
    crate::spreadsheet::write(out, &columns, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_line_says_what_was_asked_for_and_what_was_used() {
        let line = json!({
            "person": "anna", "tasks": 12, "failures": 1, "coreSeconds": 36_000, "gpuSeconds": 5_400,
            "cpuSeconds": 3_600, "peakMemoryMiB": 1_536,
        });
        assert_eq!(row(&["person"], &line), ["anna", "12", "1", "10.0", "1.5", "10 %", "1.5 GiB"]);
        assert_eq!(row(&["person"], &json!({})), ["(the account)", "0", "0", "0.0", "0.0", "-", "-"]);
        let of_job = json!({ "job": "a,b", "person": null, "pool": "p", "tasks": 1 });
        let mut written = Vec::new();
        write_csv(&mut written, By::Job.names(), &[of_job]).unwrap();
        assert_eq!(
            String::from_utf8(written).unwrap(),
            "job,person,pool,tasks,failures,coreSeconds,gpuSeconds,cpuSeconds,peakMemoryMiB\n\"a,b\",,p,1,,,,,\n"
        );
    }
}
