//! Describes the attempts of a task: the latest from the state, and the others from their rows.

use super::resource_usage::{peak_mib, result_properties};
use crate::api::native::job_status::inspect::node_name;
use crate::engine::Engine;
use crate::sled_store;
use lote_api::job_status::inspect_job_and_task::AttemptDetails;
use lote_core::state::persistence::keys;
use lote_core::state::{
    AwaitedEnd, Cluster, PAST_ATTEMPTS_MAX, PastAttempt, PastOutcome, TaskPlace, TaskRecord,
};
use lote_types::model::{Attempt, ExtraProperties, Mib, STOPPED_WRITER_PROPERTY, TaskResult};
use serde_json::{Value, json};

/// Lists a task's first attempt and its last ones. `latest` is its [`latest_attempt`]. Reads from
/// disk.
pub(in crate::api::native) fn list_attempts(
    engine: &Engine,
    task: &TaskRecord,
    latest: Option<AttemptDetails>,
    may_read: bool,
) -> Result<Vec<AttemptDetails>, sled_store::Error> {
    let &TaskRecord { account, key, attempt, .. } = task;
    let oldest = attempt.0.saturating_sub(PAST_ATTEMPTS_MAX).max(2);
    let newest = attempt.0.saturating_sub(latest.is_some().into());

    // The first attempt has a second row, which later attempts do not overwrite.
    let first_rows =
        [keys::first_attempt(account, key), keys::past_attempt(account, key, Attempt(1))];
    let first_rows = first_rows.into_iter().filter(|_| newest >= 1).map(|row_key| (1, row_key));
    let last_rows =
        (oldest..=newest).map(|number| (number, keys::past_attempt(account, key, Attempt(number))));

    let mut attempts = Vec::new();
    for (number, row_key) in first_rows.chain(last_rows) {
        // An attempt that was recalled before it started has no stored row. Rows are reused, so
        // check the attempt number.
        let past: Option<PastAttempt> = engine.cold_record(&row_key)?;
        attempts.extend(
            past.filter(|past| past.attempt.0 == number).map(|past| past_attempt(&past, may_read)),
        );
    }
    attempts.dedup_by_key(|details| details.attempt);
    for details in &mut attempts {
        details.machine = engine.read(|cluster| past_machine(cluster, task, &details.node));
    }
    attempts.extend(latest);

    for details in &mut attempts {
        let number = details.attempt;
        let peak = peak_mib(engine, account, key, Attempt(number))?;
        details.peak_memory = peak.map(|mib| Mib(mib).to_string());

        if let Some(mut properties) = result_properties(engine, account, key, Attempt(number))? {
            // Hide the Slurm steps: everyone may call this route, and step names reveal the job's
            // programs.
            properties.set(lote_types::spec::slurm::steps::ReportedSteps::MEMBER, Value::Null);
            // The same goes for the name of a file.
            if properties.get::<String>(STOPPED_WRITER_PROPERTY).is_some() {
                properties.set(STOPPED_WRITER_PROPERTY, true.into());
            }
            add_result(details, &properties);
        }
    }

    Ok(attempts)
}

/// The machine of a past attempt, whose row has only the name of its node.
fn past_machine(cluster: &Cluster, task: &TaskRecord, node: &str) -> Option<String> {
    let pool = &cluster.job(task.job)?.spec.pool;
    let current =
        cluster.pool_by_id(task.account, pool).and_then(|pool| cluster.node_by_id(pool.key, node));
    let key = current.map(|node| node.key).or_else(|| cluster.departed_node_key(pool, node))?;
    Some(cluster.host_of_node(key)?.name.clone())
}

/// Adds the additional properties of an attempt's result, such as `signal`.
fn add_result(attempt: &mut AttemptDetails, result: &ExtraProperties) {
    if let Some(signal) = result.get::<i32>("signal") {
        attempt.outcome = format!("{} (killed by signal {signal})", attempt.outcome);
    }

    // A worker chooses the result's property names, so drop names that would duplicate the
    // attempt's own JSON fields.
    let own_fields = json!(attempt);
    attempt.result = result.members();
    attempt.result.retain(|name, _| own_fields.get(name).is_none());
}

/// Describes the latest attempt, if it is unfinished or completed the task. Other attempts are read
/// from their stored rows.
pub(in crate::api::native) fn latest_attempt(
    cluster: &Cluster,
    task: &TaskRecord,
) -> Option<AttemptDetails> {
    let outcome = match (task.place, task.ending) {
        (
            TaskPlace::Ready | TaskPlace::Waiting { .. } | TaskPlace::Dependent,
            Some(AwaitedEnd::Closed),
        ) => "the node has not confirmed that the attempt has ended",
        (TaskPlace::Ready | TaskPlace::Waiting { .. } | TaskPlace::Dependent, _) => return None,
        (TaskPlace::Borrowed { .. }, _) => return None,
        (TaskPlace::Assigned { .. } | TaskPlace::Preparing { launched: true, .. }, _) => {
            "assigned to the node, but not started yet"
        }
        (TaskPlace::Preparing { .. }, _) => "waiting for the job's preparation task on the node",
        (TaskPlace::Coordinating { launched: false, .. }, _) => {
            "running the coordination command on its nodes"
        }
        (TaskPlace::Coordinating { .. } | TaskPlace::Running { .. }, None) => "running",
        (TaskPlace::Coordinating { .. } | TaskPlace::Running { .. }, Some(_)) => {
            "running, but being stopped"
        }
        (TaskPlace::Completed { result: TaskResult::Success }, _) => "success",
        (TaskPlace::Completed { result: TaskResult::Failure }, _) => "failure",
    };

    let node = task.last_node?;
    let has_started =
        !matches!(task.place, TaskPlace::Assigned { .. } | TaskPlace::Preparing { .. });
    Some(AttemptDetails {
        attempt: task.attempt.0,
        node: node_name(cluster, node),
        machine: cluster.host_of_node(node).map(|host| host.name.clone()),
        started: task.started.filter(|_| has_started).map(|at| at.to_string()),
        ended: task.ended.filter(|_| has_started).map(|at| at.to_string()),
        outcome: outcome.to_owned(),
        exit_code: task.exit_code,
        ..AttemptDetails::default()
    })
}

fn past_attempt(past: &PastAttempt, may_read: bool) -> AttemptDetails {
    let (outcome, exit_code) = match &past.outcome {
        PastOutcome::Exited { exit_code } => {
            ("exited and was retried".to_owned(), Some(*exit_code))
        }
        PastOutcome::Killed => ("stopped on request and requeued".to_owned(), None),
        PastOutcome::Lost { .. } if !may_read => ("aborted by a node failure".to_owned(), None),
        PastOutcome::CannotStart { .. } if !may_read => {
            ("could not start on this node".to_owned(), None)
        }
        PastOutcome::Lost { reason } => (format!("aborted by a node failure ({reason})"), None),
        PastOutcome::OverMemory { used_mib, limit_mib } => {
            (Mib(*limit_mib).exceeded_by(*used_mib), None)
        }
        PastOutcome::Interrupted(cause) => (format!("ended because {cause}"), None),
        PastOutcome::CannotStart { reason } => {
            (format!("could not start on this node: {reason}"), None)
        }
        PastOutcome::Failed(_) if !may_read => ("failure".to_owned(), None),
        PastOutcome::Failed(failure) => (format!("failure: {}", failure.message), None),
        PastOutcome::HostLost => {
            ("aborted, because the machine became unreachable or restarted".to_owned(), None)
        }
    };

    AttemptDetails {
        attempt: past.attempt.0,
        node: past.node.clone(),
        started: past.started.map(|at| at.to_string()),
        ended: Some(past.ended.to_string()),
        outcome,
        exit_code,
        ..AttemptDetails::default()
    }
}
