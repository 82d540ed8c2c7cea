//! HTTP clients that trust only the cluster's certificate authority.

use anyhow::Context;
use lote_api::credentials::pin::{self, fingerprint};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::path::Path;

#[doc(hidden)]
pub use crate::released_paths::tls::*;

/// An HTTP client that trusts only the certificate authority in `ca_file`.
pub fn http_client(ca_file: Option<&Path>) -> anyhow::Result<reqwest::ClientBuilder> {
    let Some(path) = ca_file else { return pinned_client(None) };
    let pem = std::fs::read(path).with_context(|| format!("could not read {}", path.display()))?;
    pinned_client(Some(pem_fingerprint(&pem).with_context(|| path.display().to_string())?))
}

/// An HTTP client that trusts only the certificate authority with this hexadecimal fingerprint.
pub fn http_client_for_fingerprint(
    authority: Option<&str>,
) -> anyhow::Result<reqwest::ClientBuilder> {
    let hash = authority.map(blake3::Hash::from_hex).transpose();
    pinned_client(
        hash.context("the fingerprint of the certificate authority is invalid")?.map(Into::into),
    )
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
