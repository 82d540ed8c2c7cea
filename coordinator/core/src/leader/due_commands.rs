//! Commands that the leader must propose on its own: for passed deadlines, due retries, and the
//! next steps of long operations.

use crate::state::command::Precondition;
use crate::state::persistence::keys::CLUSTER;
use crate::state::{Action, Cluster, Deadline};
use lote_types::model::{AccountId, JobKey, Timestamp};

/// Maximum number of retries in one command, and of other commands that one check returns.
const BATCH_MAX: usize = 500;

/// Returns the commands to propose now. Each [`Action::Continue`] runs one step of a long
/// operation. The next step is due only after the previous step is applied, so that other commands
/// can run in between.
pub fn commands(now: Timestamp, cluster: &Cluster) -> Vec<(AccountId, Action)> {
    let mut commands: Vec<(AccountId, Action)> =
        cluster.cursors().map(|cursor| (CLUSTER, Action::Continue { cursor })).collect();

    let account_of = |job: JobKey| cluster.job(job).map_or(CLUSTER, |job| job.account);
    let mut retries = Vec::new();
    for (at, deadline) in deadlines(cluster) {
        if at > now || commands.len() > BATCH_MAX || retries.len() >= BATCH_MAX {
            break;
        }

        match deadline {
            Deadline::JobWallClock(job) => {
                commands.push((account_of(job), Action::JobExpire { job }))
            }
            Deadline::JobEmptyGrace(job) => {
                commands.push((account_of(job), Action::JobCheckComplete { job }));
            }
            Deadline::Preparations(job) => {
                commands.push((account_of(job), Action::PreparationsRemove { job }));
            }
            Deadline::JobEnable(job) => commands.extend(cluster.job(job).map(|job| {
                let condition = Precondition::default();
                (job.account, Action::JobEnable { job: job.id.clone(), condition })
            })),
            Deadline::Drain(host) => commands.push((CLUSTER, Action::HostDrainDue { host })),
            Deadline::ForgetHost(host) => commands.push((CLUSTER, Action::HostForgetDue { host })),
            Deadline::JobBegin(job) => commands.push((account_of(job), Action::JobBegin { job })),
            Deadline::Retry(task) => retries.push(task),
            Deadline::Schedule(schedule) => {
                commands.push((CLUSTER, Action::ScheduleCheck { schedule }))
            }
        }
    }

    if !retries.is_empty() {
        commands.push((CLUSTER, Action::RetryDue { tasks: retries }));
    }
    commands
}

/// Returns the deadlines. While ages lag behind the cluster's time, omits the deletions that the
/// state's last command has not made due.
fn deadlines(cluster: &Cluster) -> impl Iterator<Item = (Timestamp, Deadline)> {
    let age_clock = cluster.age_clock();
    let do_ages_lag = age_clock < cluster.clock();

    cluster.deadlines().filter(move |(at, deadline)| match deadline {
        Deadline::Preparations(_) => !do_ages_lag || *at <= age_clock,
        _ => true,
    })
}

/// Returns the next time at which a command may be due.
pub fn next_deadline(cluster: &Cluster) -> Option<Timestamp> {
    deadlines(cluster).next().map(|(at, _)| at)
}
