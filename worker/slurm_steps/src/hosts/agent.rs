//! The agent on one host of a job. For each step, it starts a process (a part) that runs the step's
//! tasks on this host and takes over the connection to `srun`.

use super::{handshake, local_host_name, ports};
use crate::wire::PartSpec;
use anyhow::bail;
use rustix::net::sockopt::set_socket_keepalive;
use std::fmt::Display;
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::process::Command;
use std::time::Duration;

/// The pause after a failure to accept a connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Asks a host's agent to start a step process that accepts only this `Launch` message.
pub fn connect(agent: impl ToSocketAddrs + Display, launch: &PartSpec) -> anyhow::Result<OwnedFd> {
    let stream = match ports::connect(&agent, ports::CONNECT_TIMEOUT) {
        Ok(stream) => stream,
        Err(error) => bail!(
            "{} cannot reach {agent}: {error}; {}",
            local_host_name(),
            ports::connection_hint()?
        ),
    };

    set_socket_keepalive(&stream, true)?;
    handshake::send_request(&stream, &handshake::job_key()?, &launch.hash()?)?;
    Ok(stream.into())
}

pub fn serve(listener: &TcpListener) -> anyhow::Result<()> {
    let key = handshake::job_key()?;
    loop {
        let (stream, peer) = match listener.accept() {
            Ok(connection) => connection,
            // The error may be transient, such as too many open files, so keep serving.
            Err(error) => {
                eprintln!(
                    "lote: could not accept a request to start a step ({error}); trying again in a \
                     second"
                );
                std::thread::sleep(ACCEPT_RETRY_DELAY);
                continue;
            }
        };

        std::thread::spawn(move || {
            if let Err(error) = handshake::receive_request::<String>(&stream, &key)
                .and_then(|hash| run_part(&hash, stream))
            {
                eprintln!("lote: a step requested by {peer} failed: {error:#}");
            }
        });
    }
}

fn run_part(hash: &str, stream: TcpStream) -> anyhow::Result<()> {
    // This path stays valid when an upgrade replaces the program.
    let mut part = Command::new("/proc/self/exe")
        .args(["slurm", "part", hash])
        .stdin(OwnedFd::from(stream))
        .spawn()?;
    part.wait()?;
    Ok(())
}
