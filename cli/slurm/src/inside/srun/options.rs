//! The options of `srun`, and what a step is to be by them.

use crate::call::{Call, Command, End};
use crate::sbatch::exports;
use lote_cli::submit::getopt::Takes::{Maybe, Nothing, Value};
use lote_cli::submit::getopt::{OptionSpec, ignored, refused, same, works};
use lote_cli::submit::sbatch::seconds;
use std::time::Duration;

pub const COMMAND: Command = Command { name: "srun", options: OPTIONS, operands: "PROGRAM [ARGUMENT…]" };

/// Tasks of one step.
const TASKS_MAX: u32 = 4_096;

/// Those that ask for resources count where there is no job yet.
const OPTIONS: &[OptionSpec] = &[
    works("account", 'A', Value, "kept and shown"),
    ignored("acctg-freq", ' ', Value, "usage is measured all the time"),
    refused("bb", ' ', Value, "there are no burst buffers"),
    refused("bcast", ' ', Maybe, "hosts see the same files"),
    refused("begin", 'b', Value, "run it then"),
    works("chdir", 'D', Value, "the folder where the program runs"),
    ignored("clusters", 'M', Value, "there is one cluster"),
    works("comment", ' ', Value, "kept and shown"),
    works("constraint", 'C', Value, "outside of a job as for `sbatch`"),
    ignored("contiguous", ' ', Nothing, "hosts have no order"),
    ignored("core-spec", 'S', Value, "no cores are set apart"),
    ignored("cores-per-socket", ' ', Value, "cores are cores"),
    ignored("cpu-bind", ' ', Value, "a job has its own cores"),
    ignored("cpu-freq", ' ', Value, "the host decides"),
    works("cpus-per-task", 'c', Value, "cores for each task"),
    works("dependency", 'd', Value, "as for `sbatch`"),
    works("disable-status", 'X', Nothing, "one Ctrl-C ends the step"),
    ignored("distribution", 'm', Value, "tasks are spread evenly, in blocks"),
    works("error", 'e', Value, "the file for errors; without it they go where --output does"),
    works(
        "exact",
        ' ',
        Nothing,
        "as without it: a step takes the cores that it asks for, and waits for them",
    ),
    works("exclude", 'x', Value, "outside of a job as for `sbatch`"),
    works("exclusive", ' ', Maybe, "in a job as --exact, otherwise a machine to itself"),
    works("export", ' ', Value, "`ALL`, `NONE`, names and `NAME=VALUE`"),
    ignored("extra-node-info", 'B', Value, "cores are cores"),
    ignored("gpu-bind", ' ', Value, "a job sees its own GPUs alone"),
    ignored("gpu-freq", ' ', Value, "the host decides"),
    works("gpus", 'G', Value, "GPUs of the job, like `2` or `TYPE:2`, divided among its nodes"),
    works("gpus-per-node", ' ', Value, "GPUs on each host"),
    works("gpus-per-task", ' ', Value, "in a job, each task sees so many of its GPUs"),
    works("gres", ' ', Value, "`gpu:2` and `gpu:TYPE:2`, on each node"),
    ignored("gres-flags", ' ', Value, "a job sees its own GPUs alone"),
    works("help", 'h', Nothing, "names this table"),
    ignored("hint", ' ', Value, "cores are cores"),
    refused("hold", 'H', Nothing, "`sbatch --hold` waits for `scontrol release`"),
    ignored("immediate", 'I', Maybe, "it starts when there is room"),
    works("input", 'i', Value, "`all`, `none`, the number of a task, or a file"),
    works("job-name", 'J', Value, "need not be unique"),
    works("jobid", ' ', Value, "the job that this runs in, and no other"),
    works("kill-on-bad-exit", 'K', Maybe, "ends the step when a task fails"),
    works("label", 'l', Nothing, "each line begins with the number of its task"),
    ignored("launch-cmd", ' ', Nothing, "there is none"),
    works("licenses", 'L', Value, "one of each limit of `lote limit set`"),
    works("mem", ' ', Value, "memory of the job; a task that takes more is ended"),
    ignored("mem-bind", ' ', Value, "the host decides"),
    works("mem-per-cpu", ' ', Value, "times the number of cores"),
    works("mem-per-gpu", ' ', Value, "times the number of GPUs"),
    works("mpi", ' ', Value, "`none` alone; `mpirun` starts programs of MPI"),
    refused("multi-prog", ' ', Nothing, "start a step for each program"),
    ignored("network", ' ', Value, "the host decides"),
    ignored("nice", ' ', Maybe, "jobs of one owner run in turn"),
    ignored("no-kill", 'k', Maybe, "a job that loses a host starts again"),
    works("nodelist", 'w', Value, "hosts of the job; outside of one as for `sbatch`"),
    works("nodes", 'N', Value, "so many hosts of the job; outside of one as for `sbatch`"),
    works("ntasks", 'n', Value, "how often the program runs; without it, as often as the job has tasks"),
    ignored("ntasks-per-core", ' ', Value, "cores are cores"),
    refused("ntasks-per-gpu", ' ', Value, "--ntasks has the number"),
    works("ntasks-per-node", ' ', Value, "tasks on each host"),
    ignored("ntasks-per-socket", ' ', Value, "cores are cores"),
    works("open-mode", ' ', Value, "`append` keeps what files have"),
    works(
        "output",
        'o',
        Value,
        "`all`, `none`, the number of a task, or a file with `%j %J %s %t %n %N %x %u %A %a`",
    ),
    works("overcommit", 'O', Nothing, "takes no cores for the step alone"),
    works("overlap", ' ', Nothing, "takes no cores for the step alone"),
    ignored("oversubscribe", 's', Nothing, "cores are reserved"),
    works("partition", 'p', Value, "a pool, or the first of several that exists"),
    ignored("prefer", ' ', Value, "--constraint chooses hosts"),
    ignored("preserve-env", 'E', Nothing, "numbers of tasks come from the options"),
    ignored("priority", ' ', Value, "jobs of one owner run in turn"),
    ignored("profile", ' ', Value, "usage is measured all the time"),
    works(
        "propagate",
        ' ',
        Maybe,
        "outside a job, as for `sbatch`; a step has the limits of the shell that starts it",
    ),
    works("pty", ' ', Maybe, "the program has the terminal"),
    works("qos", 'q', Value, "kept and shown"),
    works("quiet", 'Q', Nothing, "nothing but errors"),
    refused("relative", 'r', Value, "--nodelist names hosts"),
    refused("reservation", ' ', Value, "there are no reservations; --partition names a pool"),
    ignored("resv-ports", ' ', Maybe, "ports are free for all"),
    ignored("send-libs", ' ', Maybe, "hosts see the same files"),
    ignored("signal", ' ', Value, "as `sbatch` was told"),
    ignored("slurmd-debug", ' ', Value, "there is none"),
    ignored("sockets-per-node", ' ', Value, "cores are cores"),
    ignored("switches", ' ', Value, "the network is not known"),
    refused("task-epilog", ' ', Value, "run it behind the program"),
    refused("task-prolog", ' ', Value, "run it before the program"),
    same("tasks-per-node", "ntasks-per-node", Value),
    refused("test-only", ' ', Nothing, "`sbatch --test-only` checks a job"),
    ignored("thread-spec", ' ', Value, "no cores are set apart"),
    ignored("threads", 'T', Value, "there are none"),
    ignored("threads-per-core", ' ', Value, "cores are cores"),
    works("time", 't', Value, "ends the step after this time"),
    ignored("time-min", ' ', Value, "--time counts"),
    ignored("tmp", ' ', Value, "space for temporary files is not reserved"),
    refused("tres-per-task", ' ', Value, "--cpus-per-task and --gpus-per-task have the numbers"),
    works("unbuffered", 'u', Nothing, "output is never held back"),
    works("usage", ' ', Nothing, "names this table"),
    ignored("use-min-nodes", ' ', Nothing, "it gets the smallest number of --nodes"),
    ignored("verbose", 'v', Nothing, "errors have their reason"),
    works("version", 'V', Nothing, "the release of Slurm whose commands these are like"),
    works("wait", 'W', Value, "ends the step so many seconds after its first task has ended"),
    ignored("wckey", ' ', Value, "it is the job's"),
    refused("x11", ' ', Maybe, "jobs have no display"),
];

/// Where a stream of the tasks goes, or comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stream {
    /// The same as that of `srun`.
    All,
    None,
    /// That of one task is the same as `srun`'s.
    One(u32),
    /// With patterns.
    File(String),
}

impl Stream {
    fn read(text: &str) -> Stream {
        match text {
            "all" => Stream::All,
            "none" => Stream::None,
            _ => text.parse().map_or_else(|_| Stream::File(text.to_owned()), Stream::One),
        }
    }
}

/// What is to run.
#[derive(Debug)]
pub struct Step {
    pub command: Vec<String>,
    pub tasks: u32,
    pub cores: Option<u32>,
    /// GPUs that each task sees; `None`: all of the job.
    pub gpus: Option<usize>,
    pub folder: Option<String>,
    pub input: Stream,
    pub output: Stream,
    pub error: Stream,
    pub appends: bool,
    pub is_labelled: bool,
    pub exports: Vec<String>,
    pub ends_on_failure: bool,
    pub ends_at_once: bool,
    pub limit: Option<Duration>,
    /// After the end of its first task.
    pub patience: Option<Duration>,
    pub takes_cores: bool,
    pub has_terminal: bool,
}

pub fn failed(why: impl std::fmt::Display) -> End {
    End::Failed(format!("srun: error: {why}"))
}

fn number<T: std::str::FromStr>(call: &Call, name: &str) -> Result<Option<T>, End> {
    let Some(text) = call.get(name) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| failed(format!("Invalid numeric value \"{text}\" for --{name}.")))
}

fn time(call: &Call, name: &str) -> Result<Option<Duration>, End> {
    let Some(text) = call.get(name) else { return Ok(None) };
    let time = seconds(text).ok_or_else(|| failed(format!("Invalid --{name} specification")))?;
    Ok(Some(Duration::from_secs(time)).filter(|time| !time.is_zero()))
}

/// Programs of MPI would start alone, each as the first of one.
pub fn check_mpi(call: &Call) -> Result<(), End> {
    match call.get("mpi").filter(|kind| *kind != "none") {
        Some(kind) => Err(failed(format!(
            "--mpi={kind} has no equal here: use mpirun, which starts the tasks by itself"
        ))),
        None => Ok(()),
    }
}

impl Step {
    /// `host`: where the job runs. `set`: a variable of it.
    pub fn read(call: Call, host: &str, set: impl Fn(&str) -> Option<String>) -> Result<Step, End> {
        check_mpi(&call)?;
        if let Some(nodes) = call.get("nodes").filter(|nodes| nodes.split('-').next() != Some("1")) {
            return Err(failed(format!("--nodes={nodes} is more than the job has: submit it with --nodes")));
        }
        if let Some(list) = call.get("nodelist").filter(|list| ![host, "localhost"].contains(list)) {
            return Err(failed(format!(
                "Requested node configuration is not available: {list} is not of this job, {host} is"
            )));
        }
        let own = [set("SLURM_JOB_ID"), set("SLURM_ARRAY_JOB_ID")];
        if let Some(id) = call.get("jobid").filter(|id| !own.iter().flatten().any(|own| own == id)) {
            return Err(failed(format!(
                "--jobid={id} has no equal here: a step runs in the job that starts it"
            )));
        }
        if call.operands.iter().any(|word| word == ":") {
            return Err(failed("jobs of several parts have no equal here: start a step for each"));
        }
        if call.operands.is_empty() {
            return Err(failed("No command given to execute."));
        }
        let inherited = || set("SLURM_NTASKS").and_then(|tasks| tasks.parse().ok());
        let tasks = number(&call, "ntasks")?.or(number(&call, "ntasks-per-node")?);
        let tasks = tasks.or_else(inherited).unwrap_or(1);
        if !(1..=TASKS_MAX).contains(&tasks) {
            return Err(failed(format!(
                "Invalid numeric value \"{tasks}\" for --ntasks; it is 1 to {TASKS_MAX}"
            )));
        }
        let stream = |name| call.get(name).map(Stream::read);
        let output = stream("output").unwrap_or(Stream::All);
        let error = stream("error").unwrap_or_else(|| match &output {
            // Which is another stream than this one.
            Stream::One(_) => Stream::All,
            output => output.clone(),
        });
        Ok(Step {
            tasks,
            cores: number(&call, "cpus-per-task")?,
            gpus: call.get("gpus-per-task").and_then(|text| text.rsplit(':').next()?.parse().ok()),
            folder: call.get("chdir").map(str::to_owned),
            input: stream("input").unwrap_or(Stream::All),
            output,
            error,
            appends: call.get("open-mode").is_some_and(|mode| mode.starts_with(['a', 'A'])),
            is_labelled: call.has("label"),
            exports: exports(call.get("export").unwrap_or("ALL")),
            ends_on_failure: call.get("kill-on-bad-exit").is_some_and(|value| value != "0"),
            ends_at_once: call.has("disable-status"),
            limit: time(&call, "time")?,
            patience: number(&call, "wait")?.filter(|wait| *wait > 0).map(Duration::from_secs),
            // One that a step starts runs on the cores of that step.
            takes_cores: !call.has("overlap") && !call.has("overcommit") && set("SLURM_STEP_ID").is_none(),
            has_terminal: call.has("pty"),
            command: call.operands,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(words: &str) -> Result<Step, String> {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        let set = |name: &str| match name {
            "SLURM_NTASKS" => Some("3".to_owned()),
            "SLURM_JOB_ID" => Some("12".to_owned()),
            _ => None,
        };
        let step = COMMAND.read(&words, true).and_then(|call| Step::read(call, "n1", set));
        step.map_err(|end| match end {
            End::Printed(text) | End::Failed(text) => text,
        })
    }

    #[test]
    fn steps_are_what_programs_ask_for() {
        let step = read("-n1 --cpu-bind=q --cpus-per-task 2 sh -s").unwrap();
        assert_eq!((step.tasks, step.cores, step.command.join(" ")), (1, Some(2), "sh -s".to_owned()));
        let step =
            read("--unbuffered --output P/%j_%t_log.out --error P/%j_%t_log.err python -u -m x").unwrap();
        assert_eq!(step.output, Stream::File("P/%j_%t_log.out".to_owned()));
        assert_eq!((step.tasks, step.takes_cores, step.command.len()), (3, true, 4));
        let step = read("--overlap --jobid=12 -w n1 -N1 -l -K --output=none --time 1 hostname").unwrap();
        assert_eq!((&step.output, &step.error), (&Stream::None, &Stream::None));
        assert!(!step.takes_cores && step.is_labelled && step.ends_on_failure);
        assert_eq!(step.limit, Some(Duration::from_secs(60)));
        assert_eq!(read("--output 1 x").unwrap().error, Stream::All);
    }

    #[test]
    fn what_would_be_another_step_is_refused() {
        for (words, why) in [
            ("--mpi=pmix ./x", "use mpirun"),
            ("-N2 hostname", "more than the job has"),
            ("-w n2 hostname", "n2 is not of this job"),
            ("--jobid 13 hostname", "the job that starts it"),
            ("-n2 a : -n1 b", "jobs of several parts"),
            ("-n0 a", "it is 1 to"),
            ("-n x a", "Invalid numeric value \"x\""),
            ("-n1", "No command given"),
            ("--what a", "unrecognized option '--what'"),
            ("--version", "slurm 26.05.3"),
        ] {
            let said = read(words).map(|step| step.tasks).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
    }
}
