//! A scenario defines a run's machines, workload, faults and time limit. Scenarios are read from
//! `scenarios/*.toml`.
//!
//! A scenario is plain data. Two runs of one scenario differ only through their seeds.
//!
//! The comments of the fields are also the manual's page `reference/scenarios.md`.

use crate::faults::FaultKind;
use crate::world::RandomStream;
use lote_core::autoscale::Formula;
use lote_core::state::INSTANCES_MAX;
use lote_types::model::{
    FaultRules, HostCapacity, Machine, PoolRules, Ranks, Resources, TaskResources,
};
use lote_types::protocol::host::{PROTOCOL, PROTOCOL_LABEL};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use lote_terminal::sim_scenarios::BUILT_IN;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the scenario is invalid")]
    Toml(#[from] toml::de::Error),
    #[error("could not convert the scenario to TOML")]
    Written(#[from] toml::ser::Error),
    #[error("the scenario has no setting `{0}`")]
    NoSuch(String),
    #[error("`{name}` {why}")]
    Value { name: &'static str, why: &'static str },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The name in reports.
    pub name: String,
    /// The coordinators and the network.
    pub cluster: ClusterScenario,
    /// The machines.
    pub hosts: HostsScenario,
    /// The pool in which the jobs run.
    pub pool: PoolScenario,
    /// The first job.
    pub job: JobScenario,
    /// Further jobs of the same pool, each with the fields of `job`. They are added in this order.
    #[serde(default)]
    pub more_jobs: Vec<JobScenario>,
    /// The faults to inject. An empty table means none.
    pub faults: FaultsScenario,
    /// How long the run may take, and what it has to achieve.
    pub checks: ChecksScenario,
    /// Runs the whole workflow, from uploads to deletions. Its jobs have the settings of `job`, and
    /// a second pool has `pool.formula`. Each seed picks about half of `faults.rates`, and draws
    /// the sizes of the cluster and the jobs, for which the scenario gives the upper limits. A
    /// fifth of the seeds has five times as many tasks, which take a few milliseconds.
    pub workflow: Option<WorkflowScenario>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkflowScenario {
    /// How long a start task runs.
    pub start_task_ms: InclusiveRange,
    /// Runs of start tasks that fail, per million.
    pub failing_start_tasks: u32,
    /// How long the transfer of an output file takes.
    pub upload_ms: InclusiveRange,
    /// Half of the seeds set a core quota of at most this. It is lifted if a pool gets no node.
    pub core_quota: Option<u32>,
}

/// Settings of the coordinators and the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterScenario {
    /// The number of coordinators: one, three or five.
    #[serde(default = "one")]
    pub coordinators: u32,
    /// How long a machine may run tasks without hearing from the leader. After that, its tasks
    /// start elsewhere. A real cluster's default is a minute.
    pub lease_ms: u64,
    /// How long the log takes to make an entry durable.
    pub commit_ms: InclusiveRange,
    /// The one-way network delay.
    pub delay_ms: InclusiveRange,
    /// The bandwidth of each machine's link for large files, in Mbit/s in each direction.
    #[serde(default = "hundred")]
    pub link_mbit: u64,
    /// The time without incoming data after which a connection counts as broken.
    pub silence_ms: u64,
    /// How many messages between coordinators are lost, per million.
    #[serde(default)]
    pub letters_lost: u32,
    /// How many messages between coordinators are duplicated, per million.
    #[serde(default)]
    pub letters_doubled: u32,
    /// Maximum clock drift in either direction, in parts per million.
    #[serde(default)]
    pub clock_error_ppm: u32,
    /// Interval between a client's reads.
    #[serde(default = "half_a_second")]
    pub read_every_ms: u64,
    /// The half-life of fair-share usage; 0 keeps the cluster's default.
    #[serde(default)]
    pub half_life_hours: u32,
    /// An operator's changes of the lease, each as `[time, new length]` in milliseconds.
    #[serde(default)]
    pub new_leases: Vec<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostsScenario {
    /// The number of machines.
    pub count: u32,
    /// The cores of each machine.
    pub cores: u32,
    /// The memory of each machine.
    pub memory_mib: u64,
    /// The GPUs of each machine.
    #[serde(default)]
    pub gpus: u32,
    /// The number of hosts that have twice the cores, memory and GPUs.
    #[serde(default)]
    pub large: u32,
    /// How long a sync of a machine's disks takes. Without it, a power cut loses no task's files.
    #[serde(default)]
    pub sync_ms: Option<InclusiveRange>,
}

impl HostsScenario {
    /// The size of the machine of host `number`, from 0.
    pub fn machine(&self, number: u32) -> Resources {
        let size = Resources { cores: self.cores, memory_mib: self.memory_mib, gpus: self.gpus };
        if number < self.large { size.plus(&size) } else { size }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PoolScenario {
    /// The number of dedicated nodes.
    pub nodes: u32,
    /// The task slots of each node.
    pub slots_per_node: u16,
    /// The size of each node, as an Azure VM size such as `standard_d4s_v3`.
    pub vm_size: String,
    /// An autoscale formula, evaluated every five minutes. With a formula, `nodes` is the initial
    /// size.
    #[serde(default)]
    pub formula: Option<String>,
    /// Whether the pool has one node on each host. `nodes` must then be the number of hosts.
    #[serde(default)]
    pub machines: bool,
    /// How long a job waits until it is overdue; absent: a day.
    #[serde(default)]
    pub overdue_s: Option<u32>,
    /// How long the leader waits for a silent host whose tasks outlive the lease; absent: five
    /// minutes.
    #[serde(default)]
    pub wait_s: Option<u32>,
    /// The GPUs that each person may hold. Preemptible tasks borrow beyond them.
    #[serde(default)]
    pub gpus_each: Option<u32>,
    /// How long a task may leave its GPUs idle while another job waits for them; absent: for ever.
    #[serde(default)]
    pub reclaim_idle_s: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobScenario {
    /// The job's owner; if empty, the job belongs to the account itself.
    #[serde(default)]
    pub owner: String,
    /// The number of tasks.
    pub tasks: u32,
    /// The number of tasks added per request, from 1 to 100.
    pub tasks_per_call: u32,
    /// How often a failed task runs again; -1: without a limit.
    pub max_retry_count: i32,
    /// The time limit of each attempt; 0: none.
    pub wall_clock_ms: u64,
    /// How long an attempt runs: `{ fixed = 800 }`, `{ uniform = { min = 1, max = 9 } }` or `{
    /// exponential = { mean = 800 } }`.
    pub run_time_ms: RunTime,
    /// Attempts that end with another exit code than 0, per million.
    pub failing: u32,
    /// Attempts that never end by themselves, per million.
    pub hanging: u32,
    /// The earliest time at which the job is added.
    #[serde(default)]
    pub from_ms: u64,
    /// The job's priority, from -1000 to 1000. Higher ones start first.
    #[serde(default)]
    pub priority: i16,
    /// Whether tasks of higher priority may preempt the job's tasks.
    #[serde(default)]
    pub gives_way: bool,
    /// Each task depends on a range of this many preceding tasks, plus one other earlier task.
    #[serde(default)]
    pub depends_on: u32,
    /// Maximum number of slots that a task needs.
    #[serde(default = "one_slot")]
    pub slots: u16,
    /// The number of nodes on which each task runs at the same time; 0: ordinary tasks.
    #[serde(default)]
    pub instances: u16,
    /// The size of an input file that each task needs. At most one job may have such a file.
    #[serde(default)]
    pub file_mib: u32,
    /// The cores that each task requests on each of its machines.
    #[serde(default)]
    pub cores: u32,
    /// The memory that each task requests on each of its machines.
    #[serde(default)]
    pub memory_mib: u64,
    /// The GPUs that each task requests on each of its machines.
    #[serde(default)]
    pub gpus: u32,
    /// Whether each task needs its machines for itself.
    #[serde(default)]
    pub exclusive: bool,
    /// Whether the tasks may be stopped to free cores, memory or GPUs for other jobs.
    #[serde(default)]
    pub preemptible: bool,
    /// The number of ranks among which the requested resources are divided; 0: tasks stay whole.
    #[serde(default)]
    pub ranks: u32,
    /// Each process leaves its GPUs idle once, for up to this long.
    #[serde(default)]
    pub pause_ms: u64,
    /// Whether the job's tasks keep running after their host's lease expires.
    #[serde(default)]
    pub outlives_lease: bool,
    /// Whether such tasks write in a real folder, so that two copies must never run at once.
    #[serde(default)]
    pub in_real_folder: bool,
    /// Whether a task that may have started fails instead of starting again.
    #[serde(default)]
    pub runs_once: bool,
    /// Whether the job comes from `lote` or Slurm's commands rather than from Azure's interface.
    #[serde(default)]
    pub native: bool,
    /// Whether running tasks borrow waiting ones and do their work, as for `lote.Executor`.
    #[serde(default)]
    pub warm_tasks: bool,
}

impl JobScenario {
    pub fn fault_rules(&self) -> FaultRules {
        FaultRules {
            outlives_lease: self.outlives_lease,
            may_overlap: self.outlives_lease && !self.in_real_folder,
            runs_once: self.runs_once,
            tries_other_hosts: self.native,
        }
    }

    /// Returns the resource request of the job's tasks; `None` if they need only slots.
    pub fn demand(&self) -> Option<TaskResources> {
        let resources =
            Resources { cores: self.cores, memory_mib: self.memory_mib, gpus: self.gpus };
        let demand = TaskResources {
            resources,
            is_exclusive: self.exclusive,
            is_preemptible: self.preemptible,
            ranks: (self.ranks > 0).then_some(Ranks {
                count: self.ranks,
                machines_max: INSTANCES_MAX,
                is_memory_per_machine: false,
            }),
            ..TaskResources::default()
        };
        (demand != TaskResources::default()).then_some(demand)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[derive(Default)]
pub struct FaultsScenario {
    /// The time after which random faults begin.
    pub from_ms: u64,
    /// The time at which random faults stop.
    pub until_ms: u64,
    /// How long a host stays down, frozen or cut off after a random fault.
    pub outage_ms: InclusiveRange,
    /// The same for a coordinator.
    pub coordinator_outage_ms: InclusiveRange,
    /// The rate of each kind of fault in the whole cluster, per 1,000 minutes, such as `{ host-
    /// crash = 100 }`. The faults occur at random times.
    pub rates: BTreeMap<FaultKind, u64>,
    /// Faults at fixed times, such as operator actions or failures of many hosts at once.
    pub planned: Vec<PlannedFault>,
}

/// A fault at a known time, once or at equal intervals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedFault {
    /// The kind of fault.
    pub fault: FaultKind,
    /// The time of its first occurrence.
    pub at_ms: u64,
    /// The interval at which it repeats.
    #[serde(default)]
    pub every_ms: u64,
    /// How often it occurs.
    #[serde(default = "one")]
    pub times: u32,
    /// The share of hosts affected, in per mille, chosen at random each time. If absent, one host
    /// is affected, in rotation.
    pub share: Option<u32>,
    /// How long each occurrence lasts.
    pub outage_ms: InclusiveRange,
}

fn one() -> u32 {
    1
}

fn half_a_second() -> u64 {
    500
}

fn hundred() -> u64 {
    100
}

fn one_slot() -> u16 {
    1
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChecksScenario {
    /// Time limit for all work to finish after the faults have stopped and the last task was added.
    pub settle_ms: u64,
    /// Virtual time between full checks of the state.
    pub checkpoint_ms: u64,
    /// Minimum number of times that the pool must grow from almost no nodes.
    #[serde(default)]
    pub waves: u32,
    /// Maximum MiB of large files that the coordinators may send.
    #[serde(default)]
    pub sent_mib_max: Option<u64>,
    /// Until this time, demand exceeds capacity for all job owners, and they must get equal shares.
    #[serde(default)]
    pub same_shares_until_ms: u64,
}

/// An inclusive range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub struct InclusiveRange {
    pub min: u64,
    pub max: u64,
}

impl InclusiveRange {
    pub fn draw(self, stream: &mut RandomStream) -> u64 {
        stream.between(self.min, self.max)
    }
}

/// How long tasks run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunTime {
    Fixed(u64),
    Uniform(InclusiveRange),
    /// Exponentially distributed run times, capped at 20 times the mean.
    Exponential {
        mean: u64,
    },
}

impl RunTime {
    pub(crate) fn mean_ms(self) -> u64 {
        match self {
            RunTime::Fixed(mean) | RunTime::Exponential { mean } => mean,
            RunTime::Uniform(range) => range.min.midpoint(range.max),
        }
    }

    pub fn draw(self, stream: &mut RandomStream) -> u64 {
        match self {
            RunTime::Fixed(ms) => ms,
            RunTime::Uniform(range) => range.draw(stream),
            RunTime::Exponential { mean } => stream.exponential(mean).min(mean.saturating_mul(20)),
        }
    }
}

impl Scenario {
    /// Returns how long a host must go without a lease renewal before a task that may outlive the
    /// lease can be restarted. The leader counts from the last confirmation by a quorum, which may
    /// be one lease length before the renewal.
    pub fn silence_ms(&self) -> u64 {
        let leases = self.cluster.new_leases.iter().map(|(_, lease_ms)| *lease_ms);
        let wait_ms = PoolRules { wait_s: self.pool.wait_s, ..PoolRules::default() }.wait_ms();
        wait_ms.saturating_sub(leases.fold(self.cluster.lease_ms, u64::max))
    }

    pub fn jobs(&self) -> impl Iterator<Item = &JobScenario> {
        std::iter::once(&self.job).chain(&self.more_jobs)
    }

    /// Returns the capacity that host `number` reports. It describes the machine only in scenarios
    /// whose tasks claim resources.
    pub fn capacity(&self, number: u32) -> HostCapacity {
        let resources = self.hosts.machine(number);
        let is_claimed = self.pool.machines || self.jobs().any(|job| job.demand().is_some());

        let mut labels: Vec<_> = is_claimed
            .then(|| Machine { id: number.to_string(), has: resources }.label())
            .into_iter()
            .collect();
        labels.push((PROTOCOL_LABEL.to_owned(), PROTOCOL.to_string()));

        HostCapacity {
            cores: resources.cores,
            memory_mib: resources.memory_mib,
            disk_mib: 100_000,
            labels,
        }
    }

    /// Returns the total number of tasks in all jobs.
    pub fn tasks(&self) -> u64 {
        self.jobs().map(|job| u64::from(job.tasks)).sum()
    }

    /// Size of the large file, if there is one.
    pub fn file_mib(&self) -> u32 {
        self.jobs().map(|job| job.file_mib).max().unwrap_or(0)
    }

    /// Reads and checks a scenario.
    pub fn parse(text: &str) -> Result<Scenario, Error> {
        let scenario: Scenario = toml::from_str(text)?;
        scenario.validate()?;
        Ok(scenario)
    }

    /// Returns the scenario in which 50 nodes finish 10 000 tasks while hosts, workers, connections
    /// and the coordinator fail.
    pub fn first_light() -> Scenario {
        Scenario::named("first-light").expect("the scenario in the tree is read by a test")
    }

    /// A scenario that comes with Lote.
    pub fn named(name: &str) -> Option<Scenario> {
        let (_, text) = BUILT_IN.iter().find(|(known, _)| *known == name)?;
        Scenario::parse(text).ok()
    }

    /// Like [`Scenario::parse`], but overrides single values. Each change is a key and a value,
    /// such as `job.tasks` and `5000`.
    pub fn parse_with(text: &str, changes: &[(String, String)]) -> Result<Scenario, Error> {
        let mut table: toml::Table = toml::from_str(text)?;
        for (path, value) in changes {
            let value = toml::from_str::<toml::Table>(&format!("value = {value}"))?;
            let Some(value) = value.get("value").cloned() else { continue };
            set_value(&mut table, path, value)?;
        }

        // Convert back to text and parse that, so that errors look the same as for a file.
        Scenario::parse(&toml::to_string(&table)?)
    }

    fn validate(&self) -> Result<(), Error> {
        let positive = [
            ("cluster.lease_ms", self.cluster.lease_ms),
            ("hosts.count", u64::from(self.hosts.count)),
            ("pool.nodes", u64::from(self.pool.nodes)),
            ("pool.slots_per_node", u64::from(self.pool.slots_per_node)),
            ("checks.checkpoint_ms", self.checks.checkpoint_ms),
        ];
        for (name, value) in positive {
            if value == 0 {
                return Err(Error::Value { name, why: "must be greater than 0" });
            }
        }

        if ![1, 3, 5].contains(&self.cluster.coordinators) {
            return Err(Error::Value { name: "cluster.coordinators", why: "must be 1, 3 or 5" });
        }
        // Limit the drift: the lease's safety margin only covers clock rates that differ by a
        // tenth.
        if self.cluster.clock_error_ppm > 45_000 {
            return Err(Error::Value {
                name: "cluster.clock_error_ppm",
                why: "must be at most 45000",
            });
        }

        if let Some(Err(_)) = self.pool.formula.as_deref().map(Formula::parse) {
            return Err(Error::Value {
                name: "pool.formula",
                why: "must be a valid autoscale formula",
            });
        }
        if self.pool.machines
            && (self.pool.nodes != self.hosts.count || self.pool.formula.is_some())
        {
            return Err(Error::Value {
                name: "pool.machines",
                why: "requires that `pool.nodes` equals `hosts.count` and that `pool.formula` is \
                      not set",
            });
        }
        if self.jobs().filter(|job| job.file_mib > 0).count() > 1 {
            return Err(Error::Value { name: "job.file_mib", why: "can be set for only one job" });
        }

        for job in self.jobs() {
            if !(1..=100).contains(&job.tasks_per_call) {
                return Err(Error::Value {
                    name: "job.tasks_per_call",
                    why: "must be between 1 and 100",
                });
            }
            if !(1..=self.pool.slots_per_node).contains(&job.slots) {
                return Err(Error::Value {
                    name: "job.slots",
                    why: "must be between 1 and `pool.slots_per_node`",
                });
            }
            if job.instances > 0
                && ((self.pool.slots_per_node > 1 && !self.pool.machines) || job.depends_on > 0)
            {
                return Err(Error::Value {
                    name: "job.instances",
                    why: "requires either `pool.machines` or one slot per node, and cannot be used \
                          with `job.depends_on`",
                });
            }
            if job.hanging > 0 && job.wall_clock_ms == 0 {
                return Err(Error::Value {
                    name: "job.wall_clock_ms",
                    why: "must be set if the job has hanging tasks",
                });
            }
        }

        for planned in &self.faults.planned {
            if planned.times > 1 && planned.every_ms == 0 {
                return Err(Error::Value {
                    name: "faults.planned.every_ms",
                    why: "must be greater than 0 for a fault that repeats",
                });
            }
            if planned.share.is_some_and(|share| share > 1_000) {
                return Err(Error::Value {
                    name: "faults.planned.share",
                    why: "is in thousandths, so it must be at most 1000",
                });
            }
        }

        check_ranges(&[
            ("cluster.commit_ms", self.cluster.commit_ms),
            ("cluster.delay_ms", self.cluster.delay_ms),
            ("faults.outage_ms", self.faults.outage_ms),
            ("faults.coordinator_outage_ms", self.faults.coordinator_outage_ms),
        ])?;
        self.validate_workflow()
    }

    fn validate_workflow(&self) -> Result<(), Error> {
        let Scenario { cluster, pool, job, workflow: Some(workflow), .. } = self else {
            return Ok(());
        };

        if pool.formula.is_none() {
            return Err(Error::Value { name: "workflow", why: "requires `pool.formula`" });
        }
        if job.tasks == 0 {
            return Err(Error::Value { name: "job.tasks", why: "must be greater than 0" });
        }

        let unsupported = [
            ("cluster.half_life_hours", cluster.half_life_hours > 0),
            ("cluster.new_leases", !cluster.new_leases.is_empty()),
            ("pool.gpus_each", pool.gpus_each.is_some()),
            ("job.depends_on", job.depends_on > 0),
            ("job.from_ms", job.from_ms > 0),
            ("job.gives_way", job.gives_way),
            ("job.instances", job.instances > 0),
            ("job.priority", job.priority != 0),
            ("job.ranks", job.ranks > 0),
            ("job.runs_once", job.runs_once),
            ("job.warm_tasks", job.warm_tasks),
            ("more_jobs", !self.more_jobs.is_empty()),
        ];
        if let Some((name, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) {
            return Err(Error::Value { name, why: "cannot be used with `workflow`" });
        }

        check_ranges(&[
            ("workflow.start_task_ms", workflow.start_task_ms),
            ("workflow.upload_ms", workflow.upload_ms),
        ])
    }
}

fn check_ranges(ranges: &[(&'static str, InclusiveRange)]) -> Result<(), Error> {
    match ranges.iter().find(|(_, range)| range.min > range.max) {
        Some((name, _)) => {
            Err(Error::Value { name, why: "has a minimum that is greater than its maximum" })
        }
        None => Ok(()),
    }
}

fn set_value(table: &mut toml::Table, path: &str, value: toml::Value) -> Result<(), Error> {
    let no_such = || Error::NoSuch(path.to_owned());
    let (parents, name) = path.rsplit_once('.').ok_or_else(no_such)?;

    let mut current = table;
    for parent in parents.split('.') {
        current =
            current.get_mut(parent).and_then(toml::Value::as_table_mut).ok_or_else(no_such)?;
    }
    current.insert(name.to_owned(), value);
    Ok(())
}

#[cfg(test)]
mod reference_page;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scenario_in_the_tree_is_read() {
        let scenario = Scenario::first_light();
        assert_eq!((scenario.job.tasks, scenario.pool.nodes), (10_000, 50));
        let written = toml::to_string(&scenario).unwrap();
        assert_eq!(Scenario::parse(&written).unwrap(), scenario);
    }

    #[test]
    fn every_scenario_of_the_tree_is_built_in_under_its_name() {
        for (name, _) in BUILT_IN {
            assert_eq!(Scenario::named(name).unwrap_or_else(|| panic!("{name}")).name, name);
        }
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
        assert_eq!(std::fs::read_dir(folder).unwrap().count(), BUILT_IN.len());
    }

    #[test]
    fn single_values_can_be_changed() {
        let text = include_str!("../scenarios/quiet.toml");
        let change = |path: &str, value: &str| {
            Scenario::parse_with(text, &[(path.to_owned(), value.to_owned())])
        };
        assert_eq!(change("job.tasks", "7").unwrap().job.tasks, 7);
        assert_eq!(
            change("job.run_time_ms", "{ fixed = 9 }").unwrap().job.run_time_ms,
            RunTime::Fixed(9)
        );
        for (path, value) in [
            ("jobs.tasks", "7"),
            ("tasks", "7"),
            ("job.tusks", "7"),
            ("job.tasks", "-1"),
            ("job.tasks", "["),
        ] {
            assert!(change(path, value).is_err(), "{path} = {value}");
        }
    }

    #[test]
    fn refuses_what_cannot_work() {
        let text = include_str!("../scenarios/first-light.toml");
        for (from, to, expected) in [
            (
                "tasks_per_call = 100",
                "tasks_per_call = 101",
                "`job.tasks_per_call` must be between 1 and 100",
            ),
            ("count = 50", "count = 0", "`hosts.count` must be greater than 0"),
            ("[hosts]", "[hosts]\nspeed = 3", "unknown field `speed`"),
        ] {
            let changed = text.replace(from, to);
            assert_ne!(text, changed, "{from}");
            let error =
                format!("{:#}", anyhow::Error::from(Scenario::parse(&changed).unwrap_err()));
            assert!(error.contains(expected), "{error}");
        }
    }
}
