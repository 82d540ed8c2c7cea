//! Slurm's environment variables for a job. Some are set only if their option was given, because
//! programs test for their presence.

use super::Order;
use crate::typed::hostlist;

/// The variable with the id of the script's process.
pub const PROCESS_ID: &str = "SLURM_TASK_PID";
/// The default value of `TMPDIR`.
pub const TMPDIR: &str = "/tmp";
/// The prefixes, after `SLURM_`, of the variables that describe a job or a step. Other variables,
/// such as `SLURM_TMPDIR`, belong to the user.
const OF_JOBS: &str = "ARRAY_ CLUSTER_NAME CPUS_ DISTRIBUTION GPUS GTIDS JOB LAUNCH_ LOCALID \
                       MEM_PER_ NNODES NODE NPROCS NTASKS OVERCOMMIT PROCID RESTART_COUNT SRUN_ \
                       STEP SUBMIT_ TASK";
/// The name prefix of the variables that one `srun` passes to another `srun`.
pub const OF_SRUN: &str = "LOTE_STEP_";
/// The time limit that is reported for a job without one: a year, as in Slurm.
const LIMIT_S: u64 = 365 * 86_400;
/// Defaults, which the user's own values replace. On one node `mpirun` needs no `srun`, which may
/// be missing from the `PATH`.
const USUAL: [(&str, &str); 3] =
    [("TMPDIR", TMPDIR), ("OMPI_MCA_plm", NO_SRUN), ("PRTE_MCA_plm", NO_SRUN)];
const NO_SRUN: &str = "^slurm";

/// The facts that are known only on the machine where the job runs.
#[derive(Debug, Clone, Default)]
pub struct Here {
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

impl Here {
    /// Fills the fields that come from the worker's task variables. The caller sets the remaining
    /// fields.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Here {
        let text = |name: &str| variable(name).unwrap_or_default();
        Here {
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
            set: USUAL
                .iter()
                .map(|(name, _)| *name)
                .filter(|name| variable(name).is_some())
                .collect(),
            ..Here::default()
        }
    }
}

/// Distributes the tasks evenly over the hosts, and returns the count for each host.
pub fn spread(tasks: u32, hosts: u32) -> Vec<u32> {
    (0..hosts).map(|place| tasks / hosts + u32::from(place < tasks % hosts)).collect()
}

/// Distributes the tasks as evenly as the hosts' `rooms` allow. Tasks for which no host has room
/// are spread evenly.
pub fn spread_within(tasks: u32, rooms: &[u32]) -> Vec<u32> {
    let mut smallest_first: Vec<usize> = (0..rooms.len()).rev().collect();
    smallest_first.sort_by_key(|host| rooms[*host]);

    let mut counts = vec![0; rooms.len()];
    let mut left = tasks;
    for (served, host) in smallest_first.into_iter().enumerate() {
        counts[host] = rooms[host].min(left / (rooms.len() - served) as u32);
        left -= counts[host];
    }

    counts.iter().zip(spread(left, rooms.len() as u32)).map(|(count, more)| count + more).collect()
}

pub fn per_node(counts: &[u32]) -> String {
    let runs = counts.chunk_by(|one, other| one == other);
    let written = runs.map(|run| match run.len() {
        1 => run[0].to_string(),
        times => format!("{}(x{times})", run[0]),
    });
    written.collect::<Vec<_>>().join(",")
}

/// Whether a variable describes the current job, so that a new job must not inherit it.
pub fn is_of_a_job(name: &str) -> bool {
    match name.strip_prefix("SLURM_") {
        Some(rest) => OF_JOBS.split(' ').any(|start| rest.starts_with(start)),
        None => name.starts_with(OF_SRUN) || is_of_a_rank(name),
    }
}

/// Whether a variable tells an MPI rank how to reach its process manager.
pub fn is_of_a_rank(name: &str) -> bool {
    name.starts_with("PMI_") || (name.starts_with("PMIX_") && !name.starts_with("PMIX_MCA_"))
}

/// Whether a variable is a default that only a job on one node gets.
pub fn is_for_one_node(name: &str, value: &str) -> bool {
    value == NO_SRUN && USUAL.contains(&(name, value))
}

/// The facts about a job that its [`Order`] leaves open. The ids are text, because
/// `lote job submit` has no numbers for them.
#[derive(Debug)]
pub struct JobFacts {
    pub job_id: String,
    /// The id of the array, and the task's index in it.
    pub array_ids: Option<(String, String)>,
    /// The cores on each node; empty if they are not known.
    pub cores_per_node: Vec<u32>,
    pub gpus_per_node: Option<u32>,
}

/// Returns Slurm's environment variables for the job's script.
pub fn of_job(order: &Order, here: &Here) -> Vec<(&'static str, String)> {
    let nodes = order.nodes.max(1);
    let index = order.index(&here.task);
    let (cores, gpus) = if order.is_exclusive {
        (here.cores, u32::try_from(here.gpus.len()).ok())
    } else {
        (order.cpus / nodes, order.gpus)
    };

    let knows_hosts =
        here.cores_of_hosts.len() == nodes as usize && !here.cores_of_hosts.contains(&0);
    let facts = JobFacts {
        job_id: index
            .map_or(order.number, |index| order.element_number(order.number, index))
            .to_string(),
        array_ids: index.map(|index| (order.number.to_string(), index.to_string())),
        cores_per_node: if knows_hosts {
            here.cores_of_hosts.clone()
        } else {
            vec![cores.max(1); nodes as usize]
        },
        gpus_per_node: gpus,
    };
    let mut all = of_request(order, facts);

    let hosts = if here.hosts.is_empty() { here.host.clone() } else { hostlist::fold(&here.hosts) };
    all.extend([
        ("ENVIRONMENT", "BATCH".to_owned()),
        ("HOSTNAME", here.host.clone()),
        ("SLURMD_NODENAME", here.host.clone()),
        ("SLURM_CLUSTER_NAME", here.cluster.clone()),
        ("SLURM_JOB_END_TIME", (here.now_s + order.time_limit_s.unwrap_or(LIMIT_S)).to_string()),
        ("SLURM_JOB_GID", order.gid.to_string()),
        ("SLURM_JOB_NODELIST", hosts.clone()),
        ("SLURM_JOB_START_TIME", here.now_s.to_string()),
        ("SLURM_JOB_UID", order.uid.to_string()),
        ("SLURM_JOB_USER", order.user.clone()),
        ("SLURM_NODELIST", hosts),
        ("SLURM_SUBMIT_HOST", order.submit_host.clone()),
        (PROCESS_ID, here.process.to_string()),
    ]);

    if here.restarts > 0 {
        all.push(("SLURM_RESTART_COUNT", here.restarts.to_string()));
    }
    if gpus.is_some_and(|count| count > 0) && !here.gpus.is_empty() {
        all.push(("SLURM_JOB_GPUS", here.gpus.join(",")));
    }

    let usual = USUAL.into_iter().filter(|(name, _)| !here.set.contains(name));
    let usual = usual.filter(|(name, value)| nodes == 1 || !is_for_one_node(name, value));
    all.extend(usual.map(|(name, value)| (name, value.to_owned())));
    all
}

/// The number of tasks on each node, from which `mpirun` takes its number of ranks.
fn tasks_per_node(order: &Order, asked: Option<u32>, cores: &[u32]) -> Vec<u32> {
    let cores_per_task = order.cpus_per_task.unwrap_or(1).max(1);
    let rooms: Vec<u32> = cores.iter().map(|cores| (cores / cores_per_task).max(1)).collect();
    let follows_cores = !rooms.is_empty() && order.ntasks_per_node.is_none();

    let nodes = order.nodes.max(1);
    match asked {
        Some(tasks) if follows_cores => spread_within(tasks, &rooms),
        None if follows_cores && order.is_exclusive => rooms,
        _ => spread(asked.unwrap_or(nodes), nodes),
    }
}

/// The variables that describe what a job has asked for. They do not depend on where, when and as
/// whom it runs.
pub fn of_request(order: &Order, facts: JobFacts) -> Vec<(&'static str, String)> {
    let nodes = order.nodes.max(1);
    let asked = order.ntasks.or(order.ntasks_per_node.map(|tasks| tasks.saturating_mul(nodes)));
    let number = |number: u32| number.to_string();

    let mut all = vec![
        ("SLURM_GTIDS", "0".to_owned()),
        ("SLURM_JOBID", facts.job_id.clone()),
        ("SLURM_JOB_ID", facts.job_id),
        ("SLURM_JOB_NAME", order.name.clone()),
        ("SLURM_JOB_NUM_NODES", number(nodes)),
        ("SLURM_JOB_PARTITION", order.partition.clone()),
        ("SLURM_LOCALID", "0".to_owned()),
        ("SLURM_NNODES", number(nodes)),
        ("SLURM_NODEID", "0".to_owned()),
        ("SLURM_PROCID", "0".to_owned()),
        ("SLURM_SUBMIT_DIR", order.submit_dir.clone()),
        ("SLURM_TASKS_PER_NODE", per_node(&tasks_per_node(order, asked, &facts.cores_per_node))),
    ];
    let mut add = |name, value: Option<String>| all.extend(value.map(|value| (name, value)));

    if let Some((array_id, index)) = facts.array_ids {
        let array = order.array.as_ref();
        add("SLURM_ARRAY_JOB_ID", Some(array_id));
        add("SLURM_ARRAY_TASK_ID", Some(index));
        add("SLURM_ARRAY_TASK_MIN", array.map(|array| array.min.to_string()));
        add("SLURM_ARRAY_TASK_MAX", array.map(|array| array.max.to_string()));
        add("SLURM_ARRAY_TASK_STEP", array.map(|array| array.step.max(1).to_string()));
        add("SLURM_ARRAY_TASK_COUNT", array.map(|array| array.count.to_string()));
    }

    add("SLURM_CPUS_ON_NODE", facts.cores_per_node.first().copied().map(number));
    add(
        "SLURM_JOB_CPUS_PER_NODE",
        (!facts.cores_per_node.is_empty()).then(|| per_node(&facts.cores_per_node)),
    );
    add("SLURM_CPUS_PER_TASK", order.cpus_per_task.map(number));
    add("SLURM_NTASKS", asked.map(number));
    add("SLURM_NPROCS", asked.map(number));
    add("SLURM_NTASKS_PER_NODE", order.ntasks_per_node.map(number));
    add("SLURM_MEM_PER_NODE", order.mem_per_node_mib.map(|mib| mib.to_string()));
    add("SLURM_MEM_PER_CPU", order.mem_per_cpu_mib.map(|mib| mib.to_string()));

    let rare = order.rare();
    add("SLURM_GPUS_PER_NODE", rare.gpus_per_node.clone());
    add("SLURM_GPUS_PER_TASK", rare.gpus_per_task.clone());
    add("SLURM_NTASKS_PER_GPU", rare.ntasks_per_gpu.map(number));
    add("SLURM_CPUS_PER_GPU", rare.cpus_per_gpu.map(number));
    add("SLURM_MEM_PER_GPU", rare.mem_per_gpu_mib.map(|mib| mib.to_string()));
    add("SLURM_DISTRIBUTION", rare.distribution.clone());
    add("SLURM_OVERCOMMIT", rare.overcommits.then(|| number(1)));
    add("SLURM_EXPORT_ENV", rare.export.clone());
    add("SLURM_JOB_ACCOUNT", order.account.clone());
    add("SLURM_JOB_QOS", order.qos.clone());

    if let Some(count) = facts.gpus_per_node.filter(|count| *count > 0) {
        add("SLURM_GPUS_ON_NODE", Some(number(count)));
        add("SLURM_GPUS", order.gpus_asked.clone());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::slurm::Array;
    use std::collections::BTreeMap;

    fn set(order: &Order, here: &Here) -> BTreeMap<&'static str, String> {
        let all = of_job(order, here);
        let set: BTreeMap<_, _> = all.iter().cloned().collect();
        assert_eq!(set.len(), all.len(), "each once");
        assert_eq!(set.keys().find(|name| name.starts_with("SLURM_") && !is_of_a_job(name)), None);
        set
    }

    fn here(task: &str) -> Here {
        Here { host: "n1".to_owned(), task: task.to_owned(), now_s: 1_000, ..Here::default() }
    }

    #[test]
    fn what_was_not_asked_for_is_not_there() {
        let order = Order { number: 12, cpus: 1, nodes: 1, ..Order::default() };
        let plain = set(&order, &here("1"));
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
        let own = Here { set: vec!["TMPDIR"], ..here("1") };
        assert_eq!(set(&order, &own).get("TMPDIR"), None, "the user's own stays");
    }

    #[test]
    fn what_was_asked_for_is_as_it_was_asked_for() {
        let order = Order {
            number: 12,
            array: Some(
                Array { min: 0, max: 8, step: 4, count: 3, most: None, first_number: 1 << 30 }
                    .into(),
            ),
            ntasks_per_node: Some(2),
            cpus_per_task: Some(3),
            cpus: 6,
            gpus: Some(2),
            gpus_asked: Some("a100:2".to_owned()),
            time_limit_s: Some(60),
            ..Order::default()
        };
        let here = Here { restarts: 2, gpus: vec!["0".to_owned(), "3".to_owned()], ..here("4") };
        let set = set(&order, &here);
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
            let order = Order {
                is_exclusive,
                ntasks,
                cpus_per_task,
                nodes: cores.len() as u32,
                ..Order::default()
            };
            let set = set(&order, &Here { cores_of_hosts: cores.clone(), ..here("1") });
            assert_eq!(set["SLURM_TASKS_PER_NODE"], expected, "{order:?}");
            assert_eq!(set["SLURM_JOB_CPUS_PER_NODE"], per_node(&cores));
        }
    }

    #[test]
    fn variables_of_another_job_are_known() {
        assert!(is_of_a_job("SLURM_PROCID") && is_of_a_job("SLURM_STEP_ID"));
        assert!(!is_of_a_job("SLURM_TMPDIR") && !is_of_a_job("SBATCH_ACCOUNT"));
    }
}
