//! `lote sim raft`: runs the consensus simulation over many seeds until the first violation, or
//! replays one seed.

use super::planted;
use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use lote_simulations::raft::{Bug, Counts, Options, Report, run_with};
use lote_terminal::sim::Raft;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

/// Returns the command line that replays this seed.
fn replay(plant: Option<Bug>, seed: u64) -> String {
    let plant = plant.map_or_else(String::new, |bug| format!(" --plant {bug:?}"));
    format!("lote sim raft --seed {seed}{plant}")
}

pub fn main(what: &Raft) -> Result<ExitCode> {
    let bug = what.plant.as_deref().map(|name| planted(name, Bug::ALL)).transpose()?;
    let found = match what.seed {
        Some(seed) => {
            let mut options = Options { bug, ..Options::default() };
            if what.trace {
                options.listener = Some(Box::new(|line| println!("{line}")));
            }
            let report = run_with(seed, options);
            println!("{report}");
            (!report.is_clean()).then_some(report)
        }
        None => sweep(what, bug)?,
    };

    let Some(report) = found else { return Ok(ExitCode::SUCCESS) };
    println!("to see it again: {} --trace", replay(bug, report.seed));
    Ok(ExitCode::FAILURE)
}

/// The first seed with a violation.
fn sweep(what: &Raft, bug: Option<Bug>) -> Result<Option<Report>> {
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let (tell, told) = mpsc::sync_channel(64);

    let bar = ProgressBar::new(what.seeds);
    bar.set_style(ProgressStyle::with_template(
        "{bar:40} {pos}/{len} seeds  {per_sec}  {eta} left",
    )?);

    let mut sums = Counts::default().named();
    let mut runs = 0;
    let mut virtual_ms = 0;
    let mut found = None::<Report>;

    std::thread::scope(|scope| {
        for _ in 0..what.jobs.clamp(1, 64) {
            let tell = tell.clone();
            let next = &next;
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= what.seeds
                        || tell
                            .send(run_with(
                                what.first + number,
                                Options { bug, ..Options::default() },
                            ))
                            .is_err()
                    {
                        return;
                    }
                }
            });
        }

        drop(tell);
        for report in told {
            runs += 1;
            virtual_ms += report.virtual_ms;
            sums.iter_mut()
                .zip(report.counts.named())
                .for_each(|((_, sum), (_, count))| *sum += count);
            bar.inc(1);

            // Keep the lowest failing seed, regardless of which run finished first.
            if !report.is_clean() && found.as_ref().is_none_or(|found| report.seed < found.seed) {
                stop.store(true, Ordering::Relaxed);
                found = Some(report);
            }
        }
    });

    bar.finish_and_clear();
    println!("{runs} runs from seed {} on, {} simulated seconds", what.first, virtual_ms / 1_000);
    for (name, sum) in sums {
        println!("{sum:>9}  {name}");
    }

    match &found {
        Some(report) => println!("{report}"),
        None => println!("no violation"),
    }
    Ok(found)
}
