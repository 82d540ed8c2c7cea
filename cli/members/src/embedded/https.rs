//! TLS for `lote up`. The data folder has its own certificate authority, which `lote init` later
//! takes over.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::saved_membership;
use anyhow::{Context, anyhow};
use lote_client::identity::private_file::write_private;
use lote_coordinator::membership::join::HttpsConfig;
use lote_coordinator::membership::join::authority::Authority;
use lote_shared::clock;
use std::fs;

pub(crate) const AUTHORITY_FILE: &str = "authority.json";
/// Subdomains of this domain also resolve to loopback.
pub const DOMAIN: &str = "localhost";

/// The folder's certificate authority, created on first use.
pub(crate) fn load_or_create_authority(data_dir: &LockedDataDir) -> anyhow::Result<Authority> {
    // Use the authority that `--allow-join` saved, because a restored folder has no other copy.
    if let Some(saved) = super::allow_join::read_saved(data_dir.path())? {
        return Ok(saved.coordinator.authority);
    }

    let path = data_dir.path().join(AUTHORITY_FILE);
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
            anyhow!(
                "{} is damaged: {error}; if you delete the file, Lote creates a new certificate \
                 authority",
                path.display()
            )
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let authority = Authority::make(clock::wall())?;
            write_private(&path, &serde_json::to_vec_pretty(&authority)?)?;
            Ok(authority)
        }
        Err(error) => Err(error).with_context(|| format!("could not read {}", path.display())),
    }
}

/// The certificate for the interfaces on loopback, which is also valid for `extra_names`.
pub(crate) fn for_loopback(
    data_dir: &LockedDataDir,
    domain: &str,
    extra_names: &[String],
) -> anyhow::Result<HttpsConfig> {
    let authority = load_or_create_authority(data_dir)?;
    let names = saved_membership::certificate_names(None, Some(domain), &[], extra_names);
    Ok(HttpsConfig {
        tls: saved_membership::tls(&authority, data_dir, &names)?,
        authority: authority.certificate,
    })
}
