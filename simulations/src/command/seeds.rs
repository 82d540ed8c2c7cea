//! `lote sim raft` and `lote sim copies`, whose runs depend only on a seed: runs many seeds until
//! the first violation, or replays one seed.

use super::find_bug;
use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use lote_simulations::copies::{self, CopiesBug, CopiesOptions};
use lote_simulations::raft::{self, Bug, RaftOptions};
use lote_simulations::world::TraceListener;
use lote_terminal::outln;
use lote_terminal::sim_arguments::RaftArguments;
use std::fmt::Debug;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

/// What the command shows of a run.
pub struct RunSummary {
    seed: u64,
    virtual_ms: u64,
    counts: Vec<(&'static str, u64)>,
    /// The first invariant that was violated.
    violated: Option<&'static str>,
    text: String,
}

/// A simulation that needs no scenario.
pub trait SeededSimulation {
    const SUBCOMMAND: &'static str;
    const BUGS: &'static [Self::Bug];
    type Bug: Copy + Debug + Send + Sync + 'static;

    fn run(seed: u64, bug: Option<Self::Bug>, listener: Option<TraceListener>) -> RunSummary;
}

pub struct Raft;

impl SeededSimulation for Raft {
    const SUBCOMMAND: &'static str = "raft";
    const BUGS: &'static [Bug] = Bug::ALL;
    type Bug = Bug;

    fn run(seed: u64, bug: Option<Bug>, listener: Option<TraceListener>) -> RunSummary {
        let report = raft::run_with(seed, RaftOptions { bug, listener, lines: 0 });
        RunSummary {
            seed,
            virtual_ms: report.virtual_ms,
            counts: report.counts.named().to_vec(),
            violated: report.violations.first().map(|violation| violation.invariant),
            text: report.to_string(),
        }
    }
}

pub struct Copies;

impl SeededSimulation for Copies {
    const SUBCOMMAND: &'static str = "copies";
    const BUGS: &'static [CopiesBug] = CopiesBug::ALL;
    type Bug = CopiesBug;

    fn run(seed: u64, bug: Option<CopiesBug>, listener: Option<TraceListener>) -> RunSummary {
        let report = copies::run(seed, CopiesOptions { bug, listener });
        RunSummary {
            seed,
            virtual_ms: report.virtual_ms,
            counts: report.counts.named(),
            violated: report.violation.as_ref().map(|violation| violation.invariant),
            text: report.to_string(),
        }
    }
}

pub fn main<S: SeededSimulation>(arguments: &RaftArguments) -> Result<ExitCode> {
    let bug = arguments.plant.as_deref().map(|name| find_bug(name, S::BUGS)).transpose()?;
    let failed_seed = match arguments.seed {
        Some(seed) => {
            let print_line: TraceListener = Box::new(|line| outln!("{line}"));
            let summary = S::run(seed, bug, arguments.trace.then_some(print_line));
            outln!("{}", summary.text);
            summary.violated.map(|_| seed)
        }
        None => sweep::<S>(arguments, bug)?,
    };

    let Some(seed) = failed_seed else { return Ok(ExitCode::SUCCESS) };
    let plant = bug.map_or_else(String::new, |bug| format!(" --plant {bug:?}"));
    outln!("to reproduce this run: lote sim {} --seed {seed}{plant} --trace", S::SUBCOMMAND);
    Ok(ExitCode::FAILURE)
}

/// The first seed with a violation.
fn sweep<S: SeededSimulation>(
    arguments: &RaftArguments,
    bug: Option<S::Bug>,
) -> Result<Option<u64>> {
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let (sender, receiver) = mpsc::sync_channel(64);

    let bar = ProgressBar::new(arguments.seeds);
    bar.set_style(ProgressStyle::with_template(
        "{bar:40} {pos}/{len} seeds  {per_sec}  {eta} left",
    )?);

    let mut sums: Vec<(&'static str, u64)> = Vec::new();
    let mut runs = 0;
    let mut virtual_ms = 0;
    let mut failure = None::<RunSummary>;

    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.clamp(1, 64) {
            let sender = sender.clone();
            let next = &next;
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= arguments.seeds
                        || sender.send(S::run(arguments.first + number, bug, None)).is_err()
                    {
                        return;
                    }
                }
            });
        }

        drop(sender);
        for summary in receiver {
            runs += 1;
            virtual_ms += summary.virtual_ms;
            sums.resize(summary.counts.len(), ("", 0));
            for (sum, (name, count)) in sums.iter_mut().zip(&summary.counts) {
                *sum = (*name, sum.1 + count);
            }
            bar.inc(1);

            // Keep the lowest failing seed, regardless of which run finished first.
            if summary.violated.is_some()
                && failure.as_ref().is_none_or(|failure| summary.seed < failure.seed)
            {
                stop.store(true, Ordering::Relaxed);
                failure = Some(summary);
            }
        }
    });

    bar.finish_and_clear();
    outln!(
        "{runs} runs starting at seed {}, {} simulated seconds",
        arguments.first,
        virtual_ms / 1_000
    );
    for (name, sum) in sums {
        outln!("{sum:>9}  {name}");
    }

    match &failure {
        Some(summary) => outln!("{}", summary.text),
        None => outln!("no violation"),
    }
    Ok(failure.map(|summary| summary.seed))
}

/// The first of so many seeds that finds the bug, and the invariant by which it does.
pub fn find<S: SeededSimulation>(bug: S::Bug, seeds: u64) -> Option<(u64, &'static str)> {
    (1..=seeds).find_map(|seed| Some((seed, S::run(seed, Some(bug), None).violated?)))
}
