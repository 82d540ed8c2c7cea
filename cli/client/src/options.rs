//! The options and helpers that all client commands share: the cluster's data folder, and JSON
//! output.

use crate::{Client, data_dir};
use lote_api::wording;
use lote_terminal::output::{Output, one_line};
use serde_json::Value;
use std::io::IsTerminal;
use std::path::PathBuf;

#[derive(Debug, Default, clap::Args)]
pub struct ClientOptions {
    /// Data folder of a running coordinator
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = data_dir::parser())]
    pub data_dir: PathBuf,
    /// Output format: text for people, or JSON for programs
    #[arg(long, value_enum, default_value_t)]
    pub output: Output,
}

pub fn client(common: &ClientOptions) -> anyhow::Result<Client> {
    Client::of(&common.data_dir)
}

/// Chooses the wording of a line that scripts match: `plain` for a terminal, and the wording of
/// earlier releases for a pipe.
pub fn reworded<T>(plain: T, released: T) -> T {
    if is_for_a_person() { plain } else { released }
}

/// Whether the output goes to a terminal. Text that goes to a pipe keeps the form of earlier
/// releases.
pub fn is_for_a_person() -> bool {
    std::io::stdout().is_terminal()
}

/// One line of the cluster's own text; in a terminal, without the names of Azure's interface.
pub fn plain_sentence(text: &str) -> String {
    if is_for_a_person() { one_line(&wording::sentence(text)) } else { one_line(text) }
}

/// The code of a task's failure; in a terminal, plain words for it.
pub fn plain_failure(code: &str, message: &str) -> String {
    one_line(reworded(wording::failure(code, message), code))
}

pub fn show(value: &Value) -> anyhow::Result<()> {
    println!("{}", serde_json::to_string_pretty(value)?);
    Ok(())
}

impl ClientOptions {
    /// The default options, for Slurm's commands, which have no `--data-dir`.
    pub fn from_environment() -> ClientOptions {
        ClientOptions { data_dir: data_dir::usual(), output: Output::default() }
    }
}
