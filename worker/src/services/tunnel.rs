//! Tunnels between coordinators and running tasks (`protocol::tunnel`). A tunnel leads to a task's
//! terminal, to a new process in the task, or to a port of this machine.
//!
//! Port tunnels connect only to the loopback addresses, where this machine's tasks can reach the
//! ports as well.

use crate::attempt::actor::{AttemptName, key};
use crate::files::Roots;
use crate::terminals::{Terminals, View};
use lote_keeper::guests;
use lote_shared::network::{Incoming, ReceiveHalf, SendHalf, Stream, StreamError};
use lote_types::protocol::tunnel::{Answer, BLOCK_MAX, Frame, Request, To};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

/// Time limit for a coordinator to send its request after it opens a stream.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// The nodes and terminals that tunnels can reach.
#[derive(Clone)]
pub struct TunnelTargets {
    pub roots: Roots,
    pub terminals: Terminals,
    /// The directory of the keeper.
    pub keeper: std::path::PathBuf,
}

/// Accepts tunnel streams until the network shuts down. The network layer limits the number of
/// streams.
pub async fn serve(mut incoming: Incoming, reach: TunnelTargets) {
    while let Some((peer, stream)) = incoming.next().await {
        let reach = reach.clone();
        tokio::spawn(async move {
            if let Err(error) = answer(stream, &reach).await {
                tracing::debug!(%peer, %error, "a tunnel to a task failed; closing its stream");
            }
        });
    }
}

enum TunnelEnd {
    Terminal(View),
    Port(TcpStream),
    Guest(UnixStream),
}

async fn answer(mut stream: Stream, reach: &TunnelTargets) -> Result<(), StreamError> {
    let request = timeout(REQUEST_WITHIN, stream.receive::<Request>()).await;
    let Ok(Some(request)) = request.unwrap_or(Ok(None)) else { return Ok(()) };

    let opened = match reach.open(&request).await {
        Ok(opened) => opened,
        Err(why) => {
            stream.send(&Answer::Refused(why)).await?;
            stream.close().await;
            return Ok(());
        }
    };

    let from = if let TunnelEnd::Terminal(view) = &opened { view.from } else { 0 };
    stream.send(&Answer::Open { from }).await?;

    let (send, receive) = stream.split();
    match opened {
        TunnelEnd::Terminal(view) => show(view, send, receive).await,
        TunnelEnd::Port(port) => {
            let _ = port.set_nodelay(true);
            connect(port, send, receive).await
        }
        TunnelEnd::Guest(guest) => connect(guest, send, receive).await,
    }
}

impl TunnelTargets {
    async fn open(&self, request: &Request) -> Result<TunnelEnd, String> {
        if !self.roots.has(request.node) {
            return Err("the task's node is not on this machine".to_owned());
        }

        let key = key(request.node, AttemptName::Task(request.attempt));
        match request.to {
            To::Guest => {
                let keeper = self.keeper.clone();
                let guest = tokio::task::spawn_blocking(move || guests::ask(&keeper, &key)).await;
                let guest = guest.map_err(|fault| fault.to_string())??;
                let guest = guest.set_nonblocking(true).and_then(|()| UnixStream::from_std(guest));
                guest.map(TunnelEnd::Guest).map_err(|error| error.to_string())
            }
            To::Terminal { size, after } => {
                self.terminals.look(&key, size, after).await.map(TunnelEnd::Terminal)
            }
            To::Port(port) => {
                let addresses = [
                    SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
                    SocketAddr::from((Ipv6Addr::LOCALHOST, port)),
                ];
                let connected = timeout(CONNECT_WITHIN, TcpStream::connect(&addresses[..])).await;
                let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
                connected.map(TunnelEnd::Port).map_err(|error| {
                    format!("nothing answers at port {port} of the task's machine: {error}")
                })
            }
        }
    }
}

async fn show(
    mut view: View,
    mut send: SendHalf,
    mut receive: ReceiveHalf,
) -> Result<(), StreamError> {
    let keyboard = view.keyboard();

    let writes = async {
        while let Some(bytes) = view.next().await {
            send.send(&Frame::Bytes(bytes)).await?;
        }
        send.close().await;
        Ok(())
    };

    let reads = async {
        while let Some(frame) = receive.receive::<Frame>().await? {
            match frame {
                Frame::Bytes(bytes) => keyboard.write(&bytes).await?,
                Frame::Size(size) => keyboard.resize(size).await,
                Frame::Seen(seen) => keyboard.see(seen),
                Frame::End => {}
            }
        }
        Ok(())
    };

    tokio::select! { ended = writes => ended, left = reads => left }
}

async fn connect(
    port: impl AsyncRead + AsyncWrite,
    mut send: SendHalf,
    mut receive: ReceiveHalf,
) -> Result<(), StreamError> {
    let (mut from_port, mut to_port) = tokio::io::split(port);

    let writes = async {
        loop {
            let mut block = Vec::with_capacity(BLOCK_MAX);
            if from_port.read_buf(&mut block).await? == 0 {
                break;
            }
            send.send(&Frame::Bytes(block)).await?;
        }
        send.close().await;
        Ok(())
    };

    let reads = async {
        while let Some(frame) = receive.receive::<Frame>().await? {
            match frame {
                Frame::Bytes(bytes) => to_port.write_all(&bytes).await?,
                Frame::Size(_) | Frame::Seen(_) => {}
                Frame::End => to_port.shutdown().await?,
            }
        }
        Ok(())
    };

    tokio::select! { ended = writes => ended, left = reads => left }
}
