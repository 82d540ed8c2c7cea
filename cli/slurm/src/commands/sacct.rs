//! `sacct`: the history of jobs. There is no accounting database, so it shows only the jobs that
//! the cluster still keeps.

use crate::formats::accounting_table::{self, AccountingTable, ColumnWidths};
use crate::formats::job_fields::{Field, ValueStyle, features, field_value, tres, uid};
use crate::formats::job_rows::JobRow;
use crate::formats::job_states::SlurmState;
use crate::formats::step_rows::{self, CpuTime, JobStep};
use crate::formats::{json, times, user_names};
use crate::invocation::{self, SlurmCommand, SlurmInvocation};
use crate::selection::JobSelection;
use anyhow::Context;
use lote_api::job_status::job_filter::TaskDetail;
use lote_jobs::submit::options::getopt::ValueKind::{Maybe, Nothing, Value};
use lote_jobs::submit::options::getopt::{OptionSpec, alias, ignored, refused, warns, works};
use lote_jobs::submit::options::slurm::rare_options::PRIORITY_BASE;
use lote_jobs::submit::options::slurm::timestamps;
use lote_shared::clock;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand = SlurmCommand { name: "sacct", options: OPTIONS, operands: "" };

const OPTIONS: &[OptionSpec] = &[
    works("accounts", 'A', Value, "shows only the jobs of these accounts"),
    works("allocations", 'X', Nothing, "shows only jobs, without their steps"),
    works("allusers", 'a', Nothing, "shows the jobs of all users"),
    works("array", ' ', Nothing, "prints one line for each waiting task of a job array"),
    works("brief", 'b', Nothing, "prints only the job number, state and exit code"),
    ignored("clusters", 'M', Value, "there is only one cluster"),
    refused("completion", 'c', Nothing, "Lote has no job completion file"),
    works("delimiter", ' ', Value, "separates columns with this text instead of `|`"),
    warns(
        "duplicates",
        'D',
        Nothing,
        "a requeued job is listed only once; use `lote inspect task` to see all its attempts",
    ),
    works("endtime", 'E', Value, "shows only jobs that were submitted before this time"),
    ignored("federation", ' ', Nothing, "there is only one cluster"),
    alias("fields", "format", Value),
    refused("file", 'f', Value, "Lote has no accounting file"),
    works("format", 'o', Value, "the columns to print, such as `State%20`"),
    refused("gid", ' ', Value, "select jobs with --user instead"),
    refused("group", 'g', Value, "select jobs with --user instead"),
    works("help", 'h', Nothing, "lists the supported options"),
    works("helpformat", 'e', Nothing, "lists the available columns"),
    works("jobs", 'j', Value, "shows only these jobs, array tasks or steps"),
    ignored("local", 'L', Nothing, "there is only one cluster"),
    works("long", 'l', Nothing, "prints more columns"),
    works("name", ' ', Value, "shows only jobs with these names"),
    works(
        "noconvert",
        ' ',
        Nothing,
        "prints requested memory in megabytes, and used memory in bytes",
    ),
    works("nodelist", 'N', Value, "selects only jobs on these hosts"),
    works("noheader", 'n', Nothing, "omits the header"),
    works("parsable", 'p', Nothing, "ends each column with `|`"),
    works("parsable2", 'P', Nothing, "separates columns with `|`"),
    works("partition", 'r', Value, "shows only jobs in these partitions"),
    works("qos", 'q', Value, "shows only jobs with these QOS names"),
    works(
        "starttime",
        'S',
        Value,
        "omits jobs that ended before this time [default: the start of today; no limit with \
         --jobs]",
    ),
    works("state", 's', Value, "shows only jobs in these states"),
    works("truncate", 'T', Nothing, "truncates times to --starttime and --endtime"),
    alias("uid", "user", Value),
    works("units", ' ', Value, "prints memory in this unit: `K`, `M`, `G`, `T` or `P`"),
    works("usage", ' ', Nothing, "lists the supported options"),
    works(
        "user",
        'u',
        Value,
        "shows only the jobs of these users [default: you; for root, all users]",
    ),
    ignored("use-local-uid", ' ', Nothing, "user names are always looked up on this machine"),
    ignored(
        "verbose",
        'v',
        Nothing,
        "there is no verbose mode; error messages always include the cause",
    ),
    works("version", 'V', Nothing, "prints the Slurm version that Lote is compatible with"),
    works("wckeys", 'W', Value, "shows only jobs with these WCKeys"),
    works("json", ' ', Maybe, "prints JSON"),
    works("yaml", ' ', Maybe, "the same as --json, because JSON is valid YAML"),
];

const DEFAULT_FORMAT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF_FORMAT: &str = "JobID,State,ExitCode";
const LONG_FORMAT: &str = "JobID,JobName,Partition,User,Submit,Start,End,Elapsed,AllocCPUS,ReqMem,\
                           MaxRSS,TotalCPU,State,ExitCode,NodeList";

const COLUMNS: ColumnWidths = &[
    ("Account", 10),
    ("AdminComment", 19),
    ("AllocCPUS", 10),
    ("AllocNodes", 10),
    ("AllocTRES", 10),
    ("AssocID", 7),
    ("AveCPU", 10),
    ("AveDiskRead", 14),
    ("AveDiskWrite", 14),
    ("AvePages", 10),
    ("AveRSS", 10),
    ("AveVMSize", 10),
    ("BlockID", 16),
    ("Cluster", 10),
    ("Comment", 14),
    ("Constraints", 19),
    ("ConsumedEnergy", 14),
    ("CPUTime", 10),
    ("CPUTimeRAW", 10),
    ("DerivedExitCode", 15),
    ("Elapsed", 10),
    ("ElapsedRaw", 10),
    ("Eligible", 19),
    ("End", 19),
    ("ExitCode", 8),
    ("Flags", 19),
    ("GID", 6),
    ("Group", 9),
    ("JobID", -12),
    ("JobIDRaw", -12),
    ("JobName", 10),
    ("Layout", 9),
    ("MaxDiskRead", 12),
    ("MaxDiskWrite", 12),
    ("MaxPages", 8),
    ("MaxRSS", 10),
    ("MaxRSSNode", 10),
    ("MaxRSSTask", 10),
    ("MaxVMSize", 10),
    ("NCPUS", 10),
    ("NNodes", 8),
    ("NodeList", 15),
    ("NTasks", 8),
    ("Partition", 10),
    ("Planned", 10),
    ("PlannedCPU", 10),
    ("Priority", 10),
    ("QOS", 10),
    ("QOSRAW", 6),
    ("Reason", 22),
    ("ReqCPUFreq", 10),
    ("ReqCPUS", 8),
    ("ReqMem", 10),
    ("ReqNodes", 8),
    ("ReqTRES", 10),
    ("Reservation", 20),
    ("Reserved", 10),
    ("Restarts", 8),
    ("Start", 19),
    ("State", 10),
    ("StdErr", 20),
    ("StdIn", 20),
    ("StdOut", 20),
    ("Submit", 19),
    ("SubmitLine", 20),
    ("Suspended", 10),
    ("SystemComment", 15),
    ("SystemCPU", 10),
    ("Timelimit", 10),
    ("TimelimitRaw", 12),
    ("TotalCPU", 10),
    ("TRESUsageInAve", 14),
    ("TRESUsageInMax", 14),
    ("TRESUsageInTot", 14),
    ("UID", 6),
    ("User", 9),
    ("UserCPU", 10),
    ("WCKey", 10),
    ("WorkDir", 20),
];

pub fn main(arguments: &[String]) -> ExitCode {
    COMMAND.run(arguments, list)
}

async fn list(invocation: SlurmInvocation) -> anyhow::Result<String> {
    if invocation.has("helpformat") {
        return Ok(accounting_table::list_column_names(COLUMNS));
    }

    let mut table = new_table(&invocation)?;
    let style = ValueStyle::from_invocation(&invocation)?;
    let mut selection = JobSelection::from_invocation(&invocation, [])?;
    let is_json = json::is_requested(&invocation)?;

    let now = clock::wall().0;
    let time_option = |name: &str| {
        let parse = |text| {
            timestamps::parse(text, now)
                .with_context(|| format!("Invalid time specification: {text}"))
        };
        invocation.get(name).map(parse).transpose()
    };
    let since = time_option("starttime")?
        .or_else(|| timestamps::parse("today", now).filter(|_| selection.ids.is_empty()));
    let since = since.unwrap_or(0);
    let until = time_option("endtime")?.unwrap_or(u64::MAX);

    let client = invocation::client()?;
    let shows_all_users =
        invocation.has("allusers") || !selection.ids.is_empty() || user_names::current().0 == 0;
    if selection.filter.users.is_empty() && !shows_all_users {
        selection.filter.users = vec![user_names::caller_name(&client)];
    }
    selection.filter.since = since;

    let jobs = selection.fetch_jobs(&client, TaskDetail::Usage).await?;
    let mut rows = selection.select_rows(jobs, invocation.has("array"));
    rows.retain(|row| row.job.created <= until);

    let shows_steps =
        !invocation.has("allocations") || selection.ids.iter().any(|id| id.step.is_some());
    let steps = if shows_steps {
        step_rows::fetch_for_rows(&client, &rows).await
    } else {
        rows.iter().map(step_rows::reported).collect()
    };

    let mut objects = Vec::new();
    for (mut row, mut steps) in rows.into_iter().zip(steps) {
        if invocation.has("truncate") {
            let job_times =
                [Some(&mut row.now), row.task.started.as_mut(), row.task.ended.as_mut()];
            let step_times = steps
                .iter_mut()
                .flat_map(|step| [Some(&mut step.record.started), step.ended.as_mut()]);
            job_times
                .into_iter()
                .chain(step_times)
                .flatten()
                .for_each(|at| *at = since.max(*at).min(until));
        }

        let shown: Vec<_> = steps
            .iter()
            .filter(|step| shows_steps && selection.has_step(&row, Some(step.id)))
            .collect();
        if is_json {
            objects.push(json::accounting::job(&row, &steps, &shown));
            continue;
        }

        if selection.has_step(&row, None) {
            table.add_row(|name| job_cell(&row, &steps, name, &style));
        }
        for step in shown {
            table.add_row(|name| step_cell(&row, step, name, &style));
        }
    }

    Ok(if is_json { json::document("jobs", objects) } else { table.text })
}

fn new_table(invocation: &SlurmInvocation) -> anyhow::Result<AccountingTable> {
    let variable = std::env::var("SACCT_FORMAT").ok();
    let default_format = match (invocation.has("brief"), invocation.has("long")) {
        (true, _) => BRIEF_FORMAT,
        (_, true) => LONG_FORMAT,
        _ => variable.as_deref().unwrap_or(DEFAULT_FORMAT),
    };
    AccountingTable::new(invocation, COLUMNS, default_format)
}

/// Formats the columns that are computed in the same way for jobs and steps.
fn shared_cell(row: &JobRow, name: &str, elapsed: u64, cpus: u32, cpu_time: CpuTime) -> String {
    match name {
        "Account" => row.job.slurm_options.account.clone().unwrap_or_default(),
        "AllocCPUS" | "NCPUS" | "ReqCPUS" => cpus.to_string(),
        "Cluster" => "lote".to_owned(),
        "CPUTime" => times::long(elapsed.saturating_mul(cpus.into())),
        "CPUTimeRAW" => elapsed.saturating_mul(cpus.into()).to_string(),
        "Elapsed" => times::long(elapsed),
        "ElapsedRaw" => elapsed.to_string(),
        "Suspended" => times::long(0),
        "SystemCPU" => times::precise(cpu_time.kernel_ms),
        "TotalCPU" => times::precise(cpu_time.total_ms),
        "UserCPU" => times::precise(cpu_time.user_ms()),
        _ => String::new(),
    }
}

fn job_cell(row: &JobRow, steps: &[JobStep], name: &str, style: &ValueStyle) -> String {
    let job = &row.job;
    let slurm_options = &row.job.slurm_options;
    let task = &row.task;
    let time = |at: Option<u64>| {
        at.map_or_else(|| "Unknown".to_owned(), |at| style.time_format.format(at))
    };
    let limit =
        |write: fn(u64) -> String| row.limit_s().map_or_else(|| "UNLIMITED".to_owned(), write);

    match name {
        "JobID" | "JobIDRaw" => row.id(),
        "JobName" => job.name.clone(),
        "Partition" => job.pool.clone(),
        "AllocCPUS" | "NCPUS" | "AllocNodes" if task.started.is_none() => "0".to_owned(),
        "AllocNodes" | "NNodes" | "ReqNodes" => row.nodes().to_string(),
        "AllocTRES" if task.started.is_none() => String::new(),
        "AllocTRES" | "ReqTRES" => tres(row, style.units),
        "State" if row.state == SlurmState::Cancelled => format!("CANCELLED by {}", uid(row)),
        "State" => row.state.long_name().to_owned(),
        "ExitCode" => row.exit().to_string(),
        "DerivedExitCode" => step_rows::worst_exit(steps).to_string(),
        "Submit" => time(Some(job.created)),
        "Eligible" => time(row.eligible()),
        "Start" if task.started.is_none() && !row.state.is_open() => "None".to_owned(),
        "Start" => time(task.started),
        "End" => time(task.ended),
        "Planned" | "Reserved" => times::long(
            task.started.or(task.ended).unwrap_or(row.now).saturating_sub(job.created) / 1_000,
        ),
        "Timelimit" => limit(times::long),
        "TimelimitRaw" => limit(|seconds| seconds.div_ceil(60).to_string()),
        "ReqMem" => style.units.format_requested(row.memory_kib()),
        "NodeList" if task.host.is_none() => "None assigned".to_owned(),
        "NodeList" => row.host_list(),
        "User" => job.user().to_owned(),
        "UID" => uid(row).to_string(),
        "GID" => slurm_options.gid.to_string(),
        "Group" => user_names::group_name(slurm_options.gid),
        "QOS" => slurm_options.qos.clone().unwrap_or_else(|| "normal".to_owned()),
        "Priority" => (job.priority + PRIORITY_BASE).to_string(),
        "Comment" => slurm_options.comment.clone().unwrap_or_default(),
        "Constraints" => features(row).replace("(null)", ""),
        "WCKey" => slurm_options.wckey.clone().unwrap_or_default(),
        "Restarts" => task.requeues.to_string(),
        "SystemComment" => row.system_comment().unwrap_or_default(),
        "Reason" => row.reason.text().to_owned(),
        "WorkDir" => slurm_options.work_dir.clone(),
        "SubmitLine" => slurm_options.command.clone(),
        "StdIn" => field_value(row, Field::Stdin, style),
        "StdOut" => field_value(row, Field::Stdout, style),
        "StdErr" => field_value(row, Field::Stderr, style),
        _ => shared_cell(row, name, row.elapsed(), row.cpus(), step_rows::cpu_time(row, steps)),
    }
}

fn step_cell(row: &JobRow, step: &JobStep, name: &str, style: &ValueStyle) -> String {
    let record = &step.record;
    let peak = step.peak_kib.map(|kib| style.units.format_measured(kib));
    let cpu = |tasks: u32| times::long(step.cpu_time.total_ms / u64::from(tasks.max(1)) / 1_000);
    // Only the largest process is measured, so omit memory from the mean and the sum of several
    // tasks.
    let usage = |cpu: Option<String>, has_memory: bool| {
        let memory = peak.as_ref().filter(|_| has_memory).map(|peak| format!("mem={peak}"));
        cpu.map(|cpu| format!("cpu={cpu}")).into_iter().chain(memory).collect::<Vec<_>>().join(",")
    };
    let is_single_task = record.tasks == 1;

    match name {
        "JobID" | "JobIDRaw" => step.full_id(row),
        "JobName" => record.name.clone(),
        "State"
            if record.end.is_some_and(|end| {
                end.cause == lote_types::spec::slurm::steps::StepCause::Cancelled
            }) =>
        {
            format!("CANCELLED by {}", uid(row))
        }
        "State" => step.state.long_name().to_owned(),
        "ExitCode" => step.exit.to_string(),
        "AllocNodes" | "NNodes" | "ReqNodes" => record.nodes.to_string(),
        "NTasks" => record.tasks.to_string(),
        "NodeList" => record.hosts.clone(),
        "AllocTRES" => step.tres(row, style.units),
        "Submit" | "Eligible" | "Start" => style.time_format.format(record.started),
        "End" => step.ended.map_or_else(|| "Unknown".to_owned(), |at| style.time_format.format(at)),
        "AveCPU" => cpu(record.tasks),
        "MaxRSS" => peak.unwrap_or_default(),
        "AveRSS" if is_single_task => peak.unwrap_or_default(),
        "MaxRSSNode" if record.nodes == 1 => record.hosts.clone(),
        "MaxRSSTask" if is_single_task => "0".to_owned(),
        "TRESUsageInAve" => usage(Some(cpu(record.tasks)), is_single_task),
        "TRESUsageInMax" => usage(is_single_task.then(|| cpu(1)), true),
        "TRESUsageInTot" => usage(Some(cpu(1)), is_single_task),
        _ => shared_cell(row, name, step.elapsed(row.now), record.cpus, step.cpu_time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::job_rows::tests::{array, queue};
    use serde_json::json;

    /// Returns the output of `sacct` with these options for a sample array.
    fn printed(line: &str) -> String {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let invocation = COMMAND.parse(&arguments, false).unwrap();
        let mut table = new_table(&invocation).unwrap();
        let style = ValueStyle::default();
        for row in queue(&json!([array()])).into_rows(false) {
            table.add_row(|name| job_cell(&row, &[], name, &style));
            for step in step_rows::reported(&row).iter().filter(|_| !invocation.has("allocations"))
            {
                table.add_row(|name| step_cell(&row, step, name, &style));
            }
        }
        table.text
    }

    #[test]
    fn columns_are_those_that_programs_ask_for() {
        assert_eq!(
            printed("-o JobID,State,NodeList --parsable2 -j 12"),
            "JobID|State|NodeList\n\
             12_[3,5-9%2]|PENDING|None assigned\n\
             12_2|FAILED|n1\n\
             12_2.batch|FAILED|n1\n\
             12_10|RUNNING|n1\n\
             12_10.batch|RUNNING|n1\n"
        );
        assert_eq!(
            printed("-X --parsable2 --noheader --format=JobIdRaw,State,exitcode").lines().nth(1),
            Some("12_2|FAILED|3:0")
        );
        assert_eq!(printed("-p -X -n -o elapsed,start").lines().next(), Some("00:00:00|Unknown|"));
        let table = printed("-X --format=jobid,state%20,jobname%2");
        assert_eq!(table.lines().nth(1), Some("------------ -------------------- -- "));
        assert_eq!(table.lines().nth(3), Some("12_2                       FAILED f+ "));
    }

    #[test]
    fn columns_that_there_are_not_are_an_error() {
        let invocation =
            COMMAND.parse(&["-o".to_owned(), "JobID,Colour".to_owned()], false).unwrap();
        assert!(matches!(
            new_table(&invocation),
            Err(why) if why.to_string().contains("Invalid field requested: \"Colour\"")
        ));
        // Snakemake interprets this failure as a cluster without accounts.
        let arguments = ["-nu", "anna", "-o", "Account%256", "|", "tail", "-1"].map(str::to_owned);
        assert!(matches!(
            COMMAND.parse(&arguments, false),
            Err(invocation::EarlyExit::Failed(why)) if why.contains("invalid option -- '1'")
        ));
        assert!(accounting_table::list_column_names(COLUMNS).contains("JobIDRaw"));
    }
}
