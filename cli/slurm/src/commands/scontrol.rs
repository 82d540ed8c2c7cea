//! `scontrol`: details of jobs, partitions and nodes; holds, releases and restarts jobs.

mod nodes;

use crate::commands::scontrol_update;
use crate::commands::squeue::{MIN_JOB_AGE_MS, fetch_jobs, includes_task};
use crate::formats::accounting_table::MemoryUnits;
use crate::formats::job_fields::{Field, ValueStyle, features, field_value, tres, uid};
use crate::formats::job_rows::{JobRow, RowScope};
use crate::formats::times::{self, TimeFormat};
use crate::formats::{json, step_rows};
use crate::invocation::{self, EarlyExit, SlurmCommand, SlurmInvocation};
use crate::selection::{JobSelection, split_ids};
use crate::{VERSION, array_elements, hostlist, partitions};
use lote_api::errors::Code;
use lote_api::job_control::retry::{RetryRequest, RetrySelection};
use lote_api::job_status::job_filter::{JobQuery, TaskDetail};
use lote_api::routes;
use lote_client::{Client, azure_routes, has_any_code, has_code, jobs};
use lote_files::local_inputs::changes::refuse_changed_inputs;
use lote_jobs::submit::options::getopt::ValueKind::{Maybe, Nothing, Value};
use lote_jobs::submit::options::getopt::{OptionSpec, ignored, refused, works};
use lote_jobs::submit::options::slurm::dependency;
use lote_jobs::submit::options::slurm::dependency::parse_job_and_index;
use lote_terminal::output::one_line;
use lote_types::model::HostChoice;
use lote_types::spec::StartChange;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand =
    SlurmCommand { name: "scontrol", options: OPTIONS, operands: "COMMAND" };

const OPTIONS: &[OptionSpec] = &[
    ignored("all", 'a', Nothing, "no partition is hidden"),
    ignored("clusters", 'M', Value, "there is only one cluster"),
    ignored("details", 'd', Nothing, "details are always shown"),
    ignored("federation", ' ', Nothing, "there is only one cluster"),
    ignored("future", 'F', Nothing, "no node is ever in the FUTURE state"),
    works("help", 'h', Nothing, "lists the supported options"),
    ignored("hide", ' ', Nothing, "no partition is hidden"),
    works(
        "json",
        ' ',
        Maybe,
        "prints JSON for `show job`, `step`, `node`, `partition` and `reservation`",
    ),
    ignored("local", ' ', Nothing, "there is only one cluster"),
    works("oneliner", 'o', Nothing, "prints each record on one line"),
    ignored("quiet", 'Q', Nothing, "`scontrol` prints no informational messages"),
    ignored("sibling", ' ', Nothing, "there is only one cluster"),
    refused("uid", 'u', Value, "commands always run as your own user"),
    works("usage", ' ', Nothing, "lists the supported options"),
    ignored(
        "verbose",
        'v',
        Nothing,
        "there is no verbose mode; error messages always include the cause",
    ),
    works("version", 'V', Nothing, "prints the Slurm version that Lote is compatible with"),
    works("yaml", ' ', Maybe, "the same as --json, because JSON is valid YAML"),
];

/// The subcommands of `scontrol`, and how Lote treats each.
pub const SUBCOMMANDS: &[(&str, &str)] = &[
    ("show job [N]", "shows jobs, including finished ones, until they are deleted"),
    ("show step [N[.STEP]]", "shows running steps"),
    ("show partition [NAME]", "shows pools as partitions"),
    ("show node [NAME]", "shows machines as nodes"),
    ("show config", "shows the settings that programs commonly read"),
    (
        "show hostnames [LIST]",
        "expands a host list to one name per line; the default list is `SLURM_JOB_NODELIST`",
    ),
    ("show hostlist NAMES", "combines the names into a compact host list"),
    ("show reservation", "reports that there are no reservations"),
    ("hold N", "prevents a job or array tasks from starting"),
    ("release N", "releases the hold; a begin time and dependencies still apply"),
    ("requeue N", "restarts a job or an array task, even after it has ended"),
    ("requeuehold N", "requeues a job and holds it until `release`"),
    ("update JobId=N NAME=VALUE…", scontrol_update::UPDATABLE_FIELDS),
    ("update NodeName=LIST State=DRAIN Reason=TEXT", "drains hosts; `State=RESUME` undoes this"),
    (
        "reboot ASAP [Reason=TEXT] LIST",
        "drains each host, reboots it once it is idle, and then resumes it, like `lote host \
         reboot`",
    ),
    (
        "write batch_script N [FILE]",
        "writes the job's script to a file, or to standard output if FILE is `-`",
    ),
    ("ping", "checks whether the cluster is responding"),
    ("version", "prints the Slurm version that Lote is compatible with"),
];

/// The error codes with which the cluster refuses to restart a task in its own job, so that a retry
/// job is needed.
const NEEDS_RETRY_CODES: [Code; 3] =
    [Code::JobCompleted, Code::JobBeingTerminated, Code::TaskSucceeded];
/// Exclusive upper limit for the task indexes of an array.
const ARRAY_SIZE_MAX: u64 = 4_000_001;

pub fn main(arguments: &[String]) -> ExitCode {
    invocation::finish(COMMAND.parse(arguments, false).and_then(|invocation| run(&invocation)))
}

fn failure(reason: impl std::fmt::Display) -> EarlyExit {
    EarlyExit::Failed(format!("scontrol: error: {reason}"))
}

/// How `show_nodes` prints its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShowFormat {
    Blocks,
    Lines,
    Json,
}

impl ShowFormat {
    fn from_invocation(
        invocation: &SlurmInvocation,
        arguments: &[&str],
    ) -> Result<ShowFormat, EarlyExit> {
        const JSON_ENTITIES: [&str; 8] = [
            "jobs",
            "jobid",
            "steps",
            "nodes",
            "nodename",
            "partitions",
            "partitionname",
            "reservations",
        ];

        if !json::is_requested(invocation).map_err(failure)? {
            return Ok(if invocation.has("oneliner") {
                ShowFormat::Lines
            } else {
                ShowFormat::Blocks
            });
        }

        match arguments {
            ["show", entity, ..]
                if JSON_ENTITIES.iter().any(|keyword| abbreviates(entity, keyword)) =>
            {
                Ok(ShowFormat::Json)
            }
            _ => Err(failure(
                "--json works only with show job, step, node, partition and reservation",
            )),
        }
    }
}

fn run(invocation: &SlurmInvocation) -> Result<String, EarlyExit> {
    let arguments = expand_abbreviations(&invocation.operands);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let format = ShowFormat::from_invocation(invocation, &arguments)?;

    match arguments.as_slice() {
        ["version"] => Ok(format!("slurm {VERSION}\n")),
        ["show", "config"] => Ok(show_config()),
        ["show", entity, list @ ..] if abbreviates(entity, "hostnames") => show_hostnames(list),
        ["show", "hostlist", names @ ..] => {
            Ok(hostlist::fold(&expand_hostlist(&names.join(","))?) + "\n")
        }
        ["write", "batch_script", job, file @ ..] => {
            invocation::block_on(write_script(job, file.first().copied()))
        }
        ["create" | "delete", entity, ..] if entity.to_lowercase().starts_with("res") => {
            Err(failure(
                "reservations are not supported; use `lote host drain --at` to keep a machine \
                 free from a given time",
            ))
        }
        ["show", "hostlistsorted", names @ ..] => {
            Ok(hostlist::join(expand_hostlist(&names.join(","))?) + "\n")
        }
        ["show", entity, ..]
            if abbreviates(entity, "reservations") && format == ShowFormat::Json =>
        {
            Ok(json::document("reservations", []))
        }
        ["show", entity, rest @ ..] if abbreviates(entity, "steps") => {
            invocation::block_on(show_steps(rest.first().copied(), format))
        }
        ["show", entity, ..] if abbreviates(entity, "reservations") => {
            Ok("No reservations in the system\n".to_owned())
        }
        ["show", entity, rest @ ..] if abbreviates(entity, "jobs") || *entity == "jobid" => {
            let job_id = rest.first().map(|text| text.trim_start_matches("JobId=").to_owned());
            invocation::block_on(show_jobs(job_id, format))
        }
        ["show", entity, rest @ ..]
            if abbreviates(entity, "partitions") || *entity == "partitionname" =>
        {
            invocation::block_on(nodes::show_partitions(
                rest.first().map(|name| (*name).to_owned()),
                format,
            ))
        }
        ["show", entity, rest @ ..] if abbreviates(entity, "nodes") || *entity == "nodename" => {
            invocation::block_on(nodes::show_nodes(
                rest.first().map(|name| (*name).to_owned()),
                format,
            ))
        }
        ["show", entity, ..] => Err(failure(format!("invalid entity:{entity} for keyword:show"))),
        ["reboot", rest @ ..] if !rest.is_empty() => invocation::block_on(nodes::reboot(rest)),
        ["ping"] => invocation::block_on(async {
            let client =
                invocation::client().map_err(|error| failure(invocation::format_error(&error)))?;
            Ok(partitions::fetch(&client).await.map(|_| "Slurmctld(primary) is UP\n".to_owned())?)
        }),
        [verb @ ("hold" | "uhold" | "release" | "requeue" | "requeuehold"), ids @ ..]
            if !ids.is_empty() =>
        {
            let ids: Vec<String> =
                ids.iter().flat_map(|text| split_ids(text)).map(str::to_owned).collect();
            invocation::block_on(hold_release_or_requeue(verb, ids))
        }
        ["update", changes @ ..] if !changes.is_empty() => invocation::block_on(async {
            scontrol_update::update(&connect().await?, changes).await.map(|()| String::new())
        }),
        [verb, ..] if SUBCOMMANDS.iter().any(|(word, _)| word.split(' ').next() == Some(*verb)) => {
            Err(failure(format!("too few arguments for keyword:{verb}")))
        }
        [verb, ..] => Err(failure(format!(
            "{verb} is not supported; `lote --help` lists the commands that manage the cluster"
        ))),
        [] => Err(failure(
            "interactive mode is not supported; specify a command, such as `scontrol show job`",
        )),
    }
}

/// Expands abbreviated arguments: `sho JobId=12` becomes `show jobid 12`.
fn expand_abbreviations(arguments: &[String]) -> Vec<String> {
    let Some((verb, rest)) = arguments.split_first() else { return Vec::new() };
    let verb = ["show", "update"]
        .into_iter()
        .find(|keyword| abbreviates(verb, keyword))
        .map_or_else(|| verb.to_lowercase(), str::to_owned);

    match rest.split_first().filter(|_| verb == "show") {
        Some((entity, rest)) => {
            let (entity, name) = entity
                .split_once('=')
                .map_or((&**entity, None), |(entity, name)| (entity, Some(name.to_owned())));
            [&[verb, entity.to_lowercase()], name.as_slice(), rest].concat()
        }
        None => [&[verb], rest].concat(),
    }
}

async fn write_script(id: &str, file: Option<&str>) -> Result<String, EarlyExit> {
    let client = connect().await?;
    let job =
        JobSelection::from_ids([id])?.fetch_jobs(&client, TaskDetail::Counts).await?.jobs.pop();
    let job = job
        .filter(|_| !id.is_empty())
        .ok_or_else(|| failure("job script retrieval failed: Invalid job id specified"))?;

    let script = client.ask(routes::JOB_SCRIPT.at([&job.id])).await?;
    if file == Some("-") {
        return Ok(script);
    }

    let file = file.map_or_else(|| format!("slurm-{id}.sh"), str::to_owned);
    std::fs::write(&file, script)
        .map_err(|error| failure(format!("could not write {file}: {error}")))?;
    Ok(format!("batch script for job {id} written to {file}\n"))
}

/// Whether `word` is an abbreviation of `keyword`, as in `job`, `part` or `nodes`.
fn abbreviates(word: &str, keyword: &str) -> bool {
    word.len() > 2 && keyword.starts_with(&word.to_lowercase())
}

/// The output of `scontrol show config`. Programs read the first two values on every poll.
fn show_config() -> String {
    let pairs = [
        ("ClusterName", "lote".to_owned()),
        ("MaxArraySize", ARRAY_SIZE_MAX.to_string()),
        ("MaxJobCount", u32::MAX.to_string()),
        ("MinJobAge", format!("{} sec", MIN_JOB_AGE_MS / 1_000)),
        ("AccountingStorageType", "accounting_storage/none".to_owned()),
        ("MpiDefault", "pmix".to_owned()),
        ("SLURM_VERSION", VERSION.to_owned()),
    ];
    pairs.iter().map(|(name, value)| format!("{name:<23} = {value}\n")).collect()
}

fn show_hostnames(list: &[&str]) -> Result<String, EarlyExit> {
    let variable = || {
        ["SLURM_NODELIST", "SLURM_JOB_NODELIST"].iter().find_map(|name| std::env::var(name).ok())
    };
    let list = if list.is_empty() { variable() } else { Some(list.join(",")) };
    let list =
        list.ok_or_else(|| failure("specify a host list, because SLURM_NODELIST is not set"))?;
    Ok(expand_hostlist(&list)?.iter().map(|host| format!("{host}\n")).collect())
}

fn expand_hostlist(list: &str) -> Result<Vec<String>, EarlyExit> {
    hostlist::expand(list).ok_or_else(|| failure(format!("Invalid hostlist: {list}")))
}

/// Formats a block of `Name=Value` pairs, several per line.
fn render_block(lines: &[Vec<(&str, String)>], format: ShowFormat) -> String {
    let lines = lines.iter().map(|pairs| {
        pairs
            .iter()
            .map(|(name, value)| format!("{name}={}", one_line(value)))
            .collect::<Vec<_>>()
            .join(" ")
    });
    let lines: Vec<String> = lines.collect();
    if format == ShowFormat::Lines { lines.join(" ") + "\n" } else { lines.join("\n   ") + "\n\n" }
}

async fn connect() -> Result<Client, EarlyExit> {
    invocation::client().map_err(|error| {
        EarlyExit::Failed(format!("slurm_load_jobs error: {}", invocation::format_error(&error)))
    })
}

async fn show_jobs(job_id: Option<String>, format: ShowFormat) -> Result<String, EarlyExit> {
    let unknown =
        || EarlyExit::Failed("slurm_load_jobs error: Invalid job id specified".to_owned());
    let mut selection = JobSelection::from_ids(job_id.as_deref()).map_err(|_| unknown())?;

    // Fetch the terminating signal only for a named job, because the coordinator must read it from
    // disk.
    let detail = if job_id.is_some() { TaskDetail::Usage } else { TaskDetail::All };
    let jobs = selection.fetch_jobs(&connect().await?, detail).await;
    let rows = selection.select_rows(
        jobs.map_err(|error| {
            EarlyExit::Failed(format!(
                "slurm_load_jobs error: {}",
                invocation::format_error(&error)
            ))
        })?,
        false,
    );
    if job_id.is_some() && (rows.is_empty() || selection.ids.is_empty()) {
        return Err(unknown());
    }

    if format == ShowFormat::Json {
        return Ok(json::jobs::render_jobs(&rows));
    }
    if rows.is_empty() {
        return Ok("No jobs in the system\n".to_owned());
    }

    let time_format = TimeFormat::from_environment();
    Ok(rows.iter().map(|row| render_block(&job_fields(row, &time_format), format)).collect())
}

/// The `Name=Value` pairs on one line of a block.
type FieldLine = Vec<(&'static str, String)>;

/// The lines of `scontrol show job`.
fn job_fields(row: &JobRow, time_format: &TimeFormat) -> Vec<FieldLine> {
    let style = ValueStyle { time_format: time_format.clone(), ..ValueStyle::default() };

    let mut lines = vec![id_and_name_line(row)];
    lines.extend(owner_and_state_lines(row, &style));
    lines.extend(time_lines(row, time_format));
    lines.extend(placement_lines(row));
    lines.extend(resource_lines(row, &style));
    lines.extend(command_lines(row, &style));

    if row.job.has_snapshot {
        lines.push(vec![("Snapshot", "Yes".to_owned())]);
    }
    lines.extend(row.system_comment().map(|comment| vec![("SystemComment", comment)]));
    lines
}

fn id_and_name_line(row: &JobRow) -> FieldLine {
    let job = &row.job;
    let mut line = vec![("JobId", row.own_number().to_string())];
    if let Some(index) = row.index() {
        line.extend([("ArrayJobId", job.number.to_string()), ("ArrayTaskId", index)]);
        if job.max_parallel_tasks > 0 {
            line.push(("ArrayTaskThrottle", job.max_parallel_tasks.to_string()));
        }
    }
    line.push(("JobName", job.name.clone()));
    line
}

fn owner_and_state_lines(row: &JobRow, style: &ValueStyle) -> Vec<FieldLine> {
    let job = &row.job;
    let slurm_options = &job.slurm_options;
    let field = |field| field_value(row, field, style);

    vec![
        vec![
            ("UserId", format!("{}({})", job.user(), uid(row))),
            ("GroupId", format!("{}({})", field(Field::GroupName), slurm_options.gid)),
            ("MCS_label", "N/A".to_owned()),
        ],
        vec![
            ("Priority", (job.priority + 1_000).to_string()),
            ("Nice", field(Field::Nice)),
            ("Account", or_null(slurm_options.account.clone())),
            ("QOS", slurm_options.qos.clone().unwrap_or_else(|| "normal".to_owned())),
        ],
        vec![
            ("JobState", row.state.long_name().to_owned()),
            ("Reason", row.reason.text().to_owned()),
            ("Dependency", field(Field::Dependency)),
        ],
        vec![
            ("Requeue", u8::from(!job.runs_once).to_string()),
            ("Restarts", row.task.requeues.to_string()),
            ("BatchFlag", "1".to_owned()),
            ("Reboot", "0".to_owned()),
            ("ExitCode", row.script_exit().to_string()),
        ],
    ]
}

fn time_lines(row: &JobRow, time_format: &TimeFormat) -> Vec<FieldLine> {
    let time =
        |at: Option<u64>| at.map_or_else(|| "Unknown".to_owned(), |at| time_format.format(at));

    vec![
        vec![
            ("RunTime", times::long(row.elapsed())),
            ("TimeLimit", row.limit_s().map_or_else(|| "UNLIMITED".to_owned(), times::long)),
            ("TimeMin", "N/A".to_owned()),
        ],
        vec![("SubmitTime", time(Some(row.job.created))), ("EligibleTime", time(row.eligible()))],
        // A job that ended without running shows its end time in both fields, because programs
        // expect dates.
        vec![("StartTime", time(row.start().or(row.task.ended))), ("EndTime", time(row.end()))],
    ]
}

/// Where the job may run, and where it runs.
fn placement_lines(row: &JobRow) -> Vec<FieldLine> {
    let job = &row.job;
    let host_list = |select: fn(&HostChoice) -> &Vec<String>| {
        let names = job.hosts.as_ref().map(|hosts| select(hosts).join(","));
        or_null(names.filter(|names| !names.is_empty()))
    };

    let mut lines = vec![
        vec![
            ("Partition", job.pool.clone()),
            ("AllocNode:Sid", format!("{}:0", job.slurm_options.submit_host)),
        ],
        vec![
            ("ReqNodeList", host_list(|hosts| &hosts.names)),
            ("ExcNodeList", host_list(|hosts| &hosts.except)),
            ("Features", features(row)),
        ],
        vec![("NodeList", row.host_list())],
    ];
    lines.extend(row.task.host.clone().map(|host| vec![("BatchHost", host)]));
    lines
}

fn resource_lines(row: &JobRow, style: &ValueStyle) -> Vec<FieldLine> {
    let slurm_options = &row.job.slurm_options;
    let field = |field| field_value(row, field, style);
    let memory_key =
        if slurm_options.mem_per_cpu_mib.is_some() { "MinMemoryCPU" } else { "MinMemoryNode" };

    vec![
        vec![
            ("NumNodes", row.nodes().to_string()),
            ("NumCPUs", field(Field::NumCpus)),
            ("NumTasks", field(Field::NumTasks)),
            ("CPUs/Task", slurm_options.cpus_per_task.unwrap_or(1).to_string()),
        ],
        vec![("ReqTRES", tres(row, style.units))],
        vec![("AllocTRES", or_null(row.task.started.map(|_| tres(row, style.units))))],
        vec![
            ("MinCPUsNode", slurm_options.cpus_per_task.unwrap_or(1).to_string()),
            (memory_key, field(Field::MinMemory)),
        ],
    ]
}

/// The job's command and comment, and the files of its standard streams.
fn command_lines(row: &JobRow, style: &ValueStyle) -> Vec<FieldLine> {
    let slurm_options = &row.job.slurm_options;
    let stderr = slurm_options.stderr.as_ref().unwrap_or(&slurm_options.stdout);

    vec![
        vec![("Command", slurm_options.command.clone())],
        vec![("WorkDir", slurm_options.work_dir.clone())],
        vec![("Comment", slurm_options.comment.clone().unwrap_or_default())],
        vec![("StdErr", row.expand_path(stderr))],
        vec![("StdIn", field_value(row, Field::Stdin, style))],
        vec![("StdOut", row.expand_path(&slurm_options.stdout))],
    ]
}

fn or_null(value: Option<String>) -> String {
    value.unwrap_or_else(|| "(null)".to_owned())
}

async fn show_steps(step_id: Option<&str>, format: ShowFormat) -> Result<String, EarlyExit> {
    let mut selection = JobSelection::from_ids(step_id).map_err(failure)?;
    let client = connect().await?;
    let rows = selection.fetch_running_rows(&client).await?;
    let steps = step_rows::fetch_running(&client, &selection, &rows).await;

    match step_id {
        Some(id) if steps.is_empty() => Err(EarlyExit::Failed(format!("Job step {id} not found"))),
        _ if format == ShowFormat::Json => Ok(json::jobs::render_steps(&steps)),
        _ if steps.is_empty() => Ok("No job steps in the system\n".to_owned()),
        _ => Ok(steps
            .iter()
            .map(|(row, step)| render_block(&step_fields(row, step), format))
            .collect()),
    }
}

fn step_fields(row: &JobRow, step: &step_rows::JobStep) -> [FieldLine; 4] {
    let record = &step.record;
    [
        vec![
            ("StepId", step.full_id(row)),
            ("UserId", uid(row).to_string()),
            ("StartTime", TimeFormat::from_environment().format(record.started)),
        ],
        vec![
            ("State", step.state.long_name().to_owned()),
            ("Partition", row.job.pool.clone()),
            ("NodeList", record.hosts.clone()),
        ],
        vec![
            ("Nodes", record.nodes.to_string()),
            ("CPUs", record.cpus.to_string()),
            ("Tasks", record.tasks.to_string()),
            ("Name", record.name.clone()),
        ],
        vec![("TRES", step.tres(row, MemoryUnits::Exact))],
    ]
}

/// Holds, releases or requeues jobs.
async fn hold_release_or_requeue(verb: &str, ids: Vec<String>) -> Result<String, EarlyExit> {
    let unknown = |id: &str| EarlyExit::Failed(format!("Invalid job id specified for job {id}"));
    let client = connect().await?;
    for id in ids {
        let parsed =
            parse_job_and_index(id.trim_start_matches("JobId=")).ok_or_else(|| unknown(&id))?;
        let (job, index) = array_elements::resolve_one(&client, parsed).await?;

        let jobs = fetch_jobs(&client, JobQuery::numbers([job])).await?;
        let rows = jobs.into_rows(true);

        let tasks = index
            .as_deref()
            .map(dependency::parse_task_ids)
            .transpose()
            .map_err(failure)?
            .unwrap_or_default();
        let is_selected = |row: &&JobRow| {
            tasks.is_empty() || tasks.iter().any(|task| includes_task(row, task.as_str()))
        };
        let rows: Vec<&JobRow> = rows.iter().filter(is_selected).collect();
        let Some(first) = rows.first() else { return Err(unknown(&id)) };

        let to_failure = |error: anyhow::Error| {
            EarlyExit::Failed(format!("{} for job {id}", invocation::format_error(&error)))
        };
        let is_held = verb == "requeuehold";
        if is_held {
            match jobs::start_conditions::change(
                &client,
                &first.job.id,
                &StartChange::Hold(tasks.clone()),
            )
            .await
            {
                // The retry below holds the tasks of a run that has ended.
                Err(error) if has_any_code(&error, &NEEDS_RETRY_CODES) => {}
                Err(error)
                    if has_code(&error, Code::TaskNotFound)
                        && rows.iter().all(|row| !row.state.is_open()) => {}
                result => drop(result.map_err(to_failure)?),
            }
        }

        match verb {
            "requeue" | "requeuehold" => {
                // Requeue a single task even if it seems not to have started: it may be requeueing
                // itself before its start is reported.
                let is_single_row = rows.len() == 1;
                let mut ended = Vec::new();

                for row in rows.iter().filter(|row| is_single_row || row.task.started.is_some()) {
                    let task = match row.part {
                        RowScope::ArrayTask(index) => index.to_string(),
                        // The row has no task id until the start is reported; a job's only task has
                        // the id 1.
                        _ if row.task.id.is_empty() => "1".to_owned(),
                        _ => row.task.id.clone(),
                    };
                    // Only a task that has started says which run it is in.
                    let run = if row.task.id.is_empty() {
                        let found = jobs::views::latest_run(&client, &first.job.id, &task);
                        found.await.map_err(to_failure)?
                    } else {
                        row.task.retry.as_ref().unwrap_or(&first.job.id).clone()
                    };
                    match client.call(azure_routes::REQUEUE_TASK.at([&run, &task])).await {
                        Err(error) if has_any_code(&error, &NEEDS_RETRY_CODES) => ended.push(task),
                        result => drop(result.map_err(to_failure)?),
                    }
                }

                if !ended.is_empty() {
                    let request = RetryRequest {
                        job: first.job.id.clone(),
                        which: RetrySelection::Tasks(ended),
                        is_held,
                        ..RetryRequest::default()
                    };
                    let plan = jobs::retry::plan(&client, &request).await.map_err(to_failure)?;
                    refuse_changed_inputs(&client, &plan).await.map_err(to_failure)?;
                    jobs::retry::run(&client, &request, &plan).await.map_err(to_failure)?;
                }
            }
            _ => {
                let change = if verb == "release" {
                    StartChange::Release(tasks)
                } else {
                    StartChange::Hold(tasks)
                };
                jobs::start_conditions::change(&client, &first.job.id, &change)
                    .await
                    .map_err(to_failure)?;
            }
        }
    }
    Ok(String::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::job_rows::tests::{array, queue};
    use serde_json::json;

    fn said(arguments: &[&str]) -> String {
        let arguments: Vec<String> = arguments.iter().map(|word| (*word).to_owned()).collect();
        match COMMAND.parse(&arguments, false).and_then(|invocation| run(&invocation)) {
            Ok(text)
            | Err(
                EarlyExit::Printed(text) | EarlyExit::Failed(text) | EarlyExit::NotSubmitted(text),
            ) => text,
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
        let rows = queue(&json!([array()])).into_rows(false);
        let time_format = TimeFormat::default();
        let text = render_block(&job_fields(&rows[1], &time_format), ShowFormat::Blocks);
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
        let short = render_block(&job_fields(&rows[2], &time_format), ShowFormat::Lines);
        assert_eq!(short.lines().count(), 1);
        assert!(short.contains("EndTime=Unknown"));
    }
}
