//! Draws when a job's tasks ran, with a lane for each machine.

use super::super::words::{Kind, count, counted};
use super::super::{Console, PageRequest, inputs};
use super::Walk;
use lote_core::state::TaskRecord;
use lote_types::model::{JobKey, NodeKey, TaskId, TaskKey, Timestamp};
use lote_types::words::duration;
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of tasks drawn; the most recently started tasks are chosen.
const DRAWN: usize = 1_000;
const LANES: usize = 60;
const TICKS: u64 = 5;
const LANE: usize = 14;

/// The fields of a task that are copied while the state is locked.
#[derive(Clone, Copy)]
struct Run {
    task: TaskKey,
    kind: Kind,
    began: Timestamp,
    ended: Option<Timestamp>,
    node: NodeKey,
}

impl Run {
    fn of(task: &TaskRecord) -> Option<Run> {
        let kind = Kind::of(task);
        let (began, node) = task.started.zip(task.last_node).filter(|_| kind != Kind::Waiting)?;
        Some(Run { task: task.key, kind, began, ended: task.ended, node })
    }

    fn age(&self) -> (Reverse<Timestamp>, TaskKey) {
        (Reverse(self.began), self.task)
    }
}

/// Returns the most recent runs, and the total number of runs.
async fn latest(console: &Console, job: JobKey) -> (Vec<Run>, usize) {
    let mut latest = Vec::new();
    let mut all = 0;
    let mut walk = Walk::of(console, job);
    while let Some(part) =
        walk.next(console, |cluster, task| Run::of(cluster.latest_of(job, task))).await
    {
        let before = latest.len();
        latest.extend(part.into_iter().flatten());
        all += latest.len() - before;
        if latest.len() > DRAWN {
            latest.select_nth_unstable_by_key(DRAWN, Run::age);
            latest.truncate(DRAWN);
        }
    }

    latest.sort_by_key(Run::age);
    (latest, all)
}

pub async fn draw(ask: &PageRequest, job: JobKey, now: Timestamp) -> Markup {
    let console = &ask.console;
    let (latest, all) = latest(console, job).await;
    let hidden = all - latest.len();

    let mut machines: BTreeMap<String, Vec<(Run, TaskId)>> = BTreeMap::new();
    console.api.engine.read(|cluster| {
        for run in latest {
            let Some(task) = cluster.task(run.task) else { continue };
            let host = crate::words::machine(cluster, run.node);
            machines.entry(host).or_default().push((run, task.id.clone()));
        }
    });

    let end = |run: &Run| run.ended.unwrap_or(now);
    let runs = || machines.values().flatten().map(|(run, _)| run);
    let from = runs().map(|run| run.began.0).min().unwrap_or(now.0);
    let until = runs().map(|run| end(run).0).max().unwrap_or(now.0).max(from + 1);
    let at = |time: u64| 120.0 + (time.saturating_sub(from)) as f64 * 870.0 / (until - from) as f64;

    let lanes = machines.into_iter().flat_map(|(host, runs)| {
        let spans: Vec<_> = runs.iter().map(|(run, _)| (run.began, end(run))).collect();
        let mut lanes = vec![(String::new(), Vec::new()); 1];
        for (lane, one) in beside(&spans).into_iter().zip(runs) {
            lanes.resize(lanes.len().max(lane + 1), (String::new(), Vec::new()));
            lanes[lane].1.push(one);
        }
        lanes[0].0 = host;
        lanes
    });
    let lanes: Vec<(String, Vec<(Run, TaskId)>)> = lanes.collect();

    let height = lanes.len().min(LANES) * LANE;
    html! {
        @if lanes.is_empty() { p { "None has run." } }
        @else {
            svg.drawing viewBox=(format!("0 0 1000 {height}")) role="img" aria-label="A bar for each task, beside each other on each machine" {
                @for (lane, (host, runs)) in lanes.iter().take(LANES).enumerate() {
                    text x="0" y=(lane * LANE + 10) { (host) }
                    @for (run, task) in runs {
                        rect.(run.kind.name()) x=(format!("{:.1}", at(run.began.0))) y=(lane * LANE + 1)
                            width=(format!("{:.1}", (at(end(run).0) - at(run.began.0)).max(1.0))) height=(LANE - 3) {
                            title { (inputs::name(ask, run.task, task.as_str())) ", " (duration(end(run).0.saturating_sub(run.began.0))) }
                        }
                    }
                }
            }
            div.ticks.of-times { @for tick in 0..TICKS { span { (duration((until - from) * tick / TICKS)) } } }
            p.note {
                "The drawing covers " (duration(until - from)) "."
                @if hidden > 0 { " It shows the latest " (count(DRAWN as u64)) " of " (counted(all as u64, "task")) "." }
                @if lanes.len() > LANES { " It shows " (LANES) " of " (lanes.len()) " lanes." }
            }
        }
    }
}

/// Assigns each time span a lane, so that no spans overlap. `spans` lists the latest first.
fn beside(spans: &[(Timestamp, Timestamp)]) -> Vec<usize> {
    // When the last span of each lane begins.
    let mut lanes: Vec<Timestamp> = Vec::new();
    let place =
        |(began, ended): &(Timestamp, Timestamp)| match lanes.iter().position(|next| ended <= next)
        {
            Some(lane) => {
                lanes[lane] = *began;
                lane
            }
            None => {
                lanes.push(*began);
                lanes.len() - 1
            }
        };
    spans.iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_ran_at_the_same_time_lies_beside_each_other() {
        let spans = [(6, 9), (5, 8), (3, 5), (1, 6)]
            .map(|(began, ended)| (Timestamp(began), Timestamp(ended)));
        assert_eq!(beside(&spans), [0, 1, 0, 2]);
    }
}
