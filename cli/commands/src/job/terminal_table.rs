//! The table of jobs that a terminal shows.

use super::list::{format_queue_position, state_label};
use crate::times;
use lote_api::job_status::job_overview::JobOverview;
use lote_api::job_status::job_views::JobView;
use lote_terminal::output::{self, TableColumn, or_dash};
use lote_types::format;

type CellFormatter = fn(&JobView, &JobOverview) -> Option<String>;

const COLUMNS: [(TableColumn<'_>, CellFormatter); 9] = [
    (TableColumn::Whole("JOB"), |job, _| Some(format!("@{}", job.number))),
    (TableColumn::Name("NAME OR COMMAND"), title),
    (TableColumn::Words("OWNER"), |job, _| job.owner.clone()),
    (TableColumn::Name("STATE"), state),
    (TableColumn::Words("PROGRESS"), progress),
    (TableColumn::Number("GPUS"), |_, overview| {
        (overview.resources.gpus > 0).then(|| overview.resources.gpus.to_string())
    }),
    (TableColumn::Words("MACHINE"), |_, overview| overview.machines_text()),
    (TableColumn::Number("RUN TIME"), |_, overview| overview.run_ms.map(format::duration)),
    (TableColumn::Number("AGE"), |job, _| Some(times::age(job.created))),
];

/// Formats the jobs that have an overview. A column appears only if some job has a value for it.
pub fn table(jobs: &[JobView]) -> String {
    let jobs: Vec<_> =
        jobs.iter().filter_map(|job| Some((job, job.overview.as_deref()?))).collect();
    let (columns, cells): (Vec<TableColumn>, Vec<CellFormatter>) = COLUMNS
        .into_iter()
        .filter(|(_, cell)| jobs.iter().any(|(job, overview)| cell(job, overview).is_some()))
        .unzip();

    let rows: Vec<Vec<String>> = jobs
        .iter()
        .map(|(job, overview)| cells.iter().map(|cell| or_dash(cell(job, overview))).collect())
        .collect();
    output::table(&columns, &rows)
}

fn title(job: &JobView, overview: &JobOverview) -> Option<String> {
    let name = name(job, overview).map(String::as_str);
    Some(name.or(overview.shown_command()).unwrap_or(&job.id).to_owned())
}

/// The job's name. For another user's job the overview has the whole id, and the label its stem.
pub(super) fn name<'a>(job: &'a JobView, overview: &'a JobOverview) -> Option<&'a String> {
    if overview.name.as_ref() == Some(&job.id) {
        job.label.name.as_ref()
    } else {
        overview.name.as_ref()
    }
}

fn state(job: &JobView, overview: &JobOverview) -> Option<String> {
    let silence = overview.silent_machine.as_ref();
    Some(
        silence
            .map_or_else(|| state_label(job), |machine| format!("{} not responding", machine.name)),
    )
}

/// The place in the queue until the job starts, and then the counts of a job with several tasks:
/// `7/10, 2 failed`.
fn progress(job: &JobView, overview: &JobOverview) -> Option<String> {
    if let Some(queue) = job.queue
        && overview.run_ms.is_none()
    {
        return Some(format!("no. {}", format_queue_position(queue)));
    }

    let counts = job.counts();
    let total = counts.total();
    match (total, counts.failed) {
        (0 | 1, _) => None,
        (_, 0) => Some(format!("{}/{total}", counts.succeeded)),
        (_, failed) => Some(format!("{}/{total}, {failed} failed", counts.succeeded)),
    }
}
