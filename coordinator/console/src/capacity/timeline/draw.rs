//! Draws the timeline. Time runs to the right, and a task's height is its share of the machine's
//! cores or GPUs.
//!
//! Horizontal positions are percentages, so the drawing fits any screen while its text keeps its
//! size.

use crate::capacity::usage::chart::{COLORS, ChartUser, color, format_amount};
use crate::format::{counted, planned_time, state, timestamp};
use crate::page_url::link;
use lote_types::format::{age, duration};
use lote_types::model::{JobLabel, Timestamp};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The choices of how far the drawing looks ahead. A quarter of each is a round time, for the
/// ticks.
pub const SPANS: [(u64, &str); 5] = [
    (20 * MINUTE_MS, "20 min"),
    (HOUR_MS, "1 h"),
    (4 * HOUR_MS, "4 h"),
    (24 * HOUR_MS, "24 h"),
    (192 * HOUR_MS, "8 days"),
];
/// The horizontal position of the current time, in percent. The same value is the distance between
/// two ticks.
const NOW_PERCENT: f64 = 20.0;
/// A row has a band for each of these resources. Arrays of amounts have this order, and count
/// thousandths.
const BANDS: [&str; 2] = ["core", "GPU"];
/// The height of one core or GPU on a small machine, in pixels.
const UNIT_HEIGHT: f64 = 18.0;
/// Minimum height of a block with a label, in pixels.
const LABEL_HEIGHT_MIN: f64 = 14.0;

pub struct TimelineRow {
    pub name: String,
    pub capacity: [u64; 2],
    /// The machine's state, if it takes no tasks.
    pub inactive_state: Option<&'static str>,
    pub drains_at: Option<Timestamp>,
    pub running: Vec<(BarHolder, Vec<Bar>)>,
    pub reserved: Option<ReservationBar>,
}

/// The job that holds or reserves a part of a machine.
pub struct BarHolder {
    /// The job's id and label; `None` for a job of another account.
    pub job: Option<(String, JobLabel)>,
    pub owner: Option<String>,
}

/// One task on one machine.
#[derive(Clone, Copy)]
pub struct Bar {
    pub from: Timestamp,
    pub until: Timestamp,
    pub is_estimate: bool,
    pub amounts: [u64; 2],
}

pub struct ReservationBar {
    pub holder: BarHolder,
    /// The bar that shows the reservation; `None` if the planner has no start time.
    pub bar: Option<Bar>,
}

impl BarHolder {
    fn chart_user(&self) -> ChartUser {
        if self.job.is_some() {
            ChartUser::from_owner(self.owner.as_deref())
        } else {
            ChartUser::Others
        }
    }

    fn name(&self) -> String {
        match (&self.job, &self.owner) {
            (Some((_, label)), Some(owner)) => format!("{label} ({owner})"),
            (Some((_, label)), None) => label.to_string(),
            (None, _) => "a job of another account".to_owned(),
        }
    }

    fn page_url(&self) -> Option<String> {
        self.job.as_ref().map(|(id, _)| link(&["jobs", id]))
    }
}

impl TimelineRow {
    fn bars(&self) -> impl Iterator<Item = &Bar> {
        self.running.iter().flat_map(|(_, bars)| bars)
    }

    fn reserved_from(&self) -> Option<Timestamp> {
        Some(self.reserved.as_ref()?.bar?.from)
    }
}

#[derive(Clone, Copy)]
pub struct Scale {
    now: Timestamp,
    pub ahead_ms: u64,
}

impl Scale {
    /// Chooses the time span named `span_name`, or else the shortest span that shows every
    /// reservation and the ends of half of the tasks.
    pub fn new(now: Timestamp, span_name: &str, rows: &[TimelineRow]) -> Scale {
        let mut ends: Vec<u64> =
            rows.iter().flat_map(TimelineRow::bars).map(|bar| bar.until.since_ms(now)).collect();
        ends.sort_unstable();
        let starts = rows
            .iter()
            .filter_map(TimelineRow::reserved_from)
            .map(|from| from.since_ms(now) / 3 * 4);
        let needed_ms = starts.chain(ends.get(ends.len() / 2).copied()).max().unwrap_or(0);

        let named = SPANS.into_iter().find(|(_, name)| *name == span_name);
        let span = named.or_else(|| SPANS.into_iter().find(|(ms, _)| *ms >= needed_ms));
        Scale { now, ahead_ms: span.unwrap_or(SPANS[SPANS.len() - 1]).0 }
    }

    fn x(self, at: Timestamp) -> f64 {
        let ahead = (at.0 as f64 - self.now.0 as f64) / self.ahead_ms as f64;
        (NOW_PERCENT + ahead * (100.0 - NOW_PERCENT)).clamp(0.0, 100.0)
    }
}

pub fn rows(rows: &[TimelineRow], scale: Scale) -> Markup {
    let mut cores: BTreeMap<ChartUser, u64> = BTreeMap::new();
    for (holder, bars) in rows.iter().flat_map(|row| &row.running) {
        *cores.entry(holder.chart_user()).or_default() +=
            bars.iter().map(|bar| bar.amounts[0]).sum::<u64>();
    }
    for reserved in rows.iter().filter_map(|row| row.reserved.as_ref()) {
        cores.entry(reserved.holder.chart_user()).or_default();
    }

    let mut owners: Vec<ChartUser> =
        cores.keys().filter(|user| **user != ChartUser::Others).cloned().collect();
    owners.sort_by_key(|user| Reverse(cores[user]));
    owners.truncate(COLORS);
    // Assign colours in name order, so that a user's colour stays the same when the usage ranking
    // changes.
    owners.sort();

    let painter = Painter { scale, owners };
    let others = (cores.len() > painter.owners.len()).then_some(&ChartUser::Others);
    // Colours need no legend if no job has an owner, as in a personal queue.
    let has_owners = cores.keys().any(|user| *user != ChartUser::Account);
    let step_ms = scale.ahead_ms / 4;

    html! {
        p.legend {
            @for user in painter.owners.iter().chain(others).filter(|_| has_owners) {
                span { span.swatch.(painter.color(user)) {} (user.name()) }
            }
            span.note { span.key {} "until its time limit" }
            span.note { span.key.estimate {} "estimated" }
            span.note { span.key.reserved {} "reserved" }
        }
        svg.patterns aria-hidden="true" {
            pattern #hatch width="7" height="7" patternUnits="userSpaceOnUse"
                patternTransform="rotate(45)"
            {
                line x1="3" x2="3" y2="7" {}
            }
        }
        div.ticks {
            span { "−" (age(step_ms)) }
            b { "now" }
            @for tick in 1..4 { span { "+" (age(step_ms * tick)) } }
        }
        @for row in rows { (painter.row(row)) }
    }
}

struct Painter {
    scale: Scale,
    owners: Vec<ChartUser>,
}

/// Tasks of one job that are drawn as one shape with one label.
struct TaskBlock<'a> {
    holder: &'a BarHolder,
    bars: Vec<Bar>,
    is_reserved: bool,
    /// The label is cut off here, where a reservation begins.
    label_until: f64,
}

impl Painter {
    fn color(&self, user: &ChartUser) -> String {
        color(self.owners.iter().position(|owner| owner == user).unwrap_or(COLORS), COLORS)
    }

    fn row(&self, row: &TimelineRow) -> Markup {
        html! {
            div.machine {
                h2 {
                    (row.name)
                    @if let Some(inactive_state) = row.inactive_state {
                        " "
                        (state(
                            if inactive_state == "lost" { "failed" } else { "waiting" },
                            inactive_state
                        ))
                    }
                }
                @for band in (0..BANDS.len()).filter(|band| row.capacity[*band] > 0) {
                    (self.band(row, band))
                }
                @if let Some(ReservationBar { holder, bar }) = &row.reserved {
                    p.note {
                        "Reserved for " a href=[holder.page_url()] { (holder.name()) }
                        @if let Some(bar) = bar {
                            " from " (planned_time(bar.from)) " until " (planned_time(bar.until))
                            @if bar.is_estimate { " (estimated)" }
                        } @else { ", which is waiting behind a task without a time limit" }
                    }
                }
                @if let Some(at) = row.drains_at {
                    p.note { "Will be drained at " (timestamp(at)) }
                }
            }
        }
    }

    /// Groups the running tasks. Tasks that outlast the reservation's start come first, so that the
    /// reservation fits below them.
    fn blocks<'a>(&self, row: &'a TimelineRow, band: usize) -> Vec<TaskBlock<'a>> {
        let start = row.reserved_from().unwrap_or(Timestamp::MAX);
        let mut blocks = Vec::new();
        for (holder, bars) in &row.running {
            let mut bars: Vec<Bar> =
                bars.iter().filter(|bar| bar.amounts[band] > 0).copied().collect();
            bars.sort_by_key(|bar| Reverse(bar.until));
            let kind = |bar: &Bar| (bar.until > start, bar.is_estimate);
            for bars in bars.chunk_by(|previous, next| kind(previous) == kind(next)) {
                let label_until = if bars[0].until > start { 100.0 } else { self.scale.x(start) };
                blocks.push(TaskBlock {
                    holder,
                    bars: bars.to_vec(),
                    is_reserved: false,
                    label_until,
                });
            }
        }

        blocks.sort_by_key(|block| Reverse(block.bars[0].until));
        blocks
    }

    fn band(&self, row: &TimelineRow, band: usize) -> Markup {
        let capacity = row.capacity[band];
        let used = row.bars().map(|bar| bar.amounts[band]).sum::<u64>();
        let height = (capacity as f64 / 1_000.0).clamp(2.0, 4.0) * UNIT_HEIGHT;
        // Scale by the larger of capacity and use: pools with Azure's VM sizes can overcommit a
        // machine.
        let pixels = |bar: &Bar| bar.amounts[band] as f64 * height / capacity.max(used) as f64;

        let mut top = 0.0;
        let mut shapes = Vec::new();
        for block in self.blocks(row, band) {
            shapes.push(self.block(&block, top, &pixels));
            top += block.bars.iter().map(pixels).sum::<f64>();
        }

        if let Some(ReservationBar { holder, bar: Some(bar) }) = &row.reserved
            && bar.amounts[band] > 0
            && self.scale.x(bar.from) < 100.0
        {
            let block =
                TaskBlock { holder, bars: vec![*bar], is_reserved: true, label_until: 100.0 };
            shapes.push(self.block(&block, height - pixels(bar), &pixels));
        }

        html! {
            span.note { (format_amount(used)) " of " (counted(capacity / 1_000, BANDS[band])) }
            svg.band height=(height) {
                @for shape in &shapes { (shape) }
                @if let Some(x) = row.drains_at.map(|at| self.scale.x(at)).filter(|x| *x < 100.0) {
                    line.drain x1=(percent(x)) x2=(percent(x)) y2="100%" {}
                }
                line x1=(percent(NOW_PERCENT)) x2=(percent(NOW_PERCENT)) y2="100%" {}
            }
        }
    }

    fn block(&self, block: &TaskBlock, top: f64, pixels: &dyn Fn(&Bar) -> f64) -> Markup {
        let scale = self.scale;
        let longest = block.bars[0];
        let name = block.holder.name();

        let rectangles: Vec<TaskRectangle> = block
            .bars
            .iter()
            .map(|bar| TaskRectangle {
                left: scale.x(bar.from),
                right: scale.x(bar.until),
                height: pixels(bar),
            })
            .collect();
        let height: f64 = rectangles.iter().map(|rectangle| rectangle.height).sum();
        let path = outline(&rectangles);
        let label_from = scale.x(longest.from).max(NOW_PERCENT);

        // Round up to whole minutes, so that most live updates need not resend the section.
        let time_left = duration(
            longest.until.since_ms(scale.now).div_ceil(MINUTE_MS).saturating_mul(MINUTE_MS),
        );

        html! {
            a.(self.color(&block.holder.chart_user()))
                .estimate[longest.is_estimate]
                .reserved[block.is_reserved]
                href=[block.holder.page_url()]
            {
                title {
                    (name) ": "
                    @if block.is_reserved { "reserved" } @else {
                        (counted(rectangles.len() as u64, "task"))
                        @if longest.is_estimate { ", about " } @else { ", at most " }
                        (time_left.trim_end_matches(" 0 s")) " left"
                    }
                }
                svg y=(format!("{top:.1}")) height="100" viewBox="0 0 100 100"
                    preserveAspectRatio="none"
                {
                    path d=(path) {}
                }
                @if block.is_reserved {
                    rect x=(percent(rectangles[0].left)) y=(format!("{top:.1}"))
                        width=(percent(rectangles[0].right - rectangles[0].left))
                        height=(format!("{height:.1}")) {}
                }
                @if height.round() >= LABEL_HEIGHT_MIN {
                    svg x=(percent(label_from))
                        width=(percent((block.label_until - label_from).max(0.0)))
                    {
                        text x="6" y=(format!("{:.0}", top + height / 2.0 + 4.0)) {
                            (name) @if rectangles.len() > 1 { " × " (rectangles.len()) }
                        }
                    }
                }
            }
        }
    }
}

fn percent(x: f64) -> String {
    format!("{x:.1}%")
}

/// A task's rectangle. The rectangles of a block lie below each other.
struct TaskRectangle {
    left: f64,
    right: f64,
    height: f64,
}

/// Returns the SVG path around the rectangles: down their right ends, and up their left ends.
fn outline(rectangles: &[TaskRectangle]) -> String {
    let down = rectangles.iter().map(|rectangle| (rectangle.right, rectangle.height));
    let up = rectangles.iter().rev().map(|rectangle| (rectangle.left, -rectangle.height));
    let edges: Vec<(f64, f64)> =
        down.chain(up).map(|(x, dy)| ((x * 10.0).round() / 10.0, dy)).collect();

    let mut path = format!("M{} 0", edges.last().map_or(0.0, |edge| edge.0));
    let mut y = 0.0;
    for run in edges
        .chunk_by(|previous, next| previous.0 == next.0 && (previous.1 > 0.0) == (next.1 > 0.0))
    {
        y += run.iter().map(|edge| edge.1).sum::<f64>();
        path += &format!("H{}V{y:.1}", run[0].0);
    }
    path + "Z"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_end_together_are_one_step() {
        let rectangles =
            [50.0, 50.01, 30.0].map(|right| TaskRectangle { left: 10.0, right, height: 7.0 });
        assert_eq!(outline(&rectangles), "M10 0H50V14.0H30V21.0H10V0.0Z");
    }

    #[test]
    fn times_outside_the_span_lie_on_its_edges() {
        let scale = Scale::new(Timestamp(10 * HOUR_MS), "4 h", &[]);
        let times = [0, 10 * HOUR_MS, 11 * HOUR_MS, u64::MAX].map(Timestamp);
        assert_eq!(times.map(|at| scale.x(at)), [0.0, 20.0, 40.0, 100.0]);
    }
}
