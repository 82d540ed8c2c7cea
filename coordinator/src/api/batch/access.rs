//! Applies the access rules ([`crate::auth::rights`]) to Batch requests, whichever interface they
//! arrive through.

use super::errors::{Code, Error};
use super::json_writer::Select;
use super::operations::{Operation, OwnedResource};
use super::request_context::BatchCall;
use super::{BatchApi, BatchCaller};
use crate::auth::rights::{Principal, ResourceRef, Right, is_allowed, refusal_message};
use lote_core::state::Cluster;
use lote_core::state::accounts::access_tokens::Rights;
use lote_types::model::files::file::PRIVATE_FILES_PREFIX;
use lote_types::model::{AccountId, FILES_METADATA, JobId, Owner, ScheduleId};
use lote_types::spec::JobSpec;

/// The properties of a job or schedule that access checks use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessProperties {
    /// The user who owns the job or schedule; `None` if the account itself is the owner.
    pub owner: Option<Owner>,
    pub is_shared: bool,
    pub priority: i16,
}

impl AccessProperties {
    pub fn of(job: &JobSpec) -> AccessProperties {
        AccessProperties {
            owner: job.owner(),
            is_shared: job.others.is_shared(),
            priority: job.priority,
        }
    }

    pub fn of_job(cluster: &Cluster, account: AccountId, id: &str) -> Option<AccessProperties> {
        let job = cluster.job_by_id(account, &JobId::new(id).ok()?)?;
        Some(AccessProperties::of(&job.spec))
    }

    pub fn of_schedule(
        cluster: &Cluster,
        account: AccountId,
        id: &str,
    ) -> Option<AccessProperties> {
        let schedule =
            cluster.schedule(cluster.schedule_by_id(account, &ScheduleId::new(id).ok()?)?)?;
        Some(AccessProperties::of(&schedule.spec.job))
    }
}

/// Refuses the request unless `principal` has `right` on the job, schedule or cluster.
pub fn check(
    principal: &Principal,
    right: Right,
    resource: ResourceRef,
    subject: &AccessProperties,
) -> Result<(), Error> {
    let owner = subject.owner.as_ref();
    if is_allowed(principal, right, owner, subject.is_shared) {
        Ok(())
    } else {
        Err(Error::new(Code::InsufficientAccountPermissions)
            .because(refusal_message(principal, right, resource, owner)))
    }
}

/// Requires the `Operate` right to give a job an auto pool, or to raise its priority above both its
/// current value and the default of 0.
pub(crate) fn check_job(
    principal: &Principal,
    subject: &AccessProperties,
    priority: Option<i16>,
    has_auto_pool: bool,
) -> Result<(), Error> {
    let raises_priority = priority.is_some_and(|priority| priority > subject.priority.max(0));
    if raises_priority || has_auto_pool {
        check(principal, Right::Operate, ResourceRef::Cluster, &AccessProperties::default())
    } else {
        Ok(())
    }
}

/// Checks that the caller may create this job. If the caller is a named user, makes that user the
/// job's owner.
pub(crate) fn authorize_new_job(principal: &Principal, spec: &mut JobSpec) -> Result<(), Error> {
    check_job(
        principal,
        &AccessProperties::default(),
        Some(spec.priority),
        spec.auto_pool.is_some(),
    )?;
    check_sharing(spec)?;
    if let Principal::Person(person) = principal {
        spec.set_owner(Some(person));
    }
    Ok(())
}

/// Refuses a shared job that was sent a private file, which its readers would find on the nodes.
pub(crate) fn check_sharing(job: &JobSpec) -> Result<(), Error> {
    let mut sent = job.metadata.iter().filter(|item| item.name == FILES_METADATA);
    let has_private_file = sent.any(|item| item.value.starts_with(PRIVATE_FILES_PREFIX));
    if !has_private_file || !job.others.is_shared() {
        return Ok(());
    }

    let reason = "The job was sent a private file, which other users could read if the job were \
                  shared. Move that file out of the folder that is sent, and submit the job with \
                  a new id.";
    Err(Error::new(Code::OperationInvalidForCurrentState).because(reason))
}

/// Checks that the caller may give a schedule this job. The owner is stored in the job that is
/// replaced, so it is copied over.
pub fn keep_owner(
    principal: &Principal,
    schedule: &AccessProperties,
    job: &mut JobSpec,
) -> Result<(), Error> {
    check_job(principal, schedule, Some(job.priority), job.auto_pool.is_some())?;
    check_sharing(job)?;
    job.set_owner(schedule.owner.as_ref());
    Ok(())
}

impl BatchCaller {
    /// Whether this caller may read a job. For routes that hide a job's details from other callers.
    pub fn may_read(&self, cluster: &Cluster, id: &str) -> bool {
        let principal = self.who(cluster);
        let subject = || AccessProperties::of_job(cluster, self.account, id).unwrap_or_default();
        // Only named users can be refused; skip the lookup for other callers, since lists call this
        // for every job.
        !matches!(principal, Principal::Person(_))
            || check(&principal, Right::Read, ResourceRef::Job(id), &subject()).is_ok()
    }

    pub fn person_name(&self) -> Option<&str> {
        self.person.as_ref().map(|person| person.name.as_str())
    }

    /// Whether this caller may read the start tasks of pools, which can contain keys.
    pub(crate) fn may_read_pools(&self, cluster: &Cluster) -> bool {
        is_allowed(&self.who(cluster), Right::Operate, None, false)
    }

    /// The caller's identity for access checks. A task that acts on its own job counts as the job's
    /// owner.
    pub fn who(&self, cluster: &Cluster) -> Principal {
        let task_owner = match self.rights {
            Rights::Job(job) => cluster.exact_owner(job),
            _ => None,
        };
        match self.person.clone().or(task_owner) {
            Some(person) => Principal::Person(person),
            None if self.holds_key && cluster.operator() == Some(self.account) => {
                Principal::Operator
            }
            None if self.has_selected_account() => Principal::Operator,
            None => Principal::Account,
        }
    }
}

/// Checks the caller's right to a job. An unknown job is looked up again, as it may have just been
/// created at another coordinator.
pub(crate) async fn authorize_job(
    api: &BatchApi,
    (principal, account): (&Principal, AccountId),
    right: Right,
    id: &str,
) -> Result<AccessProperties, Error> {
    let lookup = |cluster: &Cluster| AccessProperties::of_job(cluster, account, id);
    check_found(principal, right, ResourceRef::Job(id), find_subject(api, lookup).await?)
}

/// As [`check`], for a job or schedule that may be missing. If it is missing, the account counts as
/// its owner: a caller who would have the right continues to the handler, and any other caller gets
/// "not found".
pub fn check_found(
    principal: &Principal,
    right: Right,
    resource: ResourceRef,
    found: Option<AccessProperties>,
) -> Result<AccessProperties, Error> {
    let is_missing = found.is_none();
    let subject = found.unwrap_or_default();
    match (check(principal, right, resource, &subject), resource) {
        (Ok(()), _) => Ok(subject),
        (Err(_), ResourceRef::Job(_)) if is_missing => Err(Code::JobNotFound.into()),
        (Err(_), ResourceRef::Schedule(_)) if is_missing => Err(Code::JobScheduleNotFound.into()),
        (Err(error), _) => Err(error),
    }
}

/// Looks up a job's or schedule's access properties; on a miss, catches up with the leader and
/// tries again.
async fn find_subject(
    api: &BatchApi,
    lookup: impl Fn(&Cluster) -> Option<AccessProperties>,
) -> Result<Option<AccessProperties>, Error> {
    if let Some(subject) = api.engine.read(&lookup) {
        return Ok(Some(subject));
    }

    api.engine.linearize().await?;
    Ok(api.engine.read(lookup))
}

impl BatchCall<'_> {
    /// Checks that the caller has the right that the operation needs.
    pub(crate) async fn authorize(&mut self, operation: Operation) -> Result<(), Error> {
        let right = operation.right();
        let id = self.parameter(0).to_owned();
        let identity = (&self.who, self.account);

        self.subject = match operation.owned_resource() {
            Some(OwnedResource::Schedule) => {
                let lookup =
                    |cluster: &Cluster| AccessProperties::of_schedule(cluster, self.account, &id);
                check_found(
                    &self.who,
                    right,
                    ResourceRef::Schedule(&id),
                    find_subject(self.api, lookup).await?,
                )?
            }
            // In these two cases the job's owner does not matter.
            Some(OwnedResource::Job) if self.who == Principal::Operator => return Ok(()),
            Some(OwnedResource::Job)
                if self.who == Principal::Account && right != Right::Change =>
            {
                return Ok(());
            }
            Some(OwnedResource::Job) => authorize_job(self.api, identity, right, &id).await?,
            None => return self.needs(right),
        };
        Ok(())
    }

    /// Refuses the request unless the caller has this right on the cluster.
    pub fn needs(&self, right: Right) -> Result<(), Error> {
        check(&self.who, right, ResourceRef::Cluster, &AccessProperties::default())
    }

    /// Selects the JSON properties to return for a job, a schedule or their tasks. A caller without
    /// read access gets only `outline`.
    pub fn select(&self, subject: &AccessProperties, outline: &[&str]) -> Option<Select> {
        let requested = self.query.select();
        if self.may_read(subject) {
            requested
        } else {
            Some(Select::among(requested.as_ref(), outline))
        }
    }

    pub fn may_read(&self, subject: &AccessProperties) -> bool {
        is_allowed(&self.who, Right::Read, subject.owner.as_ref(), subject.is_shared)
    }
}
