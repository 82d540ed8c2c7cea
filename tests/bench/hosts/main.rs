//! Runs the hosts of a large cluster in one process, for `leader.py`. They use the worker's real
//! session and node logic over the real network, but start no processes. A task with the command
//! `sleep SECONDS` takes about that long; any other task ends at once.
//!
//! The program prints `up` once the leader has accepted all hosts' sessions. The program then
//! answers each input line with the statistics since the previous line.

mod host;
mod seen;

use anyhow::Context;
use clap::Parser;
use futures::{StreamExt, TryStreamExt};
use host::Host;
use lote_api::access::credentials::join_token::JoinToken;
use lote_coordinator::membership::join::client;
use lote_coordinator::membership::join::client::JoiningMember;
use lote_shared::network::{Multiaddr, PeerId, PeerIdentity};
use lote_shared::open_files;
use seen::Seen;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, BufReader};

/// Maximum number of concurrent joins. With many more, all handshakes time out on a busy machine.
const JOINS_AT_ONCE: usize = 2;
/// Maximum number of concurrent session handshakes. A coordinator rejects any more from one
/// address.
const GREETINGS_AT_ONCE: usize = 64;
/// The number of tries, because a request may time out on a busy machine.
const TRIES: usize = 5;

#[derive(Debug, Parser)]
struct Arguments {
    /// A join token for so many workers.
    #[arg(long)]
    join: String,
    #[arg(long)]
    hosts: usize,
    /// Cores that each of them offers.
    #[arg(long)]
    cores: u32,
    /// Where they keep what they know of the cluster.
    #[arg(long)]
    folder: PathBuf,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Arguments { join, hosts, cores, folder } = Arguments::parse();
    open_files::raise_limit();
    let token = JoinToken::parse(&join)?;
    let admissions = futures::stream::iter(0..hosts).map(|number| admit(&token, number, cores));
    // Let all hosts join before any session starts, because each open session is notified of every
    // new member.
    let admitted: Vec<Host> = admissions.buffer_unordered(JOINS_AT_ONCE).try_collect().await?;
    let seen = Arc::new(Seen::default());
    for (number, host) in admitted.into_iter().enumerate() {
        seen.await_welcomed(number.saturating_sub(GREETINGS_AT_ONCE)).await;
        host.start(&folder, Arc::clone(&seen)).await?;
    }
    seen.await_welcomed(hosts).await;
    println!("up");
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while lines.next_line().await?.is_some() {
        println!("{}", seen.take());
    }
    Ok(())
}

/// Makes a host a member of the cluster.
async fn admit(token: &JoinToken, number: usize, cores: u32) -> anyhow::Result<Host> {
    let identity = PeerIdentity::ephemeral();
    let name = format!("host-{number}");
    let machine = format!("{number:016x}");
    let newcomer =
        JoiningMember { name: name.clone(), machine: machine.clone(), ..JoiningMember::default() };
    let mut answer = client::join(token, &identity, &newcomer).await;
    for _ in 1..TRIES {
        if answer.is_ok() {
            break;
        }
        answer = client::join(token, &identity, &newcomer).await;
    }
    let answer = answer.context("joining the cluster")?;
    let coordinators = answer.members.iter().map(|member| {
        let addresses =
            member.addresses.iter().filter_map(|address| address.parse().ok()).collect();
        Ok((member.peer.parse()?, addresses))
    });
    let coordinators = coordinators.collect::<anyhow::Result<Vec<(PeerId, Vec<Multiaddr>)>>>()?;
    Ok(Host { identity, name, machine, cores, coordinators })
}
