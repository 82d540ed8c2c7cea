//! Raises the cluster version in the replicated state once every coordinator supports the next one.
//!
//! The builds come from the [`PeerMonitor`]. The leader includes them in its proposal, so that the
//! state machine can check it. The rules are in [`lote_core::state::cluster_version`].

pub(super) mod build_exchange;

pub use super::peer_monitor::is_responsive;
pub use build_exchange::serve;

use super::peer_monitor::PeerMonitor;
use crate::clock;
use crate::engine::Engine;
use crate::leadership::Leadership;
use crate::replication::{self, Replica};
use lote_core::state::cluster_version::{SupportedVersions, UpgradePlan, plan_upgrade};
use lote_core::state::persistence::keys;
use lote_core::state::{Action, ClusterVersion, cluster_version};
use lote_shared::network::Network;
use lote_types::protocol::coordinator_health::CoordinatorCondition;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between polling rounds. A version raise follows about this long after the last
/// coordinator is upgraded.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A coordinator's build and health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoordinatorBuild {
    pub software: String,
    pub supported: SupportedVersions,
    /// The coordinator's health. For the local coordinator this is only the default value; use
    /// [`crate::health::health_exchange::OwnHealth`] instead.
    pub condition: CoordinatorCondition,
}

/// Knows which versions the coordinators support, and raises the cluster's.
#[derive(Debug, Clone)]
pub struct VersionTracker {
    engine: Engine,
    peers: PeerMonitor,
}

impl VersionTracker {
    pub fn new(engine: Engine, network: Network) -> VersionTracker {
        let peers = PeerMonitor::new(engine.clone(), network);
        VersionTracker { engine, peers }
    }

    pub(crate) fn with_replica(self, replica: &Arc<Replica>) -> VersionTracker {
        VersionTracker { peers: self.peers.with_replica(replica), ..self }
    }

    pub(crate) fn peers(&self) -> &PeerMonitor {
        &self.peers
    }

    /// The coordinators' builds by peer id, including the local one. Omits coordinators that did
    /// not answer.
    pub fn builds(&self) -> BTreeMap<String, CoordinatorBuild> {
        let own_build = CoordinatorBuild {
            software: cluster_version::software().to_owned(),
            supported: cluster_version::supported(),
            condition: CoordinatorCondition::default(),
        };

        let polls = self.peers.polls();
        let builds = polls.into_iter().filter_map(|(peer, poll)| Some((peer, poll.build?)));
        builds.chain([(self.peers.own_peer().to_owned(), own_build)]).collect()
    }

    /// The upgrade plan that follows from the builds known here.
    pub(crate) fn upgrade_plan(&self) -> UpgradePlan {
        let supported =
            self.builds().into_iter().map(|(peer, build)| (peer, build.supported)).collect();
        self.engine.read(|cluster| {
            let coordinators = cluster.coordinators().map(|member| member.peer.as_str());
            plan_upgrade(
                cluster.recorded_version(),
                cluster.version_held().is_some(),
                coordinators,
                &supported,
            )
        })
    }

    /// Polls the other coordinators and, while this one leads, raises the version when all are
    /// ready. Also writes the current version to the data folder, so that a build that does not
    /// support it refuses to start. Runs until dropped.
    pub async fn keep(self, leadership: watch::Receiver<Leadership>, folder: PathBuf) {
        let mut recorded = None;
        loop {
            self.peers.poll_all().await;
            if leadership.borrow().is_ours {
                self.raise().await;
            }

            let version = Some(self.engine.version());
            if recorded != version {
                let folder = folder.clone();
                let write = move || version.filter(|version| write_version_file(&folder, *version));
                recorded = tokio::task::spawn_blocking(write).await.unwrap_or_default();
            }
            clock::next_tick(POLL_INTERVAL).await;
        }
    }

    /// Polls the coordinators that are not known to be silent, so that their builds and their
    /// health are no older than this call.
    pub async fn refresh(&self) {
        self.peers.refresh().await;
    }

    /// Proposes raising the version if all coordinators are ready for it.
    pub async fn raise(&self) {
        if let UpgradePlan::Raise { to, witnesses } = self.upgrade_plan() {
            match self.engine.propose(keys::CLUSTER, Action::VersionRaise { to, witnesses }).await {
                Ok(Ok(_)) => tracing::info!(version = to.0, "raised the cluster version"),
                Ok(Err(refusal)) => {
                    tracing::info!(
                        reason = ?refusal.reason(),
                        "could not raise the cluster version yet"
                    )
                }
                Err(error) => tracing::debug!(%error, "the cluster version is not raised yet"),
            }
        }
        #[cfg(debug_assertions)]
        self.rehearse().await;
    }

    /// For upgrade tests: the simulated next build records that it ran, using a command that older
    /// builds do not know.
    #[cfg(debug_assertions)]
    async fn rehearse(&self) {
        let is_due = self.engine.read(|cluster| {
            cluster.version() >= ClusterVersion::NEXT && cluster.rehearsed().is_none()
        });
        if is_due {
            let software = cluster_version::software().to_owned();
            if let Err(error) =
                self.engine.propose(keys::CLUSTER, Action::Rehearse { software }).await
            {
                tracing::debug!(
                    %error,
                    "could not propose the test command of the next build; will retry"
                );
            }
        }
    }
}

/// Writes the version to the data folder; false on failure. The cluster state records the version
/// too, but this file is read earlier and gives an unsupported build a clearer error.
fn write_version_file(folder: &Path, version: ClusterVersion) -> bool {
    let result = replication::data_dir::record_version(folder, version);
    result
        .inspect_err(|error| {
            tracing::warn!(
                %error,
                "could not write the cluster version into the data folder"
            )
        })
        .is_ok()
}
