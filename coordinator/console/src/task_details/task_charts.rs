//! Charts of an attempt's CPU, memory and GPU usage over time, against what it has reserved.

use crate::PageRequest;
use lote_api::task_details::task_history::{UsageFigures, UsageQuantity, UsageSummary};
use lote_coordinator::api::native::task_details::task_history::LocatedAttempt;
use lote_coordinator::node_files::HostFiles;
use lote_types::model::{UsageLevel, UsagePoint, UsageSeries};
use maud::{Markup, html};

/// The width and height of a drawing in its own units. The style sheet stretches it.
const SIZE: u64 = 1_000;
const LEVELS_MAX: u64 = 4;
const TICKS_MAX: u64 = 5;
/// The units of the time axis, each with its length and the numbers of it that make a round step.
const TIME_UNITS: [(&str, u64, &[u64]); 4] = [
    ("s", 1_000, &[2, 5, 10, 20, 30]),
    ("min", 60_000, &[1, 2, 5, 10, 20, 30]),
    ("h", 3_600_000, &[1, 2, 5, 10]),
    ("d", 86_400_000, &[1, 2, 5, 10, 20, 50, 100]),
];

/// Renders the charts of an attempt; nothing if it is too short to have any.
pub async fn render(request: &PageRequest, attempt: Option<&LocatedAttempt>) -> Markup {
    let Some((attempt, hosts)) = attempt.zip(request.app_data::<HostFiles>()) else {
        return html! {};
    };

    match attempt.usage(&request.console.api.engine, &hosts).await {
        Ok(Some(series)) => render_series(&series),
        Ok(None) => html! {},
        Err(reason) => html! { p.note { "This task has no charts, because " (reason) "." } },
    }
}

fn render_series(series: &UsageSeries) -> Markup {
    let figures = UsageSummary::of(std::slice::from_ref(series)).unwrap_or_default().figures;
    let time = TimeAxis::covering(series.length_ms());

    html! {
        div.head {
            h2 { "Usage over time" }
            p.legend {
                span.note { span.key.mean {} "mean" }
                span.note { span.key.peak {} "peak" }
                @if figures.iter().any(|figures| figures.limit.is_some()) {
                    span.note { span.key.limit {} "reserved" }
                }
            }
        }
        div.task-charts {
            @for figures in &figures { (render_chart(series, figures, &time)) }
        }
    }
}

fn render_chart(series: &UsageSeries, figures: &UsageFigures, time: &TimeAxis) -> Markup {
    let quantity = figures.quantity;
    let values = ValueAxis::covering(quantity, figures.peak.max(figures.limit.unwrap_or(0)));
    let runs = |value: fn(UsageLevel) -> Option<u64>| {
        step_lines(series, time, |point| Some(values.y(value(quantity.level(point))?)))
    };

    let means = runs(UsageLevel::mean);
    let area: String =
        means.iter().map(|(x, steps)| format!("M{x} {SIZE}{steps}V{SIZE}Z")).collect();
    let peaks = runs(|level| level.mean().map(|_| level.peak));
    // The line starts at its first value, and not at the axis.
    let line: String = peaks.iter().map(|(x, steps)| format!("M{x} {}", &steps[1..])).collect();

    html! {
        figure.over-time data-quantity=(quantity.label()) {
            figcaption { b { (quantity.label()) } " " (figures.describe()) }
            div.levels {
                @for level in (1..=values.levels).rev() {
                    span { (quantity.format(values.step.saturating_mul(level))) }
                }
            }
            svg viewBox=(format!("0 0 {SIZE} {SIZE}")) preserveAspectRatio="none" role="img"
                aria-label=(format!("{} over time: {}", quantity.label(), figures.describe()))
            {
                @for level in 1..=values.levels {
                    @let y = values.y(values.step.saturating_mul(level));
                    path.grid d=(format!("M0 {y}H{SIZE}")) {}
                }
                path.mean d=(area) {}
                path.peak d=(line) {}
                @if let Some(limit) = figures.limit {
                    path.limit d=(format!("M0 {}H{SIZE}", values.y(limit))) {}
                }
            }
            div.ticks {
                @for tick in 0..time.ticks { span { (tick * time.step) " " (time.unit) } }
            }
        }
    }
}

/// Returns each unbroken run of measured points as its left end and its SVG steps, such as
/// `V500H10V400H20`.
fn step_lines(
    series: &UsageSeries,
    time: &TimeAxis,
    y: impl Fn(&UsagePoint) -> Option<u64>,
) -> Vec<(u64, String)> {
    let mut lines: Vec<(u64, String)> = Vec::new();
    let mut is_unbroken = false;
    let mut from_ms = 0_u64;

    for point in &series.points {
        let until_ms = from_ms.saturating_add(point.length_ms);
        let step = y(point).map(|y| format!("V{y}H{}", time.x(until_ms)));
        match (&step, lines.last_mut()) {
            (Some(step), Some((_, steps))) if is_unbroken => steps.push_str(step),
            (Some(step), _) => lines.push((time.x(from_ms), step.clone())),
            (None, _) => {}
        }
        is_unbroken = step.is_some();
        from_ms = until_ms;
    }
    lines
}

/// Scales `value` to the drawing, in which `full` takes the whole size.
fn scale(value: u64, full: u64) -> u64 {
    (value.saturating_mul(SIZE) / full.max(1)).min(SIZE)
}

#[derive(Debug, PartialEq)]
struct TimeAxis {
    unit: &'static str,
    /// The distance between two ticks, in the unit.
    step: u64,
    ticks: u64,
    length_ms: u64,
}

impl TimeAxis {
    fn covering(length_ms: u64) -> TimeAxis {
        let mut axis = TimeAxis { unit: "", step: 0, ticks: 0, length_ms };
        for (unit, unit_ms, steps) in TIME_UNITS {
            for &step in steps {
                let needed = length_ms.div_ceil(step * unit_ms);
                let ticks = needed.clamp(1, TICKS_MAX);
                axis = TimeAxis { unit, step, ticks, length_ms: ticks * step * unit_ms };
                if needed <= TICKS_MAX {
                    return axis;
                }
            }
        }
        axis
    }

    fn x(&self, at_ms: u64) -> u64 {
        scale(at_ms, self.length_ms)
    }
}

#[derive(Debug, PartialEq)]
struct ValueAxis {
    step: u64,
    levels: u64,
}

impl ValueAxis {
    fn covering(quantity: UsageQuantity, max: u64) -> ValueAxis {
        let (smallest_step, max) = match quantity {
            UsageQuantity::CpuPercent => (50, max.max(100)),
            UsageQuantity::GpuPercent => (50, 100),
            UsageQuantity::MemoryMib | UsageQuantity::GpuMemoryMib => (1, max.max(1)),
        };

        let mut step: u64 = smallest_step;
        while max.div_ceil(step) > LEVELS_MAX {
            step *= 2;
        }
        ValueAxis { step, levels: max.div_ceil(step) }
    }

    fn y(&self, value: u64) -> u64 {
        SIZE - scale(value, self.step.saturating_mul(self.levels))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{GpuUsage, UsageSample};

    #[test]
    fn axes_have_round_steps() {
        let time = |seconds: u64| {
            let TimeAxis { unit, step, ticks, .. } = TimeAxis::covering(seconds * 1_000);
            format!("{ticks} x {step} {unit}")
        };
        assert_eq!(
            [11, 61, 7_200, 400_000].map(time),
            ["3 x 5 s", "4 x 20 s", "4 x 30 min", "5 x 1 d"]
        );

        let values = ValueAxis::covering;
        assert_eq!(values(UsageQuantity::CpuPercent, 0), ValueAxis { step: 50, levels: 2 });
        assert_eq!(values(UsageQuantity::CpuPercent, 790), ValueAxis { step: 200, levels: 4 });
        assert_eq!(values(UsageQuantity::MemoryMib, 5_000), ValueAxis { step: 2_048, levels: 3 });
    }

    #[test]
    fn a_period_without_a_measurement_is_a_gap() {
        let mut series = UsageSeries::default();
        for (at_ms, load_percent) in [(2_000, Some(100)), (4_000, None), (10_000, Some(50))] {
            let gpus = [GpuUsage { load_percent, ..GpuUsage::default() }];
            series.add(UsageSample { at_ms, gpus: &gpus, ..UsageSample::default() });
        }

        let html = render_series(&series).into_string();
        assert!(html.contains(r#"class="peak" d="M0 0H200M400 500H1000""#), "{html}");
        assert!(!html.contains("GPU memory"));
    }
}
