//! Asks the other coordinators for their builds ([`build_exchange`]) and their health
//! ([`health_exchange`]). The answers are kept only in memory. They serve `lote status`, the count
//! of copies, and the raising of the cluster version.

use super::version_upgrade::{CoordinatorBuild, build_exchange};
use crate::chunks::census::{PeerEpochs, StoreEpoch, VoterProgress};
use crate::chunks::swarm_plan::SlowLink;
use crate::clock;
use crate::engine::Engine;
use crate::health::health_exchange;
use crate::health::health_exchange::HealthReport;
use crate::replication::Replica;
use futures::future::join_all;
use lote_shared::network::{Network, PeerId};
use lote_types::protocol::disk_health::CoordinatorDiskFaults;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A coordinator that does not answer within this time counts as silent.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The latest answers of the other coordinators.
#[derive(Debug, Clone)]
pub(crate) struct PeerMonitor {
    engine: Engine,
    network: Network,
    own_peer: String,
    /// Tells how far this coordinator has applied the log, to compare the others with.
    replica: Weak<Replica>,
    /// The latest poll of each coordinator, by peer id.
    polls: Arc<Mutex<BTreeMap<String, PeerPoll>>>,
    /// When the last round of [`PeerMonitor::refresh`] began.
    refreshed: Arc<tokio::sync::Mutex<Duration>>,
}

impl PeerMonitor {
    pub fn new(engine: Engine, network: Network) -> PeerMonitor {
        let own_peer = network.peer().to_string();
        PeerMonitor {
            engine,
            network,
            own_peer,
            replica: Weak::new(),
            polls: Arc::default(),
            refreshed: Arc::default(),
        }
    }

    pub fn with_replica(self, replica: &Arc<Replica>) -> PeerMonitor {
        PeerMonitor { replica: Arc::downgrade(replica), ..self }
    }

    /// The latest poll of each other coordinator, by peer id.
    pub fn polls(&self) -> BTreeMap<String, PeerPoll> {
        self.polls.lock().clone()
    }

    pub fn own_peer(&self) -> &str {
        &self.own_peer
    }

    pub fn store_epochs(&self) -> PeerEpochs {
        let polls = self.polls.lock();
        polls.iter().filter_map(|(peer, poll)| Some((peer.parse().ok()?, poll.epoch))).collect()
    }

    /// Polls every coordinator not known to be silent, so that their answers are no older than this
    /// call. A coordinator lost since the last round delays the call until the timeout.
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

    /// Polls every coordinator, also those that did not answer last time.
    pub async fn poll_all(&self) {
        self.poll(|_| true).await;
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
            let answer = ask(&self.network, &peer).await;

            let mut polls = self.polls.lock();
            // Two rounds may overlap; keep the answer to the later request.
            let previous = polls.get(&peer);
            if previous.is_none_or(|newest| newest.asked_at <= asked_at) {
                let poll = PeerPoll::new(previous, asked_at, own_applied.unwrap_or(0), answer);
                polls.insert(peer, poll);
            }
        });
        join_all(requests).await;
    }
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
    /// `None` if the coordinator did not answer.
    pub progress: Option<VoterProgress>,
    pub recent_damage: u64,
    /// The workers that the coordinator has found slow, by peer id.
    pub slow_links: BTreeMap<String, SlowLink>,
    pub is_folder_shared: bool,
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
        let HealthReport { disk_faults, store, slow_links, is_folder_shared, .. } =
            report.unwrap_or_default();

        let epoch = store.and_then(|store| store.epoch);
        let progress = store.map(|store| {
            let earlier = previous.and_then(|previous| previous.progress);
            let asked_ms = asked_at.as_millis() as u64;
            VoterProgress::after_report(earlier, store.applied, own_applied, asked_ms)
        });
        let recent_damage = store.map_or(0, |store| store.recent_damage);
        PeerPoll {
            asked_at,
            build,
            disk_faults,
            epoch,
            progress,
            recent_damage,
            slow_links,
            is_folder_shared,
        }
    }
}

/// Whether a coordinator answers now.
pub async fn is_responsive(network: &Network, peer: &str) -> bool {
    ask(network, peer).await.is_some()
}

/// Asks another coordinator for its build and health; `None` if it does not answer.
async fn ask(network: &Network, peer: &str) -> Option<(CoordinatorBuild, HealthReport)> {
    let peer: PeerId = peer.parse().ok()?;
    let answer = async {
        let (software, supported) = build_exchange::request(network, peer).await?;
        let report = health_exchange::fetch_report(network, peer).await?;
        let condition = report.condition.clone();
        Some((CoordinatorBuild { software, supported, condition }, report))
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, answer).await.ok().flatten()
}
