//! `scancel`: ends jobs and tasks of arrays.

use crate::call::{self, Call, Command, End};
use crate::record::{Part, Row};
use crate::squeue::{ask, covers, number};
use crate::state::State;
use crate::user;
use lote_api::filter::{JobFilter, TaskDetail};
use lote_cli::client::{Client, code_of, part};
use lote_cli::job::runs::Latest;
use lote_cli::submit::getopt::Takes::{Nothing, Value};
use lote_cli::submit::getopt::{OptionSpec, ignored, refused, works};
use serde_json::json;
use std::process::ExitCode;

pub const COMMAND: Command = Command { name: "scancel", options: OPTIONS, operands: "[JOB…]" };

const OPTIONS: &[OptionSpec] = &[
    works("account", 'A', Value, "jobs of this account"),
    refused("batch", 'b', Nothing, "a job ends with all that it started"),
    ignored("clusters", 'M', Value, "there is one cluster"),
    ignored("ctld", ' ', Nothing, "the cluster knows the way"),
    works("full", 'f', Nothing, "a job ends with all that it started in any case"),
    works("help", ' ', Nothing, "names the options that work"),
    ignored("hurry", 'H', Nothing, "files are kept in any case"),
    refused("interactive", 'i', Nothing, "name the jobs, and look at them with squeue"),
    works("jobname", 'n', Value, "jobs with this name"),
    works("me", ' ', Nothing, "your jobs"),
    lote_cli::submit::getopt::same("name", "jobname", Value),
    works("nodelist", 'w', Value, "jobs on these hosts"),
    works("partition", 'p', Value, "jobs of this partition"),
    works("qos", 'q', Value, "jobs with this"),
    works("quiet", 'Q', Nothing, "says nothing of jobs that have ended"),
    refused("reservation", 'R', Value, "there are no reservations"),
    ignored("sibling", ' ', Value, "there is one cluster"),
    works("signal", 's', Value, "`TERM`, `INT` and `KILL` end the job; others are refused"),
    works("state", 't', Value, "jobs in this state"),
    works("usage", ' ', Nothing, "names the options that work"),
    works("user", 'u', Value, "jobs of this user"),
    works("verbose", 'v', Nothing, "names the jobs that it ends"),
    works("version", 'V', Nothing, "the release of Slurm whose commands these are like"),
    works("wckey", ' ', Value, "jobs with this"),
];

/// Signals that end a program which does nothing about them, by names and numbers.
const ENDING: [&str; 6] = ["TERM", "INT", "KILL", "15", "2", "9"];
/// Options that say which jobs are meant, and that the coordinator's filter does not have.
const ROW_CONDITIONS: [&str; 5] = ["account", "nodelist", "qos", "state", "wckey"];
/// So many numbers fit into the body of one request.
const NUMBERS_AT_ONCE: usize = 50_000;

pub fn main(words: &[String]) -> ExitCode {
    call::end(COMMAND.read(words, false).and_then(|call| call::talk(cancel(call))))
}

fn failed(why: impl std::fmt::Display) -> End {
    End::Failed(format!("scancel: error: {why}"))
}

async fn cancel(call: Call) -> Result<String, End> {
    if let Some(signal) = call.get("signal") {
        let name = signal.to_uppercase();
        if !ENDING.contains(&name.trim_start_matches("SIG")) {
            return Err(failed(format!(
                "signal {signal} cannot be sent to jobs, but TERM, INT and KILL, which end them; `sbatch --signal` has a job warned \
                 before its time limit"
            )));
        }
    }
    let texts: Vec<&str> = call.operands.iter().flat_map(|word| split(word)).collect();
    let numbers =
        texts.iter().map(|text| number(text).ok_or_else(|| failed(format!("Invalid job id {text}"))));
    let mut numbers = numbers.collect::<Result<Vec<_>, _>>()?;
    let states = call.get("state").map(State::list).transpose();
    let states = states.map_err(|name| failed(format!("Invalid job state specified: {name}")))?;
    let client = call::client().map_err(|error| failed(call::said(&error)));
    let user = if call.has("me") {
        Some(client.as_ref().map_or_else(|_| user::own().1, user::me))
    } else {
        call.get("user").map(user::name)
    };
    if let Ok(client) = &client {
        crate::elements::resolve(client, &mut numbers).await?;
    }
    let filter = JobFilter {
        numbers: numbers.iter().map(|(job, _)| *job).collect(),
        users: user.into_iter().collect(),
        names: call.all("jobname"),
        pools: call.all("partition"),
        ..JobFilter::default()
    };
    // An option with an empty value, as from a variable that is not set, must not select every job.
    let has_row_condition = ROW_CONDITIONS.iter().any(|name| !call.all(name).is_empty());
    if filter == JobFilter::default() && !has_row_condition {
        return Err(failed("No job identification provided"));
    }
    let client = client?;
    let has_index = numbers.iter().any(|(_, index)| index.is_some());
    if !has_row_condition && !has_index && !call.has("state") && !call.has("verbose") {
        return end_jobs(&client, filter).await.map(|()| String::new());
    }
    let query = JobFilter { open: true, ..filter }.with(TaskDetail::Open);
    let queue = ask(&client, query).await.map_err(|end| match end {
        End::Failed(why) => failed(why),
        end => end,
    })?;
    let rows = queue.rows(true);
    let is_one_of = |name: &str, value: Option<&str>| {
        let wanted = call.all(name);
        wanted.is_empty() || wanted.iter().any(|wanted| Some(wanted.as_str()) == value)
    };
    let passes = |row: &&Row| {
        let order = &row.job.order;
        row.state.is_open()
            && states.as_ref().is_none_or(|states| states.contains(&row.state))
            && is_one_of("account", order.account.as_deref())
            && is_one_of("qos", Some(order.qos.as_deref().unwrap_or("normal")))
            && is_one_of("wckey", order.wckey.as_deref())
            && is_one_of("nodelist", row.task.host.as_deref())
    };
    let is_named = |row: &&Row| {
        let is_it = |(job, index): &(u64, Option<String>)| {
            *job == row.job.number && index.as_ref().is_none_or(|index| covers_any(row, index))
        };
        numbers.is_empty() || numbers.iter().any(is_it)
    };
    let meant: Vec<&Row> = rows.iter().filter(passes).filter(is_named).collect();
    if call.has("verbose") {
        for row in &meant {
            eprintln!("scancel: Terminating job {}", row.id());
        }
    }
    end(&client, &rows, &meant).await?;
    Ok(String::new())
}

/// `12,13_[1,2]` has two jobs.
fn split(word: &str) -> Vec<&str> {
    let (mut parts, mut begin, mut depth) = (Vec::new(), 0, 0_i32);
    for (at, letter) in word.char_indices() {
        match letter {
            '[' => depth += 1,
            ']' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&word[begin..at]);
                begin = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&word[begin..]);
    parts.into_iter().filter(|part| !part.is_empty()).collect()
}

/// `index` may have several: `1-3,7`.
fn covers_any(row: &Row, index: &str) -> bool {
    let Part::One(own) = row.part else { return covers(row, index) };
    index.split(',').any(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let ends = first.parse::<u64>().ok().zip(last.parse::<u64>().ok());
        ends.is_some_and(|(first, last)| (first..=last).contains(&own))
    })
}

/// One that has ended by now is as it was wanted.
fn is_over(error: &anyhow::Error) -> bool {
    const OVER: [&str; 7] = [
        "JobNotFound",
        "JobCompleted",
        "JobTerminating",
        "JobBeingTerminated",
        "JobBeingDeleted",
        "TaskNotFound",
        "TaskCompleted",
    ];
    OVER.contains(&code_of(error))
}

/// Has the coordinator end all jobs of a filter.
async fn end_jobs(client: &Client, filter: JobFilter) -> Result<(), End> {
    let answer = client.cancel(filter).await.map_err(|error| failed(call::said(&error)))?;
    let mut lines = answer.reasons;
    let unnamed = answer.refused.saturating_sub(lines.len() as u64);
    if unnamed > 0 {
        lines.push(format!("{unnamed} more jobs were not cancelled"));
    }
    if lines.is_empty() { Ok(()) } else { Err(failed(lines.join("\nscancel: error: "))) }
}

/// Ends whole jobs where all that is left of them is meant, and single tasks of the others. Rows come job by job.
async fn end(client: &Client, rows: &[Row], meant: &[&Row]) -> Result<(), End> {
    let mut numbers = Vec::new();
    for tasks in meant.chunk_by(|one, other| one.job.number == other.job.number) {
        let job = &tasks[0].job;
        let of_job = rows[rows.partition_point(|row| row.job.number < job.number)..].iter();
        let of_job = of_job.take_while(|row| row.job.number == job.number);
        if of_job.filter(|row| row.state.is_open()).count() == tasks.len() {
            numbers.push(job.number);
            continue;
        }
        let latest = Latest::of(client, &job.id).await.map_err(|error| failed(call::said(&error)))?;
        for row in tasks {
            let Part::One(index) = row.part else { continue };
            let run = part(latest.run(&index.to_string()));
            done(client.post(&format!("/jobs/{run}/tasks/{index}/terminate"), &json!({})).await)?;
        }
    }
    for numbers in numbers.chunks(NUMBERS_AT_ONCE) {
        end_jobs(client, JobFilter { numbers: numbers.to_vec(), ..JobFilter::default() }).await?;
    }
    Ok(())
}

fn done(answer: anyhow::Result<Vec<u8>>) -> Result<(), End> {
    match answer {
        Err(error) if !is_over(&error) => Err(failed(call::said(&error))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{array, queue};

    #[test]
    fn jobs_are_named_as_squeue_shows_them() {
        assert_eq!(split("12,13_[1,3-4],14_2"), ["12", "13_[1,3-4]", "14_2"]);
        let rows = queue(&json!([array()])).rows(true);
        let named = |index: &str| {
            let meant = rows.iter().filter(|row| covers_any(row, index));
            meant.map(Row::id).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(named("3,5-6"), "12_3 12_5 12_6");
        assert_eq!(named("10"), "12_10");
    }
}
