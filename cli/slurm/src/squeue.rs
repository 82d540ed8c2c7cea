//! `squeue`: jobs that wait or run, and those that have ended if they are asked for.

mod of_steps;

use crate::call::{self, Call, Command, End};
use crate::columns::{self, Piece};
use crate::record::{Queue, Row};
use crate::selection::{Selection, admits};
use crate::state::State;
use crate::table::Units;
use crate::times::{self, Clock};
use crate::{json, node, steps, user};
use lote_api::filter::{JobQuery, TaskDetail};
use lote_client::Client;
use lote_jobs::submit::getopt::Takes::{Maybe, Nothing, Value};
use lote_jobs::submit::getopt::{OptionSpec, ignored, refused, works};
use lote_jobs::submit::slurm::dependency;
use lote_shared::clock;
use std::process::ExitCode;

pub const COMMAND: Command = Command { name: "squeue", options: OPTIONS, operands: "" };

const OPTIONS: &[OptionSpec] = &[
    works("account", 'A', Value, "jobs of these accounts"),
    ignored("all", 'a', Nothing, "no partition is hidden"),
    works("array", 'r', Nothing, "a line for each task of an array"),
    ignored("array-unique", ' ', Nothing, "tasks have a number of their own in any case"),
    ignored("clusters", 'M', Value, "there is one cluster"),
    ignored("expand-patterns", ' ', Nothing, "file names have their numbers"),
    ignored("federation", ' ', Nothing, "there is one cluster"),
    works("format", 'o', Value, "fields by their letters"),
    works("Format", 'O', Value, "fields by their names"),
    works("help", ' ', Nothing, "names the options that work"),
    ignored("hide", ' ', Nothing, "no partition is hidden"),
    refused("iterate", 'i', Value, "`watch squeue` does it"),
    works("jobs", 'j', Value, "jobs with these numbers"),
    works("json", ' ', Maybe, "prints JSON"),
    refused("licenses", 'L', Value, "`lote limit list` shows who has them"),
    ignored("local", ' ', Nothing, "there is one cluster"),
    works("long", 'l', Nothing, "long states, and the time limit"),
    works("me", ' ', Nothing, "your jobs"),
    works("name", 'n', Value, "jobs with these names"),
    works("noconvert", ' ', Nothing, "memory is in M"),
    works("nodelist", 'w', Value, "jobs on these hosts"),
    works("noheader", 'h', Nothing, "no first line"),
    works("notme", ' ', Nothing, "the jobs of all others"),
    ignored("only-job-state", ' ', Nothing, "details are always shown"),
    works("partition", 'p', Value, "jobs of these partitions"),
    ignored("priority", 'P', Nothing, "a job has one line for all of its partitions"),
    works("qos", 'q', Value, "jobs with these QOS names"),
    refused("reservation", 'R', Value, "there are no named reservations"),
    ignored("sibling", ' ', Nothing, "there is one cluster"),
    works("sort", 'S', Value, "by these fields, as in `P,-i`; without it, by number"),
    works(
        "start",
        ' ',
        Nothing,
        "waiting jobs with their start, which is known once machines are reserved for them",
    ),
    works(
        "states",
        't',
        Value,
        "jobs in these states, or `all`; without --name, ended ones of the last five minutes",
    ),
    works("steps", 's', Maybe, "the running steps of jobs"),
    works("usage", ' ', Nothing, "names the options that work"),
    works("user", 'u', Value, "jobs of these users"),
    ignored("verbose", 'v', Nothing, "errors always state their cause"),
    works("version", 'V', Nothing, "the release of Slurm whose commands these are like"),
    works("yaml", ' ', Maybe, "the same as --json, which YAML includes"),
];

/// How long ended jobs are shown unless their name is given: Slurm's `MinJobAge`. `sacct` shows
/// older jobs.
pub const JOB_AGE_MS: u64 = 5 * 60 * 1_000;

const USUAL: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const START: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";
const LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";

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
const NAMED: &[(&str, &str)] = &[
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

fn by_letter(letter: char) -> Option<Field> {
    FIELDS.iter().find(|(own, ..)| *own == letter).map(|(_, names, header)| (names[0], *header))
}

fn by_name(name: &str) -> Option<Field> {
    let name = name.to_lowercase();
    let lettered = FIELDS.iter().find(|(_, names, _)| names.contains(&name.as_str()));
    let lettered = lettered.map(|(_, names, header)| (names[0], *header));
    lettered.or_else(|| NAMED.iter().find(|(own, _)| *own == name).copied())
}

/// How times and amounts of memory are written.
#[derive(Debug, Default)]
pub struct Style {
    pub clock: Clock,
    pub units: Units,
}

impl Style {
    pub fn of(call: &Call) -> anyhow::Result<Style> {
        Ok(Style { clock: Clock::of_environment(), units: Units::of(call)? })
    }
}

pub fn main(words: &[String]) -> ExitCode {
    call::end(COMMAND.read(words, false).and_then(|call| call::talk(list(call))))
}

/// Fetches all jobs of a query. Unknown job numbers are ignored.
pub async fn ask(client: &Client, query: JobQuery) -> Result<Queue, End> {
    Ok(client.jobs(query).await?.into())
}

const VARIABLES: [(&str, &str); 6] = [
    ("SQUEUE_ACCOUNT", "account"),
    ("SQUEUE_NAMES", "name"),
    ("SQUEUE_PARTITION", "partition"),
    ("SQUEUE_SORT", "sort"),
    ("SQUEUE_STATES", "states"),
    ("SQUEUE_USERS", "user"),
];

async fn list(mut call: Call) -> Result<String, End> {
    let failed = |error: anyhow::Error| {
        End::Failed(format!("slurm_load_jobs error: {}", call::said(&error)))
    };
    let wrong = |error: anyhow::Error| End::Failed(format!("squeue: error: {error}"));

    call.add_defaults(&VARIABLES, lote_steps::environment::variable);
    let pieces = pieces(&call)?;
    let style = Style::of(&call)?;
    let ids = call.get("steps").into_iter().chain(call.operands.iter().map(String::as_str));
    let mut selection = Selection::of_call(&call, ids).map_err(wrong)?;
    if call.has("start") {
        selection.states.get_or_insert(vec![State::Pending]);
    }

    let client = call::client().map_err(failed)?;
    let me = (call.has("me") || call.has("notme")).then(|| user::me(&client));
    if call.has("me") {
        selection.filter.users = me.iter().cloned().collect();
    }

    let mut rows = rows(&client, &mut selection, &call).await.map_err(failed)?;
    rows.retain(|row| !call.has("notme") || me.as_deref() != Some(row.job.user()));

    let field = |key: &str| key.parse().map_or_else(|_| by_name(key), by_letter);
    columns::sort(&mut rows, call.get("sort").unwrap_or_default(), field, |row, (name, _)| {
        sort_value(row, name)
    })
    .map_err(|key| wrong(anyhow::anyhow!("Invalid sort specification: {key}")))?;

    // Any data parser is accepted, as in the releases.
    let is_json = call.has("json") || call.has("yaml");
    if call.has("steps") {
        let steps = steps::running(&client, &selection, &rows).await;
        return Ok(if is_json {
            json::jobs::of_steps(&steps)
        } else {
            of_steps::table(&steps, &call, &pieces, &style)
        });
    }

    Ok(if is_json {
        json::jobs::of_rows(&rows)
    } else {
        table(&rows, &pieces, !call.has("noheader"), &style)
    })
}

async fn rows(client: &Client, selection: &mut Selection, call: &Call) -> anyhow::Result<Vec<Row>> {
    if call.has("steps") {
        return selection.running_rows(client).await;
    }

    let shows_ended = selection.states.iter().flatten().any(|state| !state.is_open());
    let wanted = std::mem::take(&mut selection.filter);
    // Send job numbers without other conditions, so that an empty answer means an unknown job.
    if selection.ids.is_empty() {
        let since =
            if wanted.names.len() == 1 { 0 } else { clock::wall().0.saturating_sub(JOB_AGE_MS) };
        selection.filter = lote_api::filter::JobFilter {
            open: selection.states.is_none(),
            since,
            ..wanted.clone()
        };
    }

    let mut queue = selection
        .queue(client, if shows_ended { TaskDetail::All } else { TaskDetail::Open })
        .await?;
    if !selection.ids.is_empty() {
        queue.jobs.retain(|job| job.ended.is_none_or(|at| at + JOB_AGE_MS > queue.now));
    }

    // Programs read this error as the end of the job. It is raised only when exactly one job id is
    // given.
    anyhow::ensure!(selection.ids.len() != 1 || !queue.jobs.is_empty(), "Invalid job id specified");

    let mut rows = selection.rows(queue, call.has("array"));
    rows.retain(|row| {
        (selection.states.is_some() || row.state.is_open())
            && admits(&wanted.users, row.job.user())
            && admits(&wanted.names, &row.job.name)
            && admits(&wanted.pools, &row.job.pool)
    });
    Ok(rows)
}

/// The value by which a field is sorted. Durations and amounts are sorted by their size, whatever
/// their unit.
fn sort_value(row: &Row, name: &str) -> String {
    match name {
        "timeused" => row.elapsed().to_string(),
        "timelimit" => row.limit_s().unwrap_or(u64::MAX).to_string(),
        "timeleft" => {
            row.limit_s().map_or(u64::MAX, |limit| limit.saturating_sub(row.elapsed())).to_string()
        }
        "starttime" => row.start().unwrap_or(u64::MAX).to_string(),
        "endtime" => row.end().unwrap_or(u64::MAX).to_string(),
        _ => value(row, name, &Style { units: Units::Raw, ..Style::default() }),
    }
}

/// Whether a row includes the array task with this index.
pub fn covers(row: &Row, index: &str) -> bool {
    let Some(own) = row.index() else { return index == "1" };
    let own = own.split('%').next().unwrap_or_default();
    let number = index.parse::<u64>().ok();

    own == index
        || own.split(',').any(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let range = first.parse::<u64>().ok().zip(last.parse::<u64>().ok());
            range
                .zip(number)
                .is_some_and(|((first, last), number)| (first..=last).contains(&number))
        })
}

fn pieces(call: &Call) -> Result<Vec<Piece<Field>>, End> {
    let variable =
        std::env::var("SQUEUE_FORMAT2").ok().filter(|_| !call.has("long") && !call.has("format"));
    if let Some(format) = call.get("Format").or(variable.as_deref()) {
        return columns::of_names(format, by_name).map_err(|name| {
            End::Failed(format!("squeue: error: Invalid job format specification: {name}"))
        });
    }

    let usual = if call.has("steps") {
        of_steps::USUAL
    } else if call.has("start") {
        START
    } else if call.has("long") {
        LONG
    } else {
        USUAL
    };
    let variable = std::env::var("SQUEUE_FORMAT").ok().filter(|_| !call.has("long"));
    let format = call.get("format").or(variable.as_deref()).unwrap_or(usual);

    let all: Vec<String> = FIELDS.iter().map(|(letter, ..)| format!("%{letter}")).collect();
    columns::of_format(&format.replace("%all", &all.join("|")), by_letter).map_err(|letter| {
        End::Failed(format!("squeue: error: Invalid job format specification: {letter}"))
    })
}

fn table(rows: &[Row], pieces: &[Piece<Field>], has_header: bool, style: &Style) -> String {
    let mut text = String::new();
    if has_header {
        text += &columns::line(pieces, |(_, header)| (*header).to_owned());
        text.push('\n');
    }
    for row in rows {
        text += &columns::line(pieces, |(name, _)| value(row, name, style));
        text.push('\n');
    }
    text
}

pub fn value(row: &Row, name: &str, style: &Style) -> String {
    let job = &row.job;
    let order = &row.job.order;
    let none = || "(null)".to_owned();
    let label = |label: &Option<String>| label.clone().unwrap_or_else(none);
    let time = |at: Option<u64>| at.map_or_else(|| "N/A".to_owned(), |at| style.clock.write(at));
    let gpus = |asked: Option<&str>| {
        asked.map_or_else(|| "N/A".to_owned(), |asked| format!("gres/gpu:{asked}"))
    };
    let reason = || row.reason.text().to_owned();

    match name {
        "jobarrayid" => row.id(),
        "jobid" => row.own_number().to_string(),
        "arrayjobid" => job.number.to_string(),
        "arraytaskid" => row.index().unwrap_or_else(|| "N/A".to_owned()),
        "statecompact" => row.state.short().to_owned(),
        "state" => row.state.long().to_owned(),
        "name" => job.name.clone(),
        "username" => job.user().to_owned(),
        "userid" => uid(row).to_string(),
        "groupname" => user::group(order.gid),
        "groupid" => order.gid.to_string(),
        "partition" => job.pool.clone(),
        "timeused" => times::short(row.elapsed()),
        "timelimit" => row.limit_s().map_or_else(|| "UNLIMITED".to_owned(), times::short),
        "timeleft" => match row.limit_s() {
            None => "UNLIMITED".to_owned(),
            Some(limit) if row.elapsed() > limit => "INVALID".to_owned(),
            Some(limit) => times::short(limit - row.elapsed()),
        },
        "starttime" => time(row.start()),
        "submittime" => time(Some(job.created)),
        "endtime" => time(row.end()),
        "numnodes" => row.nodes().to_string(),
        "numcpus" => row.cpus().to_string(),
        "mincpus" | "cpus-per-task" => order.cpus_per_task.unwrap_or(1).to_string(),
        "minmemory" => style
            .units
            .requested(order.mem_per_cpu_mib.unwrap_or(job.memory_mib).saturating_mul(1_024)),
        "nice" => order.rare().nice.to_string(),
        "schednodes" | "reservation" => none(),
        "sockets" | "cores" | "threads" => "*".to_owned(),
        "sct" => "*:*:*".to_owned(),
        "tres-per-job" => gpus(order.gpus_asked.as_deref()),
        "tres-per-task" => gpus(order.rare().gpus_per_task.as_deref()),
        "ntpernode" => order.ntasks_per_node.unwrap_or(0).to_string(),
        "mintmpdisk" | "contiguous" => "0".to_owned(),
        "nodelist" => row.host_list(),
        "batchhost" => row.task.host.clone().unwrap_or_else(|| "n/a".to_owned()),
        "reason" => reason(),
        // The job's hosts, or the reason why it is not running.
        "reasonlist" => match &row.task.host {
            Some(_) if row.state != State::Pending => row.host_list(),
            _ => format!("({})", reason()),
        },
        "account" => label(&order.account),
        "qos" => order.qos.clone().unwrap_or_else(|| "normal".to_owned()),
        "comment" => label(&order.comment),
        "wckey" => label(&order.wckey),
        "workdir" => order.work_dir.clone(),
        "command" => order.command.clone(),
        "tres-per-node" => {
            if job.gpus > 0 {
                format!("gres/{}", node::gres(job.gpu_type.as_deref(), job.gpus))
            } else {
                "N/A".to_owned()
            }
        }
        "prioritylong" => (job.priority + 1_000).to_string(),
        "prioritynormalized" => format!("{:.6}", (job.priority + 1_000) as f64 / 2_000.0),
        "dependency" => dependency::shown(&job.start).unwrap_or_else(none),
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
        "oversubscribe" => if order.is_exclusive { "NO" } else { "OK" }.to_owned(),
        "numtasks" => order.ntasks.unwrap_or(row.nodes()).to_string(),
        "exit_code" => row.exit().shell_code().to_string(),
        "pendingtime" => {
            (row.task.started.unwrap_or(row.now).saturating_sub(job.created) / 1_000).to_string()
        }
        "requeue" => u8::from(!job.runs_once).to_string(),
        "restartcnt" => row.task.requeues.to_string(),
        "allocnodes" => order.submit_host.clone(),
        "cluster" => "lote".to_owned(),
        "stdout" => row.path(&order.stdout),
        "stderr" => row.path(order.stderr.as_ref().unwrap_or(&order.stdout)),
        "stdin" => row.path(order.rare().stdin.as_deref().unwrap_or("/dev/null")),
        "tres" | "tres-alloc" => tres(row, style.units),
        _ => "N/A".to_owned(),
    }
}

/// The job's constraints; `(null)` if it may run on any host.
pub fn features(row: &Row) -> String {
    let labels = row.job.hosts.as_ref().map(|hosts| hosts.labels.join("&"));
    labels.filter(|labels| !labels.is_empty()).unwrap_or_else(|| "(null)".to_owned())
}

pub fn uid(row: &Row) -> u32 {
    row.job.owner.as_deref().and_then(user::number).unwrap_or(row.job.order.uid)
}

/// The job's resources in Slurm's TRES format: `cpu=2,mem=4G,node=1,billing=2,gres/gpu=1`.
pub fn tres(row: &Row, units: Units) -> String {
    let cpus = row.cpus();
    let nodes = row.nodes();
    let gpus = row.total().gpus;
    let memory = if row.memory_kib() > 0 {
        format!("mem={},", units.requested(row.memory_kib()))
    } else {
        String::new()
    };
    let gpus = if gpus > 0 { format!(",gres/gpu={gpus}") } else { String::new() };
    format!("cpu={cpus},{memory}node={nodes},billing={cpus}{gpus}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{array, queue};
    use dependency::job_and_index;
    use serde_json::json;

    /// Returns the output of `squeue` with these options for a sample array.
    fn printed(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let call = COMMAND.read(&words, false).unwrap();
        let rows = queue(&json!([array()])).rows(call.has("array"));
        table(&rows, &pieces(&call).unwrap(), !call.has("noheader"), &Style::default())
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
        let rows = queue(&json!([array()])).rows(false);
        assert!(covers(&rows[0], "7") && !covers(&rows[0], "4") && covers(&rows[1], "2"));
        assert_eq!(job_and_index("12_3"), Some((12, Some("3".to_owned()))));
        assert_eq!(job_and_index("120000000003"), job_and_index("12_3"));
        assert_eq!(job_and_index("12_[4-9]"), Some((12, Some("4-9".to_owned()))));
        assert_eq!(
            (job_and_index("12"), job_and_index("12.batch"), job_and_index("x")),
            (Some((12, None)), Some((12, None)), None)
        );
    }

    #[test]
    fn programs_read_json() {
        let found: serde_json::Value =
            serde_json::from_str(&json::jobs::of_rows(&queue(&json!([array()])).rows(false)))
                .unwrap();
        let last = &found["jobs"][2];
        assert_eq!(last["job_state"], json!(["RUNNING"]));
        assert_eq!(last["job_resources"]["nodes"]["allocation"][0]["name"], "n1");
        assert_eq!(found["jobs"][0]["job_resources"]["nodes"]["allocation"], json!([]));
    }
}
