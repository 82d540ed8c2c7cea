//! Implements `lote sim`: runs one seed with a report, sweeps seeds until the first violation, or
//! replays a seed and prints its events.

mod seeds;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressStyle};
use lote_keeper::monitoring::process_stat::ProcessStat;
use lote_simulations::copies::CopiesBug;
use lote_simulations::raft::Bug;
use lote_simulations::{
    Counts, OracleViolation, Sabotage, Scenario, SimulationOptions, SimulationReport, html, run,
    run_with,
};
use lote_terminal::output::{OutputFormat, table};
use lote_terminal::sim_arguments::{ScenarioArguments, SimCommand};
use lote_terminal::{outln, sim_scenarios};
use lote_types::parse::duration::Seconds;
use serde_json::{Value, json};
use std::fmt::Debug;
use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

/// The parsed arguments.
struct Invocation {
    arguments: ScenarioArguments,
    scenario: Scenario,
    plant: Option<Sabotage>,
}

impl Invocation {
    fn from_arguments(arguments: ScenarioArguments) -> anyhow::Result<Invocation> {
        let text = match sim_scenarios::find(&arguments.scenario)? {
            Some(text) => text.to_owned(),
            None => std::fs::read_to_string(&arguments.scenario)
                .with_context(|| format!("could not read `{}`", arguments.scenario))?,
        };

        let scenario = Scenario::parse_with(&text, &arguments.changes);
        let scenario = scenario
            .with_context(|| format!("could not load the scenario `{}`", arguments.scenario))?;
        let plant =
            arguments.plant.as_deref().map(|name| find_bug(name, Sabotage::ALL)).transpose()?;
        Ok(Invocation { arguments, scenario, plant })
    }

    /// Returns the command line that replays this seed.
    fn replay_command(&self, seed: u64) -> String {
        let mut text = format!("lote sim replay {} --seed {seed}", self.arguments.scenario);
        for (path, value) in &self.arguments.changes {
            text.push_str(&format!(" --set '{path}={value}'"));
        }
        if let Some(bug) = self.plant {
            text.push_str(&format!(" --plant {bug:?}"));
        }
        text
    }

    fn options(&self) -> SimulationOptions {
        SimulationOptions { sabotage: self.plant, ..SimulationOptions::default() }
    }
}

/// Looks up a planted bug by name, tolerating differences in spelling.
fn find_bug<T: Copy + Debug>(name: &str, bugs: &[T]) -> anyhow::Result<T> {
    let has_name = |bug: &T| format!("{bug:?}").eq_ignore_ascii_case(&name.replace('-', ""));
    bugs.iter().copied().find(has_name).with_context(|| {
        format!("--plant {name}: there is no such bug; the known bugs are {bugs:?}")
    })
}

pub fn main(command: SimCommand) -> anyhow::Result<ExitCode> {
    match command {
        SimCommand::Run { what: arguments, seed, html, output } => {
            run_once(&Invocation::from_arguments(arguments)?, seed, html.as_deref(), output)
        }
        SimCommand::Sweep { what: arguments, seeds, first, jobs, output } => {
            sweep(&Invocation::from_arguments(arguments)?, first, seeds, jobs.clamp(1, 64), output)
        }
        SimCommand::Replay { what: arguments, seed: Some(seed), until, trace, .. } => {
            replay(&Invocation::from_arguments(arguments)?, seed, until, trace)
        }
        SimCommand::Replay { seed: None, .. } => {
            anyhow::bail!(
                "replaying a scenario needs --seed; to replay a job log, use `lote sim replay FILE`"
            )
        }
        SimCommand::Bugs { seeds } => Ok(print_bug_table(seeds)),
        SimCommand::Raft(arguments) => seeds::main::<seeds::Raft>(&arguments),
        SimCommand::Copies(arguments) => seeds::main::<seeds::Copies>(&arguments),
        SimCommand::List => {
            outln!("{}", sim_scenarios::list());
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Prints the table of planted bugs as Markdown, for `docs/development/planted-bugs.md`.
fn print_bug_table(seeds: u64) -> ExitCode {
    outln!(
        "| bug | what is wrong | scenario | found in seed | by |\n| --- | --- | --- | ---: | --- |"
    );

    let mut all_found = true;
    let mut print_row = |bug: String, about: &str, scenario: &str, found: Option<(u64, &str)>| {
        all_found &= found.is_some();
        let (seed, invariant) = found
            .map_or((format!("none of {seeds}"), ""), |(seed, invariant)| {
                (seed.to_string(), invariant)
            });
        outln!("| `{bug}` | {about} | {scenario} | {seed} | `{invariant}` |");
    };
    let first_invariant = |violations: &[OracleViolation]| {
        violations.first().map_or("not finished", |violation| violation.invariant)
    };

    for bug in Sabotage::ALL.iter().copied() {
        let Some(scenario) = Scenario::named(bug.scenario()) else { continue };
        let found = (1..=seeds).find_map(|seed| {
            let report = run_with(
                &scenario,
                seed,
                SimulationOptions { sabotage: Some(bug), ..SimulationOptions::default() },
            );
            (!report.is_clean()).then(|| (seed, first_invariant(&report.violations)))
        });
        print_row(format!("{bug:?}"), bug.about(), bug.scenario(), found);
    }

    for bug in Bug::ALL.iter().copied() {
        let found = seeds::find::<seeds::Raft>(bug, seeds);
        print_row(format!("{bug:?}"), bug.about(), bug.scenario(), found);
    }
    for bug in CopiesBug::ALL.iter().copied() {
        let found = seeds::find::<seeds::Copies>(bug, seeds);
        print_row(format!("{bug:?}"), bug.about(), bug.scenario(), found);
    }

    exit_code(all_found)
}

fn exit_code(is_clean: bool) -> ExitCode {
    if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_once(
    invocation: &Invocation,
    seed: u64,
    html_path: Option<&Path>,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let scenario = &invocation.scenario;
    let report = run_with(scenario, seed, invocation.options());
    if let Some(path) = html_path {
        std::fs::write(path, html::page(scenario, &report))
            .with_context(|| format!("could not write `{}`", path.display()))?;
    }

    match output {
        OutputFormat::Json => outln!("{}", serde_json::to_string_pretty(&as_json(&report))?),
        OutputFormat::Text => print_report(invocation, &report),
    }
    Ok(exit_code(report.is_clean()))
}

/// Prints the counts and violations of a run. A pipe gets the stable names of the counts.
fn print_summary(report: &SimulationReport) {
    if std::io::stdout().is_terminal() {
        outln!("{report:#}");
    } else {
        outln!("{report}");
    }
}

fn print_report(invocation: &Invocation, report: &SimulationReport) {
    print_summary(report);
    let latency =
        [("added → started", report.series.waited), ("added → ended", report.series.took)];
    let rows = latency.map(|(name, percentiles)| {
        let numbers = [percentiles.p50, percentiles.p90, percentiles.p99, percentiles.max]
            .map(|ms| format!("{}.{:03} s", ms / 1_000, ms % 1_000));
        [vec![name.to_owned()], numbers.to_vec()].concat()
    });
    outln!("{}", table(&["TASKS", "P50", "P90", "P99", "MAX"], &rows));

    if let Some(bottleneck) = report.bottleneck() {
        outln!("bottleneck: {bottleneck}");
    }
    if !report.is_clean() {
        outln!("to reproduce this run: {} --trace", invocation.replay_command(report.seed));
    }
}

fn as_json(report: &SimulationReport) -> Value {
    let violation = |entry: &OracleViolation| {
        json!({
            "atMs": entry.at_ms,
            "invariant": entry.invariant,
            "what": entry.what,
        })
    };
    let counts: serde_json::Map<String, Value> = report
        .counts
        .named()
        .into_iter()
        .map(|(name, count)| (name.replace(' ', "-"), json!(count)))
        .collect();

    json!({
        "scenario": report.scenario,
        "seed": report.seed,
        "tasks": report.tasks,
        "virtualMs": report.virtual_ms,
        "finishedAtMs": report.finished_at_ms,
        "events": report.events,
        "trace": report.hash.to_string(),
        "clean": report.is_clean(),
        "bottleneck": report.bottleneck().map(|entry| entry.to_string()),
        "waitedMs": report.series.waited,
        "tookMs": report.series.took,
        "counts": counts,
        "violations": report.violations.iter().map(violation).collect::<Vec<_>>(),
    })
}

fn replay(
    invocation: &Invocation,
    seed: u64,
    until: Option<Seconds>,
    trace: bool,
) -> anyhow::Result<ExitCode> {
    let scenario = &invocation.scenario;
    let mut options = invocation.options();
    options.until_ms = until.map(|until| until.0.saturating_mul(1_000));
    if trace {
        options.listener = Some(Box::new(|line| outln!("{line}")));
    }

    let report = run_with(scenario, seed, options);
    print_report(invocation, &report);
    Ok(exit_code(report.is_clean()))
}

/// The totals of a sweep over many seeds.
#[derive(Default)]
struct SweepTotals {
    runs: u64,
    virtual_ms: u64,
    events: u64,
    counts: Vec<(&'static str, u64)>,
    first_failure: Option<SimulationReport>,
}

impl SweepTotals {
    /// Returns the simulated seconds per CPU second.
    fn rate(&self, cpu_seconds: f64) -> f64 {
        self.virtual_ms as f64 / 1_000.0 / cpu_seconds.max(0.01)
    }

    fn add(&mut self, report: SimulationReport) {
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
        let is_earlier = self.first_failure.as_ref().is_none_or(|found| report.seed < found.seed);
        if !report.is_clean() && is_earlier {
            self.first_failure = Some(report);
        }
    }
}

fn sweep(
    invocation: &Invocation,
    first: u64,
    seeds: u64,
    jobs: u64,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let scenario = &invocation.scenario;

    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let (sender, receiver) = mpsc::sync_channel(64);

    let bar =
        if output == OutputFormat::Json { ProgressBar::hidden() } else { ProgressBar::new(seeds) };
    bar.set_style(ProgressStyle::with_template(
        "{bar:40} {pos}/{len} seeds  {per_sec}  {eta} left",
    )?);

    let cpu_before = cpu_seconds();
    let mut totals = SweepTotals::default();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            let sender = sender.clone();
            let next = &next;
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= seeds {
                        return;
                    }

                    let report = match invocation.plant {
                        None => run(scenario, first + number),
                        Some(_) => run_with(scenario, first + number, invocation.options()),
                    };
                    if sender.send(report).is_err() {
                        return;
                    }
                }
            });
        }

        drop(sender);
        for report in receiver {
            totals.add(report);
            bar.inc(1);
            if totals.first_failure.is_some() {
                stop.store(true, Ordering::Relaxed);
            }
        }
    });

    bar.finish_and_clear();
    let cpu = cpu_seconds() - cpu_before;

    match output {
        OutputFormat::Json => {
            outln!("{}", serde_json::to_string_pretty(&sweep_json(invocation, &totals, cpu))?);
        }
        OutputFormat::Text => print_sweep(invocation, first, &totals, cpu),
    }
    Ok(exit_code(totals.first_failure.is_none()))
}

fn sweep_json(invocation: &Invocation, totals: &SweepTotals, cpu: f64) -> Value {
    let failure = totals.first_failure.as_ref();
    let counts: serde_json::Map<String, Value> =
        totals.counts.iter().map(|(name, sum)| (name.replace(' ', "-"), json!(sum))).collect();

    json!({
        "scenario": invocation.scenario.name,
        "runs": totals.runs,
        "virtualSeconds": totals.virtual_ms / 1_000,
        "cpuSeconds": cpu,
        "virtualSecondsPerCpuSecond": totals.rate(cpu),
        "events": totals.events,
        "counts": counts,
        "found": failure.map(as_json),
        "replay": failure.map(|report| invocation.replay_command(report.seed)),
    })
}

fn print_sweep(invocation: &Invocation, first: u64, totals: &SweepTotals, cpu: f64) {
    outln!(
        "{}: {} runs starting at seed {first}, {} simulated seconds in {cpu:.1} s of CPU time \
         ({:.0} per CPU second), {} events",
        invocation.scenario.name,
        totals.runs,
        totals.virtual_ms / 1_000,
        totals.rate(cpu),
        totals.events
    );

    let counts = Counts::default();
    let names = if std::io::stdout().is_terminal() { counts.labelled() } else { counts.named() };
    let rows: Vec<_> = names
        .iter()
        .zip(&totals.counts)
        .map(|((name, _), (_, sum))| vec![(*name).to_owned(), sum.to_string()])
        .collect();
    outln!("{}", table(&["WHAT HAPPENED", "TIMES"], &rows));

    match &totals.first_failure {
        None => outln!("no violation"),
        Some(report) => {
            let command = invocation.replay_command(report.seed);
            print_summary(report);
            outln!("to reproduce this run: {command} --trace");
        }
    }
}

/// Returns the CPU time of this process in seconds, with a resolution of 10 ms; 0 if it is
/// unavailable.
fn cpu_seconds() -> f64 {
    ProcessStat::read_own().map_or(0.0, |own| own.cpu_ms as f64 / 1_000.0)
}
