//! The last phase of a run: a member returns behind a link of little bandwidth. It must catch up in
//! about the time that the link needs, and the others must keep their leader.

use super::SETTLE_TIMEOUT;
use super::client::RaftClients;
use super::cluster::RaftCluster;
use super::member::SNAPSHOT_ENTRIES;
use crate::world::TraceSource;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::time::timeout;

/// Half a megabit a second.
const RATE_MIN: NonZeroU32 = NonZeroU32::new(62_500).expect("not zero");
const LARGE_JOBS: u64 = 5;
/// Close to the size limit of a command.
const LARGE_JOB_BYTES: usize = 250_000;
/// Long enough for elections to end, and for the leader to discard the start of its log.
const QUIET_TIME: Duration = Duration::from_secs(10);
/// The time for connecting, and for the jobs besides the large ones.
const EXTRA_TIME: Duration = Duration::from_secs(10);

/// How much the member misses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backlog {
    /// A few entries, which the leader usually still has in its log.
    Entries,
    /// So many entries that the leader has to send a snapshot.
    Snapshot,
}

impl Backlog {
    /// Half of the seeds skip this phase, because it takes long.
    pub fn for_seed(seed: u64) -> Option<Backlog> {
        match seed % 4 {
            0 => Some(Backlog::Entries),
            1 => Some(Backlog::Snapshot),
            _ => None,
        }
    }

    fn small_jobs(self) -> u64 {
        match self {
            Backlog::Entries => 0,
            Backlog::Snapshot => SNAPSHOT_ENTRIES + 20,
        }
    }
}

pub async fn check_catching_up(cluster: &mut RaftCluster, clients: &RaftClients, backlog: Backlog) {
    let world = &clients.site.world;
    let mut rng = world.random.stream("slow link", &[]);

    tokio::time::sleep(QUIET_TIME).await;
    let member = cluster.follower().expect("a cluster has several members");
    cluster.crash(member, false);

    let writing = async {
        for number in 0..LARGE_JOBS + backlog.small_jobs() {
            let bytes = if number < LARGE_JOBS { LARGE_JOB_BYTES } else { 0 };
            clients.add_padded_job(&mut rng, number, bytes).await;
        }
    };
    if timeout(SETTLE_TIMEOUT, writing).await.is_err() {
        return world.report_violation("everything_finishes", cluster.describe_status());
    }
    tokio::time::sleep(QUIET_TIME).await;

    let factor = NonZeroU32::new(1 << rng.below(3)).expect("a power of two");
    let rate = RATE_MIN.saturating_mul(factor);
    world.trace(TraceSource::World, "slow link", &rate.get().to_le_bytes(), || {
        format!("member {member} needs {backlog:?} at {rate} bytes a second")
    });
    let term = cluster.term();
    let returned_ms = world.now_ms();
    clients.site.conditions.throttle(member, rate);
    cluster.start(member);

    // The leader may send some entries twice while it searches for the end of the member's log.
    let transfer_time = Duration::from_secs(LARGE_JOBS * LARGE_JOB_BYTES as u64) / rate.get();
    if timeout(2 * transfer_time + EXTRA_TIME, cluster.wait_until_caught_up()).await.is_err() {
        world.report_violation("slow_member_catches_up", cluster.describe_status());
    } else if cluster.term() != term {
        world.report_violation("slow_member_causes_no_election", cluster.describe_status());
    }
    clients.site.conditions.clear();

    // The leader learns of the snapshot's arrival a moment after the member has installed it.
    tokio::time::sleep(Duration::from_secs(1)).await;
    if backlog == Backlog::Snapshot
        && world.is_clean()
        && !world.has_received_snapshot_since(member, returned_ms)
    {
        let message = format!("member {member} has caught up from the log");
        world.report_violation("slow_member_gets_a_snapshot", message);
    }
}
