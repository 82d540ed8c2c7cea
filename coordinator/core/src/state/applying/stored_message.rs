//! Messages that `apply` stores, and whose wording depends on the cluster version.
//!
//! The reason of a refusal is remembered for retries (`idempotency`), and the reason of a failure
//! is part of its record. All coordinators must therefore write the same bytes, and a message can
//! be reworded only from a new cluster version on. A message that has had only one wording is
//! written where it arises.

use crate::state::cluster_version::ClusterVersion;
use crate::state::people::quotas::Quota;
use crate::state::stored_formats;
use crate::state::stored_formats::since;
use lote_types::model::{FailureInfo, MemberRole, Resources, RestartCause, Timestamp, TokenId};

/// A message with its values. `Display` gives the wording from cluster version 13 on, so `apply`
/// must use [`StoredMessage::text`] instead.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub(in crate::state) enum StoredMessage<'a> {
    // Accounts, access tokens and applications.
    #[error(
        "The account `{name}` cannot be removed, because it is the operator's account, which \
         administers the cluster."
    )]
    OperatorAccount { name: &'a str },
    #[error(
        "The account `{name}` still has results of deleted jobs. They are deleted within ten \
         minutes, or after seven days if they were never downloaded (see `lote job pull \
         --discard`). Try again after that."
    )]
    AccountHasResults { name: &'a str },
    #[error("The account already has two keys; first remove the one that is no longer in use.")]
    TooManyKeys,
    #[error("The account's only key cannot be removed; add another key first.")]
    OnlyKey,
    #[error(
        "`{name}` is not a valid token name; use 1 to {max} letters, digits, hyphens, underscores \
         or dots."
    )]
    InvalidTokenName { name: &'a str, max: usize },
    #[error("A token named `{name}` already exists; revoke it first, or choose another name.")]
    TokenNameTaken { name: &'a str },
    #[error("The user `{name}` is not on the account's list of allowed users.")]
    UserNotAllowed { name: &'a str },
    #[error("The account's list of allowed users already has the maximum of {max} users.")]
    TooManyAllowedUsers { max: usize },
    #[error(
        "the packages of application `{id}` cannot be replaced, because the application's \
         allowUpdates property is false"
    )]
    PackagesNotReplaceable { id: &'a str },
    #[error(
        "the packages of application `{id}` cannot be deleted, because the application's \
         allowUpdates property is false"
    )]
    PackagesNotDeletable { id: &'a str },
    #[error("{count} application packages were specified, but at most {max} are allowed")]
    TooManyPackageReferences { count: usize, max: usize },
    #[error("application `{id}` has no default version; specify the version to use")]
    NoDefaultPackage { id: &'a str },
    #[error(
        "the application package `{reference}` would set the same environment variable as another \
         package in the list"
    )]
    PackageVariableTaken { reference: &'a str },

    // Members and join tokens.
    #[error(
        "the cluster already has the maximum of {max} join tokens; each token is deleted one day \
         after it expires"
    )]
    TooManyJoinTokens { max: usize },
    #[error("a join token with the id {id} already exists")]
    JoinTokenExists { id: TokenId },
    #[error("this cluster has no join token {id}; create a new token with `lote token create`")]
    UnknownJoinToken { id: TokenId },
    #[error(
        "token {id} expired at {expires}, and the cluster's time is {now}; create a new token with \
         `lote token create`"
    )]
    JoinTokenExpired { id: TokenId, expires: Timestamp, now: Timestamp },
    #[error(
        "token {id} has been used the maximum number of times; create a new token with `lote token \
         create`"
    )]
    JoinTokenUsedUp { id: TokenId },
    #[error(
        "{count} coordinators are called `{name}`; use a peer id to specify which one you mean"
    )]
    AmbiguousCoordinator { count: usize, name: &'a str },
    #[error("the cluster already has the maximum of {max} members; remove one first")]
    TooManyMembers { max: usize },
    #[error("the cluster already has the maximum of {max} coordinators; remove or replace one")]
    TooManyCoordinators { max: usize },
    #[error("{peer} is already a {role} of this cluster; remove it from the cluster first")]
    MemberHasOtherRole { peer: &'a str, role: MemberRole },
    #[error("{peer} is not a worker of this cluster; it must first join with a token")]
    NotAWorker { peer: &'a str },
    #[error(
        "the identity of `{name}` ({peer}) was admitted on another machine; start this worker with \
         a new data folder and a join token"
    )]
    IdentityCopied { name: &'a str, peer: &'a str },
    #[error("`{name}` is the last coordinator, and removing it would lose the cluster's state")]
    LastCoordinator { name: &'a str },
    #[error(
        "`{leaving}` is leaving the cluster; wait until it has left before you remove `{name}`"
    )]
    AnotherCoordinatorLeaves { leaving: &'a str, name: &'a str },
    #[error("no coordinator with the identity `{peer}` is waiting to leave the cluster")]
    CoordinatorNotLeaving { peer: &'a str },
    #[error("the coordinator `{name}` cannot leave the cluster yet, because it is still a voter")]
    CoordinatorStillVotes { name: &'a str },
    #[error(
        "without `{name}`, the remaining coordinators would not be a majority of the current \
         voters; try again when `lote status` shows more of them as voters, or add another \
         coordinator first"
    )]
    NoMajority { name: &'a str },
    #[error("`{name}` is a coordinator; only a worker can be drained")]
    CoordinatorNotDrainable { name: &'a str },
    #[error("`{name}` is a coordinator; to let the users of a machine sign in, trust its worker")]
    CoordinatorNotTrustable { name: &'a str },
    #[error("The reason for a drain must be a single line of at most {max} characters.")]
    InvalidDrainReason { max: usize },
    #[error("The lease must be between 2 s and 1 h, but {seconds} s was given.")]
    InvalidLease { seconds: u64 },
    #[error(
        "the tasks of {users} users cannot enter folders that used to be accessible on this machine"
    )]
    FoldersInaccessible { users: usize },
    #[error("its worker runs an earlier release of Lote; upgrade the worker")]
    WorkerTooOldToReboot,
    #[error(
        "the cluster has been held at version {current} since {since}; run `lote upgrade release` \
         to allow the upgrade"
    )]
    UpgradeHeld { current: ClusterVersion, since: Timestamp },

    // Users, limits and quotas.
    #[error(
        "The half-life of past usage must be 1 to {hours_max} hours, and a GPU must count as 0 to \
         {cores_max} cores."
    )]
    InvalidFairShare { hours_max: u32, cores_max: u32 },
    #[error("The cluster already has the maximum of {max} users.")]
    TooManyUsers { max: usize },
    #[error("The cluster has no user `{name}`; `lote person list` shows all users.")]
    UnknownUser { name: &'a str },
    #[error(
        "an operator has removed `{name}` from the cluster; to let this user in again, an operator \
         must run `lote person allow {name}`"
    )]
    UserRemoved { name: &'a str },
    #[error(
        "`{user}` would have {total} {}, but the limit `{}` allows each user {limit}. {}, or ask \
         an operator.",
        quota.subject(),
        quota.name(),
        quota.remedy()
    )]
    QuotaExceeded { user: &'a str, quota: Quota, total: &'a str, limit: &'a str },
    #[error(
        "There is no limit `{name}`; create it with `lote limit set {name} N`. The built-in limits \
         are: {built_in}."
    )]
    UnknownUserLimit { name: &'a str, built_in: &'a str },
    #[error("The limit `{name}` can be at most {max} for each user, not {requested}.")]
    UserLimitTooHigh { name: &'a str, max: u32, requested: u32 },
    #[error("The cluster already has the maximum of {max} per-user limits.")]
    TooManyUserLimits { max: usize },
    #[error(
        "`{name}` is not a valid name for a limit; use 1 to {max} letters, digits, hyphens, \
         underscores or dots."
    )]
    InvalidLimitName { name: &'a str, max: usize },
    #[error("There is no limit `{name}`; create it with `lote limit set {name} N`.")]
    UnknownLimit { name: &'a str },
    #[error("The cluster already has the maximum of {max} limits.")]
    TooManyLimits { max: usize },
    #[error("A job can use at most {max} limits, but this one uses {count}.")]
    TooManyLimitsOfJob { max: usize, count: usize },

    // Resources.
    #[error("A job's resources must be requested before its first task is added.")]
    RequestAfterTasks,
    #[error(
        "Cannot request GPUs of type {name:?}; give a valid type and a number of GPUs, such as \
         `a100:2`."
    )]
    InvalidGpuType { name: &'a str },
    #[error("The job's resources ({resources}) cannot be divided equally among its {ranks} ranks.")]
    IndivisibleResources { ranks: u32, resources: Resources },
    #[error(
        "A job whose ranks may be divided among machines must use 1 to {max} machines, and cannot \
         ask for exclusive machines or for memory that grows."
    )]
    InvalidDivision { max: u16 },
    #[error("the resources of a job cannot be changed after the job has started")]
    RequestAfterStart,

    // Pools.
    #[error(
        "a job with an auto pool cannot move to another pool; only the auto pool's keepAlive can \
         be changed"
    )]
    AutoPoolFixed,
    #[error("the job uses an existing pool, and cannot be changed to use an auto pool")]
    NoAutoPool,
    #[error(
        "only keepAlive can be changed in a job's auto pool, and only if the pool's lifetime is \
         that of the job"
    )]
    AutoPoolChanged,
    #[error("The auto pool's prefix does not give a valid pool id")]
    InvalidAutoPoolPrefix,
    #[error("The account already has the maximum number of pools")]
    TooManyPools,
    #[error("this change is only possible while the pool has no nodes; resize the pool to 0 first")]
    PoolHasNodes,
    #[error("the pool is scaled by an autoscale formula; disable autoscaling first")]
    PoolAutoscales,
    #[error(
        "the pool has a node on each machine, so it cannot be resized; to stop using a machine, \
         run `lote host drain`"
    )]
    PoolFollowsMachines,
    #[error("autoScaleFormula is required, because autoscaling is not enabled for the pool yet")]
    FormulaMissing,
    #[error(
        "a pool can become a pool of machines only if it has one dedicated node, no autoscaling \
         and no inter-node communication"
    )]
    PoolNotConvertible,
    #[error("A pool's rule cannot be set to 0; use `none` to remove the rule.")]
    ZeroRule,
    #[error(
        "A pool can have at most {max} QOS names, and each must have 1 to {max} characters and no \
         spaces. Use `none` to remove all of them."
    )]
    InvalidQosNames { max: usize },
    #[error(
        "The default time limit ({default}) is above the longest time limit that the pool allows \
         ({max})."
    )]
    DefaultTimeTooLong { default: &'a str, max: &'a str },

    // Jobs and their dependencies.
    #[error(
        "the id `{id}` is reserved for the jobs that a job schedule creates; choose another id"
    )]
    ReservedJobId { id: &'a str },
    #[error("A job with the id `{id}` already exists.")]
    JobExists { id: &'a str },
    #[error("one request can create 1 to {max} jobs, but {count} were given")]
    InvalidJobCount { count: usize, max: usize },
    #[error(
        "The job `{id}` has reached the maximum of {max} retries; use --id to run the retry as a \
         separate job."
    )]
    TooManyRetries { id: &'a str, max: usize },
    #[error(
        "At most {max} tasks of a job can be held or released individually; hold or release the \
         whole job instead."
    )]
    TooManyHeldTasks { max: usize },
    #[error("A job can depend on 1 to {max} other jobs, but {count} were given.")]
    InvalidDependencyCount { max: usize, count: usize },
    #[error(
        "A task-by-task dependency (`:each`) must refer to a whole job, and cannot be one of \
         several alternatives."
    )]
    InvalidTaskByTask,
    #[error("A singleton dependency can only wait for whole jobs to end.")]
    InvalidSingleton,

    // Tasks and arrays.
    #[error("the array has {count} tasks, but an array can have at most {max}")]
    ArrayTooLarge { count: u32, max: u32 },
    #[error(
        "the array's range ({count} numbers, starting at {first}, in steps of {step}) is invalid: \
         it needs at least one number, the step must be at least 1, and the last number can be at \
         most {max}"
    )]
    InvalidArrayRange { count: u32, first: u32, step: u32, max: i32 },
    #[error("an array cannot depend on its own tasks, {first} to {last}")]
    ArrayDependsOnItself { first: u32, last: u32 },
    #[error("the job already has a task `{id}`")]
    ArrayTaskExists { id: &'a str },
    #[error("another array is still being added to the job; try again when that has finished")]
    AnotherArrayIsBeingAdded,
    #[error("one request can add at most {max} tasks, but {count} were given")]
    TooManyTasksAdded { count: usize, max: usize },
    #[error("one request can change at most {max} items, but this one would change {count}")]
    TooManyEntries { count: usize, max: usize },
    #[error("its coordination command ended without reporting a result")]
    CoordinationEnded,
    #[error("the task's process on one of its other machines ended unexpectedly")]
    SubtaskLost,
    #[error("{}", FailureInfo::over_memory(*used_mib, *limit_mib).message)]
    OverMemory { used_mib: u64, limit_mib: u64 },
    #[error("{}", cause.as_failure().message)]
    Interrupted { cause: RestartCause },
}

impl StoredMessage<'_> {
    /// The message as a cluster at this version words it.
    pub fn text(self, version: ClusterVersion) -> String {
        if version < since::REWORDED_MESSAGES {
            stored_formats::messages::before_version_13(self)
        } else {
            self.to_string()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::testing::World;

    #[test]
    fn a_refusal_has_the_wording_of_the_cluster_version() {
        let mut w = World::unsaid();
        let mut refusal_at = |to| {
            w.ok(Action::VersionRaise { to, witnesses: Vec::new() });
            w.act(Action::LimitSet { name: "a b".to_owned(), most: Some(1) }).unwrap_err().detail
        };

        assert_eq!(
            refusal_at(ClusterVersion::V12),
            "`a b` cannot name a limit: 1 to 64 letters, digits, - _ and . do."
        );
        assert_eq!(
            refusal_at(ClusterVersion::V13),
            "`a b` is not a valid name for a limit; use 1 to 64 letters, digits, hyphens, \
             underscores or dots."
        );
    }
}
