//! What all commands that talk to a cluster take and do: the folder that names the cluster, and answers as JSON.

use crate::client::Client;
use crate::output::Output;
use serde_json::Value;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct Common {
    /// Data folder of a running coordinator
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = crate::member::folder::parser())]
    pub data_dir: PathBuf,
    /// What is printed: text for people, or JSON for programs
    #[arg(long, value_enum, default_value_t)]
    pub output: Output,
}

pub fn client(common: &Common) -> anyhow::Result<Client> {
    Client::of(&common.data_dir)
}

pub fn show(value: &Value) -> anyhow::Result<()> {
    println!("{}", serde_json::to_string_pretty(value)?);
    Ok(())
}
