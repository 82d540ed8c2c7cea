//! Finds out whether a new connection speaks TLS, and which version of HTTP.
//!
//! Lote's own commands always use TLS, because that proves to them that the server is their
//! cluster. Azure's SDKs use the same port with plain HTTP on loopback, where they would otherwise
//! need the cluster's certificate.

use actix_http::Protocol;
use rustls::ServerConfig;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// The first byte of a TLS handshake. No HTTP method begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// The first bytes of HTTP/2 without TLS.
const HTTP2_PREFACE: [u8; 3] = *b"PRI";
const HTTP2_NAME: &[u8] = b"h2";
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
        tls.alpn_protocols = vec![HTTP2_NAME.to_vec(), HTTP1_NAME.to_vec()];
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

    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<(Connection, Protocol)> {
        let mut start = [0; HTTP2_PREFACE.len()];
        stream.peek(&mut start).await?;

        let wants_tls = start[0] == TLS_HANDSHAKE || !self.allows_plain_http;
        let (connection, is_http2) = match &self.tls {
            Some(tls) if wants_tls => {
                let stream = tls.accept(stream).await?;
                let is_http2 = stream.get_ref().1.alpn_protocol() == Some(HTTP2_NAME);
                (Either::Right(Box::new(stream)), is_http2)
            }
            _ => (Either::Left(stream), start == HTTP2_PREFACE),
        };
        Ok((connection, if is_http2 { Protocol::Http2 } else { Protocol::Http1 }))
    }
}
