//! The options of `srun`.

use crate::invocation::SlurmCommand;
use lote_jobs::submit::options::getopt::ValueKind::{Maybe, Nothing, Value};
use lote_jobs::submit::options::getopt::{OptionSpec, alias, ignored, refused, works};
use lote_jobs::submit::options::slurm as sbatch;

pub const COMMAND: SlurmCommand =
    SlurmCommand { name: "srun", options: OPTIONS, operands: "PROGRAM [ARGUMENT…]" };

const JOB_OPTION_NOTE: &str =
    "the same as for `sbatch`; applies only when `srun` creates a new job";

/// An option that works the same way as in `sbatch`. An unknown name is a compile error.
const fn like_sbatch(name: &str) -> OptionSpec {
    let mut index = 0;
    while !sbatch::OPTIONS[index].name.eq_ignore_ascii_case(name) {
        index += 1;
    }
    sbatch::OPTIONS[index]
}

/// All options of `srun`. The options that request resources apply when `srun` has to create a job.
const OPTIONS: &[OptionSpec] = &[
    like_sbatch("account"),
    like_sbatch("acctg-freq"),
    like_sbatch("bb"),
    refused(
        "bcast",
        ' ',
        Maybe,
        "the job's machines already have your folder, either shared or as a copy",
    ),
    works("begin", 'b', Value, JOB_OPTION_NOTE),
    works("chdir", 'D', Value, "the folder where the program runs"),
    ignored(
        "clusters",
        'M',
        Value,
        "steps always run on your own machines; giving the name of a remote is an error",
    ),
    like_sbatch("comment"),
    works("constraint", 'C', Value, JOB_OPTION_NOTE),
    like_sbatch("contiguous"),
    like_sbatch("core-spec"),
    like_sbatch("cores-per-socket"),
    ignored("cpu-bind", ' ', Value, "all tasks of a step share the step's cores"),
    alias("cpu_bind", "cpu-bind", Value),
    like_sbatch("cpu-freq"),
    alias("cpus", "cpus-per-task", Value),
    alias("cpus-per", "cpus-per-task", Value),
    like_sbatch("cpus-per-gpu"),
    works("cpus-per-task", 'c', Value, "cores for each task; implies --exact"),
    works("deadline", ' ', Value, JOB_OPTION_NOTE),
    works("dependency", 'd', Value, "the same as for `sbatch`"),
    works("disable-status", 'X', Nothing, "a single Ctrl-C cancels the step"),
    works(
        "distribution",
        'm',
        Value,
        "how to distribute tasks among nodes: `block`, `cyclic`, `plane=N` or `arbitrary`",
    ),
    like_sbatch("error"),
    works("exact", ' ', Nothing, "restricts the step to the cores that are allocated to it"),
    like_sbatch("exclude"),
    works(
        "exclusive",
        ' ',
        Maybe,
        "in a job, the same as --exact; outside a job, allocates whole machines",
    ),
    like_sbatch("export"),
    works(
        "external-launcher",
        ' ',
        Nothing,
        "lets the step share all cores and GPUs of the job; `mpirun` uses this option",
    ),
    like_sbatch("extra-node-info"),
    works(
        "gpu-bind",
        ' ',
        Value,
        "how to bind tasks to GPUs: `none`, `single:N` or `per_task:N`; other values have no \
         effect",
    ),
    like_sbatch("gpu-freq"),
    like_sbatch("gpus"),
    like_sbatch("gpus-per-node"),
    like_sbatch("gpus-per-task"),
    works("gres", ' ', Value, "the GPUs on each node: `gpu:2`, `gpu:TYPE:2` or `none`"),
    like_sbatch("gres-flags"),
    like_sbatch("help"),
    like_sbatch("hint"),
    works("hold", 'H', Nothing, JOB_OPTION_NOTE),
    works(
        "immediate",
        'I',
        Maybe,
        "gives up if the program has not started after this many seconds",
    ),
    works(
        "input",
        'i',
        Value,
        "which tasks get standard input (`all`, `none` or a task number), or a file to read it \
         from",
    ),
    works("job-name", 'J', Value, "the name of the job or step, which does not have to be unique"),
    works(
        "jobid",
        ' ',
        Value,
        "starts the step in this job, which must be running and belong to you",
    ),
    works("kill-on-bad-exit", 'K', Maybe, "ends the step when a task fails"),
    works("label", 'l', Nothing, "prefixes each line of output with the task number"),
    ignored("launch-cmd", ' ', Nothing, "Lote uses no external launcher"),
    like_sbatch("licenses"),
    works("mail-type", ' ', Value, JOB_OPTION_NOTE),
    works("mail-user", ' ', Value, JOB_OPTION_NOTE),
    works(
        "mem",
        ' ',
        Value,
        "the same as for `sbatch` when `srun` creates a new job; steps share their job's memory",
    ),
    like_sbatch("mem-bind"),
    alias("mem_bind", "mem-bind", Value),
    works("mem-per-cpu", ' ', Value, JOB_OPTION_NOTE),
    works("mem-per-gpu", ' ', Value, JOB_OPTION_NOTE),
    works("mincpus", ' ', Value, JOB_OPTION_NOTE),
    works(
        "mpi",
        ' ',
        Value,
        "the default and `pmi2` support MPICH and Open MPI; `pmix` does too, but fails if \
         `libpmix` is missing; `none` turns MPI support off",
    ),
    works("multi-prog", ' ', Nothing, "PROGRAM is a file that lists the command of each task"),
    like_sbatch("network"),
    works("nice", ' ', Maybe, JOB_OPTION_NOTE),
    like_sbatch("no-kill"),
    works(
        "nodelist",
        'w',
        Value,
        "runs the step on these nodes of the job; outside a job, the same as for `sbatch`",
    ),
    works(
        "nodes",
        'N',
        Value,
        "runs the step on this many of the job's nodes; outside a job, the same as for `sbatch`",
    ),
    works("ntasks", 'n', Value, "the number of tasks to run [default: the job's number of tasks]"),
    like_sbatch("ntasks-per-core"),
    like_sbatch("ntasks-per-gpu"),
    like_sbatch("ntasks-per-node"),
    like_sbatch("ntasks-per-socket"),
    like_sbatch("open-mode"),
    works(
        "output",
        'o',
        Value,
        "which tasks' output to show (`all`, `none` or a task number), or a file to write it to, \
         whose name may contain `%j %J %s %t %n %N %x %u %A %a`",
    ),
    works("overcommit", 'O', Nothing, "shares cores with other steps"),
    works("overlap", ' ', Nothing, "shares cores and GPUs with other steps"),
    like_sbatch("oversubscribe"),
    like_sbatch("partition"),
    like_sbatch("prefer"),
    works(
        "preserve-env",
        'E',
        Nothing,
        "keeps the job's values of `SLURM_NTASKS` and `SLURM_NNODES`",
    ),
    works("priority", ' ', Value, JOB_OPTION_NOTE),
    like_sbatch("profile"),
    works(
        "propagate",
        ' ',
        Maybe,
        "outside a job, the same as for `sbatch`; a step inherits the resource limits of the \
         calling shell, but inherits `MEMLOCK` only if the job has lowered that limit",
    ),
    works(
        "pty",
        ' ',
        Maybe,
        "connects task 0 to the terminal; the other tasks have no input or output",
    ),
    like_sbatch("qos"),
    works("quiet", 'Q', Nothing, "prints only errors"),
    works("relative", 'r', Value, "starts the step at this node of the job, counting from 0"),
    like_sbatch("reservation"),
    like_sbatch("resv-ports"),
    ignored(
        "send-libs",
        ' ',
        Maybe,
        "the job's machines already have your folder, either shared or as a copy",
    ),
    works("signal", ' ', Value, JOB_OPTION_NOTE),
    ignored("slurmd-debug", ' ', Value, "Lote has no slurmd"),
    like_sbatch("sockets-per-node"),
    like_sbatch("switches"),
    refused("task-epilog", ' ', Value, "run that command yourself after the program"),
    refused("task-prolog", ' ', Value, "run that command yourself before the program"),
    alias("tasks-per-node", "ntasks-per-node", Value),
    refused("test-only", ' ', Nothing, "use `sbatch --test-only` to check a job"),
    like_sbatch("thread-spec"),
    ignored("threads", 'T', Value, "Lote has no launch threads to configure"),
    like_sbatch("threads-per-core"),
    works("time", 't', Value, "ends the step after this time"),
    like_sbatch("time-min"),
    like_sbatch("tmp"),
    like_sbatch("tres-per-task"),
    works(
        "unbuffered",
        'u',
        Nothing,
        "`srun` does not buffer output, but the program may still do so",
    ),
    like_sbatch("usage"),
    like_sbatch("use-min-nodes"),
    like_sbatch("verbose"),
    like_sbatch("version"),
    works("wait", 'W', Value, "ends the step this many seconds after its first task has ended"),
    works("wckey", ' ', Value, JOB_OPTION_NOTE),
    like_sbatch("x11"),
];
