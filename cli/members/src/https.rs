//! HTTPS for `lote up`. The data folder has its own certificate authority, which `lote init` later
//! takes over.

use crate::cluster;
use crate::folder::Folder;
use anyhow::Context;
use lote_client::data_dir::CA_FILE;
use lote_client::private_file::write_private;
use lote_coordinator::join::Https;
use lote_coordinator::join::authority::Authority;
use lote_shared::clock;
use std::fs;

const FILE: &str = "authority.json";
/// Subdomains of this domain also resolve to loopback.
pub const DOMAIN: &str = "localhost";

/// The folder's certificate authority, created on first use.
pub fn authority(folder: &Folder) -> anyhow::Result<Authority> {
    // Use the authority that `--allow-join` saved, because a restored folder has no other copy.
    if let Some(saved) = super::allow_join::saved(folder.path())? {
        return Ok(saved.coordinator.authority);
    }

    let path = folder.path().join(FILE);
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).with_context(|| {
            format!("{} is damaged; without it a new authority is made", path.display())
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let authority = Authority::make(clock::wall())?;
            write_private(&path, &serde_json::to_vec_pretty(&authority)?)?;
            Ok(authority)
        }
        Err(error) => Err(error).with_context(|| format!("reading {}", path.display())),
    }
}

/// The certificate for the interfaces on loopback, which is also valid for `more_names`.
pub fn on_loopback(folder: &Folder, domain: &str, more_names: &[String]) -> anyhow::Result<Https> {
    let authority = authority(folder)?;
    write_private(&folder.path().join(CA_FILE), authority.certificate.as_bytes())?;
    let names = cluster::certificate_names(None, Some(domain), &[], more_names);
    Ok(Https { tls: cluster::tls(&authority, folder, &names)?, authority: authority.certificate })
}
