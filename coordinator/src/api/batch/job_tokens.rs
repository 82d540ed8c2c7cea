//! Keeps a token for one job from gaining rights through the tasks that it adds.
//!
//! The leader signs a task's files with the rights of its job. So the files of a task that such a
//! token adds must be among those that the job's pool lists, or that its first tasks already get.

use super::BatchCaller;
use super::errors::{Code, Error};
use crate::auth::{bearer, pool_identity};
use crate::chunks::{blob_address, identity_url};
use lote_core::state::accounts::access_tokens::Rights;
use lote_core::state::accounts::audit::AuditActor;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobKey, PoolId, ResourceFile, ResourceSource};
use lote_types::spec::TaskSpec;

/// A caller whose token is valid for one job only.
#[derive(Debug, Clone, Copy)]
pub struct JobTokenHolder {
    job: JobKey,
    /// Whether the caller is one of the job's tasks. Otherwise `lote account token issue` has made
    /// the token, which opens no storage.
    is_task: bool,
}

impl JobTokenHolder {
    pub fn of(caller: &BatchCaller) -> Option<JobTokenHolder> {
        let Rights::Job(job) = caller.rights else { return None };
        Some(JobTokenHolder { job, is_task: matches!(caller.agent, AuditActor::Task(_)) })
    }

    /// Refuses a task that would reach storage which the caller cannot.
    pub fn check_task(self, cluster: &Cluster, task: &TaskSpec) -> Result<(), Error> {
        let job = cluster.job(self.job).ok_or(Code::JobNotFound)?;
        if !self.is_task && pool_identity::applies_to_job(cluster, self.job) {
            return Err(refusal(
                "The identity of the job's pool would open the account's storage to the task. List \
                 the containers that its tasks need in the pool's metadata `lote-containers`.",
            ));
        }

        for file in input_files(task) {
            if let ResourceSource::AutoStorage { container, prefix } = &file.source
                && !may_read(cluster, job, container, prefix)
            {
                return Err(closed_container(container));
            }
        }

        // In a user's job, a file with an identity is signed with all rights of that user.
        if cluster.owner(self.job).is_some() {
            let account = cluster.account(job.account).map_or("", |account| &account.name);
            let listed = bearer::job_containers(cluster, self.job);
            for (url, writes) in identity_urls(task) {
                let container = container_in(url, account);
                if !listed.iter().any(|open| open.name == container && !(writes && open.read_only))
                {
                    return Err(closed_container(container));
                }
            }
        }
        Ok(())
    }

    /// Refuses a move to another pool, whose tasks may have other rights.
    pub fn check_pool(self, cluster: &Cluster, pool: &PoolId) -> Result<(), Error> {
        if cluster.job(self.job).is_some_and(|job| job.spec.pool != *pool) {
            return Err(refusal("A token for one job cannot move that job to another pool."));
        }
        Ok(())
    }
}

fn may_read(cluster: &Cluster, job: &JobRecord, container: &str, prefix: &str) -> bool {
    let is_listed =
        bearer::job_containers(cluster, job.key).iter().any(|open| open.name == container);
    let is_open_to_identity = pool_identity::applies_to_job(cluster, job.key)
        && pool_identity::opens(cluster.blobs(), job.account, container);

    // The token can read these tasks' files on their nodes.
    let manager = job.spec.manager.iter().map(|manager| &manager.spec);
    let preparation = job.spec.preparation.iter().map(|preparation| &preparation.spec);
    let is_input_of_job = manager.chain(preparation).flat_map(input_files).any(|file| {
        matches!(
            &file.source,
            ResourceSource::AutoStorage { container: used, prefix: used_prefix }
                if used == container && prefix.starts_with(used_prefix.as_str())
        )
    });

    is_listed || is_open_to_identity || is_input_of_job
}

fn input_files(task: &TaskSpec) -> impl Iterator<Item = &ResourceFile> {
    let common = task.multi_instance.iter().flat_map(|settings| &settings.common_files);
    task.resource_files.iter().chain(common)
}

/// The URLs that have an `identityReference`, each with whether the task writes there.
fn identity_urls(task: &TaskSpec) -> impl Iterator<Item = (&str, bool)> {
    let inputs = input_files(task).filter_map(|file| match &file.source {
        ResourceSource::HttpUrl(url) | ResourceSource::ContainerUrl { url, .. } => {
            Some((url.as_str(), false))
        }
        _ => None,
    });
    let outputs = task.output_files.iter().map(|file| (file.destination.url.as_str(), true));
    inputs.chain(outputs).filter(|(url, _)| identity_url::split(url).1.is_some())
}

/// The container of a URL, which has the account in its host name or at the start of its path.
fn container_in<'a>(url: &'a str, account: &str) -> &'a str {
    let path = blob_address::split(url).map_or("", |parts| parts.path);
    let mut segments = path.split('/').skip(1);
    let first = segments.next().unwrap_or_default();
    if first == account { segments.next().unwrap_or_default() } else { first }
}

fn closed_container(container: &str) -> Error {
    refusal(format!(
        "A token for one job cannot add a task that uses the container `{container}`. List the \
         container in the metadata `lote-containers` of the job's pool, or give the task a URL \
         with a SAS."
    ))
}

fn refusal(reason: impl Into<String>) -> Error {
    Error::new(Code::InsufficientAccountPermissions).because(reason)
}
