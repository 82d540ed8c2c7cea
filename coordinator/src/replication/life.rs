//! A member's thread: the order of its start, its tasks, and its shutdown.

use super::apply::applier::View;
use super::apply::machine::Machine;
use super::apply::state_machine::StateMachine;
use super::clock::{ClockCore, Time};
use super::driver::{self, Driver};
use super::folder::disks::Disks;
use super::folder::housekeeping::keep_log_short;
use super::folder::log::Log;
use super::folder::log_store::LogStore;
use super::folder::opening::{FIRST_MEMBER, Opened, open};
use super::folder::room;
use super::folder::room::Gate;
use super::peers::forward::{FORWARDED_MAX, Forwarded, HasLost};
use super::peers::serve;
use super::peers::transport::{Links, Transport};
use super::replica::{Replica, halt};
use super::skew::watch::{Clocks, watch_clocks};
use super::types::{MemberId, TypeConfig, Types};
use super::{Config, Error, Start, failover, witness};
use crate::engine::Request;
use crate::leadership::Leadership;
use lote_shared::network::Network;
use openraft::storage::RaftLogStorage;
use openraft::{Raft, SnapshotPolicy};
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc as std_mpsc};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

const FLUSH_EVERY: Duration = Duration::from_millis(500);

/// openraft's settings (`docs/development/dependencies.md`).
fn raft_config(config: &Config) -> Result<openraft::Config, Error> {
    let settings = openraft::Config {
        cluster_name: "lote".to_owned(),
        heartbeat_interval: 250,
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
pub struct Life {
    pub config: Config,
    pub start: Start,
    pub network: Option<Network>,
    pub queue: mpsc::Receiver<Request>,
    pub time: Arc<dyn Time>,
    pub disks: Arc<dyn Disks>,
}

/// The running member, and whether it is the only voter.
pub type Started<C = TypeConfig> = Result<(Replica<C>, bool), Error>;

/// The main function of the `lote-raft` thread.
pub fn run<M: Machine>(life: Life, machine: Arc<M>, started: oneshot::Sender<Started>) {
    let opened = open(&life.config, &life.start, &life.disks, machine.clone()).and_then(
        |(opened, applier)| {
            let failed = |source| Error::Io { path: life.config.folder.clone(), source };
            let (state_machine, applying) = StateMachine::on_thread(applier).map_err(failed)?;
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(failed)?;
            Ok((opened, state_machine, applying, runtime))
        },
    );
    let (Opened { member, log, clock, folder }, state_machine, applying, runtime) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            let _ = started.send(Err(error));
            return;
        }
    };

    // This channel carries no messages; closing it stops the flush thread.
    let (flush_end, flushing) = std_mpsc::sync_channel::<()>(0);
    let flusher = {
        let machine = machine.clone();
        let view = state_machine.view();
        std::thread::Builder::new()
            .name("lote-flush".to_owned())
            .spawn(move || flush_now_and_then(&*machine, &view, &flushing))
    };

    let (end, ended) = watch::channel(false);
    let log_store = LogStore::of_member(log.clone(), member);
    runtime.block_on(live::<TypeConfig, _, _>(
        life,
        Parts { member, log: log.clone(), log_store, state_machine, clock, ended },
        started,
    ));

    // Dropping the runtime drops the last handles of the state machine, which ends the applying
    // thread.
    drop(runtime);
    let _ = applying.join();
    drop(flush_end);
    if let Ok(flusher) = flusher {
        let _ = flusher.join();
    }

    if let Err(error) = machine.store().flush() {
        tracing::warn!(
            %error,
            "could not flush the stored state; the next start replays the missing changes from the log"
        );
    }

    drop(machine);
    log.close();
    drop(folder);
    let _ = end.send(true);
}

/// The parts that a running member needs.
pub struct Parts<M, L> {
    pub member: MemberId,
    pub log: Arc<Log>,
    /// The log, wrapped for openraft.
    pub log_store: L,
    pub state_machine: StateMachine<M>,
    pub clock: ClockCore,
    /// Turns true when the folder is unlocked.
    pub ended: watch::Receiver<bool>,
}

/// Runs a member on the current runtime until it is stopped or fails. Notifies `started` once it
/// runs.
pub async fn live<C: Types, M: Machine, L: RaftLogStorage<C>>(
    life: Life,
    parts: Parts<M, L>,
    started: oneshot::Sender<Started<C>>,
) {
    let Life { config, start, network, queue, time, disks } = life;
    let Parts { member, log, log_store, state_machine, clock, ended } = parts;

    let view = state_machine.view();
    let links = network.map(|network| {
        Arc::new(Links::new(network, state_machine.place(), config.elsewhere.clone()))
    });

    let machine = state_machine.clone();
    let (raft, is_only_voter) =
        match join(&config, &start, member, links.clone(), log_store, state_machine).await {
            Ok(joined) => joined,
            Err(error) => {
                let _ = started.send(Err(error));
                return;
            }
        };

    let (stop, stopping) = watch::channel(false);
    let (publish, leadership) = watch::channel(Leadership::default());
    let (forward, forwarded) = mpsc::channel(FORWARDED_MAX);
    let driver = Driver::new(driver::Parts {
        raft: raft.clone(),
        clock,
        time: time.clone(),
        position: view.position(),
        replayed: log.state().last.map_or(0, |last| last.index),
        links: links.clone(),
        forwarded,
        leadership: publish,
        give_up_after: driver::GIVE_UP_AFTER,
    });

    let (tell_clocks, clocks) = watch::channel(Clocks::default());
    tokio::spawn(watch_clocks(raft.clone(), links.clone(), time.clone(), tell_clocks));
    let (has_room, gate) = Gate::new(disks.clone(), &config.folder, clocks.clone());
    let driver = driver.with_gate(gate.clone());
    tokio::spawn(gate.clone().watch_largest());

    let (take_part, takes_part) = watch::channel(false);
    let (tell, told) = mpsc::channel(1);
    tokio::spawn(keep_log_short(
        raft.clone(),
        log.clone(),
        machine.clone(),
        config.log_bytes.clone(),
    ));

    let meeting = links.clone().map_or(Ok(()), |links| {
        let gate = gate.clone();
        meet_others(
            &raft,
            machine,
            forward,
            serve::Guard { gate, links, takes_part, told: tell, time },
        )
    });

    let begin = {
        let raft = raft.clone();
        let links = links.clone();
        let folder = config.folder.clone();
        let clocks = clocks.clone();
        move || {
            take_part.send_replace(true);
            // This task enables elections while there is disk space.
            tokio::spawn(room::watch_disk(raft.clone(), disks, folder, has_room, clocks.clone()));
            links.map(|links| tokio::spawn(failover::watch(raft, links, clocks)));
        }
    };

    tokio::spawn({
        let raft = raft.clone();
        let view = view.clone();
        let stop = stop.clone();
        let log = log.clone();
        async move {
            if let Err(why) = witness::watch(&raft, links.as_deref(), &log, told, begin).await {
                halt(&view, &stop, why);
            }
        }
    });

    let runtime = tokio::runtime::Handle::current();
    let replica =
        Replica { raft: raft.clone(), view, log, leadership, clocks, gate, runtime, stop, ended };
    if started.send(meeting.map(|()| (replica, is_only_voter))).is_ok() {
        driver.run(queue, stopping).await;
    }

    let _ = raft.shutdown().await;
}

/// Serves the other members and watches over the connections to them.
fn meet_others<C: Types, M: Machine>(
    raft: &Raft<C>,
    machine: StateMachine<M>,
    forward: mpsc::Sender<Forwarded>,
    guard: serve::Guard,
) -> Result<(), Error> {
    let links = guard.links.clone();
    let has_lost: HasLost = {
        let raft = raft.clone();
        let links = links.clone();
        Arc::new(move |member| failover::has_lost(&raft, &links, member))
    };
    serve::start(raft, machine, forward, has_lost, guard)?;

    let mut server = raft.server_metrics();
    tokio::spawn(async move {
        let mut known = None;
        loop {
            let membership = server.borrow_and_update().membership_config.clone();
            if known.as_ref() != Some(&membership) {
                links.set_members(membership.membership().nodes().map(|(_, member)| member));
                known = Some(membership);
            }
            if server.changed().await.is_err() {
                return;
            }
        }
    });

    Ok(())
}

/// Starts Raft, and initialises the cluster if it is new. Only a sole voter stands for election at
/// once. Returns whether this member is the sole voter.
async fn join<C: Types, M: Machine>(
    config: &Config,
    start: &Start,
    member: MemberId,
    links: Option<Arc<Links>>,
    log_store: impl RaftLogStorage<C>,
    state_machine: StateMachine<M>,
) -> Result<(Raft<C>, bool), Error> {
    let failed = |error: &dyn std::fmt::Display| Error::Raft(error.to_string());
    let settings = Arc::new(raft_config(config)?);
    let transport = Transport::new(member, links);
    let raft = Raft::new(member, settings, transport, log_store, state_machine)
        .await
        .map_err(|error| failed(&error))?;

    let is_initialized = raft.is_initialized().await.map_err(|error| failed(&error))?;
    match start {
        // Only the first member initialises a cluster. A member with another number waits to be
        // added.
        Start::Found { me } if !is_initialized && member == FIRST_MEMBER => {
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

/// Flushes the store twice a second if new entries were applied. Stops when the sender of `end` is
/// dropped.
fn flush_now_and_then(machine: &impl Machine, view: &View, end: &std_mpsc::Receiver<()>) {
    let mut flushed = None;
    let mut is_told = false;
    while end.recv_timeout(FLUSH_EVERY) == Err(std_mpsc::RecvTimeoutError::Timeout) {
        let applied = view.applied().index();
        if applied == flushed {
            continue;
        }

        match machine.store().flush() {
            Ok(()) => (flushed, is_told) = (applied, false),
            // The failure may last for hours, so it is logged once.
            Err(_) if is_told => {}
            Err(error) => {
                tracing::warn!(%error, "the store could not be flushed; it is tried again");
                is_told = true;
            }
        }
    }
}
