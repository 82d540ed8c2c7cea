//! `scontrol`: details of jobs, partitions and nodes; holds, releases and restarts jobs.

mod nodes;

use crate::call::{self, Call, Command, End};
use crate::record::{Part, Row};
use crate::selection::{Selection, split};
use crate::squeue::{JOB_AGE_MS, Style, ask, covers, features, tres, uid, value};
use crate::table::Units;
use crate::times::{self, Clock};
use crate::{VERSION, elements, hostlist, json, machines, steps, update};
use lote_api::filter::{JobQuery, TaskDetail};
use lote_api::retry::{Retry, Which};
use lote_client::jobs::runs::Latest;
use lote_client::{Client, code_of, jobs, part};
use lote_jobs::submit::getopt::Takes::{Maybe, Nothing, Value};
use lote_jobs::submit::getopt::{OptionSpec, ignored, refused, works};
use lote_jobs::submit::slurm::dependency::{self, job_and_index};
use lote_terminal::output::one_line;
use lote_types::model::HostChoice;
use lote_types::spec::StartChange;
use serde_json::json;
use std::process::ExitCode;

pub const COMMAND: Command = Command { name: "scontrol", options: OPTIONS, operands: "COMMAND" };

const OPTIONS: &[OptionSpec] = &[
    ignored("all", 'a', Nothing, "no partition is hidden"),
    ignored("clusters", 'M', Value, "there is one cluster"),
    ignored("details", 'd', Nothing, "details are always shown"),
    ignored("federation", ' ', Nothing, "there is one cluster"),
    ignored("future", 'F', Nothing, "there are no future nodes"),
    works("help", 'h', Nothing, "names the options that work"),
    ignored("hide", ' ', Nothing, "no partition is hidden"),
    works(
        "json",
        ' ',
        Maybe,
        "prints JSON for `show job`, `step`, `node`, `partition` and `reservation`",
    ),
    ignored("local", ' ', Nothing, "there is one cluster"),
    works("oneliner", 'o', Nothing, "a line for each"),
    ignored("quiet", 'Q', Nothing, "only errors are printed"),
    ignored("sibling", ' ', Nothing, "there is one cluster"),
    refused("uid", 'u', Value, "commands run as you"),
    works("usage", ' ', Nothing, "names the options that work"),
    ignored("verbose", 'v', Nothing, "errors always state their cause"),
    works("version", 'V', Nothing, "the release of Slurm whose commands these are like"),
    works("yaml", ' ', Maybe, "the same as --json, which YAML includes"),
];

/// The subcommands of `scontrol`, and how Lote treats each.
pub const WORDS: &[(&str, &str)] = &[
    ("show job [N]", "jobs that the cluster still has"),
    ("show step [N[.STEP]]", "running steps"),
    ("show partition [NAME]", "pools"),
    ("show node [NAME]", "machines"),
    ("show config", "what programs ask for"),
    ("show hostnames [LIST]", "one name a line; also of `SLURM_JOB_NODELIST`"),
    ("show hostlist NAMES", "the shortest way to write names"),
    ("show reservation", "there are none"),
    ("hold N", "keeps a job, or tasks of an array, from starting"),
    ("release N", "lifts the hold; a begin time and dependencies stay"),
    ("requeue N", "starts a job, or a task of an array, again; also after its end"),
    ("requeuehold N", "the same, but the job then waits for `release`"),
    ("update JobId=N NAME=VALUE…", update::MEMBERS),
    (
        "update NodeName=LIST State=DRAIN Reason=TEXT",
        "drains hosts; `State=RESUME` takes that back",
    ),
    (
        "reboot ASAP [Reason=TEXT] LIST",
        "as `lote host reboot`: drains hosts, reboots each when it is idle, and resumes it",
    ),
    ("write batch_script N [FILE]", "the job's script; `-` prints it"),
    ("ping", "whether the cluster answers"),
    ("version", "the release of Slurm whose commands these are like"),
];

/// The error codes with which the cluster refuses to restart a task in its own job, so that a retry
/// job is needed.
const NEEDS_A_RETRY: [&str; 3] = ["JobCompleted", "JobBeingTerminated", "TaskSucceeded"];
/// Exclusive upper limit for the task indexes of an array.
const ARRAY_MAX: u64 = 4_000_001;

pub fn main(words: &[String]) -> ExitCode {
    call::end(COMMAND.read(words, false).and_then(|call| run(&call)))
}

fn failed(why: impl std::fmt::Display) -> End {
    End::Failed(format!("scontrol: error: {why}"))
}

/// How `show` prints its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Blocks,
    Lines,
    Json,
}

impl Form {
    fn of(call: &Call, words: &[&str]) -> Result<Form, End> {
        const WITH_JSON: [&str; 8] = [
            "jobs",
            "jobid",
            "steps",
            "nodes",
            "nodename",
            "partitions",
            "partitionname",
            "reservations",
        ];

        if !json::is_wanted(call).map_err(failed)? {
            return Ok(if call.has("oneliner") { Form::Lines } else { Form::Blocks });
        }

        match words {
            ["show", what, ..] if WITH_JSON.iter().any(|whole| begins(what, whole)) => {
                Ok(Form::Json)
            }
            _ => Err(failed(
                "--json works only with show job, step, node, partition and reservation",
            )),
        }
    }
}

fn run(call: &Call) -> Result<String, End> {
    let words = spelled_out(&call.operands);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let form = Form::of(call, &words)?;

    match words.as_slice() {
        ["version"] => Ok(format!("slurm {VERSION}\n")),
        ["show", "config"] => Ok(config()),
        ["show", what, list @ ..] if begins(what, "hostnames") => hostnames(list),
        ["show", "hostlist", names @ ..] => Ok(hostlist::fold(&expanded(&names.join(","))?) + "\n"),
        ["write", "batch_script", job, file @ ..] => {
            call::talk(write_script(job, file.first().copied()))
        }
        ["create" | "delete", what, ..] if what.to_lowercase().starts_with("res") => Err(failed(
            "reservations are not supported; `lote host drain --at` keeps a machine free",
        )),
        ["show", "hostlistsorted", names @ ..] => {
            Ok(hostlist::join(expanded(&names.join(","))?) + "\n")
        }
        ["show", what, ..] if begins(what, "reservations") && form == Form::Json => {
            Ok(json::document("reservations", []))
        }
        ["show", what, rest @ ..] if begins(what, "steps") => {
            call::talk(running_steps(rest.first().copied(), form))
        }
        ["show", what, ..] if begins(what, "reservations") => {
            Ok("No reservations in the system\n".to_owned())
        }
        ["show", what, rest @ ..] if begins(what, "jobs") || *what == "jobid" => {
            let wanted = rest.first().map(|text| text.trim_start_matches("JobId=").to_owned());
            call::talk(jobs(wanted, form))
        }
        ["show", what, rest @ ..] if begins(what, "partitions") || *what == "partitionname" => {
            call::talk(nodes::show_partitions(rest.first().map(|name| (*name).to_owned()), form))
        }
        ["show", what, rest @ ..] if begins(what, "nodes") || *what == "nodename" => {
            call::talk(nodes::show(rest.first().map(|name| (*name).to_owned()), form))
        }
        ["show", what, ..] => Err(failed(format!("invalid entity:{what} for keyword:show"))),
        ["reboot", rest @ ..] if !rest.is_empty() => call::talk(nodes::reboot(rest)),
        ["ping"] => call::talk(async {
            let client = call::client().map_err(|error| failed(call::said(&error)))?;
            Ok(machines::ask(&client).await.map(|_| "Slurmctld(primary) is UP\n".to_owned())?)
        }),
        [verb @ ("hold" | "uhold" | "release" | "requeue" | "requeuehold"), texts @ ..]
            if !texts.is_empty() =>
        {
            let texts: Vec<String> =
                texts.iter().flat_map(|text| split(text)).map(str::to_owned).collect();
            call::talk(change(verb, texts))
        }
        ["update", changes @ ..] if !changes.is_empty() => call::talk(async {
            update::update(&connect().await?, changes).await.map(|()| String::new())
        }),
        [verb, ..] if WORDS.iter().any(|(word, _)| word.split(' ').next() == Some(*verb)) => {
            Err(failed(format!("too few arguments for keyword:{verb}")))
        }
        [verb, ..] => Err(failed(format!(
            "{verb} has no equal here; `lote --help` has the commands of the cluster"
        ))),
        [] => Err(failed("it has no command line of its own; `scontrol show job` shows jobs")),
    }
}

/// Expands abbreviated arguments: `sho JobId=12` becomes `show jobid 12`.
fn spelled_out(words: &[String]) -> Vec<String> {
    let Some((verb, rest)) = words.split_first() else { return Vec::new() };
    let verb = ["show", "update"]
        .into_iter()
        .find(|whole| begins(verb, whole))
        .map_or_else(|| verb.to_lowercase(), str::to_owned);

    match rest.split_first().filter(|_| verb == "show") {
        Some((what, rest)) => {
            let (what, name) = what
                .split_once('=')
                .map_or((&**what, None), |(what, name)| (what, Some(name.to_owned())));
            [&[verb, what.to_lowercase()], name.as_slice(), rest].concat()
        }
        None => [&[verb], rest].concat(),
    }
}

async fn write_script(id: &str, file: Option<&str>) -> Result<String, End> {
    let client = connect().await?;
    let job = Selection::of_ids([id])?.queue(&client, TaskDetail::Counts).await?.jobs.pop();
    let job = job
        .filter(|_| !id.is_empty())
        .ok_or_else(|| failed("job script retrieval failed: Invalid job id specified"))?;

    let script = client
        .get(&lote_api::labels::script_path(&part(&job.id)))
        .await?
        .as_str()
        .unwrap_or_default()
        .to_owned();
    if file == Some("-") {
        return Ok(script);
    }

    let file = file.map_or_else(|| format!("slurm-{id}.sh"), str::to_owned);
    std::fs::write(&file, script).map_err(|error| failed(format!("writing {file}: {error}")))?;
    Ok(format!("batch script for job {id} written to {file}\n"))
}

/// Whether `word` is an abbreviation of `whole`, as in `job`, `part` or `nodes`.
fn begins(word: &str, whole: &str) -> bool {
    word.len() > 2 && whole.starts_with(&word.to_lowercase())
}

/// The output of `scontrol show config`. Programs read the first two values on every poll.
fn config() -> String {
    let pairs = [
        ("ClusterName", "lote".to_owned()),
        ("MaxArraySize", ARRAY_MAX.to_string()),
        ("MaxJobCount", u32::MAX.to_string()),
        ("MinJobAge", format!("{} sec", JOB_AGE_MS / 1_000)),
        ("AccountingStorageType", "accounting_storage/none".to_owned()),
        ("MpiDefault", "pmix".to_owned()),
        ("SLURM_VERSION", VERSION.to_owned()),
    ];
    pairs.iter().map(|(name, value)| format!("{name:<23} = {value}\n")).collect()
}

fn hostnames(list: &[&str]) -> Result<String, End> {
    let variable = || {
        ["SLURM_NODELIST", "SLURM_JOB_NODELIST"].iter().find_map(|name| std::env::var(name).ok())
    };
    let list = if list.is_empty() { variable() } else { Some(list.join(",")) };
    let list = list.ok_or_else(|| failed("name hosts, as SLURM_NODELIST is not set"))?;
    Ok(expanded(&list)?.iter().map(|host| format!("{host}\n")).collect())
}

fn expanded(list: &str) -> Result<Vec<String>, End> {
    hostlist::expand(list).ok_or_else(|| failed(format!("Invalid hostlist: {list}")))
}

/// Formats a block of `Name=Value` pairs, several per line.
fn block(lines: &[Vec<(&str, String)>], form: Form) -> String {
    let lines = lines.iter().map(|pairs| {
        pairs
            .iter()
            .map(|(name, value)| format!("{name}={}", one_line(value)))
            .collect::<Vec<_>>()
            .join(" ")
    });
    let lines: Vec<String> = lines.collect();
    if form == Form::Lines { lines.join(" ") + "\n" } else { lines.join("\n   ") + "\n\n" }
}

async fn connect() -> Result<Client, End> {
    call::client()
        .map_err(|error| End::Failed(format!("slurm_load_jobs error: {}", call::said(&error))))
}

async fn jobs(wanted: Option<String>, form: Form) -> Result<String, End> {
    let unknown = || End::Failed("slurm_load_jobs error: Invalid job id specified".to_owned());
    let mut selection = Selection::of_ids(wanted.as_deref()).map_err(|_| unknown())?;

    // Fetch the terminating signal only for a named job, because the coordinator must read it from
    // disk.
    let detail = if wanted.is_some() { TaskDetail::Usage } else { TaskDetail::All };
    let queue = selection.queue(&connect().await?, detail).await;
    let rows = selection.rows(
        queue.map_err(|error| {
            End::Failed(format!("slurm_load_jobs error: {}", call::said(&error)))
        })?,
        false,
    );
    if wanted.is_some() && (rows.is_empty() || selection.ids.is_empty()) {
        return Err(unknown());
    }

    if form == Form::Json {
        return Ok(json::jobs::of_rows(&rows));
    }
    if rows.is_empty() {
        return Ok("No jobs in the system\n".to_owned());
    }

    let clock = Clock::of_environment();
    Ok(rows.iter().map(|row| block(&of_job(row, &clock), form)).collect())
}

fn of_job<'a>(row: &Row, clock: &Clock) -> Vec<Vec<(&'a str, String)>> {
    let job = &row.job;
    let order = &row.job.order;
    let style = Style { clock: clock.clone(), ..Style::default() };
    let field = |name: &str| value(row, name, &style);
    let time = |at: Option<u64>| at.map_or_else(|| "Unknown".to_owned(), |at| clock.write(at));
    let label = |label: &Option<String>| label.clone().unwrap_or_else(|| "(null)".to_owned());
    let list = |of: fn(&HostChoice) -> &Vec<String>| {
        let names = job.hosts.as_ref().map(|hosts| of(hosts).join(","));
        names.filter(|names| !names.is_empty()).unwrap_or_else(|| "(null)".to_owned())
    };

    let host = row.task.host.clone();
    let mut first = vec![("JobId", row.own_number().to_string())];
    if let Some(index) = row.index() {
        first.extend([("ArrayJobId", job.number.to_string()), ("ArrayTaskId", index)]);
        first.extend(
            (job.max_parallel_tasks > 0)
                .then(|| ("ArrayTaskThrottle", job.max_parallel_tasks.to_string())),
        );
    }
    first.push(("JobName", job.name.clone()));

    let memory = if order.mem_per_cpu_mib.is_some() { "MinMemoryCPU" } else { "MinMemoryNode" };
    let mut lines = vec![
        first,
        vec![
            ("UserId", format!("{}({})", job.user(), uid(row))),
            ("GroupId", format!("{}({})", field("groupname"), order.gid)),
            ("MCS_label", "N/A".to_owned()),
        ],
        vec![
            ("Priority", (job.priority + 1_000).to_string()),
            ("Nice", field("nice")),
            ("Account", label(&order.account)),
            ("QOS", order.qos.clone().unwrap_or_else(|| "normal".to_owned())),
        ],
        vec![
            ("JobState", row.state.long().to_owned()),
            ("Reason", row.reason.text().to_owned()),
            ("Dependency", field("dependency")),
        ],
        vec![
            ("Requeue", u8::from(!job.runs_once).to_string()),
            ("Restarts", row.task.requeues.to_string()),
            ("BatchFlag", "1".to_owned()),
            ("Reboot", "0".to_owned()),
            ("ExitCode", row.script_exit().to_string()),
        ],
        vec![
            ("RunTime", times::long(row.elapsed())),
            ("TimeLimit", row.limit_s().map_or_else(|| "UNLIMITED".to_owned(), times::long)),
            ("TimeMin", "N/A".to_owned()),
        ],
        vec![("SubmitTime", time(Some(job.created))), ("EligibleTime", time(row.eligible()))],
        // A job that ended without running shows its end time in both fields, because programs
        // expect dates.
        vec![("StartTime", time(row.start().or(row.task.ended))), ("EndTime", time(row.end()))],
        vec![
            ("Partition", job.pool.clone()),
            ("AllocNode:Sid", format!("{}:0", order.submit_host)),
        ],
        vec![
            ("ReqNodeList", list(|hosts| &hosts.names)),
            ("ExcNodeList", list(|hosts| &hosts.except)),
            ("Features", features(row)),
        ],
        vec![("NodeList", row.host_list())],
    ];

    lines.extend(host.map(|host| vec![("BatchHost", host)]));
    lines.extend([
        vec![
            ("NumNodes", row.nodes().to_string()),
            ("NumCPUs", field("numcpus")),
            ("NumTasks", field("numtasks")),
            ("CPUs/Task", order.cpus_per_task.unwrap_or(1).to_string()),
        ],
        vec![("ReqTRES", tres(row, style.units))],
        vec![("AllocTRES", label(&row.task.started.map(|_| tres(row, style.units))))],
        vec![
            ("MinCPUsNode", order.cpus_per_task.unwrap_or(1).to_string()),
            (memory, field("minmemory")),
        ],
        vec![("Command", order.command.clone())],
        vec![("WorkDir", order.work_dir.clone())],
        vec![("Comment", order.comment.clone().unwrap_or_default())],
        vec![("StdErr", row.path(order.stderr.as_ref().unwrap_or(&order.stdout)))],
        vec![("StdIn", field("stdin"))],
        vec![("StdOut", row.path(&order.stdout))],
    ]);

    if row.job.has_snapshot {
        lines.push(vec![("Snapshot", "Yes".to_owned())]);
    }
    lines.extend(row.system_comment().map(|comment| vec![("SystemComment", comment)]));
    lines
}

async fn running_steps(wanted: Option<&str>, form: Form) -> Result<String, End> {
    let mut selection = Selection::of_ids(wanted).map_err(failed)?;
    let client = connect().await?;
    let rows = selection.running_rows(&client).await?;
    let steps = steps::running(&client, &selection, &rows).await;

    match wanted {
        Some(id) if steps.is_empty() => Err(End::Failed(format!("Job step {id} not found"))),
        _ if form == Form::Json => Ok(json::jobs::of_steps(&steps)),
        _ if steps.is_empty() => Ok("No job steps in the system\n".to_owned()),
        _ => Ok(steps.iter().map(|(row, step)| block(&of_step(row, step), form)).collect()),
    }
}

fn of_step(row: &Row, step: &steps::Step) -> [Vec<(&'static str, String)>; 4] {
    let record = &step.record;
    [
        vec![
            ("StepId", step.id_in(row)),
            ("UserId", uid(row).to_string()),
            ("StartTime", Clock::of_environment().write(record.started)),
        ],
        vec![
            ("State", step.state.long().to_owned()),
            ("Partition", row.job.pool.clone()),
            ("NodeList", record.hosts.clone()),
        ],
        vec![
            ("Nodes", record.nodes.to_string()),
            ("CPUs", record.cpus.to_string()),
            ("Tasks", record.tasks.to_string()),
            ("Name", record.name.clone()),
        ],
        vec![("TRES", step.tres(row, Units::Exact))],
    ]
}

/// Holds, releases or requeues jobs.
async fn change(verb: &str, texts: Vec<String>) -> Result<String, End> {
    let unknown = |text: &str| End::Failed(format!("Invalid job id specified for job {text}"));
    let client = connect().await?;
    for text in texts {
        let named =
            job_and_index(text.trim_start_matches("JobId=")).ok_or_else(|| unknown(&text))?;
        let (job, index) = elements::resolve_one(&client, named).await?;

        let queue = ask(&client, JobQuery::numbers([job])).await?;
        let rows = queue.rows(true);

        let tasks = index
            .as_deref()
            .map(dependency::tasks)
            .transpose()
            .map_err(failed)?
            .unwrap_or_default();
        let is_meant =
            |row: &&Row| tasks.is_empty() || tasks.iter().any(|task| covers(row, task.as_str()));
        let rows: Vec<&Row> = rows.iter().filter(is_meant).collect();
        let Some(first) = rows.first() else { return Err(unknown(&text)) };

        let refuse =
            |error: anyhow::Error| End::Failed(format!("{} for job {text}", call::said(&error)));
        let is_held = verb == "requeuehold";
        if is_held {
            match jobs::start::change(&client, &first.job.id, &StartChange::Hold(tasks.clone()))
                .await
            {
                // The retry below holds the tasks of a run that has ended.
                Err(error) if NEEDS_A_RETRY.contains(&code_of(&error)) => {}
                Err(error)
                    if code_of(&error) == "TaskNotFound"
                        && rows.iter().all(|row| !row.state.is_open()) => {}
                answer => drop(answer.map_err(refuse)?),
            }
        }

        match verb {
            "requeue" | "requeuehold" => {
                // Requeue a single task even if it seems not to have started: it may be requeueing
                // itself before its start is reported.
                let is_alone = rows.len() == 1;
                let latest = Latest::of(&client, &first.job.id).await.map_err(refuse)?;
                let mut ended = Vec::new();

                for row in rows.iter().filter(|row| is_alone || row.task.started.is_some()) {
                    let task = match row.part {
                        Part::One(index) => index.to_string(),
                        // The row has no task id until the start is reported; a job's only task has
                        // the id 1.
                        _ if row.task.task.is_empty() => "1".to_owned(),
                        _ => row.task.task.clone(),
                    };
                    let path =
                        format!("/jobs/{}/tasks/{}/requeue", part(latest.run(&task)), part(&task));
                    match client.post(&path, &json!({})).await {
                        Err(error) if NEEDS_A_RETRY.contains(&code_of(&error)) => ended.push(task),
                        answer => drop(answer.map_err(refuse)?),
                    }
                }

                if !ended.is_empty() {
                    let request = Retry {
                        job: first.job.id.clone(),
                        which: Which::Tasks(ended),
                        is_held,
                        ..Retry::default()
                    };
                    let plan = jobs::retry::plan(&client, &request).await.map_err(refuse)?;
                    jobs::retry::run(&client, &request, &plan).await.map_err(refuse)?;
                }
            }
            _ => {
                let change = if verb == "release" {
                    StartChange::Release(tasks)
                } else {
                    StartChange::Hold(tasks)
                };
                jobs::start::change(&client, &first.job.id, &change).await.map_err(refuse)?;
            }
        }
    }
    Ok(String::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{array, queue};

    fn said(words: &[&str]) -> String {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        match COMMAND.read(&words, false).and_then(|call| run(&call)) {
            Ok(text) | Err(End::Printed(text) | End::Failed(text)) => text,
        }
    }

    #[test]
    fn what_needs_no_cluster_is_answered() {
        assert_eq!(said(&["show", "hostnames", "n[1-2],x"]), "n1\nn2\nx\n");
        assert!(said(&["show", "config"]).contains("MaxArraySize            = 4000001\n"));
        assert_eq!(said(&["--version"]), format!("slurm {VERSION}\n"));
        assert!(said(&["update"]).contains("too few arguments"));
        assert!(said(&["hold"]).contains("too few arguments"));
        assert!(said(&["reconfigure"]).contains("`lote --help`"));
    }

    #[test]
    fn a_job_has_the_members_that_programs_read() {
        let rows = queue(&json!([array()])).rows(false);
        let clock = Clock::default();
        let text = block(&of_job(&rows[1], &clock), Form::Blocks);
        for expected in [
            "JobId=120000000002 ArrayJobId=12 ArrayTaskId=2 ArrayTaskThrottle=2 JobName=fit\n",
            "JobState=FAILED Reason=NonZeroExitCode",
            "ExitCode=3:0\n",
            "RunTime=00:00:02 TimeLimit=UNLIMITED",
            "NodeList=n1\n",
            "Partition=mine",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(text.ends_with("\n\n") && !text.contains("Unknown"));
        let short = block(&of_job(&rows[2], &clock), Form::Lines);
        assert_eq!(short.lines().count(), 1);
        assert!(short.contains("EndTime=Unknown"));
    }
}
