//! Replaces a server's certificate while the server runs.
//!
//! Each handshake checks the dates, so no timer can miss a suspend or a corrected clock. The new
//! certificate stays in memory; the next start renews the stored one by the same rule.

use super::{Authority, Error, ServerCertificate};
use crate::clock;
use lote_types::model::Timestamp;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::sync::Arc;

impl Authority {
    /// Like [`Authority::tls`], but replaces the certificate long before it expires.
    pub fn renewing_tls(&self, certificate: ServerCertificate) -> Result<Arc<ServerConfig>, Error> {
        let mut config = Arc::unwrap_or_clone(self.tls(&certificate)?);
        let current = Mutex::new(Served { certificate, resolver: config.cert_resolver });
        config.cert_resolver = Arc::new(RenewingResolver { authority: self.clone(), current });
        Ok(Arc::new(config))
    }
}

#[derive(Debug)]
struct RenewingResolver {
    authority: Authority,
    current: Mutex<Served>,
}

#[derive(Debug)]
struct Served {
    certificate: ServerCertificate,
    resolver: Arc<dyn ResolvesServerCert>,
}

impl Served {
    fn renew_if_due(&mut self, authority: &Authority, now: Timestamp) -> Result<(), Error> {
        let old = &self.certificate;
        if old.still_serves(&old.authority, &old.names, now) {
            return Ok(());
        }

        let certificate = authority.server(&old.names, now)?;
        let resolver = Arc::clone(&authority.tls(&certificate)?.cert_resolver);
        tracing::info!(until = %certificate.until, "renewed the server certificate");
        *self = Served { certificate, resolver };
        Ok(())
    }
}

impl ResolvesServerCert for RenewingResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut current = self.current.lock();
        if let Err(error) = current.renew_if_due(&self.authority, clock::wall()) {
            tracing::error!(%error, "could not renew the server certificate; the old one stays");
        }
        current.resolver.resolve(hello)
    }
}
