//! The in-memory (hot) records that commands read, one concept per file.

mod application;
mod host;
mod job;
mod member;
mod node;
mod past_attempt;
mod pool;
mod prepare_release;
mod schedule;
mod subtask;
mod task;

pub use application::{ApplicationRecord, PackageRecord};
pub use host::{AccountRecord, HostRecord, HostState};
pub use job::{JobRecord, JobTaskCounts};
pub use member::{ClusterSettings, CoordinatorEndpoints, MemberRecord, TokenRecord};
pub use node::{NodeRecord, RecentTask};
pub use past_attempt::{PAST_ATTEMPTS_MAX, PastAttempt, PastOutcome};
pub use pool::PoolRecord;
pub use prepare_release::{ChoreKind, ChorePlace, ChoreRecord};
pub use schedule::ScheduleRecord;
pub use subtask::{GangRecord, SubtaskPlace, SubtaskRecord};
pub use task::{AwaitedEnd, TaskPlace, TaskRecord};
