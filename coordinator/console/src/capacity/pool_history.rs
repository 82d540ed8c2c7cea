//! Charts a pool's tasks and nodes over the last hour, from the samples that autoscale formulas
//! read. Does no I/O.

use super::usage::chart::StackedChart;
use lote_core::autoscale::SAMPLE_INTERVAL_MS;
use lote_core::state::pools::autoscale::{PoolCounts, PoolSampleHistory};
use lote_types::model::Timestamp;
use maud::{Markup, html};

const COLUMN_COUNT: u64 = 3_600_000 / SAMPLE_INTERVAL_MS;

/// The colour class and the name of an area, and the count that it shows.
type Layer = (&'static str, &'static str, fn(&PoolCounts) -> u32);

const TASK_LAYERS: [Layer; 2] = [
    ("who-0", "running", |counts| counts.running),
    ("who-others", "waiting", |counts| counts.active),
];
const NODE_LAYERS: [Layer; 2] = [
    ("who-1", "usable", |counts| counts.usable),
    ("who-others", "not usable", |counts| {
        (counts.dedicated + counts.low_priority).saturating_sub(counts.usable)
    }),
];

pub fn render(history: &PoolSampleHistory, now: Timestamp) -> Markup {
    // The sample of this half minute may be about to be taken, which is no gap.
    let current_column = now.0 / SAMPLE_INTERVAL_MS;
    let is_sampled =
        history.0.last().is_some_and(|(at, _)| at.0 / SAMPLE_INTERVAL_MS >= current_column);
    let last_column = if is_sampled { current_column } else { current_column.saturating_sub(1) };

    let samples: Vec<(Timestamp, PoolCounts)> = (0..COLUMN_COUNT)
        .rev()
        .map(|age| {
            let at = Timestamp(last_column.saturating_sub(age) * SAMPLE_INTERVAL_MS);
            let found = history.0.binary_search_by_key(&at, |(sampled, _)| *sampled);
            (at, found.map(|index| history.0[index].1).unwrap_or_default())
        })
        .collect();

    let charts = [draw("Tasks", &TASK_LAYERS, &samples), draw("Nodes", &NODE_LAYERS, &samples)];
    html! {
        @if charts.iter().any(Option::is_some) {
            h2 { "The last hour" }
            div.side-by-side { @for chart in charts.iter().flatten() { (chart) } }
        }
    }
}

/// `None` if every count is zero.
fn draw(caption: &str, layers: &[Layer], samples: &[(Timestamp, PoolCounts)]) -> Option<Markup> {
    let thousandths = |counts: &PoolCounts| -> Vec<u64> {
        layers.iter().map(|(.., count)| u64::from(count(counts)) * 1_000).collect()
    };
    let columns: Vec<Vec<u64>> = samples.iter().map(|(_, counts)| thousandths(counts)).collect();

    let chart = StackedChart {
        caption,
        description: &format!("{caption} of the pool over the last hour"),
        layers: layers.iter().map(|(color, name, _)| ((*color).to_owned(), *name)).collect(),
        times: samples.iter().map(|(at, _)| *at).collect(),
        columns: &columns,
        known_peak: None,
        is_whole_number: true,
    };
    if chart.peak() == 0 {
        return None;
    }

    Some(html! {
        div {
            (chart.draw())
            p.note.legend {
                @for (color, name, _) in layers { span { span.swatch.(color) {} (name) } }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_hour_is_drawn() {
        let now = Timestamp(1_000 * SAMPLE_INTERVAL_MS + 7);
        let sample = |age: u64, active| {
            let counts = PoolCounts { active, running: 1, ..PoolCounts::default() };
            (Timestamp((1_000 - age) * SAMPLE_INTERVAL_MS), counts)
        };

        let history = PoolSampleHistory(vec![sample(120, 50), sample(119, 6), sample(0, 2)]);
        let drawn = render(&history, now).into_string();
        assert!(drawn.contains("Tasks, with a peak of <b>7</b>"), "{drawn}");
        assert!(!drawn.contains("Nodes"), "{drawn}");
        assert_eq!(render(&PoolSampleHistory::default(), now).into_string(), "");
    }
}
