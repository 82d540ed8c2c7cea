//! `lote forward`: forwards a local port to the machine of a running task.

use crate::follow;
use crate::shell::spawn_stdin_reader;
use actix_http::ws::Message;
use anyhow::{Context, ensure};
use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use lote_api::routes::{self, ByteStream, RouteRequest};
use lote_client::Client;
use lote_client::connection::websocket::{
    WebSocketMessage, WebSocketReceiver, WebSocketSender, wait_with_keep_alive,
};
use lote_client::jobs::reference;
use lote_client::reporting::api_error;
use lote_shared::socket_owner::is_own_user;
use lote_terminal::{Output, note, outln};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::io::StreamReader;

/// Size of one message. The cluster's limit is about twice this.
const BLOCK_BYTES: usize = 16 * 1024;

/// A local port, and the port on the task's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PortMapping {
    local: u16,
    remote: u16,
}

impl FromStr for PortMapping {
    type Err = String;

    fn from_str(text: &str) -> Result<PortMapping, String> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        let parse_port = |text: &str| {
            text.parse().map_err(|_| {
                format!(
                    "`{text}` is not a port; write `8888`, or `9000:8888` to use the local port \
                     9000"
                )
            })
        };
        Ok(PortMapping { local: parse_port(local)?, remote: parse_port(remote)? })
    }
}

#[derive(Debug, clap::Args)]
pub struct ForwardArguments {
    /// The job: @NUMBER, @last, its id or its name
    job: String,
    /// Port on the task's machine, optionally preceded by a different local port: `9000:8888`
    #[arg(value_name = "[LOCAL:]PORT")]
    ports: PortMapping,
    /// Id of the task
    #[arg(long, default_value = "1")]
    task: String,
    /// Connect standard input and output to the port instead of listening locally, for use with
    /// `ssh -o ProxyCommand`
    #[arg(long)]
    stdio: bool,
    /// Data folder of a running coordinator
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = ".lote",
        value_parser = lote_client::local_cluster::data_dir::parser()
    )]
    data_dir: PathBuf,
}

pub async fn main(arguments: &ForwardArguments) -> anyhow::Result<()> {
    let ForwardArguments { job, ports: PortMapping { local, remote }, task, .. } = arguments;
    let client = Client::from_data_dir(&arguments.data_dir)?;
    let job = &reference::resolve_exact_or_name(&client, job).await?;
    if arguments.stdio {
        return relay_stdio(&client, job, task, *remote).await;
    }

    let request = port_request(job, task, *remote);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, *local)).await.with_context(|| {
        format!(
            "could not listen on local port {local} (to use another port, run `lote forward {job} \
             OTHER:{remote}`)"
        )
    })?;

    follow::task::wait_until_started(&client, job, task).await?;
    let address = listener.local_addr()?;
    outln!(
        "http://{address} is forwarded to port {remote} on the machine of task {task}; press \
         Ctrl-C to stop"
    );

    loop {
        let (connection, peer) = listener.accept().await?;
        let client = client.clone();
        let request = request.clone();
        tokio::spawn(async move {
            if let Err(error) = serve(&client, &request, connection, peer).await {
                note!("{}", api_error::format_error(&error));
            }
        });
    }
}

fn port_request(job: &str, task: &str, port: u16) -> RouteRequest<(), ByteStream> {
    routes::TASK_PORT.at([job, task, &port.to_string()])
}

/// Connects standard input and output to a port on a task's machine.
pub async fn relay_stdio(client: &Client, job: &str, task: &str, port: u16) -> anyhow::Result<()> {
    let mut input = spawn_stdin_reader();
    let input = futures::stream::poll_fn(move |context| input.poll_recv(context));
    let reader = StreamReader::new(input.map(|piece| Ok::<Bytes, io::Error>(piece.into())));

    let socket = client.socket(&port_request(job, task, port)).await?;
    let relayed = relay(socket, reader, tokio::io::stdout()).await;
    // The socket's errors have another type, and reading the input cannot fail.
    relayed.or_else(|error| Err(Output::record_failure(error.downcast()?).into()))
}

async fn serve(
    client: &Client,
    request: &RouteRequest<(), ByteStream>,
    connection: TcpStream,
    peer: SocketAddr,
) -> anyhow::Result<()> {
    let address = connection.local_addr()?;
    let is_own = tokio::task::spawn_blocking(move || is_own_user(peer, address))
        .await?
        .context("could not find out which user has connected")?;
    ensure!(is_own, "refused a connection, because no running program of yours has opened it");

    let _ = connection.set_nodelay(true);
    let (reader, writer) = connection.into_split();
    relay(client.socket(request).await?, reader, writer).await
}

/// Carries bytes in both directions until the task's side ends.
pub async fn relay(
    (mut sender, mut receiver): (WebSocketSender, WebSocketReceiver),
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) -> anyhow::Result<()> {
    let sending = async {
        loop {
            let mut block = BytesMut::with_capacity(BLOCK_BYTES);
            let length = wait_with_keep_alive(&mut sender, reader.read_buf(&mut block)).await??;
            // An empty message marks the end of the input.
            sender.send(Message::Binary(block.freeze())).await?;
            if length == 0 {
                return wait_with_keep_alive(&mut sender, std::future::pending()).await;
            }
        }
    };

    let writing = async {
        loop {
            match receiver.next().await? {
                WebSocketMessage::Bytes(bytes) => writer.write_all(&bytes).await?,
                WebSocketMessage::Text(_) => {}
                WebSocketMessage::End => break,
            }
            writer.flush().await?;
        }
        writer.shutdown().await?;
        Ok(())
    };

    tokio::select! { sent = sending => sent, written = writing => written }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_may_differ() {
        let reader = |text: &str| text.parse::<PortMapping>();
        assert_eq!(reader("8888"), Ok(PortMapping { local: 8888, remote: 8888 }));
        assert_eq!(reader("0:22"), Ok(PortMapping { local: 0, remote: 22 }));
        assert!(
            reader("http").unwrap_err().contains("`http` is not a port")
                && reader("1:70000").is_err()
        );
    }
}
