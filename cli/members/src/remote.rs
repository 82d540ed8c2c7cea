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
//! the next gateway through the remote's `folder`. A worker that leaves before then puts its
//! results there as a parcel, which that gateway delivers.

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
mod outbox_watch;
mod protocol;
mod remove;
mod reporter;
mod session;
mod slurm;
mod ssh;
mod workers;

use self::control::{Order, Outcome};
use self::local_folder::LocalFolder;
use anyhow::bail;
use lote_api::cluster::remotes::RemoteList;
use lote_api::routes;
use lote_client::Client;
use lote_client::async_runtime::block_on_current_thread;
use lote_client::common_options::{ClientOptions, client};
use lote_terminal::note;
use lote_terminal::output::{one_line, print_result};
use std::path::Path;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum RemoteCommand {
    /// Connect to an ssh host or a Slurm cluster, so that jobs with --remote can run there.
    Add(Box<add::AddArguments>),
    /// List the remotes, with their connections, workers and allocations.
    List(ClientOptions),
    /// Remove a remote: stop its workers, and delete Lote's files from it.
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
    block_on_current_thread(client.ask(routes::LIST_REMOTES))?
}

/// Reconnects the saved remotes of a queue that has just started, as far as ssh needs no input.
pub(crate) fn resume_all(data_dir: &Path) {
    for folder in list_folders(data_dir) {
        if let Err(error) = control::resume(&folder) {
            note!(
                "warning: the queue is running, but could not reconnect to remote {}: {error:#}",
                folder.name()
            );
        }
    }
}

/// Stops the workers and the connections of a running queue's remotes.
pub(crate) fn stop_all(data_dir: &Path) {
    for folder in list_folders(data_dir) {
        stop(&folder);
    }
}

/// Stops the connections that have outlived their queue.
pub(crate) fn stop_remaining(data_dir: &Path) {
    for folder in list_folders(data_dir) {
        if !matches!(folder.has_process(), Ok(false)) {
            stop(&folder);
        }
    }
}

/// A failure is only a warning, so that it does not keep the queue from stopping.
fn stop(folder: &LocalFolder) {
    let reason = match control::send_to_running(folder, &Order::Stop) {
        Ok(Some(Outcome::Done)) => return,
        Ok(Some(Outcome::NotConnected) | None) => "the remote is not connected".to_owned(),
        Err(error) => format!("{error:#}"),
    };
    note!(
        "warning: the workers of remote {} were not stopped: {reason}. Without a connection, the \
         workers exit automatically within a day of their last task",
        folder.name()
    );
    warn_of_allocations(folder);
}

/// Says how to cancel the allocations of a Slurm cluster that Lote could not reach.
fn warn_of_allocations(folder: &LocalFolder) {
    let remedy = match folder.read_job_name() {
        Ok(None) => return,
        Ok(Some(job_name)) => format!("cancel them with `scancel --name {job_name}` there"),
        Err(error) => format!("look for them with `squeue --me` there ({error:#})"),
    };
    note!("warning: remote {} may still have allocations in Slurm; {remedy}", folder.name());
}

/// Refuses to turn a queue with remotes into a cluster, which could not stop them any more.
pub(crate) fn check_has_none(data_dir: &Path) -> anyhow::Result<()> {
    for folder in LocalFolder::all(data_dir)? {
        if folder.read_options()?.is_some() {
            let name = folder.name();
            bail!(
                "only a personal queue can have remotes, and this queue still has the remote \
                 {name}; start the queue, and run `lote remote remove {name}` first"
            );
        }
    }
    Ok(())
}

fn list_folders(data_dir: &Path) -> Vec<LocalFolder> {
    LocalFolder::all(data_dir).unwrap_or_else(|error| {
        note!("warning: could not list the queue's remotes: {error:#}");
        Vec::new()
    })
}
