//! Domain types, one concept per file. Everything here is plain data: no clock, no randomness, no
//! I/O.
//!
//! [`crate::spec`] holds users' requests; the coordinator's replicated state holds the records of
//! their progress. Older releases store and send these types with bincode, so their fields must not
//! change: copy a type to [`crate::stored_formats`] before you change it.

pub mod azure_names;
pub mod duration;
mod extra_properties;
pub mod files;
pub mod hosts;
pub mod ids;
pub mod jobs;
mod owner;
pub mod pools;
mod resources;
pub mod tasks;
pub mod time;

pub use duration::Span;
pub use extra_properties::ExtraProperties;
pub use files::application::{PackageReference, package_directory};
pub use files::file::{
    ContainerDestination, OutputFile, ResourceFile, ResourceSource, UploadCondition,
};
pub use hosts::host_health::{GpuProblem, HostHealth};
pub use hosts::host_survey::{FaultSubject, HostSurvey, MachineFault};
pub use hosts::idle_gpus::{IdleQuestion, IdleReport, IdleSpan};
pub use hosts::machine_boot::{
    BootReport, KernelBootId, MachineBoot, REBOOT_TIMEOUT_MS, RebootOrder,
};
pub use hosts::machine_cards::MachineCards;
pub use hosts::machine_load::{MachineLoad, SpaceUsage};
pub use hosts::member::{MemberName, MemberRole, TokenId};
pub use hosts::remote::{AllocationId, InvalidRemote, REMOTES_MAX, RemoteChoice, RemoteName};
pub use hosts::temporary_worker::{
    RemainingTime, TemporaryWorker, longest_task_ms, stop_margin_ms,
};
pub use ids::*;
pub use jobs::fault_policy::{
    Assignment, CutOffBounds, FaultRules, HookReport, IfCutOff, InaccessibleResource, RestartCause,
    SetupFailure, StoreRules, TASK_HOOK_TIMEOUT_MS, VisibleGpus,
};
pub use jobs::host_choice::HostChoice;
pub use jobs::job::{
    AFTER_VARIABLE, AllTasksAction, AwaitedJob, DisableTasks, FILES_METADATA, JobConstraints,
    JobEnd, JobState, NOTIFY_METADATA, NOTIFY_SUFFIX, TaskFailureAction,
};
pub use jobs::job_label::JobLabel;
pub use jobs::port_range::PortRange;
pub use jobs::ranks::Ranks;
pub use jobs::schedule::{Recurrence, ScheduleState};
pub use jobs::task_resources::{TaskResources, is_gpu_type};
pub use owner::Owner;
pub use pools::node::{
    FullWorkerDisk, HostCapacity, NodeError, NodeState, SchedulingState, StartTaskInfo,
    StartTaskState,
};
pub use pools::pool::{
    AllocationState, DeallocationOption, FillType, JobOrder, PoolState, ResizeError,
};
pub use pools::pool_rules::{PoolRules, is_qos_among};
pub use resources::{GPU_MODEL_LABEL, Grant, MACHINE_LABEL, Machine, Mib, Resources};
pub use tasks::attempt_details::ReportedAttemptDetails;
pub use tasks::container::{
    CONTAINERS_LABEL, Container, ContainerSettings, Mount, MountSource, NO_RUNTIME, Registry,
};
pub use tasks::dependency::{
    DependencyAction, DependsOn, ExitCodeRange, ExitConditions, ExitJobAction, ExitOptions,
    TaskDependencyRules, TaskIdRange,
};
pub use tasks::output_redirection::OutputTo;
pub use tasks::signals::{ENDING_SIGNAL_PROPERTY, SignalTarget, WarnBefore, signal_number};
pub use tasks::task::{
    AttemptOutcome, EndCause, EnvironmentSetting, FailureCategory, FailureInfo, MetadataItem,
    OldOutput, TaskConstraints, TaskResult, TaskState, may_retry, task_directory,
};
pub use tasks::terminal::{Terminal, TerminalSize};
pub use tasks::usage::{
    BYTES_FROM_WORKERS_PROPERTY, GPU_PERCENT_PROPERTY, GpuUsage, LiveUsage, NOTABLE_RUN_MS,
    SEES_NO_GPU_PROPERTY, STOPPED_WRITER_PROPERTY, TransferTimes, Usage,
    WAITED_FOR_STORAGE_PROPERTY,
};
pub use tasks::usage_series::{UsageLevel, UsagePoint, UsageSample, UsageSeries};
pub use tasks::user::{
    AutoUserScope, ElevationLevel, Person, USER_LABEL, USERS_LABEL, UserAccount, UserIdentity,
};
pub use time::Timestamp;
