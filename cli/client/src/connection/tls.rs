//! HTTP clients that trust only the cluster's certificate authority.
//!
//! An address proves nothing: after a crash, another user's program may have the cluster's port. So
//! requests travel over TLS even if the cluster's URLs begin with `http`. Such a port serves both.

use super::coordinator_failover::COORDINATOR_TIMEOUT;
use anyhow::Context;
use lote_api::access::credentials::pin;
use lote_api::access::credentials::pin::fingerprint;
use reqwest::{Method, RequestBuilder, Url};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::error::Error;
use std::io;
use std::path::Path;

/// Sends requests to the coordinators of one cluster.
#[derive(Debug, Clone)]
pub(crate) struct ClusterHttp {
    http: reqwest::Client,
    /// The fingerprint of the cluster's certificate authority. `None` means plain HTTP, for a
    /// server that is known in another way.
    pub authority: Option<[u8; 32]>,
}

impl ClusterHttp {
    pub fn new(authority: Option<[u8; 32]>) -> anyhow::Result<ClusterHttp> {
        let builder = pinned_client(authority)?.https_only(authority.is_some());
        Ok(ClusterHttp { http: builder.connect_timeout(COORDINATOR_TIMEOUT).build()?, authority })
    }

    pub fn request(&self, method: Method, url: &str) -> RequestBuilder {
        match with_tls(url) {
            Some(url) if self.authority.is_some() => self.http.request(method, url),
            _ => self.http.request(method, url),
        }
    }
}

/// Changes a URL's scheme to `https`, and keeps its port.
fn with_tls(url: &str) -> Option<Url> {
    let mut url = Url::parse(url).ok()?;
    let port = url.port_or_known_default();
    url.set_scheme("https").ok()?;
    url.set_port(port).ok()?;
    Some(url)
}

/// Adds an explanation to the error of a server that has failed to prove that it is the cluster.
pub(crate) fn explain(error: reqwest::Error) -> anyhow::Error {
    if !(error.is_connect() && is_tls_error(&error)) {
        return error.into();
    }

    anyhow::Error::from(error).context(
        "the program on that port could not prove that it is your cluster, so nothing was sent to \
         it. Start the cluster if it has stopped, or copy its lote.env again if it has moved",
    )
}

fn is_tls_error(error: &(dyn Error + 'static)) -> bool {
    // `io::Error::source` would skip the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(wrapper) => wrapper.get_ref().is_some_and(|wrapped| is_tls_error(wrapped)),
        None => error.is::<rustls::Error>() || error.source().is_some_and(is_tls_error),
    }
}

/// An HTTP client that trusts only the certificate authority in `ca_file`.
pub fn http_client(ca_file: Option<&Path>) -> anyhow::Result<reqwest::ClientBuilder> {
    pinned_client(ca_file.map(file_fingerprint).transpose()?)
}

pub(crate) fn file_fingerprint(path: &Path) -> anyhow::Result<[u8; 32]> {
    let pem = fs_err::read(path)?;
    pem_fingerprint(&pem).with_context(|| path.display().to_string())
}

pub(crate) fn parse_fingerprint(hex: &str) -> anyhow::Result<[u8; 32]> {
    let hash = blake3::Hash::from_hex(hex);
    Ok(hash.context("the fingerprint of the certificate authority is invalid")?.into())
}

fn pinned_client(fingerprint: Option<[u8; 32]>) -> anyhow::Result<reqwest::ClientBuilder> {
    let builder = reqwest::Client::builder().no_proxy();
    Ok(match fingerprint {
        Some(fingerprint) => builder.use_preconfigured_tls(pin::client_config(fingerprint)?),
        None => builder,
    })
}

/// The fingerprint of a PEM certificate.
pub fn pem_fingerprint(pem: &[u8]) -> anyhow::Result<[u8; 32]> {
    let certificate =
        CertificateDer::from_pem_slice(pem).context("the data is not a valid PEM certificate")?;
    Ok(fingerprint(&certificate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_goes_to_the_same_port() {
        for (url, expected) in [
            ("http://127.0.0.1:11000/jobs?a=b", "https://127.0.0.1:11000/jobs?a=b"),
            ("http://head/jobs", "https://head:80/jobs"),
            ("https://head/jobs", "https://head/jobs"),
        ] {
            assert_eq!(with_tls(url).unwrap().as_str(), expected);
        }
    }
}
