//! Tracks which cluster versions the coordinators support, and raises the version in the replicated
//! state.
//!
//! Every coordinator reports its build to the others ([`serve`]), and periodically asks for their
//! builds ([`Versions`]) and their health ([`conditions`]). The answers are kept only in memory.
//! They appear in `lote status`, and the leader includes them in its proposal to raise the version,
//! so that the state machine can check it. The rules are in [`lote_core::state::version`].

use crate::engine::Engine;
use crate::leadership::Leadership;
use crate::{clock, conditions, replication};
use futures::future::join_all;
use lote_core::state::version::{SupportedVersions, UpgradePlan, prospect};
use lote_core::state::{Action, ClusterVersion, keys, version};
use lote_shared::network::{Incoming, Network, PeerId, Protocol};
use lote_types::protocol::build::Build;
use lote_types::protocol::condition::Condition;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between polling rounds. A version raise follows about this long after the last
/// coordinator is upgraded.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// A coordinator that does not answer within this time counts as silent.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// A coordinator's build and health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoordinatorBuild {
    pub software: String,
    pub supported: SupportedVersions,
    /// The coordinator's health. For the local coordinator this is only the default value; use
    /// [`conditions::Own`] instead.
    pub condition: Condition,
}

/// The time at which a coordinator was polled, and its answer, if any.
type BuildInquiry = (Duration, Option<CoordinatorBuild>);

/// The latest answers of the coordinators.
#[derive(Debug, Clone)]
pub struct Versions {
    engine: Engine,
    network: Network,
    own: String,
    /// The latest poll of each coordinator, by peer id.
    asked: Arc<Mutex<BTreeMap<String, BuildInquiry>>>,
    /// When the last round of [`Versions::refresh`] began.
    refreshed: Arc<tokio::sync::Mutex<Duration>>,
}

impl Versions {
    pub fn new(engine: Engine, network: Network) -> Versions {
        let own = network.peer().to_string();
        Versions { engine, network, own, asked: Arc::default(), refreshed: Arc::default() }
    }

    /// The coordinators' builds by peer id, including the local one. Omits coordinators that did
    /// not answer.
    pub fn told(&self) -> BTreeMap<String, CoordinatorBuild> {
        let own = CoordinatorBuild {
            software: version::software().to_owned(),
            supported: version::supported(),
            condition: Condition::default(),
        };

        let asked = self.asked.lock();
        let told = asked.iter().filter_map(|(peer, (_, told))| Some((peer.clone(), told.clone()?)));
        told.chain([(self.own.clone(), own)]).collect()
    }

    /// The upgrade plan that follows from the builds known here.
    pub fn prospect(&self) -> UpgradePlan {
        let said = self.told().into_iter().map(|(peer, told)| (peer, told.supported)).collect();
        self.engine.read(|cluster| {
            let coordinators = cluster.coordinators().map(|member| member.peer.as_str());
            prospect(cluster.version_said(), cluster.version_held().is_some(), coordinators, &said)
        })
    }

    /// Polls the other coordinators and, while this one leads, raises the version when all are
    /// ready. Also writes the current version to the data folder, so that a build that does not
    /// support it refuses to start. Runs until dropped.
    pub async fn keep(self, leadership: watch::Receiver<Leadership>, folder: PathBuf) {
        let mut noted = None;
        loop {
            self.ask(|_| true).await;
            if leadership.borrow().is_ours {
                self.raise().await;
            }

            let version = Some(self.engine.version());
            if noted != version {
                noted = version.filter(|version| note(&folder, *version));
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    /// Polls every coordinator not known to be silent, so that their answers are no older than this
    /// call. A coordinator lost since the last round delays the call until the timeout. Only
    /// [`Versions::keep`] polls coordinators known to be silent.
    pub async fn refresh(&self) {
        let called = clock::monotonic();
        // One round serves all callers that were waiting for the lock.
        let mut refreshed = self.refreshed.lock().await;
        if *refreshed <= called {
            *refreshed = clock::monotonic();
            let silent =
                |peer: &str| self.asked.lock().get(peer).is_some_and(|(_, told)| told.is_none());
            self.ask(|peer| !silent(peer)).await;
        }
    }

    async fn ask(&self, is_asked: impl Fn(&str) -> bool) {
        let others: Vec<String> = self.engine.read(|cluster| {
            let others = cluster.coordinators().filter(|member| member.peer != self.own);
            others.map(|member| member.peer.clone()).collect()
        });
        self.asked.lock().retain(|peer, _| others.contains(peer));

        let asking = others.into_iter().filter(|peer| is_asked(peer)).map(|peer| async move {
            let at = clock::monotonic();
            let told = ask_one(&self.network, &peer).await;
            let mut asked = self.asked.lock();
            // Two rounds may overlap; keep the answer to the later request.
            if asked.get(&peer).is_none_or(|(newest, _)| *newest <= at) {
                asked.insert(peer, (at, told));
            }
        });
        join_all(asking).await;
    }

    /// Proposes raising the version if all coordinators are ready for it.
    pub async fn raise(&self) {
        if let UpgradePlan::Raise { to, witnesses } = self.prospect() {
            match self.engine.propose(keys::CLUSTER, Action::VersionRaise { to, witnesses }).await {
                Ok(Ok(_)) => tracing::info!(version = to.0, "raised the cluster version"),
                Ok(Err(refusal)) => {
                    tracing::info!(%refusal, "could not raise the cluster version yet")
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
            let software = version::software().to_owned();
            if let Err(error) =
                self.engine.propose(keys::CLUSTER, Action::Rehearse { software }).await
            {
                tracing::debug!(%error, "could not propose the test command of the next build; will retry");
            }
        }
    }
}

/// Whether a coordinator answers now.
pub async fn answers(network: &Network, peer: &str) -> bool {
    ask_one(network, peer).await.is_some()
}

/// Asks another coordinator for its build and health; `None` if it does not answer.
async fn ask_one(network: &Network, peer: &str) -> Option<CoordinatorBuild> {
    let id: PeerId = peer.parse().ok()?;
    let build = async {
        match network.open(id, Protocol::Build).await {
            Ok(mut stream) => match stream.receive::<Build>().await {
                Ok(Some(build)) => {
                    let read = version::read_build(&build);
                    if read.is_none() {
                        tracing::warn!(
                            peer,
                            ?build,
                            "ignored an invalid build description from a coordinator"
                        );
                    }
                    read
                }
                Ok(None) | Err(_) => None,
            },
            Err(error) => {
                tracing::debug!(peer, %error, "could not ask a coordinator for its build; will ask again");
                None
            }
        }
    };

    let asked = async { Some((build.await?, conditions::ask(network, id).await?)) };
    let ((software, supported), condition) =
        tokio::time::timeout(ANSWER_WITHIN, asked).await.ok().flatten()?;
    Some(CoordinatorBuild { software, supported, condition })
}

/// Answers other coordinators' requests for this coordinator's build.
pub async fn serve(mut incoming: Incoming) {
    while let Some((peer, mut stream)) = incoming.next().await {
        let answering = async move {
            if let Err(error) = stream.send(&version::build()).await {
                tracing::debug!(%peer, %error, "could not tell another coordinator which version this one runs");
            }
            stream.close().await;
        };
        tokio::spawn(async move {
            let _ = tokio::time::timeout(ANSWER_WITHIN, answering).await;
        });
    }
}

/// Writes the version to the data folder; false on failure. The cluster state records the version
/// too, but this file is read earlier and gives an unsupported build a clearer error.
fn note(folder: &Path, version: ClusterVersion) -> bool {
    let noted = replication::folder::note_version(folder, version);
    noted
        .inspect_err(
            |error| tracing::warn!(%error, "could not write the cluster version into the data folder"),
        )
        .is_ok()
}
