//! Translates messages from hosts into commands or replies.

use crate::state::members::worker_history::REPORTED_NAME_MAX;
use crate::state::persistence::keys;
use crate::state::{Action, Cluster, ClusterVersion};
use lote_types::format::printable;
use lote_types::model::{
    AccountId, AttemptRef, BootReport, HookReport, HostHealth, HostKey, HostSurvey, MachineLoad,
    NodeKey, ReportedAttemptDetails, Timestamp,
};
use lote_types::protocol::host::{HostMessage, LeaderMessage};
use lote_types::spec::slurm::steps;

/// Maximum number of attempts in one command. A command touches at most 1 000 records, and a report
/// touches a few per attempt.
pub const ATTEMPTS_PER_COMMAND: usize = 300;

/// Size limit in bytes for an attempt's raw JSON details (`others`), so that the details of all
/// attempts fit into one command.
const RESULT_BYTES_MAX: usize = 600;
/// Size limit for details that list a job's steps. Such details get a command of their own.
const LARGE_RESULT_BYTES_MAX: usize = RESULT_BYTES_MAX + steps::REPORTED_BYTES_MAX as usize;

/// How the leader handles a message from a host.
#[derive(Debug, PartialEq)]
pub enum MessageHandling {
    /// Ignore the message: it is irrelevant or outdated.
    Nothing,
    /// Propose these actions in order. Acknowledge the message to the host once all of them are
    /// durable or permanently refused.
    Propose { account: AccountId, actions: Vec<Action> },
    /// Pass the request to [`super::Hosts::on_slot_request`].
    Asks { node: NodeKey, slots: u32 },
    /// Send this reply to the host; the state does not change.
    Answer(LeaderMessage),
}

/// Decides how to handle `message`, which arrived on the session of `host`.
pub fn translate(cluster: &Cluster, host: HostKey, message: HostMessage) -> MessageHandling {
    let (node, actions) = match message {
        HostMessage::Failed { reason } => {
            return for_cluster(lasting_drain(cluster, host, &reason));
        }
        HostMessage::Hook(report) => return for_cluster(hook_action(cluster, host, report)),
        HostMessage::Boot(report) => return for_cluster(boot_action(cluster, host, report)),
        HostMessage::Leave => {
            return for_cluster(cluster.temporary_host(host).map(|_| Action::HostLeft { host }));
        }
        HostMessage::Ask { node, slots } => return MessageHandling::Asks { node, slots },
        HostMessage::Condition(condition) => {
            return for_cluster(condition_action(cluster, host, condition));
        }
        HostMessage::Survey(survey) => return for_cluster(survey_action(cluster, host, survey)),
        HostMessage::Load(load) => return for_cluster(load_action(cluster, host, load)),
        // A task that is missing from the cluster state has been deleted. The state is up to date,
        // because the host's `HostJoined` was applied in this term.
        HostMessage::Kept { node, tasks } => {
            let tasks = cluster.leftovers(host, node, &tasks);
            return if tasks.is_empty() {
                MessageHandling::Nothing
            } else {
                MessageHandling::Answer(LeaderMessage::Forget { node, tasks })
            };
        }
        HostMessage::HaveJobsEnded { node, mut jobs } => {
            jobs.retain(|job| cluster.has_job_ended(host, node, job));
            let of_slurm = slurm_jobs_among(cluster, node, &jobs);
            return match (jobs.is_empty(), of_slurm.is_empty()) {
                (true, _) => MessageHandling::Nothing,
                (false, true) => MessageHandling::Answer(LeaderMessage::JobsEnded { node, jobs }),
                (false, false) => {
                    MessageHandling::Answer(LeaderMessage::SlurmJobsEnded { node, jobs, of_slurm })
                }
            };
        }
        HostMessage::Report { node, attempts } => {
            (node, in_batches(&attempts, |attempts| Action::Report { node, attempts }))
        }
        HostMessage::Recalled { node, attempts } => {
            (node, in_batches(&attempts, |attempts| Action::Recalled { node, attempts }))
        }
        HostMessage::Coordinated { node, attempts } => {
            (node, in_batches(&attempts, |attempts| Action::Coordinated { node, attempts }))
        }
        HostMessage::Facts { node, mut attempts } => {
            attempts.retain(|(attempt, _)| cluster.may_report_details(host, *attempt));
            (node, detail_actions(attempts))
        }
        HostMessage::Node { node, phase, start_task, errors } => {
            (node, vec![Action::NodeReport { node, phase, start_task, errors }])
        }
        HostMessage::Idle { node, report } => {
            if !cluster.is_idle_news(node, &report) {
                return MessageHandling::Nothing;
            }
            (node, vec![Action::IdleReport { node, report }])
        }
        HostMessage::Storing { node, attempt, started } => {
            (node, vec![Action::Storing { node, attempt, started }])
        }
        HostMessage::NodeGone { node } => (node, vec![Action::NodeGone { node }]),
        HostMessage::Rebooted { node, asked } => (node, vec![Action::NodeRebooted { node, asked }]),
    };

    for_node(cluster, host, node, actions)
}

/// Proposes `actions` in the node's account. Ignores reports about nodes that do not (or no longer)
/// belong to this host.
fn for_node(
    cluster: &Cluster,
    host: HostKey,
    node: NodeKey,
    actions: Vec<Action>,
) -> MessageHandling {
    match cluster.node(node).filter(|record| record.host == host) {
        Some(record) if !actions.is_empty() => {
            MessageHandling::Propose { account: record.account, actions }
        }
        _ => MessageHandling::Nothing,
    }
}

fn for_cluster(action: Option<Action>) -> MessageHandling {
    match action {
        Some(action) => MessageHandling::Propose { account: keys::CLUSTER, actions: vec![action] },
        None => MessageHandling::Nothing,
    }
}

fn in_batches<T: Clone>(items: &[T], action: impl Fn(Vec<T>) -> Action) -> Vec<Action> {
    items.chunks(ATTEMPTS_PER_COMMAND).map(|part| action(part.to_vec())).collect()
}

/// The actions that record the details of attempts, within the size limit of a command.
fn detail_actions(mut attempts: Vec<(AttemptRef, ReportedAttemptDetails)>) -> Vec<Action> {
    for (_, details) in &mut attempts {
        details.others.take_if(|others| others.as_str().len() > LARGE_RESULT_BYTES_MAX);
    }

    let is_small = |(_, details): &(_, ReportedAttemptDetails)| {
        details.others.as_ref().is_none_or(|others| others.as_str().len() <= RESULT_BYTES_MAX)
    };
    let lists = attempts.chunk_by(|previous, next| is_small(previous) && is_small(next));
    lists.flat_map(|list| in_batches(list, |attempts| Action::Facts { attempts })).collect()
}

/// The ids in `jobs` that name Slurm jobs.
fn slurm_jobs_among<Id: AsRef<str> + Clone>(
    cluster: &Cluster,
    node: NodeKey,
    jobs: &[Id],
) -> Vec<Id> {
    let is_of_slurm =
        |id: &str| cluster.job_on_node(node, id).is_some_and(|job| job.spec.slurm.is_some());
    jobs.iter().filter(|id| is_of_slurm(id.as_ref())).cloned().collect()
}

fn condition_action(cluster: &Cluster, host: HostKey, condition: HostHealth) -> Option<Action> {
    // Every coordinator has to decode the command.
    let condition = if cluster.version() < ClusterVersion::V20 {
        condition.for_version_19()
    } else {
        condition
    };

    let has_changed = cluster.host_condition(host) != Some(&condition);
    let should_record = has_changed && condition.is_bounded();
    should_record.then_some(Action::HostCondition { host, condition })
}

fn survey_action(cluster: &Cluster, host: HostKey, survey: HostSurvey) -> Option<Action> {
    let has_changed = cluster.host_survey(host) != Some(&survey);
    let should_record = has_changed && survey.is_bounded();
    should_record.then_some(Action::HostSurvey { host, survey })
}

fn load_action(cluster: &Cluster, host: HostKey, load: MachineLoad) -> Option<Action> {
    let has_changed = cluster.machine_load(host).is_none_or(|known| load.differs(&known));
    has_changed.then_some(Action::HostLoad { host, load })
}

/// The action that drains a host until an operator resumes it.
fn lasting_drain(cluster: &Cluster, host: HostKey, reason: &str) -> Option<Action> {
    (!cluster.stays_drained(host)).then(|| Action::HostFailed { host, reason: one_line(reason) })
}

fn one_line(reason: &str) -> String {
    printable(reason, RESULT_BYTES_MAX)
}

fn hook_action(cluster: &Cluster, host: HostKey, mut report: HookReport) -> Option<Action> {
    if let HookReport::Unhealthy { reason } | HookReport::PrologFailed { reason, .. } = &mut report
    {
        *reason = one_line(reason);
    }

    cluster.is_new_hook_report(host, &report).then_some(Action::HostHook { host, report })
}

fn boot_action(cluster: &Cluster, host: HostKey, mut report: BootReport) -> Option<Action> {
    match &mut report {
        BootReport::Running(boot) => {
            boot.kernel = printable(&boot.kernel, REPORTED_NAME_MAX);
            boot.since = boot.since.min(Timestamp::MAX);
        }
        BootReport::RebootFailed { reason, .. } => *reason = one_line(reason),
    }

    cluster.is_new_boot_report(host, &report).then_some(Action::HostBoot { host, report })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::World;

    #[test]
    fn a_node_learns_which_jobs_have_ended_or_are_deleted() {
        let mut w = World::new();
        w.pool("p", 1, 2);
        let node = w.nodes("p")[0];
        let host = w.node(node).host;
        for job in ["active", "ending", "ended"] {
            w.job(job, "p");
        }
        let task = w.task("ending", "t");
        w.run(node, task);
        for job in ["ending", "ended"] {
            w.terminate(job).unwrap();
        }
        let jobs = ["active", "ending", "ended", "deleted"].map(Into::into).to_vec();
        let question = HostMessage::HaveJobsEnded { node, jobs };
        let answer =
            LeaderMessage::JobsEnded { node, jobs: vec!["ended".into(), "deleted".into()] };
        assert_eq!(translate(&w.cluster, host, question.clone()), MessageHandling::Answer(answer));
        assert_eq!(
            translate(&w.cluster, host.next(), question),
            MessageHandling::Nothing,
            "not its node"
        );
    }
}
