//! Cluster membership: connects the replicated state to the components that have to find a member.
//!
//! [`OwnMember`] describes this coordinator's own membership. [`MemberPublisher`] copies the
//! state's member list to the [`MemberDirectory`] on every coordinator, leader or not.
//! [`CoordinatorRoster`] tells Raft on the leader which coordinators the cluster should have.
//! `MemberPublisher` and `CoordinatorRoster` only read the state and own no data.

use crate::chunks::peer_coordinators::{
    self, LeavingCoordinators, PeerCoordinators, PeerCoordinatorsFn,
};
use crate::clock;
use crate::engine::{Engine, Unavailable};
use crate::leadership::Leadership;
use crate::membership::discovery::{DirectoryPublisher, MemberDirectory};
use crate::replication::membership::Roster;
use crate::replication::{self, MemberId, Replica, StartMode};
use futures::future::BoxFuture;
use lote_core::state::persistence::keys;
use lote_core::state::{
    Action, AdmissionRequest, Cluster, ClusterSettings, CoordinatorEndpoints, MemberRecord,
    MembershipCode, Refusal, RefusalCode, ReplacementMode, Reply, StateEvent,
};
use lote_shared::network::{Network, PeerId, PeerRole};
use lote_shared::protocol_io::members::Member;
use lote_types::model::{AccountId, MemberRole};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Interval at which the member list is polled. Events alone are not enough, because installing a
/// snapshot produces none.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How many recently removed workers are remembered, so that they can be told of their removal.
const REMOVED_MAX: usize = 256;
/// Delay before this coordinator retries its registration.
const ANNOUNCE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the removal of a coordinator waits for the previous removal to finish.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between retries while the cluster state is not ready for a membership change.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the coordinator cannot be a member of this cluster: {0}")]
    Refused(#[from] Refusal),
    #[error("the coordinator could not write to the cluster's state during startup: {0}")]
    Unavailable(#[from] Unavailable),
}

/// Converts a member's role to the network layer's role type.
pub fn network_role(role: MemberRole) -> PeerRole {
    match role {
        MemberRole::Coordinator => PeerRole::Coordinator,
        MemberRole::Worker => PeerRole::Worker,
    }
}

/// The information that a coordinator received when it joined.
#[derive(Debug, Clone)]
pub struct JoinInfo {
    /// The joined coordinator's Raft member number.
    pub member: MemberId,
    pub coordinators: Vec<Member>,
}

/// This coordinator's own identity and addresses as a member of the cluster.
#[derive(Debug, Clone)]
pub struct OwnMember {
    member: Member,
    name: String,
    endpoints: CoordinatorEndpoints,
    joined: Option<JoinInfo>,
}

impl OwnMember {
    /// Creates this coordinator's member description. `addresses` are the addresses at which other
    /// members connect to it.
    pub fn new(
        peer: PeerId,
        name: String,
        addresses: Vec<String>,
        endpoints: CoordinatorEndpoints,
        joined: Option<JoinInfo>,
    ) -> OwnMember {
        let storage = Some(endpoints.blob.clone());
        let member =
            Member { peer: peer.to_string(), role: PeerRole::Coordinator, addresses, storage };
        OwnMember { member, name, endpoints, joined }
    }

    /// Returns the members to use until the state is available: this coordinator, and the members
    /// that it received when it joined.
    pub fn known(&self) -> Vec<Member> {
        let peers = self.joined.iter().flat_map(|joined| joined.coordinators.clone());
        std::iter::once(self.member.clone()).chain(peers).collect()
    }

    pub fn start(&self) -> StartMode {
        match &self.joined {
            Some(joined) => StartMode::Join { member: joined.member },
            None => StartMode::Found {
                me: replication::RaftMember {
                    peer: self.member.peer.clone(),
                    addresses: self.member.addresses.clone(),
                },
            },
        }
    }

    pub fn admission(&self) -> AdmissionRequest {
        AdmissionRequest {
            peer: self.member.peer.clone(),
            role: MemberRole::Coordinator,
            name: self.name.clone(),
            addresses: self.member.addresses.clone(),
            endpoints: Some(self.endpoints.clone()),
            machine: lote_shared::machine_id::hash(),
            replaces: None,
        }
    }
}

/// The initial account, settings and members of a new cluster.
#[derive(Debug, Clone)]
pub struct InitialClusterSetup {
    /// The name of the first account, and its key.
    pub account: (String, Vec<u8>),
    /// Settings of a cluster that other machines can join; `None` for an embedded cluster.
    pub settings: Option<ClusterSettings>,
    /// Members that are admitted without a token.
    pub admit: Vec<AdmissionRequest>,
}

/// Initialises the cluster: records its settings and first account, and admits this coordinator and
/// `setup.admit`. Runs at every start of a coordinator that is the only voter; later runs only
/// update changed addresses. `sole_voter` is that voter's Raft id. If the state does not record
/// this id for this coordinator, the state is new or predates the cluster's recovery.
pub(crate) async fn initialise_cluster(
    engine: &Engine,
    own_member: &OwnMember,
    setup: &InitialClusterSetup,
    sole_voter: Option<MemberId>,
) -> Result<(), Error> {
    let (name, key) = setup.account.clone();
    let account = Action::AccountAdd { name, keys: vec![key] };
    if let Err(refusal) = propose_with_retry(engine, account).await? {
        tracing::warn!(reason = ?refusal.reason(), "could not create the first account");
    }

    if let Some(settings) = &setup.settings {
        let settings = Box::new(settings.clone());
        let was_embedded = engine.read(|cluster| cluster.settings().is_none());
        propose_with_retry(engine, Action::ClusterInit { settings }).await??;
        if was_embedded {
            forget_workers(engine, &setup.admit).await?;
        }
    }

    let own = own_member.admission();
    if let Some(member) = engine.read(|cluster| founding_number(cluster, &own.peer, sole_voter)) {
        let admission = Box::new(own.clone());
        propose_with_retry(engine, Action::CoordinatorFounded { admission, member }).await??;
        if setup.settings.is_none() {
            forget_workers(engine, &setup.admit).await?;
        }
    }

    for admission in std::iter::once(&own).chain(&setup.admit) {
        let admission = Box::new(admission.clone());
        propose_with_retry(
            engine,
            Action::MemberAdmit { token: None, admission, replacing: ReplacementMode::AtOnce },
        )
        .await??;
    }
    Ok(())
}

/// The number under which the coordinator `peer` is about to replace all others; `None` if the
/// state already knows it as `sole_voter`.
pub(crate) fn founding_number(
    cluster: &Cluster,
    peer: &str,
    sole_voter: Option<MemberId>,
) -> Option<MemberId> {
    let recorded = cluster.member(peer).and_then(|record| record.member);
    if recorded == sole_voter { None } else { sole_voter }
}

/// Removes all workers except `own` from the state. Used when a cluster started by `lote up` is
/// restored or opened to other machines: workers without their folders cannot reconnect, and their
/// nodes would stay in the pools for ever.
async fn forget_workers(engine: &Engine, own: &[AdmissionRequest]) -> Result<(), Error> {
    let is_own = |peer: &str| own.iter().any(|admission| admission.peer == peer);
    let foreign_workers: Vec<String> = engine.read(|cluster| {
        let workers = cluster.members().filter(|record| record.role == MemberRole::Worker);
        workers.map(|record| record.peer.clone()).filter(|peer| !is_own(peer)).collect()
    });
    for peer in foreign_workers {
        propose_with_retry(engine, Action::MemberRemove { peer }).await??;
    }
    Ok(())
}

/// Proposes `action`, retrying while the engine's queue or the disk is full. A coordinator that
/// starts on a full disk waits for space, just like a coordinator that was running when the disk
/// filled.
pub(crate) async fn propose_with_retry(
    engine: &Engine,
    action: Action,
) -> Result<Reply, Unavailable> {
    let mut has_warned = false;
    loop {
        match engine.propose(keys::CLUSTER, action.clone()).await {
            Err(Unavailable::Busy | Unavailable::Full(_)) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        "the disk is full; this coordinator will finish starting once there is \
                         free space"
                    );
                }
            }
            result => return result,
        }
        tokio::time::sleep(ANNOUNCE_RETRY_DELAY).await;
    }
}

/// Registers this coordinator's current addresses, retrying until the leader answers.
pub async fn announce(engine: Engine, own: AdmissionRequest) {
    loop {
        let admit = Action::MemberAdmit {
            token: None,
            admission: Box::new(own.clone()),
            replacing: ReplacementMode::AtOnce,
        };
        match engine.propose(keys::CLUSTER, admit).await {
            Ok(Ok(_)) => return,
            Ok(Err(refusal)) => {
                return tracing::error!(
                    reason = ?refusal.reason(),
                    "the cluster rejected this coordinator's registration"
                );
            }
            Err(error) => tracing::debug!(%error, "could not register this coordinator; retrying"),
        }
        tokio::time::sleep(ANNOUNCE_RETRY_DELAY).await;
    }
}

/// Whether a refusal is temporary: Raft's voters are changing, so a retry may succeed shortly.
pub fn is_transient(code: RefusalCode) -> bool {
    let RefusalCode::Membership(code) = code else { return false };
    matches!(code, MembershipCode::CoordinatorLeaving | MembershipCode::NoMajority)
}

/// Proposes an action that removes a coordinator, and retries until the action is accepted. The
/// state machine refuses while a previous removal is incomplete, or if the remaining coordinators
/// would not be a majority. Returns the refusal after [`LEAVE_TIMEOUT`].
pub(crate) async fn propose_removal(engine: &Engine, action: Action) -> Result<Reply, Unavailable> {
    let deadline = clock::monotonic() + LEAVE_TIMEOUT;
    loop {
        let reply = engine.propose(keys::CLUSTER, action.clone()).await?;
        let has_to_wait = matches!(&reply, Err(refusal) if is_transient(refusal.code));
        if !has_to_wait || clock::monotonic() >= deadline {
            return Ok(reply);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Polls the local state until `predicate` holds; false on timeout.
pub async fn wait_until(
    engine: &Engine,
    timeout: Duration,
    predicate: impl Fn(&Cluster) -> bool,
) -> bool {
    let deadline = clock::monotonic() + timeout;
    loop {
        if engine.read(&predicate) {
            return true;
        }
        if clock::monotonic() >= deadline {
            return false;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Tells the leader which coordinators should be Raft members, according to the replicated state.
#[derive(Debug)]
pub struct CoordinatorRoster {
    pub engine: Engine,
    pub leadership: watch::Receiver<Leadership>,
    /// For each leaving coordinator, the number of storage chunks that still depend on it, as
    /// counted by the repair pass. `None` if no chunks are stored.
    pub farewells: Option<LeavingCoordinators>,
}

impl Roster for CoordinatorRoster {
    fn desired(&self) -> Option<BTreeMap<MemberId, replication::RaftMember>> {
        let coordinators = self.engine.read(|cluster| {
            let numbered = cluster.staying().filter_map(|record| {
                let peer = record.peer.clone();
                let addresses = record.addresses.clone();
                Some((record.member?, replication::RaftMember { peer, addresses }))
            });
            numbered.collect::<BTreeMap<_, _>>()
        });
        (!coordinators.is_empty()).then_some(coordinators)
    }

    fn leaving(&self) -> BTreeSet<MemberId> {
        self.engine.read(|cluster| cluster.leaving().filter_map(|record| record.member).collect())
    }

    fn needed(&self) -> BTreeSet<MemberId> {
        let Some(leaving) = &self.farewells else { return BTreeSet::new() };
        let is_needed = |record: &&MemberRecord| {
            record.peer.parse().is_ok_and(|peer| leaving.needed(peer) != Some(0))
        };
        self.engine.read(|cluster| {
            cluster.leaving().filter(is_needed).filter_map(|record| record.member).collect()
        })
    }

    fn left(&self, term: u64, member: MemberId) -> BoxFuture<'_, ()> {
        let leaving_peer = self.engine.read(|cluster| {
            cluster
                .leaving()
                .find(|record| record.member == Some(member))
                .map(|record| record.peer.clone())
        });

        // Make the proposal valid in this term only: a later leader checks Raft's membership
        // itself.
        let engine = self.engine.in_term(term, self.leadership.clone(), true);
        Box::pin(async move {
            let Some(peer) = leaving_peer else { return };
            match engine.propose(keys::CLUSTER, Action::CoordinatorLeft { peer }).await {
                Ok(Ok(_)) => {}
                Ok(Err(refusal)) => {
                    tracing::warn!(
                        member,
                        reason = ?refusal.reason(),
                        "could not record a coordinator's departure"
                    )
                }
                Err(error) => {
                    tracing::debug!(%error, member, "could not yet record that a coordinator left")
                }
            }
        })
    }
}

/// Returns a function that lists all coordinators except `own`. The function reads the cluster
/// state, or `directory` until the cluster state lists `own`.
pub(crate) fn peer_coordinators_fn(
    engine: Engine,
    directory: MemberDirectory,
    own: PeerId,
) -> PeerCoordinatorsFn {
    let own_text = own.to_string();
    Arc::new(move || {
        let from_state = engine.read(|cluster| {
            cluster.member(&own_text)?;
            let peers = |records: &mut dyn Iterator<Item = &MemberRecord>| -> Vec<PeerId> {
                let peers = records.filter_map(|record| record.peer.parse().ok());
                peers.filter(|peer| *peer != own).collect()
            };
            Some(PeerCoordinators {
                staying: peers(&mut cluster.staying()),
                leaving: peers(&mut cluster.leaving()),
                own_leaves: cluster.is_leaving(&own_text),
                keepers: peer_coordinators::holders_hash(cluster),
                version: Some(cluster.version()),
            })
        });
        from_state.unwrap_or_else(|| directory.other_coordinators(own).into())
    })
}

/// Publishes the state's members whenever they change, and detects another process that uses this
/// coordinator's identity.
pub struct MemberPublisher {
    engine: Engine,
    own_member: OwnMember,
    publisher: DirectoryPublisher,
    network: Network,
    replica: Weak<Replica>,
    /// Whether the state has listed this coordinator with its current addresses.
    is_listed: bool,
    /// The newest account when the list was last published.
    newest_account: Option<AccountId>,
}

impl std::fmt::Debug for MemberPublisher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("members::Keeper")
    }
}

impl MemberPublisher {
    /// Publishes the member list before returning, then keeps it up to date until the engine stops.
    pub fn start(
        engine: Engine,
        own_member: OwnMember,
        publisher: DirectoryPublisher,
        network: Network,
        replica: Weak<Replica>,
    ) -> JoinHandle<()> {
        let mut events = engine.events();
        let mut this = MemberPublisher {
            engine,
            own_member,
            publisher,
            network,
            replica,
            is_listed: false,
            newest_account: None,
        };
        this.refresh();

        tokio::spawn(async move {
            loop {
                match tokio::time::timeout(POLL_INTERVAL, events.recv()).await {
                    Ok(Ok(batch)) if !batch.contains(&StateEvent::MembersChanged) => {}
                    Ok(Ok(_) | Err(RecvError::Lagged(_))) | Err(_) => this.refresh(),
                    Ok(Err(RecvError::Closed)) => return,
                }
            }
        })
    }

    /// Publishes the member list from the cluster state. A state that lacks this coordinator is out
    /// of date, so the list received at joining is then kept.
    fn refresh(&mut self) {
        let members = self.engine.read(read_members);
        let Some(own) = members.iter().find(|member| member.peer == self.own_member.member.peer)
        else {
            return;
        };

        if *own == self.own_member.member {
            self.is_listed = true;
        } else if self.is_listed
            && let Some(replica) = self.replica.upgrade()
        {
            // Halt if this coordinator's recorded addresses have changed: another process is using
            // its identity. The other members would mistake both processes, and both disks, for one
            // member.
            let addresses = own.addresses.join(", ");
            return replica.halt(format!(
                "a second instance of this coordinator is running at {addresses} from a copy of \
                 its folder; stop one of the two instances, and never use that instance's folder \
                 again"
            ));
        }

        self.network.set_removed(self.engine.read(removed_workers).into_iter());
        for (peer, name) in self.engine.read(coordinator_names) {
            self.network.set_host_name(peer, name);
        }
        self.publisher.publish(members);

        // Workers get the accounts' storage endpoints with the list. Without a new account's, they
        // would take its storage for a foreign server.
        let newest_account = self.engine.read(|cluster| cluster.accounts().map(|(id, _)| id).max());
        if self.newest_account != newest_account {
            self.newest_account = newest_account;
            self.publisher.repeat();
        }
    }
}

/// The coordinators' names, which by default are those of their machines.
fn coordinator_names(cluster: &Cluster) -> Vec<(PeerId, String)> {
    let with_name = |record: &MemberRecord| Some((record.peer.parse().ok()?, record.name.clone()));
    cluster.coordinators().filter_map(with_name).collect()
}

/// Returns the most recently removed workers. They must be told of their removal, so that they end
/// any tasks that keep running without a lease.
fn removed_workers(cluster: &Cluster) -> Vec<PeerId> {
    let hosts = cluster.hosts().chain(cluster.forgotten_hosts());
    let mut hosts: Vec<_> = hosts.filter(|host| cluster.member(&host.peer).is_none()).collect();
    hosts.sort_by_key(|host| std::cmp::Reverse(host.changed));
    hosts.into_iter().take(REMOVED_MAX).filter_map(|host| host.peer.parse().ok()).collect()
}

fn read_members(cluster: &Cluster) -> Vec<Member> {
    // A remote's worker is in another network, so its addresses would make this machine connect to
    // whatever has them here.
    let addresses = |record: &MemberRecord| match cluster.remote_of_peer(&record.peer) {
        Some(_) => Vec::new(),
        None => record.addresses.clone(),
    };
    let member = |record: &MemberRecord| Member {
        peer: record.peer.clone(),
        role: network_role(record.role),
        addresses: addresses(record),
        storage: record.endpoints.as_ref().map(|endpoints| endpoints.blob.clone()),
    };
    cluster.members().map(member).collect()
}
