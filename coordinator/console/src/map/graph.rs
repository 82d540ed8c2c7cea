//! Shows a job's dependencies as a drawing and a table. Tasks whose names differ only in digits are
//! one step.

use super::super::Console;
use super::super::words::{Kind, count};
use super::Walk;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, TaskId, TaskTies};
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Maximum number of tasks that are drawn individually. In larger jobs, tasks with similar names
/// share one box (`Step`).
const SINGLE: usize = 100;
/// Maximum number of boxes in the graph. With more, the graph is unreadable and browsers slow down.
const STEPS_MAX: usize = 300;
const TIES_MAX: usize = 3_000;
const ROW: usize = 40;
/// Minimum width of a column.
const WIDTH: usize = 180;

/// A box in the graph: one task, or all tasks whose names differ only in digits.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Step {
    tasks: u64,
    failed: u64,
    done: u64,
    /// The names of the steps that this step depends on.
    on: BTreeSet<String>,
}

fn name(id: &TaskId, single: bool) -> String {
    let id = id.as_str();
    if single {
        return id.to_owned();
    }

    let name: String = id.chars().filter(|c| !c.is_ascii_digit()).collect();
    let name = name.trim_matches(['-', '_', '.', ' ']).to_owned();
    if name.is_empty() { "numbers".to_owned() } else { name }
}

/// Returns the names of a task's dependencies.
fn on(ties: &TaskTies, single: bool) -> BTreeSet<String> {
    let ids = ties.depends_on.ids.iter().map(|id| name(id, single));
    let more = if single { SINGLE as i32 } else { 0 };
    let numbers = ties.depends_on.ranges.iter();
    let numbers =
        numbers.flat_map(|range| range.start..=range.end.min(range.start.saturating_add(more)));
    let numbers =
        numbers.filter_map(|number| Some(name(&TaskId::new(&number.to_string()).ok()?, single)));
    ids.chain(numbers).collect()
}

/// The fields of a task that are copied while the state is locked.
type Seen = (TaskId, Kind, Option<Arc<TaskTies>>);

fn seen(cluster: &Cluster, task: &TaskRecord) -> Seen {
    (task.id.clone(), Kind::of(task), cluster.task_ties(task).cloned())
}

/// Returns the boxes of a job's graph, or `None` if there are too many to draw.
async fn steps(console: &Console, job: JobKey) -> Option<BTreeMap<String, Step>> {
    let mut walk = Walk::of(console, job);
    let single = walk.left() <= SINGLE;
    let mut steps: BTreeMap<String, Step> = BTreeMap::new();
    let mut last = None;
    let mut ties_drawn = 0;

    while let Some(part) = walk.next(console, seen).await {
        for (id, kind, ties) in part {
            let name = name(&id, single);
            let step = steps.entry(name.clone()).or_default();
            step.tasks += 1;
            step.failed += u64::from(kind == Kind::Failed);
            step.done += u64::from(kind == Kind::Done);

            // Tasks of an array share their dependencies, so process the dependencies only once.
            let tied = ties.map(|ties| (name, ties));
            let is_known = |(name, ties): &(String, Arc<TaskTies>)| {
                last.as_ref().is_some_and(|(of, last)| of == name && Arc::ptr_eq(last, ties))
            };
            if let Some((name, ties)) = tied.filter(|tied| !is_known(tied)) {
                let before = step.on.len();
                step.on.extend(on(&ties, single));
                ties_drawn += step.on.len() - before;
                last = Some((name, ties));
            }

            if steps.len() > STEPS_MAX || ties_drawn > TIES_MAX {
                return None;
            }
        }
    }

    Some(steps)
}

/// Assigns each step a column and a row, to the right of all its dependencies. A cycle is broken at
/// its first name.
fn places(steps: &BTreeMap<String, Step>) -> BTreeMap<&str, (usize, usize)> {
    let numbers: BTreeMap<&str, usize> =
        steps.keys().enumerate().map(|(at, name)| (name.as_str(), at)).collect();

    // For each step: the number of its dependencies, and the steps that depend on it.
    let mut waits = vec![0_usize; steps.len()];
    let mut next = vec![Vec::new(); steps.len()];
    for (at, step) in steps.values().enumerate() {
        for before in
            step.on.iter().filter_map(|on| numbers.get(on.as_str())).filter(|before| **before != at)
        {
            waits[at] += 1;
            next[*before].push(at);
        }
    }

    let mut columns: Vec<usize> = vec![0; steps.len()];
    let mut is_placed = vec![false; steps.len()];
    let mut ready: VecDeque<usize> = (0..steps.len()).filter(|at| waits[*at] == 0).collect();
    let mut all = 0..steps.len();
    loop {
        while let Some(at) = ready.pop_front() {
            if std::mem::replace(&mut is_placed[at], true) {
                continue;
            }
            for later in std::mem::take(&mut next[at]) {
                waits[later] -= 1;
                if !is_placed[later] {
                    columns[later] = columns[later].max(columns[at] + 1);
                }
                if waits[later] == 0 {
                    ready.push_back(later);
                }
            }
        }

        // If no step is ready, the remaining steps are blocked by a cycle. Break the cycle at the
        // first unplaced step.
        let Some(first) = all.find(|at| !is_placed[*at]) else { break };
        ready.push_back(first);
    }

    let mut places = BTreeMap::new();
    let mut rows = vec![0; steps.len()];
    for (name, column) in steps.keys().zip(columns) {
        places.insert(name.as_str(), (column, rows[column]));
        rows[column] += 1;
    }
    places
}

pub async fn draw(console: &Console, job: JobKey) -> Markup {
    match steps(console, job).await {
        Some(steps) => shown(&steps),
        None => html! {
            p {
                "It has more steps than can be drawn; those whose names differ in digits alone are drawn as one. "
                code { "lote inspect task JOB TASK" } " says what one of them waits for."
            }
        },
    }
}

fn shown(steps: &BTreeMap<String, Step>) -> Markup {
    let places = places(steps);
    let columns = places.values().map(|(column, _)| column + 1).max().unwrap_or(1);
    let rows = places.values().map(|(_, row)| row + 1).max().unwrap_or(1);
    let width = (1000 / columns).max(WIDTH);
    let place =
        |name: &str| places.get(name).map(|(column, row)| (column * width + 4, row * ROW + 4));
    let box_width = (width - 40).min(200);

    let lines = steps.iter().flat_map(|(name, step)| step.on.iter().map(move |on| (on, name)));
    let line = |((x1, y1), (x2, y2)): ((usize, usize), (usize, usize))| {
        let x1 = x1 + box_width;
        let y1 = y1 + 14;
        let y2 = y2 + 14;
        // An edge that skips a column is routed below the boxes in its way.
        if x2 > x1 + width {
            format!("{x1},{y1} {},{} {},{} {x2},{y2}", x1 + 20, y1 + 20, x2 - 20, y1 + 20)
        } else {
            format!("{x1},{y1} {x2},{y2}")
        }
    };

    let size = (columns * width, rows * ROW);
    html! {
        div.scrolled tabindex="0" role="group" aria-label="A drawing; the table below has the same" {
            svg.drawing.long[size.0 > 1000] width=[(size.0 > 1000).then_some(size.0)] viewBox=(format!("0 0 {} {}", size.0.max(1000), size.1)) aria-hidden="true" {
                @for ends in lines.filter_map(|(on, name)| place(on).zip(place(name))) { polyline points=(line(ends)) {} }
                @for (name, step) in steps {
                    @if let Some((x, y)) = place(name) {
                        @let kind = if step.failed > 0 { "failed" } else if step.done == step.tasks { "done" } else { "waiting" };
                        rect.(kind) x=(x) y=(y) width=(box_width) height="28" rx="4" {}
                        text x=(x + 8) y=(y + 18) { (name) @if step.tasks > 1 { " × " (count(step.tasks)) } }
                    }
                }
            }
        }
        table {
            thead { tr { th { "Tasks" } th.number { "How many" } th.number { "Done" } th.number { "Failed" } th { "After" } } }
            tbody {
                @for (name, step) in steps {
                    tr {
                        th scope="row" { (name) }
                        td.number { (count(step.tasks)) } td.number { (count(step.done)) } td.number { (count(step.failed)) }
                        td { (step.on.iter().cloned().collect::<Vec<_>>().join(", ")) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(all: &[(&str, &[&str])]) -> BTreeMap<String, Step> {
        let step = |on: &[&str]| Step {
            on: on.iter().map(|on| (*on).to_owned()).collect(),
            ..Step::default()
        };
        all.iter().map(|(name, on)| ((*name).to_owned(), step(on))).collect()
    }

    #[test]
    fn steps_stand_behind_what_they_wait_for() {
        let some = steps(&[
            ("fetch", &[]),
            ("merge", &["work", "fetch", "gone"]),
            ("work", &["fetch", "work"]),
        ]);
        assert_eq!(places(&some).into_values().collect::<Vec<_>>(), [(0, 0), (2, 0), (1, 0)]);
        let circle =
            steps(&[("a", &["c"]), ("b", &["a"]), ("c", &["b"]), ("d", &["c"]), ("e", &[])]);
        assert_eq!(
            places(&circle).into_values().collect::<Vec<_>>(),
            [(0, 0), (1, 0), (2, 0), (3, 0), (0, 1)]
        );
    }

    #[test]
    fn a_step_is_all_whose_names_differ_in_digits() {
        let id = |name: &str| TaskId::new(name).unwrap();
        let names = [name(&id("work-17"), false), name(&id("17"), false), name(&id("a1"), true)];
        assert_eq!(names, ["work", "numbers", "a1"]);
    }
}
