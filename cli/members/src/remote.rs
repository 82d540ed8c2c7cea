//! `lote remote`: runs workers of a personal queue on hosts that its user reaches with ssh.
//!
//! ```text
//!  this machine                                        the remote
//!  lote remote ── control ──► connection ══ ssh ══► gateway ◄── TCP ── workers
//!                              │     │                 │                  ▲
//!  coordinator ◄── reports ────┘     │                 └── starts them, ──┘
//!              ◄── workers' streams ─┘                     or calls Slurm
//! ```
//!
//! Each remote has one `connection` process, which belongs to the user and not to the coordinator.
//! It runs the user's `ssh`, installs this program on the remote, and starts it there as the
//! `gateway`, all in one login. It makes every decision; the gateway only relays and obeys.
//!
//! The gateway ends with the connection. Workers do not: they keep running their tasks, and find
//! the next gateway through the remote's `folder`.

mod add;
mod bootstrap;
mod connection;
mod control;
pub(crate) mod folder;
mod gateway;
mod gateway_client;
mod host_worker;
mod last_lines;
mod local_folder;
mod multiplexer;
mod options;
mod protocol;
mod remove;
mod reporter;
mod session;
mod slurm;
mod ssh;
mod workers;

use self::control::{Order, Outcome};
use self::local_folder::LocalFolder;
use anyhow::ensure;
use lote_api::remotes::{self, RemoteList};
use lote_client::async_runtime::block_on_current_thread;
use lote_client::common_options::{ClientOptions, client};
use lote_client::{Client, data_dir};
use lote_terminal::output::{one_line, print_result};
use std::path::Path;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum RemoteCommand {
    /// Connect to an ssh host or a Slurm cluster, so that jobs with --remote can run there.
    Add(Box<add::AddArguments>),
    /// List the remotes, with their connections, workers and allocations.
    List(ClientOptions),
    /// Stop the workers of a remote, delete Lote's files there, and forget it.
    Remove(remove::RemoveArguments),
    /// The process that holds a remote's ssh connection; started by `add` and by `lote up`.
    #[command(hide = true)]
    Connection(connection::ConnectionArguments),
    /// The other end of that connection; started on the remote.
    #[command(hide = true)]
    Gateway(gateway::GatewayArguments),
}

impl RemoteCommand {
    /// Whether the command keeps running in the background, and serves connections.
    pub fn is_server(&self) -> bool {
        matches!(self, RemoteCommand::Connection(_) | RemoteCommand::Gateway(_))
    }
}

pub fn main(command: RemoteCommand) -> anyhow::Result<ExitCode> {
    match command {
        RemoteCommand::Add(arguments) => add::main(&arguments)?,
        RemoteCommand::List(common) => list(&common)?,
        RemoteCommand::Remove(arguments) => remove::main(&arguments)?,
        RemoteCommand::Connection(arguments) => connection::main(&arguments)?,
        RemoteCommand::Gateway(arguments) => gateway::main(arguments)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn list(common: &ClientOptions) -> anyhow::Result<()> {
    let list = fetch_list(&client(common)?)?;

    let mut lines = Vec::new();
    for remote in &list.remotes {
        lines.push(one_line(&remote.line()));
        lines.extend(remote.details.iter().map(|detail| format!("  {}", one_line(detail))));
    }
    if lines.is_empty() {
        lines.push("no remotes; `lote remote add HOST` adds one".to_owned());
    }

    print_result(common.output, &serde_json::to_value(&list)?, &lines.join("\n"))
}

fn fetch_list(client: &Client) -> anyhow::Result<RemoteList> {
    let list = client.fetch(remotes::PATH);
    block_on_current_thread(list)?
}

/// Fails unless the folder belongs to a running `lote up`, so that the user is not asked to log in
/// in vain.
fn check_queue(common: &ClientOptions) -> anyhow::Result<()> {
    client(common)?;
    ensure!(
        data_dir::is_embedded_cluster(&common.data_dir),
        "remotes belong to a queue of your own, because everything on a remote runs under your \
         account there. Start one with `lote up --detach --data-dir FOLDER`, and select it with \
         LOTE_DATA_DIR"
    );
    Ok(())
}

/// Reconnects the saved remotes of a queue that has just started, as far as ssh needs no input.
pub(crate) fn resume_all(data_dir: &Path) {
    for folder in list_folders(data_dir) {
        if let Err(error) = control::resume(&folder) {
            eprintln!("lote: warning: remote {} was not reconnected: {error:#}", folder.name());
        }
    }
}

/// Stops the workers and the connections of a queue's remotes. A remote that cannot be stopped
/// causes a warning, and does not keep the queue from stopping.
pub(crate) fn stop_all(data_dir: &Path) {
    for folder in list_folders(data_dir) {
        let reason = match control::send_to_running(&folder, &Order::Stop) {
            Ok(None | Some(Outcome::Done)) => continue,
            Ok(Some(Outcome::NotConnected)) => "it is not connected".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        eprintln!(
            "lote: warning: the workers of remote {} were not stopped: {reason}. They exit by \
             themselves when they are idle, after a day at the latest",
            folder.name()
        );
    }
}

fn list_folders(data_dir: &Path) -> Vec<LocalFolder> {
    LocalFolder::all(data_dir).unwrap_or_else(|error| {
        eprintln!("lote: warning: the queue's remotes cannot be listed: {error:#}");
        Vec::new()
    })
}
