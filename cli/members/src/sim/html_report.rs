//! The report of a replay as one HTML page: the cores in use and the waiting jobs over time, and
//! the tables with bars.

use super::replay_figures::{GroupStatistics, ReplayOutcome, ReplaySummary, USERS_SHOWN_MAX};
use lote_types::format::duration;
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// The number of columns of a chart.
const CHART_COLUMNS: u64 = 400;
const STYLE: &str = "\
    :root{color-scheme:light dark}\
    body{font:15px system-ui,sans-serif;max-width:60rem;margin:2rem auto;padding:0 1rem}\
    svg{width:100%;height:10rem;border:1px solid gray;fill:#3b82c4}\
    .axis{display:flex;justify-content:space-between}\
    table{border-collapse:collapse;width:100%}\
    td,th{padding:.2rem .5rem;text-align:right}\
    td:first-child,th:first-child{text-align:left}\
    .bar{background:#3b82c4;height:.8rem}\
    .wide{width:25%}";

/// The mean load in each chart column. Each period `(from, until, amount)` adds its amount to the
/// load while it lasts.
fn mean_loads(span_ms: u64, periods: impl Iterator<Item = (u64, u64, f64)>) -> Vec<f64> {
    let step_ms = span_ms.div_ceil(CHART_COLUMNS).max(1);
    let mut means = vec![0.0; CHART_COLUMNS as usize];
    for (from, until, amount) in periods {
        for step in from / step_ms..until.div_ceil(step_ms).min(CHART_COLUMNS) {
            let overlap_ms = until.min((step + 1) * step_ms) - from.max(step * step_ms);
            means[step as usize] += amount * overlap_ms as f64 / step_ms as f64;
        }
    }
    means
}

/// Draws an area chart whose y-axis ends at `top`.
fn render_chart(title: &str, span_ms: u64, values: &[f64], top: f64) -> Markup {
    let outline: String =
        values.iter().map(|value| format!("V{:.1}h1", 100.0 - 100.0 * value / top)).collect();
    html! {
        h2 { (title) ", from 0 to " (format!("{top:.0}")) }
        svg viewBox={ "0 0 " (CHART_COLUMNS) " 100" } preserveAspectRatio="none"
            role="img" aria-label=(title)
        {
            path d={ "M0 100" (outline) "V100Z" } {}
        }
        .axis { span { "start" } span { (duration(span_ms / 2)) } span { (duration(span_ms)) } }
    }
}

/// A table with a bar for each mean wait.
fn render_table(summary: &ReplaySummary, heading: &str, groups: &[GroupStatistics]) -> Markup {
    let longest = groups.iter().map(|group| group.mean_wait_ms).max().unwrap_or(0).max(1);
    html! {
        table {
            tr {
                th { (heading) }
                @for heading in summary.headings() { th { (heading) } }
                th.wide { "MEAN WAIT, COMPARED" }
            }
            @for group in groups {
                tr {
                    @for cell in summary.row(group) { td { (cell) } }
                    td { .bar style={ "width:" (group.mean_wait_ms * 100 / longest) "%" } {} }
                }
            }
        }
    }
}

pub fn render(summary: &ReplaySummary, jobs: &[ReplayOutcome]) -> String {
    let span_ms = summary.span_ms;
    let in_use = |amount: fn(&ReplayOutcome) -> u32| {
        mean_loads(
            span_ms,
            jobs.iter().map(|job| (job.replayed.start_ms, job.end_ms(), amount(job).into())),
        )
    };
    let waiting = mean_loads(
        span_ms,
        jobs.iter().map(|job| (job.logged.submit_ms, job.replayed.start_ms, 1.0)),
    );

    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { "Replay of a job log" }
                style { (PreEscaped(STYLE)) }
            }
            body {
                h1 { "Replay of a job log" }
                @for sentence in summary.sentences() { p { (sentence) } }
                (render_chart(
                    "Cores in use",
                    span_ms,
                    &in_use(|job| job.logged.resources.cores),
                    summary.cores as f64
                ))
                @if summary.gpus > 0 {
                    (render_chart(
                        "GPUs in use",
                        span_ms,
                        &in_use(|job| job.logged.resources.gpus),
                        summary.gpus as f64
                    ))
                }
                (render_chart(
                    "Jobs waiting",
                    span_ms,
                    &waiting,
                    waiting.iter().copied().fold(1.0, f64::max).ceil()
                ))
                h2 { "By size" }
                (render_table(summary, "SIZE", &summary.by_size))
                h2 { "By user" }
                (render_table(
                    summary,
                    "USER",
                    &summary.by_user[..summary.by_user.len().min(USERS_SHOWN_MAX)]
                ))
                @if let Some(more) = summary.omitted_users_note() { p { (more) } }
            }
        }
    };
    page.into_string()
}
