//! The options and helpers that all client commands share: the cluster's data folder, and JSON output.

use crate::client::Client;
use crate::output::Output;
use serde_json::Value;
use std::io::IsTerminal;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct Common {
    /// Data folder of a running coordinator
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = crate::member::folder::parser())]
    pub data_dir: PathBuf,
    /// Output format: text for people, or JSON for programs
    #[arg(long, value_enum, default_value_t)]
    pub output: Output,
}

pub fn client(common: &Common) -> anyhow::Result<Client> {
    Client::of(&common.data_dir)
}

/// Chooses the wording of a line that scripts match: `plain` for a terminal, and the wording of earlier releases for a pipe.
pub fn reworded<T>(plain: T, released: T) -> T {
    if std::io::stdout().is_terminal() { plain } else { released }
}

pub fn show(value: &Value) -> anyhow::Result<()> {
    println!("{}", serde_json::to_string_pretty(value)?);
    Ok(())
}
