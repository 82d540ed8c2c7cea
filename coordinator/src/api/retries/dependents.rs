//! Requeues the jobs that were skipped because of a job which is now retried or resumed.

use super::task_selection::RetryScope;
use super::{Retrier, parts};
use crate::actors::job_retention::uploaded_container;
use crate::api::batch::BatchApi;
use crate::api::error::Code;
use crate::auth::rights::Principal;
use crate::stored_jobs::private_containers::mirror_of;
use lote_api::job_control::retry::{
    CopiedFiles, DependentChange, DependentFiles, RetryRequest, RetryResponse,
};
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{AllTasksAction, JobKey, Person};
use lote_types::spec::folder_snapshot::{SentTree, Snapshot};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of skipped jobs that one request puts back to waiting.
const DEPENDENTS_MAX: usize = 1_000;

/// Puts jobs back to waiting if they were skipped because of `job`, which is now resumed.
pub(crate) async fn revive(
    api: &BatchApi,
    principal: &Principal,
    job: &JobRecord,
    person: Option<&Person>,
    files: &DependentFiles<DependentChange>,
) -> RetryResponse {
    let request = RetryRequest { dependent_files: files.clone(), ..RetryRequest::default() };
    let mut retried = RetryResponse::default();
    Retrier { api, principal, request: &request, person, is_same_job: true }
        .revive_dependents(job, &mut retried)
        .await;
    retried
}

/// The copies of the local files of the jobs which `job` would requeue. Only a client can tell
/// whether those files have changed.
pub(crate) fn copied_files(cluster: &Cluster, job: &JobRecord) -> DependentFiles<CopiedFiles> {
    let mut containers = DependentFiles::new();
    let mut queue = VecDeque::from([job.first_run()]);
    let mut found = BTreeSet::new();

    while let Some(other) = queue.pop_front() {
        for (first, _) in skipped_because_of(cluster, job, other) {
            if found.len() == DEPENDENTS_MAX || !found.insert(first.key) {
                continue;
            }

            queue.push_back(first.key);
            containers.extend(parts(cluster, first.key).filter_map(|part| {
                let sent = uploaded_container(cluster, part).map(str::to_owned);
                let files = CopiedFiles { sent, inputs: mirror_of(&part.spec).map(str::to_owned) };
                (files != CopiedFiles::default()).then(|| (part.id.to_string(), files))
            }));
        }
    }
    containers
}

/// The first and the latest run of each skipped job that depends on `other`, and has the same owner
/// as `job`.
fn skipped_because_of<'c>(
    cluster: &'c Cluster,
    job: &JobRecord,
    other: JobKey,
) -> impl Iterator<Item = (&'c JobRecord, &'c JobRecord)> {
    let owner = cluster.exact_owner(job.key);
    let runs = cluster.skipped_followers(other).into_iter();
    let runs = runs.map(|run| (cluster.job(run.first_run()).unwrap_or(run), run));
    runs.filter(move |(first, _)| cluster.exact_owner(first.key) == owner)
}

/// The snapshot of a skipped job with the folders that `newest` has too; `None` if that changes
/// nothing. It keeps its time, so that its tasks still get the results that `.loteignore` names.
pub(super) fn with_newer_files(own: &Snapshot, newest: &Snapshot) -> Option<Snapshot> {
    let user = |snapshot: &Snapshot| snapshot.person.as_ref().map(|person| person.user);
    let is_same_folder = own.folder.path == newest.folder.path
        && own.container == newest.container
        && own.courier == newest.courier
        && user(own) == user(newest);
    if !is_same_folder || newest.taken <= own.taken {
        return None;
    }

    let newer = |tree: &SentTree| {
        newest.others.iter().find(|other| other.path == tree.path).unwrap_or(tree).clone()
    };
    let renewed = Snapshot {
        folder: newest.folder.clone(),
        others: own.others.iter().map(newer).collect(),
        identity: newest.identity,
        from_rounds: newest.from_rounds.clone(),
        ..own.clone()
    };
    (renewed != *own).then_some(renewed)
}

impl Retrier<'_> {
    /// Puts the owner's jobs back to waiting if they were skipped because of `job`, directly or
    /// indirectly. They get the snapshot of its latest run, which the user may have repaired.
    pub(super) async fn revive_dependents(&self, job: &JobRecord, retried: &mut RetryResponse) {
        let snapshot = self.api.engine.read(|cluster| {
            cluster.runs(job.first_run()).next_back()?.spec.snapshot.as_deref().cloned()
        });
        let request = RetryRequest {
            user: self.request.user,
            snapshot,
            dependent_files: self.request.dependent_files.clone(),
            ..RetryRequest::default()
        };
        let retrier = Retrier { request: &request, ..*self };

        let mut queue = VecDeque::from([job.first_run()]);
        let mut revived = BTreeSet::new();
        let mut still_skipped = BTreeMap::new();
        while let Some(other) = queue.pop_front() {
            let skipped: Vec<(JobRecord, JobRecord)> = self.api.engine.read(|cluster| {
                let runs = skipped_because_of(cluster, job, other);
                runs.map(|(first, run)| (first.clone(), run.clone())).collect()
            });

            for (first, run) in skipped {
                let scope = RetryScope::Skipped { run: &run, cause: job };
                let result = match revived.len() {
                    _ if revived.contains(&first.key) => continue,
                    DEPENDENTS_MAX => {
                        Err(format!("One retry can requeue at most {DEPENDENTS_MAX} jobs."))
                    }
                    // Do not revive a job that was skipped while its submitter was still adding
                    // tasks.
                    _ if run.is_skipped()
                        && run.spec.on_all_tasks_complete == AllTasksAction::NoAction =>
                    {
                        Err("Some of its tasks may be missing; submit it again.".to_owned())
                    }
                    // Only its command can stamp results that are made from other files.
                    _ if self.has_changed_stored_files(&first) => {
                        Err("Its files have changed, so submit it again with --resume.".to_owned())
                    }
                    _ => retrier.run(&first, scope).await.map_err(|error| match error.code {
                        Code::JobDependencyFailed => {
                            format!("It also depends on a job that has failed ({}).", error.detail)
                        }
                        _ => error.text(),
                    }),
                };

                match result {
                    Ok(RetryResponse { tasks: 0, warnings, .. }) => {
                        retried.warnings.extend(warnings)
                    }
                    Ok(RetryResponse { warnings, .. }) => {
                        retried.warnings.extend(warnings);
                        still_skipped.remove(&first.id);
                        revived.insert(first.key);
                        queue.push_back(run.first_run());
                        retried.waiting_again.push(first.id.to_string());
                    }
                    Err(reason) => drop(still_skipped.insert(first.id, reason)),
                }
            }
        }

        retried.still_skipped =
            still_skipped.into_iter().map(|(id, reason)| (id.to_string(), reason)).collect();
    }

    fn has_changed_stored_files(&self, job: &JobRecord) -> bool {
        let has_changed = |part: &JobRecord| {
            part.spec.stored.is_some()
                && self.request.dependent_files.contains_key(part.id.as_str())
        };
        self.api.engine.read(|cluster| parts(cluster, job.key).any(has_changed))
    }
}
