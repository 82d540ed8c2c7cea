//! Draws when a job's tasks ran, with a lane for each machine.

use super::TaskScan;
use crate::format::{DisplayState, count, counted};
use crate::task_details::task_inputs;
use crate::{Console, PageRequest};
use lote_core::state::TaskRecord;
use lote_types::format::duration;
use lote_types::model::{JobKey, NodeKey, TaskId, TaskKey, Timestamp};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of tasks drawn; the most recently started tasks are chosen.
const TASKS_MAX: usize = 1_000;
const LANES_MAX: usize = 60;
const TICKS: u64 = 5;
const LANE_HEIGHT: usize = 14;

/// The fields of a task that are copied while the state is locked.
#[derive(Clone, Copy)]
struct TaskRunSpan {
    task: TaskKey,
    kind: DisplayState,
    started: Timestamp,
    ended: Option<Timestamp>,
    node: NodeKey,
}

impl TaskRunSpan {
    fn from_task(task: &TaskRecord) -> Option<TaskRunSpan> {
        let kind = DisplayState::from_task(task);
        let (started, node) =
            task.started.zip(task.last_node).filter(|_| kind != DisplayState::Waiting)?;
        Some(TaskRunSpan { task: task.key, kind, started, ended: task.ended, node })
    }

    fn age(&self) -> (Reverse<Timestamp>, TaskKey) {
        (Reverse(self.started), self.task)
    }
}

/// Returns the most recent runs, and the total number of runs.
async fn latest_runs(console: &Console, job: JobKey) -> (Vec<TaskRunSpan>, usize) {
    let mut latest = Vec::new();
    let mut total = 0;
    let mut scan = TaskScan::new(console, job);
    while let Some(batch) = scan
        .next_batch(console, |cluster, task| TaskRunSpan::from_task(cluster.latest_of(job, task)))
        .await
    {
        let before = latest.len();
        latest.extend(batch.into_iter().flatten());
        total += latest.len() - before;
        if latest.len() > TASKS_MAX {
            latest.select_nth_unstable_by_key(TASKS_MAX, TaskRunSpan::age);
            latest.truncate(TASKS_MAX);
        }
    }

    latest.sort_by_key(TaskRunSpan::age);
    (latest, total)
}

pub async fn draw(request: &PageRequest, job: JobKey, now: Timestamp) -> Markup {
    let console = &request.console;
    let (latest, total) = latest_runs(console, job).await;
    let hidden = total - latest.len();

    let mut machines: BTreeMap<String, Vec<(TaskRunSpan, TaskId)>> = BTreeMap::new();
    console.api.engine.read(|cluster| {
        for run in latest {
            let Some(task) = cluster.task(run.task) else { continue };
            let host = crate::format::machine(cluster, run.node);
            machines.entry(host).or_default().push((run, task.id.clone()));
        }
    });

    let end = |run: &TaskRunSpan| run.ended.unwrap_or(now);
    let runs = || machines.values().flatten().map(|(run, _)| run);
    let from = runs().map(|run| run.started.0).min().unwrap_or(now.0);
    let until = runs().map(|run| end(run).0).max().unwrap_or(now.0).max(from + 1);
    let x_at =
        |time: u64| 120.0 + (time.saturating_sub(from)) as f64 * 870.0 / (until - from) as f64;

    let lanes = machines.into_iter().flat_map(|(host, runs)| {
        let spans: Vec<_> = runs.iter().map(|(run, _)| (run.started, end(run))).collect();
        let mut lanes = vec![(String::new(), Vec::new()); 1];
        for (lane, run) in assign_lanes(&spans).into_iter().zip(runs) {
            lanes.resize(lanes.len().max(lane + 1), (String::new(), Vec::new()));
            lanes[lane].1.push(run);
        }
        lanes[0].0 = host;
        lanes
    });
    let lanes: Vec<(String, Vec<(TaskRunSpan, TaskId)>)> = lanes.collect();

    let height = lanes.len().min(LANES_MAX) * LANE_HEIGHT;
    html! {
        @if lanes.is_empty() { p { "No task has run." } }
        @else {
            svg.drawing viewBox=(format!("0 0 1000 {height}"))
                role="img" aria-label="A bar for each task, grouped by machine"
            {
                @for (lane, (host, runs)) in lanes.iter().take(LANES_MAX).enumerate() {
                    text x="0" y=(lane * LANE_HEIGHT + 10) { (host) }
                    @for (run, task) in runs {
                        rect.(run.kind.name())
                            x=(format!("{:.1}", x_at(run.started.0)))
                            y=(lane * LANE_HEIGHT + 1)
                            width=(format!(
                                "{:.1}",
                                (x_at(end(run).0) - x_at(run.started.0)).max(1.0),
                            ))
                            height=(LANE_HEIGHT - 3)
                        {
                            title {
                                (task_inputs::name(request, run.task, task.as_str())) ", "
                                (duration(end(run).0.saturating_sub(run.started.0)))
                            }
                        }
                    }
                }
            }
            div.ticks.of-times {
                @for tick in 0..TICKS { span { (duration((until - from) * tick / TICKS)) } }
            }
            p.note {
                "The chart covers a period of " (duration(until - from)) "."
                @if hidden > 0 {
                    " It shows the latest " (count(TASKS_MAX as u64))
                    " of " (counted(total as u64, "task")) "."
                }
                @if lanes.len() > LANES_MAX {
                    " It shows " (LANES_MAX) " of " (lanes.len()) " rows."
                }
            }
        }
    }
}

/// Assigns each time span a lane, so that no spans overlap. `spans` lists the latest first.
fn assign_lanes(spans: &[(Timestamp, Timestamp)]) -> Vec<usize> {
    // When the last span of each lane begins.
    let mut lanes: Vec<Timestamp> = Vec::new();
    let assign_lane = |(started, ended): &(Timestamp, Timestamp)| match lanes
        .iter()
        .position(|next| ended <= next)
    {
        Some(lane) => {
            lanes[lane] = *started;
            lane
        }
        None => {
            lanes.push(*started);
            lanes.len() - 1
        }
    };
    spans.iter().map(assign_lane).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_ran_at_the_same_time_lies_beside_each_other() {
        let spans = [(6, 9), (5, 8), (3, 5), (1, 6)]
            .map(|(started, ended)| (Timestamp(started), Timestamp(ended)));
        assert_eq!(assign_lanes(&spans), [0, 1, 0, 2]);
    }
}
