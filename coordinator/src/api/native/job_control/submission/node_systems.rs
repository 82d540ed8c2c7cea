//! Refuses the jobs that cannot run on nodes with an operating system of their own. Such nodes see
//! neither the machine's files nor its users and devices.

use crate::api::error::{Code, Error};
use lote_api::job_control::submission::Submission;
use lote_core::state::Cluster;
use lote_types::model::AccountId;
use lote_types::spec::JobSpec;

pub(super) fn check(
    cluster: &Cluster,
    account: AccountId,
    submission: &Submission,
    job: &JobSpec,
) -> Result<(), Error> {
    let pool = cluster.pool_by_id(account, &job.pool);
    if !pool.is_some_and(|pool| cluster.has_own_system(pool)) {
        return Ok(());
    }

    let Some(unsupported) = find_unsupported(submission, job) else { return Ok(()) };
    Err(Error::new(Code::OperationInvalidForCurrentState).because(format!(
        "The nodes of the pool `{}` have their own operating system, so they cannot run \
         {unsupported}; choose a pool that uses the machine's system (see `lote pool list`).",
        job.pool
    )))
}

fn find_unsupported(submission: &Submission, job: &JobSpec) -> Option<&'static str> {
    let process = &submission.process;
    let runs_in_folder = process.folder.is_some() || submission.snapshot.is_some();
    let has_gpus = submission.request.as_ref().is_some_and(|request| request.resources.gpus > 0);

    let features = [
        (job.slurm.is_some(), "jobs from Slurm's commands"),
        (runs_in_folder, "jobs in your folder (--here, --cwd)"),
        (process.output.is_some(), "jobs that write to your files (--stdout, --stderr)"),
        (job.project().is_some(), "jobs with folders from your machine (--with)"),
        (has_gpus, "jobs with GPUs"),
        (job.owner().is_some(), "the jobs of signed-in users"),
    ];
    features.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
}
