//! `sacct`: the history of jobs. There is no accounting database, so it shows only the jobs that
//! the cluster still keeps.

use crate::call::{self, Call, Command};
use crate::record::Row;
use crate::selection::Selection;
use crate::squeue::{Style, features, tres, uid};
use crate::state::State;
use crate::steps::{self, Step};
use crate::table::{self, Columns, Table};
use crate::{json, times, user};
use anyhow::Context;
use lote_api::filter::TaskDetail;
use lote_jobs::submit::getopt::Takes::{Maybe, Nothing, Value};
use lote_jobs::submit::getopt::{OptionSpec, ignored, refused, same, warns, works};
use lote_jobs::submit::slurm::moments;
use lote_jobs::submit::slurm::rare::PRIORITY_BASE;
use lote_shared::clock;
use std::process::ExitCode;

pub const COMMAND: Command = Command { name: "sacct", options: OPTIONS, operands: "" };

const OPTIONS: &[OptionSpec] = &[
    works("accounts", 'A', Value, "jobs of these accounts"),
    works("allocations", 'X', Nothing, "no lines for the steps of jobs"),
    works("allusers", 'a', Nothing, "jobs of all users"),
    works("array", ' ', Nothing, "a line for each waiting task of an array"),
    works("brief", 'b', Nothing, "number, state and exit code"),
    ignored("clusters", 'M', Value, "there is one cluster"),
    refused("completion", 'c', Nothing, "there is no such file"),
    works("delimiter", ' ', Value, "stands between columns instead of `|`"),
    warns(
        "duplicates",
        'D',
        Nothing,
        "a job that ran again has one line; `lote inspect task` shows its runs",
    ),
    works("endtime", 'E', Value, "jobs that were submitted before"),
    ignored("federation", ' ', Nothing, "there is one cluster"),
    same("fields", "format", Value),
    refused("file", 'f', Value, "there is no such file"),
    works("format", 'o', Value, "columns, as `State%20`"),
    refused("gid", ' ', Value, "--user has the users"),
    refused("group", 'g', Value, "--user has the users"),
    works("help", 'h', Nothing, "names the options that work"),
    works("helpformat", 'e', Nothing, "names the columns"),
    works("jobs", 'j', Value, "these jobs, tasks of arrays or steps"),
    ignored("local", 'L', Nothing, "there is one cluster"),
    works("long", 'l', Nothing, "more columns"),
    works("name", ' ', Value, "jobs with these names"),
    works("noconvert", ' ', Nothing, "requested memory in M, and used memory in bytes"),
    works("nodelist", 'N', Value, "jobs on these hosts"),
    works("noheader", 'n', Nothing, "no lines above the jobs"),
    works("parsable", 'p', Nothing, "`|` behind each column"),
    works("parsable2", 'P', Nothing, "`|` between columns"),
    works("partition", 'r', Value, "jobs of these partitions"),
    works("qos", 'q', Value, "jobs with these QOS names"),
    works(
        "starttime",
        'S',
        Value,
        "jobs that had not ended before [default: today, or all if --jobs names them]",
    ),
    works("state", 's', Value, "jobs in these states"),
    works("truncate", 'T', Nothing, "cuts times to --starttime and --endtime"),
    same("uid", "user", Value),
    works("units", ' ', Value, "memory in `K`, `M`, `G`, `T` or `P`"),
    works("usage", ' ', Nothing, "names the options that work"),
    works("user", 'u', Value, "jobs of these users [default: yours; for root, of all]"),
    ignored("use-local-uid", ' ', Nothing, "users are those of this machine"),
    ignored("verbose", 'v', Nothing, "errors always state their cause"),
    works("version", 'V', Nothing, "the release of Slurm whose commands these are like"),
    works("wckeys", 'W', Value, "jobs with these WCKeys"),
    works("json", ' ', Maybe, "prints JSON"),
    works("yaml", ' ', Maybe, "the same as --json, which YAML includes"),
];

const USUAL: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF: &str = "JobID,State,ExitCode";
const LONG: &str = "JobID,JobName,Partition,User,Submit,Start,End,Elapsed,AllocCPUS,ReqMem,MaxRSS,\
                    TotalCPU,State,ExitCode,NodeList";

const COLUMNS: Columns = &[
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

pub fn main(words: &[String]) -> ExitCode {
    COMMAND.run(words, list)
}

async fn list(call: Call) -> anyhow::Result<String> {
    if call.has("helpformat") {
        return Ok(table::names(COLUMNS));
    }

    let mut table = new_table(&call)?;
    let style = Style::of(&call)?;
    let mut selection = Selection::of_call(&call, [])?;
    let is_json = json::is_wanted(&call)?;

    let now = clock::wall().0;
    let time = |name: &str| {
        let read = |text| {
            moments::read(text, now).with_context(|| format!("Invalid time specification: {text}"))
        };
        call.get(name).map(read).transpose()
    };
    let since = time("starttime")?
        .or_else(|| moments::read("today", now).filter(|_| selection.ids.is_empty()));
    let since = since.unwrap_or(0);
    let until = time("endtime")?.unwrap_or(u64::MAX);

    let client = call::client()?;
    let is_of_all = call.has("allusers") || !selection.ids.is_empty() || user::own().0 == 0;
    if selection.filter.users.is_empty() && !is_of_all {
        selection.filter.users = vec![user::me(&client)];
    }
    selection.filter.since = since;

    let queue = selection.queue(&client, TaskDetail::Usage).await?;
    let mut rows = selection.rows(queue, call.has("array"));
    rows.retain(|row| row.job.created <= until);

    let shows_steps = !call.has("allocations") || selection.ids.iter().any(|id| id.step.is_some());
    let steps = if shows_steps {
        steps::of_rows(&client, &rows).await
    } else {
        rows.iter().map(steps::reported).collect()
    };

    let mut objects = Vec::new();
    for (mut row, mut steps) in rows.into_iter().zip(steps) {
        if call.has("truncate") {
            let of_job = [Some(&mut row.now), row.task.started.as_mut(), row.task.ended.as_mut()];
            let of_steps = steps
                .iter_mut()
                .flat_map(|step| [Some(&mut step.record.started), step.ended.as_mut()]);
            of_job
                .into_iter()
                .chain(of_steps)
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
            table.add(|name| of_job(&row, &steps, name, &style));
        }
        for step in shown {
            table.add(|name| of_step(&row, step, name, &style));
        }
    }

    Ok(if is_json { json::document("jobs", objects) } else { table.text })
}

fn new_table(call: &Call) -> anyhow::Result<Table> {
    let variable = std::env::var("SACCT_FORMAT").ok();
    let usual = match (call.has("brief"), call.has("long")) {
        (true, _) => BRIEF,
        (_, true) => LONG,
        _ => variable.as_deref().unwrap_or(USUAL),
    };
    Table::new(call, COLUMNS, usual)
}

/// Formats the columns that are computed in the same way for jobs and steps.
fn of_either(
    row: &Row,
    name: &str,
    (elapsed, cpus): (u64, u32),
    (cpu_ms, kernel_ms): (u64, u64),
) -> String {
    match name {
        "Account" => row.job.order.account.clone().unwrap_or_default(),
        "AllocCPUS" | "NCPUS" | "ReqCPUS" => cpus.to_string(),
        "Cluster" => "lote".to_owned(),
        "CPUTime" => times::long(elapsed.saturating_mul(cpus.into())),
        "CPUTimeRAW" => elapsed.saturating_mul(cpus.into()).to_string(),
        "Elapsed" => times::long(elapsed),
        "ElapsedRaw" => elapsed.to_string(),
        "Suspended" => times::long(0),
        "SystemCPU" => times::precise(kernel_ms),
        "TotalCPU" => times::precise(cpu_ms),
        "UserCPU" => times::precise(cpu_ms.saturating_sub(kernel_ms)),
        _ => String::new(),
    }
}

fn of_job(row: &Row, steps: &[Step], name: &str, style: &Style) -> String {
    let job = &row.job;
    let order = &row.job.order;
    let task = &row.task;
    let time =
        |at: Option<u64>| at.map_or_else(|| "Unknown".to_owned(), |at| style.clock.write(at));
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
        "State" if row.state == State::Cancelled => format!("CANCELLED by {}", uid(row)),
        "State" => row.state.long().to_owned(),
        "ExitCode" => row.exit().to_string(),
        "DerivedExitCode" => steps::worst_exit(steps).to_string(),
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
        "ReqMem" => style.units.requested(row.memory_kib()),
        "NodeList" if task.host.is_none() => "None assigned".to_owned(),
        "NodeList" => row.host_list(),
        "User" => job.user().to_owned(),
        "UID" => uid(row).to_string(),
        "GID" => order.gid.to_string(),
        "Group" => user::group(order.gid),
        "QOS" => order.qos.clone().unwrap_or_else(|| "normal".to_owned()),
        "Priority" => (job.priority + PRIORITY_BASE).to_string(),
        "Comment" => order.comment.clone().unwrap_or_default(),
        "Constraints" => features(row).replace("(null)", ""),
        "WCKey" => order.wckey.clone().unwrap_or_default(),
        "Restarts" => task.requeues.to_string(),
        "SystemComment" => row.system_comment().unwrap_or_default(),
        "Reason" => row.reason.text().to_owned(),
        "WorkDir" => order.work_dir.clone(),
        "SubmitLine" => order.command.clone(),
        "StdIn" | "StdOut" | "StdErr" => crate::squeue::value(row, &name.to_lowercase(), style),
        _ => of_either(row, name, (row.elapsed(), row.cpus()), steps::cpu_ms(row, steps)),
    }
}

fn of_step(row: &Row, step: &Step, name: &str, style: &Style) -> String {
    let record = &step.record;
    let peak = step.peak_kib.map(|kib| style.units.measured(kib));
    let cpu = |tasks: u32| times::long(step.cpu_ms.0 / u64::from(tasks.max(1)) / 1_000);
    // Only the largest process is measured, so omit memory from the mean and the sum of several
    // tasks.
    let usage = |cpu: Option<String>, has_memory: bool| {
        let memory = peak.as_ref().filter(|_| has_memory).map(|peak| format!("mem={peak}"));
        cpu.map(|cpu| format!("cpu={cpu}")).into_iter().chain(memory).collect::<Vec<_>>().join(",")
    };
    let is_one = record.tasks == 1;

    match name {
        "JobID" | "JobIDRaw" => step.id_in(row),
        "JobName" => record.name.clone(),
        "State"
            if record.end.is_some_and(|end| {
                end.cause == lote_types::spec::slurm::steps::StepCause::Cancelled
            }) =>
        {
            format!("CANCELLED by {}", uid(row))
        }
        "State" => step.state.long().to_owned(),
        "ExitCode" => step.exit.to_string(),
        "AllocNodes" | "NNodes" | "ReqNodes" => record.nodes.to_string(),
        "NTasks" => record.tasks.to_string(),
        "NodeList" => record.hosts.clone(),
        "AllocTRES" => step.tres(row, style.units),
        "Submit" | "Eligible" | "Start" => style.clock.write(record.started),
        "End" => step.ended.map_or_else(|| "Unknown".to_owned(), |at| style.clock.write(at)),
        "AveCPU" => cpu(record.tasks),
        "MaxRSS" => peak.unwrap_or_default(),
        "AveRSS" if is_one => peak.unwrap_or_default(),
        "MaxRSSNode" if record.nodes == 1 => record.hosts.clone(),
        "MaxRSSTask" if is_one => "0".to_owned(),
        "TRESUsageInAve" => usage(Some(cpu(record.tasks)), is_one),
        "TRESUsageInMax" => usage(is_one.then(|| cpu(1)), true),
        "TRESUsageInTot" => usage(Some(cpu(1)), is_one),
        _ => of_either(row, name, (step.elapsed(row.now), record.cpus), step.cpu_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{array, queue};
    use serde_json::json;

    /// Returns the output of `sacct` with these options for a sample array.
    fn printed(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let call = COMMAND.read(&words, false).unwrap();
        let mut table = new_table(&call).unwrap();
        let style = Style::default();
        for row in queue(&json!([array()])).rows(false) {
            table.add(|name| of_job(&row, &[], name, &style));
            for step in steps::reported(&row).iter().filter(|_| !call.has("allocations")) {
                table.add(|name| of_step(&row, step, name, &style));
            }
        }
        table.text
    }

    #[test]
    fn columns_are_those_that_programs_ask_for() {
        assert_eq!(
            printed("-o JobID,State,NodeList --parsable2 -j 12"),
            "JobID|State|NodeList\n12_[3,5-9%2]|PENDING|None \
             assigned\n12_2|FAILED|n1\n12_2.batch|FAILED|n1\n12_10|RUNNING|n1\n12_10.\
             batch|RUNNING|n1\n"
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
        let call = COMMAND.read(&["-o".to_owned(), "JobID,Colour".to_owned()], false).unwrap();
        assert!(
            matches!(new_table(&call), Err(why) if why.to_string().contains("Invalid field requested: \"Colour\""))
        );
        // Snakemake interprets this failure as a cluster without accounts.
        let words = ["-nu", "anna", "-o", "Account%256", "|", "tail", "-1"].map(str::to_owned);
        assert!(
            matches!(COMMAND.read(&words, false), Err(call::End::Failed(why)) if why.contains("invalid option -- '1'"))
        );
        assert!(table::names(COLUMNS).contains("JobIDRaw"));
    }
}
