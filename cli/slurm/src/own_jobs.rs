//! Gives the jobs of a personal queue their user.
//!
//! In a personal queue the account owns every job, and only Slurm's commands record who called
//! them. The other jobs are the same user's, so `squeue --me` and `scancel -u` must find them too.

use crate::formats::job_rows::FetchedJobs;
use crate::formats::user_names;
use lote_api::job_status::job_filter::{JobQuery, QueueFilter};
use lote_api::job_status::job_views::JobList;
use lote_client::common_options::ClientOptions;
use lote_client::local_cluster::{data_dir, personal_queue};

/// Whether the commands talk to the caller's personal queue.
pub fn is_personal_queue() -> bool {
    let folder = ClientOptions::from_environment().data_dir;
    personal_queue::is_own(&folder) && !data_dir::is_member(&folder)
}

/// The caller's name, if the commands talk to the caller's personal queue.
fn queue_user() -> Option<String> {
    is_personal_queue().then(|| user_names::current().1)
}

/// Lets a filter for the user of a personal queue match all of that user's jobs.
pub fn widen(filter: &mut QueueFilter) {
    filter.with_unowned |= queue_user().is_some_and(|user| filter.users.contains(&user));
}

/// Fetches the jobs of a query with `request`, and names the user of those that have none.
pub async fn fetch(
    mut query: JobQuery,
    request: impl AsyncFnOnce(JobQuery) -> anyhow::Result<JobList>,
) -> anyhow::Result<FetchedJobs> {
    widen(&mut query.filter);
    let mut fetched = FetchedJobs::from(request(query).await?);

    if let Some(user) = queue_user() {
        for job in fetched.jobs.iter_mut().filter(|job| job.slurm.is_none()) {
            job.owner.get_or_insert_with(|| user.clone());
        }
    }
    Ok(fetched)
}
