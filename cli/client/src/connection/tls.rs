//! HTTP clients that trust only the cluster's certificate authority.

use anyhow::Context;
use lote_api::access::credentials::pin;
use lote_api::access::credentials::pin::fingerprint;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::path::Path;

/// An HTTP client that trusts only the certificate authority in `ca_file`.
pub fn http_client(ca_file: Option<&Path>) -> anyhow::Result<reqwest::ClientBuilder> {
    pinned_client(ca_file.map(file_fingerprint).transpose()?)
}

pub(crate) fn file_fingerprint(path: &Path) -> anyhow::Result<[u8; 32]> {
    let pem = std::fs::read(path).with_context(|| format!("could not read {}", path.display()))?;
    pem_fingerprint(&pem).with_context(|| path.display().to_string())
}

pub(crate) fn parse_fingerprint(hex: &str) -> anyhow::Result<[u8; 32]> {
    let hash = blake3::Hash::from_hex(hex);
    Ok(hash.context("the fingerprint of the certificate authority is invalid")?.into())
}

pub(crate) fn pinned_client(
    fingerprint: Option<[u8; 32]>,
) -> anyhow::Result<reqwest::ClientBuilder> {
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
