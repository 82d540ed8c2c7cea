//! Repeats the problems of `lote status`, so that the doctor does not pass a degraded cluster.

use crate::DoctorArguments;
use crate::report::{CheckOutcome, DoctorCheck, Finding};
use lote_api::cluster::status::ClusterHealth;

/// These kinds of problem may be intended, or end without an operator.
const WARNING_KINDS: [&str; 7] = [
    "few_voters",
    "behind",
    "missing_copies",
    "single_copy",
    "held_jobs",
    "stopped_remote",
    "failed_start_task",
];

pub fn check(health: &ClusterHealth, arguments: &DoctorArguments) -> Vec<Finding> {
    if !arguments.only.is_empty() {
        return Vec::new();
    }

    // The check `tasks` reports a missing machine, which has its own exit code.
    let misses_workers = health.kinds.iter().any(|kind| kind == "lost_worker");
    let is_reported =
        |kind: &str| misses_workers && matches!(kind, "lost_worker" | "unusable_nodes");
    // Otherwise a problem may concern a machine that the caller has left out.
    let is_whole_cluster = arguments.host.is_empty() && arguments.pool.is_none();

    let judge = |(kind, problem): (&String, &String)| {
        let remedy = format!("look up `{kind}` in `lote docs troubleshooting`");
        let outcome = if is_whole_cluster && !WARNING_KINDS.contains(&kind.as_str()) {
            CheckOutcome::failed(problem, remedy)
        } else {
            CheckOutcome::warning(problem, remedy)
        };
        Finding { check: DoctorCheck::Status, host: "cluster".to_owned(), outcome, is_listed: true }
    };

    let problems = health.kinds.iter().zip(&health.problems);
    problems.filter(|(kind, _)| !is_reported(kind)).map(judge).collect()
}
