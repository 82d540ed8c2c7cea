//! The wording of stored messages below cluster version 13. These texts are part of the replicated
//! state, so they must never change.

use crate::state::applying::stored_message::StoredMessage;
use crate::state::people::quotas::Quota;
use lote_types::model::{Mib, RestartCause};

pub(in crate::state) fn before_version_13(message: StoredMessage<'_>) -> String {
    match message {
        StoredMessage::OperatorAccount { name } => {
            format!("`{name}` is the operator's account, by which the cluster is run.")
        }
        StoredMessage::AccountHasResults { name } => format!(
            "`{name}` still has results of deleted jobs, which go within ten minutes, or after \
             seven days if they never came back (`lote job pull --discard`); try again then."
        ),
        StoredMessage::TooManyKeys => String::from(
            "The account has two keys already; remove the one that nobody uses any more.",
        ),
        StoredMessage::OnlyKey => {
            String::from("It is the only key of the account; add another one first.")
        }
        StoredMessage::InvalidTokenName { name, max } => {
            format!("`{name}` cannot name a token: 1 to {max} letters, digits, - _ and . do.")
        }
        StoredMessage::TokenNameTaken { name } => {
            format!("There is a token `{name}` already; revoke it first.")
        }
        StoredMessage::UserNotAllowed { name } => format!("The account does not list `{name}`."),
        StoredMessage::TooManyAllowedUsers { max } => {
            format!("The account lists {max} users already.")
        }
        StoredMessage::PackagesNotReplaceable { id } => {
            format!("the packages of `{id}` cannot be replaced: its allowUpdates is false")
        }
        StoredMessage::PackagesNotDeletable { id } => {
            format!("the packages of `{id}` cannot be deleted: its allowUpdates is false")
        }
        StoredMessage::TooManyPackageReferences { count, max } => {
            format!("{count} references; at most {max} are allowed")
        }
        StoredMessage::NoDefaultPackage { id } => {
            format!("application `{id}` has no default version; name one")
        }
        StoredMessage::PackageVariableTaken { reference } => {
            format!("two references have the variable of `{reference}`")
        }
        StoredMessage::TooManyJoinTokens { max } => {
            format!("there are {max} tokens; they go a day after they expire")
        }
        StoredMessage::JoinTokenExists { id } => format!("token {id} exists"),
        StoredMessage::UnknownJoinToken { id } => format!("token {id} is not known here"),
        StoredMessage::JoinTokenExpired { id, expires, now } => {
            format!("token {id} expired at {expires}; it is {now} now")
        }
        StoredMessage::JoinTokenUsedUp { id } => {
            format!("token {id} has been used as often as it may be")
        }
        StoredMessage::AmbiguousCoordinator { count, name } => {
            format!("{count} coordinators are called `{name}`; name one by its peer id")
        }
        StoredMessage::TooManyMembers { max } => format!("there are {max} members"),
        StoredMessage::TooManyCoordinators { max } => {
            format!("there are {max} coordinators; remove or replace one")
        }
        StoredMessage::MemberHasOtherRole { peer, role } => {
            format!("{peer} is a member as {role}; remove it there first")
        }
        StoredMessage::NotAWorker { peer } => {
            format!("{peer} is no worker of this cluster; it joins with a token")
        }
        StoredMessage::IdentityCopied { name, peer } => format!(
            "the identity of `{name}` ({peer}) was admitted on another machine; give this one a \
             data folder of its own and join it with a token"
        ),
        StoredMessage::LastCoordinator { name } => {
            format!("`{name}` is the last coordinator; the state would be gone with it")
        }
        StoredMessage::AnotherCoordinatorLeaves { leaving, name } => {
            format!("`{leaving}` is leaving; `{name}` can go when it has left")
        }
        StoredMessage::CoordinatorNotLeaving { peer } => {
            format!("no coordinator `{peer}` is leaving")
        }
        StoredMessage::CoordinatorStillVotes { name } => format!("`{name}` still votes"),
        StoredMessage::NoMajority { name } => format!(
            "without `{name}` those who stay are no majority of the coordinators that vote now; \
             try again when `lote status` shows more of them as voters, or let another coordinator \
             join first"
        ),
        StoredMessage::CoordinatorNotDrainable { name } => {
            format!("`{name}` is a coordinator; it carries no nodes that could be drained")
        }
        StoredMessage::CoordinatorNotTrustable { name } => {
            format!("`{name}` is a coordinator; the worker of a machine vouches for its users")
        }
        StoredMessage::InvalidDrainReason { max } => {
            format!("The reason of a drain is one line of at most {max} characters.")
        }
        StoredMessage::InvalidLease { seconds } => {
            format!("A lease of {seconds} s is not possible; choose 2 s to 1 h.")
        }
        StoredMessage::FoldersInaccessible { users } => {
            format!("the tasks of {users} people cannot enter folders that worked here before")
        }
        StoredMessage::WorkerTooOldToReboot => {
            String::from("its worker is of an earlier release; upgrade it")
        }
        StoredMessage::UpgradeHeld { current, since } => {
            format!("version {current} is held since {since}; see `lote upgrade release`")
        }
        StoredMessage::InvalidFairShare { hours_max, cores_max } => format!(
            "The half-life of use is 1 to {hours_max} hours, and a GPU counts as 0 to {cores_max} \
             cores."
        ),
        StoredMessage::TooManyUsers { max } => format!("The cluster knows {max} people already."),
        StoredMessage::UnknownUser { name } => {
            format!("The cluster does not know `{name}`; `lote person list` shows the people.")
        }
        StoredMessage::UserRemoved { name } => format!(
            "an operator has removed `{name}` from the cluster; `lote person allow {name}` takes \
             that back"
        ),
        StoredMessage::QuotaExceeded { user, quota, total, limit } => {
            let (subject, remedy) = match quota {
                Quota::OpenJobs => ("open jobs and schedules", "Let some end or cancel them"),
                Quota::WaitingTasks => ("waiting tasks", "Submit fewer at a time"),
                Quota::Storage => ("of stored files", "Delete files or old jobs"),
                Quota::Shells => ("open shells", "Close one"),
                Quota::Connections => ("forwarded connections", "Close some"),
            };
            format!(
                "`{user}` would have {total} {subject}, and the limit `{}` allows each person \
                 {limit}. {remedy}, or ask an operator.",
                quota.name()
            )
        }
        StoredMessage::UnknownUserLimit { name, built_in } => format!(
            "There is no limit `{name}`; `lote limit set {name} N` makes it. These are built in: \
             {built_in}."
        ),
        StoredMessage::UserLimitTooHigh { name, max, requested } => {
            format!("`{name}` can be at most {max} for each person, not {requested}.")
        }
        StoredMessage::TooManyUserLimits { max } => {
            format!("There are {max} limits for each person already.")
        }
        StoredMessage::InvalidLimitName { name, max } => {
            format!("`{name}` cannot name a limit: 1 to {max} letters, digits, - _ and . do.")
        }
        StoredMessage::UnknownLimit { name } => {
            format!("There is no limit `{name}`; `lote limit set {name} N` makes it.")
        }
        StoredMessage::TooManyLimits { max } => format!("There are {max} limits already."),
        StoredMessage::TooManyLimitsOfJob { max, count } => {
            format!("A job can name {max} limits, not {count}.")
        }
        StoredMessage::RequestAfterTasks => {
            String::from("What tasks ask for is said before the first of them is added.")
        }
        StoredMessage::InvalidGpuType { name } => format!(
            "{name:?} is no type of GPUs to ask for; write a type and a number, like `a100:2`."
        ),
        StoredMessage::IndivisibleResources { ranks, resources } => {
            format!("The job's {ranks} ranks cannot share {resources} equally.")
        }
        StoredMessage::InvalidDivision { max } => format!(
            "A job that may be divided has 1 to {max} machines, is not exclusive, and its memory \
             does not grow."
        ),
        StoredMessage::RequestAfterStart => {
            String::from("only a job that has not started can ask for other resources")
        }
        StoredMessage::AutoPoolFixed => String::from(
            "a job cannot leave the pool that was made for it; of that only keepAlive can change",
        ),
        StoredMessage::NoAutoPool => {
            String::from("the job has a pool that was not made for it, and cannot get one")
        }
        StoredMessage::AutoPoolChanged => String::from(
            "of the pool that is made for a job only keepAlive can change, while it is the job's \
             own",
        ),
        StoredMessage::InvalidAutoPoolPrefix => String::from("The prefix makes no name of a pool"),
        StoredMessage::TooManyPools => String::from("The account has as many pools as it may have"),
        StoredMessage::PoolHasNodes => {
            String::from("only a pool without nodes can be changed that way")
        }
        StoredMessage::PoolAutoscales => {
            String::from("the pool is scaled by its formula; disable that first")
        }
        StoredMessage::PoolFollowsMachines => String::from(
            "the pool has a node on each machine; `lote host drain` takes tasks from one of them",
        ),
        StoredMessage::FormulaMissing => {
            String::from("a pool that is not scaled by a formula yet needs autoScaleFormula")
        }
        StoredMessage::PoolNotConvertible => {
            String::from("only a plain pool of one node can become a pool of machines")
        }
        StoredMessage::ZeroRule => {
            String::from("A rule of a pool cannot be 0; `none` removes the rule.")
        }
        StoredMessage::InvalidQosNames { max } => format!(
            "A pool has at most {max} QOS names, each of 1 to {max} characters without spaces; \
             `none` removes them."
        ),
        StoredMessage::DefaultTimeTooLong { default, max } => {
            format!("The default time limit, {default}, is above the longest, {max}.")
        }
        StoredMessage::ReservedJobId { id } => {
            format!("`{id}` is a name that only a job schedule gives")
        }
        StoredMessage::JobExists { id } => format!("There is a job `{id}` already."),
        StoredMessage::InvalidJobCount { count, max } => {
            format!("{count} jobs at once; 1 to {max} can be made")
        }
        StoredMessage::TooManyRetries { id, max } => {
            format!("The job `{id}` has {max} retries; --id makes a job of its own.")
        }
        StoredMessage::TooManyHeldTasks { max } => format!(
            "At most {max} tasks can be held or released apart from their job; hold or release the \
             whole job."
        ),
        StoredMessage::InvalidDependencyCount { max, count } => {
            format!("A job can wait for 1 to {max} others, not for {count}.")
        }
        StoredMessage::InvalidTaskByTask => {
            String::from("A dependency task by task names a whole job, and has no alternatives.")
        }
        StoredMessage::InvalidSingleton => {
            String::from("A singleton waits for the end of whole jobs.")
        }
        StoredMessage::ArrayTooLarge { count, max } => {
            format!("these are {count} tasks; an array has at most {max}")
        }
        StoredMessage::InvalidArrayRange { count, first, step, max } => format!(
            "{count} numbers from {first} on in steps of {step}: there must be one at least, the \
             step must be at least 1, and the last at most {max}"
        ),
        StoredMessage::ArrayDependsOnItself { first, last } => {
            format!("tasks {first} to {last} are the array's own; they cannot depend on them")
        }
        StoredMessage::ArrayTaskExists { id } => format!("the job has a task `{id}`"),
        StoredMessage::AnotherArrayIsBeingAdded => String::from(
            "another array is being added to the job; try again when all of its tasks are there",
        ),
        StoredMessage::TooManyTasksAdded { count, max } => {
            format!("{count} tasks in one add; the limit is {max}")
        }
        StoredMessage::TooManyEntries { count, max } => {
            format!("{count} entries in one command; the limit is {max}")
        }
        StoredMessage::CoordinationEnded => String::from("its coordination ended without a word"),
        StoredMessage::SubtaskLost => String::from("its part on another machine died"),
        StoredMessage::OverMemory { used_mib, limit_mib } => {
            let usage =
                if used_mib > limit_mib { format!(": {}", Mib(used_mib)) } else { String::new() };
            format!("It was ended as it was over its {} of memory{usage}", Mib(limit_mib))
        }
        StoredMessage::Interrupted { cause } => {
            format!(
                "The task ended because {}, and its job must not run twice",
                restart_cause(cause)
            )
        }
    }
}

fn restart_cause(cause: RestartCause) -> &'static str {
    match cause {
        RestartCause::Failed => "it failed",
        RestartCause::OverMemory => "it ran out of memory",
        RestartCause::Requeued => "a user requeued it",
        RestartCause::Preempted => "it made room for another job",
        RestartCause::JobDisabled => "its job was disabled",
        RestartCause::NodeTakenOut => "its node was removed, rebooted or taken out of service",
        RestartCause::NodeFault => "one of its nodes failed",
        RestartCause::HostLost => "its machine stopped answering",
        RestartCause::HostRestarted => "its machine restarted",
        RestartCause::LeaseExpired => "its worker reached no coordinator for a whole lease",
        RestartCause::WorkerStopped => "its worker was stopped",
        RestartCause::PrologFailed => "the prolog of its machine failed",
        RestartCause::Unknown => "its worker ended it",
    }
}
