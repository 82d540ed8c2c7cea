//! The usage page: each person's processor use over time, and the waiting jobs.

pub mod chart;
mod past_usage_charts;

pub use past_usage_charts::PastUsageCache;

use crate::PageRequest;
use crate::capacity::nodes;
use crate::format::{count, counted, timestamp};
use crate::job_status::wait_reasons::PageForecast;
use crate::layout::HtmlPage;
use crate::page_url::PageUrl;
use chart::{Chart, ChartResource};
use lote_types::model::{AccountId, NodeState};
use maud::{Markup, html};

/// How far back a chart goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UsagePeriod {
    Hour,
    Day,
    Week,
    Month,
}

impl UsagePeriod {
    const ALL: [(UsagePeriod, &'static str, &'static str); 4] = [
        (UsagePeriod::Hour, "hour", "1 hour"),
        (UsagePeriod::Day, "", "24 hours"),
        (UsagePeriod::Week, "week", "7 days"),
        (UsagePeriod::Month, "month", "30 days"),
    ];
}

/// Counts the busy slots, and all slots of the nodes that accept tasks.
async fn count_slots(request: &PageRequest, account: AccountId) -> (u64, u64) {
    let engine = &request.console.api.engine;
    let pools: Vec<_> =
        engine.read(|cluster| cluster.pools(account, None).map(|pool| pool.key).collect());

    let mut busy = 0;
    let mut total = 0;
    let scan = nodes::for_each_node(request, pools, |cluster, node| {
        if matches!(node.state, NodeState::Idle | NodeState::Running) {
            busy += u64::from(nodes::busy_slots(cluster, node));
            total += u64::from(node.slots);
        }
    });
    scan.await;

    (busy, total)
}

pub async fn page(request: &PageRequest, address: &PageUrl) -> HtmlPage {
    let period_name = address.get("over");
    let now = (request.console.api.clock)();
    let period = UsagePeriod::ALL
        .iter()
        .find(|(_, name, _)| *name == period_name)
        .map_or(UsagePeriod::Day, |(period, ..)| *period);
    let resource =
        if address.get("of") == "gpus" { ChartResource::Gpus } else { ChartResource::Cores };

    let account = request.visitor.caller.account;
    let (busy, total) = count_slots(request, account).await;
    let chart = match period {
        UsagePeriod::Hour | UsagePeriod::Day => {
            Ok(past_usage_charts::chart_by_minute(request, account, period, now))
        }
        UsagePeriod::Week | UsagePeriod::Month => {
            past_usage_charts::chart_by_day(request, account, period, now).await
        }
    };

    let head = html! {
        div.head {
            h1 { "Usage" }
            p.note {
                @if total > 0 {
                    (count(busy)) " of " (counted(total, "slot"))
                    @if total == 1 { " is busy" } @else { " are busy" }
                } @else {
                    "No node accepts tasks"
                }
            }
        }
    };

    let over_time = html! {
        nav.chips aria-label="How far back" {
            @for (option, name, text) in UsagePeriod::ALL {
                a href=(address.with(&[("over", name)]))
                    aria-current=[(option == period).then_some("true")]
                {
                    (text)
                }
            }
            @if resource == ChartResource::Gpus
                || chart.as_ref().is_ok_and(|chart| chart.has_usage(ChartResource::Gpus))
            {
                a href=(address.with(&[("of", "")]))
                    aria-current=[(resource == ChartResource::Cores).then_some("true")]
                {
                    "cores"
                }
                a href=(address.with(&[("of", "gpus")]))
                    aria-current=[(resource == ChartResource::Gpus).then_some("true")]
                {
                    "GPUs"
                }
            }
        }
        @match &chart {
            Ok(chart) => (render_chart(chart, period, resource)),
            Err(error) => p.warning { "Past usage cannot be read: " (error) },
        }
    };

    let waiting = PageForecast::new(request, now).table(None).await;
    HtmlPage::new("Usage", vec![("usage", head), ("over-time", over_time), ("waiting", waiting)])
}

fn render_chart(chart: &Chart, period: UsagePeriod, resource: ChartResource) -> Markup {
    let unit = if resource == ChartResource::Gpus { "GPU" } else { "Core" };
    let is_by_day = matches!(period, UsagePeriod::Week | UsagePeriod::Month);
    html! {
        (chart.draw(
            resource,
            &if is_by_day { format!("{unit} hours a day") } else { format!("{unit}s in use") }
        ))
        p.note {
            @if is_by_day {
                "Like " code { "lote usage" }
                ", the chart counts the resources that tasks asked for. Each task is counted on \
                 the day (UTC) on which it ended."
            } @else {
                "The chart counts the resources that running tasks asked for. A task that asked \
                 for slots counts as the corresponding fraction of its node."
                @if let Some(since) = chart.since {
                    " No data was recorded before " (timestamp(since)) "."
                }
            }
        }
        (chart.render_user_table(resource, if is_by_day { "Hours" } else { "Now" }))
    }
}
