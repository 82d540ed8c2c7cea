//! Tracks which cluster versions the coordinators support, and raises the version in the replicated
//! state.
//!
//! Every coordinator reports its build to the others ([`serve`]), and periodically asks for their
//! builds ([`VersionTracker`]) and their health ([`health_exchange`]). The answers are kept only in
//! memory. They appear in `lote status`, and the leader includes them in its proposal to raise the
//! version, so that the state machine can check it. The rules are in
//! [`lote_core::state::cluster_version`].

use crate::chunks::census::{StoreEpoch, VoterProgress};
use crate::chunks::maintenance::PeerEpochs;
use crate::engine::Engine;
use crate::health_exchange::HealthReport;
use crate::leadership::Leadership;
use crate::replication::Replica;
use crate::{clock, health_exchange, replication};
use futures::future::join_all;
use lote_core::state::cluster_version::{SupportedVersions, UpgradePlan, plan_upgrade};
use lote_core::state::{Action, ClusterVersion, cluster_version, keys};
use lote_shared::network::{ConnectionEvent, IncomingStreams, Network, PeerId, Protocol};
use lote_types::protocol::build_report::BuildReport;
use lote_types::protocol::coordinator_health::CoordinatorCondition;
use lote_types::protocol::disk_health::CoordinatorDiskFaults;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{broadcast, watch};

#[doc(hidden)]
pub use crate::released_paths::versions::*;

/// Interval between polling rounds. A version raise follows about this long after the last
/// coordinator is upgraded.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A coordinator that does not answer within this time counts as silent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A coordinator's build and health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoordinatorBuild {
    pub software: String,
    pub supported: SupportedVersions,
    /// The coordinator's health. For the local coordinator this is only the default value; use
    /// [`health_exchange::OwnHealth`] instead.
    pub condition: CoordinatorCondition,
}

/// The outcome of asking another coordinator for its build and health.
#[derive(Debug, Clone)]
pub(crate) struct PeerPoll {
    /// When the request was sent, by the monotonic clock.
    pub asked_at: Duration,
    /// `None` if the coordinator did not answer.
    pub build: Option<CoordinatorBuild>,
    pub disk_faults: CoordinatorDiskFaults,
    /// `None` if the coordinator did not answer, or cannot read its chunks.
    pub epoch: Option<StoreEpoch>,
    /// `None` if the coordinator did not answer, or is too old to tell.
    pub progress: Option<VoterProgress>,
    pub recent_damage: u64,
}

impl PeerPoll {
    /// `own_applied` is this coordinator's position in the log before it asked.
    fn new(
        previous: Option<&PeerPoll>,
        asked_at: Duration,
        own_applied: u64,
        answer: Option<(CoordinatorBuild, HealthReport)>,
    ) -> PeerPoll {
        let (build, report) = answer.unzip();
        let HealthReport { disk_faults, store, .. } = report.unwrap_or_default();

        let is_readable = build.is_some()
            && disk_faults.storage.as_ref().is_none_or(|fault| fault.state.is_readable());
        let epoch = match store {
            Some(store) => store.epoch,
            None if is_readable => {
                let earlier = previous.and_then(PeerPoll::assumed_epoch);
                Some(earlier.unwrap_or_else(new_assumed_epoch))
            }
            None => None,
        };

        let progress = store.map(|store| {
            let earlier = previous.and_then(|previous| previous.progress);
            let asked_ms = asked_at.as_millis() as u64;
            VoterProgress::after_report(earlier, store.applied, own_applied, asked_ms)
        });
        let recent_damage = store.map_or(0, |store| store.recent_damage);
        PeerPoll { asked_at, build, disk_faults, epoch, progress, recent_damage }
    }

    /// A build before version 17 tells no epoch, so it is given one that lasts for as long as it
    /// stays connected and can read its disk.
    fn assumed_epoch(&self) -> Option<StoreEpoch> {
        self.epoch.filter(|_| self.progress.is_none())
    }

    fn end_assumed_epoch(&mut self) {
        if self.assumed_epoch().is_some() {
            self.epoch = Some(new_assumed_epoch());
        }
    }
}

fn new_assumed_epoch() -> StoreEpoch {
    StoreEpoch { process: rand::random(), faults: 0 }
}

/// The latest answers of the coordinators.
#[derive(Debug, Clone)]
pub struct VersionTracker {
    engine: Engine,
    network: Network,
    own_peer: String,
    /// Tells how far this coordinator has applied the log, to compare the others with.
    replica: Weak<Replica>,
    connections: Arc<Mutex<broadcast::Receiver<ConnectionEvent>>>,
    /// The latest poll of each coordinator, by peer id.
    polls: Arc<Mutex<BTreeMap<String, PeerPoll>>>,
    /// When the last round of [`VersionTracker::refresh`] began.
    refreshed: Arc<tokio::sync::Mutex<Duration>>,
}

impl VersionTracker {
    pub fn new(engine: Engine, network: Network) -> VersionTracker {
        let own_peer = network.peer().to_string();
        let connections = Arc::new(Mutex::new(network.connections()));
        VersionTracker {
            engine,
            network,
            own_peer,
            replica: Weak::new(),
            connections,
            polls: Arc::default(),
            refreshed: Arc::default(),
        }
    }

    pub(crate) fn with_replica(self, replica: &Arc<Replica>) -> VersionTracker {
        VersionTracker { replica: Arc::downgrade(replica), ..self }
    }

    /// The coordinators' builds by peer id, including the local one. Omits coordinators that did
    /// not answer.
    pub fn builds(&self) -> BTreeMap<String, CoordinatorBuild> {
        let own_build = CoordinatorBuild {
            software: cluster_version::software().to_owned(),
            supported: cluster_version::supported(),
            condition: CoordinatorCondition::default(),
        };

        let polls = self.polls.lock();
        let builds =
            polls.iter().filter_map(|(peer, poll)| Some((peer.clone(), poll.build.clone()?)));
        builds.chain([(self.own_peer.clone(), own_build)]).collect()
    }

    /// The latest poll of each other coordinator, by peer id.
    pub(crate) fn polls(&self) -> BTreeMap<String, PeerPoll> {
        self.polls.lock().clone()
    }

    pub(crate) fn own_peer(&self) -> &str {
        &self.own_peer
    }

    pub(crate) fn store_epochs(&self) -> PeerEpochs {
        let polls = self.polls.lock();
        polls.iter().filter_map(|(peer, poll)| Some((peer.parse().ok()?, poll.epoch))).collect()
    }

    /// The upgrade plan that follows from the builds known here.
    pub fn upgrade_plan(&self) -> UpgradePlan {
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
            self.poll(|_| true).await;
            if leadership.borrow().is_ours {
                self.raise().await;
            }

            let version = Some(self.engine.version());
            if recorded != version {
                let folder = folder.clone();
                let write = move || version.filter(|version| write_version_file(&folder, *version));
                recorded = tokio::task::spawn_blocking(write).await.unwrap_or_default();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls every coordinator not known to be silent, so that their answers are no older than this
    /// call. A coordinator lost since the last round delays the call until the timeout. Only
    /// [`VersionTracker::keep`] polls coordinators known to be silent.
    pub async fn refresh(&self) {
        let called_at = clock::monotonic();
        // One round serves all callers that were waiting for the lock.
        let mut refreshed = self.refreshed.lock().await;
        if *refreshed <= called_at {
            *refreshed = clock::monotonic();
            let is_silent =
                |peer: &str| self.polls.lock().get(peer).is_some_and(|poll| poll.build.is_none());
            self.poll(|peer| !is_silent(peer)).await;
        }
    }

    async fn poll(&self, should_poll: impl Fn(&str) -> bool) {
        let peers: Vec<String> = self.engine.read(|cluster| {
            let peers = cluster.coordinators().filter(|member| member.peer != self.own_peer);
            peers.map(|member| member.peer.clone()).collect()
        });
        self.polls.lock().retain(|peer, _| peers.contains(peer));

        let own_applied = self.replica.upgrade().and_then(|replica| replica.status().applied);
        let requests = peers.into_iter().filter(|peer| should_poll(peer)).map(|peer| async move {
            let asked_at = clock::monotonic();
            let answer = fetch_build(&self.network, &peer).await;

            let mut polls = self.polls.lock();
            self.note_lost_connections(&mut polls);
            // Two rounds may overlap; keep the answer to the later request.
            let previous = polls.get(&peer);
            if previous.is_none_or(|newest| newest.asked_at <= asked_at) {
                let poll = PeerPoll::new(previous, asked_at, own_applied.unwrap_or(0), answer);
                polls.insert(peer, poll);
            }
        });
        join_all(requests).await;
    }

    /// A coordinator can restart between two polls, and an older build does not say so.
    fn note_lost_connections(&self, polls: &mut BTreeMap<String, PeerPoll>) {
        let mut connections = self.connections.lock();
        loop {
            match connections.try_recv() {
                Ok(ConnectionEvent::Connected(_)) => {}
                Ok(ConnectionEvent::Disconnected(peer)) => {
                    if let Some(poll) = polls.get_mut(&peer.to_string()) {
                        poll.end_assumed_epoch();
                    }
                }
                Err(TryRecvError::Lagged(_)) => {
                    polls.values_mut().for_each(PeerPoll::end_assumed_epoch);
                }
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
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

/// Whether a coordinator answers now.
pub async fn is_responsive(network: &Network, peer: &str) -> bool {
    fetch_build(network, peer).await.is_some()
}

/// Asks another coordinator for its build and health; `None` if it does not answer.
async fn fetch_build(network: &Network, peer: &str) -> Option<(CoordinatorBuild, HealthReport)> {
    let id: PeerId = peer.parse().ok()?;
    let build = async {
        match network.open(id, Protocol::Build).await {
            Ok(mut stream) => match stream.receive::<BuildReport>().await {
                Ok(Some(build)) => {
                    let parsed = cluster_version::read_build(&build);
                    if parsed.is_none() {
                        tracing::warn!(
                            peer,
                            ?build,
                            "ignored invalid version information from another coordinator"
                        );
                    }
                    parsed
                }
                Ok(None) | Err(_) => None,
            },
            Err(error) => {
                tracing::debug!(
                    peer,
                    %error,
                    "could not ask a coordinator for its build; will ask again"
                );
                None
            }
        }
    };

    let response =
        async { Some((build.await?, health_exchange::fetch_report(network, id).await?)) };
    let ((software, supported), report) =
        tokio::time::timeout(RESPONSE_TIMEOUT, response).await.ok().flatten()?;
    let condition = report.condition.clone();
    Some((CoordinatorBuild { software, supported, condition }, report))
}

/// Answers other coordinators' requests for this coordinator's build.
pub async fn serve(mut incoming: IncomingStreams) {
    while let Some((peer, mut stream)) = incoming.next().await {
        let sending = async move {
            if let Err(error) = stream.send(&cluster_version::build()).await {
                tracing::debug!(
                    %peer,
                    %error,
                    "could not tell another coordinator which version this one runs"
                );
            }
            stream.close().await;
        };
        tokio::spawn(async move {
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, sending).await;
        });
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
