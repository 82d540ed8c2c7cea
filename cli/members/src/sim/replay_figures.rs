//! The figures of a replay: waits, slowdown and utilisation, overall, by size of job and by user.

use lote_core::scheduling::job_log_replay::{LoggedJob, NotRunReason, ReplayPolicy, ReplayedJob};
use lote_core::state::INSTANCES_MAX;
use lote_terminal::output::{self, TableColumn, plain};
use lote_types::format::duration;
use lote_types::model::Resources;
use serde::Serialize;
use std::collections::BTreeMap;

/// The minimum run time in the slowdown formula, so that short jobs do not dominate the mean. This
/// value is usual in the literature.
const SLOWDOWN_BOUND_MS: u64 = 10_000;
/// Maximum number of users in the text and HTML reports. The JSON lists all users.
pub const USERS_SHOWN_MAX: usize = 15;

/// A job of the log, and how it ran in the replay.
#[derive(Debug, Clone, Copy)]
pub struct ReplayOutcome<'a> {
    pub logged: &'a LoggedJob,
    pub replayed: ReplayedJob,
}

impl ReplayOutcome<'_> {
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
pub struct GroupStatistics {
    pub name: String,
    pub jobs: usize,
    pub core_hours: f64,
    pub gpu_hours: f64,
    pub mean_wait_ms: u64,
    pub longest_wait_ms: u64,
    /// The mean of (wait + run time) / run time, each at least 1.
    pub mean_bounded_slowdown: f64,
    /// How long users waited within their limits while another user was beyond a limit, summed
    /// over the users.
    pub wait_within_limits_ms: u64,
}

impl GroupStatistics {
    fn from_jobs(name: String, jobs: &[ReplayOutcome]) -> GroupStatistics {
        let sum = |value: fn(&ReplayOutcome) -> f64| jobs.iter().map(value).sum::<f64>();
        let hours = |amount: fn(&Resources) -> u32| {
            let held_ms = jobs
                .iter()
                .map(|job| f64::from(amount(&job.logged.resources)) * job.replayed.run_ms as f64);
            held_ms.sum::<f64>() / 3_600_000.0
        };
        let slowdown = |job: &ReplayOutcome| {
            ((job.wait_ms() + job.replayed.run_ms) as f64
                / job.replayed.run_ms.max(SLOWDOWN_BOUND_MS) as f64)
                .max(1.0)
        };

        GroupStatistics {
            name,
            jobs: jobs.len(),
            core_hours: hours(|resources| resources.cores),
            gpu_hours: hours(|resources| resources.gpus),
            mean_wait_ms: (sum(|job| job.wait_ms() as f64) / jobs.len() as f64) as u64,
            longest_wait_ms: jobs.iter().map(ReplayOutcome::wait_ms).max().unwrap_or(0),
            mean_bounded_slowdown: sum(slowdown) / jobs.len() as f64,
            wait_within_limits_ms: jobs.iter().map(|job| job.replayed.wait_within_limits_ms).sum(),
        }
    }
}

/// Formats a wait time. Long waits stay in hours, since whole days would hide the differences
/// between two replays.
fn format_wait(ms: u64) -> String {
    match ms / 3_600_000 {
        ..48 => duration(ms),
        hours => format!("{hours} h"),
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplaySummary {
    pub machines: usize,
    pub cores: u64,
    pub gpus: u64,
    #[serde(flatten)]
    pub skipped: SkippedJobs,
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
    /// Whether users could exceed their limits by borrowing.
    #[serde(skip)]
    has_lending: bool,
    /// The time from the first submission to the end of the last job.
    pub span_ms: u64,
    pub core_utilisation: f64,
    pub gpu_utilisation: Option<f64>,
    pub all: GroupStatistics,
    pub by_size: Vec<GroupStatistics>,
    /// Statistics per user, in descending order of core hours.
    pub by_user: Vec<GroupStatistics>,
}

/// The numbers of jobs that the figures leave out. See [`NotRunReason`].
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SkippedJobs {
    /// Jobs that never ran according to the log.
    never_ran: usize,
    too_large: usize,
    too_many_machines: usize,
    too_long: usize,
    never_started: usize,
}

impl SkippedJobs {
    pub fn from_results(
        never_ran: usize,
        results: &[Result<ReplayedJob, NotRunReason>],
    ) -> SkippedJobs {
        let count = |reason| results.iter().filter(|result| **result == Err(reason)).count();
        SkippedJobs {
            never_ran,
            too_large: count(NotRunReason::TooLarge),
            too_many_machines: count(NotRunReason::TooManyMachines),
            too_long: count(NotRunReason::TooLong),
            never_started: count(NotRunReason::NeverStarted),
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

        let nonzero = reasons.iter().filter(|(count, _)| *count > 0);
        nonzero
            .map(|(count, reason)| format!("Jobs left out because they {reason}: {count}."))
            .collect()
    }
}

fn lost_work(jobs: &[ReplayOutcome]) -> f64 {
    let has_gpus = jobs.iter().any(|job| job.logged.resources.gpus > 0);
    let weight = |job: &ReplayOutcome| {
        f64::from(if has_gpus { job.logged.resources.gpus } else { job.logged.resources.cores })
    };

    let lost: f64 = jobs.iter().map(|job| weight(job) * job.replayed.lost_ms as f64).sum();
    let useful: f64 = jobs.iter().map(|job| weight(job) * job.replayed.run_ms as f64).sum();
    lost / useful
}

fn statistics_by<'a, K: Ord>(
    jobs: &[ReplayOutcome<'a>],
    key: impl Fn(&ReplayOutcome<'a>) -> K,
    name: impl Fn(K) -> String,
) -> Vec<GroupStatistics> {
    let mut groups: BTreeMap<K, Vec<ReplayOutcome>> = BTreeMap::new();
    jobs.iter().for_each(|job| groups.entry(key(job)).or_default().push(*job));
    groups.into_iter().map(|(key, jobs)| GroupStatistics::from_jobs(name(key), &jobs)).collect()
}

/// A job's size class: whether it has GPUs, and its number of GPUs (or else cores) rounded up to a
/// power of two.
fn size_class(job: &ReplayOutcome) -> (bool, u64) {
    let Resources { cores, gpus, .. } = job.logged.resources;
    (gpus > 0, u64::from(if gpus > 0 { gpus } else { cores }).next_power_of_two())
}

fn size_class_name((has_gpus, upper_bound): (bool, u64)) -> String {
    let unit = if has_gpus { "GPU" } else { "core" };
    match upper_bound {
        1 => format!("1 {unit}"),
        2 => format!("2 {unit}s"),
        _ => format!("{} to {upper_bound} {unit}s", upper_bound / 2 + 1),
    }
}

impl ReplaySummary {
    /// Computes the statistics of a replay. `jobs` must not be empty.
    pub fn new(
        machines: &[Resources],
        policy: &ReplayPolicy,
        jobs: &[ReplayOutcome],
        skipped: SkippedJobs,
    ) -> ReplaySummary {
        let span_ms = jobs.iter().map(ReplayOutcome::end_ms).max().unwrap_or(1);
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

        let mut by_user = statistics_by(jobs, |job| job.logged.user.as_str(), str::to_owned);
        by_user.sort_by(|left, right| right.core_hours.total_cmp(&left.core_hours));
        let shells = || jobs.iter().filter(|job| job.logged.is_interactive);

        ReplaySummary {
            machines: machines.len(),
            cores: total(|resources| resources.cores),
            gpus: total(|resources| resources.gpus),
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
            has_lending: policy.rules.lends == Some(true) && !policy.limits.is_empty(),
            span_ms,
            core_utilisation: utilisation(|resources| resources.cores).unwrap_or(0.0),
            gpu_utilisation: utilisation(|resources| resources.gpus),
            all: GroupStatistics::from_jobs("all".to_owned(), jobs),
            by_size: statistics_by(jobs, size_class, size_class_name),
            by_user,
        }
    }

    /// The sentences above the tables.
    pub fn sentences(&self) -> Vec<String> {
        let gpus = self
            .gpu_utilisation
            .map(|part| format!(", and the {} GPUs were {:.0} % busy", self.gpus, part * 100.0));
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
            sentences.push(format!("Jobs stopped by the pool's time limit: {}.", self.cut_short));
        }
        if self.preemptions > 0 {
            sentences.push(format!(
                "Preemptions: {}. Without checkpoints, {:.1} % of the work had to be done again.",
                self.preemptions,
                self.lost_work * 100.0
            ));
        }
        if self.has_lending {
            sentences.push(format!(
                "Users within their limits waited {} in total while another user was over a limit.",
                format_wait(self.all.wait_within_limits_ms)
            ));
        }
        if self.reclaimed > 0 {
            sentences
                .push(format!("Jobs stopped because their GPUs were idle: {}.", self.reclaimed));
        }
        if self.shells > 0 {
            let percent = 100.0 * self.shells_within_minute as f64 / self.shells as f64;
            sentences.push(format!(
                "Of {} interactive jobs, {percent:.1} % started within a minute.",
                self.shells
            ));
        }
        sentences
    }

    fn has_gpu_jobs(&self) -> bool {
        self.all.gpu_hours > 0.0
    }

    /// The headings of the tables' columns, after the column of names.
    pub fn headings(&self) -> Vec<&'static str> {
        let mut headings = vec!["JOBS", "CORE HOURS", "MEAN WAIT", "LONGEST WAIT", "SLOWDOWN"];
        if self.has_gpu_jobs() {
            headings.push("GPU HOURS");
        }
        headings
    }

    /// A group's name, and its value for each of the [headings](ReplaySummary::headings).
    pub fn row(&self, group: &GroupStatistics) -> Vec<String> {
        let mut row = vec![
            plain(&group.name),
            group.jobs.to_string(),
            format!("{:.0}", group.core_hours),
            format_wait(group.mean_wait_ms),
            format_wait(group.longest_wait_ms),
            format!("{:.1}", group.mean_bounded_slowdown),
        ];
        if self.has_gpu_jobs() {
            row.push(format!("{:.0}", group.gpu_hours));
        }
        row
    }

    /// Says how many users the table leaves out.
    pub fn omitted_users_note(&self) -> Option<String> {
        let more = self.by_user.len().checked_sub(USERS_SHOWN_MAX).filter(|more| *more > 0)?;
        Some(format!("Users not shown: {more}; use --output json to see all of them."))
    }

    pub fn render_text(&self) -> String {
        let table = |heading: &'static str, rows: Vec<Vec<String>>| {
            let columns: Vec<TableColumn> = std::iter::once(TableColumn::Name(heading))
                .chain(self.headings().into_iter().map(TableColumn::Number))
                .collect();
            output::table(&columns, &rows).trim_end().to_owned()
        };

        let sizes = table(
            "SIZE",
            self.by_size.iter().chain([&self.all]).map(|group| self.row(group)).collect(),
        );
        let users = table(
            "USER",
            self.by_user.iter().take(USERS_SHOWN_MAX).map(|group| self.row(group)).collect(),
        );

        [self.sentences().join("\n"), sizes, users]
            .into_iter()
            .chain(self.omitted_users_note())
            .collect::<Vec<_>>()
            .join("\n\n")
    }
}
