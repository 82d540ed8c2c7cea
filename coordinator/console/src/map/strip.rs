//! Draws all tasks of a job as one strip. Each segment covers some consecutive tasks, and has the
//! colour of their most important state.

use super::super::Console;
use super::super::words::{Kind, Sense, said};
use super::Walk;
use actix_web::rt;
use lote_coordinator::clock::monotonic;
use lote_core::state::{JobRecord, TaskCounts};
use lote_types::model::JobKey;
use maud::{Markup, html};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

const PARTS: usize = 200;
/// Up to this many tasks are drawn with gaps, so that they can be counted.
const APART: usize = 40;
/// Interval between redraws of an unfinished job's strip.
const EVERY: Duration = Duration::from_secs(10);
/// A page waits this long for its strips. The strips of large jobs arrive with the next update.
const WITHIN: Duration = Duration::from_millis(50);
const KEPT_MAX: usize = 10_000;

/// Task states from least to most important. A segment with several tasks gets the colour of their
/// most important state.
const ORDER: [Kind; 5] = [Kind::Done, Kind::Waiting, Kind::Cancelled, Kind::Running, Kind::Failed];

/// A strip without its text description.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Drawn {
    width: usize,
    are_apart: bool,
    /// An SVG path for each kind of task, in the order of [`ORDER`].
    paths: [String; ORDER.len()],
}

struct Parts {
    total: usize,
    seen: usize,
    /// Each segment's kind, as an index into [`ORDER`].
    looks: Vec<usize>,
}

impl Parts {
    fn of(total: usize) -> Parts {
        Parts { total, seen: 0, looks: vec![0; total.min(PARTS)] }
    }

    fn add(&mut self, kind: Kind) {
        let place = self.seen * self.looks.len() / self.total.max(1);
        self.seen += 1;
        if let (Some(part), Some(look)) =
            (self.looks.get_mut(place), ORDER.iter().position(|known| *known == kind))
        {
            *part = look.max(*part);
        }
    }

    fn draw(&self) -> Drawn {
        let are_apart = self.looks.len() <= APART;
        let step = if are_apart { 8 } else { 1 };
        // No gap follows the last task.
        let width = (self.looks.len() * step).saturating_sub(are_apart.into());

        let mut drawn = Drawn { width, are_apart, ..Drawn::default() };
        let mut from = 0;
        for run in self.looks.chunk_by(|one, next| one == next) {
            // Writing to a string cannot fail.
            let _ = write!(drawn.paths[run[0]], "M{from} 7h{}", run.len() * step);
            from += run.len() * step;
        }
        drawn
    }
}

struct Strip {
    counts: TaskCounts,
    has_ended: bool,
    again_at: Duration,
    /// The latest drawing; `None` while the job's first strip is being drawn.
    drawn: Option<Arc<Drawn>>,
}

/// The cached strip of each job.
#[derive(Default)]
pub struct Strips(Mutex<BTreeMap<JobKey, Strip>>);

impl Strips {
    /// Whether the job needs a new strip. If so, the caller must draw it.
    fn is_due(&self, job: JobKey, counts: TaskCounts, has_ended: bool) -> bool {
        let mut strips = self.0.lock();
        let now = monotonic();
        let known = strips.get(&job);
        let is_due = known.is_none_or(|known| {
            let is_same = (known.counts, known.has_ended) == (counts, has_ended);
            !is_same && (now >= known.again_at || has_ended)
        });

        if is_due {
            let drawn = known.and_then(|known| known.drawn.clone());
            strips.insert(job, Strip { counts, has_ended, again_at: now + EVERY, drawn });
            if strips.len() > KEPT_MAX {
                strips.pop_first();
            }
        }
        is_due
    }
}

/// Redraws the outdated strips of these jobs, small jobs first.
pub async fn prepare(console: &Console, jobs: &[JobKey]) {
    let mut due: Vec<(usize, JobKey)> = console.api.engine.read(|cluster| {
        let jobs =
            jobs.iter().filter_map(|job| cluster.job(*job)).map(|job| cluster.with_retries(job));
        let due =
            jobs.filter(|job| console.strips.is_due(job.key, job.counts, job.ended.is_some()));
        due.map(|job| (cluster.task_count(job.key), job.key)).collect()
    });
    if due.is_empty() {
        return;
    }

    due.sort_unstable();
    let console = console.clone();
    let making = rt::spawn(async move {
        for (_, job) in due {
            let mut walk = Walk::of(&console, job);
            let mut parts = Parts::of(walk.left());
            while let Some(some) =
                walk.next(&console, |cluster, task| Kind::of(cluster.latest_of(job, task))).await
            {
                some.into_iter().for_each(|kind| parts.add(kind));
            }

            if let Some(strip) = console.strips.0.lock().get_mut(&job) {
                strip.drawn = Some(Arc::new(parts.draw()));
            }
        }
    });

    let _ = tokio::time::timeout(WITHIN, making).await;
}

/// Renders the job's cached strip, or an empty strip if the first drawing is not ready yet.
pub fn strip(console: &Console, job: &JobRecord, sense: Sense) -> Markup {
    let drawn = console.strips.0.lock().get(&job.key).and_then(|strip| strip.drawn.clone());
    let drawn = drawn.unwrap_or_default();
    html! {
        svg.strip viewBox=(format!("0 0 {} 14", drawn.width.max(1))) preserveAspectRatio="none" role="img" aria-label=(said(&job.counts, sense))
            stroke-dasharray=[drawn.are_apart.then_some("7 1")] {
            @for (kind, path) in ORDER.into_iter().zip(&drawn.paths).filter(|(_, path)| !path.is_empty()) {
                path.(kind.name()) d=(path) {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(total: usize, kind: impl Fn(usize) -> Kind) -> Drawn {
        let mut parts = Parts::of(total);
        (0..total).for_each(|task| parts.add(kind(task)));
        parts.draw()
    }

    #[test]
    fn one_failure_among_a_million_is_seen_where_it_was() {
        let kind = |task| match task {
            502_000 => Kind::Failed,
            0..900_000 => Kind::Done,
            _ => Kind::Waiting,
        };
        let drawn = drawn(1_000_000, kind);
        assert_eq!(drawn.width, PARTS);
        assert_eq!(drawn.paths, ["M0 7h100M101 7h79", "M180 7h20", "", "", "M100 7h1"]);
    }

    #[test]
    fn a_few_tasks_are_drawn_apart() {
        let drawn = drawn(3, |task| if task == 1 { Kind::Running } else { Kind::Done });
        assert_eq!(
            (drawn.width, &drawn.paths[0][..], &drawn.paths[3][..]),
            (23, "M0 7h8M16 7h8", "M8 7h8")
        );
    }

    #[test]
    fn a_strip_is_made_once_for_an_ended_job_and_seldom_for_others() {
        let strips = Strips::default();
        let job = JobKey(1);
        let counts = |succeeded| TaskCounts { succeeded, ..TaskCounts::default() };
        assert!(strips.is_due(job, counts(1), false));
        assert!(!strips.is_due(job, counts(2), false), "within ten seconds");
        assert!(strips.is_due(job, counts(2), true), "its last one");
        assert!(!strips.is_due(job, counts(2), true));
    }
}
