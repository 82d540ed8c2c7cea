//! The figures of a replay: waits, slowdown and utilisation, overall, by size of job and by user.

use lote_core::scheduling::replay::{LeftOut, LoggedJob, ReplayedJob};
use lote_core::state::INSTANCES_MAX;
use lote_terminal::output::{self, Column, plain};
use lote_types::model::Resources;
use lote_types::words::duration;
use serde::Serialize;
use std::collections::BTreeMap;

/// The minimum run time in the slowdown formula, so that short jobs do not dominate the mean. This
/// value is usual in the literature.
const BOUND_MS: u64 = 10_000;
/// Maximum number of users in the text and HTML reports. The JSON lists all users.
pub const USERS_SHOWN: usize = 15;

/// A job of the log, and how it ran in the replay.
#[derive(Debug, Clone, Copy)]
pub struct Ran<'a> {
    pub logged: &'a LoggedJob,
    pub replayed: ReplayedJob,
}

impl Ran<'_> {
    pub fn wait_ms(&self) -> u64 {
        self.replayed.start_ms.saturating_sub(self.logged.submit_ms)
    }

    pub fn end_ms(&self) -> u64 {
        self.replayed.start_ms + self.replayed.run_ms
    }
}

/// The statistics of a group of jobs.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Figures {
    pub name: String,
    pub jobs: usize,
    pub core_hours: f64,
    pub mean_wait_ms: u64,
    pub longest_wait_ms: u64,
    /// The mean of (wait + run time) / run time, each at least 1.
    pub mean_bounded_slowdown: f64,
}

impl Figures {
    fn of(name: String, jobs: &[Ran]) -> Figures {
        let sum = |value: fn(&Ran) -> f64| jobs.iter().map(value).sum::<f64>();
        let slowdown = |job: &Ran| {
            ((job.wait_ms() + job.replayed.run_ms) as f64
                / job.replayed.run_ms.max(BOUND_MS) as f64)
                .max(1.0)
        };

        Figures {
            name,
            jobs: jobs.len(),
            core_hours: sum(|job| {
                f64::from(job.logged.resources.cores) * job.replayed.run_ms as f64
            }) / 3_600_000.0,
            mean_wait_ms: (sum(|job| job.wait_ms() as f64) / jobs.len() as f64) as u64,
            longest_wait_ms: jobs.iter().map(Ran::wait_ms).max().unwrap_or(0),
            mean_bounded_slowdown: sum(slowdown) / jobs.len() as f64,
        }
    }

    pub fn row(&self) -> Vec<String> {
        let hours = format!("{:.0}", self.core_hours);
        let slowdown = format!("{:.1}", self.mean_bounded_slowdown);
        vec![
            plain(&self.name),
            self.jobs.to_string(),
            hours,
            wait(self.mean_wait_ms),
            wait(self.longest_wait_ms),
            slowdown,
        ]
    }
}

/// Formats a wait time. Long waits stay in hours, since whole days would hide the differences
/// between two replays.
fn wait(ms: u64) -> String {
    match ms / 3_600_000 {
        ..48 => duration(ms),
        hours => format!("{hours} h"),
    }
}

pub const HEADINGS: [&str; 5] = ["JOBS", "CORE HOURS", "MEAN WAIT", "LONGEST WAIT", "SLOWDOWN"];

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    pub machines: usize,
    pub cores: u64,
    pub gpus: u64,
    #[serde(flatten)]
    pub skipped: Skipped,
    /// The number of jobs that a time limit from the pool's rules ended early.
    pub cut_short: usize,
    pub preemptions: u64,
    /// The number of jobs that were ended because they left their GPUs idle.
    pub reclaimed: usize,
    pub shells: usize,
    pub shells_within_minute: usize,
    /// The time of preempted runs as a part of the useful time, in GPUs if any job has GPUs, and
    /// else in cores.
    pub lost_work: f64,
    /// The time from the first submission to the end of the last job.
    pub span_ms: u64,
    pub core_utilisation: f64,
    pub gpu_utilisation: Option<f64>,
    pub all: Figures,
    pub by_size: Vec<Figures>,
    /// Statistics per user, in descending order of core hours.
    pub by_user: Vec<Figures>,
}

/// The numbers of jobs that the figures leave out. See [`LeftOut`].
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Skipped {
    /// Jobs that never ran according to the log.
    never_ran: usize,
    too_large: usize,
    too_many_machines: usize,
    too_long: usize,
    never_started: usize,
}

impl Skipped {
    pub fn of(never_ran: usize, results: &[Result<ReplayedJob, LeftOut>]) -> Skipped {
        let count = |why| results.iter().filter(|result| **result == Err(why)).count();
        Skipped {
            never_ran,
            too_large: count(LeftOut::TooLarge),
            too_many_machines: count(LeftOut::TooManyMachines),
            too_long: count(LeftOut::TooLong),
            never_started: count(LeftOut::NeverStarted),
        }
    }

    pub fn sentences(&self) -> Vec<String> {
        let too_many = format!("need more than the {INSTANCES_MAX} machines that one job may have");
        let reasons = [
            (self.never_ran, "never ran"),
            (self.too_large, "are too large for these machines"),
            (self.too_many_machines, &too_many),
            (self.too_long, "ask for more than --max-time"),
            (self.never_started, "never start under these rules and limits"),
        ];

        let found = reasons.iter().filter(|(count, _)| *count > 0);
        found.map(|(count, why)| format!("Left out, as they {why}: {count}.")).collect()
    }
}

fn lost_work(jobs: &[Ran]) -> f64 {
    let has_gpus = jobs.iter().any(|job| job.logged.resources.gpus > 0);
    let weight = |job: &Ran| {
        f64::from(if has_gpus { job.logged.resources.gpus } else { job.logged.resources.cores })
    };

    let lost: f64 = jobs.iter().map(|job| weight(job) * job.replayed.lost_ms as f64).sum();
    let useful: f64 = jobs.iter().map(|job| weight(job) * job.replayed.run_ms as f64).sum();
    lost / useful
}

fn grouped<'a, K: Ord>(
    jobs: &[Ran<'a>],
    key: impl Fn(&Ran<'a>) -> K,
    name: impl Fn(K) -> String,
) -> Vec<Figures> {
    let mut groups: BTreeMap<K, Vec<Ran>> = BTreeMap::new();
    jobs.iter().for_each(|job| groups.entry(key(job)).or_default().push(*job));
    groups.into_iter().map(|(key, jobs)| Figures::of(name(key), &jobs)).collect()
}

/// A job's size class: whether it has GPUs, and its number of GPUs (or else cores) rounded up to a
/// power of two.
fn size_of(job: &Ran) -> (bool, u64) {
    let Resources { cores, gpus, .. } = job.logged.resources;
    (gpus > 0, u64::from(if gpus > 0 { gpus } else { cores }).next_power_of_two())
}

fn size_name((has_gpus, most): (bool, u64)) -> String {
    let unit = if has_gpus { "GPU" } else { "core" };
    match most {
        1 => format!("1 {unit}"),
        2 => format!("2 {unit}s"),
        _ => format!("{} to {most} {unit}s", most / 2 + 1),
    }
}

impl Summary {
    /// Computes the statistics of a replay. `jobs` must not be empty.
    pub fn of(machines: &[Resources], jobs: &[Ran], skipped: Skipped) -> Summary {
        let span_ms = jobs.iter().map(Ran::end_ms).max().unwrap_or(1);
        let total = |amount: fn(&Resources) -> u32| {
            machines.iter().map(|machine| u64::from(amount(machine))).sum::<u64>()
        };
        let utilisation = |amount: fn(&Resources) -> u32| {
            let used: f64 = jobs
                .iter()
                .map(|job| f64::from(amount(&job.logged.resources)) * job.replayed.run_ms as f64)
                .sum();
            (total(amount) > 0).then(|| used / span_ms as f64 / total(amount) as f64)
        };

        let mut by_user = grouped(jobs, |job| job.logged.user.as_str(), str::to_owned);
        by_user.sort_by(|one, other| other.core_hours.total_cmp(&one.core_hours));
        let shells = || jobs.iter().filter(|job| job.logged.is_interactive);

        Summary {
            machines: machines.len(),
            cores: total(|has| has.cores),
            gpus: total(|has| has.gpus),
            skipped,
            cut_short: jobs
                .iter()
                .filter(|job| !job.replayed.is_reclaimed)
                .filter(|job| {
                    job.logged.limit_ms.is_none() && job.replayed.run_ms < job.logged.run_ms
                })
                .count(),
            preemptions: jobs.iter().map(|job| u64::from(job.replayed.preemptions)).sum(),
            reclaimed: jobs.iter().filter(|job| job.replayed.is_reclaimed).count(),
            shells: shells().count(),
            shells_within_minute: shells().filter(|job| job.wait_ms() <= 60_000).count(),
            lost_work: lost_work(jobs),
            span_ms,
            core_utilisation: utilisation(|has| has.cores).unwrap_or(0.0),
            gpu_utilisation: utilisation(|has| has.gpus),
            all: Figures::of("all".to_owned(), jobs),
            by_size: grouped(jobs, size_of, size_name),
            by_user,
        }
    }

    /// The sentences above the tables.
    pub fn sentences(&self) -> Vec<String> {
        let gpus = self
            .gpu_utilisation
            .map(|part| format!(", and the {} GPUs {:.0} %", self.gpus, part * 100.0));
        let machines = if self.machines == 1 {
            "one machine".to_owned()
        } else {
            format!("{} machines", self.machines)
        };

        let mut sentences = vec![format!(
            "{} jobs ran on {machines} in {}. The {} cores were {:.0} % busy{}.",
            self.all.jobs,
            duration(self.span_ms),
            self.cores,
            self.core_utilisation * 100.0,
            gpus.unwrap_or_default()
        )];
        sentences.extend(self.skipped.sentences());

        if self.cut_short > 0 {
            sentences.push(format!("Ended early by the pool's time limit: {}.", self.cut_short));
        }
        if self.preemptions > 0 {
            sentences.push(format!(
                "Preemptions: {}. Without checkpoints, {:.1} % of the work had to be done again.",
                self.preemptions,
                self.lost_work * 100.0
            ));
        }
        if self.reclaimed > 0 {
            sentences.push(format!("Ended because their GPUs were idle: {}.", self.reclaimed));
        }
        if self.shells > 0 {
            let percent = 100.0 * self.shells_within_minute as f64 / self.shells as f64;
            sentences.push(format!(
                "Of {} shells, {percent:.1} % started within a minute.",
                self.shells
            ));
        }
        sentences
    }

    /// Says how many users the table leaves out.
    pub fn more_users(&self) -> Option<String> {
        let more = self.by_user.len().checked_sub(USERS_SHOWN).filter(|more| *more > 0)?;
        Some(format!("Further users: {more}; --output json has all."))
    }

    pub fn text(&self) -> String {
        let table = |heading: &'static str, rows: Vec<Vec<String>>| {
            let columns: Vec<Column> = std::iter::once(Column::Name(heading))
                .chain(HEADINGS.map(Column::Number))
                .collect();
            output::table(&columns, &rows).trim_end().to_owned()
        };

        let sizes =
            table("SIZE", self.by_size.iter().chain([&self.all]).map(Figures::row).collect());
        let users =
            table("USER", self.by_user.iter().take(USERS_SHOWN).map(Figures::row).collect());

        [self.sentences().join("\n"), sizes, users]
            .into_iter()
            .chain(self.more_users())
            .collect::<Vec<_>>()
            .join("\n\n")
    }
}
