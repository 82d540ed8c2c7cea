//! Keeps the variables of `lote azure` out of jobs and queues, which outlive its proxy.
//!
//! `lote azure` records what it has changed. Each `lote` that its program calls undoes those
//! changes first, so no other code has to know of them.

use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Holds a [`RecordedChange`] for each variable, as JSON.
const RECORD_VARIABLE: &str = "LOTE_AZURE_CHANGES";

pub(super) struct VariableChanges {
    pub settings: Vec<(&'static str, String)>,
    /// `None` removes the variable. Earlier values may be real secrets, and are not recorded.
    pub secrets: Vec<(&'static str, Option<String>)>,
}

#[derive(Serialize, Deserialize)]
struct RecordedChange {
    /// The hash of the new value. If the program sets another value, that one stays.
    hash: String,
    earlier: Option<OsString>,
}

pub(super) fn apply_and_record(
    changes: VariableChanges,
    command: &mut Command,
) -> anyhow::Result<()> {
    let mut record = BTreeMap::new();
    for (name, value) in changes.settings {
        record.insert(name, RecordedChange { hash: hash(&value), earlier: env::var_os(name) });
        command.env(name, value);
    }

    for (name, value) in changes.secrets {
        if let Some(value) = &value
            && env::var(name).as_ref() != Ok(value)
        {
            record.insert(name, RecordedChange { hash: hash(value), earlier: None });
        }
        set_or_remove(command, name, value);
    }

    command.env(RECORD_VARIABLE, serde_json::to_string(&record)?);
    Ok(())
}

/// Under `lote azure`, starts this process again with the earlier variables, and returns only if
/// that fails. Elsewhere it does nothing.
pub fn restore_earlier_variables(argv: &[OsString]) -> anyhow::Result<()> {
    let Some(record) = env::var_os(RECORD_VARIABLE) else { return Ok(()) };
    let record: BTreeMap<String, RecordedChange> = serde_json::from_slice(record.as_bytes())
        .with_context(|| format!("the variable {RECORD_VARIABLE} is damaged; unset it"))?;
    let Some((program_name, arguments)) = argv.split_first() else { return Ok(()) };

    let mut command = Command::new(env::current_exe()?);
    command.arg0(program_name).args(arguments).env_remove(RECORD_VARIABLE);
    for (name, change) in record {
        if env::var(&name).is_ok_and(|value| hash(&value) == change.hash) {
            set_or_remove(&mut command, &name, change.earlier);
        }
    }
    Err(command.exec()).context("could not restart without the variables of `lote azure`")
}

fn set_or_remove(command: &mut Command, name: &str, value: Option<impl AsRef<OsStr>>) {
    match value {
        Some(value) => command.env(name, value),
        None => command.env_remove(name),
    };
}

fn hash(value: &str) -> String {
    blake3::hash(value.as_bytes()).to_hex()[..16].to_owned()
}
