//! Benchmarks. Each prints its results next to a baseline measured in the same run on the same
//! machine.

use crate::steps::Steps;
use crate::workspace::{self, cargo, root, target};
use crate::{clients, dist};
use anyhow::Context;
use clap::ValueEnum;
use serde_json::Value;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Bench {
    /// One large blob through HTTP, beside nginx and `dd conv=fsync`; needs root, nginx and curl.
    Blob,
    /// How busy a stored job keeps its cores while its files travel, beside another build; needs
    /// root.
    BusyCores,
    /// `lote job list`, `job submit`, `status` and `run` with a thousand jobs in the list, beside
    /// the start of a process.
    Commands,
    /// What the console's page of a job of a million tasks costs, looked at by nobody and by
    /// twenty; needs Chromium.
    Console,
    /// `lote status` and `--wait` with a million chunks, and the writes of an idle queue, beside
    /// another build.
    Counting,
    /// `true` tasks per second and CPU per task on two slots, beside `xargs -P2`.
    Dispatch,
    /// One file to many hosts over slow links, beside the floor and plain HTTP; needs root.
    Distribute,
    /// What a million ended tasks cost a coordinator: memory, disk, the time of a restart and of a
    /// page.
    Ended,
    /// Leader killed → next accepted write and next task start, on hosts made of network
    /// namespaces; needs root.
    Failover,
    /// A project with a virtualenv to machines that lack it, beside `rsync -a`; needs root and
    /// rsync.
    Folder,
    /// Calls of Python functions through `lote.Executor`, beside Dask, submitit and
    /// `ProcessPoolExecutor`.
    Functions,
    /// Waits in generated logs of a GPU lab, with the settings for such a lab and without.
    GpuLab,
    /// A task's end → the start of the one that depends on it, on one coordinator and on three;
    /// needs root.
    Latency,
    /// What a job of a million tasks does to everybody else's writes.
    LargeJobs,
    /// Tasks a second that one leader hands out to hosts which start no processes, and what each
    /// costs it.
    Leader,
    /// A map and a merge by `lote make` in the user's folder, beside GNU make and Snakemake.
    FolderStages,
    /// How long each kind of request keeps everybody else from the state, with a million tasks.
    Lock,
    /// `squeue --me` and `scancel --me` behind 15 000 jobs and a million tasks of others; needs GNU
    /// time.
    LongQueue,
    /// Pipelines of stored jobs on four machines, beside their ideal time, the last release and
    /// TaskVine; needs root.
    Pipelines,
    /// What `lote sim replay` predicts for twice the machines, beside a real run on them; needs
    /// root.
    Predictions,
    /// A stored job with `--with .` and a virtualenv, beside `rsync -a` and a job without it; needs
    /// root and rsync.
    Project,
    /// A personal queue on a real Slurm behind ssh, beside `tar` and `sbatch` by hand; needs root,
    /// sshd and apt.
    Remote,
    /// Waits in ten perturbed replays of a job log without its time limits, beside another build.
    Replays,
    /// Applying an entry while a snapshot is built, and without.
    Snapshot,
    /// Small, computing and unchanged stages of `lote make`, beside another build, GNU make and
    /// Snakemake.
    Stages,
    /// How long the store takes to open after 10 GB were written through it, beside a fresh one.
    StoreAge,
    /// Simulated seconds for one of the CPU's, with faults; a million tasks and ten thousand nodes.
    Sim,
    /// Whether a simulated seed is the same run in a debug build and in an optimised one.
    Traces,
    /// A virtualenv over slow links and results back, beside the link's rate and another build;
    /// needs root and rsync.
    Transfer,
    /// More data than one disk or link carries, on three coordinators and three workers, beside
    /// another build; needs root and loop devices.
    Volume,
    /// Uploads, tasks with an input and an output, and downloads, beside `xargs`, `dd` and another
    /// build; needs root.
    Workflow,
}

impl Bench {
    /// The cargo example that is this bench, if it is one.
    fn example(self) -> Option<&'static str> {
        match self {
            Bench::Snapshot => Some("snapshot_latency"),
            Bench::LargeJobs => Some("large_jobs"),
            Bench::Lock => Some("lock"),
            Bench::StoreAge => Some("store_age"),
            _ => None,
        }
    }

    /// The script in `tests/bench` that is this bench, if it is one.
    fn script(self) -> Option<&'static str> {
        match self {
            Bench::Blob => Some("blob.py"),
            Bench::BusyCores => Some("busy_cores.py"),
            Bench::Commands => Some("commands.py"),
            Bench::Console => Some("console.py"),
            Bench::Counting => Some("counting.py"),
            Bench::Dispatch => Some("dispatch.py"),
            Bench::Distribute => Some("distribute.py"),
            Bench::Ended => Some("ended.py"),
            Bench::Failover => Some("failover.py"),
            Bench::Folder => Some("folder.py"),
            Bench::Functions => Some("functions.py"),
            Bench::GpuLab => Some("gpu_lab.py"),
            Bench::Latency => Some("latency.py"),
            Bench::Leader => Some("leader.py"),
            Bench::LongQueue => Some("long_queue.py"),
            Bench::Pipelines => Some("pipelines.py"),
            Bench::Predictions => Some("predictions.py"),
            Bench::Project => Some("project.py"),
            Bench::Remote => Some("remote.py"),
            Bench::Replays => Some("replays.py"),
            Bench::FolderStages => Some("folder_stages.py"),
            Bench::Stages => Some("stages.py"),
            Bench::Transfer => Some("transfer.py"),
            Bench::Volume => Some("volume.py"),
            Bench::Workflow => Some("workflow.py"),
            Bench::LargeJobs
            | Bench::Lock
            | Bench::Snapshot
            | Bench::StoreAge
            | Bench::Sim
            | Bench::Traces => None,
        }
    }

    /// The name of the Python environment in which the script runs.
    fn python_environment(self) -> &'static str {
        match self {
            // Only this environment has Playwright.
            Bench::Console => "py14",
            Bench::Functions => "functions",
            _ => "py16",
        }
    }
}

/// Overrides that give `mixed-faults` a hundred task starts per simulated second.
pub const HUNDRED_STARTS: [&str; 7] = [
    "hosts.cores=32",
    "pool.nodes=20",
    "pool.slots_per_node=16",
    "job.tasks=12000",
    "job.tasks_per_call=100",
    "job.run_time_ms={exponential={mean=1000}}",
    // Run full checks rarely, because each visits all tasks. The per-event checks still run.
    "checks.checkpoint_ms=10000",
];

/// The runs of `bench sim`: the performance goal, the scenario, the number of seeds, and the
/// scenario's overrides.
const SIMULATED: [(&str, &str, &str, &[&str]); 3] = [
    (
        "3 coordinators, 10 hosts, 100 task starts a simulated second, faults on: 1000 simulated \
         seconds for one of the CPU's",
        "mixed-faults",
        // Sixteen seeds, because one seed in sixteen keeps a separate state for each coordinator.
        "16",
        &HUNDRED_STARTS,
    ),
    (
        "10 000 nodes and 1 000 000 tasks: 60 s of CPU",
        "ten-thousand-nodes",
        "1",
        &["job.tasks=1000000"],
    ),
    ("none; what sweeps for bugs run", "mixed-faults", "100", &[]),
];

/// The simulations that `bench traces` runs in both the debug and the optimised build.
const TRACED: [&[&str]; 6] = [
    &["run", "mixed-faults", "--seed", "1"],
    &["run", "gangs", "--seed", "1"],
    &["run", "sawtooth", "--seed", "1"],
    &["raft", "--seed", "1"],
    &["raft", "--seed", "2"],
    &["raft", "--seed", "3"],
];

/// Compares the simulator with a plain event loop that runs the same load without Lote
/// (`simulations/baseline/toy.rs`).
fn simulate(steps: &mut Steps, lote: &Path, more: &[String]) {
    let mut toy_ns = None;
    steps.run("baseline: a toy on a plain event loop", || {
        let source = root().join("simulations/baseline/toy.rs");
        let program = target().join("toy");
        workspace::run(
            Command::new("rustc").args(["--edition", "2024", "-O", "-o"]).arg(&program).arg(source),
        )?;
        let output = Command::new(&program).output().context("could not start the toy")?;
        let text = String::from_utf8_lossy(&output.stdout);
        let event_ns: f64 =
            text.trim().parse().with_context(|| format!("the toy printed `{text}`"))?;
        println!("1 000 000 tasks on 10 000 nodes: {event_ns:.0} ns for an event");
        toy_ns = Some(event_ns);
        Ok(())
    });
    let Some(toy_ns) = toy_ns else { return };
    for (goal, scenario, seeds, changes) in SIMULATED {
        steps.run(&format!("{scenario}; goal: {goal}"), || {
            let mut command = Command::new(lote.with_file_name("lote-sim"));
            command.args([
                "sim", "sweep", scenario, "--jobs", "1", "--seeds", seeds, "--output", "json",
            ]);
            command.args(changes.iter().flat_map(|change| ["--set", change])).args(more);
            let output = command.output().context("could not start `lote sim sweep`")?;
            let text = String::from_utf8_lossy(&output.stdout);
            anyhow::ensure!(
                output.status.success(),
                "{text}{}",
                String::from_utf8_lossy(&output.stderr)
            );
            let sweep: Value = serde_json::from_str(&text).context("it printed no JSON")?;
            let figure = |name: &str| {
                sweep[name].as_f64().with_context(|| format!("it printed no `{name}`"))
            };
            let simulated = figure("virtualSeconds")?;
            let cpu = figure("cpuSeconds")?;
            let events = figure("events")?;
            let event_ns = cpu * 1e9 / events;
            println!(
                "{simulated} simulated seconds in {cpu:.1} s of CPU: {:.0} for each; {events} \
                 events of {event_ns:.0} ns, {:.0} times the baseline's",
                simulated / cpu,
                event_ns / toy_ns
            );
            Ok(())
        });
    }
}

/// Builds the debug simulator, and compares it with the optimised one on each of [`TRACED`].
fn compare_all_traces(steps: &mut Steps, optimised: &Path) {
    if !steps.run("debug build of lote", workspace::build_lote) {
        return;
    }
    for arguments in TRACED {
        steps.run(&format!("lote sim {}", arguments.join(" ")), || {
            compare_traces(optimised, arguments)
        });
    }
}

/// Checks that the debug and the optimised simulator print the same output, which includes the
/// trace.
fn compare_traces(optimised: &Path, arguments: &[&str]) -> anyhow::Result<()> {
    let print = |path: &Path| {
        let output =
            Command::new(path.with_file_name("lote-sim")).arg("sim").args(arguments).output();
        output.with_context(|| format!("could not start `{}`", path.display()))
    };
    let debug = print(&target().join("debug/lote"))?;
    let optimised = print(optimised)?;
    let text = String::from_utf8_lossy(&optimised.stdout);
    anyhow::ensure!(text.contains("trace "), "it tells no trace: {text}");
    anyhow::ensure!(
        debug.stdout == optimised.stdout,
        "{}\n{text}",
        String::from_utf8_lossy(&debug.stdout)
    );
    Ok(())
}

/// Builds `lote` with a cargo profile, or as [`dist`] does, and runs the bench against it; `more`
/// goes to the bench.
pub fn run(steps: &mut Steps, bench: Bench, profile: &str, recorded: bool, more: &[String]) {
    if let Some(example) = bench.example() {
        // The bench of the lock also requests the console's pages.
        let package = if bench == Bench::Lock { "lote-console" } else { "lote-coordinator" };
        steps.run(&format!("bench {example}"), || run_example(package, example, profile, more));
        return;
    }

    let built = if recorded {
        dist::run(steps).then(dist::program)
    } else {
        steps.run_for_value("optimised build of lote", || {
            Ok(workspace::build_optimised(profile)?.join("lote"))
        })
    };
    let Some(lote) = built else { return };

    match bench {
        Bench::Sim => return simulate(steps, &lote, more),
        Bench::Traces => return compare_all_traces(steps, &lote),
        _ => {}
    }

    let needs_hosts = matches!(bench, Bench::Leader | Bench::Ended | Bench::Console);
    if needs_hosts && !steps.run("the hosts of the bench", || build_hosts(profile)) {
        return;
    }

    let Some(script) = bench.script() else { return };
    steps.run(&format!("bench {script}"), || {
        let python = clients::environment(bench.python_environment())?;
        let mut command = Command::new(python);
        command
            .arg(root().join("tests/bench").join(script))
            .args(more)
            .envs(crate::isolation::fixed_variables())
            .env("LOTE_BIN", &lote)
            .env("LOTE_BENCH_HOSTS", target().join(profile).join("examples/lote-bench-hosts"))
            .env("PYTHONPATH", python_path()?)
            .env("PYTHONDONTWRITEBYTECODE", "1");
        workspace::run(&mut command)
    });
}

fn run_example(package: &str, example: &str, profile: &str, more: &[String]) -> anyhow::Result<()> {
    workspace::run(
        cargo()
            .args(["run", "--profile", profile, "--quiet"])
            .args(["--package", package, "--example", example])
            .arg("--")
            .args(more),
    )
}

/// Builds the hosts that take tasks but start no processes.
fn build_hosts(profile: &str) -> anyhow::Result<()> {
    // Selecting the programs too keeps the features of the dependencies, so cargo reuses their
    // build.
    workspace::run(
        cargo().args(["build", "--profile", profile, "--quiet"]).args(workspace::PROGRAMS).args([
            "--package",
            "lote-tests",
            "--example",
            "lote-bench-hosts",
        ]),
    )
}

/// The folders from which the scripts import modules.
fn python_path() -> anyhow::Result<OsString> {
    let folders = ["tests", "tests/clients", "tests/cluster", "deploy/python"];
    std::env::join_paths(folders.map(|folder| root().join(folder)))
        .context("the path of the workspace has a colon")
}
