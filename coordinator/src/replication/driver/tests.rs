//! Tests a leadership that ends just as the driver hands an entry to Raft.

use super::*;
use crate::engine::Engine;
use crate::replication::data_dir::log::simulated::SimulatedDisk;
use crate::replication::data_dir::log::{LogOptions, RaftLog};
use crate::replication::tests::toy::{Toy, command};
use crate::replication::{
    Applier, LogStore, MemoryStoreFactory, RaftTransport, Snapshots, StateMachine, SystemClocks,
    TypeConfig,
};
use crate::sled_store::MemoryStore;
use lote_core::state::{Cluster, Reply};
use openraft::raft::AppendEntriesRequest;
use openraft::{ServerState, Vote};

type PendingReply = tokio::task::JoinHandle<Result<Reply, Unavailable>>;

/// Raft with one member, and a driver that the test steps manually.
struct Rig {
    driver: RaftDriver<TypeConfig>,
    raft: Raft<TypeConfig>,
    toy: Arc<Toy>,
    engine: Engine,
    queue: mpsc::Receiver<DriverRequest>,
    _folder: tempfile::TempDir,
}

async fn rig() -> Rig {
    let folder = tempfile::tempdir().unwrap();
    let log =
        Arc::new(RaftLog::open(Arc::new(SimulatedDisk::new()), &LogOptions::default()).unwrap());
    let toy = Arc::new(Toy::new());
    let snapshots = Snapshots::open(folder.path()).unwrap();
    let applier = Applier::open(toy.clone(), Box::new(MemoryStoreFactory), snapshots).unwrap();
    let view = applier.view();
    let (machine, _thread) = StateMachine::on_thread(applier).unwrap();
    let settings = Arc::new(openraft::Config::default().validate().unwrap());
    let network = RaftTransport::new(1, None);
    let raft = Raft::new(1, settings, network, LogStore::new(log), machine).await.unwrap();
    raft.initialize(std::collections::BTreeMap::from([(1, RaftMember::default())])).await.unwrap();
    raft.wait(Some(Duration::from_secs(20))).state(ServerState::Leader, "lead").await.unwrap();
    let driver = RaftDriver::new(DriverParts {
        raft: raft.clone(),
        clock: ClockCore::new(Timestamp(0)),
        time: Arc::new(SystemClocks::default()),
        position: view.position(),
        replayed: 0,
        links: None,
        forwarded: mpsc::channel(1).1,
        leadership: watch::channel(Leadership::default()).0,
        give_up_after: NO_LEADER_TIMEOUT,
    });
    let (engine, queue) = Engine::new(Cluster::new(), Arc::new(MemoryStore::new()));
    Rig { driver, raft, toy, engine, queue, _folder: folder }
}

impl Rig {
    /// Gives the driver a proposal that is valid only in `term`, if set.
    async fn ask(&mut self, term: Option<u64>, name: &'static str) -> PendingReply {
        let engine = match term {
            Some(term) => {
                let (_, leads) = watch::channel(Leadership { term, leader: None, is_ours: true });
                self.engine.in_term(term, leads, true)
            }
            None => self.engine.clone(),
        };
        let asked = tokio::spawn(async move { engine.propose_command(command(name)).await });
        let request = self.queue.recv().await.unwrap();
        self.driver.enqueue(request);
        asked
    }

    /// Lets another member lead briefly, then re-elects this member.
    async fn elect_again(&self) {
        let metrics = self.raft.metrics().borrow().clone();
        let term = metrics.current_term;
        let heard = AppendEntriesRequest {
            vote: Vote::new_committed(term + 1, 2),
            prev_log_id: metrics.last_applied,
            entries: Vec::new(),
            leader_commit: None,
        };
        // A sole voter would elect itself at the next tick, before it is seen as a follower.
        self.raft.runtime_config().elect(false);
        self.raft.append_entries(heard).await.unwrap();
        let within = Some(Duration::from_secs(20));
        self.raft.wait(within).state(ServerState::Follower, "be deposed").await.unwrap();
        self.raft.trigger().elect().await.unwrap();
        let is_elected = |metrics: &openraft::RaftMetrics<MemberId, RaftMember>| {
            metrics.state == ServerState::Leader && metrics.current_term > term + 1
        };
        self.raft.wait(within).metrics(is_elected, "be elected again").await.unwrap();
    }

    /// Completes the batch in flight, and answers its callers.
    async fn land(&mut self) {
        let landed = (&mut self.driver.batch_in_flight.as_mut().unwrap().result).await;
        self.driver.on_batch_result(landed);
        let mut position = self.driver.parts.position.clone();
        let index = self.driver.pending_replies.iter().map(|due| due.index).max().unwrap_or(0);
        let reached = *position.wait_for(|position| position.has_reached(index)).await.unwrap();
        self.driver.send_applied_replies(reached);
    }
}

#[tokio::test]
async fn the_same_member_elected_again_in_between_changes_nothing_for_its_old_term() {
    let mut rig = rig().await;
    let before = rig.raft.server_metrics().borrow().clone();
    let (term, me) = elected_term(&before).unwrap();
    rig.driver.announced = Some((term, me));
    let reached = *rig.driver.parts.position.borrow();

    let fits = rig.ask(Some(term), "in its term").await;
    rig.driver.advance(&before, reached);
    tokio::time::timeout(Duration::from_secs(20), rig.land()).await.unwrap();
    assert_eq!(fits.await.unwrap(), Ok(Ok(lote_core::state::CommandOutcome::Done)));

    let fenced = rig.ask(Some(term), "of the old term").await;
    let free = rig.ask(None, "of any term").await;
    // The driver still has Raft's metrics from before the election, so the driver's own check of
    // the term accepts both proposals.
    rig.elect_again().await;
    rig.driver.advance(&before, reached);
    assert!(rig.driver.proposals.is_empty() && rig.driver.batch_in_flight.is_some());
    tokio::time::timeout(Duration::from_secs(20), rig.land()).await.unwrap();
    assert_eq!(fenced.await.unwrap(), Err(Unavailable::NoQuorum));
    assert_eq!(free.await.unwrap(), Ok(Ok(lote_core::state::CommandOutcome::Done)));
    let counted: Vec<String> = rig.toy.counts().into_keys().collect();
    assert_eq!(counted, ["in its term", "of any term"]);
    rig.raft.shutdown().await.unwrap();
}
