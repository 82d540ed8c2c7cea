//! The arguments of `lote sim`. `lote` needs them for help, completion and quick answers;
//! `lote-sim` runs the simulations.

use crate::output::OutputFormat;
use lote_types::parse::MemorySize;
use lote_types::parse::duration::Seconds;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum SimCommand {
    /// Run a scenario once and show its result, duration and waiting times.
    Run {
        #[command(flatten)]
        what: ScenarioArguments,
        /// Random seed; the same seed always produces the same run
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Write a report with charts to this file
        #[arg(long, value_name = "FILE")]
        html: Option<PathBuf>,
        #[arg(long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Run a scenario with many seeds, and stop at the first violated invariant.
    Sweep {
        #[command(flatten)]
        what: ScenarioArguments,
        /// Number of seeds
        #[arg(long, default_value_t = 100)]
        seeds: u64,
        /// First seed
        #[arg(long, default_value_t = 1)]
        first: u64,
        /// Number of parallel runs
        #[arg(long, default_value_t = 2)]
        jobs: u64,
        #[arg(long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Run Lote's scheduler on a job log, and show waiting times and utilisation. With --seed,
    /// reproduce a run of a simulated scenario instead.
    ///
    /// The log is in the Standard Workload Format, or comes from
    /// `sacct -aXP -S 2026-01-01 -o JobID,User,Submit,Eligible,Elapsed,Timelimit,AllocTRES`.
    #[command(mut_arg("scenario", |arg| arg
        .value_name("FILE")
        .help("A job log; with --seed, a built-in scenario or a TOML file")
    ))]
    #[command(
        mut_arg("changes", |arg| arg.requires("seed")),
        mut_arg("plant", |arg| arg.requires("seed"))
    )]
    Replay {
        #[command(flatten)]
        what: ScenarioArguments,
        #[command(flatten)]
        log: LogReplayArguments,
        /// Random seed; the same seed always produces the same run
        #[arg(long, conflicts_with_all = ["machines", "html", "output", "WhatIf"])]
        seed: Option<u64>,
        /// Stop at this virtual time, e.g. `90s`
        #[arg(long, value_name = "TIME", requires = "seed")]
        until: Option<Seconds>,
        /// Print every event
        #[arg(long, requires = "seed")]
        trace: bool,
        #[command(flatten)]
        what_if: Box<WhatIf>,
    },
    /// Show how many seeds it takes to detect each bug that --plant can inject.
    Bugs {
        /// Maximum number of seeds for each bug
        #[arg(long, default_value_t = 500)]
        seeds: u64,
    },
    /// Run the coordinators' real consensus code under simulated faults, with many seeds.
    Raft(RaftArguments),
    /// List the built-in scenarios.
    List,
    /// Run the real repair of files and `lote status --wait` while disks fail and are replaced,
    /// with many seeds.
    Copies(RaftArguments),
}

#[derive(Debug, clap::Args)]
pub struct ScenarioArguments {
    /// Name of a built-in scenario (`lote sim list`), or a TOML file
    pub scenario: String,
    /// Change a value of the scenario, e.g.
    /// `--set job.tasks=50000 --set 'job.run_time_ms={ fixed = 800 }'`
    #[arg(long = "set", value_name = "PATH=VALUE", value_parser = parse_change)]
    pub changes: Vec<(String, String)>,
    /// Inject this known bug, to check that the simulator detects it
    #[arg(long, value_name = "BUG")]
    pub plant: Option<String>,
}

/// The options for replaying a job log.
#[derive(Debug, clap::Args)]
pub struct LogReplayArguments {
    /// Comma-separated list of machines, each as [COUNTx]CORES[:MEMORY[:GPUS]], e.g.
    /// 8,32,2x64:512G:8 [default: one machine with the number of cores given in the log]
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets belong to the help text")]
    #[arg(long, value_name = "LIST")]
    pub machines: Option<String>,
    /// Write a report with charts to this file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Output format: text for reading, or JSON for programs
    #[arg(long, value_enum, default_value_t)]
    pub output: OutputFormat,
}

/// The rules and habits to try on a job log.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "What if")]
pub struct WhatIf {
    /// Ignore the time limits in the log
    #[arg(long)]
    pub no_time_limits: bool,
    /// Time limit of jobs that have none, as in `lote pool set`
    #[arg(long, value_name = "TIME")]
    pub default_time: Option<Seconds>,
    /// Maximum time limit; jobs that request more are left out
    #[arg(long, value_name = "TIME")]
    pub max_time: Option<Seconds>,
    /// Memory per core for jobs that do not request memory
    #[arg(long, value_name = "SIZE")]
    pub memory_per_core: Option<MemorySize>,
    /// Cores to keep free for each unused GPU; jobs without GPUs cannot take them
    #[arg(long, value_name = "N")]
    pub keep_cores_per_gpu: Option<u32>,
    /// Once a job has waited this long, it moves to the front of the queue regardless of fair share
    /// [default: 1d]
    #[arg(long, value_name = "TIME")]
    pub overdue: Option<Seconds>,
    /// Comma-separated per-user limits, e.g. gpus=8,cores=64,memory=256G
    #[arg(long, value_name = "LIMIT=N", value_delimiter = ',', value_parser = parse_limit)]
    pub each: Vec<(String, u32)>,
    /// Let preemptible jobs exceed the per-user limits
    #[arg(long)]
    pub lend: bool,
    /// Stop jobs whose GPUs have been idle for this long while another job is waiting. The log's
    /// `GpuBusy` column gives how long each job uses its GPUs before leaving them idle
    #[arg(long, value_name = "TIME")]
    pub reclaim_idle: Option<Seconds>,
    /// Make the matching jobs preemptible, e.g. QOS=scavenger or JobName=sweep,User=ann; may be
    /// repeated
    #[arg(long, value_name = "COLUMN=VALUE")]
    pub preemptible: Vec<String>,
    /// Treat the matching jobs as interactive shells, e.g. JobName=bash; may be repeated
    #[arg(long, value_name = "COLUMN=VALUE")]
    pub interactive: Vec<String>,
}

/// Parses a limit for each person. Memory is returned in MiB.
fn parse_limit(text: &str) -> Result<(String, u32), String> {
    let (name, amount) = text.split_once('=').unwrap_or_default();
    let amount = match name {
        "cores" | "gpus" => amount.parse().ok(),
        "memory" => u32::try_from(amount.parse::<MemorySize>()?.mib()).ok(),
        _ => None,
    };
    Ok((name.to_owned(), amount.ok_or("write it like gpus=8, cores=64 or memory=256G")?))
}

fn parse_change(text: &str) -> Result<(String, String), String> {
    let (path, value) = text.split_once('=').ok_or("write it as PATH=VALUE")?;
    Ok((path.trim().to_owned(), value.trim().to_owned()))
}

#[derive(Debug, clap::Args)]
pub struct RaftArguments {
    /// Number of seeds
    #[arg(long, default_value_t = 100)]
    pub seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    pub first: u64,
    /// Number of parallel runs
    #[arg(long, default_value_t = 2)]
    pub jobs: u64,
    /// Run only this seed
    #[arg(long, conflicts_with_all = ["seeds", "first", "jobs"])]
    pub seed: Option<u64>,
    /// Print every event
    #[arg(long, requires = "seed")]
    pub trace: bool,
    /// Inject this known bug, to check that the simulator detects it
    #[arg(long, value_name = "BUG")]
    pub plant: Option<String>,
}
