//! Domain types, one concept per file. Everything here is plain data: no clock, no randomness, no
//! I/O.
//!
//! [`crate::spec`] holds users' requests; the coordinator's replicated state holds the records of
//! their progress. Older releases store and send these types with bincode, so their fields must not
//! change: copy a type to [`crate::versions`] before you change it.

pub mod application;
mod attempt_details;
pub mod azure_names;
pub mod container;
mod dependency;
pub mod duration;
mod extra_properties;
mod fault_policy;
pub mod file;
mod host_choice;
mod host_health;
mod host_survey;
mod idle_gpus;
pub mod ids;
pub mod job;
mod job_label;
mod machine_boot;
mod machine_load;
pub mod member;
pub mod node;
pub mod node_system;
mod output_redirection;
mod owner;
pub mod pool;
mod pool_rules;
mod port_range;
mod ranks;
mod remote;
mod resources;
pub mod result_stamp;
pub mod schedule;
mod signals;
pub mod size_catalogue;
pub mod task;
pub mod task_resources;
mod temporary_worker;
mod terminal;
pub mod time;
mod usage;
mod usage_series;
mod user;

pub use application::{PackageReference, package_directory};
pub use attempt_details::ReportedAttemptDetails;
pub use container::{
    CONTAINERS_LABEL, Container, ContainerSettings, Mount, MountSource, NO_RUNTIME, Registry,
};
pub use dependency::{
    DependencyAction, DependsOn, ExitCodeRange, ExitConditions, ExitJobAction, ExitOptions,
    TaskDependencyRules, TaskIdRange,
};
pub use duration::Span;
pub use extra_properties::ExtraProperties;
pub use fault_policy::{
    Assignment, FAULTS_PROTOCOL, FaultRules, HOOKS_PROTOCOL, HookReport, IfCutOff,
    InaccessibleResource, LogsToStore, OWNER_SLOTS_PROTOCOL, RestartCause, SHUTDOWN_PROTOCOL,
    SetupFailure, StoreRules, TASK_HOOK_TIMEOUT_MS, VisibleGpus,
};
pub use file::{ContainerDestination, OutputFile, ResourceFile, ResourceSource, UploadCondition};
pub use host_choice::HostChoice;
pub use host_health::{GpuProblem, HostHealth};
pub use host_survey::{FaultSubject, HostSurvey, MachineFault, SURVEY_PROTOCOL};
pub use idle_gpus::{IdleQuestion, IdleReport, IdleSpan};
pub use ids::*;
pub use job::{
    AFTER_VARIABLE, AllTasksAction, AwaitedJob, DisableTasks, FILES_METADATA, JobConstraints,
    JobEnd, JobState, NOTIFY_METADATA, NOTIFY_SUFFIX, TaskFailureAction,
};
pub use job_label::JobLabel;
pub use machine_boot::{
    BootReport, KernelBootId, MachineBoot, REBOOT_PROTOCOL, REBOOT_TIMEOUT_MS, RebootOrder,
};
pub use machine_load::{MachineLoad, SpaceUsage};
pub use member::{MemberName, MemberRole, TokenId};
pub use node::{
    FullWorkerDisk, HostCapacity, NodeError, NodeState, SchedulingState, StartTaskInfo,
    StartTaskState,
};
pub use output_redirection::OutputTo;
pub use owner::Owner;
pub use pool::{AllocationState, DeallocationOption, FillType, JobOrder, PoolState, ResizeError};
pub use pool_rules::{PoolRules, is_qos_among};
pub use port_range::PortRange;
pub use ranks::{RANKS_PROTOCOL, Ranks};
pub use remote::{AllocationId, InvalidRemote, REMOTES_MAX, RemoteChoice, RemoteName};
pub use resources::{GPU_MODEL_LABEL, Grant, MACHINE_LABEL, Machine, Mib, Resources};
pub use schedule::{Recurrence, ScheduleState};
pub use signals::{ENDING_SIGNAL_PROPERTY, SignalTarget, WarnBefore, signal_number};
pub use task::{
    AttemptOutcome, EndCause, EnvironmentSetting, FailureCategory, FailureInfo, MetadataItem,
    TaskConstraints, TaskResult, TaskState, may_retry, task_directory,
};
pub use task_resources::{TaskResources, is_gpu_type};
pub use temporary_worker::{
    RemainingTime, TEMPORARY_PROTOCOL, TemporaryWorker, longest_task_ms, stop_margin_ms,
};
pub use terminal::{Terminal, TerminalSize};
pub use time::Timestamp;
pub use usage::{
    GPU_PERCENT_PROPERTY, GpuUsage, LiveUsage, NOTABLE_RUN_MS, SEES_NO_GPU_PROPERTY, TransferTimes,
    Usage, WAITED_FOR_STORAGE_PROPERTY,
};
pub use usage_series::{UsageLevel, UsagePoint, UsageSample, UsageSeries};
pub use user::{
    AutoUserScope, ElevationLevel, Person, USER_LABEL, USERS_LABEL, UserAccount, UserIdentity,
};

#[doc(hidden)]
pub use crate::released_paths::model::*;
