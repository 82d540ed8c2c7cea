//! Slurm's environment variables for a job. Some are set only if their option was given, because
//! programs test for their presence.

use super::SlurmJobOptions;
use crate::parse::hostlist;

/// The variable with the id of the script's process.
pub const PROCESS_ID: &str = "SLURM_TASK_PID";
/// The default value of `TMPDIR`.
pub const TMPDIR: &str = "/tmp";
/// The prefixes, after `SLURM_`, of the variables that describe a job or a step. Other variables,
/// such as `SLURM_TMPDIR`, belong to the user.
const JOB_VARIABLE_PREFIXES: &str = "\
    ARRAY_ CLUSTER_NAME CPUS_ DISTRIBUTION GPUS GTIDS JOB LAUNCH_ LOCALID MEM_PER_ NNODES NODE \
    NPROCS NTASKS OVERCOMMIT PROCID RESTART_COUNT SRUN_ STEP SUBMIT_ TASK";
/// The name prefix of the variables that one `srun` passes to another `srun`.
pub const SRUN_VARIABLE_PREFIX: &str = "LOTE_STEP_";
/// The time limit that is reported for a job without one: a year, as in Slurm.
const DEFAULT_TIME_LIMIT_S: u64 = 365 * 86_400;
/// Defaults, which the user's own values replace. On one node `mpirun` needs no `srun`, which may
/// be missing from the `PATH`.
const DEFAULT_VARIABLES: [(&str, &str); 3] =
    [("TMPDIR", TMPDIR), ("OMPI_MCA_plm", NO_SRUN), ("PRTE_MCA_plm", NO_SRUN)];
const NO_SRUN: &str = "^slurm";

/// The values that are known only on the machine where the job runs.
#[derive(Debug, Clone, Default)]
pub struct JobHostInfo {
    pub host: String,
    /// All hosts of the job, this host first; empty for a job on one host.
    pub hosts: Vec<String>,
    /// The job's cores on each of `hosts`; 0 where it has none of its own.
    pub cores_of_hosts: Vec<u32>,
    pub cluster: String,
    pub task: String,
    /// How often the task has started before.
    pub restarts: u64,
    pub gpus: Vec<String>,
    /// The number of cores that the worker has given the task.
    pub cores: u32,
    pub now_s: u64,
    pub process: u32,
    /// Variables that are set already.
    pub set: Vec<&'static str>,
}

impl JobHostInfo {
    /// Fills the fields that come from the worker's task variables. The caller sets the remaining
    /// fields.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> JobHostInfo {
        let text = |name: &str| variable(name).unwrap_or_default();
        JobHostInfo {
            host: text("LOTE_HOST"),
            cluster: text("AZ_BATCH_ACCOUNT_NAME"),
            task: text("AZ_BATCH_TASK_ID"),
            restarts: text("LOTE_RESTARTS").parse().unwrap_or(0),
            gpus: text("LOTE_GPUS")
                .split(',')
                .filter(|gpu| !gpu.is_empty())
                .map(str::to_owned)
                .collect(),
            cores: text("LOTE_CORE_COUNT").parse().unwrap_or(0),
            set: DEFAULT_VARIABLES
                .iter()
                .map(|(name, _)| *name)
                .filter(|name| variable(name).is_some())
                .collect(),
            ..JobHostInfo::default()
        }
    }
}

/// Distributes the tasks evenly over the hosts, and returns the count for each host.
pub fn spread(tasks: u32, hosts: u32) -> Vec<u32> {
    (0..hosts).map(|host| tasks / hosts + u32::from(host < tasks % hosts)).collect()
}

/// Distributes the tasks as evenly as the hosts' `capacities` allow. Tasks for which no host has
/// room are spread evenly.
pub fn spread_within(tasks: u32, capacities: &[u32]) -> Vec<u32> {
    let mut smallest_first: Vec<usize> = (0..capacities.len()).rev().collect();
    smallest_first.sort_by_key(|host| capacities[*host]);

    let mut counts = vec![0; capacities.len()];
    let mut remaining = tasks;
    for (served, host) in smallest_first.into_iter().enumerate() {
        counts[host] = capacities[host].min(remaining / (capacities.len() - served) as u32);
        remaining -= counts[host];
    }

    counts
        .iter()
        .zip(spread(remaining, capacities.len() as u32))
        .map(|(count, extra)| count + extra)
        .collect()
}

pub fn format_per_node(counts: &[u32]) -> String {
    let runs = counts.chunk_by(|one, other| one == other);
    let formatted = runs.map(|run| match run.len() {
        1 => run[0].to_string(),
        times => format!("{}(x{times})", run[0]),
    });
    formatted.collect::<Vec<_>>().join(",")
}

/// Whether a variable describes the current job, so that a new job must not inherit it.
pub fn is_job_variable(name: &str) -> bool {
    match name.strip_prefix("SLURM_") {
        Some(rest) => JOB_VARIABLE_PREFIXES.split(' ').any(|prefix| rest.starts_with(prefix)),
        None => name.starts_with(SRUN_VARIABLE_PREFIX) || is_rank_variable(name),
    }
}

/// Whether a variable tells an MPI rank how to reach its process manager.
pub fn is_rank_variable(name: &str) -> bool {
    name.starts_with("PMI_") || (name.starts_with("PMIX_") && !name.starts_with("PMIX_MCA_"))
}

/// Whether a variable is a default that only a job on one node gets.
pub fn is_single_node_default(name: &str, value: &str) -> bool {
    value == NO_SRUN && DEFAULT_VARIABLES.contains(&(name, value))
}

/// The details of a job that its [`SlurmJobOptions`] leaves open. The ids are text, because
/// `lote job submit` has no numbers for them.
#[derive(Debug)]
pub struct JobAllocation {
    pub job_id: String,
    /// The id of the array, and the task's index in it.
    pub array_ids: Option<(String, String)>,
    /// The cores on each node; empty if they are not known.
    pub cores_per_node: Vec<u32>,
    pub gpus_per_node: Option<u32>,
}

/// Returns Slurm's environment variables for the job's script.
pub fn job_variables(
    options: &SlurmJobOptions,
    context: &JobHostInfo,
) -> Vec<(&'static str, String)> {
    let nodes = options.nodes.max(1);
    let index = options.index(&context.task);
    let (cores, gpus) = if options.is_exclusive {
        (context.cores, u32::try_from(context.gpus.len()).ok())
    } else {
        (options.cpus / nodes, options.gpus)
    };

    let knows_hosts =
        context.cores_of_hosts.len() == nodes as usize && !context.cores_of_hosts.contains(&0);
    let allocation = JobAllocation {
        job_id: index
            .map_or(options.number, |index| options.element_number(options.number, index))
            .to_string(),
        array_ids: index.map(|index| (options.number.to_string(), index.to_string())),
        cores_per_node: if knows_hosts {
            context.cores_of_hosts.clone()
        } else {
            vec![cores.max(1); nodes as usize]
        },
        gpus_per_node: gpus,
    };
    let mut variables = request_variables(options, allocation);

    let hosts = if context.hosts.is_empty() {
        context.host.clone()
    } else {
        hostlist::fold(&context.hosts)
    };
    variables.extend([
        ("ENVIRONMENT", "BATCH".to_owned()),
        ("HOSTNAME", context.host.clone()),
        ("SLURMD_NODENAME", context.host.clone()),
        ("SLURM_CLUSTER_NAME", context.cluster.clone()),
        (
            "SLURM_JOB_END_TIME",
            (context.now_s + options.time_limit_s.unwrap_or(DEFAULT_TIME_LIMIT_S)).to_string(),
        ),
        ("SLURM_JOB_GID", options.gid.to_string()),
        ("SLURM_JOB_NODELIST", hosts.clone()),
        ("SLURM_JOB_START_TIME", context.now_s.to_string()),
        ("SLURM_JOB_UID", options.uid.to_string()),
        ("SLURM_JOB_USER", options.user.clone()),
        ("SLURM_NODELIST", hosts),
        ("SLURM_SUBMIT_HOST", options.submit_host.clone()),
        (PROCESS_ID, context.process.to_string()),
    ]);

    if context.restarts > 0 {
        variables.push(("SLURM_RESTART_COUNT", context.restarts.to_string()));
    }
    if gpus.is_some_and(|count| count > 0) && !context.gpus.is_empty() {
        variables.push(("SLURM_JOB_GPUS", context.gpus.join(",")));
    }

    let defaults = DEFAULT_VARIABLES.into_iter().filter(|(name, _)| !context.set.contains(name));
    let defaults =
        defaults.filter(|(name, value)| nodes == 1 || !is_single_node_default(name, value));
    variables.extend(defaults.map(|(name, value)| (name, value.to_owned())));
    variables
}

/// The number of tasks on each node, from which `mpirun` takes its number of ranks.
fn tasks_per_node(
    options: &SlurmJobOptions,
    requested_tasks: Option<u32>,
    cores: &[u32],
) -> Vec<u32> {
    let cores_per_task = options.cpus_per_task.unwrap_or(1).max(1);
    let capacities: Vec<u32> = cores.iter().map(|cores| (cores / cores_per_task).max(1)).collect();
    let follows_cores = !capacities.is_empty() && options.ntasks_per_node.is_none();

    let nodes = options.nodes.max(1);
    match requested_tasks {
        Some(tasks) if follows_cores => spread_within(tasks, &capacities),
        None if follows_cores && options.is_exclusive => capacities,
        _ => spread(requested_tasks.unwrap_or(nodes), nodes),
    }
}

/// The variables that describe what a job has asked for. They do not depend on where, when and as
/// whom it runs.
pub fn request_variables(
    options: &SlurmJobOptions,
    allocation: JobAllocation,
) -> Vec<(&'static str, String)> {
    let nodes = options.nodes.max(1);
    let requested_tasks =
        options.ntasks.or(options.ntasks_per_node.map(|tasks| tasks.saturating_mul(nodes)));
    let number = |number: u32| number.to_string();

    let mut variables = vec![
        ("SLURM_GTIDS", "0".to_owned()),
        ("SLURM_JOBID", allocation.job_id.clone()),
        ("SLURM_JOB_ID", allocation.job_id),
        ("SLURM_JOB_NAME", options.name.clone()),
        ("SLURM_JOB_NUM_NODES", number(nodes)),
        ("SLURM_JOB_PARTITION", options.partition.clone()),
        ("SLURM_LOCALID", "0".to_owned()),
        ("SLURM_NNODES", number(nodes)),
        ("SLURM_NODEID", "0".to_owned()),
        ("SLURM_PROCID", "0".to_owned()),
        ("SLURM_SUBMIT_DIR", options.submit_dir.clone()),
        (
            "SLURM_TASKS_PER_NODE",
            format_per_node(&tasks_per_node(options, requested_tasks, &allocation.cores_per_node)),
        ),
    ];
    let mut add = |name, value: Option<String>| variables.extend(value.map(|value| (name, value)));

    if let Some((array_id, index)) = allocation.array_ids {
        let array = options.array.as_ref();
        add("SLURM_ARRAY_JOB_ID", Some(array_id));
        add("SLURM_ARRAY_TASK_ID", Some(index));
        add("SLURM_ARRAY_TASK_MIN", array.map(|array| array.min.to_string()));
        add("SLURM_ARRAY_TASK_MAX", array.map(|array| array.max.to_string()));
        add("SLURM_ARRAY_TASK_STEP", array.map(|array| array.step.max(1).to_string()));
        add("SLURM_ARRAY_TASK_COUNT", array.map(|array| array.count.to_string()));
    }

    add("SLURM_CPUS_ON_NODE", allocation.cores_per_node.first().copied().map(number));
    add(
        "SLURM_JOB_CPUS_PER_NODE",
        (!allocation.cores_per_node.is_empty())
            .then(|| format_per_node(&allocation.cores_per_node)),
    );
    add("SLURM_CPUS_PER_TASK", options.cpus_per_task.map(number));
    add("SLURM_NTASKS", requested_tasks.map(number));
    add("SLURM_NPROCS", requested_tasks.map(number));
    add("SLURM_NTASKS_PER_NODE", options.ntasks_per_node.map(number));
    add("SLURM_MEM_PER_NODE", options.mem_per_node_mib.map(|mib| mib.to_string()));
    add("SLURM_MEM_PER_CPU", options.mem_per_cpu_mib.map(|mib| mib.to_string()));

    let rare = options.rare();
    add("SLURM_GPUS_PER_NODE", rare.gpus_per_node.clone());
    add("SLURM_GPUS_PER_TASK", rare.gpus_per_task.clone());
    add("SLURM_NTASKS_PER_GPU", rare.ntasks_per_gpu.map(number));
    add("SLURM_CPUS_PER_GPU", rare.cpus_per_gpu.map(number));
    add("SLURM_MEM_PER_GPU", rare.mem_per_gpu_mib.map(|mib| mib.to_string()));
    add("SLURM_DISTRIBUTION", rare.distribution.clone());
    add("SLURM_OVERCOMMIT", rare.overcommits.then(|| number(1)));
    add("SLURM_EXPORT_ENV", rare.export.clone());
    add("SLURM_JOB_ACCOUNT", options.account.clone());
    add("SLURM_JOB_QOS", options.qos.clone());

    if let Some(count) = allocation.gpus_per_node.filter(|count| *count > 0) {
        add("SLURM_GPUS_ON_NODE", Some(number(count)));
        add("SLURM_GPUS", options.gpus_asked.clone());
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::slurm::SlurmArray;
    use std::collections::BTreeMap;

    fn set(options: &SlurmJobOptions, context: &JobHostInfo) -> BTreeMap<&'static str, String> {
        let variables = job_variables(options, context);
        let set: BTreeMap<_, _> = variables.iter().cloned().collect();
        assert_eq!(set.len(), variables.len(), "each once");
        assert_eq!(
            set.keys().find(|name| name.starts_with("SLURM_") && !is_job_variable(name)),
            None
        );
        set
    }

    fn here(task: &str) -> JobHostInfo {
        JobHostInfo {
            host: "n1".to_owned(),
            task: task.to_owned(),
            now_s: 1_000,
            ..JobHostInfo::default()
        }
    }

    #[test]
    fn what_was_not_asked_for_is_not_there() {
        let options =
            SlurmJobOptions { number: 12, cpus: 1, nodes: 1, ..SlurmJobOptions::default() };
        let plain = set(&options, &here("1"));
        for name in [
            "SLURM_ARRAY_TASK_ID",
            "SLURM_CPUS_PER_TASK",
            "SLURM_GPUS",
            "SLURM_JOB_ACCOUNT",
            "SLURM_MEM_PER_NODE",
            "SLURM_NTASKS",
            "SLURM_RESTART_COUNT",
        ] {
            assert_eq!(plain.get(name), None, "{name}");
        }
        for (name, value) in [
            ("SLURM_JOB_ID", "12"),
            ("SLURM_JOBID", "12"),
            ("SLURM_TASKS_PER_NODE", "1"),
            ("SLURM_JOB_NODELIST", "n1"),
            ("SLURM_PROCID", "0"),
            ("SLURM_JOB_END_TIME", "31537000"),
            ("TMPDIR", "/tmp"),
            ("OMPI_MCA_plm", "^slurm"),
        ] {
            assert_eq!(plain[name], value, "{name}");
        }
        let own = JobHostInfo { set: vec!["TMPDIR"], ..here("1") };
        assert_eq!(set(&options, &own).get("TMPDIR"), None, "the user's own stays");
    }

    #[test]
    fn what_was_asked_for_is_as_it_was_asked_for() {
        let options = SlurmJobOptions {
            number: 12,
            array: Some(
                SlurmArray { min: 0, max: 8, step: 4, count: 3, most: None, first_number: 1 << 30 }
                    .into(),
            ),
            ntasks_per_node: Some(2),
            cpus_per_task: Some(3),
            cpus: 6,
            gpus: Some(2),
            gpus_asked: Some("a100:2".to_owned()),
            time_limit_s: Some(60),
            ..SlurmJobOptions::default()
        };
        let context =
            JobHostInfo { restarts: 2, gpus: vec!["0".to_owned(), "3".to_owned()], ..here("4") };
        let set = set(&options, &context);
        for (name, value) in [
            ("SLURM_JOB_ID", "1073741828"),
            ("SLURM_ARRAY_JOB_ID", "12"),
            ("SLURM_ARRAY_TASK_ID", "4"),
            ("SLURM_ARRAY_TASK_MIN", "0"),
            ("SLURM_ARRAY_TASK_STEP", "4"),
            ("SLURM_NTASKS", "2"),
            ("SLURM_TASKS_PER_NODE", "2"),
            ("SLURM_CPUS_PER_TASK", "3"),
            ("SLURM_CPUS_ON_NODE", "6"),
            ("SLURM_GPUS", "a100:2"),
            ("SLURM_GPUS_ON_NODE", "2"),
            ("SLURM_JOB_GPUS", "0,3"),
            ("SLURM_JOB_END_TIME", "1060"),
            ("SLURM_RESTART_COUNT", "2"),
        ] {
            assert_eq!(set[name], value, "{name}");
        }
    }

    #[test]
    fn tasks_follow_the_cores_of_each_node() {
        for (is_exclusive, ntasks, cpus_per_task, cores, expected) in [
            (true, None, None, vec![8], "8"),
            (true, None, Some(3), vec![8, 4], "2,1"),
            (true, Some(3), None, vec![8, 8], "2,1"),
            (false, None, Some(2), vec![2, 2], "1(x2)"),
            (false, Some(18), None, vec![2, 8, 8], "2,8(x2)"),
            (false, Some(4), Some(2), vec![6, 2], "3,1"),
            (false, Some(5), None, vec![1, 1], "3,2"),
        ] {
            let options = SlurmJobOptions {
                is_exclusive,
                ntasks,
                cpus_per_task,
                nodes: cores.len() as u32,
                ..SlurmJobOptions::default()
            };
            let set = set(&options, &JobHostInfo { cores_of_hosts: cores.clone(), ..here("1") });
            assert_eq!(set["SLURM_TASKS_PER_NODE"], expected, "{options:?}");
            assert_eq!(set["SLURM_JOB_CPUS_PER_NODE"], format_per_node(&cores));
        }
    }

    #[test]
    fn variables_of_another_job_are_known() {
        assert!(is_job_variable("SLURM_PROCID") && is_job_variable("SLURM_STEP_ID"));
        assert!(!is_job_variable("SLURM_TMPDIR") && !is_job_variable("SBATCH_ACCOUNT"));
    }
}
