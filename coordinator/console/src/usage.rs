//! The usage page: each person's processor use over time, and the waiting jobs.

pub mod chart;
mod past;

pub use past::PastUsageCache;

use super::address::Address;
use super::layout::Page;
use super::waiting::Outlook;
use super::words::{count, counted, moment};
use super::{PageRequest, nodes};
use chart::{Chart, Of};
use lote_types::model::{AccountId, NodeState};
use maud::{Markup, html};

/// How far back a chart goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Span {
    Hour,
    Day,
    Week,
    Month,
}

impl Span {
    const ALL: [(Span, &'static str, &'static str); 4] = [
        (Span::Hour, "hour", "1 hour"),
        (Span::Day, "", "24 hours"),
        (Span::Week, "week", "7 days"),
        (Span::Month, "month", "30 days"),
    ];
}

/// Counts the busy slots, and all slots of the nodes that accept tasks.
async fn slots(ask: &PageRequest, account: AccountId) -> (u64, u64) {
    let engine = &ask.console.api.engine;
    let pools: Vec<_> =
        engine.read(|cluster| cluster.pools(account, None).map(|pool| pool.key).collect());

    let mut busy = 0;
    let mut all = 0;
    let looking = nodes::each(ask, pools, |cluster, node| {
        if matches!(node.state, NodeState::Idle | NodeState::Running) {
            // In a pool of machines, a slot is a core, so count the cores that tasks have claimed.
            let machine =
                cluster.machine_of(node.host).filter(|_| cluster.is_of_machines(node.pool));
            let claimed =
                machine.map_or(0, |(has, free)| has.minus(&free).cores).min(node.slots.into());
            busy += u64::from(cluster.node_load(node.key).slots().max(claimed));
            all += u64::from(node.slots);
        }
    });
    looking.await;

    (busy, all)
}

pub async fn page(ask: &PageRequest, address: &Address) -> Page {
    let wanted = address.get("over");
    let now = (ask.console.api.clock)();
    let span =
        Span::ALL.iter().find(|(_, name, _)| *name == wanted).map_or(Span::Day, |(span, ..)| *span);
    let of = if address.get("of") == "gpus" { Of::Gpus } else { Of::Cores };

    let account = ask.visitor.caller.account;
    let (busy, all) = slots(ask, account).await;
    let chart = match span {
        Span::Hour | Span::Day => Ok(past::latest(ask, account, span, now)),
        Span::Week | Span::Month => past::days(ask, account, span, now).await,
    };

    let head = html! {
        div.head {
            h1 { "Usage" }
            p.note {
                @if all > 0 { (count(busy)) " of " (counted(all, "slot")) @if all == 1 { " is busy" } @else { " are busy" } } @else { "No node takes tasks" }
            }
        }
    };

    let over_time = html! {
        nav.chips aria-label="How far back" {
            @for (one, name, text) in Span::ALL {
                a href=(address.with(&[("over", name)])) aria-current=[(one == span).then_some("true")] { (text) }
            }
            @if of == Of::Gpus || chart.as_ref().is_ok_and(|chart| chart.has(Of::Gpus)) {
                a href=(address.with(&[("of", "")])) aria-current=[(of == Of::Cores).then_some("true")] { "cores" }
                a href=(address.with(&[("of", "gpus")])) aria-current=[(of == Of::Gpus).then_some("true")] { "GPUs" }
            }
        }
        @match &chart {
            Ok(chart) => (shown(chart, span, of)),
            Err(why) => p.warning { "Past usage cannot be read: " (why) },
        }
    };

    let waiting = Outlook::new(ask, now).table(None).await;
    Page::new("Usage", vec![("usage", head), ("over-time", over_time), ("waiting", waiting)])
}

fn shown(chart: &Chart, span: Span, of: Of) -> Markup {
    let word = if of == Of::Gpus { "GPU" } else { "Core" };
    let is_by_day = matches!(span, Span::Week | Span::Month);
    html! {
        (chart.draw(of, &if is_by_day { format!("{word} hours a day") } else { format!("{word}s in use") }))
        p.note {
            @if is_by_day {
                "As " code { "lote usage" } " counts them: what tasks asked for, on the day on which they ended, by UTC."
            } @else {
                "The chart counts the resources that running tasks asked for; a slot counts as its share of the node."
                @if let Some(since) = chart.since { " Nothing is known of the time before " (moment(since)) "." }
            }
        }
        (chart.people(of, if is_by_day { "Hours" } else { "Now" }))
    }
}
