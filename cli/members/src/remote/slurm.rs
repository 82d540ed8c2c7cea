//! `lote remote add --slurm`: workers in allocations that Lote requests for the tasks that wait.
//!
//! ```text
//! workstation                               login node               compute node
//! Allocations -- SlurmRequest, over ssh --> serve -- sbatch -------> job_script.sh
//!   Scaler decides                                   squeue, scancel   lote worker --temporary
//! ```
//!
//! The connection process holds [`Allocations`], which carries out what the pure [`scaling`] rule
//! decides. The gateway only runs Slurm's commands, and keeps no state.

mod allocations;
mod backoff;
mod commands;
mod listing;
mod requests;
mod sbatch_options;
mod scaling;

pub use allocations::{Allocations, job_name};
pub use requests::{SlurmReply, SlurmRequest, serve};

use anyhow::ensure;
use lote_types::model::Timestamp;
use lote_types::parse::duration::Seconds;
use serde::{Deserialize, Serialize};

const DEFAULT_MAX_WORKERS: u32 = 4;
const DEFAULT_PERIOD_SECONDS: u64 = 3 * 24 * 60 * 60;
const DEFAULT_IDLE_SECONDS: u64 = 5 * 60;

#[derive(Debug, Clone, clap::Args)]
pub struct SlurmArgs {
    /// Treat the host as the login node of a Slurm cluster, and request allocations there when
    /// tasks are waiting
    #[arg(long)]
    slurm: bool,

    /// Maximum number of allocations that are pending or running at once [default: 4]
    #[arg(long, value_name = "N", requires = "slurm")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=256))]
    max_workers: Option<u32>,

    /// How long to keep requesting allocations, counted from now, e.g. 12h [default: 3d]
    #[arg(long = "for", value_name = "TIME", requires = "slurm")]
    period: Option<Seconds>,

    /// Seconds after which an idle worker gives its allocation back; tests shorten it
    #[arg(long, value_name = "N", requires = "slurm", hide = true)]
    idle_seconds: Option<u64>,

    /// Options to pass to sbatch for each allocation, e.g. -p gpu --gres=gpu:1 -c 8 --mem 32G -t
    /// 8:00:00
    #[arg(last = true, value_name = "SBATCH_OPTIONS", requires = "slurm")]
    sbatch_options: Vec<String>,
}

/// The options of a Slurm remote, which are saved for later connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SlurmSettings {
    pub sbatch_options: Vec<String>,
    max_workers: u32,
    /// The time of the last `lote remote add`.
    added: Timestamp,
    /// How long after that allocations are requested.
    period_seconds: u64,
    idle_seconds: u64,
}

impl SlurmArgs {
    /// Checks the options. Returns `None` without `--slurm`.
    pub fn settings(&self, now: Timestamp) -> anyhow::Result<Option<SlurmSettings>> {
        if !self.slurm {
            return Ok(None);
        }
        sbatch_options::check(&self.sbatch_options)?;

        let period_seconds = self.period.map_or(DEFAULT_PERIOD_SECONDS, |period| period.0);
        ensure!(
            period_seconds > 0,
            "with --for 0s no allocation would be requested; give a longer time"
        );

        Ok(Some(SlurmSettings {
            sbatch_options: self.sbatch_options.clone(),
            max_workers: self.max_workers.unwrap_or(DEFAULT_MAX_WORKERS),
            added: now,
            period_seconds,
            idle_seconds: self.idle_seconds.unwrap_or(DEFAULT_IDLE_SECONDS),
        }))
    }
}

impl SlurmSettings {
    /// Starts the period of `--for` again. Only a command of the user may do that.
    pub fn renew(&mut self, now: Timestamp) {
        self.added = now;
    }

    fn requests_until(&self) -> Timestamp {
        self.added.plus_ms(self.period_seconds.saturating_mul(1_000))
    }

    /// States the most that the remote can spend: all its allocations run throughout the period,
    /// and the last ones start at its end.
    fn spending_limit(&self) -> String {
        let workers = self.max_workers;
        let allocations = if workers == 1 { "allocation" } else { "allocations" };
        let limits = format!(
            "For the next {}, Lote will request at most {workers} {allocations} at a time.",
            Seconds(self.period_seconds)
        );

        let time_limit = sbatch_options::time_limit_seconds(&self.sbatch_options);
        let seconds_each = self.period_seconds.saturating_add(time_limit.unwrap_or(0));
        let total = Seconds(seconds_each.saturating_mul(workers.into()));
        let hours = total.0.div_ceil(3_600);
        let amount = if hours > 2 { format!("{hours} hours") } else { total.to_string() };

        let spent = format!("{limits} The total allocated time will be at most {amount}");
        match time_limit {
            Some(_) => format!("{spent}."),
            None => format!(
                "{spent}, plus the partition's time limit for each allocation that is still \
                 running at the end."
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        arguments: SlurmArgs,
    }

    fn settings(line: &str) -> anyhow::Result<Option<SlurmSettings>> {
        let words = std::iter::once("add").chain(line.split_whitespace());
        CommandLine::try_parse_from(words)?.arguments.settings(Timestamp(0))
    }

    #[test]
    fn slurms_options_need_slurm_and_a_useful_value() {
        assert_eq!(settings("").unwrap(), None);

        for line in [
            "--max-workers 2",
            "--for 1h",
            "-- -p gpu",
            "--slurm --max-workers 0",
            "--slurm --for 0s",
            "--slurm -- --array 1-2",
        ] {
            assert!(settings(line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_spending_limit_includes_the_last_allocations() {
        let limit = |line: &str| settings(line).unwrap().unwrap().spending_limit();

        assert_eq!(
            limit("--slurm -- -t 8:00:00"),
            "For the next 3d, Lote will request at most 4 allocations at a time. The total \
             allocated time will be at most 320 hours."
        );
        assert!(limit("--slurm --max-workers 1 --for 1h -- -t 4").ends_with("at most 1h4m."));
        assert!(limit("--slurm").contains("288 hours, plus the partition's time limit"));
    }
}
