//! Connects to a host whose traffic passes unread, directly or through the user's earlier proxy.

use crate::BoxedError;
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower_service::Service;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// `target` is `HOST:PORT`.
pub(crate) async fn connect(
    target: &str,
    earlier: Option<&Matcher>,
) -> Result<TcpStream, BoxedError> {
    let url: Uri = format!("https://{target}").parse()?;
    let Some(proxy) = earlier.and_then(|rules| rules.intercept(&url)) else {
        return Ok(timeout(CONNECT_TIMEOUT, tcp_connector().call(url)).await??.into_inner());
    };

    if proxy.uri().scheme_str() != Some("http") {
        let reason = format!(
            "the proxy {} is not supported; set HTTPS_PROXY to an address that begins with http://",
            proxy.uri()
        );
        return Err(reason.into());
    }

    let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp_connector());
    if let Some(login) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(login.clone());
    }
    Ok(timeout(CONNECT_TIMEOUT, tunnel.call(url)).await??.into_inner())
}

/// Opens a TCP connection to the host and port of a URL, whatever its scheme.
pub(crate) fn tcp_connector() -> HttpConnector {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector
}
