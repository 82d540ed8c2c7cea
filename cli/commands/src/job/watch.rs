//! `lote queue --watch`: keeps the table of jobs up to date, below a line for each machine.

use super::list::{self, JobListFilter, fetch_newest};
use anyhow::{Context, anyhow, ensure};
use lote_api::capacity::partitions::PartitionHost;
use lote_api::job_status::job_views::{JobStatus, JobView};
use lote_api::routes;
use lote_api::states::MemberState;
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client, stdout_is_terminal};
use lote_client::reporting::api_error;
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line};
use lote_terminal::screen::Screen;
use std::cmp::Reverse;
use std::pin::pin;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// After this time without an answer, the view says that it is out of date.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The machines get at most this fraction of the screen.
const MACHINES_SHARE: usize = 3;
/// The jobs that are fetched for the first frame, before the screen is taken.
const FIRST_JOBS_MAX: usize = 50;

/// The queue as it was last fetched.
#[derive(Debug, Default)]
struct QueueView {
    machines: Vec<PartitionHost>,
    /// The newest jobs and the running ones, the newest first.
    jobs: Vec<JobView>,
    /// The number of matching jobs that were not fetched.
    more: u64,
}

/// Shows the queue until a signal ends the process.
pub(super) async fn run(
    common: &ClientOptions,
    filter: &JobListFilter,
    limit: Option<usize>,
) -> anyhow::Result<()> {
    ensure!(
        stdout_is_terminal() && common.output == OutputFormat::Text,
        "--watch needs a terminal, and cannot print JSON; over SSH, use `ssh -t`. Programs can \
         follow `lote events --follow --output json`"
    );

    let mut resizes =
        signal(SignalKind::window_change()).context("could not watch the size of the terminal")?;
    let first_client = client(common)?;
    let mut view = fetch_view(&first_client, filter, limit.unwrap_or(FIRST_JOBS_MAX)).await?;
    let mut connection = Some(first_client);
    let mut failure = None;

    let screen = Screen::take()?;
    loop {
        let rows = limit.unwrap_or(usize::MAX).min(screen.height());
        let mut refreshing = pin!(refresh(common, &mut connection, filter, rows));
        let outcome = loop {
            screen.draw(&render(&view, failure.as_deref(), limit, screen.height()))?;
            tokio::select! {
                outcome = &mut refreshing => break outcome,
                _ = resizes.recv() => {}
            }
        };

        failure = outcome.as_ref().err().map(api_error::format_error);
        view = outcome.unwrap_or(view);
    }
}

/// Waits for the next refresh and fetches it. After a failure it reconnects, because a queue
/// that has restarted may have another port.
async fn refresh(
    common: &ClientOptions,
    connection: &mut Option<Client>,
    filter: &JobListFilter,
    rows: usize,
) -> anyhow::Result<QueueView> {
    sleep(REFRESH_INTERVAL).await;

    let client = connection.take().map_or_else(|| client(common), Ok)?;
    let response = timeout(RESPONSE_TIMEOUT, fetch_view(&client, filter, rows)).await;
    let view = response.map_err(|_| anyhow!("the cluster is not responding"))??;

    *connection = Some(client);
    Ok(view)
}

async fn fetch_view(
    client: &Client,
    filter: &JobListFilter,
    rows: usize,
) -> anyhow::Result<QueueView> {
    let (mut jobs, mut more) = fetch_newest(client, filter, rows).await?;

    // In a long queue, the jobs that run are older than those that fit on the screen.
    let includes_running =
        filter.standing.is_empty() || filter.standing.contains(&JobStatus::Running);
    if more > 0 && includes_running {
        let running = JobListFilter { standing: vec![JobStatus::Running], ..filter.clone() };
        let (mut older, _) = fetch_newest(client, &running, rows).await?;
        older.retain(|job| jobs.iter().all(|newer| newer.number != job.number));
        more = more.saturating_sub(older.len() as u64);
        jobs.append(&mut older);
    }
    jobs.retain(|job| !job.is_retry);

    let partitions = client.ask(routes::PARTITIONS).await.context("could not list the machines")?;
    let machines = partitions.hosts().into_iter().map(|(host, _)| host).collect();
    Ok(QueueView { machines, jobs, more })
}

/// Lays out the view in `height` lines. `failure` is the reason why it is out of date.
fn render(view: &QueueView, failure: Option<&str>, limit: Option<usize>, height: usize) -> String {
    let mut lines = Vec::new();
    lines.extend(failure.map(|reason| {
        format!("Out of date, because the last refresh failed (retrying): {}", one_line(reason))
    }));
    if !view.machines.is_empty() {
        lines.extend(render_machines(&view.machines, height / MACHINES_SHARE));
        lines.push(String::new());
    }

    // Two lines are needed for the headings and for the note about other jobs.
    let rows = height.saturating_sub(lines.len() + 2).max(1).min(limit.unwrap_or(usize::MAX));
    let shown = choose_jobs(&view.jobs, rows);
    lines.push(list::render(&shown));

    let hidden = view.more + (view.jobs.len() - shown.len()) as u64;
    if hidden > 0 {
        lines.push(format!("and {hidden} more"));
    }
    lines.join("\n")
}

/// Chooses the running jobs and then the newest others, and sorts them by age.
fn choose_jobs(jobs: &[JobView], rows: usize) -> Vec<JobView> {
    let mut chosen = jobs.to_vec();
    chosen.sort_by_key(|job| job.standing != JobStatus::Running);
    chosen.truncate(rows);
    chosen.sort_by_key(|job| Reverse(job.number));
    chosen
}

fn render_machines(machines: &[PartitionHost], lines_max: usize) -> Vec<String> {
    let has_gpus = machines.iter().any(|machine| machine.gpus > 0);
    let row = |machine: &PartitionHost| {
        let taken_gpus = machine.gpus.saturating_sub(machine.free_gpus);
        let mut cells = vec![
            one_line(&machine.host),
            format!("{} of {}", machine.taken_cores(), machine.cores),
        ];
        cells.extend(has_gpus.then(|| format!("{taken_gpus} of {}", machine.gpus)));
        cells.push(machine_note(machine));
        cells
    };

    let mut columns = vec![TableColumn::Name("MACHINE"), TableColumn::Number("CORES IN USE")];
    columns.extend(has_gpus.then_some(TableColumn::Number("GPUS IN USE")));
    columns.push(TableColumn::Words(""));

    let rows: Vec<Vec<String>> = machines.iter().take(lines_max.max(1)).map(row).collect();
    let table = output::table(&columns, &rows);
    let mut lines: Vec<String> = table.lines().map(str::to_owned).collect();
    if machines.len() > rows.len() {
        lines.push(format!("and {} more", machines.len() - rows.len()));
    }
    lines
}

/// Says why a machine's free cores are not available; empty if they are.
fn machine_note(machine: &PartitionHost) -> String {
    if machine.state != MemberState::Joined {
        one_line(machine.state.as_str())
    } else if machine.usable == 0 {
        "not accepting tasks".to_owned()
    } else {
        String::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(number: u64, status: JobStatus) -> JobView {
        let standing = status.into();
        JobView { id: format!("j{number}"), number, standing, ..JobView::default() }
    }

    #[test]
    fn an_old_running_job_stays_in_a_full_screen() {
        let waiting = (2..30).rev().map(|number| job(number, JobStatus::Waiting));
        let machine = PartitionHost { host: "n".to_owned(), cores: 8, ..PartitionHost::default() };
        let view = QueueView {
            machines: vec![machine; 9],
            jobs: waiting.chain([job(1, JobStatus::Running)]).collect(),
            more: 100,
        };

        let frame = render(&view, Some("it is down"), None, 12);
        let lines: Vec<&str> = frame.lines().collect();
        assert_eq!(lines.len(), 12, "{frame}");
        assert_eq!(
            [lines[0], lines[6]],
            ["Out of date, because the last refresh failed (retrying): it is down", "and 5 more"]
        );
        assert!(lines[9].starts_with("j29 ") && lines[10].starts_with("j1 "), "{frame}");
        assert_eq!(lines[11], "and 127 more");
    }
}
