//! Certificate pinning: a TLS client that knows a server only by the fingerprint of its authority's
//! certificate.
//!
//! The server must show that certificate, and its own certificate must be current and signed by the
//! authority. Host names are not compared: the fingerprint came through a channel that the operator
//! trusts (the token, the data folder), and only coordinators hold keys that the authority has
//! certified.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use sha2::{Digest, Sha256};
use std::sync::Arc;

#[derive(Debug)]
struct PinnedAuthorityVerifier {
    fingerprint: [u8; 32],
    provider: Arc<CryptoProvider>,
}

/// Builds a TLS client configuration that trusts only servers certified by the authority with this
/// fingerprint.
pub fn client_config(fingerprint: [u8; 32]) -> Result<rustls::ClientConfig, Error> {
    // Each command makes a handshake. If P-384 were offered, a coordinator would choose that, which
    // takes 2 ms longer.
    let kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
    let provider = Arc::new(CryptoProvider { kx_groups, ..super::crypto_provider() });
    let verifier = Arc::new(PinnedAuthorityVerifier { fingerprint, provider: provider.clone() });
    Ok(rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

impl ServerCertVerifier for PinnedAuthorityVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let pinned = intermediates.iter().find(|shown| fingerprint(shown) == self.fingerprint);
        let Some(authority) = pinned else {
            return Err(Error::General(format!(
                "the server belongs to another cluster: it did not present a certificate authority \
                 with the fingerprint {}",
                hex(&self.fingerprint)
            )));
        };

        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// SHA-256 over a certificate.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    Sha256::digest(certificate.as_ref()).into()
}

/// Formats a hash as 64 hexadecimal digits.
pub fn hex(bytes: &[u8; 32]) -> String {
    blake3::Hash::from(*bytes).to_hex().to_string()
}
