//! `/lote/usage`: resource usage reports. `/lote/turns`: each user's recent usage, which decides
//! the fair-share order. Signed like a Batch request.

use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::{Principal, Right};
use crate::clock;
use crate::engine::Engine;
use actix_web::web;
use lote_api::capacity::usage::{
    FairShare, FairShareChange, PersonShare, UsageGroup, UsageLine, UsageReport,
};
use lote_api::routes;
use lote_core::state::people::fair_share::PersonUsage;
use lote_core::state::people::recent_usage::FairShareRules;
use lote_core::state::people::usage_ledger::{Day, UsageLedgerEntry, UsageLedgerPage, UsageTotals};
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Cluster};
use lote_types::model::{AccountId, JobKey, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of lines in one response.
const LINES_MAX: usize = 10_000;
/// Maximum number of attempts to read a page of stored usage entries. A new page reaches the disk a
/// moment after the cluster state lists it.
const PAGE_READ_ATTEMPTS_MAX: u32 = 200;
const PAGE_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .serve(routes::USAGE, RouteAccess::May(Right::See), get_usage)
        .serve(routes::FAIR_SHARE, RouteAccess::May(Right::See), get_fair_share)
        .serve(routes::SET_FAIR_SHARE, RouteAccess::Operator, set_fair_share);
}

/// The dimension by which usage is grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupBy {
    Person,
    Pool,
    Job,
    Day,
    Account,
}

impl GroupBy {
    const ALL: [(&'static str, GroupBy); 5] = [
        ("person", GroupBy::Person),
        ("pool", GroupBy::Pool),
        ("job", GroupBy::Job),
        ("day", GroupBy::Day),
        ("account", GroupBy::Account),
    ];

    fn as_str(self) -> &'static str {
        Self::ALL.iter().find(|(_, by)| *by == self).map_or("", |(name, _)| *name)
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum UsageGroupKey {
    Person(Option<String>),
    Pool(String),
    Job(JobKey),
    /// Reversed, so that the newest day sorts first.
    Day(Reverse<Day>),
    Account(String),
}

/// One line of a report. When grouping by job, `job` holds the job's id, owner and pool.
#[derive(Debug, Default)]
struct UsageGroupTotals {
    spent: UsageTotals,
    job: Option<(String, Option<String>, String)>,
}

#[derive(Debug)]
struct UsageAggregator {
    by: GroupBy,
    since: Day,
    lines: BTreeMap<UsageGroupKey, UsageGroupTotals>,
}

impl UsageAggregator {
    fn add(&mut self, account: &str, entry: UsageLedgerEntry) {
        if entry.day < self.since {
            return;
        }

        let UsageLedgerEntry { day, key, job, owner, pool, spent } = entry;
        let line = match self.by {
            GroupBy::Person => self.lines.entry(UsageGroupKey::Person(owner)).or_default(),
            GroupBy::Pool => self.lines.entry(UsageGroupKey::Pool(pool)).or_default(),
            GroupBy::Day => self.lines.entry(UsageGroupKey::Day(Reverse(day))).or_default(),
            GroupBy::Account => {
                self.lines.entry(UsageGroupKey::Account(account.to_owned())).or_default()
            }
            GroupBy::Job => {
                let line = self.lines.entry(UsageGroupKey::Job(key)).or_default();
                line.job = Some((job, owner, pool));
                line
            }
        };
        line.spent.add(&spent);
    }

    /// The lines, highest usage first (by day: newest first), and the number of lines left out.
    fn into_lines(self) -> (Vec<UsageLine>, usize) {
        let mut lines: Vec<(UsageGroupKey, UsageGroupTotals)> = self.lines.into_iter().collect();
        if self.by != GroupBy::Day {
            lines.sort_by_key(|(_, line)| {
                Reverse((line.spent.core_us, line.spent.gpu_ms, line.spent.tasks))
            });
        }

        let omitted = lines.len().saturating_sub(LINES_MAX);
        (lines.into_iter().take(LINES_MAX).map(usage_line).collect(), omitted)
    }
}

fn usage_line(
    (key, UsageGroupTotals { spent, job }): (UsageGroupKey, UsageGroupTotals),
) -> UsageLine {
    let group = match key {
        UsageGroupKey::Person(person) => UsageGroup::Person { person },
        UsageGroupKey::Pool(pool) => UsageGroup::Pool { pool },
        UsageGroupKey::Day(Reverse(day)) => UsageGroup::Day { day: format_day(day) },
        UsageGroupKey::Account(account) => UsageGroup::Account { account },
        UsageGroupKey::Job(number) => {
            let (job, person, pool) = job.unwrap_or_default();
            UsageGroup::Job { number: number.0, job, person, pool }
        }
    };

    UsageLine {
        tasks: spent.tasks,
        failures: spent.failures,
        core_seconds: spent.core_us / 1_000_000,
        gpu_seconds: spent.gpu_ms / 1_000,
        cpu_seconds: spent.cpu_ms / 1_000,
        peak_memory_mib: spent.peak_mib,
        group,
    }
}

/// Formats a day like `2026-12-01`.
fn format_day(day: Day) -> String {
    day.begins().to_string().chars().take_while(|character| *character != 'T').collect()
}

#[derive(Debug, Deserialize)]
struct UsageQuery {
    #[serde(default)]
    by: String,
    #[serde(default)]
    since: String,
}

impl UsageQuery {
    fn parse(&self, today: Day) -> Result<(GroupBy, Day), Error> {
        let invalid = |reason: String| Error::new(Code::InvalidQueryParameterValue).because(reason);
        let by = match self.by.as_str() {
            "" => GroupBy::Person,
            by => GroupBy::ALL.iter().find(|(name, _)| *name == by).map(|(_, by)| *by).ok_or_else(
                || {
                    invalid(format!(
                        "`by={by}` is not valid; use person, pool, job, day or account."
                    ))
                },
            )?,
        };

        let first = today.first_kept();
        if self.since.is_empty() {
            return Ok((by, first));
        }

        let time = Timestamp::parse(&self.since)
            .or_else(|| Timestamp::parse(&format!("{}T00:00:00Z", self.since)));
        let time = time.ok_or_else(|| {
            invalid(format!("`since={}` is not a date such as 2026-12-01.", self.since))
        })?;
        Ok((by, Day::of(time).max(first)))
    }
}

async fn get_usage(
    caller: BatchCaller,
    query: web::Query<UsageQuery>,
    api: web::Data<BatchApi>,
) -> Result<UsageReport, Error> {
    let (by, since) = query.parse(Day::of((api.clock)()))?;

    let accounts = api.engine.read(|cluster| reported_accounts(cluster, &caller, by));
    let engine = api.engine.clone();
    let found = web::block(move || aggregate(&engine, &accounts, by, since)).await;
    let (lines, omitted) = match found {
        Ok(Ok(aggregator)) => aggregator.into_lines(),
        Ok(Err(reason)) => return Err(Error::new(Code::InternalError).because(reason)),
        Err(error) => return Err(Error::new(Code::InternalError).because(error.to_string())),
    };

    Ok(UsageReport {
        by: by.as_str().to_owned(),
        since: format_day(since),
        usage: lines,
        left: omitted,
    })
}

/// The ids and names of the accounts that a report covers. Only an operator sees other accounts.
fn reported_accounts(
    cluster: &Cluster,
    caller: &BatchCaller,
    by: GroupBy,
) -> Vec<(AccountId, String)> {
    let covers_all = by == GroupBy::Account
        && caller.who(cluster) == Principal::Operator
        && !caller.has_selected_account();
    let covered = cluster.accounts().filter(|(id, _)| covers_all || *id == caller.account);
    covered.map(|(id, account)| (id, account.name.clone())).collect()
}

/// Sums all entries from day `since` on. May block, so call it on a blocking thread.
fn aggregate(
    engine: &Engine,
    accounts: &[(AccountId, String)],
    by: GroupBy,
    since: Day,
) -> Result<UsageAggregator, String> {
    let mut aggregator = UsageAggregator { by, since, lines: BTreeMap::new() };
    for (account, name) in accounts {
        for_each_entry(engine, *account, since, |entry| aggregator.add(name, entry))?;
    }
    Ok(aggregator)
}

/// Calls `visit` for the in-memory entries and for those on stored pages. A page may also hold
/// entries from before `since`.
fn for_each_entry(
    engine: &Engine,
    account: AccountId,
    since: Day,
    mut visit: impl FnMut(UsageLedgerEntry),
) -> Result<(), String> {
    let (open, pages) = engine.read(|cluster| cluster.spent_since(account, since));
    open.into_iter().for_each(&mut visit);
    for number in pages {
        // A page that is gone by now has expired; skip it.
        let page = read_page(engine, account, number)?;
        page.into_iter().flat_map(|page| page.0).for_each(&mut visit);
    }
    Ok(())
}

/// Usage per day and user, from day `since` on. May block, so call it on a blocking thread.
pub fn by_day(
    engine: &Engine,
    account: AccountId,
    since: Day,
) -> Result<BTreeMap<(Day, Option<String>), UsageTotals>, String> {
    let mut days: BTreeMap<(Day, Option<String>), UsageTotals> = BTreeMap::new();
    for_each_entry(engine, account, since, |entry| {
        if entry.day >= since {
            days.entry((entry.day, entry.owner)).or_default().add(&entry.spent);
        }
    })?;
    Ok(days)
}

fn read_page(
    engine: &Engine,
    account: AccountId,
    number: u32,
) -> Result<Option<UsageLedgerPage>, String> {
    let key = keys::ledger_page_entries(account, number);
    for _ in 0..PAGE_READ_ATTEMPTS_MAX {
        if let Some(row) = engine.cold(&key).map_err(|error| error.to_string())? {
            return UsageLedgerPage::decode(&row).map(Some).map_err(|error| error.to_string());
        }
        if !engine.read(|cluster| cluster.has_ledger_page(account, number)) {
            return Ok(None);
        }
        std::thread::sleep(PAGE_RETRY_INTERVAL);
    }
    Err(format!("page {number} of the usage records is missing"))
}

fn person_share(usage: &PersonUsage) -> PersonShare {
    PersonShare {
        person: usage.person.as_deref().map(str::to_owned),
        core_seconds: usage.used / 1_000_000,
        cores: usage.has.millicores as f64 / 1_000.0,
        gpus: usage.has.gpus,
    }
}

async fn get_fair_share(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
) -> Result<FairShare, Error> {
    let (rules, people) = api
        .engine
        .read(|cluster| (cluster.fair_share_rules(), cluster.people(account, clock::wall())));
    Ok(FairShare {
        half_life_hours: rules.half_life_hours,
        gpu_cores: rules.gpu_cores,
        people: people.iter().map(person_share).collect(),
    })
}

async fn set_fair_share(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
    batch::SignedJson(change): batch::SignedJson<FairShareChange>,
) -> Result<Value, Error> {
    let old = api.engine.read(|cluster| cluster.fair_share_rules());
    let rules = FairShareRules {
        half_life_hours: change.half_life_hours.unwrap_or(old.half_life_hours),
        gpu_cores: change.gpu_cores.unwrap_or(old.gpu_cores),
    };

    let answer = json!({ "halfLifeHours": rules.half_life_hours, "gpuCores": rules.gpu_cores });
    api.engine.propose(account, Action::TurnsSet { rules }).await??;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sled_store::{MemoryStore, RowStore};
    use lote_core::state::ROW_VERSION;
    use lote_core::state::testing::{ACCOUNT, World};
    use lote_types::protocol::codec;
    use serde_json::Value;
    use std::sync::Arc;

    fn entry(n: u32) -> UsageLedgerEntry {
        let owner = ["anna", "ben"].get(n as usize % 3).map(|name| (*name).to_owned());
        let spent = UsageTotals {
            tasks: 2,
            failures: 1,
            core_us: 1_500_000,
            gpu_ms: 1_000,
            cpu_ms: 900,
            peak_mib: n,
        };
        let pool = format!("p{}", n % 2);
        UsageLedgerEntry {
            day: Day(20_000 + n / 6),
            key: JobKey(n),
            job: format!("j{n}"),
            owner,
            pool,
            spent,
        }
    }

    fn sum(by: GroupBy, since: Day) -> Vec<Value> {
        let mut sums = UsageAggregator { by, since, lines: BTreeMap::new() };
        (0..12).for_each(|n| sums.add("lote", entry(n)));
        sums.into_lines().0.iter().map(|line| json!(line)).collect()
    }

    #[test]
    fn sums_are_by_what_is_asked_for() {
        let people = sum(GroupBy::Person, Day(0));
        assert_eq!(people.len(), 3);
        assert_eq!(
            people[0],
            json!({
                "person": null,
                "tasks": 8,
                "failures": 4,
                "coreSeconds": 6,
                "gpuSeconds": 4,
                "cpuSeconds": 3,
                "peakMemoryMiB": 11,
            })
        );
        assert_eq!(sum(GroupBy::Pool, Day(0))[1]["pool"], "p1");
        let days: Vec<Value> =
            sum(GroupBy::Day, Day(0)).iter().map(|line| line["day"].clone()).collect();
        assert_eq!(days, ["2024-10-05", "2024-10-04"]);
        let job = &sum(GroupBy::Job, Day(20_001))[0];
        assert_eq!(
            (&job["job"], &job["number"], &job["person"]),
            (&json!("j6"), &json!(6), &json!("anna"))
        );
    }

    /// With `LOTE_SLOW=1`, sums a million entries.
    #[test]
    fn all_pages_are_summed() {
        const OF_PAGE: u32 = 500;
        let pages = if std::env::var_os("LOTE_SLOW").is_some() { 2_000 } else { 20 };
        let mut rows = World::new().rows;
        let store = MemoryStore::new();
        for page in 0..pages {
            let entries: Vec<UsageLedgerEntry> = (page * OF_PAGE..(page + 1) * OF_PAGE)
                .map(|n| UsageLedgerEntry { day: Day(20_000 + page / 5), ..entry(n) })
                .collect();
            let last = codec::encode(ROW_VERSION, &Day(20_000 + page / 5)).unwrap();
            rows.insert(keys::ledger_page_date(ACCOUNT, page).to_vec(), last);
            let entries = codec::encode(ROW_VERSION, &UsageLedgerPage(entries)).unwrap();
            store
                .write(&[(keys::ledger_page_entries(ACCOUNT, page).to_vec(), Some(entries))])
                .unwrap();
        }
        let (engine, _queue) =
            Engine::new(Cluster::load(rows.into_iter()).unwrap(), Arc::new(store));
        let accounts = [(ACCOUNT, "lote".to_owned())];
        for by in GroupBy::ALL.map(|(_, by)| by) {
            let began = clock::monotonic();
            let all = aggregate(&engine, &accounts, by, Day(0)).unwrap();
            println!("{by:?}: {:?}", clock::monotonic() - began);
            let tasks: u64 = all.lines.values().map(|line| line.spent.tasks).sum();
            assert_eq!(tasks, u64::from(2 * pages * OF_PAGE));
        }
        let late =
            aggregate(&engine, &accounts, GroupBy::Day, Day(20_000 + pages / 5 - 1)).unwrap();
        assert_eq!(late.lines.len(), 1);
    }

    #[test]
    fn what_is_asked_for_is_checked() {
        let today = Day(20_000);
        let read = |by: &str, since: &str| {
            UsageQuery { by: by.to_owned(), since: since.to_owned() }.parse(today)
        };
        assert_eq!(read("", "").unwrap(), (GroupBy::Person, Day(19_600)));
        for since in ["2024-10-01", "2024-10-01T12:00:00Z"] {
            assert_eq!(read("day", since).unwrap(), (GroupBy::Day, Day(19_997)), "{since}");
        }
        assert!(read("user", "").unwrap_err().text().contains("`by=user` is not valid"));
        assert!(read("", "yesterday").unwrap_err().text().contains("2026-12-01"));
    }
}
