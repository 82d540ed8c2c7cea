//! `lote init`: prepares the data folder of a cluster's first coordinator, from an empty folder or
//! from a folder that `lote up` created.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::saved_membership;
use crate::membership::saved_membership::SavedCoordinator;
use anyhow::{bail, ensure};
use clap::builder::{PathBufValueParser, TypedValueParser};
use lote_client::common_options::print_json_value;
use lote_client::local_cluster::data_dir;
use lote_coordinator::membership::join::authority::hex;
use lote_coordinator::membership::join::message::check_name;
use lote_terminal::outln;
use lote_terminal::output::OutputFormat;
use lote_types::parse::duration::Seconds;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Debug, clap::Args)]
pub struct InitArguments {
    /// Data folder of the coordinator: a new one, or that of a stopped `lote up`.
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = data_dir::DEFAULT_DATA_DIR,
        value_parser = PathBufValueParser::new().map(data_dir::find)
    )]
    data_dir: PathBuf,
    /// How long a worker may be out of contact with the coordinators before it stops the tasks that
    /// have `--if-cut-off stop`. You can change this later with `lote host lease`.
    #[arg(long, default_value = "60s")]
    lease: Seconds,
    /// Name of this coordinator [default: the host name]
    #[arg(long)]
    name: Option<String>,
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub fn main(arguments: InitArguments) -> anyhow::Result<ExitCode> {
    ensure!((2..=3_600).contains(&arguments.lease.0), "--lease must be between 2s and 1h");
    let name = arguments.name.unwrap_or_else(saved_membership::machine_name);
    check_name(&name).map_err(anyhow::Error::msg)?;

    let data_dir = LockedDataDir::open(&arguments.data_dir)?;
    if data_dir::is_member(data_dir.path()) {
        bail!(
            "{} already contains a cluster; choose another --data-dir",
            data_dir.path().display()
        );
    }
    crate::remote::check_has_none(data_dir.path())?;

    let was_embedded = data_dir.path().join("coordinator").exists();
    data_dir.account()?;
    let saved = SavedCoordinator::founder(&data_dir, name, arguments.lease.0 * 1000)?;
    // Written last, because this file marks the folder as initialised.
    saved.write(&data_dir)?;

    let authority = hex(&saved.authority.fingerprint()?);
    match arguments.output {
        OutputFormat::Json => print_json_value(&json!({
            "clusterId": saved.cluster_id,
            "name": saved.name,
            "dataDir": data_dir.path(),
            "authority": authority,
        }))?,
        OutputFormat::Text => {
            if was_embedded {
                outln!(
                    "The cluster in {} now accepts other machines, and can no longer be started \
                     with `lote up`.",
                    data_dir.path().display()
                );
            }

            outln!("cluster   {}", saved.cluster_id);
            outln!("authority {authority}");
            outln!(
                "The keys of the cluster are in {}; keep that folder private.",
                data_dir.path().display()
            );
            outln!(
                "Start its first coordinator with:  lote coordinator --data-dir {}",
                data_dir.path().display()
            );

            if was_embedded {
                outln!(
                    "The built-in workers of `lote up` keep running inside the coordinator until \
                     you remove them with `lote host remove`."
                );
                outln!(
                    "Create a pool that includes every machine with:  lote pool create main \
                     --machines --here"
                );
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
