//! Finds out whether a new connection speaks TLS.
//!
//! Lote's own commands always use TLS, because that proves to them that the server is their
//! cluster. Azure's SDKs use the same port with plain HTTP on loopback, where they would otherwise
//! need the cluster's certificate.

use rustls::ServerConfig;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// The first byte of a TLS handshake. No HTTP method begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// The only protocol that is offered, because the server is built without HTTP/2.
const HTTP1_NAME: &[u8] = b"http/1.1";

pub(super) type Connection = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The kinds of connection that a port accepts.
#[derive(Clone)]
pub struct PortSecurity {
    tls: Option<TlsAcceptor>,
    allows_plain_http: bool,
}

impl PortSecurity {
    pub fn https(tls: &ServerConfig) -> PortSecurity {
        let mut tls = tls.clone();
        tls.alpn_protocols = vec![HTTP1_NAME.to_vec()];
        PortSecurity { tls: Some(Arc::new(tls).into()), allows_plain_http: false }
    }

    /// Plain HTTP, and with `tls` also HTTPS.
    pub fn http(tls: Option<&ServerConfig>) -> PortSecurity {
        let tls = tls.and_then(|tls| PortSecurity::https(tls).tls);
        PortSecurity { tls, allows_plain_http: true }
    }

    /// Whether the port's URLs begin with `https`. That does not depend on the connection, because
    /// commands pass the links that they get on to browsers and other programs.
    pub fn is_https(&self) -> bool {
        !self.allows_plain_http
    }

    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<Connection> {
        let mut start = [0];
        stream.peek(&mut start).await?;

        let wants_tls = start == [TLS_HANDSHAKE] || !self.allows_plain_http;
        Ok(match &self.tls {
            Some(tls) if wants_tls => Either::Right(Box::new(tls.accept(stream).await?)),
            _ => Either::Left(stream),
        })
    }
}
