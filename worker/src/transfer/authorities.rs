//! The certificate authorities that transfers trust besides the built-in public ones: those of the
//! machine, such as a company's own.

use lote_shared::ca_bundle::{self, CLUSTER_AUTHORITY_NAME};
use reqwest::Certificate;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// Reads the machine's bundle. Skips damaged certificates, because a single one would keep the HTTP
/// client from starting.
pub fn of_machine() -> Vec<Certificate> {
    let Some(file) = ca_bundle::machine_file() else { return Vec::new() };
    let bundle = std::fs::read(&file).unwrap_or_else(|error| {
        tracing::warn!(
            %error,
            file = %file.display(),
            "could not read the machine's certificate authorities, so the files of tasks can come \
             only from servers with a public certificate"
        );
        Vec::new()
    });

    CertificateDer::pem_slice_iter(&bundle)
        .filter_map(Result::ok)
        .filter(is_outside_authority)
        .filter_map(|certificate| Certificate::from_der(&certificate).ok())
        .collect()
}

/// Whether the certificate parses, and is not a cluster's own. The bundle that `lote.env` names
/// includes that one, but over HTTPS the cluster could not refuse an outdated attempt's upload.
fn is_outside_authority(certificate: &CertificateDer) -> bool {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates([certificate.clone()]);

    let subject = store.roots.first().map(|root| String::from_utf8_lossy(&root.subject));
    subject.is_some_and(|subject| !subject.contains(CLUSTER_AUTHORITY_NAME))
}
