//! Tunnels between coordinators and running tasks (`protocol::tunnel`). A tunnel leads to a task's
//! terminal, to a new process in the task, or to a port of this machine.
//!
//! Port tunnels connect only to the loopback addresses, where this machine's tasks can reach the
//! ports as well.

use crate::attempt::actor::{AttemptName, key};
use crate::machine::MachineResources;
use crate::node_files::ServedNodes;
use crate::terminals::{TerminalView, Terminals};
use lote_keeper::launch::exec_in_task;
use lote_shared::network::{IncomingStreams, PeerStream, PeerStreamError, ReceiveHalf, SendHalf};
use lote_types::protocol::tunnel::{
    BLOCK_MAX, TunnelFrame, TunnelRequest, TunnelResponse, TunnelTarget,
};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

/// Time limit for a coordinator to send its request after it opens a stream.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The nodes and terminals that tunnels can reach.
#[derive(Clone)]
pub struct TunnelTargets {
    pub roots: ServedNodes,
    pub terminals: Terminals,
    /// The directory of the keeper.
    pub keeper: std::path::PathBuf,
    /// Learns of each task's input, because a task that receives input is not idle.
    pub machine: MachineResources,
}

/// Accepts tunnel streams until the network shuts down. The network layer limits the number of
/// streams.
pub async fn serve(mut incoming: IncomingStreams, targets: TunnelTargets) {
    while let Some((peer, stream)) = incoming.next().await {
        let targets = targets.clone();
        tokio::spawn(async move {
            if let Err(error) = serve_stream(stream, &targets).await {
                tracing::debug!(%peer, %error, "a tunnel to a task failed; closing its stream");
            }
        });
    }
}

enum TunnelEnd {
    Terminal(TerminalView),
    Port(TcpStream),
    Guest(UnixStream),
}

async fn serve_stream(
    mut stream: PeerStream,
    targets: &TunnelTargets,
) -> Result<(), PeerStreamError> {
    let request = timeout(REQUEST_TIMEOUT, stream.receive::<TunnelRequest>()).await;
    let Ok(Some(request)) = request.unwrap_or(Ok(None)) else { return Ok(()) };

    let end = match targets.open(&request).await {
        Ok(end) => end,
        Err(reason) => {
            stream.send(&TunnelResponse::Refused(reason)).await?;
            stream.close().await;
            return Ok(());
        }
    };

    let from = if let TunnelEnd::Terminal(view) = &end { view.from } else { 0 };
    stream.send(&TunnelResponse::Open { from }).await?;

    let note_input = || targets.machine.note_tunnel_input((request.node, request.attempt.task));
    let (send, receive) = stream.split();
    match end {
        TunnelEnd::Terminal(view) => relay_terminal(view, send, receive).await,
        TunnelEnd::Port(port) => {
            let _ = port.set_nodelay(true);
            relay_socket(port, send, receive, note_input).await
        }
        TunnelEnd::Guest(guest) => relay_socket(guest, send, receive, note_input).await,
    }
}

impl TunnelTargets {
    async fn open(&self, request: &TunnelRequest) -> Result<TunnelEnd, String> {
        if !self.roots.has(request.node) {
            return Err("the task's node is not on this machine".to_owned());
        }

        let key = key(request.node, AttemptName::Task(request.attempt));
        match request.to {
            TunnelTarget::Guest => {
                let keeper = self.keeper.clone();
                let request = move || {
                    exec_in_task::request_guest(&keeper, &key).map_err(|error| error.to_string())
                };
                let answer = tokio::task::spawn_blocking(request).await;
                let guest = answer.map_err(|error| error.to_string())??;
                let guest = guest.set_nonblocking(true).and_then(|()| UnixStream::from_std(guest));
                guest.map(TunnelEnd::Guest).map_err(|error| error.to_string())
            }
            TunnelTarget::Terminal { size, after } => {
                self.terminals.open_view(&key, size, after).await.map(TunnelEnd::Terminal)
            }
            TunnelTarget::Port(port) => {
                let addresses = [
                    SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
                    SocketAddr::from((Ipv6Addr::LOCALHOST, port)),
                ];
                let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&addresses[..])).await;
                let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
                connected.map(TunnelEnd::Port).map_err(|error| {
                    format!("could not connect to port {port} on the task's machine: {error}")
                })
            }
        }
    }
}

async fn relay_terminal(
    mut view: TerminalView,
    mut send: SendHalf,
    mut receive: ReceiveHalf,
) -> Result<(), PeerStreamError> {
    let keyboard = view.keyboard();

    let writes = async {
        while let Some(bytes) = view.next().await {
            send.send(&TunnelFrame::Bytes(bytes)).await?;
        }
        send.close().await;
        Ok(())
    };

    let reads = async {
        while let Some(frame) = receive.receive::<TunnelFrame>().await? {
            match frame {
                TunnelFrame::Bytes(bytes) => keyboard.write(&bytes).await?,
                TunnelFrame::Size(size) => keyboard.resize(size).await,
                TunnelFrame::Seen(seen) => keyboard.see(seen),
                TunnelFrame::End => {}
            }
        }
        Ok(())
    };

    tokio::select! { result = writes => result, result = reads => result }
}

async fn relay_socket(
    socket: impl AsyncRead + AsyncWrite,
    mut send: SendHalf,
    mut receive: ReceiveHalf,
    note_input: impl Fn(),
) -> Result<(), PeerStreamError> {
    let (mut reader, mut writer) = tokio::io::split(socket);

    let writes = async {
        loop {
            let mut block = Vec::with_capacity(BLOCK_MAX);
            if reader.read_buf(&mut block).await? == 0 {
                break;
            }
            send.send(&TunnelFrame::Bytes(block)).await?;
        }
        send.close().await;
        Ok(())
    };

    let reads = async {
        while let Some(frame) = receive.receive::<TunnelFrame>().await? {
            match frame {
                TunnelFrame::Bytes(bytes) => {
                    note_input();
                    writer.write_all(&bytes).await?;
                }
                TunnelFrame::Size(_) | TunnelFrame::Seen(_) => {}
                TunnelFrame::End => writer.shutdown().await?,
            }
        }
        Ok(())
    };

    tokio::select! { result = writes => result, result = reads => result }
}
