//! The steps of a coordinator's start that make it a member: it starts its network, admits the
//! other members, and records itself in the cluster's state.

use super::StartContext;
use crate::background::BackgroundTasks;
use crate::chunks::peer_coordinators::LeavingCoordinators;
use crate::hold_after_restore;
use crate::membership::discovery;
use crate::membership::discovery::{DirectoryPublisher, MemberDirectory};
use crate::membership::join;
use crate::membership::members;
use crate::membership::members::{
    CoordinatorRoster, InitialClusterSetup, MemberPublisher, OwnMember,
};
use crate::membership::replaced_coordinators;
use crate::membership::replaced_coordinators::OldCoordinator;
use crate::membership::version_upgrade::VersionTracker;
use crate::service::{CoordinatorConfig, Error};
use futures::future::BoxFuture;
use lote_core::state::CoordinatorEndpoints;
use lote_shared::network::{
    DiscoveryMode, Multiaddr, Network, NetworkConfig, PeerIdentity, multiaddr,
};
use std::sync::Arc;
use tokio::task::JoinHandle;

/// Starts libp2p with the identity in the data folder, which the first start creates.
pub(super) async fn start_network(config: &CoordinatorConfig) -> Result<Network, Error> {
    let identity = PeerIdentity::load_or_create(&config.data_dir.join("identity"))?;
    let listen = multiaddr(&config.p2p_bind.ip().to_string(), config.p2p_bind.port());
    let network_config = NetworkConfig {
        discover: config.discover,
        discovery_mode: DiscoveryMode::Coordinator,
        ..NetworkConfig::new(identity, vec![listen])
    };
    Ok(Network::start(network_config).await?)
}

/// The name and addresses by which the other members know this coordinator.
pub(super) fn describe_own_member(
    config: &CoordinatorConfig,
    network: &Network,
    endpoints: &CoordinatorEndpoints,
) -> OwnMember {
    let name = match &config.joinable {
        Some(joinable) => joinable.name.clone(),
        None => "coordinator".to_owned(),
    };
    let addresses = match &config.joinable {
        Some(joinable) => joinable.p2p_addresses(&network.addresses()),
        None => network.addresses().iter().map(Multiaddr::to_string).collect(),
    };
    OwnMember::new(network.peer(), name, addresses, endpoints.clone(), config.joined.clone())
}

/// The list of the cluster's members, and the handle that updates it.
pub(super) struct Discovery {
    pub directory: MemberDirectory,
    /// `None` if a test supplies the directory.
    pub publisher: Option<DirectoryPublisher>,
}

impl Discovery {
    /// Begins with the members that are known without the cluster's state.
    pub(super) fn new(own_member: &OwnMember, scripted: Option<MemberDirectory>) -> Discovery {
        if let Some(directory) = scripted {
            return Discovery { directory, publisher: None };
        }

        let (publisher, directory) = MemberDirectory::new(own_member.known());
        Discovery { directory, publisher: Some(publisher) }
    }

    /// Lets the listed members connect, and follows later changes of the list. Call this before
    /// Raft starts, because the members may connect immediately.
    pub(super) fn admit_members(&self, network: &Network, background: &BackgroundTasks) {
        discovery::apply(network, &self.directory.members());
        let following = discovery::sync_network(network.clone(), self.directory.clone());
        background.spawn("admitting members", following);
    }
}

/// The commands that have to follow the upgrade of the cluster, and precede its first session.
pub(super) type Preparation = BoxFuture<'static, Result<(), Error>>;

/// Records this coordinator and its addresses in the cluster's state.
pub(super) async fn register(
    context: &StartContext,
    own_member: &OwnMember,
    versions: &VersionTracker,
) -> Result<Preparation, Error> {
    // A member that leads this early is the only voter, so it initialises the cluster.
    let is_only_voter = context.replica.leadership().borrow().is_ours;
    if is_only_voter {
        return initialise_cluster(context, own_member, versions).await;
    }

    tokio::spawn(members::announce(context.engine.clone(), own_member.admission()));
    Ok(Box::pin(async { Ok(()) }))
}

/// Proposes the commands with which the only voter starts. In a new cluster, these are the first
/// commands.
async fn initialise_cluster(
    context: &StartContext,
    own_member: &OwnMember,
    versions: &VersionTracker,
) -> Result<Preparation, Error> {
    let StartContext { config, engine, replica, .. } = context;

    let settings = config.joinable.as_ref().map(|joinable| &joinable.settings);
    let undecided =
        join::open_embedded_cluster::workers_without_trust_decision(engine, &config.admit);
    let setup = InitialClusterSetup {
        account: (config.account_name.clone(), config.account_key.clone()),
        settings: if config.is_embedded() { None } else { settings.cloned() },
        admit: config.admit.clone(),
    };
    record_replaced_coordinators(context)?;
    members::initialise_cluster(engine, own_member, &setup, replica.only_voter()).await?;

    // A single-coordinator cluster starts at the newest supported cluster version, unless an
    // operator has put upgrades on hold.
    versions.raise().await;

    let engine = engine.clone();
    let data_dir = config.data_dir.clone();
    let is_embedded = config.is_embedded();
    let settings = settings.cloned();
    Ok(Box::pin(async move {
        hold_after_restore::hold_if_marked(&engine, &data_dir).await?;
        if is_embedded {
            join::open_embedded_cluster::prepare(&engine, undecided, settings.as_ref()).await?;
        }
        Ok(())
    }))
}

/// Writes down the other coordinators, if this start is about to drop them from the state.
fn record_replaced_coordinators(context: &StartContext) -> Result<(), Error> {
    let own_peer = context.network.peer().to_string();
    let sole_voter = context.replica.only_voter();
    let dropped = context.engine.read(|cluster| {
        members::founding_number(cluster, &own_peer, sole_voter)?;
        let others = cluster.coordinators().filter(|member| member.peer != own_peer);
        Some(others.map(OldCoordinator::from).collect())
    });

    let Some(dropped) = dropped else { return Ok(()) };
    replaced_coordinators::record(&context.config.data_dir, dropped, crate::clock::wall())
}

/// Makes Raft's members follow the coordinators in the cluster's state. Returns the counts in which
/// the repair of chunks records whether a leaving coordinator is still needed.
///
/// Do not call this before [`register`]: after a recovery, the state still names members that Raft
/// must not contact.
pub(super) fn keep_raft_members(context: &StartContext) -> LeavingCoordinators {
    let leaving = LeavingCoordinators::default();
    context.replica.keep_membership(CoordinatorRoster {
        engine: context.engine.clone(),
        leadership: context.replica.leadership(),
        farewells: Some(leaving.clone()),
    });
    leaving
}

/// Starts the task that copies the members from the cluster's state to the directory, unless a test
/// supplies the directory.
pub(super) fn publish(
    context: &StartContext,
    own_member: OwnMember,
    publisher: Option<DirectoryPublisher>,
) -> Option<JoinHandle<()>> {
    let publisher = publisher?;
    Some(MemberPublisher::start(
        context.engine.clone(),
        own_member,
        publisher,
        context.network.clone(),
        Arc::downgrade(&context.replica),
    ))
}
