//! The table of `sbatch`'s options, from which the parser, the help and the manual are made.

use crate::submit::options::getopt::ValueKind::{Maybe, Nothing, Value};
use crate::submit::options::getopt::{OptionSpec, alias, ignored, refused, warns, works};

/// All options of `sbatch`, and how that command treats them. `lote job submit` supports only some
/// (`script_options.rs`).
pub const OPTIONS: &[OptionSpec] = &[
    works("account", 'A', Value, "the value is only recorded and displayed"),
    ignored("acctg-freq", ' ', Value, "resource usage is always measured"),
    works(
        "array",
        'a',
        Value,
        "runs one array task for each index, such as `1-100`; append `%8` to run at most 8 tasks \
         at a time",
    ),
    refused("batch", ' ', Value, "use --constraint to choose hosts by their labels"),
    refused("bb", ' ', Value, "there are no burst buffers"),
    refused("bbf", ' ', Value, "there are no burst buffers"),
    works("begin", 'b', Value, "the job does not start before this time"),
    works("chdir", 'D', Value, "the folder where the job runs"),
    alias("cluster", "clusters", Value),
    ignored("cluster-constraint", ' ', Value, "there is only one cluster"),
    works(
        "clusters",
        'M',
        Value,
        "the remotes (other clusters) that may run the job, such as `uni` or `uni,local`; if none \
         of the names is a remote, the job runs on your own machines",
    ),
    works("comment", ' ', Value, "the value is only recorded and displayed"),
    works(
        "constraint",
        'C',
        Value,
        "the labels that a host must have, such as `a&b`, `a|b` or `(a|b)&c`; labels are set with \
         `lote worker --label`",
    ),
    refused("container", ' ', Value, "run Podman or Apptainer in the job script instead"),
    refused("container-id", ' ', Value, "run Podman or Apptainer in the job script instead"),
    refused("container-image", ' ', Value, "run Podman or Apptainer in the job script instead"),
    refused("container-mounts", ' ', Value, "run Podman or Apptainer in the job script instead"),
    ignored("contiguous", ' ', Nothing, "Lote does not arrange nodes in any order"),
    ignored("core-spec", 'S', Value, "no cores are reserved for the system"),
    ignored("cores-per-socket", ' ', Value, "CPU topology is not considered"),
    ignored("cpu-freq", ' ', Value, "the machine's own settings apply"),
    // Scripts for a Slurm without `--cpus-per-gpu` use these abbreviations.
    alias("cpus", "cpus-per-task", Value),
    alias("cpus-per", "cpus-per-task", Value),
    works("cpus-per-gpu", ' ', Value, "cores for each GPU"),
    works("cpus-per-task", 'c', Value, "cores for each task"),
    works(
        "deadline",
        ' ',
        Value,
        "ends the job at this time, whether it is still waiting or already running",
    ),
    ignored("delay-boot", ' ', Value, "Lote does not reboot nodes to satisfy a job's constraints"),
    works(
        "dependency",
        'd',
        Value,
        "makes the job wait for other jobs or array tasks: `after`, `afterok`, `afternotok`, \
         `afterany`, `aftercorr` or `singleton`; join conditions with `,` to require all of them, \
         or with `?` to require any one; time delays are not supported",
    ),
    works(
        "distribution",
        'm',
        Value,
        "how the job's steps distribute their tasks among nodes by default; see `srun \
         --distribution`",
    ),
    works("error", 'e', Value, "the file for standard error [default: the same as --output]"),
    works("exclude", 'x', Value, "excludes these hosts"),
    works(
        "exclusive",
        ' ',
        Maybe,
        "allocates whole machines, which the job does not share with other jobs",
    ),
    works(
        "export",
        ' ',
        Value,
        "the environment variables to pass on: `ALL`, `NONE`, or a list of `NAME` and `NAME=VALUE`",
    ),
    refused("export-file", ' ', Value, "use --export to pass on environment variables"),
    ignored("extra", ' ', Value, "only Slurm's own plug-ins use this value"),
    ignored("extra-node-info", 'B', Value, "CPU topology is not considered"),
    ignored(
        "get-user-env",
        ' ',
        Maybe,
        "the job's environment is copied from the shell that submits the job",
    ),
    refused("gid", ' ', Value, "a job cannot be submitted with a different group"),
    ignored("gpu-bind", ' ', Value, "a job sees only its own GPUs"),
    ignored("gpu-freq", ' ', Value, "the machine's own settings apply"),
    works(
        "gpus",
        'G',
        Value,
        "the total number of GPUs, such as `2` or `TYPE:2`, which are divided among the nodes",
    ),
    works("gpus-per-node", ' ', Value, "the number of GPUs on each node"),
    refused(
        "gpus-per-socket",
        ' ',
        Value,
        "use --gpus to request the total number of GPUs for the job",
    ),
    works("gpus-per-task", ' ', Value, "each task gets this many GPUs of its own"),
    works("gres", ' ', Value, "the GPUs on each node: `gpu:2` or `gpu:TYPE:2`"),
    ignored("gres-flags", ' ', Value, "a job sees only its own GPUs"),
    works("help", 'h', Nothing, "prints the help"),
    ignored("hint", ' ', Value, "CPU topology is not considered"),
    works("hold", 'H', Nothing, "holds the job until you release it with `scontrol release`"),
    works(
        "ignore-pbs",
        ' ',
        Nothing,
        "suppresses the warning about `#PBS` lines, which Lote always ignores",
    ),
    works(
        "input",
        'i',
        Value,
        "the file to read standard input from; its name may contain the same patterns as for \
         --output",
    ),
    works("job-name", 'J', Value, "the name of the job, which does not have to be unique"),
    works(
        "kill-on-invalid-dep",
        ' ',
        Value,
        "whether to cancel the job if its dependency can never be satisfied: `yes` (the default) \
         cancels it, and `no` leaves it waiting",
    ),
    works(
        "licenses",
        'L',
        Value,
        "uses one of each of these licences, which are defined with `lote limit set`",
    ),
    works(
        "mail-type",
        ' ',
        Value,
        "when to send email: `BEGIN`, `END`, `FAIL`, `REQUEUE`, `TIME_LIMIT` or `ALL`; add \
         `ARRAY_TASKS` to get email for each array task; the job's worker sends the email with \
         `sendmail`",
    ),
    works("mail-user", ' ', Value, "the addresses to send email to [default: your user name]"),
    ignored("mcs-label", ' ', Value, "Lote has no MCS security labels"),
    works("mem", ' ', Value, "the amount of memory on each node; 0 means no limit"),
    ignored("mem-bind", ' ', Value, "the machine's own settings apply"),
    works("mem-per-cpu", ' ', Value, "the amount of memory for each core"),
    works("mem-per-gpu", ' ', Value, "the amount of memory for each GPU"),
    works("mincpus", ' ', Value, "the minimum number of cores on each node"),
    ignored("network", ' ', Value, "the machine's own settings apply"),
    works(
        "nice",
        ' ',
        Maybe,
        "lowers the job's priority by this amount, or by 100 if no value is given",
    ),
    warns("no-kill", 'k', Maybe, "a job is restarted if one of its nodes fails"),
    works(
        "no-requeue",
        ' ',
        Nothing,
        "if one of the job's nodes fails, the job ends as `NODE_FAIL` instead of being restarted",
    ),
    refused(
        "nodefile",
        'F',
        Value,
        "use --nodelist to list the hosts, or --partition to choose a pool",
    ),
    works(
        "nodelist",
        'w',
        Value,
        "runs the job on all of these hosts, or on some of them if --nodes or --ntasks asks for \
         fewer",
    ),
    works(
        "nodes",
        'N',
        Value,
        "the number of nodes to allocate; the script runs on the first node",
    ),
    works(
        "ntasks",
        'n',
        Value,
        "the number of tasks to reserve cores for; the script itself runs only once",
    ),
    ignored("ntasks-per-core", ' ', Value, "CPU topology is not considered"),
    works("ntasks-per-gpu", ' ', Value, "this many tasks share each GPU"),
    works("ntasks-per-node", ' ', Value, "the number of tasks on each node"),
    ignored("ntasks-per-socket", ' ', Value, "CPU topology is not considered"),
    warns(
        "oom-kill-step",
        ' ',
        Maybe,
        "if a job exceeds its memory limit, its largest process is killed at once, and its other \
         processes are killed after a grace period",
    ),
    works("open-mode", ' ', Value, "`append` adds to existing files instead of overwriting them"),
    works(
        "output",
        'o',
        Value,
        "the file for standard output, whose name may contain `%A %a %j %x %u %N %%`; a width, as \
         in `%4a`, pads a number with zeros",
    ),
    works(
        "overcommit",
        'O',
        Nothing,
        "reserves cores for only one task on each node; all tasks on the node share those cores",
    ),
    ignored("oversubscribe", 's', Nothing, "cores are reserved for one job at a time"),
    works("parsable", ' ', Nothing, "prints only the job ID"),
    works(
        "partition",
        'p',
        Value,
        "the pool to run in; given a list, Lote uses the first pool that exists. A personal queue \
         ignores an unknown pool",
    ),
    ignored("power", ' ', Value, "the machine's own settings apply"),
    ignored("prefer", ' ', Value, "use --constraint to choose hosts"),
    works(
        "priority",
        ' ',
        Value,
        "the job's priority, from 1 to 2000, or `TOP` for the highest; only operators can exceed \
         the default of 1000",
    ),
    ignored("profile", ' ', Value, "resource usage is always measured"),
    works(
        "propagate",
        ' ',
        Maybe,
        "the resource limits (`ulimit`) that the job inherits from the calling shell: `ALL` (the \
         default), `NONE`, or a list such as `STACK,NOFILE`; unless you list `MEMLOCK`, that limit \
         is set as high as the machine allows",
    ),
    works(
        "qos",
        'q',
        Value,
        "recorded and displayed; the job is preemptible if its pool lists this QOS in \
         --preemptible-qos",
    ),
    works(
        "quiet",
        'Q',
        Nothing,
        "suppresses informational messages, such as `Submitted batch job`",
    ),
    refused("reboot", ' ', Nothing, "use `lote node reboot` to reboot a node"),
    works(
        "requeue",
        ' ',
        Nothing,
        "restarts the job if one of its nodes fails; this is the default",
    ),
    refused("reservation", ' ', Value, "there are no named reservations; use --partition"),
    ignored("resv-ports", ' ', Maybe, "ports are not reserved"),
    ignored("segment", ' ', Value, "network topology is not considered"),
    works(
        "signal",
        ' ',
        Value,
        "sends a signal to the job before it reaches its time limit; the format is \
         `[B:]SIGNAL[@SECONDS]`",
    ),
    ignored("sockets-per-node", ' ', Value, "CPU topology is not considered"),
    warns(
        "spread-job",
        ' ',
        Nothing,
        "Lote does not spread a job over as many nodes as possible; use --nodes to set the number \
         of nodes",
    ),
    ignored("stepmgr", ' ', Nothing, "Lote has no step manager to enable"),
    ignored("switches", ' ', Value, "network topology is not considered"),
    alias("tasks-per-node", "ntasks-per-node", Value),
    works(
        "test-only",
        ' ',
        Nothing,
        "checks whether the job would be accepted, without submitting it",
    ),
    ignored("thread-spec", ' ', Value, "no cores are reserved for the system"),
    ignored("threads-per-core", ' ', Value, "CPU topology is not considered"),
    works("time", 't', Value, "ends the job after this time"),
    ignored("time-min", ' ', Value, "only --time is used"),
    ignored("tmp", ' ', Value, "space for temporary files is not reserved"),
    ignored("tres-bind", ' ', Value, "the machine's own settings apply"),
    refused("tres-per-task", ' ', Value, "use --cpus-per-task and --gpus-per-task"),
    refused("uid", ' ', Value, "a job cannot be submitted on behalf of another user"),
    works("usage", ' ', Nothing, "prints the help"),
    works(
        "use-min-nodes",
        ' ',
        Nothing,
        "makes the job wait until it can run on as few machines as possible",
    ),
    ignored(
        "verbose",
        'v',
        Nothing,
        "there is no verbose mode; error messages always include the cause",
    ),
    works("version", 'V', Nothing, "prints the Slurm version that Lote is compatible with"),
    works("wait", 'W', Nothing, "waits for the job to finish, and exits with its exit code"),
    ignored(
        "wait-all-nodes",
        ' ',
        Value,
        "a job always starts only when all of its nodes are ready",
    ),
    works("wckey", ' ', Value, "the value is only recorded and displayed"),
    works("wrap", ' ', Value, "runs this shell command instead of a script file"),
    refused("x11", ' ', Maybe, "Lote does not forward X11"),
];
