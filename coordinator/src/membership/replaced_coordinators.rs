//! Watches for coordinators that a restore or a recovery has replaced, and that run nevertheless.
//!
//! Such a coordinator runs its old queue, so its jobs may run in both clusters. No message can stop
//! it: every backup holds every key, so a mere test of a backup could stop the live cluster. The
//! successor therefore only reports it.
//!
//! A command that replaces the coordinators for real [marks](mark) the folder. The next start
//! writes down the coordinators that it drops, and the successor then calls them regularly. A
//! plain `lote restore` leaves no mark, so a test of a backup contacts no other machine.

use crate::clock;
use crate::replication::data_dir::write_small_file;
use crate::service::Error;
use lote_core::state::MemberRecord;
use lote_shared::network::{
    self, ConnectionEvent, Network, NetworkConfig, PeerIdentity, PeerRole, Protocol,
};
use lote_types::model::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const MARKER_FILE: &str = "replaces";
const LIST_FILE: &str = "replaced-coordinators.json";
const LIST_BYTES_MAX: u64 = 1024 * 1024;
/// How long after its replacement a coordinator is still called.
const WATCH_PERIOD_MS: u64 = 90 * 24 * 60 * 60 * 1000;
const CALL_INTERVAL: Duration = Duration::from_secs(60);
/// The interval while a replaced coordinator runs, so that the operator soon sees that it stopped.
const ALARM_CALL_INTERVAL: Duration = Duration::from_secs(5);
/// The command that stops a lab's coordinator for good, on that coordinator's machine.
pub const STOP_COMMAND: &str = "lote service uninstall";

/// A coordinator of the cluster as it was before a restore or a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCoordinator {
    pub peer: String,
    pub name: String,
    pub addresses: Vec<String>,
}

impl From<&MemberRecord> for OldCoordinator {
    fn from(member: &MemberRecord) -> OldCoordinator {
        OldCoordinator {
            peer: member.peer.clone(),
            name: member.name.clone(),
            addresses: member.addresses.clone(),
        }
    }
}

/// Shows the name and the machine, as in `node1 at 10.0.0.1`.
impl fmt::Display for OldCoordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An address has the form `/ip4/HOST/tcp/PORT`.
        let hosts = self.addresses.iter().filter_map(|address| address.split('/').nth(2));
        write!(f, "{} at {}", self.name, hosts.collect::<Vec<_>>().join(" or "))
    }
}

impl OldCoordinator {
    /// Calls the coordinator with a throwaway identity. It turns a stranger away, but only after a
    /// handshake that proves its own peer id. Any other outcome means that it is stopped.
    /// With `discover`, it is also found at a new address on the local network.
    async fn is_running(&self, discover: bool) -> Result<bool, network::Error> {
        let Ok(peer) = self.peer.parse() else { return Ok(false) };
        let config = NetworkConfig::new(PeerIdentity::ephemeral(), Vec::new());
        let network = Network::start(config).await?;
        network.set_allowed([(peer, PeerRole::Coordinator)].into());
        for address in self.addresses.iter().filter_map(|address| address.parse().ok()) {
            network.add_address(peer, address);
        }
        if discover {
            network.search_by_multicast().await;
        }

        let mut events = network.connections();
        drop(network.open(peer, Protocol::Build).await);
        network.shutdown().await;

        let mut events = std::iter::from_fn(|| events.try_recv().ok());
        Ok(events.any(|event| event == ConnectionEvent::Connected(peer)))
    }
}

/// Calls all these coordinators at once, and returns those that run.
pub async fn find_running(
    coordinators: Vec<OldCoordinator>,
) -> Result<Vec<OldCoordinator>, network::Error> {
    call_all(coordinators, false).await
}

async fn call_all(
    coordinators: Vec<OldCoordinator>,
    discover: bool,
) -> Result<Vec<OldCoordinator>, network::Error> {
    let calls = coordinators.into_iter().map(|coordinator| async move {
        let is_running = coordinator.is_running(discover).await?;
        Ok::<_, network::Error>(is_running.then_some(coordinator))
    });
    let answers = futures::future::try_join_all(calls).await?;
    Ok(answers.into_iter().flatten().collect())
}

/// Marks a coordinator's folder as the successor of the coordinators that its state names.
pub fn mark(folder: &Path) -> io::Result<()> {
    // Root may mark another user's folder, so do not follow a link.
    match File::create_new(folder.join(MARKER_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => File::open(folder)?.sync_all(),
    }
}

/// An entry of the list on disk.
#[derive(Debug, Serialize, Deserialize)]
struct Replacement {
    coordinator: OldCoordinator,
    at: Timestamp,
}

/// Adds the coordinators to the folder's list, and removes the mark. Does nothing without the mark.
pub(crate) fn record(
    folder: &Path,
    dropped: Vec<OldCoordinator>,
    now: Timestamp,
) -> Result<(), Error> {
    let marker = folder.join(MARKER_FILE);
    let failed = |source| Error::Folder { path: marker.clone(), source };
    if !marker.try_exists().map_err(failed)? {
        return Ok(());
    }

    let mut list = read_list(folder, now);
    list.retain(|earlier| !dropped.contains(&earlier.coordinator));
    list.extend(dropped.into_iter().map(|coordinator| Replacement { coordinator, at: now }));

    let text = serde_json::to_string_pretty(&list).map_err(|error| failed(error.into()))?;
    write_small_file(&folder.join(LIST_FILE), &text)?;
    fs::remove_file(&marker).map_err(failed)
}

/// The replacements that are recent enough to be watched.
fn read_list(folder: &Path, now: Timestamp) -> Vec<Replacement> {
    let path = folder.join(LIST_FILE);
    let read = File::open(&path).and_then(|file| {
        let reader = BufReader::new(file.take(LIST_BYTES_MAX));
        Ok(serde_json::from_reader::<_, Vec<Replacement>>(reader)?)
    });

    match read {
        Ok(mut list) => {
            list.retain(|replacement| now.since_ms(replacement.at) < WATCH_PERIOD_MS);
            list
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            tracing::error!(
                %error,
                path = %path.display(),
                "could not read the list of replaced coordinators; none of them is reported"
            );
            Vec::new()
        }
    }
}

/// The replaced coordinators that answered the latest call. Clones share the list.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplacedCoordinators {
    running: Arc<Mutex<Vec<OldCoordinator>>>,
}

impl ReplacedCoordinators {
    pub fn running(&self) -> Vec<OldCoordinator> {
        self.running.lock().clone()
    }

    /// Calls the coordinators of the folder's list. Never returns.
    pub async fn watch(self, folder: PathBuf, discover: bool) {
        loop {
            let list = read_list(&folder, clock::wall());
            let coordinators = list.into_iter().map(|replacement| replacement.coordinator);
            match call_all(coordinators.collect(), discover).await {
                Ok(running) => self.update(running),
                Err(error) => {
                    tracing::error!(%error, "could not contact the replaced coordinators")
                }
            }

            let is_alarm = !self.running.lock().is_empty();
            tokio::time::sleep(if is_alarm { ALARM_CALL_INTERVAL } else { CALL_INTERVAL }).await;
        }
    }

    fn update(&self, running: Vec<OldCoordinator>) {
        let mut known = self.running.lock();
        for coordinator in running.iter().filter(|coordinator| !known.contains(coordinator)) {
            tracing::warn!(
                %coordinator,
                "a replaced coordinator is still running, and may run jobs a second time"
            );
        }
        *known = running;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::network::{PeerId, multiaddr};

    fn old(name: &str) -> OldCoordinator {
        OldCoordinator { peer: name.to_owned(), name: name.to_owned(), addresses: Vec::new() }
    }

    #[test]
    fn only_a_marked_folder_lists_the_dropped_coordinators_and_only_for_a_while() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path();
        let listed = |at| -> Vec<String> {
            let list = read_list(folder, Timestamp(at));
            list.into_iter().map(|replacement| replacement.coordinator.name).collect()
        };

        record(folder, vec![old("live")], Timestamp(0)).unwrap();
        assert!(listed(0).is_empty());

        mark(folder).unwrap();
        mark(folder).unwrap();
        record(folder, vec![old("a"), old("b")], Timestamp(0)).unwrap();
        record(folder, vec![old("unmarked")], Timestamp(0)).unwrap();
        mark(folder).unwrap();
        record(folder, vec![old("b"), old("c")], Timestamp(1)).unwrap();

        assert_eq!(listed(WATCH_PERIOD_MS - 1), ["a", "b", "c"]);
        assert_eq!(listed(WATCH_PERIOD_MS), ["b", "c"]);
    }

    #[tokio::test]
    async fn only_the_expected_peer_counts_as_running() {
        let config = NetworkConfig::new(PeerIdentity::ephemeral(), vec![multiaddr("127.0.0.1", 0)]);
        let network = Network::start(config).await.unwrap();
        let listening = OldCoordinator {
            peer: network.peer().to_string(),
            name: "node1".to_owned(),
            addresses: network.addresses().iter().map(ToString::to_string).collect(),
        };
        let at_its_address =
            OldCoordinator { peer: PeerId::random().to_string(), ..listening.clone() };
        let both = vec![listening, at_its_address];

        assert_eq!(find_running(both.clone()).await.unwrap(), both[..1]);
        assert_eq!(both[0].to_string(), "node1 at 127.0.0.1");

        network.shutdown().await;
        assert_eq!(find_running(both).await.unwrap(), []);
    }
}
