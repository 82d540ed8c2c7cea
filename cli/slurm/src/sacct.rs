//! `sacct`: what became of jobs. The cluster knows them as long as it keeps them, without a database.

use crate::call::{self, Call, Command, End};
use crate::columns::fit;
use crate::record::Row;
use crate::squeue::{ask, covers, number, tres, uid};
use crate::state::State;
use crate::times::{self, Clock};
use crate::user;
use lote_api::filter::{JobFilter, TaskDetail};
use lote_cli::clock;
use lote_cli::submit::getopt::Takes::{Maybe, Nothing, Value};
use lote_cli::submit::getopt::{OptionSpec, ignored, refused, same, works};
use lote_terminal::output::one_line;
use std::process::ExitCode;

pub const COMMAND: Command = Command { name: "sacct", options: OPTIONS, operands: "" };

const OPTIONS: &[OptionSpec] = &[
    works("accounts", 'A', Value, "jobs of these accounts"),
    works("allocations", 'X', Nothing, "no lines for the steps of jobs"),
    works("allusers", 'a', Nothing, "jobs of all users"),
    works("brief", 'b', Nothing, "number, state and exit code"),
    ignored("clusters", 'M', Value, "there is one cluster"),
    refused("completion", 'c', Nothing, "there is no such file"),
    works("delimiter", ' ', Value, "stands between columns instead of `|`"),
    ignored("duplicates", 'D', Nothing, "a job that ran again has one line"),
    works("endtime", 'E', Value, "jobs that were submitted before"),
    ignored("federation", ' ', Nothing, "there is one cluster"),
    refused("file", 'f', Value, "there is no such file"),
    works("format", 'o', Value, "columns, as `State%20`"),
    refused("gid", ' ', Value, "--user has the users"),
    refused("group", 'g', Value, "--user has the users"),
    works("help", 'h', Nothing, "names the options that work"),
    works("helpformat", 'e', Nothing, "names the columns"),
    works("jobs", 'j', Value, "jobs with these numbers"),
    ignored("local", 'L', Nothing, "there is one cluster"),
    works("long", 'l', Nothing, "more columns"),
    works("name", ' ', Value, "jobs with these names"),
    ignored("noconvert", ' ', Nothing, "numbers have the usual units"),
    works("nodelist", 'N', Value, "jobs on these hosts"),
    works("noheader", 'n', Nothing, "no lines above the jobs"),
    works("parsable", 'p', Nothing, "`|` behind each column"),
    works("parsable2", 'P', Nothing, "`|` between columns"),
    works("partition", 'r', Value, "jobs of these partitions"),
    works("qos", 'q', Value, "jobs with these"),
    works(
        "starttime",
        'S',
        Value,
        "jobs that had not ended before [default: today, or all if --jobs names them]",
    ),
    works("state", 's', Value, "jobs in these states"),
    ignored("truncate", 'T', Nothing, "times are those of the jobs"),
    same("uid", "user", Value),
    ignored("units", ' ', Value, "memory is in K and M"),
    works("usage", ' ', Nothing, "names the options that work"),
    works("user", 'u', Value, "jobs of these users [default: yours; for root, of all]"),
    ignored("use-local-uid", ' ', Nothing, "users are those of this machine"),
    ignored("verbose", 'v', Nothing, "errors have their reason"),
    works("version", 'V', Nothing, "the release of Slurm whose commands these are like"),
    works("wckeys", 'W', Value, "jobs with these"),
    refused("json", ' ', Maybe, "`squeue --json` has it"),
    refused("yaml", ' ', Maybe, "`squeue --yaml` has it"),
];

/// The names of the step that ran the script.
const STEPS: [&str; 2] = ["0", "batch"];
const USUAL: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF: &str = "JobID,State,ExitCode";
const LONG: &str = "JobID,JobName,Partition,User,Submit,Start,End,Elapsed,AllocCPUS,ReqMem,MaxRSS,TotalCPU,State,ExitCode,NodeList";

/// All columns, with their widths.
const COLUMNS: &[(&str, usize)] = &[
    ("Account", 10),
    ("AdminComment", 19),
    ("AllocCPUS", 10),
    ("AllocNodes", 10),
    ("AllocTRES", 10),
    ("AssocID", 7),
    ("AveCPU", 10),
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
    ("JobID", 12),
    ("JobIDRaw", 12),
    ("JobName", 10),
    ("Layout", 9),
    ("MaxDiskRead", 12),
    ("MaxDiskWrite", 12),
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
    ("StdOut", 20),
    ("Submit", 19),
    ("SubmitLine", 20),
    ("Suspended", 10),
    ("SystemComment", 15),
    ("SystemCPU", 10),
    ("Timelimit", 10),
    ("TotalCPU", 10),
    ("UID", 6),
    ("User", 9),
    ("WorkDir", 20),
];

/// How columns are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style<'a> {
    /// In widths, with lines under the names.
    Table,
    Parsable {
        delimiter: &'a str,
        ends: bool,
    },
}

/// Lines there are.
#[derive(Debug, Clone, Copy)]
struct Shows {
    header: bool,
    jobs: bool,
    steps: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Column {
    name: &'static str,
    width: usize,
    is_left: bool,
}

pub fn main(words: &[String]) -> ExitCode {
    call::end(COMMAND.read(words, false).and_then(|call| call::talk(list(call))))
}

async fn list(call: Call) -> Result<String, End> {
    let failed = |why: String| End::Failed(format!("sacct: {why}"));
    if call.has("helpformat") {
        return Ok(help_format());
    }
    let columns = columns(&call)?;
    let states = call.get("state").map(State::list).transpose();
    let states = states.map_err(|name| failed(format!("fatal: unknown job state: {name}")))?;
    let mut jobs = call.all("jobs");
    // Of steps, those of the script alone are known.
    let is_of_steps = !jobs.is_empty() && jobs.iter().all(|job| job.contains('.'));
    jobs.retain(|job| job.split_once('.').is_none_or(|(_, step)| STEPS.contains(&step)));
    if is_of_steps && jobs.is_empty() {
        return Ok(String::new());
    }
    let numbers = jobs.iter().map(|text| number(text).ok_or_else(|| text.clone()));
    let numbers = numbers.collect::<Result<Vec<_>, _>>();
    let mut numbers = numbers.map_err(|text| failed(format!("fatal: Bad job/step specified: {text}")))?;
    let now = clock::wall().0;
    let time = |name: &str| {
        let read = |text| {
            times::read(text, now).ok_or_else(|| failed(format!("Invalid time specification: {text}")))
        };
        call.get(name).map(read).transpose()
    };
    let (since, until) = (time("starttime")?, time("endtime")?);
    let since = since.or_else(|| if jobs.is_empty() { times::read("today", now) } else { None });
    let client = call::client().map_err(|error| failed(format!("error: {}", call::said(&error))))?;
    crate::elements::resolve(&client, &mut numbers).await?;
    let (own, me) = (user::own().0, user::me(&client));
    let users: Vec<String> = call.all("user").iter().map(|name| user::name(name)).collect();
    let is_of_all = call.has("allusers") || !jobs.is_empty() || (own == 0 && users.is_empty());
    let users = if users.is_empty() && !is_of_all { vec![me] } else { users };

    let filter = JobFilter {
        numbers: numbers.iter().map(|(job, _)| *job).collect(),
        users,
        names: call.all("name"),
        pools: call.all("partition"),
        since: since.unwrap_or(0),
        ..JobFilter::default()
    };
    let queue = ask(&client, filter.with(TaskDetail::Usage)).await.map_err(|end| match end {
        End::Failed(why) => failed(format!("error: {why}")),
        end => end,
    })?;
    let mut rows = queue.rows(false);
    rows.retain(|row| {
        let is_wanted = |(job, index): &(u64, Option<String>)| {
            *job == row.job.number && index.as_ref().is_none_or(|index| covers(row, index))
        };
        let order = &row.job.order;
        let is_one_of = |name: &str, value: &str| {
            let wanted = call.all(name);
            wanted.is_empty() || wanted.iter().any(|wanted| wanted == value)
        };
        states.as_ref().is_none_or(|states| states.contains(&row.state))
            && (numbers.is_empty() || numbers.iter().any(is_wanted))
            && until.is_none_or(|until| row.job.created <= until)
            && is_one_of("accounts", order.account.as_deref().unwrap_or_default())
            && is_one_of("qos", order.qos.as_deref().unwrap_or("normal"))
            && is_one_of("wckeys", order.wckey.as_deref().unwrap_or_default())
            && is_one_of("nodelist", row.task.host.as_deref().unwrap_or_default())
    });
    let style = match (call.has("parsable2"), call.has("parsable")) {
        (false, false) => Style::Table,
        (is_bare, _) => Style::Parsable { delimiter: call.get("delimiter").unwrap_or("|"), ends: !is_bare },
    };
    let shows = Shows {
        header: !call.has("noheader"),
        jobs: !is_of_steps,
        steps: is_of_steps || !call.has("allocations"),
    };
    Ok(table(&rows, &columns, style, shows, &Clock::of_environment()))
}

fn help_format() -> String {
    let mut text = String::new();
    for four in COLUMNS.chunks(4) {
        let names: String = four.iter().map(|(name, _)| format!("{name:<20}")).collect();
        text += names.trim_end();
        text.push('\n');
    }
    text
}

fn columns(call: &Call) -> Result<Vec<Column>, End> {
    let variable = std::env::var("SACCT_FORMAT").ok();
    let formats = call.all("format");
    let formats = match (call.has("brief"), call.has("long")) {
        _ if !formats.is_empty() => formats.join(","),
        (true, _) => BRIEF.to_owned(),
        (_, true) => LONG.to_owned(),
        _ => variable.unwrap_or_else(|| USUAL.to_owned()),
    };
    let one = |text: &str| {
        let (name, width) = text.split_once('%').unwrap_or((text, ""));
        let (is_left, digits) = width.strip_prefix('-').map_or((false, width), |digits| (true, digits));
        let known = COLUMNS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        // A name may be cut short.
        let lower = name.to_lowercase();
        let known =
            known.or_else(|| COLUMNS.iter().find(|(known, _)| known.to_lowercase().starts_with(&lower)));
        let (name, usual) = known
            .filter(|_| !name.is_empty())
            .ok_or_else(|| End::Failed(format!("sacct: error: Invalid field requested: \"{name}\"")))?;
        Ok(Column { name, width: digits.parse().unwrap_or(*usual), is_left })
    };
    formats.split(',').map(|text| one(text.trim())).collect()
}

fn table(rows: &[Row], columns: &[Column], style: Style<'_>, shows: Shows, clock: &Clock) -> String {
    let mut lines = Vec::new();
    if shows.header {
        lines.push(line(style, columns, |column| column.name.to_owned()));
        if style == Style::Table {
            lines.push(line(style, columns, |column| "-".repeat(column.width)));
        }
    }
    for row in rows {
        if shows.jobs {
            lines.push(line(style, columns, |column| value(row, column.name, false, clock)));
        }
        if shows.steps && row.task.started.is_some() {
            lines.push(line(style, columns, |column| value(row, column.name, true, clock)));
        }
    }
    lines.concat()
}

fn line(style: Style<'_>, columns: &[Column], value: impl Fn(&Column) -> String) -> String {
    let cells = columns.iter().map(|column| {
        let cell = one_line(&value(column));
        let is_cut = style == Style::Table && cell.chars().count() > column.width;
        match (style, is_cut) {
            (Style::Parsable { .. }, _) => cell,
            // A mark says that there is more.
            (_, true) => cell.chars().take(column.width.saturating_sub(1)).chain(['+', ' ']).collect(),
            (_, false) => fit(&cell, column.width, !column.is_left) + " ",
        }
    });
    let cells: Vec<String> = cells.collect();
    match style {
        Style::Table => cells.concat() + "\n",
        Style::Parsable { delimiter, ends } => {
            format!("{}{}\n", cells.join(delimiter), if ends { delimiter } else { "" })
        }
    }
}

/// `is_step`: of the step that ran the script.
fn value(row: &Row, name: &str, is_step: bool, clock: &Clock) -> String {
    let (job, order, task) = (&row.job, &row.job.order, &row.task);
    let cpus = u64::from(order.cpus.max(1));
    let time = |at: Option<u64>| at.map_or_else(|| "Unknown".to_owned(), |at| clock.write(at));
    let of_job = |text: String| if is_step { String::new() } else { text };
    let of_step = |text: String| if is_step { text } else { String::new() };
    let label = |label: &Option<String>| label.clone().unwrap_or_default();
    let memory = || task.peak_mib.map_or_else(String::new, |mib| format!("{}K", mib * 1_024));
    let used = || times::long(task.cpu_ms.unwrap_or(0) / 1_000);
    match name {
        "JobID" | "JobIDRaw" => format!("{}{}", row.id(), if is_step { ".batch" } else { "" }),
        "JobName" => {
            if is_step {
                "batch".to_owned()
            } else {
                job.name.clone()
            }
        }
        "Partition" => of_job(job.pool.clone()),
        "Account" => label(&order.account),
        "AllocCPUS" | "NCPUS" if task.started.is_none() => "0".to_owned(),
        "AllocCPUS" | "NCPUS" | "ReqCPUS" => cpus.to_string(),
        "AllocNodes" if task.started.is_none() => "0".to_owned(),
        "AllocNodes" | "NNodes" | "ReqNodes" => order.nodes.max(1).to_string(),
        "AllocTRES" if task.started.is_none() => String::new(),
        "AllocTRES" | "ReqTRES" => tres(row),
        "State" if row.state == State::Cancelled && !is_step => format!("CANCELLED by {}", uid(row)),
        "State" => row.state.long().to_owned(),
        "ExitCode" => row.exit_code(),
        "DerivedExitCode" => of_job("0:0".to_owned()),
        "Elapsed" => times::long(row.elapsed()),
        "ElapsedRaw" => row.elapsed().to_string(),
        "CPUTime" => times::long(row.elapsed() * cpus),
        "CPUTimeRAW" => (row.elapsed() * cpus).to_string(),
        "TotalCPU" => used(),
        "SystemCPU" => "00:00:00".to_owned(),
        "AveCPU" => of_step(used()),
        "MaxRSS" | "AveRSS" => of_step(memory()),
        "MaxRSSNode" => of_step(label(&task.host)),
        "MaxRSSTask" => of_step("0".to_owned()),
        "NTasks" => of_step("1".to_owned()),
        "Submit" | "Eligible" => time(Some(job.created)),
        "Start" => time(task.started),
        "End" => time(task.ended),
        "Planned" | "Reserved" => {
            of_job(times::long(task.started.unwrap_or(row.now).saturating_sub(job.created) / 1_000))
        }
        "Suspended" => "00:00:00".to_owned(),
        "Timelimit" => of_job(row.limit_s().map_or_else(|| "UNLIMITED".to_owned(), times::long)),
        "ReqMem" => of_job(if job.memory_mib > 0 { format!("{}M", job.memory_mib) } else { "0".to_owned() }),
        "NodeList" => task.host.clone().unwrap_or_else(|| "None assigned".to_owned()),
        "User" => of_job(job.user().to_owned()),
        "UID" => of_job(uid(row).to_string()),
        "GID" | "Group" => of_job(order.gid.to_string()),
        "QOS" => of_job(order.qos.clone().unwrap_or_else(|| "normal".to_owned())),
        "Priority" => of_job((job.priority + 1_000).to_string()),
        "Comment" => of_job(label(&order.comment)),
        "Restarts" => of_job(task.requeues.to_string()),
        "SystemComment" => of_job(row.system_comment().unwrap_or_default()),
        "Cluster" => "lote".to_owned(),
        "Reason" => of_job(row.reason.text().to_owned()),
        "WorkDir" => of_job(order.work_dir.clone()),
        "SubmitLine" => of_job(order.command.clone()),
        "StdOut" => of_job(row.path(&order.stdout)),
        "StdErr" => of_job(row.path(order.stderr.as_ref().unwrap_or(&order.stdout))),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{array, queue};
    use serde_json::json;

    /// What `sacct` prints of an array with these options.
    fn printed(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let call = COMMAND.read(&words, false).unwrap();
        let style = match call.has("parsable2") || call.has("parsable") {
            false => Style::Table,
            true => Style::Parsable { delimiter: "|", ends: call.has("parsable") },
        };
        let shows = Shows { header: !call.has("noheader"), jobs: true, steps: !call.has("allocations") };
        table(
            &queue(&json!([array()])).rows(false),
            &columns(&call).unwrap(),
            style,
            shows,
            &Clock::default(),
        )
    }

    #[test]
    fn columns_are_those_that_programs_ask_for() {
        assert_eq!(
            printed("-o JobID,State,NodeList --parsable2 -j 12"),
            "JobID|State|NodeList\n12_[3,5-9%2]|PENDING|None assigned\n12_2|FAILED|n1\n12_2.batch|FAILED|n1\n\
             12_10|RUNNING|n1\n12_10.batch|RUNNING|n1\n"
        );
        assert_eq!(
            printed("-X --parsable2 --noheader --format=JobIdRaw,State,exitcode").lines().nth(1),
            Some("12_2|FAILED|3:0")
        );
        assert_eq!(printed("-p -X -n -o elapsed,start").lines().next(), Some("00:00:00|Unknown|"));
        let table = printed("-X --format=jobid,state%20,jobname%2");
        assert_eq!(table.lines().nth(1), Some("------------ -------------------- -- "));
        assert_eq!(table.lines().nth(3), Some("        12_2               FAILED f+ "));
    }

    #[test]
    fn columns_that_there_are_not_are_an_error() {
        let call = COMMAND.read(&["-o".to_owned(), "JobID,Colour".to_owned()], false).unwrap();
        assert!(
            matches!(columns(&call), Err(End::Failed(why)) if why.contains("Invalid field requested: \"Colour\""))
        );
        // Snakemake takes this failure for a cluster without accounts.
        let words = ["-nu", "anna", "-o", "Account%256", "|", "tail", "-1"].map(str::to_owned);
        assert!(
            matches!(COMMAND.read(&words, false), Err(End::Failed(why)) if why.contains("invalid option -- '1'"))
        );
        assert!(help_format().contains("JobIDRaw"));
    }
}
