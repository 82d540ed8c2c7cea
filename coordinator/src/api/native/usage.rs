//! `/lote/usage`: resource usage reports. `/lote/turns`: each user's recent usage, which decides
//! the fair-share order. Signed like a Batch request.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages};
use crate::auth::rights::Right;
use crate::clock;
use crate::engine::Engine;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::usage::{FairShare, FairShareChange, Share, UsageGroup, UsageLine, UsageReport};
use lote_core::state::people::ledger::{Day, Entry, Page, UsageTotals};
use lote_core::state::people::recent::TurnRules;
use lote_core::state::people::turns::PersonUsage;
use lote_core::state::{Action, keys};
use lote_types::model::{AccountId, JobKey, Timestamp};
use serde::Deserialize;
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of lines in one response.
const SHOWN_MAX: usize = 10_000;
/// Maximum number of attempts to read a page of stored usage entries. A new page reaches the disk a
/// moment after the cluster state lists it.
const PAGE_LOOKS: u32 = 200;
const PAGE_PAUSE: Duration = Duration::from_millis(10);

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .page(For::May(Right::See), Method::GET, "/lote/usage", usage)
        .page(For::May(Right::See), Method::GET, "/lote/turns", turns)
        .page(For::Operator, Method::POST, "/lote/turns", change_turns);
}

/// The dimension by which usage is grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupBy {
    Person,
    Pool,
    Job,
    Day,
}

impl GroupBy {
    const ALL: [(&'static str, GroupBy); 4] = [
        ("person", GroupBy::Person),
        ("pool", GroupBy::Pool),
        ("job", GroupBy::Job),
        ("day", GroupBy::Day),
    ];

    fn as_str(self) -> &'static str {
        Self::ALL.iter().find(|(_, by)| *by == self).map_or("", |(name, _)| *name)
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Person(Option<String>),
    Pool(String),
    Job(JobKey),
    /// Reversed, so that the newest day sorts first.
    Day(Reverse<Day>),
}

/// One line of a report. When grouping by job, `job` holds the job's id, owner and pool.
#[derive(Debug, Default)]
struct Line {
    spent: UsageTotals,
    job: Option<(String, Option<String>, String)>,
}

#[derive(Debug)]
struct Sums {
    by: GroupBy,
    since: Day,
    lines: BTreeMap<Key, Line>,
}

impl Sums {
    fn add(&mut self, entry: Entry) {
        if entry.day < self.since {
            return;
        }

        let Entry { day, key, job, owner, pool, spent } = entry;
        let line = match self.by {
            GroupBy::Person => self.lines.entry(Key::Person(owner)).or_default(),
            GroupBy::Pool => self.lines.entry(Key::Pool(pool)).or_default(),
            GroupBy::Day => self.lines.entry(Key::Day(Reverse(day))).or_default(),
            GroupBy::Job => {
                let line = self.lines.entry(Key::Job(key)).or_default();
                line.job = Some((job, owner, pool));
                line
            }
        };
        line.spent.add(&spent);
    }

    /// The lines, highest usage first (by day: newest first), and the number of lines left out.
    fn shown(self) -> (Vec<UsageLine>, usize) {
        let mut lines: Vec<(Key, Line)> = self.lines.into_iter().collect();
        if self.by != GroupBy::Day {
            lines.sort_by_key(|(_, line)| {
                Reverse((line.spent.core_us, line.spent.gpu_ms, line.spent.tasks))
            });
        }

        let left = lines.len().saturating_sub(SHOWN_MAX);
        (lines.into_iter().take(SHOWN_MAX).map(shown).collect(), left)
    }
}

fn shown((key, Line { spent, job }): (Key, Line)) -> UsageLine {
    let group = match key {
        Key::Person(person) => UsageGroup::Person { person },
        Key::Pool(pool) => UsageGroup::Pool { pool },
        Key::Day(Reverse(day)) => UsageGroup::Day { day: date(day) },
        Key::Job(number) => {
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
fn date(day: Day) -> String {
    day.begins().to_string().chars().take_while(|letter| *letter != 'T').collect()
}

#[derive(Debug, Deserialize)]
struct UsageQuery {
    #[serde(default)]
    by: String,
    #[serde(default)]
    since: String,
}

impl UsageQuery {
    fn read(&self, today: Day) -> Result<(GroupBy, Day), Error> {
        let wrong = |why: String| Error::new(Code::InvalidQueryParameterValue).because(why);
        let by = match self.by.as_str() {
            "" => GroupBy::Person,
            by => {
                GroupBy::ALL.iter().find(|(name, _)| *name == by).map(|(_, by)| *by).ok_or_else(
                    || wrong(format!("`by={by}` is none of person, pool, job and day.")),
                )?
            }
        };

        let first = today.first_kept();
        if self.since.is_empty() {
            return Ok((by, first));
        }

        let time = Timestamp::parse(&self.since)
            .or_else(|| Timestamp::parse(&format!("{}T00:00:00Z", self.since)));
        let time =
            time.ok_or_else(|| wrong(format!("`since={}` is no day as 2026-12-01.", self.since)))?;
        Ok((by, Day::of(time).max(first)))
    }
}

async fn usage(
    Caller { account, .. }: Caller,
    asked: web::Query<UsageQuery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let (by, since) = match asked.read(Day::of((api.clock)())) {
        Ok(asked) => asked,
        Err(error) => return refuse(&error),
    };

    let engine = api.engine.clone();
    let found = web::block(move || sums(&engine, account, by, since)).await;
    let (lines, left) = match found {
        Ok(Ok(sums)) => sums.shown(),
        Ok(Err(why)) => return refuse(&Error::new(Code::InternalError).because(why)),
        Err(error) => return refuse(&Error::new(Code::InternalError).because(error.to_string())),
    };

    HttpResponse::Ok().json(UsageReport {
        by: by.as_str().to_owned(),
        since: date(since),
        usage: lines,
        left,
    })
}

/// Sums all entries from day `since` on. May block, so call it on a blocking thread.
fn sums(engine: &Engine, account: AccountId, by: GroupBy, since: Day) -> Result<Sums, String> {
    let mut sums = Sums { by, since, lines: BTreeMap::new() };
    each(engine, account, since, |entry| sums.add(entry))?;
    Ok(sums)
}

/// Calls `show` for the in-memory entries and for those on stored pages. A page may also hold
/// entries from before `since`.
fn each(
    engine: &Engine,
    account: AccountId,
    since: Day,
    mut show: impl FnMut(Entry),
) -> Result<(), String> {
    let (open, pages) = engine.read(|cluster| cluster.spent_since(account, since));
    open.into_iter().for_each(&mut show);
    for number in pages {
        // A page that is gone by now has expired; skip it.
        let page = read_page(engine, account, number)?;
        page.into_iter().flat_map(|page| page.0).for_each(&mut show);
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
    each(engine, account, since, |entry| {
        if entry.day >= since {
            days.entry((entry.day, entry.owner)).or_default().add(&entry.spent);
        }
    })?;
    Ok(days)
}

fn read_page(engine: &Engine, account: AccountId, number: u32) -> Result<Option<Page>, String> {
    let key = keys::spent_entries(account, number);
    for _ in 0..PAGE_LOOKS {
        if let Some(row) = engine.cold(&key).map_err(|error| error.to_string())? {
            return Page::decode(&row).map(Some).map_err(|error| error.to_string());
        }
        if !engine.read(|cluster| cluster.has_spent_page(account, number)) {
            return Ok(None);
        }
        std::thread::sleep(PAGE_PAUSE);
    }
    Err(format!("page {number} of the usage is not there"))
}

fn of_person(recently: &PersonUsage) -> Share {
    Share {
        person: recently.person.as_deref().map(str::to_owned),
        core_seconds: recently.used / 1_000_000,
        cores: recently.has.millicores as f64 / 1_000.0,
        gpus: recently.has.gpus,
    }
}

async fn turns(Caller { account, .. }: Caller, api: web::Data<BatchApi>) -> HttpResponse {
    let (rules, people) =
        api.engine.read(|cluster| (cluster.turn_rules(), cluster.people(account, clock::wall())));
    HttpResponse::Ok().json(FairShare {
        half_life_hours: rules.half_life_hours,
        gpu_cores: rules.gpu_cores,
        people: people.iter().map(of_person).collect(),
    })
}

async fn change_turns(
    Caller { account, .. }: Caller,
    batch::SignedJson(asked): batch::SignedJson<FairShareChange>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let old = api.engine.read(|cluster| cluster.turn_rules());
    let rules = TurnRules {
        half_life_hours: asked.half_life_hours.unwrap_or(old.half_life_hours),
        gpu_cores: asked.gpu_cores.unwrap_or(old.gpu_cores),
    };

    let good = json!({ "halfLifeHours": rules.half_life_hours, "gpuCores": rules.gpu_cores });
    super::resources::propose(&api, account, Action::TurnsSet { rules }, good).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{MemoryStore, Store};
    use lote_core::state::testing::{ACCOUNT, World};
    use lote_core::state::{Cluster, ROW_VERSION};
    use lote_types::protocol::codec;
    use serde_json::Value;
    use std::sync::Arc;

    fn entry(n: u32) -> Entry {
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
        Entry { day: Day(20_000 + n / 6), key: JobKey(n), job: format!("j{n}"), owner, pool, spent }
    }

    fn sum(by: GroupBy, since: Day) -> Vec<Value> {
        let mut sums = Sums { by, since, lines: BTreeMap::new() };
        (0..12).for_each(|n| sums.add(entry(n)));
        sums.shown().0.iter().map(|line| json!(line)).collect()
    }

    #[test]
    fn sums_are_by_what_is_asked_for() {
        let people = sum(GroupBy::Person, Day(0));
        assert_eq!(people.len(), 3);
        assert_eq!(
            people[0],
            json!({
                "person": null, "tasks": 8, "failures": 4, "coreSeconds": 6, "gpuSeconds": 4, "cpuSeconds": 3,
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
            let entries: Vec<Entry> = (page * OF_PAGE..(page + 1) * OF_PAGE)
                .map(|n| Entry { day: Day(20_000 + page / 5), ..entry(n) })
                .collect();
            let last = codec::encode(ROW_VERSION, &Day(20_000 + page / 5)).unwrap();
            rows.insert(keys::spent_page(ACCOUNT, page).to_vec(), last);
            let entries = codec::encode(ROW_VERSION, &Page(entries)).unwrap();
            store.write(&[(keys::spent_entries(ACCOUNT, page).to_vec(), Some(entries))]).unwrap();
        }
        let (engine, _queue) =
            Engine::new(Cluster::load(rows.into_iter()).unwrap(), Arc::new(store));
        for by in GroupBy::ALL.map(|(_, by)| by) {
            let began = clock::monotonic();
            let all = sums(&engine, ACCOUNT, by, Day(0)).unwrap();
            println!("{by:?}: {:?}", clock::monotonic() - began);
            let tasks: u64 = all.lines.values().map(|line| line.spent.tasks).sum();
            assert_eq!(tasks, u64::from(2 * pages * OF_PAGE));
        }
        let late = sums(&engine, ACCOUNT, GroupBy::Day, Day(20_000 + pages / 5 - 1)).unwrap();
        assert_eq!(late.lines.len(), 1);
    }

    #[test]
    fn what_is_asked_for_is_checked() {
        let today = Day(20_000);
        let read = |by: &str, since: &str| {
            UsageQuery { by: by.to_owned(), since: since.to_owned() }.read(today)
        };
        assert_eq!(read("", "").unwrap(), (GroupBy::Person, Day(19_600)));
        for since in ["2024-10-01", "2024-10-01T12:00:00Z"] {
            assert_eq!(read("day", since).unwrap(), (GroupBy::Day, Day(19_997)), "{since}");
        }
        assert!(read("user", "").unwrap_err().text().contains("`by=user` is none of"));
        assert!(read("", "yesterday").unwrap_err().text().contains("2026-12-01"));
    }
}
