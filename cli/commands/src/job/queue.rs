//! The table of jobs that a terminal shows.

use super::list::state_words;
use crate::times;
use lote_api::jobs::{JobSummary, QueuePosition};
use lote_api::overview::JobOverview;
use lote_terminal::output::{self, Column, or_dash};
use lote_types::words;
use serde_json::json;

/// In a narrower terminal, the age gives its room to the command.
const WIDTH_FOR_AGE: usize = 100;

type Cell = fn(&JobSummary, &JobOverview) -> Option<String>;

const COLUMNS: [(Column<'_>, Cell); 9] = [
    (Column::Whole("JOB"), |job, _| Some(format!("@{}", job.number))),
    (Column::Words("NAME OR COMMAND"), title),
    (Column::Words("OWNER"), |job, _| job.owner.clone()),
    (Column::Words("STATE"), |job, _| Some(state_words(job))),
    (Column::Words("PROGRESS"), progress),
    (Column::Number("GPUS"), |_, facts| {
        (facts.resources.gpus > 0).then(|| facts.resources.gpus.to_string())
    }),
    (Column::Words("MACHINE"), |_, facts| facts.machines_text()),
    (Column::Number("RUN TIME"), |_, facts| facts.run_ms.map(words::duration)),
    (Column::Number("AGE"), age),
];

/// Formats the jobs that have an overview. A column appears only if some job has a value for it.
pub fn table(jobs: &[JobSummary]) -> String {
    let jobs: Vec<_> =
        jobs.iter().filter_map(|job| Some((job, job.overview.as_deref()?))).collect();
    let (columns, cells): (Vec<Column>, Vec<Cell>) = COLUMNS
        .into_iter()
        .filter(|(_, cell)| jobs.iter().any(|(job, facts)| cell(job, facts).is_some()))
        .unzip();

    let rows: Vec<Vec<String>> = jobs
        .iter()
        .map(|(job, facts)| cells.iter().map(|cell| or_dash(cell(job, facts))).collect())
        .collect();
    output::table(&columns, &rows)
}

fn title(job: &JobSummary, facts: &JobOverview) -> Option<String> {
    facts.name.as_ref().or(facts.command.as_ref()).or(Some(&job.job)).cloned()
}

fn age(job: &JobSummary, _: &JobOverview) -> Option<String> {
    output::width()
        .is_none_or(|width| width >= WIDTH_FOR_AGE)
        .then(|| times::age(&json!(job.created)))
}

/// The place in the queue until the job starts, and then the counts of a job with several tasks:
/// `7/10, 2 failed`.
fn progress(job: &JobSummary, facts: &JobOverview) -> Option<String> {
    if let Some(queue) = job.queue
        && facts.run_ms.is_none()
    {
        return Some(format!("no. {}", position(queue)));
    }

    let counts = job.counts?;
    let all = counts.active + counts.running + counts.succeeded + counts.failed;
    match (all, counts.failed) {
        (0 | 1, _) => None,
        (_, 0) => Some(format!("{}/{all}", counts.succeeded)),
        (_, failed) => Some(format!("{}/{all}, {failed} failed", counts.succeeded)),
    }
}

fn position(QueuePosition { place, in_ms }: QueuePosition) -> String {
    const HOUR_MS: u64 = 3_600_000;
    match in_ms {
        None => place.to_string(),
        // Round to the nearest hour: a wait of 1 h 59 min is not one of about an hour.
        Some(ms @ HOUR_MS..) => {
            format!("{place}, in ~{}", words::age(ms.saturating_add(HOUR_MS / 2)))
        }
        Some(ms) => format!("{place}, in ~{}", words::age(ms)),
    }
}
