//! The cluster's certificate authority. `lote init` creates the authority, and every coordinator
//! uses the authority's key to issue its own server certificate. Lote checks certificates by the
//! authority's fingerprint ([`lote_api::access::credentials::pin`]). Their host names are only for clients that check by
//! name.

mod renewal;

use lote_shared::ca_bundle::CLUSTER_AUTHORITY_NAME;
use lote_types::model::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub use lote_api::access::credentials::pin::{fingerprint, hex};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const AUTHORITY_DAYS: u64 = 30 * 365;
/// A server certificate's total validity. Apple's programs refuse certificates that are valid for
/// more than 825 days.
const SERVER_DAYS: u64 = 820;
/// A server certificate is renewed when fewer days than this remain.
const RENEW_DAYS: u64 = 365;
/// Certificates are backdated by this much, to allow for clock skew.
const BACKDATE_DAYS: u64 = 1;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("could not create a certificate: {0}")]
    Make(#[from] rcgen::Error),
    #[error("the {what} is damaged ({why}); restore it from a backup or from another coordinator")]
    Damaged { what: &'static str, why: String },
    #[error("the certificate cannot be used: {0}")]
    Tls(#[from] rustls::Error),
}

/// Certificate and key of the authority, both PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    pub certificate: String,
    pub key: String,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authority")
    }
}

/// A server's certificate and key, both PEM, with the data that decides when to renew them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerCertificate {
    pub certificate: String,
    pub key: String,
    /// Host names and addresses that the certificate covers, sorted.
    pub names: Vec<String>,
    pub until: Timestamp,
    /// The start of the validity period. `None` for a certificate from an older build, which is
    /// valid for three years.
    #[serde(default)]
    pub from: Option<Timestamp>,
    /// Fingerprint of the authority that issued the certificate.
    pub authority: String,
}

impl std::fmt::Debug for ServerCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerCertificate")
            .field("names", &self.names)
            .field("until", &self.until)
            .finish()
    }
}

impl ServerCertificate {
    /// Whether the certificate covers these names, is not about to expire, and has a lifetime that
    /// all clients accept.
    pub fn still_serves(&self, authority: &str, names: &[String], now: Timestamp) -> bool {
        let lifetime_max_ms = SERVER_DAYS * DAY_MS;
        self.authority == authority
            && self.names == names
            && self
                .from
                .is_some_and(|from| from <= now && self.until.since_ms(from) <= lifetime_max_ms)
            && self.until.0 > now.plus_ms(RENEW_DAYS * DAY_MS).0
    }
}

fn parameters(validity: &Range<Timestamp>, names: &[String]) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(names.to_vec())?;
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_millis(validity.start.0);
    params.not_after = epoch + Duration::from_millis(validity.end.0);
    Ok(params)
}

/// Returns a validity period of `days` days that starts shortly before `now`.
fn validity_period(now: Timestamp, days: u64) -> Range<Timestamp> {
    let from = Timestamp(now.0.saturating_sub(BACKDATE_DAYS * DAY_MS));
    from..from.plus_ms(days * DAY_MS)
}

/// The parameters of the authority's certificate, which also name the issuer of server
/// certificates.
fn authority_parameters(now: Timestamp) -> Result<CertificateParams, Error> {
    let mut params = parameters(&validity_period(now, AUTHORITY_DAYS), &[])?;
    params.distinguished_name.push(DnType::CommonName, CLUSTER_AUTHORITY_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

impl Authority {
    pub fn make(now: Timestamp) -> Result<Authority, Error> {
        let key = KeyPair::generate()?;
        let certificate = authority_parameters(now)?.self_signed(&key)?.pem();
        Ok(Authority { certificate, key: key.serialize_pem() })
    }

    fn der(&self) -> Result<CertificateDer<'static>, Error> {
        CertificateDer::from_pem_slice(self.certificate.as_bytes()).map_err(|error| {
            Error::Damaged {
                what: "certificate of the cluster's certificate authority",
                why: error.to_string(),
            }
        })
    }

    /// The fingerprint by which members and clients recognize this authority.
    pub fn fingerprint(&self) -> Result<[u8; 32], Error> {
        Ok(fingerprint(&self.der()?))
    }

    /// Issues a server certificate for these names.
    pub fn server(&self, names: &[String], now: Timestamp) -> Result<ServerCertificate, Error> {
        self.server_for_days(names, now, SERVER_DAYS)
    }

    pub(super) fn server_for_days(
        &self,
        names: &[String],
        now: Timestamp,
        days: u64,
    ) -> Result<ServerCertificate, Error> {
        let damaged = |error: rcgen::Error| Error::Damaged {
            what: "key of the cluster's certificate authority",
            why: error.to_string(),
        };
        let authority_key = KeyPair::from_pem(&self.key).map_err(damaged)?;
        let issuer = Issuer::new(authority_parameters(now)?, authority_key);

        // This key signs each handshake, for which the default curve is much slower.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut names = names.to_vec();
        names.sort();
        names.dedup();

        let validity = validity_period(now, days);
        let mut params = parameters(&validity, &names)?;
        params.distinguished_name.push(DnType::CommonName, "Lote coordinator");
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ServerAuth);

        let certificate = params.signed_by(&key, &issuer)?.pem();
        let authority = hex(&self.fingerprint()?);
        Ok(ServerCertificate {
            certificate,
            key: key.serialize_pem(),
            names,
            until: validity.end,
            from: Some(validity.start),
            authority,
        })
    }

    /// Builds a TLS configuration whose chain is the server's certificate, followed by the
    /// authority's.
    pub fn tls(&self, server: &ServerCertificate) -> Result<Arc<rustls::ServerConfig>, Error> {
        let damaged = |error: rustls::pki_types::pem::Error| Error::Damaged {
            what: "server certificate",
            why: error.to_string(),
        };
        let leaf =
            CertificateDer::from_pem_slice(server.certificate.as_bytes()).map_err(damaged)?;
        let key = PrivateKeyDer::from_pem_slice(server.key.as_bytes()).map_err(damaged)?;

        let provider = Arc::new(lote_api::access::credentials::crypto_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![leaf, self.der()?], key)?;
        Ok(Arc::new(config))
    }
}
