//! Draws all tasks of a job as one strip. Each segment covers some consecutive tasks, and has the
//! colour of their most important state.

use super::TaskScan;
use crate::Console;
use crate::format::DisplayState;
use crate::job_status::shown_job::ShownJob;
use actix_web::rt;
use lote_api::job_status::jobs::ReportedTaskCounts;
use lote_coordinator::clock::monotonic;
use lote_types::model::JobKey;
use maud::{Markup, html};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

const SEGMENTS_MAX: usize = 200;
/// Up to this many tasks are drawn with gaps, so that they can be counted.
const GAPPED_SEGMENTS_MAX: usize = 40;
/// Interval between redraws of an unfinished job's strip.
const REDRAW_INTERVAL: Duration = Duration::from_secs(10);
/// A page waits this long for its strips. The strips of large jobs arrive with the next update.
const DRAW_TIMEOUT: Duration = Duration::from_millis(50);
const CACHED_STRIPS_MAX: usize = 10_000;

/// Task states from least to most important. A segment with several tasks gets the colour of their
/// most important state.
const IMPORTANCE_ORDER: [DisplayState; 5] = [
    DisplayState::Done,
    DisplayState::Waiting,
    DisplayState::Cancelled,
    DisplayState::Running,
    DisplayState::Failed,
];

/// A strip without its text description.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct StripDrawing {
    width: usize,
    has_gaps: bool,
    /// An SVG path for each kind of task, in the order of [`IMPORTANCE_ORDER`].
    paths: [String; IMPORTANCE_ORDER.len()],
}

struct StripSegments {
    total: usize,
    seen: usize,
    /// Each segment's kind, as an index into [`IMPORTANCE_ORDER`].
    ranks: Vec<usize>,
}

impl StripSegments {
    fn new(total: usize) -> StripSegments {
        StripSegments { total, seen: 0, ranks: vec![0; total.min(SEGMENTS_MAX)] }
    }

    fn add(&mut self, kind: DisplayState) {
        let index = self.seen * self.ranks.len() / self.total.max(1);
        self.seen += 1;
        if let (Some(segment), Some(rank)) = (
            self.ranks.get_mut(index),
            IMPORTANCE_ORDER.iter().position(|candidate| *candidate == kind),
        ) {
            *segment = rank.max(*segment);
        }
    }

    fn draw(&self) -> StripDrawing {
        let has_gaps = self.ranks.len() <= GAPPED_SEGMENTS_MAX;
        let segment_width = if has_gaps { 8 } else { 1 };
        // No gap follows the last task.
        let width = (self.ranks.len() * segment_width).saturating_sub(has_gaps.into());

        let mut drawing = StripDrawing { width, has_gaps, ..StripDrawing::default() };
        let mut from = 0;
        for run in self.ranks.chunk_by(|previous, next| previous == next) {
            // Writing to a string cannot fail.
            let _ = write!(drawing.paths[run[0]], "M{from} 7h{}", run.len() * segment_width);
            from += run.len() * segment_width;
        }
        drawing
    }
}

struct CachedStrip {
    counts: ReportedTaskCounts,
    has_ended: bool,
    redraw_at: Duration,
    /// The latest drawing; `None` while the job's first strip is being drawn.
    drawing: Option<Arc<StripDrawing>>,
}

/// The cached strip of each job.
#[derive(Default)]
pub struct StripCache(Mutex<BTreeMap<JobKey, CachedStrip>>);

impl StripCache {
    /// Whether the job needs a new strip. If so, the caller must draw it.
    fn claim_redraw(&self, job: JobKey, counts: ReportedTaskCounts, has_ended: bool) -> bool {
        let mut strips = self.0.lock();
        let now = monotonic();
        let cached = strips.get(&job);
        let is_due = cached.is_none_or(|cached| {
            let is_same = (cached.counts, cached.has_ended) == (counts, has_ended);
            !is_same && (now >= cached.redraw_at || has_ended)
        });

        if is_due {
            let drawing = cached.and_then(|cached| cached.drawing.clone());
            strips.insert(
                job,
                CachedStrip { counts, has_ended, redraw_at: now + REDRAW_INTERVAL, drawing },
            );
            if strips.len() > CACHED_STRIPS_MAX {
                strips.pop_first();
            }
        }
        is_due
    }
}

/// Redraws the outdated strips of these jobs, small jobs first.
pub async fn refresh_strips(console: &Console, jobs: &[ShownJob]) {
    let is_due = |job: &&ShownJob| {
        console.strips.claim_redraw(job.key, job.view.counts(), job.view.ended.is_some())
    };
    let mut due: Vec<(u64, JobKey)> =
        jobs.iter().filter(is_due).map(|job| (job.view.counts().total(), job.key)).collect();
    if due.is_empty() {
        return;
    }

    due.sort_unstable();
    let console = console.clone();
    let redraw = rt::spawn(async move {
        for (_, job) in due {
            let mut scan = TaskScan::new(&console, job);
            let mut segments = StripSegments::new(scan.remaining());
            while let Some(kinds) = scan
                .next_batch(&console, |cluster, task| {
                    DisplayState::from_task(cluster.latest_of(job, task))
                })
                .await
            {
                kinds.into_iter().for_each(|kind| segments.add(kind));
            }

            if let Some(strip) = console.strips.0.lock().get_mut(&job) {
                strip.drawing = Some(Arc::new(segments.draw()));
            }
        }
    });

    let _ = tokio::time::timeout(DRAW_TIMEOUT, redraw).await;
}

/// Renders the job's cached strip, or an empty strip if the first drawing is not ready yet.
pub fn render_strip(console: &Console, job: &ShownJob) -> Markup {
    let drawing = console.strips.0.lock().get(&job.key).and_then(|strip| strip.drawing.clone());
    let drawing = drawing.unwrap_or_default();
    html! {
        svg.strip viewBox=(format!("0 0 {} 14", drawing.width.max(1))) preserveAspectRatio="none"
            role="img" aria-label=(job.tally().summarise(&DisplayState::ALL))
            stroke-dasharray=[drawing.has_gaps.then_some("7 1")]
        {
            @for (kind, path) in IMPORTANCE_ORDER
                .into_iter()
                .zip(&drawing.paths)
                .filter(|(_, path)| !path.is_empty())
            {
                path.(kind.name()) d=(path) {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(total: usize, kind: impl Fn(usize) -> DisplayState) -> StripDrawing {
        let mut parts = StripSegments::new(total);
        (0..total).for_each(|task| parts.add(kind(task)));
        parts.draw()
    }

    #[test]
    fn one_failure_among_a_million_is_seen_where_it_was() {
        let kind = |task| match task {
            502_000 => DisplayState::Failed,
            0..900_000 => DisplayState::Done,
            _ => DisplayState::Waiting,
        };
        let drawing = drawn(1_000_000, kind);
        assert_eq!(drawing.width, SEGMENTS_MAX);
        assert_eq!(drawing.paths, ["M0 7h100M101 7h79", "M180 7h20", "", "", "M100 7h1"]);
    }

    #[test]
    fn a_few_tasks_are_drawn_apart() {
        let drawing =
            drawn(3, |task| if task == 1 { DisplayState::Running } else { DisplayState::Done });
        assert_eq!(
            (drawing.width, &drawing.paths[0][..], &drawing.paths[3][..]),
            (23, "M0 7h8M16 7h8", "M8 7h8")
        );
    }

    #[test]
    fn a_strip_is_made_once_for_an_ended_job_and_seldom_for_others() {
        let strips = StripCache::default();
        let job = JobKey(1);
        let counts = |succeeded| ReportedTaskCounts { succeeded, ..ReportedTaskCounts::default() };
        assert!(strips.claim_redraw(job, counts(1), false));
        assert!(!strips.claim_redraw(job, counts(2), false), "within ten seconds");
        assert!(strips.claim_redraw(job, counts(2), true), "its last one");
        assert!(!strips.claim_redraw(job, counts(2), true));
    }
}
