//! Applies the access rules ([`crate::auth::rights`]) to Batch requests, whichever interface they
//! arrive through.

use super::call::Call;
use super::errors::{Code, Error};
use super::json::Select;
use super::operations::{Operation, Owned};
use super::{BatchApi, Caller};
use crate::auth::rights::{Right, Thing, Who, may, refusal};
use lote_core::state::Cluster;
use lote_core::state::access::Rights;
use lote_core::state::people::SHARE;
use lote_types::model::{AccountId, JobId, Owner, ScheduleId};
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
        let others = &job.others;
        let priority = job.priority;
        // Fast path for long lists: most jobs have neither an owner nor a share flag.
        if others.as_str().is_empty() {
            return AccessProperties { priority, ..AccessProperties::default() };
        }

        AccessProperties {
            owner: job.owner(),
            is_shared: others.get(SHARE).unwrap_or(false),
            priority,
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

/// Refuses the request unless `who` has `right` on the job, schedule or cluster.
pub fn check(
    who: &Who,
    right: Right,
    thing: Thing,
    subject: &AccessProperties,
) -> Result<(), Error> {
    let owner = subject.owner.as_ref();
    if may(who, right, owner, subject.is_shared) {
        Ok(())
    } else {
        Err(Error::new(Code::InsufficientAccountPermissions)
            .because(refusal(who, right, thing, owner)))
    }
}

/// Requires the `Operate` right to give a job an auto pool, or to raise its priority above both its
/// current value and the default of 0.
pub fn check_job(
    who: &Who,
    subject: &AccessProperties,
    priority: Option<i16>,
    has_auto_pool: bool,
) -> Result<(), Error> {
    let rises = priority.is_some_and(|priority| priority > subject.priority.max(0));
    if rises || has_auto_pool {
        check(who, Right::Operate, Thing::Cluster, &AccessProperties::default())
    } else {
        Ok(())
    }
}

/// Checks that the caller may create this job. If the caller is a named user, makes that user the
/// job's owner.
pub fn take(who: &Who, spec: &mut JobSpec) -> Result<(), Error> {
    check_job(who, &AccessProperties::default(), Some(spec.priority), spec.auto_pool.is_some())?;
    if let Who::Person(person) = who {
        spec.set_owner(Some(person));
    }
    Ok(())
}

/// Checks that the caller may give a schedule this job. The owner is stored in the job that is
/// replaced, so it is copied over.
pub fn keep_owner(who: &Who, schedule: &AccessProperties, job: &mut JobSpec) -> Result<(), Error> {
    check_job(who, schedule, Some(job.priority), job.auto_pool.is_some())?;
    job.set_owner(schedule.owner.as_ref());
    Ok(())
}

impl Caller {
    /// Whether this caller may read a job. For routes that hide a job's details from other callers.
    pub fn may_read(&self, cluster: &Cluster, id: &str) -> bool {
        let who = self.who(cluster);
        let subject = || AccessProperties::of_job(cluster, self.account, id).unwrap_or_default();
        // Only named users can be refused; skip the lookup for other callers, since lists call this
        // for every job.
        !matches!(who, Who::Person(_))
            || check(&who, Right::Read, Thing::Job(id), &subject()).is_ok()
    }

    pub fn person_name(&self) -> Option<&str> {
        self.person.as_ref().map(|person| person.name.as_str())
    }

    /// Whether this caller may read the start tasks of pools, which can contain keys.
    pub fn may_read_pools(&self, cluster: &Cluster) -> bool {
        may(&self.who(cluster), Right::Operate, None, false)
    }

    /// The caller's identity for access checks. A task that acts on its own job counts as the job's
    /// owner.
    pub fn who(&self, cluster: &Cluster) -> Who {
        let of_task = match self.rights {
            Rights::Job(job) => cluster.exact_owner(job),
            _ => None,
        };
        match self.person.clone().or(of_task) {
            Some(person) => Who::Person(person),
            None if self.holds_key && cluster.operator() == Some(self.account) => Who::Operator,
            None => Who::Account,
        }
    }
}

/// Checks the caller's right to a job. An unknown job is looked up again, as it may have just been
/// created at another coordinator.
pub async fn judge_job(
    api: &BatchApi,
    (who, account): (&Who, AccountId),
    right: Right,
    id: &str,
) -> Result<AccessProperties, Error> {
    let look = |cluster: &Cluster| AccessProperties::of_job(cluster, account, id);
    check_found(who, right, Thing::Job(id), found(api, look).await?)
}

/// As [`check`], for a job or schedule that may be missing. If it is missing, the account counts as
/// its owner: a caller who would have the right continues to the handler, and any other caller gets
/// "not found".
pub fn check_found(
    who: &Who,
    right: Right,
    thing: Thing,
    found: Option<AccessProperties>,
) -> Result<AccessProperties, Error> {
    let is_missing = found.is_none();
    let subject = found.unwrap_or_default();
    match (check(who, right, thing, &subject), thing) {
        (Ok(()), _) => Ok(subject),
        (Err(_), Thing::Job(_)) if is_missing => Err(Code::JobNotFound.into()),
        (Err(_), Thing::Schedule(_)) if is_missing => Err(Code::JobScheduleNotFound.into()),
        (Err(error), _) => Err(error),
    }
}

/// Looks up a job's or schedule's access properties; on a miss, catches up with the leader and
/// tries again.
async fn found(
    api: &BatchApi,
    look: impl Fn(&Cluster) -> Option<AccessProperties>,
) -> Result<Option<AccessProperties>, Error> {
    if let Some(subject) = api.engine.read(&look) {
        return Ok(Some(subject));
    }

    api.engine.linearize().await?;
    Ok(api.engine.read(look))
}

impl Call<'_> {
    /// Checks that the caller has the right that the operation needs.
    pub async fn judge(&mut self, operation: Operation) -> Result<(), Error> {
        let right = operation.right();
        let id = self.parameter(0).to_owned();
        let who = (&self.who, self.account);

        self.subject = match operation.is_about() {
            Some(Owned::Schedule) => {
                let look =
                    |cluster: &Cluster| AccessProperties::of_schedule(cluster, self.account, &id);
                check_found(&self.who, right, Thing::Schedule(&id), found(self.api, look).await?)?
            }
            // In these two cases the job's owner does not matter.
            Some(Owned::Job) if self.who == Who::Operator => return Ok(()),
            Some(Owned::Job) if self.who == Who::Account && right != Right::Change => return Ok(()),
            Some(Owned::Job) => judge_job(self.api, who, right, &id).await?,
            None => return self.needs(right),
        };
        Ok(())
    }

    /// Refuses the request unless the caller has this right on the cluster.
    pub fn needs(&self, right: Right) -> Result<(), Error> {
        check(&self.who, right, Thing::Cluster, &AccessProperties::default())
    }

    /// Selects the JSON properties to return for a job, a schedule or their tasks. A caller without
    /// read access gets only `outline`.
    pub fn select(&self, subject: &AccessProperties, outline: &[&str]) -> Option<Select> {
        let wanted = self.query.select();
        if self.may_read(subject) { wanted } else { Some(Select::among(wanted.as_ref(), outline)) }
    }

    pub fn may_read(&self, subject: &AccessProperties) -> bool {
        may(&self.who, Right::Read, subject.owner.as_ref(), subject.is_shared)
    }
}
