//! The cluster files in a member's data folder.
//!
//! ```text
//! <data-dir>/cluster.json  a coordinator: settings, the authority and its key; a worker: coordinators, cluster id
//!            ca.pem        certificate of the authority, for clients
//!            server.json   this coordinator's certificate and key
//! ```

use crate::folder::Folder;
use crate::{allow_join, https};
use anyhow::{Context, bail, ensure};
use lote_client::data_dir::{CA_FILE, CLUSTER_FILE};
use lote_client::private_file::write_private;
use lote_coordinator::join::authority::{Authority, ServerCertificate, hex};
use lote_coordinator::join::message::Member;
use lote_coordinator::join::token::Token;
use lote_coordinator::members;
use lote_core::state::ClusterSettings;
use lote_shared::clock;
pub use lote_shared::machine::name as machine_name;
use lote_shared::protocol::members as protocol;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

/// How many join tokens a worker remembers. Older tokens are unlikely to be passed again.
const TOKENS_MAX: usize = 16;
const SERVER_FILE: &str = "server.json";
/// Size limit for these files; Lote never writes a larger one.
const FILE_MAX: u64 = 1024 * 1024;

/// The settings with which a coordinator created or joined its cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedCoordinator {
    pub name: String,
    pub cluster_id: String,
    pub lease_ms: u64,
    pub authority: Authority,
    /// This coordinator's member number and the coordinators that it joined; `None` for the
    /// cluster's first coordinator.
    pub joined: Option<Joined>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Joined {
    pub member: u64,
    pub coordinators: Vec<Member>,
    /// The id of the join token; empty in folders of older builds.
    #[serde(default)]
    pub token: String,
}

impl Joined {
    pub fn seat(&self) -> members::JoinInfo {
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
    pub coordinators: Vec<Member>,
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
        folder: &Folder,
        name: String,
        lease_ms: u64,
    ) -> anyhow::Result<SavedCoordinator> {
        let known = allow_join::saved(folder.path())?.map(|saved| saved.coordinator.cluster_id);
        let cluster_id = known.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        Ok(SavedCoordinator {
            name,
            cluster_id,
            lease_ms,
            authority: https::authority(folder)?,
            joined: None,
        })
    }

    /// Whether this coordinator may have joined with `token`. Such a token, left in a unit file, is
    /// not a request to join again.
    pub fn has_joined_by(&self, token: &Token) -> bool {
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

    pub fn write(&self, folder: &Folder) -> anyhow::Result<()> {
        write_private(&folder.path().join(CA_FILE), self.authority.certificate.as_bytes())?;
        write(folder, CLUSTER_FILE, self)
    }

    /// Calls [`tls`] with this coordinator's certificate authority.
    pub fn tls(
        &self,
        folder: &Folder,
        names: &[String],
    ) -> anyhow::Result<Arc<rustls::ServerConfig>> {
        tls(&self.authority, folder, names)
    }
}

/// A TLS config with a certificate for `names`, signed by `authority`. Replaces the stored
/// certificate if it differs or expires soon.
pub fn tls(
    authority: &Authority,
    folder: &Folder,
    names: &[String],
) -> anyhow::Result<Arc<rustls::ServerConfig>> {
    let now = clock::wall();
    let fingerprint = hex(&authority.fingerprint()?);
    let kept: Option<ServerCertificate> = read(folder.path(), SERVER_FILE)?;
    let kept = kept.filter(|kept| kept.still_serves(&fingerprint, names, now));

    let certificate = match kept {
        Some(kept) => kept,
        None => {
            let made = authority.server(names, now)?;
            write(folder, SERVER_FILE, &made)?;
            made
        }
    };
    Ok(authority.tls(&certificate)?)
}

impl SavedWorker {
    /// Ids of the tokens with which this worker has joined, newest first.
    pub fn tokens(&self) -> Vec<String> {
        std::iter::once(&self.token).chain(&self.earlier_tokens).take(TOKENS_MAX).cloned().collect()
    }

    pub fn write(&self, folder: &Folder) -> anyhow::Result<()> {
        write(folder, CLUSTER_FILE, self)
    }
}

/// Reads `cluster.json`; `None` if the folder belongs to no cluster yet.
pub fn facts<T: DeserializeOwned>(folder: &Path) -> anyhow::Result<Option<T>> {
    read(folder, CLUSTER_FILE)
}

/// Rejects a token of a cluster other than the folder's. Call this before joining: once admitted,
/// this machine would stay a member of the other cluster.
pub fn check_token(
    folder: &Path,
    cluster_id: &str,
    authority: &[u8; 32],
    token: &Token,
) -> anyhow::Result<()> {
    ensure!(
        token.authority == *authority,
        "{} belongs to cluster {cluster_id}, the token to another one; choose another --data-dir",
        folder.display()
    );
    Ok(())
}

pub(super) fn write<T: Serialize>(folder: &Folder, name: &str, value: &T) -> anyhow::Result<()> {
    write_private(&folder.path().join(name), &serde_json::to_vec_pretty(value)?)
}

pub(super) fn read<T: DeserializeOwned>(folder: &Path, name: &str) -> anyhow::Result<Option<T>> {
    let path = folder.join(name);
    match fs::metadata(&path) {
        Ok(metadata) if metadata.len() > FILE_MAX => bail!("{} is no file of lote", path.display()),
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
    }

    let bytes = fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
    let value = serde_json::from_slice(&bytes).with_context(|| {
        format!(
            "{} is damaged, or belongs to a member of the other role; restore it, or choose \
             another --data-dir",
            path.display()
        )
    })?;
    Ok(Some(value))
}

/// Names for a server certificate: the advertised name, the domain's wildcards, the bound
/// addresses, loopback, and the operator's `more`.
pub fn certificate_names(
    advertise: Option<&str>,
    domain: Option<&str>,
    bound: &[SocketAddr],
    more: &[String],
) -> Vec<String> {
    let mut names: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    names.extend_from_slice(more);
    names.extend(
        domain
            .into_iter()
            .flat_map(|domain| ["blob", "batch"].map(|kind| format!("*.{kind}.{domain}"))),
    );
    names.extend(advertise.map(str::to_owned));

    let (all, addresses): (Vec<_>, Vec<_>) =
        bound.iter().map(SocketAddr::ip).partition(IpAddr::is_unspecified);
    names.extend(addresses.iter().map(IpAddr::to_string));
    if !all.is_empty() {
        names.extend([machine_name(), outward_address().to_string()]);
    }

    names.sort();
    names.dedup();
    names
}

/// This machine's address on the route to the internet, or else in a local network. Falls back to
/// loopback.
pub fn outward_address() -> IpAddr {
    // 192.0.2.1 is reserved for documentation, so it takes the default route.
    let outward = address_towards(Ipv4Addr::new(192, 0, 2, 1));
    outward
        .or_else(|| local_addresses().first().copied())
        .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// This machine's address in each network to which it has a route.
pub fn local_addresses() -> Vec<IpAddr> {
    let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
    neighbours(&routes).into_iter().filter_map(address_towards).collect()
}

/// One address in each network of the kernel's routing table. Physical devices come first, before
/// virtual ones such as container bridges.
fn neighbours(routes: &str) -> Vec<Ipv4Addr> {
    let network = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let device = fields.next()?.to_owned();
        let network = fields.next()?;
        let network = u32::from_be(u32::from_str_radix(network, 16).ok()?);
        Some((!Path::new("/sys/class/net").join(device).join("device").exists(), network))
    };

    let mut networks: Vec<_> =
        routes.lines().filter_map(network).filter(|(_, network)| *network != 0).collect();
    networks.sort_by_key(|(is_made_up, _)| *is_made_up);
    networks.into_iter().map(|(_, network)| Ipv4Addr::from_bits(network | 1)).collect()
}

/// This machine's source address on the route to `other`, if a route exists. Only consults the
/// routing table; sends no packet.
pub fn address_towards(other: Ipv4Addr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((other, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_client::tls::fingerprint_of;

    #[test]
    fn a_network_without_a_way_out_has_neighbours() {
        let routes = "Iface\tDestination\tGateway \
                      \tFlags\ngone0\t00000000\t01004D0A\t0003\ngone0\t00014D0A\t00000000\t0001\n";
        assert_eq!(neighbours(routes), [Ipv4Addr::new(10, 77, 1, 1)]);
    }

    #[test]
    fn a_certificate_is_kept_until_its_names_change() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open(dir.path()).unwrap();
        let authority = Authority::make(clock::wall()).unwrap();
        let facts = SavedCoordinator {
            name: "c1".to_owned(),
            cluster_id: "id".to_owned(),
            lease_ms: 2_000,
            authority,
            joined: None,
        };
        facts.write(&folder).unwrap();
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
        let server = || fs::read(folder.path().join(SERVER_FILE)).unwrap();
        facts.tls(&folder, &names).unwrap();
        let first = server();
        facts.tls(&folder, &names).unwrap();
        assert_eq!(server(), first);
        facts.tls(&folder, &names[1..]).unwrap();
        assert_ne!(server(), first);
        let read: SavedCoordinator = super::facts(folder.path()).unwrap().unwrap();
        assert_eq!(read.settings(), facts.settings());
        assert_eq!(
            fingerprint_of(facts.authority.certificate.as_bytes()).unwrap(),
            facts.authority.fingerprint().unwrap()
        );
        let other = super::facts::<SavedWorker>(folder.path()).unwrap_err().to_string();
        assert!(other.contains("other role"), "{other}");
    }
}
