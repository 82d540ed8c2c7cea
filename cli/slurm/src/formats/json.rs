//! The output of `--json`, in the shapes of Slurm's data parsers since v0.0.41. A property for
//! which Lote has no value is left out. Pure.

pub mod accounting;
pub mod jobs;
pub mod nodes;

use crate::VERSION;
use crate::invocation::SlurmInvocation;
use lote_types::spec::slurm::steps::StepExit;
use serde_json::{Map, Value, json};

/// The data parsers whose shapes this output has.
const PARSERS: [&str; 5] = ["v0.0.41", "v0.0.42", "v0.0.43", "v0.0.44", NEWEST_PARSER];
const NEWEST_PARSER: &str = "v0.0.45";

/// Whether the command is to print JSON, which YAML includes.
pub fn is_requested(invocation: &SlurmInvocation) -> anyhow::Result<bool> {
    let Some(parser) = invocation.get("json").or(invocation.get("yaml")) else { return Ok(false) };
    let is_known = matches!(parser, "" | "latest") || PARSERS.contains(&parser);
    anyhow::ensure!(
        is_known,
        "the data parser `{parser}` is not supported; omit it, or use one of {}",
        PARSERS.join(", ")
    );
    Ok(true)
}

/// A command's whole output, with the list of `items` under `name`.
pub fn document(name: &str, items: impl IntoIterator<Item = Value>) -> String {
    let version: Value = ["major", "minor", "micro"].into_iter().zip(VERSION.split('.')).collect();

    let mut document = json!({
        "meta": {
            "plugin": { "data_parser": format!("data_parser/{NEWEST_PARSER}") },
            "slurm": { "version": version, "release": VERSION, "cluster": "lote" },
        },
        "last_update": time(Some(lote_shared::clock::wall().0)),
        "last_backfill": time(None),
        "errors": [],
        "warnings": [],
    });

    document[name] = items.into_iter().collect();
    format!("{document:#}\n")
}

/// Merges the properties of several objects.
fn merge(parts: impl IntoIterator<Item = Value>) -> Value {
    let mut merged = Map::new();
    for part in parts {
        if let Value::Object(properties) = part {
            merged.extend(properties);
        }
    }
    merged.into()
}

/// Slurm's form of a number that may be missing.
fn optional(number: Option<impl Into<Value>>) -> Value {
    json!({
        "set": number.is_some(),
        "infinite": false,
        "number": number.map_or(json!(0), Into::into),
    })
}

fn number(number: impl Into<Value>) -> Value {
    optional(Some(number))
}

fn time(ms: Option<u64>) -> Value {
    optional(ms.map(|ms| ms / 1_000))
}

/// A time in the places where Slurm writes a plain number, and 0 for none.
fn plain_time(ms: Option<u64>) -> u64 {
    ms.unwrap_or(0) / 1_000
}

fn infinite() -> Value {
    json!({ "set": false, "infinite": true, "number": 0 })
}

/// A time limit, which Slurm counts in minutes.
fn time_limit(seconds: Option<u64>) -> Value {
    seconds.map_or_else(infinite, |seconds| number(seconds.div_ceil(60)))
}

fn exit_code(exit: StepExit) -> Value {
    let (status, code, signal) = match exit {
        StepExit { code: 0, signal: 0 } => ("SUCCESS", Some(0), None),
        StepExit { code, signal: 0 } => ("ERROR", Some(code), None),
        StepExit { signal, .. } => ("SIGNALED", None, Some(signal)),
    };
    json!({
        "status": [status],
        "return_code": optional(code),
        "signal": { "id": optional(signal), "name": "" },
    })
}

/// A value of Slurm's tables, without their words for "none".
fn text_or_empty(cell: String) -> String {
    if matches!(cell.as_str(), "(null)" | "N/A") { String::new() } else { cell }
}
