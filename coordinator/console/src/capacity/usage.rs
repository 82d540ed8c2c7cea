//! The usage page: each person's processor use over time, and the waiting jobs.

pub mod chart;
mod past_usage_charts;

pub use past_usage_charts::PastUsageCache;

use crate::PageRequest;
use crate::format::{count, timestamp};
use crate::job_status::wait_reasons::PageForecast;
use crate::layout::HtmlPage;
use crate::page_url::PageUrl;
use chart::{Chart, ChartResource, format_amount};
use lote_coordinator::api::native::cluster::status::machine_cores;
use lote_core::state::{Cluster, HostRecord, HostState};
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

/// The cores of the machines that are not lost. Workers that share a machine count once.
fn count_cores(cluster: &Cluster) -> u64 {
    let cores = |hosts: Vec<&HostRecord>| {
        let live = hosts.into_iter().filter(|host| host.state != HostState::Lost);
        live.map(|host| u64::from(machine_cores(cluster, host))).max()
    };
    cluster.hosts_by_machine().filter_map(cores).sum()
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
    let busy = past_usage_charts::in_use_now(request, account, now).cores;
    let total = request.console.api.engine.read(count_cores);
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
                "Cores in use: " (format_amount(busy)) " · the machines have " (count(total))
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
                @if period == UsagePeriod::Day {
                    " Each column is the average of ten minutes. The peak is that of single \
                     minutes."
                }
                @if let Some(since) = chart.since {
                    " No data was recorded before " (timestamp(since)) "."
                }
            }
        }
        (chart.render_user_table(resource, if is_by_day { "Hours" } else { "Now" }))
    }
}
