//! `squeue`: jobs that wait or run, and those that have ended if they are asked for.

mod step_table;

use crate::formats::format_columns::{self, FormatPiece};
use crate::formats::job_fields::{Field, ValueStyle, field_value, sort_value};
use crate::formats::job_rows::{FetchedJobs, JobRow};
use crate::formats::job_states::SlurmState;
use crate::formats::{json, step_rows, user_names};
use crate::invocation::{self, EarlyExit, SlurmCommand, SlurmInvocation};
use crate::selection::{JobSelection, admits};
use lote_api::job_status::job_filter::{JobQuery, TaskDetail};
use lote_client::Client;
use lote_jobs::submit::options::getopt::ValueKind::{Maybe, Nothing, Value};
use lote_jobs::submit::options::getopt::{OptionSpec, ignored, refused, works};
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

    let field = |key: &str| key.parse().map_or_else(|_| Field::by_name(key), Field::by_letter);
    format_columns::sort(
        &mut rows,
        invocation.get("sort").unwrap_or_default(),
        field,
        |row, field| sort_value(row, *field),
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
        return format_columns::parse_name_format(format, Field::by_name).map_err(|name| {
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

    let all_fields: Vec<String> =
        Field::with_letters().map(|(_, letter)| format!("%{letter}")).collect();
    format_columns::parse_letter_format(
        &format.replace("%all", &all_fields.join("|")),
        Field::by_letter,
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
        text += &format_columns::render_line(pieces, |field| field.header().to_owned());
        text.push('\n');
    }
    for row in rows {
        text += &format_columns::render_line(pieces, |field| field_value(row, *field, style));
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::job_rows::tests::{array, queue};
    use lote_jobs::submit::options::slurm::dependency::parse_job_and_index;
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
