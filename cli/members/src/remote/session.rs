//! One login on a remote: the `ssh` process, and the streams to the gateway at its other end.

use super::bootstrap::{Program, RemoteShell, ShellEnded};
use super::control::Requester;
use super::gateway_client::GatewayClient;
use super::multiplexer::{HEARTBEAT_INTERVAL, Multiplexer, Stream, relay};
use super::options::RemoteOptions;
use super::protocol::{CoordinatorPort, FIRST_BYTE_TIMEOUT};
use super::reporter::Reporter;
use super::ssh::Ssh;
use anyhow::{Context, anyhow};
use std::fmt;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// How long the gateway may take to answer before a command prefers a new login.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// ssh cannot log in without the user. The text is that of ssh.
#[derive(Debug)]
pub struct LoginRefused(String);

impl fmt::Display for LoginRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ssh could not log in: {}", self.0)
    }
}

/// Dropping a session ends ssh, and with it the gateway.
pub struct Session {
    pub gateway: GatewayClient,
    ssh: Ssh,
    traffic: AbortOnDropHandle<anyhow::Result<()>>,
}

impl Session {
    /// Logs in and starts the gateway in the folder of that name. Only with a `user` may ssh ask
    /// for input.
    pub async fn open(
        options: &RemoteOptions,
        folder_name: &str,
        reporter: &Reporter,
        user: Option<&Requester>,
    ) -> anyhow::Result<Session> {
        let program = Program::open(options).await?;
        let (mut ssh, input, output) = Ssh::start(&options.destination, user.cloned())?;

        let mut shell = RemoteShell { input, output: BufReader::new(output) };
        let version = match shell.start_gateway(options, folder_name, &program, user).await {
            Err(error) if error.is::<ShellEnded>() => {
                return Err(explain_failed_login(&mut ssh, &options.destination).await);
            }
            result => result?,
        };

        let (multiplexer, streams) = Multiplexer::new(yamux::Mode::Client);
        let gateway = GatewayClient::new(streams, version);
        let traffic = carry_traffic(multiplexer, shell, gateway.clone(), reporter.clone());
        Ok(Session { gateway, ssh, traffic: AbortOnDropHandle::new(tokio::spawn(traffic)) })
    }

    /// Whether the gateway answers. A connection can be dead for a while before it is noticed.
    pub async fn is_alive(&self) -> bool {
        matches!(timeout(PING_TIMEOUT, self.gateway.ping()).await, Ok(Ok(())))
    }

    /// Waits until the connection has ended. Must not be called again after it has returned.
    pub async fn ended(&mut self) -> anyhow::Error {
        match (&mut self.traffic).await {
            Ok(Ok(())) => anyhow!("the connection was closed"),
            Ok(Err(error)) => error.context("the connection was lost"),
            Err(error) => error.into(),
        }
    }

    /// Waits for ssh to exit after the end of its input, so that no gateway outlives the command.
    pub async fn close(self) {
        let Session { mut ssh, traffic, .. } = self;
        drop(traffic);
        ssh.final_errors().await;
    }
}

async fn explain_failed_login(ssh: &mut Ssh, host: &str) -> anyhow::Error {
    let errors = ssh.final_errors().await;
    match errors.last_line {
        Some(line) if errors.needs_input => anyhow!(LoginRefused(line)),
        Some(line) => anyhow!("ssh could not start a shell on {host}: {line}"),
        None => anyhow!("ssh could not start a shell on {host}; try `ssh {host} sh -c date`"),
    }
}

async fn carry_traffic(
    multiplexer: Multiplexer,
    shell: RemoteShell<ChildStdin, BufReader<ChildStdout>>,
    gateway: GatewayClient,
    reporter: Reporter,
) -> anyhow::Result<()> {
    let on_stream = |stream| {
        tokio::spawn(relay_to_coordinator(stream, reporter.clone()));
    };
    let heartbeats = async {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            // The multiplexer notices a failure, and knows its reason.
            let _ = gateway.ping().await;
        }
    };

    tokio::select! {
        result = multiplexer.run(shell.output, shell.input, on_stream) => result,
        never = heartbeats => never,
    }
}

/// The remote chooses between two ports, and never names an address. A failure closes the worker's
/// connection, and the worker dials again.
async fn relay_to_coordinator(stream: Stream, reporter: Reporter) -> anyhow::Result<()> {
    let mut stream = BufReader::new(stream);
    let first_byte = timeout(FIRST_BYTE_TIMEOUT, stream.fill_buf()).await??.first().copied();
    let port = first_byte.and_then(CoordinatorPort::from_first_byte);

    let ports = reporter.ports().context("the personal queue is not responding")?;
    let address = match port.context("the incoming connection is not from a Lote worker")? {
        CoordinatorPort::Join => ports.join,
        CoordinatorPort::Member => ports.member,
    };
    Ok(relay(TcpStream::connect(address).await?, stream).await?)
}
