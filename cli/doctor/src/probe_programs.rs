//! The programs of the doctor's tasks. A task runs the worker's own `lote`, which may be of another
//! build than the command.
//!
//! A probe gets its request as an argument, and prints each answer as a marked line of JSON. Each
//! probe has a task of its own, so a library that crashes or hangs spoils only one check.

pub(crate) mod gpu;
pub(crate) mod machine_survey;
pub(crate) mod memory_limit;
pub(crate) mod mpi;
pub(crate) mod network;
pub(crate) mod snapshot_round_trip;
pub(crate) mod systemd;
pub(crate) mod user_ids;
pub(crate) mod writable_folders;

use anyhow::{Context, anyhow};
use lote_client::async_runtime::block_on_current_thread;
use lote_client::identity::sign_in::accepts_connections;
use lote_terminal::{Output, note};
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The hidden command of `lote` that runs a probe.
pub const COMMAND: &str = "doctor-probe";
/// The exit code for an unknown probe. Builds without [`COMMAND`] end with the same code.
pub(crate) const UNKNOWN_PROBE_EXIT_CODE: u8 = 2;
/// Tells answers apart from the output of libraries.
const ANSWER_PREFIX: &str = "lote-doctor: ";
const TOOL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Probe {
    System,
    People,
    Services,
    Mpi,
    Gpus,
    Memory,
    Folder,
    Addresses,
    Connections(network::ConnectionTest),
    Coordinator,
    /// Whether this URL accepts connections.
    Reach(String),
    Write(Vec<PathBuf>),
}

impl Probe {
    pub fn command(&self) -> Vec<String> {
        let script = format!(
            r#"[ -n "$LOTE_PROGRAM" ] || exit {UNKNOWN_PROBE_EXIT_CODE}; exec "$LOTE_PROGRAM" {COMMAND} "$1""#
        );
        ["/bin/sh", "-c", &script, "sh", &serde_json::json!(self).to_string()]
            .map(str::to_owned)
            .into()
    }

    async fn run(self) -> anyhow::Result<()> {
        match self {
            Probe::System => print_answer(&machine_survey::probe()),
            Probe::People => print_answer(&user_ids::probe()),
            Probe::Services => print_answer(&systemd::probe().await),
            Probe::Mpi => print_answer(&mpi::probe()),
            Probe::Gpus => print_answer(&gpu::probe()),
            Probe::Memory => memory_limit::exceed_memory().await,
            Probe::Folder => snapshot_round_trip::change(),
            Probe::Addresses => print_answer(&network::probe_addresses().await),
            Probe::Connections(meeting) => network::run_connection_test(meeting).await,
            Probe::Coordinator => print_answer(&network::probe_coordinator()?),
            Probe::Reach(url) => print_answer(&accepts_connections(&url)),
            Probe::Write(folders) => print_answer(&writable_folders::probe(&folders)),
        }
    }
}

pub fn main(request: &str) -> anyhow::Result<ExitCode> {
    let Ok(probe) = serde_json::from_str::<Probe>(request) else {
        note!(
            "this build of Lote does not support the requested check; run `lote doctor` with the \
             same build as the worker"
        );
        return Ok(ExitCode::from(UNKNOWN_PROBE_EXIT_CODE));
    };
    block_on_current_thread(probe.run())??;
    Ok(ExitCode::SUCCESS)
}

fn print_answer(value: &impl Serialize) -> anyhow::Result<()> {
    Ok(writeln!(Output::Stdout, "\n{ANSWER_PREFIX}{}", serde_json::to_string(value)?)?)
}

/// The complete answers in a task's output.
pub(crate) fn parse_answers(output: &str) -> impl Iterator<Item = &str> {
    output
        .split_inclusive('\n')
        .filter_map(|line| line.strip_prefix(ANSWER_PREFIX)?.strip_suffix('\n'))
}

/// Runs one of the machine's programs, for a limited time.
async fn run_tool(program: &str, arguments: &[&str]) -> anyhow::Result<std::process::Output> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).kill_on_drop(true);
    let output = tokio::time::timeout(TOOL_TIMEOUT, command.output()).await;
    output
        .map_err(|_| anyhow!("`{program}` did not finish within {} s", TOOL_TIMEOUT.as_secs()))?
        .with_context(|| format!("could not run `{program}`"))
}
