//! `squeue`: jobs that wait or run, and those that have ended if they are asked for.

mod step_table;

use crate::formats::accounting_table::MemoryUnits;
use crate::formats::format_columns::{self, FormatPiece};
use crate::formats::job_rows::{FetchedJobs, JobRow};
use crate::formats::job_states::SlurmState;
use crate::formats::times::{self, TimeFormat};
use crate::formats::{json, machine_as_node, step_rows, user_names};
use crate::invocation::{self, EarlyExit, SlurmCommand, SlurmInvocation};
use crate::selection::{JobSelection, admits};
use lote_api::job_status::job_filter::{JobQuery, TaskDetail};
use lote_client::Client;
use lote_jobs::submit::options::getopt::ValueKind::{Maybe, Nothing, Value};
use lote_jobs::submit::options::getopt::{OptionSpec, ignored, refused, works};
use lote_jobs::submit::options::slurm::dependency;
use lote_shared::clock;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand = SlurmCommand { name: "squeue", options: OPTIONS, operands: "" };

const OPTIONS: &[OptionSpec] = &[
    works("account", 'A', Value, "shows only the jobs of these accounts"),
    ignored("all", 'a', Nothing, "no partition is hidden"),
    works("array", 'r', Nothing, "prints one line for each task of a job array"),
    ignored("array-unique", ' ', Nothing, "each array task always has its own job number"),
    ignored("clusters", 'M', Value, "there is only one cluster"),
    ignored("expand-patterns", ' ', Nothing, "file name patterns are always expanded"),
    ignored("federation", ' ', Nothing, "there is only one cluster"),
    works("format", 'o', Value, "the fields to print, given as `%` codes"),
    works("Format", 'O', Value, "the fields to print, given by name"),
    works("help", ' ', Nothing, "lists the supported options"),
    ignored("hide", ' ', Nothing, "no partition is hidden"),
    refused("iterate", 'i', Value, "use `watch squeue`"),
    works("jobs", 'j', Value, "shows only jobs with these numbers"),
    works("json", ' ', Maybe, "prints JSON"),
    refused("licenses", 'L', Value, "use `lote limit list` to see how many licences are in use"),
    ignored("local", ' ', Nothing, "there is only one cluster"),
    works("long", 'l', Nothing, "prints full state names and the time limit"),
    works("me", ' ', Nothing, "selects only your own jobs"),
    works("name", 'n', Value, "shows only jobs with these names"),
    works("noconvert", ' ', Nothing, "prints memory in megabytes"),
    works("nodelist", 'w', Value, "selects only jobs on these hosts"),
    works("noheader", 'h', Nothing, "omits the header"),
    works("notme", ' ', Nothing, "shows only the jobs of other users"),
    ignored("only-job-state", ' ', Nothing, "details are always shown"),
    works("partition", 'p', Value, "shows only jobs in these partitions"),
    ignored(
        "priority",
        'P',
        Nothing,
        "a job is listed only once, even if it was submitted to several partitions",
    ),
    works("qos", 'q', Value, "shows only jobs with these QOS names"),
    refused("reservation", 'R', Value, "there are no named reservations"),
    ignored("sibling", ' ', Nothing, "there is only one cluster"),
    works("sort", 'S', Value, "sorts by these fields, as in `P,-i` [default: by job number]"),
    works(
        "start",
        ' ',
        Nothing,
        "lists waiting jobs with their expected start times; a job has one only after machines \
         have been reserved for it",
    ),
    works(
        "states",
        't',
        Value,
        "shows only jobs in these states, or `all`; finished jobs disappear after five minutes, \
         unless you use --name",
    ),
    works("steps", 's', Maybe, "lists running job steps instead of jobs"),
    works("usage", ' ', Nothing, "lists the supported options"),
    works("user", 'u', Value, "shows only the jobs of these users"),
    ignored(
        "verbose",
        'v',
        Nothing,
        "there is no verbose mode; error messages always include the cause",
    ),
    works("version", 'V', Nothing, "prints the Slurm version that Lote is compatible with"),
    works("yaml", ' ', Maybe, "the same as --json, because JSON is valid YAML"),
];

/// How long ended jobs are shown unless their name is given: Slurm's `MinJobAge`. `sacct` shows
/// older jobs.
pub const MIN_JOB_AGE_MS: u64 = 5 * 60 * 1_000;

const DEFAULT_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const START_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";
const LONG_FORMAT: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";

/// Each field's letter for `-o`, its names for `-O`, and its header.
const FIELDS: &[(char, &[&str], &str)] = &[
    ('i', &["jobarrayid", "stepid"], "JOBID"),
    ('A', &["jobid"], "JOBID"),
    ('F', &["arrayjobid"], "ARRAY_JOB_ID"),
    ('K', &["arraytaskid"], "ARRAY_TASK_ID"),
    ('t', &["statecompact"], "ST"),
    ('T', &["state"], "STATE"),
    ('j', &["name", "stepname"], "NAME"),
    ('u', &["username"], "USER"),
    ('U', &["userid"], "UID"),
    ('g', &["groupname"], "GROUP"),
    ('G', &["groupid"], "GROUP"),
    ('P', &["partition"], "PARTITION"),
    ('M', &["timeused"], "TIME"),
    ('l', &["timelimit"], "TIME_LIMIT"),
    ('L', &["timeleft"], "TIME_LEFT"),
    ('S', &["starttime"], "START_TIME"),
    ('V', &["submittime", "eligibletime", "accruetime"], "SUBMIT_TIME"),
    ('e', &["endtime"], "END_TIME"),
    ('D', &["numnodes"], "NODES"),
    ('C', &["numcpus", "maxcpus"], "CPUS"),
    ('m', &["minmemory"], "MIN_MEMORY"),
    ('c', &["mincpus"], "MIN_CPUS"),
    ('d', &["mintmpdisk"], "MIN_TMP_DISK"),
    ('N', &["nodelist", "nodes"], "NODELIST"),
    ('n', &["reqnodes"], "REQ_NODES"),
    ('x', &["excnodes"], "EXC_NODES"),
    ('B', &["batchhost"], "EXEC_HOST"),
    ('r', &["reason"], "REASON"),
    ('R', &["reasonlist"], "NODELIST(REASON)"),
    ('a', &["account"], "ACCOUNT"),
    ('q', &["qos"], "QOS"),
    ('k', &["comment"], "COMMENT"),
    ('w', &["wckey"], "WCKEY"),
    ('Z', &["workdir"], "WORK_DIR"),
    ('o', &["command"], "COMMAND"),
    ('b', &["tres-per-node", "gres"], "TRES_PER_NODE"),
    ('Q', &["prioritylong", "priority"], "PRIORITY"),
    ('p', &["prioritynormalized"], "PRIORITY"),
    ('E', &["dependency"], "DEPENDENCY"),
    ('f', &["feature"], "FEATURES"),
    ('W', &["licenses"], "LICENSES"),
    ('h', &["oversubscribe"], "OVER_SUBSCRIBE"),
    ('y', &["nice"], "NICE"),
    ('Y', &["schednodes"], "SCHEDNODES"),
    ('v', &["reservation"], "RESERVATION"),
    ('z', &["sct"], "S:C:T"),
    ('H', &["sockets"], "SOCKETS_PER_NODE"),
    ('I', &["cores"], "CORES_PER_SOCKET"),
    ('J', &["threads"], "THREADS_PER_CORE"),
    ('O', &["contiguous"], "CONTIGUOUS"),
    ('X', &["corespec"], "CORE_SPEC"),
];

/// The fields of `-O` that have no letter for `-o`.
const NAME_ONLY_FIELDS: &[(&str, &str)] = &[
    ("admin_comment", "ADMIN_COMMENT"),
    ("allocnodes", "ALLOC_NODES"),
    ("allocsid", "ALLOC_SID"),
    ("cluster", "CLUSTER"),
    ("cpus-per-task", "CPUS_PER_TASK"),
    ("exit_code", "EXIT_CODE"),
    ("ntpercore", "NTPERCORE"),
    ("ntpernode", "NTPERNODE"),
    ("ntpersocket", "NTPERSOCKET"),
    ("numtasks", "TASKS"),
    ("pendingtime", "PENDING_TIME"),
    ("requeue", "REQUEUE"),
    ("restartcnt", "RESTART_COUNT"),
    ("stderr", "STDERR"),
    ("stdout", "STDOUT"),
    ("stdin", "STDIN"),
    ("tres", "TRES_ALLOC"),
    ("tres-alloc", "TRES_ALLOC"),
    ("tres-per-job", "TRES_PER_JOB"),
    ("tres-per-task", "TRES_PER_TASK"),
];

/// A field by its main name, with its header.
type Field = (&'static str, &'static str);

fn field_by_letter(letter: char) -> Option<Field> {
    FIELDS
        .iter()
        .find(|(candidate, ..)| *candidate == letter)
        .map(|(_, names, header)| (names[0], *header))
}

fn field_by_name(name: &str) -> Option<Field> {
    let name = name.to_lowercase();
    let lettered = FIELDS.iter().find(|(_, names, _)| names.contains(&name.as_str()));
    let lettered = lettered.map(|(_, names, header)| (names[0], *header));
    lettered.or_else(|| NAME_ONLY_FIELDS.iter().find(|(candidate, _)| *candidate == name).copied())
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

pub fn main(arguments: &[String]) -> ExitCode {
    invocation::finish(
        COMMAND
            .parse(arguments, false)
            .and_then(|invocation| invocation::block_on(list(invocation))),
    )
}

/// Fetches all jobs of a query. Unknown job numbers are ignored.
pub async fn fetch_jobs(client: &Client, query: JobQuery) -> Result<FetchedJobs, EarlyExit> {
    Ok(crate::own_jobs::fetch(query, async |query| client.jobs(query).await).await?)
}

const VARIABLES: [(&str, &str); 6] = [
    ("SQUEUE_ACCOUNT", "account"),
    ("SQUEUE_NAMES", "name"),
    ("SQUEUE_PARTITION", "partition"),
    ("SQUEUE_SORT", "sort"),
    ("SQUEUE_STATES", "states"),
    ("SQUEUE_USERS", "user"),
];

async fn list(mut invocation: SlurmInvocation) -> Result<String, EarlyExit> {
    let load_failure = |error: anyhow::Error| {
        EarlyExit::Failed(format!("slurm_load_jobs error: {}", invocation::format_error(&error)))
    };
    let usage_failure = |error: anyhow::Error| EarlyExit::Failed(format!("squeue: error: {error}"));

    invocation.add_defaults(&VARIABLES, lote_steps::inherited_environment::variable);
    let pieces = parse_format(&invocation)?;
    let style = ValueStyle::from_invocation(&invocation)?;
    let ids =
        invocation.get("steps").into_iter().chain(invocation.operands.iter().map(String::as_str));
    let mut selection = JobSelection::from_invocation(&invocation, ids).map_err(usage_failure)?;
    if invocation.has("start") {
        selection.states.get_or_insert(vec![SlurmState::Pending]);
    }

    let client = invocation::client().map_err(load_failure)?;
    let me =
        (invocation.has("me") || invocation.has("notme")).then(|| user_names::caller_name(&client));
    if invocation.has("me") {
        selection.filter.users = me.iter().cloned().collect();
    }

    let mut rows = fetch_rows(&client, &mut selection, &invocation).await.map_err(load_failure)?;
    rows.retain(|row| !invocation.has("notme") || me.as_deref() != Some(row.job.user()));

    let field = |key: &str| key.parse().map_or_else(|_| field_by_name(key), field_by_letter);
    format_columns::sort(
        &mut rows,
        invocation.get("sort").unwrap_or_default(),
        field,
        |row, (name, _)| sort_value(row, name),
    )
    .map_err(|key| usage_failure(anyhow::anyhow!("Invalid sort specification: {key}")))?;

    // Any data parser is accepted, as in the releases.
    let is_json = invocation.has("json") || invocation.has("yaml");
    if invocation.has("steps") {
        let steps = step_rows::fetch_running(&client, &selection, &rows).await;
        return Ok(if is_json {
            json::jobs::render_steps(&steps)
        } else {
            step_table::render(&steps, &invocation, &pieces, &style)
        });
    }

    Ok(if is_json {
        json::jobs::render_jobs(&rows)
    } else {
        render_table(&rows, &pieces, !invocation.has("noheader"), &style)
    })
}

async fn fetch_rows(
    client: &Client,
    selection: &mut JobSelection,
    invocation: &SlurmInvocation,
) -> anyhow::Result<Vec<JobRow>> {
    if invocation.has("steps") {
        return selection.fetch_running_rows(client).await;
    }

    let shows_ended = selection.states.iter().flatten().any(|state| !state.is_open());
    let row_filter = std::mem::take(&mut selection.filter);
    // Send job numbers without other conditions, so that an empty answer means an unknown job.
    if selection.ids.is_empty() {
        let since = if row_filter.names.len() == 1 {
            0
        } else {
            clock::wall().0.saturating_sub(MIN_JOB_AGE_MS)
        };
        selection.filter = lote_api::job_status::job_filter::QueueFilter {
            open: selection.states.is_none(),
            since,
            ..row_filter.clone()
        };
    }

    let mut fetched = selection
        .fetch_jobs(client, if shows_ended { TaskDetail::All } else { TaskDetail::Open })
        .await?;
    if !selection.ids.is_empty() {
        fetched.jobs.retain(|job| job.ended.is_none_or(|at| at + MIN_JOB_AGE_MS > fetched.now));
    }

    // Programs read this error as the end of the job. It is raised only when exactly one job id is
    // given.
    anyhow::ensure!(
        selection.ids.len() != 1 || !fetched.jobs.is_empty(),
        "Invalid job id specified"
    );

    let mut rows = selection.select_rows(fetched, invocation.has("array"));
    rows.retain(|row| {
        (selection.states.is_some() || row.state.is_open())
            && admits(&row_filter.users, row.job.user())
            && admits(&row_filter.names, &row.job.name)
            && admits(&row_filter.pools, &row.job.pool)
    });
    Ok(rows)
}

/// The value by which a field is sorted. Durations and amounts are sorted by their size, whatever
/// their unit.
fn sort_value(row: &JobRow, name: &str) -> String {
    match name {
        "timeused" => row.elapsed().to_string(),
        "timelimit" => row.limit_s().unwrap_or(u64::MAX).to_string(),
        "timeleft" => row.time_left_s().unwrap_or(u64::MAX).to_string(),
        "starttime" => row.start().unwrap_or(u64::MAX).to_string(),
        "endtime" => row.end().unwrap_or(u64::MAX).to_string(),
        _ => {
            field_value(row, name, &ValueStyle { units: MemoryUnits::Raw, ..ValueStyle::default() })
        }
    }
}

/// Whether a row includes the array task with this index.
pub fn includes_task(row: &JobRow, index: &str) -> bool {
    let Some(row_indexes) = row.index() else { return index == "1" };
    let row_indexes = row_indexes.split('%').next().unwrap_or_default();
    let number = index.parse::<u64>().ok();

    row_indexes == index
        || row_indexes.split(',').any(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let range = first.parse::<u64>().ok().zip(last.parse::<u64>().ok());
            range
                .zip(number)
                .is_some_and(|((first, last), number)| (first..=last).contains(&number))
        })
}

fn parse_format(invocation: &SlurmInvocation) -> Result<Vec<FormatPiece<Field>>, EarlyExit> {
    let variable = std::env::var("SQUEUE_FORMAT2")
        .ok()
        .filter(|_| !invocation.has("long") && !invocation.has("format"));
    if let Some(format) = invocation.get("Format").or(variable.as_deref()) {
        return format_columns::parse_name_format(format, field_by_name).map_err(|name| {
            EarlyExit::Failed(format!("squeue: error: Invalid job format specification: {name}"))
        });
    }

    let default_format = if invocation.has("steps") {
        step_table::DEFAULT_FORMAT
    } else if invocation.has("start") {
        START_FORMAT
    } else if invocation.has("long") {
        LONG_FORMAT
    } else {
        DEFAULT_FORMAT
    };
    let variable = std::env::var("SQUEUE_FORMAT").ok().filter(|_| !invocation.has("long"));
    let format = invocation.get("format").or(variable.as_deref()).unwrap_or(default_format);

    let all_fields: Vec<String> = FIELDS.iter().map(|(letter, ..)| format!("%{letter}")).collect();
    format_columns::parse_letter_format(
        &format.replace("%all", &all_fields.join("|")),
        field_by_letter,
    )
    .map_err(|letter| {
        EarlyExit::Failed(format!("squeue: error: Invalid job format specification: {letter}"))
    })
}

fn render_table(
    rows: &[JobRow],
    pieces: &[FormatPiece<Field>],
    has_header: bool,
    style: &ValueStyle,
) -> String {
    let mut text = String::new();
    if has_header {
        text += &format_columns::render_line(pieces, |(_, header)| (*header).to_owned());
        text.push('\n');
    }
    for row in rows {
        text += &format_columns::render_line(pieces, |(name, _)| field_value(row, name, style));
        text.push('\n');
    }
    text
}

pub fn field_value(row: &JobRow, name: &str, style: &ValueStyle) -> String {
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

    match name {
        "jobarrayid" => row.id(),
        "jobid" => row.own_number().to_string(),
        "arrayjobid" => job.number.to_string(),
        "arraytaskid" => row.index().unwrap_or_else(|| "N/A".to_owned()),
        "statecompact" => row.state.short_name().to_owned(),
        "state" => row.state.long_name().to_owned(),
        "name" => job.name.clone(),
        "username" => job.user().to_owned(),
        "userid" => uid(row).to_string(),
        "groupname" => user_names::group_name(slurm_options.gid),
        "groupid" => slurm_options.gid.to_string(),
        "partition" => job.pool.clone(),
        "timeused" => times::short(row.elapsed()),
        "timelimit" => row.limit_s().map_or_else(|| "UNLIMITED".to_owned(), times::short),
        "timeleft" if row.limit_s().is_some_and(|limit| row.elapsed() > limit) => {
            "INVALID".to_owned()
        }
        "timeleft" => row.time_left_s().map_or_else(|| "UNLIMITED".to_owned(), times::short),
        "starttime" => time(row.start()),
        "submittime" => time(Some(job.created)),
        "endtime" => time(row.end()),
        "numnodes" => row.nodes().to_string(),
        "numcpus" => row.cpus().to_string(),
        "mincpus" | "cpus-per-task" => slurm_options.cpus_per_task.unwrap_or(1).to_string(),
        "minmemory" => style.units.format_requested(
            slurm_options.mem_per_cpu_mib.unwrap_or(job.memory_mib).saturating_mul(1_024),
        ),
        "nice" => slurm_options.rare().nice.to_string(),
        "schednodes" | "reservation" => none(),
        "sockets" | "cores" | "threads" => "*".to_owned(),
        "sct" => "*:*:*".to_owned(),
        "tres-per-job" => gpus(slurm_options.gpus_asked.as_deref()),
        "tres-per-task" => gpus(slurm_options.rare().gpus_per_task.as_deref()),
        "ntpernode" => slurm_options.ntasks_per_node.unwrap_or(0).to_string(),
        "mintmpdisk" | "contiguous" => "0".to_owned(),
        "nodelist" => row.host_list(),
        "batchhost" => row.task.host.clone().unwrap_or_else(|| "n/a".to_owned()),
        "reason" => reason(),
        // The job's hosts, or the reason why it is not running.
        "reasonlist" => match &row.task.host {
            Some(_) if row.state != SlurmState::Pending => row.host_list(),
            _ => format!("({})", reason()),
        },
        "account" => label(&slurm_options.account),
        "qos" => slurm_options.qos.clone().unwrap_or_else(|| "normal".to_owned()),
        "comment" => label(&slurm_options.comment),
        "wckey" => label(&slurm_options.wckey),
        "workdir" => slurm_options.work_dir.clone(),
        "command" => slurm_options.command.clone(),
        "tres-per-node" => {
            if job.gpus > 0 {
                format!("gres/{}", machine_as_node::gres(job.gpu_type.as_deref(), job.gpus))
            } else {
                "N/A".to_owned()
            }
        }
        "prioritylong" => (job.priority + 1_000).to_string(),
        "prioritynormalized" => format!("{:.6}", (job.priority + 1_000) as f64 / 2_000.0),
        "dependency" => dependency::format_unmet(&job.start).unwrap_or_else(none),
        "licenses" => {
            if job.limits.is_empty() {
                none()
            } else {
                job.limits.join(",")
            }
        }
        "reqnodes" => job.hosts.as_ref().map_or_else(String::new, |hosts| hosts.names.join(",")),
        "excnodes" => job.hosts.as_ref().map_or_else(String::new, |hosts| hosts.except.join(",")),
        "feature" => features(row),
        "oversubscribe" => if slurm_options.is_exclusive { "NO" } else { "OK" }.to_owned(),
        "numtasks" => slurm_options.ntasks.unwrap_or(row.nodes()).to_string(),
        "exit_code" => row.exit().shell_code().to_string(),
        "pendingtime" => {
            (row.task.started.unwrap_or(row.now).saturating_sub(job.created) / 1_000).to_string()
        }
        "requeue" => u8::from(!job.runs_once).to_string(),
        "restartcnt" => row.task.requeues.to_string(),
        "allocnodes" => slurm_options.submit_host.clone(),
        "cluster" => "lote".to_owned(),
        "stdout" => row.expand_path(&slurm_options.stdout),
        "stderr" => row.expand_path(slurm_options.stderr.as_ref().unwrap_or(&slurm_options.stdout)),
        "stdin" => row.expand_path(slurm_options.rare().stdin.as_deref().unwrap_or("/dev/null")),
        "tres" | "tres-alloc" => tres(row, style.units),
        _ => "N/A".to_owned(),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::job_rows::tests::{array, queue};
    use dependency::parse_job_and_index;
    use serde_json::json;

    /// Returns the output of `squeue` with these options for a sample array.
    fn printed(line: &str) -> String {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let invocation = COMMAND.parse(&arguments, false).unwrap();
        let rows = queue(&json!([array()])).into_rows(invocation.has("array"));
        render_table(
            &rows,
            &parse_format(&invocation).unwrap(),
            !invocation.has("noheader"),
            &ValueStyle::default(),
        )
    }

    #[test]
    fn formats_are_those_that_programs_ask_for() {
        assert_eq!(
            printed("--noheader --format=%i|%T"),
            "12_[3,5-9%2]|PENDING\n12_2|FAILED\n12_10|RUNNING\n"
        );
        assert_eq!(
            printed("-o %A^^^%t^^^%r^^^%B").lines().last(),
            Some("120000000010^^^R^^^None^^^n1")
        );
        assert_eq!(printed("-h -o %2t%6j").lines().next(), Some("PDfit   "));
        assert_eq!(printed("-o %A|%.5j").lines().next(), Some("JOBID| NAME"));
        assert_eq!(
            printed("-h -O JobArrayID:|,StateCompact:|,Reason").lines().next().map(str::trim_end),
            Some("12_[3,5-9%2]|PD|JobArrayTaskLimit")
        );
        let usual = printed("-r");
        assert_eq!(
            usual.lines().next(),
            Some(
                "             JOBID PARTITION     NAME     USER ST       TIME  NODES \
                 NODELIST(REASON)"
            )
        );
        assert_eq!(
            usual.lines().last(),
            Some("             12_10      mine      fit     anna  R       0:10      1 n1")
        );
    }

    #[test]
    fn rows_are_found_by_what_people_call_them() {
        let rows = queue(&json!([array()])).into_rows(false);
        assert!(
            includes_task(&rows[0], "7")
                && !includes_task(&rows[0], "4")
                && includes_task(&rows[1], "2")
        );
        assert_eq!(parse_job_and_index("12_3"), Some((12, Some("3".to_owned()))));
        assert_eq!(parse_job_and_index("120000000003"), parse_job_and_index("12_3"));
        assert_eq!(parse_job_and_index("12_[4-9]"), Some((12, Some("4-9".to_owned()))));
        assert_eq!(
            (parse_job_and_index("12"), parse_job_and_index("12.batch"), parse_job_and_index("x")),
            (Some((12, None)), Some((12, None)), None)
        );
    }

    #[test]
    fn programs_read_json() {
        let found: serde_json::Value = serde_json::from_str(&json::jobs::render_jobs(
            &queue(&json!([array()])).into_rows(false),
        ))
        .unwrap();
        let last = &found["jobs"][2];
        assert_eq!(last["job_state"], json!(["RUNNING"]));
        assert_eq!(last["job_resources"]["nodes"]["allocation"][0]["name"], "n1");
        assert_eq!(found["jobs"][0]["job_resources"]["nodes"]["allocation"], json!([]));
    }
}
