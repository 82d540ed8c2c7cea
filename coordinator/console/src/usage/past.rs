//! Charts of past usage per user: from samples for the last day, and from the records that
//! `lote usage` reads for longer spans.

use super::Span;
use super::chart::{Amount, Chart, Column, People, Who};
use crate::PageRequest;
use actix_web::web;
use lote_coordinator::api::native::usage::by_day;
use lote_core::state::people::ledger::{Day, UsageTotals};
use lote_core::state::people::samples::{KEPT_MINUTES, Sample, minute};
use lote_types::model::{AccountId, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const MINUTE_MS: u64 = 60_000;
/// Time after the end of a day by which every coordinator has that day's complete usage.
const SETTLED_MS: u64 = 10 * MINUTE_MS;

fn time(minute: u32) -> Timestamp {
    Timestamp(u64::from(minute) * MINUTE_MS)
}

fn of_sample(sample: &Sample) -> People {
    let people = sample.people.iter().map(|(name, work)| (Who::of(name.as_deref()), *work));
    let people = people.chain([(Who::Others, sample.others)]);
    people
        .map(|(who, work)| (who, Amount { cores: work.millicores, gpus: work.gpus * 1_000 }))
        .collect()
}

/// The chart of the last hour in one-minute columns, or of the last day in ten-minute columns.
pub fn latest(ask: &PageRequest, account: AccountId, span: Span, now: Timestamp) -> Chart {
    let (minutes, each) = if span == Span::Hour { (60, 1) } else { (KEPT_MINUTES, 10) };
    let ran = ask.console.api.engine.read(|cluster| cluster.ran(account, now));
    let present = minute(now).saturating_add(1);
    let until = present.next_multiple_of(each);

    let column = |from: u32| {
        let mut people = People::new();
        let full = from + 1..=(from + each).min(present);
        let count = full.clone().count().max(1) as u64;
        for (who, amount) in full.filter_map(|minute| ran.at(minute)).flat_map(of_sample) {
            people.entry(who).or_default().add(amount);
        }
        for amount in people.values_mut() {
            *amount = Amount { cores: amount.cores / count, gpus: amount.gpus / count };
        }
        Column { from: time(from), people }
    };

    let begins = (until.saturating_sub(minutes)..until).step_by(each as usize);
    Chart {
        columns: begins.map(column).collect(),
        together: if span == Span::Hour { 5 } else { 6 },
        sums: ran.at(present).map(of_sample).unwrap_or_default(),
        since: ran.since().filter(|since| *since > until.saturating_sub(minutes)).map(time),
    }
}

type Days = BTreeMap<(Day, Option<String>), UsageTotals>;

/// Per-account cache of the usage on finished days, with the first unfinished day as its key. Open
/// pages need this data repeatedly.
#[derive(Default)]
pub struct PastUsageCache(Mutex<BTreeMap<AccountId, (Day, Arc<Days>)>>);

/// The chart of the last week or month, with one column per day.
pub async fn days(
    ask: &PageRequest,
    account: AccountId,
    span: Span,
    now: Timestamp,
) -> Result<Chart, String> {
    const KEPT: u32 = 30;
    let engine = ask.console.api.engine.clone();
    let past = Arc::clone(&ask.console.past);
    let today = Day::of(now);
    let open = Day::of(Timestamp(now.0.saturating_sub(SETTLED_MS)));

    let found = web::block(move || {
        let known = past
            .0
            .lock()
            .get(&account)
            .filter(|(day, _)| *day == open)
            .map(|(_, days)| Arc::clone(days));
        let over = match known {
            Some(days) => days,
            None => {
                let mut days = by_day(&engine, account, Day(open.0.saturating_sub(KEPT)))?;
                days.retain(|(day, _), _| *day < open);
                let days = Arc::new(days);
                past.0.lock().insert(account, (open, Arc::clone(&days)));
                days
            }
        };
        Ok::<_, String>((over, by_day(&engine, account, open)?))
    });
    let (over, latest) = found.await.map_err(|error| error.to_string())??;

    let first = Day(today.0.saturating_sub(if span == Span::Week { 6 } else { KEPT - 1 }));
    let mut columns: BTreeMap<Day, People> =
        (first.0..=today.0).map(|day| (Day(day), People::new())).collect();
    let mut sums = People::new();
    for ((day, owner), spent) in over.iter().chain(&latest) {
        let Some(people) = columns.get_mut(day) else { continue };
        // Round up, so that users with very little usage still appear.
        let hours =
            Amount { cores: spent.core_us.div_ceil(3_600_000), gpus: spent.gpu_ms.div_ceil(3_600) };
        for people in [people, &mut sums] {
            people.entry(Who::of(owner.as_deref())).or_default().add(hours);
        }
    }

    let columns = columns.into_iter().map(|(day, people)| Column { from: day.begins(), people });
    Ok(Chart { columns: columns.collect(), together: 1, sums, since: None })
}
