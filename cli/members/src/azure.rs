//! `lote azure -- COMMAND`: runs a program that has Azure's host names built in, behind a proxy
//! that leads those names to the cluster.

mod earlier_variables;
mod java;
mod problem_reporter;
mod program_settings;

pub use earlier_variables::restore_earlier_variables;

use crate::embedded::child_command;
use crate::servers::stop_signals::StopSignals;
use anyhow::Context;
use lote_azure_proxy::{Admission, AzureProxy};
use lote_client::Client;
use lote_client::local_cluster::data_dir;
use lote_terminal::note;
use problem_reporter::ProblemReporter;
use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::ExitCode;

const SUBSCRIPTION_VARIABLES: [&str; 2] = ["AZURE_SUBSCRIPTION_ID", "ARM_SUBSCRIPTION_ID"];

#[derive(Debug, clap::Args)]
pub struct AzureArguments {
    /// The program, with its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true, required = true)]
    command: Vec<OsString>,
    /// Data folder of a running coordinator
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = data_dir::parser())]
    data_dir: PathBuf,
}

pub fn main(arguments: &AzureArguments) -> anyhow::Result<ExitCode> {
    crate::block_on(run(arguments))?
}

async fn run(arguments: &AzureArguments) -> anyhow::Result<ExitCode> {
    let client = Client::from_data_dir(&arguments.data_dir)?;
    let mut reporter = ProblemReporter::new(&client);

    let mut signals = StopSignals::listen()?;
    let proxy = AzureProxy::bind(&client.azure_route(), Admission::OwnUser, show_note).await;
    let mut proxy = proxy.context("could not start the proxy for Azure's host names")?;
    add_subscriptions(&mut proxy);

    let folder = tempfile::Builder::new()
        .prefix("lote-azure-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .context("could not create a temporary folder; check TMPDIR")?;

    let mut command = child_command::from_words(&arguments.command);
    let changes = program_settings::prepare(&client, &proxy, &arguments.command, folder.path())?;
    earlier_variables::apply_and_record(changes, command.as_std_mut())?;
    if !data_dir::is_unavailable(&arguments.data_dir) {
        // The program's own calls of `lote` then use the same cluster, from any folder.
        command.env("LOTE_DATA_DIR", std::path::absolute(&arguments.data_dir)?);
    }

    proxy.start();
    let exit_code = tokio::select! {
        ended = child_command::run(command, &mut signals, std::future::pending()) => ended?,
        never = reporter.watch_pools() => match never {},
    };

    reporter.report_new_jobs().await;
    Ok(exit_code)
}

/// `az` accepts only the subscriptions that the cluster lists.
fn add_subscriptions(proxy: &mut AzureProxy) {
    for name in SUBSCRIPTION_VARIABLES {
        let id = std::env::var_os(name).unwrap_or_default();
        let id = id.to_string_lossy();
        if !id.trim().is_empty() && proxy.add_subscription(id.trim()).is_err() {
            note!("warning: {name} is not the id of a subscription, so `az` will not find it");
        }
    }
}

fn show_note(text: &str) {
    note!("{text}");
}
