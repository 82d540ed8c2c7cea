//! A member's thread: the order of its start, its tasks, and its shutdown.

use super::apply::applier::ApplierStatus;
use super::apply::command_machine::CommandMachine;
use super::apply::state_machine::StateMachine;
use super::clock::{ClockCore, TimeSource};
use super::clock_skew::watch::{ClusterClocks, watch_clocks};
use super::cluster_clock::ClusterClock;
use super::data_dir::compaction::compact_log;
use super::data_dir::disk_space;
use super::data_dir::disk_space::WriteGate;
use super::data_dir::disk_trait::Disks;
use super::data_dir::log::RaftLog;
use super::data_dir::log_store::LogStore;
use super::data_dir::opening::{FIRST_MEMBER, OpenedDataDir, open};
use super::driver::{self, RaftDriver};
use super::openraft_types::{MemberId, RaftTypes, TypeConfig};
use super::peers::forward::{FORWARDED_MAX, ForwardedRequest, HasLost};
use super::peers::serve;
use super::peers::transport::{HEARTBEAT_INTERVAL_MS, PeerLinks, RaftTransport};
use super::replica::{Replica, halt};
use super::{Error, ReplicationConfig, StartMode, failover, stale_disk};
use crate::engine::DriverRequest;
use crate::leadership::Leadership;
use lote_shared::network::Network;
use openraft::network::RaftNetworkFactory;
use openraft::storage::RaftLogStorage;
use openraft::{Raft, SnapshotPolicy};
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc as std_mpsc};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

const FLUSH_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_FLUSH_INTERVAL: Duration = Duration::from_secs(2);

/// openraft's settings (`docs/development/dependencies.md`).
fn raft_config(config: &ReplicationConfig) -> Result<openraft::Config, Error> {
    let settings = openraft::Config {
        cluster_name: "lote".to_owned(),
        heartbeat_interval: HEARTBEAT_INTERVAL_MS,
        election_timeout_min: 1_000,
        election_timeout_max: 2_000,
        install_snapshot_timeout: 60_000,
        max_payload_entries: 64,
        replication_lag_threshold: 10 * config.keep_entries,
        snapshot_policy: config
            .snapshot_entries
            .map_or(SnapshotPolicy::Never, SnapshotPolicy::LogsSinceLast),
        max_in_snapshot_log_to_keep: config.keep_entries,
        purge_batch_size: config.keep_entries.clamp(1, 1_000),
        // Disable elections until the other members have confirmed that this disk is not an
        // outdated copy.
        enable_elect: false,
        ..openraft::Config::default()
    };
    settings.validate().map_err(|error| Error::Raft(error.to_string()))
}

/// The arguments of a member's thread.
pub struct MemberThreadArgs {
    pub config: ReplicationConfig,
    pub start: StartMode,
    pub network: Option<Network>,
    pub queue: mpsc::Receiver<DriverRequest>,
    pub time: Arc<dyn TimeSource>,
    pub disks: Arc<dyn Disks>,
}

/// The running member, and whether it is the only voter.
pub type StartResult<C = TypeConfig> = Result<(Replica<C>, bool), Error>;

/// The main function of the `lote-raft` thread.
pub fn run<M: CommandMachine>(
    args: MemberThreadArgs,
    machine: Arc<M>,
    started: oneshot::Sender<StartResult>,
) {
    let opened = open(&args.config, &args.start, &args.disks, machine.clone()).and_then(
        |(opened, applier)| {
            let failed = |source| Error::Io { path: args.config.folder.clone(), source };
            let (state_machine, apply_thread) = StateMachine::on_thread(applier).map_err(failed)?;
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(failed)?;
            Ok((opened, state_machine, apply_thread, runtime))
        },
    );
    let (
        OpenedDataDir { member, log, clock, folder: data_dir },
        state_machine,
        apply_thread,
        runtime,
    ) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            let _ = started.send(Err(error));
            return;
        }
    };

    // This channel carries no messages; closing it stops the flush thread.
    let (stop_flusher, flusher_stopped) = std_mpsc::sync_channel::<()>(0);
    let flusher = {
        let machine = machine.clone();
        let view = state_machine.view();
        std::thread::Builder::new()
            .name("lote-flush".to_owned())
            .spawn(move || flush_periodically(&*machine, &view, &flusher_stopped))
    };

    let (ended_sender, ended) = watch::channel(false);
    let log_store = LogStore::for_member(log.clone(), member);
    runtime.block_on(run_member::<TypeConfig, _, _>(
        args,
        MemberParts { member, log: log.clone(), log_store, state_machine, clock, ended },
        started,
    ));

    // Dropping the runtime drops the last handles of the state machine, which ends the applying
    // thread.
    drop(runtime);
    let _ = apply_thread.join();
    drop(stop_flusher);
    if let Ok(flusher) = flusher {
        let _ = flusher.join();
    }

    if let Err(error) = machine.store().flush() {
        tracing::warn!(
            %error,
            "could not flush the state database to disk; the missing changes will be replayed from \
             the log at the next start"
        );
    }

    drop(machine);
    log.close();
    drop(data_dir);
    let _ = ended_sender.send(true);
}

/// The parts that a running member needs.
pub struct MemberParts<M, L> {
    pub member: MemberId,
    pub log: Arc<RaftLog>,
    /// The log, wrapped for openraft.
    pub log_store: L,
    pub state_machine: StateMachine<M>,
    pub clock: ClockCore,
    /// Turns true when the folder is unlocked.
    pub ended: watch::Receiver<bool>,
}

/// Runs a member on the current runtime until it is stopped or fails. Notifies `started` once it
/// runs.
pub async fn run_member<C: RaftTypes, M: CommandMachine, L: RaftLogStorage<C>>(
    args: MemberThreadArgs,
    parts: MemberParts<M, L>,
    started: oneshot::Sender<StartResult<C>>,
) {
    run_member_with_transport(args, parts, started, |transport| transport).await;
}

/// Like [`run_member`]. openraft reaches the other members through the result of `wrap_transport`.
pub async fn run_member_with_transport<C, M, L, N>(
    args: MemberThreadArgs,
    parts: MemberParts<M, L>,
    started: oneshot::Sender<StartResult<C>>,
    wrap_transport: impl FnOnce(RaftTransport) -> N,
) where
    C: RaftTypes,
    M: CommandMachine,
    L: RaftLogStorage<C>,
    N: RaftNetworkFactory<C>,
{
    let MemberThreadArgs { config, start, network, queue, time, disks } = args;
    let MemberParts { member, log, log_store, state_machine, clock, ended } = parts;

    let view = state_machine.view();
    let links = network.map(|network| {
        Arc::new(PeerLinks::new(network, state_machine.place(), config.elsewhere.clone()))
    });

    let machine = state_machine.clone();
    let transport = wrap_transport(RaftTransport::new(member, links.clone()));
    let (raft, is_only_voter) =
        match start_raft(&config, &start, member, transport, log_store, state_machine).await {
            Ok(joined) => joined,
            Err(error) => {
                let _ = started.send(Err(error));
                return;
            }
        };

    let (stop, stopping) = watch::channel(false);
    let (leadership_sender, leadership) = watch::channel(Leadership::default());
    let (forward_sender, forwarded) = mpsc::channel(FORWARDED_MAX);
    let driver = RaftDriver::new(driver::DriverParts {
        raft: raft.clone(),
        clock,
        time: time.clone(),
        position: view.position(),
        replayed: log.state().last.map_or(0, |last| last.index),
        links: links.clone(),
        forwarded,
        leadership: leadership_sender,
        give_up_after: driver::NO_LEADER_TIMEOUT,
    });

    let (clocks_sender, clocks) = watch::channel(ClusterClocks::default());
    tokio::spawn(watch_clocks(raft.clone(), links.clone(), time.clone(), clocks_sender));
    let cluster_clock =
        ClusterClock { core: driver.clock.clone(), time: time.clone(), peers: clocks.clone() };
    let (has_space, gate) = WriteGate::new(disks, &config.folder, clocks.clone());
    let driver = driver.with_gate(gate.clone());
    tokio::spawn(gate.clone().watch_largest_file());
    tokio::spawn(compact_log(raft.clone(), log.clone(), machine.clone(), config.log_bytes.clone()));

    let (is_participating_sender, is_participating) = watch::channel(false);
    let refused_leader = serve::RefusedLeader::default();
    let (leader_reports, reports) = mpsc::channel(1);
    // Without a network the closure is dropped at once, which closes the channels that it owns.
    let serving = links.clone().map_or(Ok(()), |links| {
        let guard = serve::RequestGuard {
            gate: gate.clone(),
            links,
            is_participating,
            refused_leader: refused_leader.clone(),
            leader_reports,
            time,
        };
        serve_peers(&raft, machine, forward_sender, guard)
    });

    let participation = Participation {
        is_participating: is_participating_sender,
        refused_leader,
        raft: raft.clone(),
        gate: gate.clone(),
        has_space,
        clocks: clocks.clone(),
        links,
    };
    let runtime = tokio::runtime::Handle::current();
    let replica = Replica {
        raft: raft.clone(),
        view,
        log,
        leadership,
        clocks,
        cluster_clock,
        gate,
        runtime,
        stop,
        ended,
    };
    watch_for_stale_disk(&replica, reports, participation);

    if started.send(serving.map(|()| (replica, is_only_voter))).is_ok() {
        driver.run(queue, stopping).await;
    }
    let _ = raft.shutdown().await;
}

/// What a member needs in order to take part in Raft, once its disk is known not to be an outdated
/// copy.
struct Participation<C: RaftTypes> {
    is_participating: watch::Sender<bool>,
    refused_leader: serve::RefusedLeader,
    raft: Raft<C>,
    gate: WriteGate,
    has_space: watch::Sender<bool>,
    clocks: watch::Receiver<ClusterClocks>,
    links: Option<Arc<PeerLinks>>,
}

impl<C: RaftTypes> Participation<C> {
    fn start(self) {
        let Participation {
            is_participating,
            refused_leader,
            raft,
            gate,
            has_space,
            clocks,
            links,
        } = self;
        is_participating.send_replace(true);

        if let Some(links) = links {
            tokio::spawn(failover::watch(raft.clone(), links, clocks.clone()));
        }
        tokio::spawn(async move {
            refused_leader.deliver_heartbeat(&raft).await;
            // This enables elections while there is disk space.
            disk_space::watch_disk(raft, gate, has_space, clocks).await;
        });
    }
}

/// Spawns the task that compares this member's log with what the others remember of it. The task
/// starts `participation` if they agree, and halts the member if its disk is an outdated copy.
fn watch_for_stale_disk<C: RaftTypes>(
    replica: &Replica<C>,
    reports: mpsc::Receiver<stale_disk::LeaderReport>,
    participation: Participation<C>,
) {
    let raft = replica.raft.clone();
    let view = replica.view.clone();
    let stop = replica.stop.clone();
    let log = replica.log.clone();
    let links = participation.links.clone();

    tokio::spawn(async move {
        let participate = move || participation.start();
        let outcome = stale_disk::watch(&raft, links.as_deref(), &log, reports, participate).await;
        if let Err(reason) = outcome {
            halt(&view, &stop, reason);
        }
    });
}

/// Serves the other members and watches over the connections to them.
fn serve_peers<C: RaftTypes, M: CommandMachine>(
    raft: &Raft<C>,
    machine: StateMachine<M>,
    forward: mpsc::Sender<ForwardedRequest>,
    guard: serve::RequestGuard,
) -> Result<(), Error> {
    let links = guard.links.clone();
    let has_lost: HasLost = {
        let raft = raft.clone();
        let links = links.clone();
        Arc::new(move |member| failover::has_lost(&raft, &links, member))
    };
    serve::start(raft, machine, forward, has_lost, guard)?;

    let mut server_metrics = raft.server_metrics();
    tokio::spawn(async move {
        let mut last_membership = None;
        loop {
            let membership = server_metrics.borrow_and_update().membership_config.clone();
            if last_membership.as_ref() != Some(&membership) {
                links.set_members(membership.membership().nodes().map(|(_, member)| member));
                last_membership = Some(membership);
            }
            if server_metrics.changed().await.is_err() {
                return;
            }
        }
    });

    Ok(())
}

/// Starts Raft, and initialises the cluster if it is new. Only a sole voter stands for election at
/// once. Returns whether this member is the sole voter.
async fn start_raft<C: RaftTypes, M: CommandMachine>(
    config: &ReplicationConfig,
    start: &StartMode,
    member: MemberId,
    transport: impl RaftNetworkFactory<C>,
    log_store: impl RaftLogStorage<C>,
    state_machine: StateMachine<M>,
) -> Result<(Raft<C>, bool), Error> {
    let failed = |error: &dyn std::fmt::Display| Error::Raft(error.to_string());
    let settings = Arc::new(raft_config(config)?);
    let raft = Raft::new(member, settings, transport, log_store, state_machine)
        .await
        .map_err(|error| failed(&error))?;

    let is_initialized = raft.is_initialized().await.map_err(|error| failed(&error))?;
    match start {
        // Only the first member initialises a cluster. A member with another number waits to be
        // added.
        StartMode::Found { me } if !is_initialized && member == FIRST_MEMBER => {
            let members = BTreeMap::from([(member, me.clone())]);
            raft.initialize(members).await.map_err(|error| failed(&error))?;
            return Ok((raft, true));
        }
        _ => {}
    }

    // Ask Raft directly, because its metrics may lag.
    let is_only_voter = raft
        .with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([member]))
        .await
        .map_err(|error| failed(&error))?;
    if is_only_voter {
        // A sole voter starts the election without waiting for a timeout. If it already leads, Raft
        // ignores the call.
        raft.trigger().elect().await.map_err(|error| failed(&error))?;
    }

    Ok((raft, is_only_voter))
}

/// Flushes the store twice a second while new entries are applied. Stops when the sender of `end`
/// is dropped.
fn flush_periodically(
    machine: &impl CommandMachine,
    view: &ApplierStatus,
    end: &std_mpsc::Receiver<()>,
) {
    let mut flushed = None;
    let mut is_logged = false;
    let mut interval = FLUSH_INTERVAL;
    while end.recv_timeout(interval) == Err(std_mpsc::RecvTimeoutError::Timeout) {
        let applied = view.applied().index();
        interval = if applied == flushed { IDLE_FLUSH_INTERVAL } else { FLUSH_INTERVAL };
        if applied == flushed {
            continue;
        }

        match machine.store().flush() {
            Ok(()) => {
                flushed = applied;
                is_logged = false;
            }
            // The failure may last for hours, so it is logged once.
            Err(_) if is_logged => {}
            Err(error) => {
                tracing::warn!(%error, "could not flush the state database to disk; trying again");
                is_logged = true;
            }
        }
    }
}
