//! Many streams over the standard input and output of ssh.
//!
//! The connection process opens a stream for each request, and the gateway opens one for each
//! connection of a worker. Yamux widens the window of a busy stream until it covers the link's
//! delay, so one stream can fill the link, and a stream whose reader stalls holds up no other.

use anyhow::{Context, anyhow};
use std::future::poll_fn;
use std::io;
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt};
use tokio_util::io::InspectReader;
use yamux::{Connection, Mode};

/// How many connections of workers a gateway relays at once.
pub const RELAYS_MAX: usize = 512;
/// Yamux ends the connection beyond this many streams. The margin covers requests, and streams that
/// only one side has closed so far.
const STREAMS_MAX: usize = 2 * RELAYS_MAX;
/// Limit on the windows of all streams together, of which each stream has 256 KiB for certain.
const WINDOWS_BYTES_MAX: usize = STREAMS_MAX * yamux::DEFAULT_CREDIT as usize + 64 * 1024 * 1024;
const FRAME_BYTES_MAX: usize = 32 * 1024;

/// How often the connection process sends a request if it has no other reason to.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// A connection that delivers nothing for this long is dead. TCP survives shorter outages, and a
/// new login may need the user.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub type Stream = Compat<yamux::Stream>;
type StreamRequest = oneshot::Sender<Stream>;

/// One end of the connection. It makes progress only while [`Multiplexer::run`] is polled.
pub struct Multiplexer {
    mode: Mode,
    stream_requests: mpsc::Receiver<StreamRequest>,
}

#[derive(Debug, Clone)]
pub struct StreamOpener(mpsc::Sender<StreamRequest>);

impl StreamOpener {
    pub async fn open(&self) -> anyhow::Result<Stream> {
        const CLOSED: &str = "the connection is closed";

        let (request, stream) = oneshot::channel();
        self.0.send(request).await.ok().context(CLOSED)?;
        stream.await.ok().context(CLOSED)
    }
}

impl Multiplexer {
    pub fn new(mode: Mode) -> (Multiplexer, StreamOpener) {
        let (opener, stream_requests) = mpsc::channel(1);
        (Multiplexer { mode, stream_requests }, StreamOpener(opener))
    }

    /// Serves the connection until the other end closes it, or until it fails. `on_stream` gets the
    /// streams that the other end opens.
    pub async fn run(
        mut self,
        reader: impl AsyncRead + Unpin,
        writer: impl AsyncWrite + Unpin,
        mut on_stream: impl FnMut(Stream),
    ) -> anyhow::Result<()> {
        // Any byte is a sign of life, because on a slow link a heartbeat can queue behind data.
        let activity = Notify::new();
        let reader = InspectReader::new(reader, |_: &[u8]| activity.notify_one());
        let silence =
            async { while tokio::time::timeout(SILENCE_MAX, activity.notified()).await.is_ok() {} };

        let mut config = yamux::Config::default();
        config.set_max_num_streams(STREAMS_MAX).set_split_send_size(FRAME_BYTES_MAX);
        config.set_max_connection_receive_window(Some(WINDOWS_BYTES_MAX));
        let transport = tokio::io::join(reader, writer).compat();
        let mut connection = Connection::new(transport, config, self.mode);

        let mut waiting_request = None;
        let traffic = poll_fn(|cx| -> Poll<anyhow::Result<()>> {
            loop {
                if waiting_request.is_none()
                    && let Poll::Ready(request) = self.stream_requests.poll_recv(cx)
                {
                    waiting_request = request;
                }

                if waiting_request.is_some()
                    && let Poll::Ready(stream) = connection.poll_new_outbound(cx)
                    && let Some(request) = waiting_request.take()
                {
                    // If the requester has given up, dropping the stream closes it.
                    let _ = request.send(stream?.compat());
                    continue;
                }

                match ready!(connection.poll_next_inbound(cx)) {
                    Some(stream) => on_stream(stream?.compat()),
                    None => return Poll::Ready(Ok(())),
                }
            }
        });

        tokio::select! {
            biased;
            result = traffic => result,
            () = silence => Err(anyhow!("no data has been received for {} \
                                         s", SILENCE_MAX.as_secs())),
        }
    }
}

/// Copies in both directions until either ends. No protocol of a worker keeps one direction open
/// alone, and so a caller whom the coordinator has turned away cannot hold on to its relay.
pub async fn relay(socket: TcpStream, stream: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (from_socket, to_socket) = socket.into_split();
    let (from_stream, to_stream) = tokio::io::split(stream);

    tokio::select! {
        result = forward(from_socket, to_stream) => result,
        result = forward(from_stream, to_socket) => result,
    }
}

async fn forward(
    reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(FRAME_BYTES_MAX, reader);
    tokio::io::copy_buf(&mut reader, &mut writer).await?;
    writer.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, duplex, split};
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_only_after_a_minute_of_silence() {
        let (near, far) = duplex(1024);
        let (near_reader, near_writer) = split(near);
        let (far_reader, far_writer) = split(far);
        let (client, opener) = Multiplexer::new(Mode::Client);
        let (server, _) = Multiplexer::new(Mode::Server);

        tokio::spawn(server.run(far_reader, far_writer, |mut stream| {
            tokio::spawn(async move {
                let byte = stream.read_u8().await.unwrap();
                stream.write_u8(byte).await.unwrap();
                stream.shutdown().await.unwrap();
            });
        }));
        let client = tokio::spawn(client.run(near_reader, near_writer, drop));

        for round in 0..3 {
            sleep(SILENCE_MAX - HEARTBEAT_INTERVAL).await;
            let mut stream = opener.open().await.unwrap();
            stream.write_u8(round).await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), round);
        }

        let last_answer = Instant::now();
        let _ = client.await.unwrap();
        assert_eq!(last_answer.elapsed().as_secs(), SILENCE_MAX.as_secs());
        assert!(opener.open().await.is_err());
    }
}
