//! `lote service invite`: prints the line with which other machines join.

use crate::embedded::allow_join::{create_token, worker_token_request};
use lote_api::access::credentials::join_token::JoinToken;
use lote_api::cluster::members::JoinTokenRequest;
use lote_client::Client;
use lote_client::async_runtime::block_on_current_thread;
use lote_client::local_cluster::data_dir;
use lote_terminal::{errln, note, outln};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const MACHINES_MAX: u32 = 20;

#[derive(Debug, clap::Args)]
pub struct InviteArguments {
    /// Trust the new machine, so that its users can submit jobs. Root on that machine can then act
    /// as any user. The printed command works only once
    #[arg(long)]
    trust: bool,
    /// Data folder of the running cluster
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = data_dir::DEFAULT_DATA_DIR,
        value_parser = data_dir::parser()
    )]
    data_dir: PathBuf,
}

pub fn main(arguments: &InviteArguments) -> anyhow::Result<()> {
    print(&arguments.data_dir, arguments.trust)
}

pub fn token(data_dir: &Path, grants_trust: bool) -> anyhow::Result<JoinToken> {
    let uses = if grants_trust { 1 } else { MACHINES_MAX };
    let request = JoinTokenRequest { uses, grants_trust, ..worker_token_request("lote service") };
    let text = block_on_current_thread(create_token(&Client::from_data_dir(data_dir)?, &request))??;
    Ok(JoinToken::parse(&text)?)
}

pub fn print(data_dir: &Path, grants_trust: bool) -> anyhow::Result<()> {
    let token = token(data_dir, grants_trust)?;
    let line = format!("lote service install --join {}", token.text()?);

    if grants_trust {
        outln!("Run this line as root on one machine, within an hour:\n\n  {line}\n");
        outln!("Users of that machine can then submit jobs, and root there can act as any user.");
    } else {
        outln!(
            "Run this line as root on up to {MACHINES_MAX} other machines, within an hour:\n\n  \
             {line}\n"
        );
        outln!(
            "Those machines will only run tasks. For a machine where users also submit jobs, use \
             `lote service invite --trust`."
        );
    }

    // Not on standard output, where scripts look for the one line with `--join`.
    errln!(
        "sudo shows its arguments to all users, and logs them. With sudo, end the line with \
         `--join -`, and paste the token when asked."
    );

    let is_loopback = |address: &String| {
        address.parse().is_ok_and(|parsed: SocketAddr| parsed.ip().is_loopback())
    };
    if token.addresses.iter().all(is_loopback) {
        note!(
            "warning: other machines cannot reach {}; run `lote service install --advertise HOST`",
            token.addresses.join(", ")
        );
    }

    Ok(())
}
