//! `lote forward`: forwards a local port to the machine of a running task.

use crate::follow;
use crate::shell::typed;
use actix_http::ws::Message;
use anyhow::Context;
use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use lote_client::jobs::reference;
use lote_client::socket::{Received, Receiver, Sender, next_of};
use lote_client::{Client, part, refused};
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::str::FromStr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_util::io::StreamReader;

/// Size of one message. The cluster's limit is about twice this.
const BLOCK_BYTES: usize = 16 * 1024;

/// A local port, and the port on the task's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ports {
    here: u16,
    there: u16,
}

impl FromStr for Ports {
    type Err = String;

    fn from_str(text: &str) -> Result<Ports, String> {
        let (here, there) = text.split_once(':').unwrap_or((text, text));
        let port = |text: &str| {
            text.parse().map_err(|_| {
                format!("`{text}` is no port; write `8888`, or `9000:8888` for another one here")
            })
        };
        Ok(Ports { here: port(here)?, there: port(there)? })
    }
}

#[derive(Debug, clap::Args)]
pub struct Forward {
    /// Id of the job, @NUMBER or @last
    job: String,
    /// Port on the task's machine, or LOCAL:REMOTE, e.g. `9000:8888`
    #[arg(value_name = "[HERE:]PORT")]
    ports: Ports,
    /// Id of the task
    #[arg(long, default_value = "1")]
    task: String,
    /// Connect standard input and output, for `ssh -o ProxyCommand`
    #[arg(long)]
    stdio: bool,
    /// Data folder of a running coordinator
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = lote_client::data_dir::parser())]
    data_dir: PathBuf,
}

pub async fn main(forward: &Forward) -> anyhow::Result<()> {
    let Forward { job, ports: Ports { here, there }, task, .. } = forward;
    let client = Client::of(&forward.data_dir)?;
    let job = &reference::exact(&client, job).await?;
    let path = format!("/lote/jobs/{}/tasks/{}/ports/{there}", part(job), part(task));

    if forward.stdio {
        let mut typed = typed();
        let typed = futures::stream::poll_fn(move |context| typed.poll_recv(context));
        let read = StreamReader::new(typed.map(|piece| Ok::<Bytes, io::Error>(piece.into())));
        return carry(client.socket(&path).await?, read, tokio::io::stdout()).await;
    }

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, *here)).await.with_context(|| {
        format!(
            "listening on port {here} of this machine; `lote forward {job} OTHER:{there}` takes \
             another one"
        )
    })?;

    follow::task::started(&client, job, task).await?;
    let address = listener.local_addr()?;
    println!("http://{address} is port {there} of the machine of task {task}; Ctrl-C ends it");

    loop {
        let (connection, _) = listener.accept().await?;
        let client = client.clone();
        let path = path.clone();
        tokio::spawn(async move {
            let _ = connection.set_nodelay(true);
            let (read, write) = connection.into_split();
            if let Err(error) =
                async { carry(client.socket(&path).await?, read, write).await }.await
            {
                eprintln!("lote: {}", refused::text(&error));
            }
        });
    }
}

/// Carries bytes in both directions until the task's side ends.
pub async fn carry(
    (mut sender, mut receiver): (Sender, Receiver),
    mut read: impl AsyncRead + Unpin,
    mut write: impl AsyncWrite + Unpin,
) -> anyhow::Result<()> {
    let sends = async {
        loop {
            let mut block = BytesMut::with_capacity(BLOCK_BYTES);
            let length = next_of(&mut sender, read.read_buf(&mut block)).await??;
            // An empty message marks the end of the input.
            sender.send(Message::Binary(block.freeze())).await?;
            if length == 0 {
                return next_of(&mut sender, std::future::pending()).await;
            }
        }
    };

    let writes = async {
        loop {
            match receiver.next().await? {
                Received::Bytes(bytes) => write.write_all(&bytes).await?,
                Received::Text(_) => {}
                Received::End => break,
            }
            write.flush().await?;
        }
        write.shutdown().await?;
        Ok(())
    };

    tokio::select! { sent = sends => sent, written = writes => written }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_may_differ() {
        let read = |text: &str| text.parse::<Ports>();
        assert_eq!(read("8888"), Ok(Ports { here: 8888, there: 8888 }));
        assert_eq!(read("0:22"), Ok(Ports { here: 0, there: 22 }));
        assert!(
            read("http").unwrap_err().contains("`http` is no port") && read("1:70000").is_err()
        );
    }
}
