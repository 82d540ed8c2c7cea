//! How the HTTP interfaces listen, and how long they wait for clients.

mod handshake;

pub use handshake::PortSecurity;

use crate::api::router::ConfigureRoutes;
use crate::request_span;
use crate::service::Error;
use actix_cors::Cors;
use actix_http::error::DispatchError;
use actix_http::{HttpService, Protocol};
use actix_service::{IntoServiceFactory, ServiceFactoryExt, fn_service, map_config};
use actix_web::App;
use actix_web::dev::{AppConfig, ServerHandle};
use actix_web::middleware::{Condition, from_fn};
use handshake::Connection;
use lote_shared::open_files;
use rustix::net::sockopt;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// HTTP worker threads of each of the two servers.
const HTTP_WORKERS: usize = 2;
/// For each HTTP worker. The default shrinks with the number of cores, to fewer threads than a hung
/// storage disk can trap.
const BLOCKING_THREADS_MAX: usize = 256;
/// Maximum number of connections per worker thread.
const CONNECTIONS_MAX: usize = 25_000;
/// The keep-alive timeout. It is longer than most clients' timeouts, because a request fails if the
/// server closes a connection just as the client reuses it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a client that stops reading its response, which ties up a connection, a file and
/// memory. Azure allows two minutes per MiB.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for the TLS handshake, and for the head of a request. It is generous because clients
/// that upload hundreds of files at once connect first and start the handshakes later.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client has to close its side of a connection that the server ends.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a browser may cache the result of a CORS preflight request.
const PREFLIGHT_MAX_AGE_S: usize = 60 * 60;

pub fn bind(address: SocketAddr, flag: &'static str) -> Result<TcpListener, Error> {
    TcpListener::bind(address).map_err(|source| match source.kind() {
        std::io::ErrorKind::AddrInUse => Error::PortTaken { port: address.port(), flag },
        _ => Error::Listen { address, source },
    })
}

/// The CORS rules for web pages of these origins; `*` allows any origin.
fn cors(origins: &[String]) -> Cors {
    let allow = |cors: Cors, origin: &String| match origin.as_str() {
        "*" => cors.allow_any_origin(),
        origin => cors.allowed_origin(origin),
    };
    // Browsers enforce CORS themselves, so the server need not block other origins.
    let cors = origins.iter().fold(Cors::default(), allow).block_on_origin_mismatch(false);
    cors.allow_any_method().allow_any_header().expose_any_header().max_age(PREFLIGHT_MAX_AGE_S)
}

pub fn serve(
    listener: TcpListener,
    security: PortSecurity,
    origins: &[String],
    configure: Arc<ConfigureRoutes>,
) -> Result<ServerHandle, Error> {
    let origins = origins.to_owned();
    let address = listener.local_addr().unwrap_or_else(|_| SocketAddr::from(([0, 0, 0, 0], 0)));
    let failed = |source| Error::Listen { address, source };
    set_unread_timeout(&listener, UNREAD_TIMEOUT).map_err(failed)?;

    let builder = actix_server::Server::build()
        .workers(HTTP_WORKERS)
        .worker_max_blocking_threads(BLOCKING_THREADS_MAX)
        .max_concurrent_connections(connection_limit())
        .disable_signals()
        .shutdown_timeout(5);
    let shutdown = builder.graceful_shutdown_signal();

    // `actix_web::HttpServer` puts together the same parts, but cannot serve both plain HTTP and
    // TLS on one port.
    let worker = move || {
        let app = App::new()
            .wrap(from_fn(request_span::trace))
            .wrap(Condition::new(!origins.is_empty(), cors(&origins)))
            .configure(|config| configure(config))
            .into_factory()
            .map_err(|error: actix_web::Error| error.error_response());
        let app_config = AppConfig::new(address).with_secure(security.is_https());

        let shutdown = shutdown.clone();
        let http = HttpService::build()
            .keep_alive(IDLE_TIMEOUT)
            .client_request_timeout(HEAD_TIMEOUT)
            .client_disconnect_timeout(DISCONNECT_TIMEOUT)
            .graceful_shutdown_signal(move || {
                let shutdown = shutdown.clone();
                async move { shutdown.notified().await }
            })
            .finish(map_config(app, move |()| app_config.clone()));

        let security = security.clone();
        fn_service(move |stream: TcpStream| open_connection(security.clone(), stream))
            .and_then(http)
    };

    let server = builder.listen(address.to_string(), listener, worker).map_err(failed)?.run();
    let handle = server.handle();

    actix::spawn(async move {
        if let Err(error) = server.await {
            tracing::error!(%error, %address, "an HTTP server stopped unexpectedly");
        }
    });
    Ok(handle)
}

/// Prepares a new connection for HTTP. Also returns the client's address.
async fn open_connection(
    security: PortSecurity,
    stream: TcpStream,
) -> Result<(Connection, Protocol, Option<SocketAddr>), DispatchError> {
    let peer = stream.peer_addr().ok();
    stream.set_nodelay(true)?;

    let accepted = tokio::time::timeout(HEAD_TIMEOUT, security.accept(stream)).await;
    let connection = accepted.map_err(|_| DispatchError::SlowRequestTimeout)??;
    Ok((connection, Protocol::Http1, peer))
}

/// The connection limit of one worker thread. Both servers together use at most half of the
/// process's limit on open files; further clients wait.
fn connection_limit() -> usize {
    let share = open_files::limit() / 2 / 2 / HTTP_WORKERS as u64;
    usize::try_from(share).unwrap_or(CONNECTIONS_MAX).min(CONNECTIONS_MAX)
}

/// Closes connections whose client reads no data for `timeout`. Accepted connections inherit this
/// option from the listener.
fn set_unread_timeout(listener: &TcpListener, timeout: Duration) -> std::io::Result<()> {
    Ok(sockopt::set_tcp_user_timeout(
        listener,
        u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{ErrorKind, Write};
    use std::net::TcpStream;

    #[test]
    fn an_answer_that_no_one_reads_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        set_unread_timeout(&listener, Duration::from_millis(500)).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let ended = loop {
            if let Err(error) = server.write(&[0; 65_536]) {
                break error;
            }
        };
        assert_eq!(ended.kind(), ErrorKind::TimedOut, "{ended}");
        drop(client);
    }
}
