//! Domain types, one concept per file. Everything here is plain data: no clock, no randomness, no
//! I/O.
//!
//! [`crate::spec`] holds users' requests; the coordinator's replicated state holds the records of
//! their progress. Older releases store and send these types with bincode, so their fields must not
//! change: copy a type to [`crate::versions`] before you change it.

pub mod azure_names;
pub mod duration;
mod extra_properties;
mod files;
mod hosts;
pub mod ids;
mod jobs;
mod owner;
mod pools;
mod resources;
mod tasks;
pub mod time;

pub use self::files::{application, file, result_stamp};
pub use self::hosts::member;
use self::hosts::{
    host_health, host_survey, idle_gpus, machine_boot, machine_load, remote, temporary_worker,
};
use self::jobs::{fault_policy, host_choice, job_label, port_range, ranks};
pub use self::jobs::{job, schedule, task_resources};
use self::pools::pool_rules;
pub use self::pools::{node, node_system, pool, size_catalogue};
use self::tasks::{
    attempt_details, dependency, output_redirection, signals, terminal, usage, usage_series, user,
};
pub use self::tasks::{container, task};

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
pub use host_survey::{
    FaultSubject, HostSurvey, MachineFault, SURVEY_NOTES_PROTOCOL, SURVEY_PROTOCOL,
};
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
    BYTES_FROM_WORKERS_PROPERTY, GPU_PERCENT_PROPERTY, GpuUsage, LiveUsage, NOTABLE_RUN_MS,
    SEES_NO_GPU_PROPERTY, STOPPED_WRITER_PROPERTY, TransferTimes, Usage,
    WAITED_FOR_STORAGE_PROPERTY,
};
pub use usage_series::{UsageLevel, UsagePoint, UsageSample, UsageSeries};
pub use user::{
    AutoUserScope, ElevationLevel, Person, USER_LABEL, USERS_LABEL, UserAccount, UserIdentity,
};

#[doc(hidden)]
pub use crate::released_paths::model::*;
