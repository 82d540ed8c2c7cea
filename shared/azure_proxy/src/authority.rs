//! The certificate authority of one proxy. Its key never leaves memory, and its certificate limits
//! it to the names that lead to the cluster.

use crate::BoxedError;
use lote_api::access::credentials::crypto_provider;
use lote_types::model::azure_names::{BATCH_DOMAIN, LOGIN_HOST, MANAGEMENT_HOST, blob_host};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;

pub(crate) struct ProxyAuthority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl ProxyAuthority {
    pub fn generate(account: &str) -> Result<ProxyAuthority, rcgen::Error> {
        let names = [&blob_host(account), BATCH_DOMAIN, LOGIN_HOST, MANAGEMENT_HOST];
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = organisation("Lote proxy authority");
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters.name_constraints = Some(NameConstraints {
            permitted_subtrees: names.map(|name| GeneralSubtree::DnsName(name.to_owned())).into(),
            excluded_subtrees: Vec::new(),
        });

        let key = KeyPair::generate()?;
        let pem = parameters.self_signed(&key)?.pem();
        Ok(ProxyAuthority { issuer: Issuer::new(parameters, key), pem })
    }

    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns a TLS server with a new certificate for `host`. No wildcard covers all Batch
    /// accounts, whose names vary in two labels.
    pub fn acceptor_for(&self, host: &str) -> Result<TlsAcceptor, BoxedError> {
        let mut parameters = CertificateParams::new([host.to_owned()])?;
        parameters.distinguished_name = organisation("Lote proxy");
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let key = KeyPair::generate()?;
        let chain = vec![parameters.signed_by(&key, &self.issuer)?.into()];
        let config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        Ok(Arc::new(config).into())
    }
}

/// A subject without a common name, which some clients would check against the name constraints.
fn organisation(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, name);
    subject
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::TlsConnector;

    #[tokio::test]
    async fn clients_trust_the_authority_only_for_the_names_of_the_cluster() {
        let authority = ProxyAuthority::generate("mine").unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(config));

        for (host, is_trusted) in [
            ("mine.blob.core.windows.net", true),
            ("any.westeurope.batch.azure.com", true),
            ("other.blob.core.windows.net", false),
            ("bank.example", false),
        ] {
            let (client, server) = tokio::io::duplex(64 * 1024);
            let (connected, _accepted) = tokio::join!(
                connector.connect(host.try_into().unwrap(), client),
                authority.acceptor_for(host).unwrap().accept(server)
            );
            assert_eq!(connected.is_ok(), is_trusted, "{host}");
        }
    }
}
