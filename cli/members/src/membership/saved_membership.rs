//! The cluster files in a member's data folder.
//!
//! ```text
//! <data-dir>/cluster.json  a coordinator: settings, the authority and its key;
//!                          a worker: coordinators, cluster id
//!            ca.pem        certificate of the authority, for clients
//!            server.json   this coordinator's certificate and key
//! ```

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::embedded::{allow_join, https};
pub use crate::membership::local_networks::{address_towards, local_addresses, outward_address};
use anyhow::{Context, anyhow, bail, ensure};
use lote_api::access::credentials::join_token::JoinToken;
use lote_client::identity::private_file::write_private;
use lote_client::local_cluster::data_dir::{CA_FILE, CLUSTER_FILE};
use lote_coordinator::membership::join::authority::{Authority, ServerCertificate, hex};
use lote_coordinator::membership::join::message::ListedMember;
use lote_coordinator::membership::members;
use lote_core::state::ClusterSettings;
use lote_shared::clock;
pub use lote_shared::machine_id::name as machine_name;
use lote_shared::protocol_io::members as protocol;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

/// How many join tokens a worker remembers. Older tokens are unlikely to be passed again.
const TOKENS_MAX: usize = 16;
const SERVER_FILE: &str = "server.json";
/// Size limit for these files; Lote never writes a larger one.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The settings with which a coordinator created or joined its cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedCoordinator {
    pub name: String,
    pub cluster_id: String,
    pub lease_ms: u64,
    pub authority: Authority,
    /// This coordinator's member number and the coordinators that it joined; `None` for the
    /// cluster's first coordinator.
    pub joined: Option<SavedJoin>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SavedJoin {
    pub member: u64,
    pub coordinators: Vec<ListedMember>,
    /// The id of the join token; empty in folders of older builds.
    #[serde(default)]
    pub token: String,
}

impl SavedJoin {
    pub(crate) fn join_info(&self) -> members::JoinInfo {
        let coordinators = self.coordinators.iter().map(|member| protocol::Member {
            peer: member.peer.clone(),
            role: members::network_role(member.role),
            addresses: member.addresses.clone(),
            storage: None,
        });
        members::JoinInfo { member: self.member, coordinators: coordinators.collect() }
    }
}

/// The cluster details that a worker received when it joined.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedWorker {
    pub name: String,
    pub cluster_id: String,
    pub coordinators: Vec<ListedMember>,
    /// The id of the join token. If the token stays in a unit file, the worker recognises it and
    /// does not join again at every start.
    pub token: String,
    /// Ids of earlier join tokens, newest first. A unit file may still contain one of these tokens.
    #[serde(default)]
    pub earlier_tokens: Vec<String>,
    /// Fingerprint of the cluster's certificate authority, as in tokens; `None` in folders of older
    /// builds.
    #[serde(default)]
    pub authority: Option<[u8; 32]>,
}

impl SavedCoordinator {
    /// The settings of a cluster's first coordinator. Reuses the id and certificate authority of an
    /// earlier `lote up` run in this folder, because workers and clients know them.
    pub fn founder(
        data_dir: &LockedDataDir,
        name: String,
        lease_ms: u64,
    ) -> anyhow::Result<SavedCoordinator> {
        let earlier_id =
            allow_join::read_saved(data_dir.path())?.map(|saved| saved.coordinator.cluster_id);
        let cluster_id = earlier_id.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        Ok(SavedCoordinator {
            name,
            cluster_id,
            lease_ms,
            authority: https::load_or_create_authority(data_dir)?,
            joined: None,
        })
    }

    /// Whether this coordinator may have joined with `token`. Such a token, left in a unit file, is
    /// not a request to join again.
    pub(crate) fn has_joined_by(&self, token: &JoinToken) -> bool {
        let joined = self.joined.as_ref();
        joined.is_some_and(|joined| joined.token.is_empty() || joined.token == token.id.to_string())
    }

    pub fn settings(&self) -> ClusterSettings {
        ClusterSettings {
            cluster_id: self.cluster_id.clone(),
            lease_ms: self.lease_ms,
            ca_certificate: self.authority.certificate.clone(),
        }
    }

    pub fn write(&self, data_dir: &LockedDataDir) -> anyhow::Result<()> {
        write_private(&data_dir.path().join(CA_FILE), self.authority.certificate.as_bytes())?;
        write(data_dir, CLUSTER_FILE, self)
    }

    /// Calls [`tls`] with this coordinator's certificate authority.
    pub fn tls(
        &self,
        data_dir: &LockedDataDir,
        names: &[String],
    ) -> anyhow::Result<Arc<rustls::ServerConfig>> {
        tls(&self.authority, data_dir, names)
    }
}

/// A TLS config with a certificate for `names`, signed by `authority`. Replaces the stored
/// certificate if it differs or expires soon.
pub fn tls(
    authority: &Authority,
    data_dir: &LockedDataDir,
    names: &[String],
) -> anyhow::Result<Arc<rustls::ServerConfig>> {
    let now = clock::wall();
    let fingerprint = hex(&authority.fingerprint()?);
    let stored: Option<ServerCertificate> = read(data_dir.path(), SERVER_FILE)?;
    let stored = stored.filter(|stored| stored.still_serves(&fingerprint, names, now));

    let certificate = match stored {
        Some(stored) => stored,
        None => {
            let created = authority.server(names, now)?;
            write(data_dir, SERVER_FILE, &created)?;
            created
        }
    };
    Ok(authority.renewing_tls(certificate)?)
}

impl SavedWorker {
    /// Ids of the tokens with which this worker has joined, newest first.
    pub fn tokens(&self) -> Vec<String> {
        std::iter::once(&self.token).chain(&self.earlier_tokens).take(TOKENS_MAX).cloned().collect()
    }

    pub fn write(&self, data_dir: &LockedDataDir) -> anyhow::Result<()> {
        write(data_dir, CLUSTER_FILE, self)
    }
}

/// Reads `cluster.json`; `None` if the folder belongs to no cluster yet.
pub(crate) fn read_membership<T: DeserializeOwned>(data_dir: &Path) -> anyhow::Result<Option<T>> {
    read(data_dir, CLUSTER_FILE)
}

/// Rejects a token of a cluster other than the folder's. Call this before joining: once admitted,
/// this machine would stay a member of the other cluster.
pub fn check_token(
    data_dir: &Path,
    cluster_id: &str,
    authority: &[u8; 32],
    token: &JoinToken,
) -> anyhow::Result<()> {
    ensure!(
        token.authority == *authority,
        "{} belongs to cluster {cluster_id}, but the token is for a different cluster; choose \
         another --data-dir",
        data_dir.display()
    );
    Ok(())
}

pub(crate) fn write<T: Serialize>(
    data_dir: &LockedDataDir,
    name: &str,
    value: &T,
) -> anyhow::Result<()> {
    write_private(&data_dir.path().join(name), &serde_json::to_vec_pretty(value)?)
}

pub(crate) fn read<T: DeserializeOwned>(data_dir: &Path, name: &str) -> anyhow::Result<Option<T>> {
    let path = data_dir.join(name);
    match fs::metadata(&path) {
        Ok(metadata) if metadata.len() > FILE_BYTES_MAX => {
            bail!("{} is too large to be one of Lote's files", path.display())
        }
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(error).with_context(|| format!("could not read {}", path.display()));
        }
    }

    let bytes = fs_err::read(&path)?;
    let value = serde_json::from_slice(&bytes).map_err(|error| {
        anyhow!(
            "{} is damaged, or was written for a different role (worker or coordinator): {error}; \
             restore the file, or choose another --data-dir",
            path.display()
        )
    })?;
    Ok(Some(value))
}

/// Names for a server certificate: the advertised name, the domain's wildcards, the bound
/// addresses, loopback, and the operator's `extra_names`.
pub(crate) fn certificate_names(
    advertise: Option<&str>,
    domain: Option<&str>,
    bound: &[SocketAddr],
    extra_names: &[String],
) -> Vec<String> {
    let mut names: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    names.extend_from_slice(extra_names);
    names.extend(
        domain
            .into_iter()
            .flat_map(|domain| ["blob", "batch"].map(|kind| format!("*.{kind}.{domain}"))),
    );
    names.extend(advertise.map(str::to_owned));

    let (wildcards, addresses): (Vec<_>, Vec<_>) =
        bound.iter().map(SocketAddr::ip).partition(IpAddr::is_unspecified);
    names.extend(addresses.iter().map(IpAddr::to_string));
    if !wildcards.is_empty() {
        names.extend([machine_name(), outward_address().to_string()]);
    }

    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_client::connection::tls::pem_fingerprint;

    #[test]
    fn a_certificate_is_kept_until_its_names_change() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = LockedDataDir::open(dir.path()).unwrap();
        let authority = Authority::make(clock::wall()).unwrap();
        let facts = SavedCoordinator {
            name: "c1".to_owned(),
            cluster_id: "id".to_owned(),
            lease_ms: 2_000,
            authority,
            joined: None,
        };
        facts.write(&data_dir).unwrap();
        let names = certificate_names(
            Some("batch.example"),
            None,
            &["10.0.0.1:1".parse().unwrap()],
            &["balancer".to_owned()],
        );
        assert_eq!(
            names,
            ["10.0.0.1", "127.0.0.1", "::1", "balancer", "batch.example", "localhost"]
        );
        let all =
            certificate_names(Some("batch.example"), None, &["0.0.0.0:1".parse().unwrap()], &[]);
        assert!(all.contains(&machine_name()) && !all.contains(&"0.0.0.0".to_owned()), "{all:?}");
        let server = || fs::read(data_dir.path().join(SERVER_FILE)).unwrap();
        facts.tls(&data_dir, &names).unwrap();
        let first = server();
        facts.tls(&data_dir, &names).unwrap();
        assert_eq!(server(), first);
        facts.tls(&data_dir, &names[1..]).unwrap();
        assert_ne!(server(), first);
        let read: SavedCoordinator = super::read_membership(data_dir.path()).unwrap().unwrap();
        assert_eq!(read.settings(), facts.settings());
        assert_eq!(
            pem_fingerprint(facts.authority.certificate.as_bytes()).unwrap(),
            facts.authority.fingerprint().unwrap()
        );
        let other = super::read_membership::<SavedWorker>(data_dir.path()).unwrap_err().to_string();
        assert!(other.contains("different role"), "{other}");
    }
}
