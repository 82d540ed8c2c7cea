//! Describes the jobs that the cluster itself holds.

use crate::hold_after_restore::RELEASE_COMMAND;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::AccountId;
use lote_types::spec::ClusterHold;

/// How many jobs a sentence names.
const LISTED_JOBS_MAX: usize = 10;

/// Returns one sentence for each kind of hold, about the jobs of the accounts that the viewer may
/// see.
pub(super) fn describe(cluster: &Cluster, is_visible: impl Fn(AccountId) -> bool) -> Vec<String> {
    let held = cluster.jobs_held_by_cluster().filter(|job| is_visible(job.account));
    let (restored, failed): (Vec<_>, Vec<_>) = held.partition(|job| job.is_held_after_restore());

    let mut sentences = Vec::new();
    if !restored.is_empty() {
        sentences.push(format!(
            "{} held since the restore, because some tasks may already have run after the backup \
             was made (`{RELEASE_COMMAND}` releases the hold)",
            subject(&restored)
        ));
    }

    if !failed.is_empty() {
        let example =
            failed.iter().find_map(|job| prolog_failure(cluster, job)).unwrap_or_default();
        sentences.push(format!(
            "{} held, as the prolog failed on two machines{example}; fix the prolog, and then run \
             `lote job release`",
            subject(&failed)
        ));
    }

    sentences
}

/// The failure that caused the job's hold, which is known while the host is on trial.
fn prolog_failure(cluster: &Cluster, job: &JobRecord) -> Option<String> {
    let ClusterHold::PrologFailed(host) = job.cluster_hold()? else { return None };
    let failure = cluster.prolog_failure(host).filter(|failure| failure.job == job.key)?;
    Some(format!(" (on {}, {})", cluster.host(host)?.name, failure.reason))
}

/// `job 1 is`, or `jobs 1, 2 are`.
fn subject(jobs: &[&JobRecord]) -> String {
    let numbers = jobs
        .iter()
        .take(LISTED_JOBS_MAX)
        .map(|job| job.key.to_string())
        .collect::<Vec<_>>()
        .join(", ");
    match jobs.len() {
        1 => format!("job {numbers} is"),
        count if count <= LISTED_JOBS_MAX => format!("jobs {numbers} are"),
        count => format!("jobs {numbers} and {} more are", count - LISTED_JOBS_MAX),
    }
}
