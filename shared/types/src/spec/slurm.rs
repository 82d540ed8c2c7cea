//! The options of a job from `sbatch`, `srun` or `salloc`, as its own processes and Slurm's other
//! commands need them.

pub mod mail;
pub mod steps;
pub mod variables;

use crate::model::Resources;
use crate::parse::slurm_file_patterns;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::LazyLock;

/// The environment variable that holds a task's [`SlurmJobOptions`] as JSON.
pub const OPTIONS_VARIABLE: &str = "LOTE_SLURM";
/// The coordination command that connects the nodes of a job on several machines.
pub const GATHER_COMMAND: &str = "/bin/sh -c 'exec \"$LOTE_PROGRAM\" slurm gather'";

/// Slurm's commands. `lote` acts as one of them if a link with that name starts it.
pub const COMMANDS: [&str; 13] = [
    "sacct", "sacctmgr", "salloc", "sbatch", "scancel", "scontrol", "seff", "sinfo", "sprio",
    "squeue", "srun", "sshare", "sstat",
];

/// The Slurm options of a job, as given to `sbatch`. Options that were not given are absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SlurmJobOptions {
    /// The number of the job; 0 in a submission and in the job's spec. The cluster sets it in each
    /// task that it adds.
    #[serde(skip_serializing_if = "is_zero")]
    pub number: u64,
    pub name: String,
    pub user: String,
    pub uid: u32,
    pub gid: u32,
    pub partition: String,
    pub submit_host: String,
    pub submit_dir: String,
    /// The job's working directory.
    pub work_dir: String,
    /// The script with its arguments, for display.
    pub command: String,
    /// The file name for standard output, with the patterns `%N`, `%a`, `%A` and `%j` not yet
    /// replaced.
    pub stdout: String,
    /// The file name for standard error, with the same patterns as `stdout`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub array: Option<Box<SlurmArray>>,
    pub nodes: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ntasks: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ntasks_per_node: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus_per_task: Option<u32>,
    /// The job's total cores: the number of tasks times the cores per task.
    pub cpus: u32,
    /// Whether the job gets all cores and GPUs of its machines.
    #[serde(skip_serializing_if = "super::is_default")]
    pub is_exclusive: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem_per_node_mib: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem_per_cpu_mib: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    /// `--gpus`, as it was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpus_asked: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_limit_s: Option<u64>,
    /// The warning signal before the time limit, if it targets the `srun` steps. The script's shell
    /// ignores this signal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub steps_signal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub qos: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wckey: Option<String>,
    /// The rarely used options. They are boxed, because a coordinator keeps the options of all jobs
    /// in memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rare: Option<Box<RareOptions>>,
}

/// The options that most jobs lack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RareOptions {
    /// The script's standard input, with the patterns of [`SlurmJobOptions::stdout`].
    pub stdin: Option<String>,
    pub gpus_per_node: Option<String>,
    pub gpus_per_task: Option<String>,
    pub ntasks_per_gpu: Option<u32>,
    pub cpus_per_gpu: Option<u32>,
    pub mem_per_gpu_mib: Option<u64>,
    pub distribution: Option<String>,
    pub overcommits: bool,
    /// The value of `--export`, if it is `NONE` or `NIL`.
    pub export: Option<String>,
    pub nice: i32,
    pub mail: Option<mail::Mail>,
    /// Whether the job's cores, memory or GPUs have changed since its tasks were stored.
    pub is_resized: bool,
}

impl SlurmJobOptions {
    /// Returns only the options that every user may see: the job's name, account and requested
    /// resources.
    #[must_use]
    pub fn outline(&self) -> SlurmJobOptions {
        SlurmJobOptions {
            name: self.name.clone(),
            user: self.user.clone(),
            uid: self.uid,
            gid: self.gid,
            partition: self.partition.clone(),
            array: self.array.clone(),
            nodes: self.nodes,
            ntasks: self.ntasks,
            ntasks_per_node: self.ntasks_per_node,
            is_exclusive: self.is_exclusive,
            gpus: self.gpus,
            gpus_asked: self.gpus_asked.clone(),
            time_limit_s: self.time_limit_s,
            account: self.account.clone(),
            rare: self
                .rare
                .as_ref()
                .map(|rare| Box::new(RareOptions { nice: rare.nice, ..RareOptions::default() })),
            ..SlurmJobOptions::default()
        }
        .with_size_of(self)
    }

    /// Copies the requested cores, memory and GPUs from `other`.
    #[must_use]
    pub fn with_size_of(mut self, other: &SlurmJobOptions) -> SlurmJobOptions {
        self.set_gpus(other.gpus);
        let SlurmJobOptions { cpus, cpus_per_task, mem_per_node_mib, mem_per_cpu_mib, .. } = *other;
        SlurmJobOptions { cpus, cpus_per_task, mem_per_node_mib, mem_per_cpu_mib, ..self }
    }

    /// Sets the GPUs on each machine, and drops the options from which another number followed.
    pub fn set_gpus(&mut self, gpus: Option<u32>) {
        if gpus == self.gpus {
            return;
        }

        self.gpus = gpus;
        self.gpus_asked = None;
        if let Some(rare) = &mut self.rare {
            rare.gpus_per_node = None;
            rare.gpus_per_task = None;
            rare.ntasks_per_gpu = None;
        }
    }

    pub fn rare(&self) -> &RareOptions {
        static NONE: LazyLock<RareOptions> = LazyLock::new(RareOptions::default);
        self.rare.as_deref().unwrap_or(&NONE)
    }

    /// The index of the task with this id, if the job is an array.
    pub fn index(&self, task: &str) -> Option<u64> {
        self.array.as_ref().and_then(|_| task.parse().ok())
    }

    /// Formats the Slurm job id: `12`, or `12_3` for a task of an array.
    pub fn id(&self, task: &str) -> String {
        self.index(task)
            .map_or_else(|| self.number.to_string(), |index| format!("{}_{index}", self.number))
    }

    /// The options that Slurm's commands show for a job that was submitted in another way.
    pub fn of_other_job(resources: Resources) -> SlurmJobOptions {
        let gpus = Some(resources.gpus).filter(|gpus| *gpus > 0);
        SlurmJobOptions {
            cpus: resources.cores.max(1),
            nodes: 1,
            gpus,
            ..SlurmJobOptions::default()
        }
    }

    /// Returns the numeric Slurm job id of task `index` in the array `job`. Slurm's commands accept
    /// it as well as the form `JOB_INDEX`.
    pub fn element_number(&self, job: u64, index: u64) -> u64 {
        let short_id = self.array.as_ref().and_then(|array| {
            let numbers = array.element_numbers()?;
            Some(numbers.start.saturating_add(index.checked_sub(array.min)?))
                .filter(|number| numbers.contains(number))
        });
        short_id.unwrap_or_else(|| job.saturating_mul(LONG_ID_FACTOR).saturating_add(index))
    }
}

/// The default time between SIGTERM and SIGKILL; the worker's settings can override it.
pub const GRACE_MS: u64 = 30_000;

/// The priority of a job with this `--nice`. There are far fewer priorities than nice values, so
/// large values are compressed.
pub fn priority_of_nice(nice: i32) -> i16 {
    const LINEAR: u32 = 500;
    let magnitude = nice.unsigned_abs();
    let magnitude = match (magnitude / LINEAR).checked_ilog2() {
        None => magnitude,
        // Above `LINEAR` the scale is logarithmic: doubling the nice value moves the priority
        // by 20.
        Some(doublings) => LINEAR + 20 * doublings + ((magnitude >> doublings) - LINEAR) / 25,
    };

    let magnitude = i16::try_from(magnitude).unwrap_or(i16::MAX);
    if nice < 0 { magnitude } else { -magnitude }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The task indexes given with `--array`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SlurmArray {
    pub min: u64,
    pub max: u64,
    pub step: u64,
    pub count: u64,
    /// The limit on tasks that run at once: 8 in `0-99%8`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub most: Option<u32>,
    /// The Slurm job id of the task with index `min`; later indexes count up from it. The cluster
    /// sets it since version 11.
    #[serde(skip_serializing_if = "is_zero")]
    pub first_number: u64,
}

/// The range of Slurm job ids for array tasks. It ends at 2^31, because programs store
/// `SLURM_JOB_ID` in a signed 32-bit integer.
pub const ELEMENT_NUMBERS: Range<u64> = 1 << 30..1 << 31;

impl SlurmArray {
    /// How many Slurm job ids the array reserves: one id for each index from `min` to `max`.
    pub fn span(&self) -> u64 {
        self.max.saturating_sub(self.min).saturating_add(1)
    }

    /// Returns the Slurm job ids of the array's tasks; `None` if the tasks have only long ids (see
    /// `LONG_ID_FACTOR`).
    pub fn element_numbers(&self) -> Option<Range<u64>> {
        (self.first_number > 0)
            .then(|| self.first_number..self.first_number.saturating_add(self.span()))
    }

    /// Returns the index of the array task with this Slurm job id.
    pub fn index_of(&self, number: u64) -> Option<u64> {
        self.element_numbers()
            .filter(|numbers| numbers.contains(&number))
            .map(|numbers| self.min + (number - numbers.start))
    }
}

/// An array task's long id is its job's number times this factor, plus its index. Version 10
/// assigned only long ids.
const LONG_ID_FACTOR: u64 = 10_000_000_000;

/// Splits a Slurm job id into the job's number and, for an array task's long id, the task's index.
pub fn split_job_id(number: u64) -> (u64, Option<u64>) {
    match number / LONG_ID_FACTOR {
        0 => (number, None),
        job => (job, Some(number % LONG_ID_FACTOR)),
    }
}

/// The value of `%a` in a job that is not an array.
const NO_INDEX: u64 = 4_294_967_294;

/// Replaces the patterns in a name from `--output` or `--error`, except `%N`: the host is known
/// only where the job runs.
pub fn file_name(pattern: &str, options: &SlurmJobOptions, job: u64, index: Option<u64>) -> String {
    slurm_file_patterns::fill(pattern, |letter| {
        Some(match letter {
            'A' => job.to_string(),
            'j' | 'J' => index.map_or(job, |index| options.element_number(job, index)).to_string(),
            'a' => index.unwrap_or(NO_INDEX).to_string(),
            'b' => (index? % 10).to_string(),
            'x' => options.name.clone(),
            'u' => options.user.clone(),
            // The node and task numbers are 0, because the script is the first task on the first
            // node.
            'n' | 't' => "0".to_owned(),
            's' => "batch".to_owned(),
            _ => return None,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_replaced_as_by_slurm() {
        let options = SlurmJobOptions {
            name: "fit".to_owned(),
            user: "anna".to_owned(),
            ..SlurmJobOptions::default()
        };
        for (pattern, expected) in [
            ("slurm-%j.out", "slurm-12.out"),
            ("%x-%A_%a.%u.log", "fit-12_4294967294.anna.log"),
            ("%5j-%N-100%%", "00012-%N-100%"),
            ("%J_%t", "12_0"),
        ] {
            assert_eq!(file_name(pattern, &options, 12, None), expected);
        }
        assert_eq!(file_name("%A_%3a", &options, 12, Some(7)), "12_007");
        assert_eq!(file_name("%j", &options, 12, Some(7)), "120000000007");
    }

    #[test]
    fn a_nicer_job_has_a_lower_priority() {
        let nices = [-5, 0, 100, 999, 1_000, 5_000, 10_000, i32::MAX];
        assert_eq!(nices.map(priority_of_nice), [5, 0, -100, -519, -520, -565, -585, -940]);
    }

    #[test]
    fn tasks_of_arrays_have_numbers_of_their_own() {
        let array = SlurmArray {
            min: 3,
            max: 9,
            first_number: ELEMENT_NUMBERS.start,
            ..SlurmArray::default()
        };
        let options =
            SlurmJobOptions { array: Some(array.clone().into()), ..SlurmJobOptions::default() };
        for index in [3, 9] {
            let number = options.element_number(12, index);
            assert!(ELEMENT_NUMBERS.contains(&number));
            assert_eq!(array.index_of(number), Some(index));
        }
        assert_eq!(array.index_of(ELEMENT_NUMBERS.start + 7), None);
        for (job, index) in [(1, 0), (12, 3), (800_000_000, 4_000_000)] {
            assert_eq!(
                split_job_id(SlurmJobOptions::default().element_number(job, index)),
                (job, Some(index))
            );
        }
        assert_eq!(split_job_id(u64::from(u32::MAX)), (u64::from(u32::MAX), None));
    }
}
