//! Domain types, one concept per file. Everything here is plain data: no clock, no randomness, no
//! I/O.
//!
//! [`crate::spec`] holds users' requests; the coordinator's replicated state holds the records of
//! their progress. Older releases store and send these types with bincode, so their fields must not
//! change: copy a type to [`crate::versions`] before you change it.

pub mod application;
mod boot;
pub mod catalogue;
mod choice;
pub mod container;
pub mod demand;
mod dependency;
pub mod duration;
mod facts;
mod faults;
pub mod file;
mod host_condition;
mod host_survey;
mod idle;
pub mod ids;
pub mod job;
mod load;
pub mod member;
pub mod node;
mod others;
mod owner;
pub mod pool;
mod pool_rules;
mod port_range;
mod ranks;
mod resources;
pub mod schedule;
mod streams;
pub mod task;
mod terminal;
pub mod time;
mod usage;
mod user;
mod warning;

pub use application::{PackageReference, package_directory};
pub use boot::{
    BootReport, KernelBootId, MachineBoot, REBOOT_PROTOCOL, REBOOT_WITHIN_MS, RebootOrder,
};
pub use choice::HostChoice;
pub use container::{
    CONTAINERS_LABEL, Container, ContainerSettings, Mount, MountSource, NO_RUNTIME, Registry,
};
pub use demand::{Demand, is_gpu_type};
pub use dependency::{
    DependencyAction, DependsOn, ExitCodeRange, ExitConditions, ExitJobAction, ExitOptions,
    TaskIdRange, TaskTies,
};
pub use duration::Span;
pub use facts::AttemptFacts;
pub use faults::{
    Assignment, FAULTS_PROTOCOL, FaultRules, HOOKS_PROTOCOL, HookReport, IfCutOff, RestartCause,
    SHUTDOWN_PROTOCOL, SetupFailure, SetupLack, TASK_HOOK_LIMIT_MS, VisibleGpus,
};
pub use file::{ContainerDestination, OutputFile, ResourceFile, ResourceSource, UploadCondition};
pub use host_condition::{GpuTrouble, HostCondition};
pub use host_survey::{FaultSubject, HostSurvey, MachineFault, SURVEY_PROTOCOL};
pub use idle::{IdleQuestion, IdleReport, IdleSpan};
pub use ids::*;
pub use job::{
    AFTER_VARIABLE, AllTasksAction, AwaitedJob, DisableTasks, FILES_METADATA, JobConstraints,
    JobEnd, JobState, NOTIFY_METADATA, NOTIFY_SUFFIX, TaskFailureAction,
};
pub use load::{MachineLoad, Part};
pub use member::{MemberRole, TokenId};
pub use node::{
    HostCapacity, NodeError, NodeState, SchedulingState, StartTaskInfo, StartTaskState,
};
pub use others::Others;
pub use owner::Owner;
pub use pool::{AllocationState, DeallocationOption, FillType, JobOrder, PoolState, ResizeError};
pub use pool_rules::{PoolRules, is_qos_among};
pub use port_range::PortRange;
pub use ranks::{RANKS_PROTOCOL, Ranks};
pub use resources::{GPU_MODEL_LABEL, Grant, MACHINE_LABEL, Machine, Mib, Resources};
pub use schedule::{Recurrence, ScheduleState};
pub use streams::OutputTo;
pub use task::{
    AttemptOutcome, EnvironmentSetting, FailureCategory, FailureInfo, MetadataItem,
    TaskConstraints, TaskResult, TaskState, may_retry, task_directory,
};
pub use terminal::{Terminal, TerminalSize};
pub use time::Timestamp;
pub use usage::{GPU_PERCENT, GpuUse, LiveUse, NOTABLE_RUN_MS, Usage};
pub use user::{
    AutoUserScope, ElevationLevel, Person, USER_LABEL, USERS_LABEL, UserAccount, UserIdentity,
};
pub use warning::{ENDING_SIGNAL, SignalTarget, WarnBefore, signal_number};
