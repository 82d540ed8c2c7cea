//! The in-memory (hot) records that commands read, one concept per file.

mod application;
mod day;
mod deadline;
mod dependency;
mod host;
mod job;
mod member;
mod node;
mod past_attempt;
mod person;
mod pool;
mod prepare_release;
mod schedule;
mod subtask;
mod task;
mod url_history;

pub use application::{ApplicationRecord, PackageRecord};
pub use day::Day;
pub use deadline::Deadline;
pub use dependency::Dependency;
pub use host::{AccountRecord, HostRecord, HostState};
pub use job::{JobRecord, JobTaskCounts};
pub use member::{ClusterSettings, CoordinatorEndpoints, MemberRecord, TokenRecord};
pub use node::{NodeRecord, RecentTask};
pub use past_attempt::{PAST_ATTEMPTS_MAX, PastAttempt, PastOutcome};
pub use person::Person;
pub use pool::PoolRecord;
pub use prepare_release::{ChoreKind, ChorePlace, ChoreRecord};
pub use schedule::ScheduleRecord;
pub use subtask::{GangRecord, SubtaskPlace, SubtaskRecord};
pub use task::{ARRAY_MAX, AwaitedEnd, TaskPlace, TaskRecord};

#[cfg(test)]
pub(super) use day::{DAY_MS, RETENTION_DAYS};
pub(super) use deadline::Deadlines;
pub(super) use dependency::canonical_number;
pub(super) use job::{ALL_NODES, check_not_ended, counts_as_active, preparation_removal_deadline};
pub(super) use person::owner_of;
#[cfg(test)]
pub(super) use url_history::REMEMBERED_MAX;
pub(super) use url_history::remember;
