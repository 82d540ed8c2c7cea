//! Implements `lote sim`: runs one seed with a report, sweeps seeds until the first violation, or
//! replays a seed and prints its events.

mod raft;

use anyhow::{Context, bail};
use indicatif::{ProgressBar, ProgressStyle};
use lote_simulations::scenario::BUILT_IN;
use lote_simulations::{
    Counts, Options, Report, Sabotage, Scenario, Violation, html, raft as members, run, run_with,
};
use lote_terminal::output::{Output, table};
use lote_terminal::sim::{Sim, What};
use lote_types::typed::duration::Seconds;
use serde_json::{Value, json};
use std::fmt::Debug;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

/// The parsed arguments.
struct Invocation {
    what: What,
    scenario: Scenario,
    plant: Option<Sabotage>,
}

impl Invocation {
    fn read(what: What) -> anyhow::Result<Invocation> {
        let named = BUILT_IN.iter().find(|(name, _)| *name == what.scenario);
        let text = match named {
            Some((_, text)) => (*text).to_owned(),
            None if Path::new(&what.scenario).exists() => {
                std::fs::read_to_string(&what.scenario)
                    .with_context(|| format!("could not read `{}`", what.scenario))?
            }
            None => bail!("`{}` is neither a file nor one of `lote sim list`", what.scenario),
        };

        let scenario = Scenario::parse_with(&text, &what.changes);
        let scenario = scenario.with_context(|| format!("`{}`", what.scenario))?;
        let plant = what.plant.as_deref().map(|name| planted(name, Sabotage::ALL)).transpose()?;
        Ok(Invocation { what, scenario, plant })
    }

    /// Returns the command line that replays this seed.
    fn replay(&self, seed: u64) -> String {
        let mut text = format!("lote sim replay {} --seed {seed}", self.what.scenario);
        for (path, value) in &self.what.changes {
            text.push_str(&format!(" --set '{path}={value}'"));
        }
        if let Some(bug) = self.plant {
            text.push_str(&format!(" --plant {bug:?}"));
        }
        text
    }

    fn options(&self) -> Options {
        Options { sabotage: self.plant, ..Options::default() }
    }
}

/// Looks up a planted bug by name, tolerating differences in spelling.
fn planted<T: Copy + Debug>(name: &str, all: &[T]) -> anyhow::Result<T> {
    let named = |bug: &T| format!("{bug:?}").eq_ignore_ascii_case(&name.replace('-', ""));
    all.iter()
        .copied()
        .find(named)
        .with_context(|| format!("--plant {name}: there is none; there are {all:?}"))
}

pub fn main(command: Sim) -> anyhow::Result<ExitCode> {
    match command {
        Sim::Run { what, seed, html, output } => {
            once(&Invocation::read(what)?, seed, html.as_deref(), output)
        }
        Sim::Sweep { what, seeds, first, jobs, output } => {
            sweep(&Invocation::read(what)?, first, seeds, jobs.clamp(1, 64), output)
        }
        Sim::Replay { what, seed: Some(seed), until, trace, .. } => {
            replay(&Invocation::read(what)?, seed, until, trace)
        }
        Sim::Replay { seed: None, .. } => {
            anyhow::bail!("a scenario needs --seed; `lote sim replay FILE` replays a job log")
        }
        Sim::Bugs { seeds } => Ok(bugs(seeds)),
        Sim::Raft(what) => raft::main(&what),
        Sim::List => {
            println!("{}", lote_terminal::scenarios::list());
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Prints the table of planted bugs as Markdown, for `docs/development/planted-bugs.md`.
fn bugs(seeds: u64) -> ExitCode {
    println!(
        "| bug | what is wrong | scenario | found in seed | by |\n| --- | --- | --- | ---: | --- |"
    );

    let mut all_found = true;
    let mut tell = |bug: String, about: &str, scenario: &str, found: Option<(u64, &str)>| {
        all_found &= found.is_some();
        let (seed, invariant) = found
            .map_or((format!("none of {seeds}"), ""), |(seed, invariant)| {
                (seed.to_string(), invariant)
            });
        println!("| `{bug}` | {about} | {scenario} | {seed} | `{invariant}` |");
    };
    let first = |violations: &[Violation]| {
        violations.first().map_or("not finished", |first| first.invariant)
    };

    for bug in Sabotage::ALL.iter().copied() {
        let Some(scenario) = Scenario::named(bug.scenario()) else { continue };
        let found = (1..=seeds).find_map(|seed| {
            let report =
                run_with(&scenario, seed, Options { sabotage: Some(bug), ..Options::default() });
            (!report.is_clean()).then(|| (seed, first(&report.violations)))
        });
        tell(format!("{bug:?}"), bug.about(), bug.scenario(), found);
    }

    for bug in members::Bug::ALL.iter().copied() {
        let found = (1..=seeds).find_map(|seed| {
            let report = members::run_with(
                seed,
                members::Options { bug: Some(bug), ..members::Options::default() },
            );
            (!report.is_clean()).then(|| (seed, first(&report.violations)))
        });
        tell(format!("{bug:?}"), bug.about(), bug.scenario(), found);
    }

    verdict(all_found)
}

fn verdict(is_clean: bool) -> ExitCode {
    if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn once(
    asked: &Invocation,
    seed: u64,
    page: Option<&Path>,
    output: Output,
) -> anyhow::Result<ExitCode> {
    let scenario = &asked.scenario;
    let report = run_with(scenario, seed, asked.options());
    if let Some(path) = page {
        std::fs::write(path, html::page(scenario, &report))
            .with_context(|| format!("could not write `{}`", path.display()))?;
    }

    match output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&as_json(&report))?),
        Output::Text => print(asked, &report),
    }
    Ok(verdict(report.is_clean()))
}

fn print(asked: &Invocation, report: &Report) {
    println!("{report}");
    let latency =
        [("added → started", report.series.waited), ("added → ended", report.series.took)];
    let rows = latency.map(|(name, of)| {
        let numbers = [of.p50, of.p90, of.p99, of.max]
            .map(|ms| format!("{}.{:03} s", ms / 1_000, ms % 1_000));
        [vec![name.to_owned()], numbers.to_vec()].concat()
    });
    println!("{}", table(&["TASKS", "P50", "P90", "P99", "MAX"], &rows));

    if let Some(bottleneck) = report.bottleneck() {
        println!("bottleneck: {bottleneck}");
    }
    if !report.is_clean() {
        println!("to see it again: {} --trace", asked.replay(report.seed));
    }
}

fn as_json(report: &Report) -> Value {
    let violation =
        |it: &Violation| json!({ "atMs": it.at_ms, "invariant": it.invariant, "what": it.what });
    let counts: serde_json::Map<String, Value> = report
        .counts
        .named()
        .into_iter()
        .map(|(name, count)| (name.replace(' ', "-"), json!(count)))
        .collect();

    json!({
        "scenario": report.scenario, "seed": report.seed, "tasks": report.tasks, "virtualMs": report.virtual_ms,
        "finishedAtMs": report.finished_at_ms, "events": report.events, "trace": report.hash.to_string(),
        "clean": report.is_clean(), "bottleneck": report.bottleneck().map(|it| it.to_string()),
        "waitedMs": report.series.waited, "tookMs": report.series.took, "counts": counts,
        "violations": report.violations.iter().map(violation).collect::<Vec<_>>(),
    })
}

fn replay(
    asked: &Invocation,
    seed: u64,
    until: Option<Seconds>,
    trace: bool,
) -> anyhow::Result<ExitCode> {
    let scenario = &asked.scenario;
    let mut options = asked.options();
    options.until_ms = until.map(|until| until.0.saturating_mul(1_000));
    if trace {
        options.listener = Some(Box::new(|line| println!("{line}")));
    }

    let report = run_with(scenario, seed, options);
    print(asked, &report);
    Ok(verdict(report.is_clean()))
}

/// The totals of a sweep over many seeds.
#[derive(Default)]
struct Tally {
    runs: u64,
    virtual_ms: u64,
    events: u64,
    counts: Vec<(&'static str, u64)>,
    found: Option<Report>,
}

impl Tally {
    /// Returns the simulated seconds per CPU second.
    fn rate(&self, cpu: f64) -> f64 {
        self.virtual_ms as f64 / 1_000.0 / cpu.max(0.01)
    }

    fn add(&mut self, report: Report) {
        self.runs += 1;
        self.virtual_ms += report.virtual_ms;
        self.events += report.events;

        if self.counts.is_empty() {
            self.counts = Counts::default().named();
        }
        for ((_, sum), (_, count)) in self.counts.iter_mut().zip(report.counts.named()) {
            *sum += count;
        }
        // Keep the lowest failing seed, regardless of which run finished first.
        let is_earlier = self.found.as_ref().is_none_or(|found| report.seed < found.seed);
        if !report.is_clean() && is_earlier {
            self.found = Some(report);
        }
    }
}

fn sweep(
    asked: &Invocation,
    first: u64,
    seeds: u64,
    jobs: u64,
    output: Output,
) -> anyhow::Result<ExitCode> {
    let scenario = &asked.scenario;

    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let (tell, told) = mpsc::sync_channel(64);

    let bar = if output == Output::Json { ProgressBar::hidden() } else { ProgressBar::new(seeds) };
    bar.set_style(ProgressStyle::with_template(
        "{bar:40} {pos}/{len} seeds  {per_sec}  {eta} left",
    )?);

    let used_before = cpu_seconds();
    let mut tally = Tally::default();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            let tell = tell.clone();
            let next = &next;
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= seeds {
                        return;
                    }

                    let report = match asked.plant {
                        None => run(scenario, first + number),
                        Some(_) => run_with(scenario, first + number, asked.options()),
                    };
                    if tell.send(report).is_err() {
                        return;
                    }
                }
            });
        }

        drop(tell);
        for report in told {
            tally.add(report);
            bar.inc(1);
            if tally.found.is_some() {
                stop.store(true, Ordering::Relaxed);
            }
        }
    });

    bar.finish_and_clear();
    let cpu = cpu_seconds() - used_before;
    let found = tally.found.as_ref();

    match output {
        Output::Json => {
            let counts: serde_json::Map<String, Value> = tally
                .counts
                .iter()
                .map(|(name, sum)| (name.replace(' ', "-"), json!(sum)))
                .collect();
            let value = json!({
                "scenario": scenario.name, "runs": tally.runs, "virtualSeconds": tally.virtual_ms / 1_000,
                "cpuSeconds": cpu, "virtualSecondsPerCpuSecond": tally.rate(cpu),
                "events": tally.events, "counts": counts, "found": found.map(as_json),
                "replay": found.map(|report| asked.replay(report.seed)),
            });
            println!("{}", serde_json::to_string_pretty(&value)?);
        }
        Output::Text => {
            println!(
                "{}: {} runs from seed {first} on, {} simulated seconds in {cpu:.1} s of CPU \
                 ({:.0} each), {} events",
                scenario.name,
                tally.runs,
                tally.virtual_ms / 1_000,
                tally.rate(cpu),
                tally.events
            );

            let rows: Vec<_> = tally
                .counts
                .iter()
                .map(|(name, sum)| vec![(*name).to_owned(), sum.to_string()])
                .collect();
            println!("{}", table(&["WHAT HAPPENED", "TIMES"], &rows));
            match found {
                None => println!("no violation"),
                Some(report) => {
                    println!("{report}\nto see it again: {} --trace", asked.replay(report.seed));
                }
            }
        }
    }

    Ok(verdict(found.is_none()))
}

/// Returns the CPU time of this process in seconds, with a resolution of 10 ms; 0 if it is
/// unavailable.
fn cpu_seconds() -> f64 {
    let text = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Skip the process name in parentheses, which may contain any character. Fields 12 and 13 after
    // it are CPU times in ticks of 10 ms.
    let fields =
        text.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().skip(11).take(2);
    fields.filter_map(|field| field.parse::<u64>().ok()).sum::<u64>() as f64 / 100.0
}
