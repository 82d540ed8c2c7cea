//! The options and helpers that all client commands share: the cluster's data folder, and JSON
//! output.

use crate::Client;
use crate::local_cluster::data_dir;
use lote_api::wording;
use lote_terminal::output::{OutputFormat, one_line};
use lote_terminal::{Output, outln};
use lote_types::model::EndCause;
use serde_json::Value;
use std::path::PathBuf;

#[derive(Debug, Default, clap::Args)]
pub struct ClientOptions {
    /// Data folder of a running coordinator
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = data_dir::parser())]
    pub data_dir: PathBuf,
    /// Output format: text for reading, or JSON for programs
    #[arg(long, value_enum, default_value_t)]
    pub output: OutputFormat,
}

pub fn client(common: &ClientOptions) -> anyhow::Result<Client> {
    Client::from_data_dir(&common.data_dir)
}

/// Chooses a name for a state, node, size or failure: `plain` for a terminal, and Azure's for a
/// script.
pub fn choose_wording<T>(plain: T, for_scripts: T) -> T {
    if stdout_is_terminal() { plain } else { for_scripts }
}

/// Whether the output goes to a terminal, and not to a script.
pub fn stdout_is_terminal() -> bool {
    Output::Stdout.is_terminal()
}

/// One line of the cluster's own text; in a terminal, without the names of Azure's interface, and
/// with the labels of the jobs that have been looked up.
pub fn plain_sentence(text: &str) -> String {
    if stdout_is_terminal() {
        one_line(&Output::label_jobs(&wording::sentence(text)))
    } else {
        one_line(text)
    }
}

/// The code of a task's failure; in a terminal, plain words for it.
pub fn plain_failure(code: &str, message: &str) -> String {
    plain_failure_with_cause(code, None, message)
}

/// Like [`plain_failure`], for an answer that may name why the cluster ended the task.
pub fn plain_failure_with_cause(code: &str, cause: Option<EndCause>, message: &str) -> String {
    one_line(choose_wording(wording::failure_with_cause(code, cause, message), code))
}

pub fn print_json_value(value: &Value) -> anyhow::Result<()> {
    outln!("{}", serde_json::to_string_pretty(value)?);
    Ok(())
}

impl ClientOptions {
    /// The default options, for Slurm's commands, which have no `--data-dir`.
    pub fn from_environment() -> ClientOptions {
        ClientOptions { data_dir: data_dir::from_env_or_default(), output: OutputFormat::default() }
    }
}
