//! How a machine becomes a member: the cluster's certificate authority, join tokens, and the one
//! HTTPS call between a newcomer and any coordinator
//! (`docs/development/decisions/0005-a-cluster-of-coordinators.md`, 3).
//!
//! ```text
//!  lote token create ──► TokenAdd (hash of the secret) ──► token text, carried by a person
//!  newcomer: client ──► HTTPS, pinned to the CA named in the token,
//!                       request signed by its own identity ──► server
//!            server ──► MemberAdmit (judged and counted in the state)
//!                   ──► members, cluster, member number
//! ```
//!
//! The state machine decides whether a machine may join, when it applies `MemberAdmit`. This module
//! transports requests, verifies signatures and explains refusals. Its only state is a bounded list
//! of callers that failed.

pub mod authority;
pub mod client;
pub mod message;
pub(crate) mod open_embedded_cluster;
pub mod server;
pub mod throttle;

use crate::http_server::PortSecurity;
use authority::Authority;
use libp2p::multiaddr::Protocol;
use lote_core::state::ClusterSettings;
use lote_shared::network::{Multiaddr, multiaddr};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The settings of a coordinator whose cluster other machines can join.
#[derive(Clone)]
pub struct JoinConfig {
    pub settings: ClusterSettings,
    /// This coordinator's display name.
    pub name: String,
    pub authority: Arc<Authority>,
    /// The TLS configuration, with a certificate issued by the authority.
    pub tls: Arc<rustls::ServerConfig>,
    /// Where the join port listens.
    pub bind: SocketAddr,
    /// The name or address by which others reach this machine; `None`: the bind address.
    pub advertise: Option<String>,
    /// Fallback addresses of the other coordinators, in case all their known addresses have
    /// changed.
    pub peers: Vec<Multiaddr>,
    /// Whether `lote up` runs this coordinator. The HTTP APIs then listen only on loopback, so the
    /// join port also serves the Batch API to tasks.
    pub is_embedded: bool,
}

impl std::fmt::Debug for JoinConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinConfig")
            .field("settings", &self.settings)
            .field("name", &self.name)
            .finish()
    }
}

impl JoinConfig {
    /// `host:port` of the join port, for tokens.
    pub fn join_address(&self, bound: SocketAddr) -> String {
        public_address(self.advertise.as_deref(), bound)
    }

    /// Derives the addresses that other members dial from the addresses on which this coordinator
    /// listens.
    pub fn p2p_addresses(&self, listening: &[Multiaddr]) -> Vec<String> {
        let Some(advertise) = self.advertise.as_deref() else {
            return listening.iter().map(Multiaddr::to_string).collect();
        };

        let port =
            listening.iter().flat_map(|address| address.iter()).find_map(|part| match part {
                Protocol::Tcp(port) => Some(port),
                _ => None,
            });
        port.map(|port| multiaddr(advertise, port).to_string()).into_iter().collect()
    }
}

/// The settings for serving HTTPS.
#[derive(Clone)]
pub struct HttpsConfig {
    pub tls: Arc<rustls::ServerConfig>,
    /// The authority's certificate, in PEM.
    pub authority: String,
}

impl HttpsConfig {
    /// The fingerprint by which clients recognize the authority.
    pub fn fingerprint(&self) -> Option<[u8; 32]> {
        let certificate = CertificateDer::from_pem_slice(self.authority.as_bytes()).ok()?;
        Some(authority::fingerprint(&certificate))
    }
}

impl std::fmt::Debug for HttpsConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Https")
    }
}

/// How clients reach the Batch and Blob interfaces.
#[derive(Debug, Clone, Default)]
pub struct PublicEndpoints {
    /// The certificate with which the interfaces prove that they are the cluster. Only tests have
    /// none.
    pub https: Option<HttpsConfig>,
    /// Whether the interfaces refuse plain HTTP, so that their URLs begin with `https`.
    pub requires_https: bool,
    /// The domain under which each account has its own host names: `ACCOUNT.blob.DOMAIN` and
    /// `ACCOUNT.batch.DOMAIN`.
    pub domain: Option<String>,
    /// Further host names of this coordinator, such as a load balancer's name.
    pub names: Vec<String>,
    /// The origins whose web pages may use the interfaces: `https://host`, or `*` for any.
    pub origins: Vec<String>,
}

impl PublicEndpoints {
    pub fn fingerprint(&self) -> Option<[u8; 32]> {
        self.https.as_ref()?.fingerprint()
    }

    pub(crate) fn port_security(&self) -> PortSecurity {
        match &self.https {
            Some(https) if self.requires_https => PortSecurity::https(&https.tls),
            https => PortSecurity::http(https.as_ref().map(|https| &*https.tls)),
        }
    }
}

/// Returns the URL of an interface that listens on `bound`.
pub fn base_url(join_config: Option<&JoinConfig>, https: bool, bound: SocketAddr) -> String {
    let scheme = if https { "https" } else { "http" };
    let advertise = join_config.and_then(|join_config| join_config.advertise.as_deref());
    format!("{scheme}://{}", public_address(advertise, bound))
}

/// The [`base_url`]s of the Batch and the Blob interface. If both have the same port, one
/// advertised name cannot lead to both, so each is known by the address that it is bound to.
pub fn batch_and_blob_urls(
    join_config: Option<&JoinConfig>,
    https: bool,
    batch: SocketAddr,
    blob: SocketAddr,
) -> (String, String) {
    let join_config = if batch.port() == blob.port() { None } else { join_config };
    (base_url(join_config, https, batch), base_url(join_config, https, blob))
}

fn public_address(advertise: Option<&str>, bound: SocketAddr) -> String {
    // Ignore the advertised name for a port bound to loopback, which cannot be reached under that
    // name.
    let advertise = advertise.filter(|_| !bound.ip().is_loopback());
    match advertise.map(|host| (host, host.parse::<IpAddr>())) {
        None => bound.to_string(),
        Some((_, Ok(ip))) => SocketAddr::new(ip, bound.port()).to_string(),
        Some((host, Err(_))) => format!("{host}:{}", bound.port()),
    }
}

#[cfg(test)]
mod tests;
