//! `lote sim raft`: runs the consensus simulation over many seeds until the first violation, or
//! replays one seed.

use super::find_bug;
use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use lote_simulations::raft::{Bug, RaftCounts, RaftOptions, RaftReport, run_with};
use lote_terminal::outln;
use lote_terminal::sim_arguments::RaftArguments;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

/// Returns the command line that replays this seed.
fn replay_command(plant: Option<Bug>, seed: u64) -> String {
    let plant = plant.map_or_else(String::new, |bug| format!(" --plant {bug:?}"));
    format!("lote sim raft --seed {seed}{plant}")
}

pub fn main(arguments: &RaftArguments) -> Result<ExitCode> {
    let bug = arguments.plant.as_deref().map(|name| find_bug(name, Bug::ALL)).transpose()?;
    let failure = match arguments.seed {
        Some(seed) => {
            let mut options = RaftOptions { bug, ..RaftOptions::default() };
            if arguments.trace {
                options.listener = Some(Box::new(|line| outln!("{line}")));
            }
            let report = run_with(seed, options);
            outln!("{report}");
            (!report.is_clean()).then_some(report)
        }
        None => sweep(arguments, bug)?,
    };

    let Some(report) = failure else { return Ok(ExitCode::SUCCESS) };
    outln!("to reproduce this run: {} --trace", replay_command(bug, report.seed));
    Ok(ExitCode::FAILURE)
}

/// The first seed with a violation.
fn sweep(arguments: &RaftArguments, bug: Option<Bug>) -> Result<Option<RaftReport>> {
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let (sender, receiver) = mpsc::sync_channel(64);

    let bar = ProgressBar::new(arguments.seeds);
    bar.set_style(ProgressStyle::with_template(
        "{bar:40} {pos}/{len} seeds  {per_sec}  {eta} left",
    )?);

    let mut sums = RaftCounts::default().named();
    let mut runs = 0;
    let mut virtual_ms = 0;
    let mut failure = None::<RaftReport>;

    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.clamp(1, 64) {
            let sender = sender.clone();
            let next = &next;
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= arguments.seeds
                        || sender
                            .send(run_with(
                                arguments.first + number,
                                RaftOptions { bug, ..RaftOptions::default() },
                            ))
                            .is_err()
                    {
                        return;
                    }
                }
            });
        }

        drop(sender);
        for report in receiver {
            runs += 1;
            virtual_ms += report.virtual_ms;
            sums.iter_mut()
                .zip(report.counts.named())
                .for_each(|((_, sum), (_, count))| *sum += count);
            bar.inc(1);

            // Keep the lowest failing seed, regardless of which run finished first.
            if !report.is_clean()
                && failure.as_ref().is_none_or(|failure| report.seed < failure.seed)
            {
                stop.store(true, Ordering::Relaxed);
                failure = Some(report);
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
        Some(report) => outln!("{report}"),
        None => outln!("no violation"),
    }
    Ok(failure)
}
