//! Shows a job's dependencies as a drawing and a table. Tasks whose names differ only in digits
//! share one box.

use super::TaskScan;
use crate::Console;
use crate::format::{DisplayState, count};
use crate::job_status::graph_layout::assign_cells;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, TaskDependencyRules, TaskId};
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of tasks that are drawn individually. In larger jobs, tasks with similar names
/// share one box.
const INDIVIDUAL_TASKS_MAX: usize = 100;
/// Maximum number of boxes in the graph. With more, the graph is unreadable and browsers slow down.
const BOXES_MAX: usize = 300;
const EDGES_MAX: usize = 3_000;
const ROW_HEIGHT: usize = 40;
/// Minimum width of a column.
const COLUMN_WIDTH_MIN: usize = 180;

/// A box in the graph: one task, or all tasks whose names differ only in digits.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct GraphBox {
    tasks: u64,
    failed: u64,
    done: u64,
    /// The names of the boxes that this box depends on.
    depends_on: BTreeSet<String>,
}

fn box_name(id: &TaskId, is_individual: bool) -> String {
    let id = id.as_str();
    if is_individual {
        return id.to_owned();
    }

    let name: String = id.chars().filter(|c| !c.is_ascii_digit()).collect();
    let name = name.trim_matches(['-', '_', '.', ' ']).to_owned();
    if name.is_empty() { "numbers".to_owned() } else { name }
}

/// Returns the names of a task's dependencies.
fn dependency_names(dependencies: &TaskDependencyRules, is_individual: bool) -> BTreeSet<String> {
    let ids = dependencies.depends_on.ids.iter().map(|id| box_name(id, is_individual));
    let extra_per_range = if is_individual { INDIVIDUAL_TASKS_MAX as i32 } else { 0 };
    let numbers = dependencies.depends_on.ranges.iter();
    let numbers = numbers
        .flat_map(|range| range.start..=range.end.min(range.start.saturating_add(extra_per_range)));
    let numbers = numbers.filter_map(|number| {
        Some(box_name(&TaskId::new(&number.to_string()).ok()?, is_individual))
    });
    ids.chain(numbers).collect()
}

/// The fields of a task that are copied while the state is locked.
type TaskFields = (TaskId, DisplayState, Option<Arc<TaskDependencyRules>>);

fn copy_fields(cluster: &Cluster, task: &TaskRecord) -> TaskFields {
    (task.id.clone(), DisplayState::from_task(task), cluster.task_ties(task).cloned())
}

/// Returns the boxes of a job's graph, or `None` if there are too many to draw.
async fn collect_boxes(console: &Console, job: JobKey) -> Option<BTreeMap<String, GraphBox>> {
    let mut scan = TaskScan::new(console, job);
    let is_individual = scan.remaining() <= INDIVIDUAL_TASKS_MAX;
    let mut boxes: BTreeMap<String, GraphBox> = BTreeMap::new();
    let mut last = None;
    let mut edge_count = 0;

    while let Some(batch) = scan.next_batch(console, copy_fields).await {
        for (id, kind, dependencies) in batch {
            let name = box_name(&id, is_individual);
            let graph_box = boxes.entry(name.clone()).or_default();
            graph_box.tasks += 1;
            graph_box.failed += u64::from(kind == DisplayState::Failed);
            graph_box.done += u64::from(kind == DisplayState::Done);

            // Tasks of an array share their dependencies, so process the dependencies only once.
            let named_dependencies = dependencies.map(|dependencies| (name, dependencies));
            let is_known = |(name, dependencies): &(String, Arc<TaskDependencyRules>)| {
                last.as_ref().is_some_and(|(last_name, last)| {
                    last_name == name && Arc::ptr_eq(last, dependencies)
                })
            };
            if let Some((name, dependencies)) =
                named_dependencies.filter(|named_dependencies| !is_known(named_dependencies))
            {
                let before = graph_box.depends_on.len();
                graph_box.depends_on.extend(dependency_names(&dependencies, is_individual));
                edge_count += graph_box.depends_on.len() - before;
                last = Some((name, dependencies));
            }

            if boxes.len() > BOXES_MAX || edge_count > EDGES_MAX {
                return None;
            }
        }
    }

    Some(boxes)
}

/// Assigns each box a column and a row, to the right of all its dependencies. A cycle is broken at
/// its first name.
fn assign_positions(boxes: &BTreeMap<String, GraphBox>) -> BTreeMap<&str, (usize, usize)> {
    let indexes: BTreeMap<&str, usize> =
        boxes.keys().enumerate().map(|(index, name)| (name.as_str(), index)).collect();

    let indexes_of = |graph_box: &GraphBox| -> Vec<usize> {
        graph_box.depends_on.iter().filter_map(|name| indexes.get(name.as_str())).copied().collect()
    };
    let dependencies: Vec<Vec<usize>> = boxes.values().map(indexes_of).collect();

    let cells = assign_cells(&dependencies).into_iter().map(|cell| (cell.column, cell.row));
    boxes.keys().map(String::as_str).zip(cells).collect()
}

pub async fn draw(console: &Console, job: JobKey) -> Markup {
    match collect_boxes(console, job).await {
        Some(boxes) => render(&boxes),
        None => html! {
            p {
                "The job has more steps than can be drawn, even when tasks whose names differ \
                 only in digits are grouped. "
                code { "lote inspect task JOB TASK" } " shows what a task is waiting for."
            }
        },
    }
}

fn render(boxes: &BTreeMap<String, GraphBox>) -> Markup {
    let positions = assign_positions(boxes);
    let columns = positions.values().map(|(column, _)| column + 1).max().unwrap_or(1);
    let rows = positions.values().map(|(_, row)| row + 1).max().unwrap_or(1);
    let width = (1000 / columns).max(COLUMN_WIDTH_MIN);
    let coordinates = |name: &str| {
        positions.get(name).map(|(column, row)| (column * width + 4, row * ROW_HEIGHT + 4))
    };
    let box_width = (width - 40).min(200);

    let edges = boxes.iter().flat_map(|(name, graph_box)| {
        graph_box.depends_on.iter().map(move |dependency| (dependency, name))
    });
    let edge_points = |((x1, y1), (x2, y2)): ((usize, usize), (usize, usize))| {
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

    let size = (columns * width, rows * ROW_HEIGHT);
    html! {
        div.scrolled tabindex="0" role="group"
            aria-label="Dependency graph; the table below has the same data"
        {
            svg.drawing.long[size.0 > 1000] width=[(size.0 > 1000).then_some(size.0)]
                viewBox=(format!("0 0 {} {}", size.0.max(1000), size.1)) aria-hidden="true"
            {
                @for ends in edges
                    .filter_map(|(dependency, name)| coordinates(dependency).zip(coordinates(name)))
                {
                    polyline points=(edge_points(ends)) {}
                }
                @for (name, graph_box) in boxes {
                    @if let Some((x, y)) = coordinates(name) {
                        @let kind = if graph_box.failed > 0 {
                            "failed"
                        } else if graph_box.done == graph_box.tasks {
                            "done"
                        } else {
                            "waiting"
                        };
                        rect.(kind) x=(x) y=(y) width=(box_width) height="28" rx="4" {}
                        text x=(x + 8) y=(y + 18) {
                            (name) @if graph_box.tasks > 1 { " × " (count(graph_box.tasks)) }
                        }
                    }
                }
            }
        }
        table {
            thead { tr {
                th { "Tasks" }
                th.number { "Count" }
                th.number { "Done" }
                th.number { "Failed" }
                th { "Depends on" }
            } }
            tbody {
                @for (name, graph_box) in boxes {
                    tr {
                        th scope="row" { (name) }
                        td.number { (count(graph_box.tasks)) }
                        td.number { (count(graph_box.done)) }
                        td.number { (count(graph_box.failed)) }
                        td { (graph_box.depends_on.iter().cloned().collect::<Vec<_>>().join(", ")) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(all: &[(&str, &[&str])]) -> BTreeMap<String, GraphBox> {
        let graph_box = |on: &[&str]| GraphBox {
            depends_on: on.iter().map(|on| (*on).to_owned()).collect(),
            ..GraphBox::default()
        };
        all.iter().map(|(name, on)| ((*name).to_owned(), graph_box(on))).collect()
    }

    #[test]
    fn steps_stand_behind_what_they_wait_for() {
        let some = steps(&[
            ("fetch", &[]),
            ("merge", &["work", "fetch", "gone"]),
            ("work", &["fetch", "work"]),
        ]);
        assert_eq!(
            assign_positions(&some).into_values().collect::<Vec<_>>(),
            [(0, 0), (2, 0), (1, 0)]
        );
        let circle =
            steps(&[("a", &["c"]), ("b", &["a"]), ("c", &["b"]), ("d", &["c"]), ("e", &[])]);
        assert_eq!(
            assign_positions(&circle).into_values().collect::<Vec<_>>(),
            [(0, 0), (1, 0), (2, 0), (3, 0), (0, 1)]
        );
    }

    #[test]
    fn a_step_is_all_whose_names_differ_in_digits() {
        let id = |name: &str| TaskId::new(name).unwrap();
        let names = [
            box_name(&id("work-17"), false),
            box_name(&id("17"), false),
            box_name(&id("a1"), true),
        ];
        assert_eq!(names, ["work", "numbers", "a1"]);
    }
}
