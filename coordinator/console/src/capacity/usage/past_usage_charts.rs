//! Charts of past usage per user: from samples for the last day, and from the records that
//! `lote usage` reads for longer spans.

use super::UsagePeriod;
use super::chart::{Amount, Chart, ChartColumn, ChartUser, UsageByUser};
use crate::PageRequest;
use actix_web::web;
use lote_coordinator::api::native::capacity::usage::by_day;
use lote_core::state::people::usage_ledger::{Day, UsageTotals};
use lote_core::state::people::usage_samples::{RETENTION_MINUTES, UsageSample, minute};
use lote_types::model::{AccountId, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const MINUTE_MS: u64 = 60_000;
/// Time after the end of a day by which every coordinator has that day's complete usage.
const SETTLED_MS: u64 = 10 * MINUTE_MS;

fn minute_start(minute: u32) -> Timestamp {
    Timestamp(u64::from(minute) * MINUTE_MS)
}

fn usage_in_sample(sample: &UsageSample) -> UsageByUser {
    let people =
        sample.people.iter().map(|(name, work)| (ChartUser::from_owner(name.as_deref()), *work));
    let people = people.chain([(ChartUser::Others, sample.others)]);
    people
        .map(|(user, work)| (user, Amount { cores: work.millicores, gpus: work.gpus * 1_000 }))
        .collect()
}

fn total_in_sample(sample: &UsageSample) -> Amount {
    let mut total = Amount::default();
    usage_in_sample(sample).into_values().for_each(|amount| total.add(amount));
    total
}

/// What the account's running tasks have asked for.
pub fn in_use_now(request: &PageRequest, account: AccountId, now: Timestamp) -> Amount {
    let samples = request.console.api.engine.read(|cluster| cluster.usage_by_minute(account, now));
    samples.at(minute(now).saturating_add(1)).map(total_in_sample).unwrap_or_default()
}

/// The chart of the last hour in one-minute columns, or of the last day in ten-minute columns.
pub fn chart_by_minute(
    request: &PageRequest,
    account: AccountId,
    period: UsagePeriod,
    now: Timestamp,
) -> Chart {
    let (minutes, column_minutes) =
        if period == UsagePeriod::Hour { (60, 1) } else { (RETENTION_MINUTES, 10) };
    let samples = request.console.api.engine.read(|cluster| cluster.usage_by_minute(account, now));
    let current_minute = minute(now).saturating_add(1);
    let until = current_minute.next_multiple_of(column_minutes);

    let column = |from: u32| {
        let mut people = UsageByUser::new();
        let sampled_minutes = from + 1..=(from + column_minutes).min(current_minute);
        let count = sampled_minutes.clone().count().max(1) as u64;
        for (user, amount) in
            sampled_minutes.filter_map(|minute| samples.at(minute)).flat_map(usage_in_sample)
        {
            people.entry(user).or_default().add(amount);
        }
        for amount in people.values_mut() {
            *amount = Amount { cores: amount.cores / count, gpus: amount.gpus / count };
        }
        ChartColumn { from: minute_start(from), people }
    };

    let shown_minutes = until.saturating_sub(minutes) + 1..=current_minute;
    let totals = shown_minutes.filter_map(|minute| samples.at(minute)).map(total_in_sample);
    let peak = totals.fold(Amount::default(), Amount::max_of_each);

    let column_starts = (until.saturating_sub(minutes)..until).step_by(column_minutes as usize);
    Chart {
        columns: column_starts.map(column).collect(),
        columns_per_row: if period == UsagePeriod::Hour { 5 } else { 6 },
        is_by_day: false,
        peak: Some(peak),
        sums: samples.at(current_minute).map(usage_in_sample).unwrap_or_default(),
        since: samples
            .since()
            .filter(|since| *since > until.saturating_sub(minutes))
            .map(minute_start),
    }
}

type UsageByDay = BTreeMap<(Day, Option<String>), UsageTotals>;

/// Per-account cache of the usage on finished days, with the first unfinished day as its key. Open
/// pages need this data repeatedly.
#[derive(Default)]
pub struct PastUsageCache(Mutex<BTreeMap<AccountId, (Day, Arc<UsageByDay>)>>);

/// The chart of the last week or month, with one column per day.
pub async fn chart_by_day(
    request: &PageRequest,
    account: AccountId,
    period: UsagePeriod,
    now: Timestamp,
) -> Result<Chart, String> {
    const KEPT: u32 = 30;
    let engine = request.console.api.engine.clone();
    let past = Arc::clone(&request.console.past_usage);
    let today = Day::of(now);
    let first_open_day = Day::of(Timestamp(now.0.saturating_sub(SETTLED_MS)));

    let lookup = web::block(move || {
        let cached = past
            .0
            .lock()
            .get(&account)
            .filter(|(day, _)| *day == first_open_day)
            .map(|(_, days)| Arc::clone(days));
        let finished = match cached {
            Some(days) => days,
            None => {
                let mut days =
                    by_day(&engine, account, Day(first_open_day.0.saturating_sub(KEPT)))?;
                days.retain(|(day, _), _| *day < first_open_day);
                let days = Arc::new(days);
                past.0.lock().insert(account, (first_open_day, Arc::clone(&days)));
                days
            }
        };
        Ok::<_, String>((finished, by_day(&engine, account, first_open_day)?))
    });
    let (finished, latest) = lookup.await.map_err(|error| error.to_string())??;

    let first = Day(today.0.saturating_sub(if period == UsagePeriod::Week { 6 } else { KEPT - 1 }));
    let mut columns: BTreeMap<Day, UsageByUser> =
        (first.0..=today.0).map(|day| (Day(day), UsageByUser::new())).collect();
    let mut sums = UsageByUser::new();
    for ((day, owner), spent) in finished.iter().chain(&latest) {
        let Some(people) = columns.get_mut(day) else { continue };
        // Round up, so that users with very little usage still appear.
        let hours =
            Amount { cores: spent.core_us.div_ceil(3_600_000), gpus: spent.gpu_ms.div_ceil(3_600) };
        for people in [people, &mut sums] {
            people.entry(ChartUser::from_owner(owner.as_deref())).or_default().add(hours);
        }
    }

    let columns =
        columns.into_iter().map(|(day, people)| ChartColumn { from: day.begins(), people });
    Ok(Chart {
        columns: columns.collect(),
        columns_per_row: 1,
        is_by_day: true,
        sums,
        ..Chart::default()
    })
}
