//! Multi-host jobs: each host runs an agent that starts the tasks of steps there, and the first
//! host knows the agents' addresses.
//!
//! `lote slurm gather` is the coordination command of such a job's task
//! (`docs/development/decisions/0016`). Its background processes live until the task ends.

mod agent;
mod handshake;
pub mod ports;
mod rendezvous;

pub use agent::connect;
pub use rendezvous::members;

use crate::placement::JobNode;
use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::process::{Command, ExitCode, Stdio};

const GATHER: &str = "gather";
pub const AGENT: &str = "agent";
const HOLD_MEETING: &str = "hold-meeting";
const ATTEND_MEETING: &str = "attend-meeting";

/// A host of the job, and where its agent listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHost {
    pub node: JobNode,
    pub agent: SocketAddr,
}

/// The name by which the cluster knows this machine.
pub fn local_host_name() -> String {
    std::env::var("LOTE_HOST").unwrap_or_else(|_| lote_shared::machine_id::host_name())
}

/// Runs the subcommand `name`; `None` if this module has no such command.
pub fn main(name: &str, arguments: &[String]) -> Option<ExitCode> {
    let result = match name {
        GATHER => gather(),
        AGENT => inherited_listener().and_then(|listener| agent::serve(&listener)),
        HOLD_MEETING => {
            inherited_listener().and_then(|listener| rendezvous::accept_hosts(&listener))
        }
        ATTEND_MEETING => arguments
            .concat()
            .parse()
            .context("internal error: invalid port number for the step agent")
            .and_then(rendezvous::register),
        crate::local_ranks::RESTARTED_COMMAND => crate::local_ranks::main_restarted(),
        "part" => crate::local_ranks::main(arguments.first().map(String::as_str)),
        _ => return None,
    };

    Some(match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("lote: {error:#}");
            ExitCode::FAILURE
        }
    })
}

fn gather() -> anyhow::Result<()> {
    // The background processes could not fail the task for a missing key.
    handshake::job_key()?;

    let listener = ports::listen()?;
    let port = listener.local_addr()?.port();
    start_in_background(&[AGENT], Some(listener))?;

    if rendezvous::is_first_host()? {
        start_in_background(&[HOLD_MEETING], Some(rendezvous::open(port)?))
    } else {
        start_in_background(&[ATTEND_MEETING, &port.to_string()], None)
    }
}

/// Starts a subcommand, with the listener as its standard input.
fn start_in_background(arguments: &[&str], listener: Option<TcpListener>) -> anyhow::Result<()> {
    let input = listener.map_or_else(Stdio::null, |listener| OwnedFd::from(listener).into());
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("slurm").args(arguments).stdin(input).stdout(Stdio::null());
    command
        .spawn()
        .map(drop)
        .with_context(|| format!("could not start `lote slurm {}`", arguments.join(" ")))
}

fn inherited_listener() -> anyhow::Result<TcpListener> {
    let listener = TcpListener::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    listener.local_addr().context("standard input is not a socket")?;
    Ok(listener)
}
