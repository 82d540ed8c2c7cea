//! The fields of a job that `squeue` prints, and that other commands print in the same way.

use super::accounting_table::MemoryUnits;
use super::job_rows::JobRow;
use super::job_states::SlurmState;
use super::times::{self, TimeFormat};
use super::{machine_as_node, user_names};
use crate::invocation::SlurmInvocation;
use lote_jobs::submit::options::slurm::dependency;

/// The letter of a field that only `-O` can name.
const NO_LETTER: char = ' ';

/// Declares each field with its letter for `-o`, its names for `-O`, and its header.
macro_rules! fields {
    ($($field:ident: $letter:expr, $names:expr, $header:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Field { $($field),* }

        const SPELLINGS: &[(Field, char, &[&str])] = &[$((Field::$field, $letter, &$names)),*];

        impl Field {
            pub fn header(self) -> &'static str {
                match self { $(Field::$field => $header),* }
            }
        }
    };
}

fields! {
    FullId: 'i', ["jobarrayid", "stepid"], "JOBID";
    JobId: 'A', ["jobid"], "JOBID";
    ArrayJobId: 'F', ["arrayjobid"], "ARRAY_JOB_ID";
    ArrayTaskId: 'K', ["arraytaskid"], "ARRAY_TASK_ID";
    StateCompact: 't', ["statecompact"], "ST";
    State: 'T', ["state"], "STATE";
    Name: 'j', ["name", "stepname"], "NAME";
    UserName: 'u', ["username"], "USER";
    UserId: 'U', ["userid"], "UID";
    GroupName: 'g', ["groupname"], "GROUP";
    GroupId: 'G', ["groupid"], "GROUP";
    Partition: 'P', ["partition"], "PARTITION";
    TimeUsed: 'M', ["timeused"], "TIME";
    TimeLimit: 'l', ["timelimit"], "TIME_LIMIT";
    TimeLeft: 'L', ["timeleft"], "TIME_LEFT";
    StartTime: 'S', ["starttime"], "START_TIME";
    SubmitTime: 'V', ["submittime", "eligibletime", "accruetime"], "SUBMIT_TIME";
    EndTime: 'e', ["endtime"], "END_TIME";
    NumNodes: 'D', ["numnodes"], "NODES";
    NumCpus: 'C', ["numcpus", "maxcpus"], "CPUS";
    MinMemory: 'm', ["minmemory"], "MIN_MEMORY";
    MinCpus: 'c', ["mincpus"], "MIN_CPUS";
    MinTmpDisk: 'd', ["mintmpdisk"], "MIN_TMP_DISK";
    NodeList: 'N', ["nodelist", "nodes"], "NODELIST";
    ReqNodes: 'n', ["reqnodes"], "REQ_NODES";
    ExcNodes: 'x', ["excnodes"], "EXC_NODES";
    BatchHost: 'B', ["batchhost"], "EXEC_HOST";
    Reason: 'r', ["reason"], "REASON";
    ReasonList: 'R', ["reasonlist"], "NODELIST(REASON)";
    Account: 'a', ["account"], "ACCOUNT";
    Qos: 'q', ["qos"], "QOS";
    Comment: 'k', ["comment"], "COMMENT";
    Wckey: 'w', ["wckey"], "WCKEY";
    WorkDir: 'Z', ["workdir"], "WORK_DIR";
    Command: 'o', ["command"], "COMMAND";
    TresPerNode: 'b', ["tres-per-node", "gres"], "TRES_PER_NODE";
    Priority: 'Q', ["prioritylong", "priority"], "PRIORITY";
    PriorityNormalized: 'p', ["prioritynormalized"], "PRIORITY";
    Dependency: 'E', ["dependency"], "DEPENDENCY";
    Feature: 'f', ["feature"], "FEATURES";
    Licenses: 'W', ["licenses"], "LICENSES";
    Oversubscribe: 'h', ["oversubscribe"], "OVER_SUBSCRIBE";
    Nice: 'y', ["nice"], "NICE";
    SchedNodes: 'Y', ["schednodes"], "SCHEDNODES";
    Reservation: 'v', ["reservation"], "RESERVATION";
    Sct: 'z', ["sct"], "S:C:T";
    Sockets: 'H', ["sockets"], "SOCKETS_PER_NODE";
    Cores: 'I', ["cores"], "CORES_PER_SOCKET";
    Threads: 'J', ["threads"], "THREADS_PER_CORE";
    Contiguous: 'O', ["contiguous"], "CONTIGUOUS";
    CoreSpec: 'X', ["corespec"], "CORE_SPEC";
    AdminComment: NO_LETTER, ["admin_comment"], "ADMIN_COMMENT";
    AllocNodes: NO_LETTER, ["allocnodes"], "ALLOC_NODES";
    AllocSid: NO_LETTER, ["allocsid"], "ALLOC_SID";
    Cluster: NO_LETTER, ["cluster"], "CLUSTER";
    CpusPerTask: NO_LETTER, ["cpus-per-task"], "CPUS_PER_TASK";
    ExitCode: NO_LETTER, ["exit_code"], "EXIT_CODE";
    TasksPerCore: NO_LETTER, ["ntpercore"], "NTPERCORE";
    TasksPerNode: NO_LETTER, ["ntpernode"], "NTPERNODE";
    TasksPerSocket: NO_LETTER, ["ntpersocket"], "NTPERSOCKET";
    NumTasks: NO_LETTER, ["numtasks"], "TASKS";
    PendingTime: NO_LETTER, ["pendingtime"], "PENDING_TIME";
    Requeue: NO_LETTER, ["requeue"], "REQUEUE";
    RestartCount: NO_LETTER, ["restartcnt"], "RESTART_COUNT";
    Stderr: NO_LETTER, ["stderr"], "STDERR";
    Stdout: NO_LETTER, ["stdout"], "STDOUT";
    Stdin: NO_LETTER, ["stdin"], "STDIN";
    Tres: NO_LETTER, ["tres", "tres-alloc"], "TRES_ALLOC";
    TresPerJob: NO_LETTER, ["tres-per-job"], "TRES_PER_JOB";
    TresPerTask: NO_LETTER, ["tres-per-task"], "TRES_PER_TASK";
}

impl Field {
    /// The fields that have a letter, in the order of `%all`.
    pub fn with_letters() -> impl Iterator<Item = (Field, char)> {
        let letters = SPELLINGS.iter().map(|(field, letter, _)| (*field, *letter));
        letters.filter(|(_, letter)| *letter != NO_LETTER)
    }

    pub fn by_letter(letter: char) -> Option<Field> {
        Field::with_letters().find_map(|(field, own)| (own == letter).then_some(field))
    }

    pub fn by_name(name: &str) -> Option<Field> {
        let name = name.to_lowercase();
        SPELLINGS.iter().find_map(|(field, _, names)| names.contains(&&*name).then_some(*field))
    }
}

/// How times and amounts of memory are written.
#[derive(Debug, Default)]
pub struct ValueStyle {
    pub time_format: TimeFormat,
    pub units: MemoryUnits,
}

impl ValueStyle {
    pub fn from_invocation(invocation: &SlurmInvocation) -> anyhow::Result<ValueStyle> {
        Ok(ValueStyle {
            time_format: TimeFormat::from_environment(),
            units: MemoryUnits::from_invocation(invocation)?,
        })
    }
}

/// The value by which a field is sorted. Durations and amounts are sorted by their size, whatever
/// their unit.
pub fn sort_value(row: &JobRow, field: Field) -> String {
    match field {
        Field::TimeUsed => row.elapsed().to_string(),
        Field::TimeLimit => row.limit_s().unwrap_or(u64::MAX).to_string(),
        Field::TimeLeft => row.time_left_s().unwrap_or(u64::MAX).to_string(),
        Field::StartTime => row.start().unwrap_or(u64::MAX).to_string(),
        Field::EndTime => row.end().unwrap_or(u64::MAX).to_string(),
        _ => field_value(
            row,
            field,
            &ValueStyle { units: MemoryUnits::Raw, ..ValueStyle::default() },
        ),
    }
}

pub fn field_value(row: &JobRow, field: Field, style: &ValueStyle) -> String {
    let job = &row.job;
    let slurm_options = &row.job.slurm_options;
    let none = || "(null)".to_owned();
    let label = |label: &Option<String>| label.clone().unwrap_or_else(none);
    let time =
        |at: Option<u64>| at.map_or_else(|| "N/A".to_owned(), |at| style.time_format.format(at));
    let gpus = |requested: Option<&str>| {
        requested.map_or_else(|| "N/A".to_owned(), |requested| format!("gres/gpu:{requested}"))
    };
    let reason = || row.reason.text().to_owned();

    match field {
        Field::FullId => row.id(),
        Field::JobId => row.own_number().to_string(),
        Field::ArrayJobId => job.number.to_string(),
        Field::ArrayTaskId => row.index().unwrap_or_else(|| "N/A".to_owned()),
        Field::StateCompact => row.state.short_name().to_owned(),
        Field::State => row.state.long_name().to_owned(),
        Field::Name => job.name.clone(),
        Field::UserName => job.user().to_owned(),
        Field::UserId => uid(row).to_string(),
        Field::GroupName => user_names::group_name(slurm_options.gid),
        Field::GroupId => slurm_options.gid.to_string(),
        Field::Partition => job.pool.clone(),
        Field::TimeUsed => times::short(row.elapsed()),
        Field::TimeLimit => row.limit_s().map_or_else(|| "UNLIMITED".to_owned(), times::short),
        Field::TimeLeft if row.limit_s().is_some_and(|limit| row.elapsed() > limit) => {
            "INVALID".to_owned()
        }
        Field::TimeLeft => row.time_left_s().map_or_else(|| "UNLIMITED".to_owned(), times::short),
        Field::StartTime => time(row.start()),
        Field::SubmitTime => time(Some(job.created)),
        Field::EndTime => time(row.end()),
        Field::NumNodes => row.nodes().to_string(),
        Field::NumCpus => row.cpus().to_string(),
        Field::MinCpus | Field::CpusPerTask => slurm_options.cpus_per_task.unwrap_or(1).to_string(),
        Field::MinMemory => style.units.format_requested(
            slurm_options.mem_per_cpu_mib.unwrap_or(job.memory_mib).saturating_mul(1_024),
        ),
        Field::Nice => slurm_options.rare().nice.to_string(),
        Field::SchedNodes | Field::Reservation => none(),
        Field::Sockets | Field::Cores | Field::Threads => "*".to_owned(),
        Field::Sct => "*:*:*".to_owned(),
        Field::TresPerJob => gpus(slurm_options.gpus_asked.as_deref()),
        Field::TresPerTask => gpus(slurm_options.rare().gpus_per_task.as_deref()),
        Field::TasksPerNode => slurm_options.ntasks_per_node.unwrap_or(0).to_string(),
        Field::MinTmpDisk | Field::Contiguous => "0".to_owned(),
        Field::NodeList => row.host_list(),
        Field::BatchHost => row.task.host.clone().unwrap_or_else(|| "n/a".to_owned()),
        Field::Reason => reason(),
        // The job's hosts, or the reason why it is not running.
        Field::ReasonList => match &row.task.host {
            Some(_) if row.state != SlurmState::Pending => row.host_list(),
            _ => format!("({})", reason()),
        },
        Field::Account => label(&slurm_options.account),
        Field::Qos => slurm_options.qos.clone().unwrap_or_else(|| "normal".to_owned()),
        Field::Comment => label(&slurm_options.comment),
        Field::Wckey => label(&slurm_options.wckey),
        Field::WorkDir => slurm_options.work_dir.clone(),
        Field::Command => slurm_options.command.clone(),
        Field::TresPerNode => {
            if job.gpus > 0 {
                format!("gres/{}", machine_as_node::gres(job.gpu_type.as_deref(), job.gpus))
            } else {
                "N/A".to_owned()
            }
        }
        Field::Priority => (job.priority + 1_000).to_string(),
        Field::PriorityNormalized => format!("{:.6}", (job.priority + 1_000) as f64 / 2_000.0),
        Field::Dependency => dependency::format_unmet(&job.start).unwrap_or_else(none),
        Field::Licenses => {
            if job.limits.is_empty() {
                none()
            } else {
                job.limits.join(",")
            }
        }
        Field::ReqNodes => {
            job.hosts.as_ref().map_or_else(String::new, |hosts| hosts.names.join(","))
        }
        Field::ExcNodes => {
            job.hosts.as_ref().map_or_else(String::new, |hosts| hosts.except.join(","))
        }
        Field::Feature => features(row),
        Field::Oversubscribe => if slurm_options.is_exclusive { "NO" } else { "OK" }.to_owned(),
        Field::NumTasks => slurm_options.ntasks.unwrap_or(row.nodes()).to_string(),
        Field::ExitCode => row.exit().shell_code().to_string(),
        Field::PendingTime => {
            (row.task.started.unwrap_or(row.now).saturating_sub(job.created) / 1_000).to_string()
        }
        Field::Requeue => u8::from(!job.runs_once).to_string(),
        Field::RestartCount => row.task.requeues.to_string(),
        Field::AllocNodes => slurm_options.submit_host.clone(),
        Field::Cluster => "lote".to_owned(),
        Field::Stdout => row.expand_path(&slurm_options.stdout),
        Field::Stderr => {
            row.expand_path(slurm_options.stderr.as_ref().unwrap_or(&slurm_options.stdout))
        }
        Field::Stdin => {
            row.expand_path(slurm_options.rare().stdin.as_deref().unwrap_or("/dev/null"))
        }
        Field::Tres => tres(row, style.units),
        Field::CoreSpec
        | Field::AdminComment
        | Field::AllocSid
        | Field::TasksPerCore
        | Field::TasksPerSocket => "N/A".to_owned(),
    }
}

/// The job's constraints; `(null)` if it may run on any host.
pub fn features(row: &JobRow) -> String {
    let labels = row.job.hosts.as_ref().map(|hosts| hosts.labels.join("&"));
    labels.filter(|labels| !labels.is_empty()).unwrap_or_else(|| "(null)".to_owned())
}

pub fn uid(row: &JobRow) -> u32 {
    row.job.owner.as_deref().and_then(user_names::find_uid).unwrap_or(row.job.slurm_options.uid)
}

/// The job's resources in Slurm's TRES format: `cpu=2,mem=4G,node=1,billing=2,gres/gpu=1`.
pub fn tres(row: &JobRow, units: MemoryUnits) -> String {
    let cpus = row.cpus();
    let nodes = row.nodes();
    let gpus = row.total().gpus;
    let memory = if row.memory_kib() > 0 {
        format!("mem={},", units.format_requested(row.memory_kib()))
    } else {
        String::new()
    };
    let gpus = if gpus > 0 { format!(",gres/gpu={gpus}") } else { String::new() };
    format!("cpu={cpus},{memory}node={nodes},billing={cpus}{gpus}")
}
