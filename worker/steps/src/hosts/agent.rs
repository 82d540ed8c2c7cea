//! The agent on one host of a job. For each step, it starts a process (a part) that runs the step's tasks on this host and takes over the
//! connection to `srun`.

use super::handshake;
use crate::wire::PartSpec;
use anyhow::Context;
use rustix::net::sockopt::set_socket_keepalive;
use std::io::stdin;
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, OwnedFd};
use std::process::Command;
use std::time::Duration;

/// The pause after a failure to accept a connection.
const PAUSE: Duration = Duration::from_secs(1);
const CONNECT_WITHIN: Duration = Duration::from_secs(30);

/// Asks a host's agent to start a step process that accepts only this `Launch` message.
pub fn connect(agent: impl ToSocketAddrs, launch: &PartSpec) -> anyhow::Result<OwnedFd> {
    let address = agent.to_socket_addrs()?.next().context("the machine has no address")?;
    let stream = TcpStream::connect_timeout(&address, CONNECT_WITHIN)
        .with_context(|| format!("connecting to {address}"))?;
    set_socket_keepalive(&stream, true)?;
    handshake::ask(&stream, &handshake::key()?, &launch.hash()?)?;
    Ok(stream.into())
}

/// Listens at the socket that is our standard input.
pub fn serve() -> anyhow::Result<()> {
    let key = handshake::key()?;
    let listener = TcpListener::from(stdin().as_fd().try_clone_to_owned()?);
    listener.local_addr().context("standard input is no socket")?;
    loop {
        let (stream, from) = match listener.accept() {
            Ok(asked) => asked,
            // The error may be transient, such as too many open files, so keep serving.
            Err(error) => {
                eprintln!(
                    "lote: a request for a step could not be accepted; trying again in a second: {error}"
                );
                std::thread::sleep(PAUSE);
                continue;
            }
        };
        std::thread::spawn(move || {
            if let Err(error) = handshake::hear::<String>(&stream, &key).and_then(|hash| run(&hash, stream)) {
                eprintln!("lote: a step that {from} asked for: {error:#}");
            }
        });
    }
}

fn run(hash: &str, stream: TcpStream) -> anyhow::Result<()> {
    // This path stays valid when an upgrade replaces the program.
    let mut part =
        Command::new("/proc/self/exe").args(["slurm", "part", hash]).stdin(OwnedFd::from(stream)).spawn()?;
    part.wait()?;
    Ok(())
}
