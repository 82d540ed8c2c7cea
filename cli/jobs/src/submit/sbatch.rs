//! Parses the `#SBATCH` lines of a script. Pure; other modules apply the options.

use super::getopt::Takes::{Maybe, Nothing, Value};
use super::getopt::{self, OptionSpec, Part, ignored, refused, same, warns, works};

pub use lote_shared::typed::duration::slurm_seconds as seconds;

/// An option of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directive {
    /// The line number, from 1; 0 for an option from the command line or a variable.
    pub line: usize,
    /// The long name without dashes, or the original text if it is not a known option.
    pub option: String,
    /// The option's value; empty if it has none.
    pub value: String,
}

const SLURM: &str = "#SBATCH";
/// Scripts for other schedulers start their directives with these prefixes.
const OTHERS: &[&str] = &["#PBS", "#BSUB", "#$", "#COBALT", "#OAR", "#FLUX:"];
/// All options of `sbatch`, and how that command treats them. `lote job submit` supports only some (`slurm.rs`).
pub const OPTIONS: &[OptionSpec] = &[
    works("account", 'A', Value, "kept and shown"),
    ignored("acctg-freq", ' ', Value, "usage is measured all the time"),
    works("array", 'a', Value, "a task for each number; `%8` for at most 8 at once"),
    refused("batch", ' ', Value, "--constraint has the labels of the host"),
    refused("bb", ' ', Value, "there are no burst buffers"),
    refused("bbf", ' ', Value, "there are no burst buffers"),
    works("begin", 'b', Value, "not before this time"),
    works("chdir", 'D', Value, "the folder where the job runs"),
    ignored("cluster-constraint", ' ', Value, "there is one cluster"),
    ignored("clusters", 'M', Value, "there is one cluster"),
    works("comment", ' ', Value, "kept and shown"),
    works(
        "constraint",
        'C',
        Value,
        "labels that the host has (`lote worker --label`): `a&b`, `a|b`, `(a|b)&c`",
    ),
    refused("container", ' ', Value, "run podman or apptainer in the script"),
    refused("container-id", ' ', Value, "run podman or apptainer in the script"),
    refused("container-image", ' ', Value, "run podman or apptainer in the script"),
    refused("container-mounts", ' ', Value, "run podman or apptainer in the script"),
    ignored("contiguous", ' ', Nothing, "hosts have no order"),
    ignored("core-spec", 'S', Value, "no cores are set apart"),
    ignored("cores-per-socket", ' ', Value, "CPU topology is not considered"),
    ignored("cpu-freq", ' ', Value, "the host decides"),
    // Keep these abbreviations working: they were unambiguous in release 8974e15.
    same("cpus", "cpus-per-task", Value),
    same("cpus-per", "cpus-per-task", Value),
    works("cpus-per-gpu", ' ', Value, "times the number of GPUs"),
    works("cpus-per-task", 'c', Value, "cores reserved for each of the job's tasks"),
    works("deadline", ' ', Value, "the job ends at this time, whether it waits or runs"),
    ignored("delay-boot", ' ', Value, "hosts are not switched off"),
    works(
        "dependency",
        'd',
        Value,
        "`after`, `afterok`, `afternotok`, `afterany`, `aftercorr` and `singleton`, of jobs or of tasks of arrays; all (`,`) or any (`?`); no delays",
    ),
    works("distribution", 'm', Value, "the default for the job's steps"),
    works("error", 'e', Value, "the file for errors; without it they go to that of --output"),
    works("exclude", 'x', Value, "hosts where it does not run"),
    works("exclusive", ' ', Maybe, "a machine to itself"),
    works("export", ' ', Value, "`ALL`, `NONE`, names and `NAME=VALUE`"),
    refused("export-file", ' ', Value, "--export has names and values"),
    ignored("extra", ' ', Value, "a note for Slurm's own plug-ins"),
    ignored("extra-node-info", 'B', Value, "CPU topology is not considered"),
    ignored("get-user-env", ' ', Maybe, "the environment comes along"),
    refused("gid", ' ', Value, "the job runs with your groups"),
    ignored("gpu-bind", ' ', Value, "a job sees its own GPUs alone"),
    ignored("gpu-freq", ' ', Value, "the host decides"),
    works("gpus", 'G', Value, "GPUs of the job, like `2` or `TYPE:2`, divided among its nodes"),
    works("gpus-per-node", ' ', Value, "GPUs on each host"),
    refused("gpus-per-socket", ' ', Value, "--gpus has the number for the job"),
    works("gpus-per-task", ' ', Value, "times the number of tasks"),
    works("gres", ' ', Value, "`gpu:2` and `gpu:TYPE:2`, on each node"),
    ignored("gres-flags", ' ', Value, "a job sees its own GPUs alone"),
    works("help", 'h', Nothing, "prints the help"),
    ignored("hint", ' ', Value, "CPU topology is not considered"),
    works("hold", 'H', Nothing, "waits for `scontrol release`"),
    works("ignore-pbs", ' ', Nothing, "no warning about `#PBS` lines, which are never followed"),
    works("input", 'i', Value, "the script's standard input, with the patterns of --output"),
    works("job-name", 'J', Value, "need not be unique"),
    works(
        "kill-on-invalid-dep",
        ' ',
        Value,
        "`no` lets a job wait whose dependency has failed; without it, the job is cancelled",
    ),
    works("licenses", 'L', Value, "takes one unit of each named limit (`lote limit set`)"),
    works(
        "mail-type",
        ' ',
        Value,
        "`BEGIN`, `END`, `FAIL`, `REQUEUE`, `TIME_LIMIT`, `ALL`, `ARRAY_TASKS`; the job's worker runs `sendmail`",
    ),
    works("mail-user", ' ', Value, "the addresses; without it, your user name"),
    ignored("mcs-label", ' ', Value, "Lote has no MCS security labels"),
    works("mem", ' ', Value, "memory on each host; 0 is no limit"),
    ignored("mem-bind", ' ', Value, "the host decides"),
    works("mem-per-cpu", ' ', Value, "times the number of cores"),
    works("mem-per-gpu", ' ', Value, "times the number of GPUs"),
    works("mincpus", ' ', Value, "cores that the job has at least"),
    ignored("network", ' ', Value, "the host decides"),
    works("nice", ' ', Maybe, "lowers the job's priority; 100 without a value"),
    warns("no-kill", 'k', Maybe, "a job that loses a host starts again"),
    works("no-requeue", ' ', Nothing, "a job that loses its host ends as `NODE_FAIL`"),
    refused("nodefile", 'F', Value, "--partition names a pool"),
    works(
        "nodelist",
        'w',
        Value,
        "the job takes all of these hosts, or as many of them as --nodes or --ntasks say",
    ),
    works("nodes", 'N', Value, "so many machines; the script runs on the first"),
    works("ntasks", 'n', Value, "the script runs once, with the cores of all tasks"),
    ignored("ntasks-per-core", ' ', Value, "CPU topology is not considered"),
    works("ntasks-per-gpu", ' ', Value, "gives the number of tasks, or of GPUs"),
    works("ntasks-per-node", ' ', Value, "tasks on each host"),
    ignored("ntasks-per-socket", ' ', Value, "CPU topology is not considered"),
    warns(
        "oom-kill-step",
        ' ',
        Maybe,
        "a job over its memory loses its largest process, and ends after the grace time",
    ),
    works("open-mode", ' ', Value, "`append` keeps what the output file has"),
    works("output", 'o', Value, "with the patterns `%A %a %j %x %u %N %%`, and zeros as in `%4a`"),
    works("overcommit", 'O', Nothing, "the tasks of each host share the cores of one task"),
    ignored("oversubscribe", 's', Nothing, "cores are reserved"),
    works("parsable", ' ', Nothing, "prints the number alone"),
    works("partition", 'p', Value, "a pool, or the first of several that exists"),
    ignored("power", ' ', Value, "the host decides"),
    ignored("prefer", ' ', Value, "--constraint chooses hosts"),
    works("priority", ' ', Value, "1 to 2000, or `TOP`; the default is 1000, and only operators get more"),
    ignored("profile", ' ', Value, "usage is measured all the time"),
    works(
        "propagate",
        ' ',
        Maybe,
        "the `ulimit` values that the job takes from here: `ALL` (the default), `NONE`, or a list as `STACK,NOFILE`",
    ),
    works("qos", 'q', Value, "kept and shown"),
    works("quiet", 'Q', Nothing, "prints nothing"),
    refused("reboot", ' ', Nothing, "`lote node reboot` does it"),
    works("requeue", ' ', Nothing, "a job that loses its host starts again; the default"),
    refused("reservation", ' ', Value, "there are no named reservations; use --partition"),
    ignored("resv-ports", ' ', Maybe, "ports are free for all"),
    ignored("segment", ' ', Value, "hosts have no order"),
    works("signal", ' ', Value, "`[B:]SIGNAL[@SECONDS]`, before the time limit"),
    ignored("sockets-per-node", ' ', Value, "CPU topology is not considered"),
    warns("spread-job", ' ', Nothing, "--nodes sets the number of hosts"),
    ignored("stepmgr", ' ', Nothing, "steps run without a manager"),
    ignored("switches", ' ', Value, "network topology is not considered"),
    same("tasks-per-node", "ntasks-per-node", Value),
    works("test-only", ' ', Nothing, "checks the job and does not submit it"),
    ignored("thread-spec", ' ', Value, "no cores are set apart"),
    ignored("threads-per-core", ' ', Value, "CPU topology is not considered"),
    works("time", 't', Value, "ends the job after this time"),
    ignored("time-min", ' ', Value, "--time counts"),
    ignored("tmp", ' ', Value, "space for temporary files is not reserved"),
    ignored("tres-bind", ' ', Value, "the host decides"),
    refused("tres-per-task", ' ', Value, "--cpus-per-task and --gpus-per-task have the numbers"),
    refused("uid", ' ', Value, "the job runs as you"),
    works("usage", ' ', Nothing, "prints the help"),
    ignored("use-min-nodes", ' ', Nothing, "it gets the smallest number of --nodes"),
    ignored("verbose", 'v', Nothing, "errors always state their cause"),
    works("version", 'V', Nothing, "the release of Slurm whose commands these are like"),
    works("wait", 'W', Nothing, "ends with the job, and with its exit code"),
    ignored("wait-all-nodes", ' ', Value, "a job starts when all of its hosts are ready"),
    works("wckey", ' ', Value, "kept and shown"),
    works("wrap", ' ', Value, "a command in place of a script"),
    refused("x11", ' ', Maybe, "jobs have no display"),
];

/// The script's directives, up to its first command.
pub fn directives(script: &str) -> Vec<Directive> {
    let mut all = Vec::new();
    for (line, text) in head(script) {
        let is_options = |text: &&str| text.starts_with(|c: char| c.is_whitespace() || c == '-');
        if let Some(text) = text.strip_prefix(SLURM).filter(is_options) {
            let text = without_remark(text);
            // If a quote is not closed, split the line at whitespace instead.
            let words = shell_words::split(text)
                .unwrap_or_else(|_| text.split_whitespace().map(str::to_owned).collect());
            all.extend(options(&words).map(|(option, value)| Directive { line, option, value }));
        }
    }
    all
}

/// Strips a comment. Unlike in a shell, `#` also starts a comment in the middle of a word.
fn without_remark(text: &str) -> &str {
    let (mut quote, mut is_escaped) = (None, false);
    for (at, letter) in text.char_indices() {
        match (letter, quote) {
            _ if is_escaped => is_escaped = false,
            ('\\', None | Some('"')) => is_escaped = true,
            ('#', None) => return &text[..at],
            ('"' | '\'', None) => quote = Some(letter),
            (letter, Some(open)) if letter == open => quote = None,
            _ => {}
        }
    }
    text
}

/// The script's first directive for a scheduler other than Slurm.
pub fn of_others(script: &str) -> Option<(usize, &str)> {
    let is_of_others = |text: &str| {
        let mut marks = OTHERS.iter().filter_map(|mark| text.strip_prefix(mark));
        marks.any(|rest| rest.trim_start().starts_with('-') && rest.starts_with([' ', '\t', '-']))
    };
    head(script).find(|(_, text)| is_of_others(text))
}

/// The lines before the first command.
fn head(script: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(script.lines());
    lines.take_while(|(_, line)| line.trim().is_empty() || line.trim_start().starts_with('#'))
}

/// Parses words into options. Unknown options are returned as written.
fn options(words: &[String]) -> impl Iterator<Item = (String, String)> {
    getopt::read(OPTIONS, words, false).into_iter().map(|part| match part {
        Part::Option { name, value } => (name.to_owned(), value),
        Part::Operand(word) => (word, String::new()),
        Part::Wrong { word, .. } => {
            let long = word.strip_prefix("--").unwrap_or(&word);
            let (name, value) = long.split_once('=').unwrap_or((long, ""));
            (name.to_owned(), value.to_owned())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_by_sbatch() {
        for (line, expected) in [
            ("--job-name=fit", "job-name=fit"),
            ("--job-name fit --time 10", "job-name=fit time=10"),
            ("-J 'a b' -c4 -N1", "job-name=a b cpus-per-task=4 nodes=1"),
            ("--array=1-9%3   # nine", "array=1-9%3"),
            ("--exclusive --mem=4G", "exclusive= mem=4G"),
            ("-H -p long", "hold= partition=long"),
            ("--job=x --tasks-per-node=2", "job-name=x ntasks-per-node=2"),
            ("--gpus=1 --gpus-per-t 2", "gpus=1 gpus-per-task=2"),
            ("hetjob", "hetjob="),
            ("--comment=it's", "comment=it's"),
        ] {
            let found = directives(&format!("#!/bin/bash\n\n#SBATCH {line}\necho\n#SBATCH --late=1\n"));
            let found: Vec<String> = found
                .iter()
                .map(|Directive { line, option, value }| {
                    assert_eq!(*line, 3);
                    format!("{option}={value}")
                })
                .collect();
            assert_eq!(found.join(" "), expected, "{line}");
        }
        assert!(directives("#!/bin/sh\n##SBATCH --x=1\n#SBATCHES --x=1\n# SBATCH --x=1\n").is_empty());
    }

    #[test]
    fn lines_for_other_systems_are_known() {
        for (line, is_known) in [
            ("#PBS -l walltime=1:00", true),
            ("#BSUB -J x", true),
            ("#$ -N x", true),
            ("#$-cwd", true),
            ("#$HOME is needed", false),
            ("# PBS", false),
            ("#SBATCH --array=1", false),
        ] {
            assert_eq!(of_others(&format!("#!/bin/sh\n{line}\n")).is_some(), is_known, "{line}");
        }
    }

    #[test]
    fn times_are_those_of_slurm() {
        for (text, expected) in [
            ("10", Some(600)),
            ("1:30", Some(90)),
            ("01:30:00", Some(5_400)),
            ("2-12", Some(216_000)),
            ("1-0:30", Some(88_200)),
            ("1-00:00:10", Some(86_410)),
            ("0", Some(0)),
            ("unlimited", Some(0)),
            ("10m", None),
            ("1:2:3:4", None),
            ("", None),
        ] {
            assert_eq!(seconds(text), expected, "{text}");
        }
    }
}
