//! `lote init`: prepares the data folder of a cluster's first coordinator, from an empty folder or
//! from a folder that `lote up` created.

use crate::cluster::{self, SavedCoordinator};
use crate::folder::Folder;
use anyhow::{bail, ensure};
use clap::builder::{PathBufValueParser, TypedValueParser};
use lote_client::data_dir;
use lote_coordinator::join::authority::hex;
use lote_coordinator::join::message::check_name;
use lote_terminal::output::Output;
use lote_types::typed::duration::Seconds;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Data folder of the coordinator: a new one, or that of a stopped `lote up`.
    #[arg(long, env = "LOTE_DATA_DIR", default_value = data_dir::NEAREST, value_parser = PathBufValueParser::new().map(data_dir::find))]
    data_dir: PathBuf,
    /// How long a worker may be cut off before it ends tasks that have `--if-cut-off stop`;
    /// `lote host lease` changes it later.
    #[arg(long, default_value = "60s")]
    lease: Seconds,
    /// Name of this coordinator [default: the machine's]
    #[arg(long)]
    name: Option<String>,
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

pub fn main(arguments: Arguments) -> anyhow::Result<ExitCode> {
    ensure!((2..=3_600).contains(&arguments.lease.0), "--lease must be 2s to 1h");
    let name = arguments.name.unwrap_or_else(cluster::machine_name);
    check_name(&name).map_err(anyhow::Error::msg)?;

    let folder = Folder::open(&arguments.data_dir)?;
    if data_dir::is_member(folder.path()) {
        bail!("{} holds a cluster already; choose another --data-dir", folder.path().display());
    }

    let has_grown = folder.path().join("coordinator").exists();
    folder.account()?;
    let facts = SavedCoordinator::founder(&folder, name, arguments.lease.0 * 1000)?;
    // Written last, because this file marks the folder as initialised.
    facts.write(&folder)?;

    let authority = hex(&facts.authority.fingerprint()?);
    match arguments.output {
        Output::Json => println!(
            "{}",
            serde_json::to_string_pretty(&json!({
                "clusterId": facts.cluster_id,
                "name": facts.name,
                "dataDir": folder.path(),
                "authority": authority,
            }))?
        ),
        Output::Text => {
            if has_grown {
                println!(
                    "The cluster in {} takes other machines from now on; `lote up` does not start \
                     it any more.",
                    folder.path().display()
                );
            }

            println!("cluster   {}", facts.cluster_id);
            println!("authority {authority}");
            println!(
                "The keys of the cluster are in {}; keep the folder to yourself.",
                folder.path().display()
            );
            println!(
                "Start its first coordinator with:  lote coordinator --data-dir {}",
                folder.path().display()
            );

            if has_grown {
                println!(
                    "The workers of `lote up` keep running in it until `lote host remove` removes \
                     them."
                );
                println!(
                    "Make a pool that grows to every machine with:  lote pool create main \
                     --machines --here"
                );
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
