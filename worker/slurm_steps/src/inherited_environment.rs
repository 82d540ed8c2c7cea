//! The environment of a step: the part that it inherits from `srun`, and the part that comes from
//! each machine.

use super::wire::PartSpec;
use lote_keeper::MARKER;
use lote_types::model::PortRange;
use lote_types::spec::process::ProcessLimit;
use lote_types::spec::slurm::variables::{
    SRUN_VARIABLE_PREFIX, TMPDIR, is_job_variable, is_rank_variable,
};
use rustix::fs::Mode;
use rustix::process::{Rlimit, getrlimit, setrlimit, umask};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

const CUDA: &str = "CUDA_VISIBLE_DEVICES";
const ROCR: &str = "ROCR_VISIBLE_DEVICES";
const HIP: &str = "HIP_VISIBLE_DEVICES";
const GPUS: &str = "LOTE_GPUS";
const GPU_UUIDS: &str = "LOTE_GPU_UUIDS";
const CORES: &str = "LOTE_CORES";
const CORE_COUNT: &str = "LOTE_CORE_COUNT";
const MACHINE_VARIABLES: [&str; 14] = [
    HIP,
    PortRange::VARIABLE,
    CUDA,
    ROCR,
    GPUS,
    GPU_UUIDS,
    CORES,
    CORE_COUNT,
    MARKER,
    "CUDA_DEVICE_ORDER",
    "GPU_DEVICE_ORDINAL",
    "HOSTNAME",
    "LOTE_HOST",
    "LOTE_PROGRAM",
];

pub type Variables = BTreeMap<OsString, OsString>;

/// A variable of this process, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn split_variable(name: &str) -> Vec<String> {
    variable(name).iter().flat_map(|list| list.split(',')).map(str::to_owned).collect()
}

/// The numbers of cores and GPUs that this process may hand out.
pub(crate) fn own_resources() -> (u32, u32) {
    let visible = if std::env::var_os(CUDA).is_some() { CUDA } else { GPUS };
    (
        variable(CORE_COUNT).and_then(|count| count.parse().ok()).unwrap_or(0),
        split_variable(visible).len() as u32,
    )
}

fn is_machine_variable(name: &str) -> bool {
    name.starts_with("AZ_BATCH_") || MACHINE_VARIABLES.contains(&name)
}

/// Builds a `Launch` message with these variables, this process's umask and limits, and no tasks
/// yet.
pub fn capture(mut variables: Variables, folder: PathBuf) -> PartSpec {
    variables.retain(|name, _| {
        !name.to_str().is_some_and(|name| {
            is_machine_variable(name)
                || is_rank_variable(name)
                || name.starts_with(SRUN_VARIABLE_PREFIX)
        })
    });

    let current_umask = umask(Mode::RWXG | Mode::RWXO);
    umask(current_umask);
    let limits = ProcessLimit::ALL.map(|(limit, _)| (limit, inherited_limit(limit))).into();
    PartSpec {
        environment: variables.into_iter().collect(),
        folder,
        umask: current_umask.bits(),
        limits,
        ..PartSpec::default()
    }
}

/// The value of a limit for a step; `None` is as high as each machine allows. Locked memory is
/// passed on only if the job has lowered it.
fn inherited_limit(limit: ProcessLimit) -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(limit.resource());
    if limit == ProcessLimit::Memlock && current == maximum { None } else { current }
}

/// The variables of this process that `--export` lets through.
pub fn exported(exports: &[String]) -> Variables {
    let is_exported = |name: &OsStr| {
        name.as_encoded_bytes().starts_with(b"SLURM_")
            || exports.iter().any(|export| export == "ALL" || name == export.as_str())
    };

    let assigned = exports
        .iter()
        .filter_map(|export| export.split_once('='))
        .map(|(name, value)| (name.into(), value.into()));
    std::env::vars_os().filter(|(name, _)| is_exported(name)).chain(assigned).collect()
}

/// Applies the process settings of a `Launch` message to this thread, so that the tasks inherit
/// them. Returns the tasks' variables.
pub fn apply(launch: &PartSpec) -> Variables {
    umask(Mode::from_bits_truncate(launch.umask));

    for (limit, requested) in &launch.limits {
        // A login shell's few MiB of locked memory are too little for InfiniBand.
        if *limit == ProcessLimit::Memlock && launch.is_from_outside {
            continue;
        }
        let maximum = getrlimit(limit.resource()).maximum;
        // This cannot fail: the soft limit is at most the hard limit, which stays.
        let _ = setrlimit(
            limit.resource(),
            Rlimit { current: requested.iter().copied().chain(maximum).min(), maximum },
        );
    }

    let is_local = |name: &OsStr| {
        name.to_str().is_some_and(|name| {
            is_machine_variable(name) || (launch.is_from_outside && is_job_variable(name))
        })
    };
    let sent = launch.environment.iter().filter(|(name, _)| !is_local(name)).cloned();
    let mut variables: Variables =
        sent.chain(std::env::vars_os().filter(|(name, _)| is_local(name))).collect();

    if let Some(folder) =
        variables.get_mut(OsStr::new("TMPDIR")).filter(|folder| !Path::new(folder).is_dir())
    {
        *folder = TMPDIR.into();
    }

    if let Some(cores) = launch
        .cores
        .as_ref()
        .map(|indexes| select_from_variable(CORES, indexes))
        .filter(|cores| !cores.is_empty())
    {
        let mut cpu_set = CpuSet::new();
        cores
            .split(',')
            .filter_map(|core| core.parse().ok())
            .filter(|core| *core < CpuSet::MAX_CPU)
            .for_each(|core| cpu_set.set(core));
        if let Err(error) = sched_setaffinity(None, &cpu_set) {
            eprintln!(
                "srun: warning: the step uses all of the job's cores, because it cannot be bound \
                 to {cores}: {error}"
            );
        }
        variables.insert(CORES.into(), cores.into());
    }

    variables
}

fn select_from_variable(name: &str, indexes: &[u32]) -> String {
    let values = split_variable(name);
    indexes
        .iter()
        .filter_map(|index| values.get(*index as usize).cloned())
        .collect::<Vec<_>>()
        .join(",")
}

/// The variables that restrict a task to these GPUs of the job; `None` means all GPUs.
pub fn gpu_variables(indexes: Option<&[u32]>) -> Vec<(&'static str, String)> {
    let Some(indexes) = indexes else {
        return variable(GPUS)
            .map(|variables| ("SLURM_STEP_GPUS", variables))
            .into_iter()
            .collect();
    };

    let mut variables = vec![
        (GPUS, select_from_variable(GPUS, indexes)),
        ("SLURM_STEP_GPUS", select_from_variable(GPUS, indexes)),
    ];
    if variable(GPU_UUIDS).is_some() {
        variables.push((GPU_UUIDS, select_from_variable(GPU_UUIDS, indexes)));
    }

    // The worker leaves AMD's variable only to tasks that have AMD's cards.
    if variable(ROCR).is_some() {
        // HIP applies the other two variables after AMD's variable has filtered the GPUs, so they
        // count from 0.
        let from_zero: Vec<String> = (0..indexes.len()).map(|index| index.to_string()).collect();
        variables.extend([
            (ROCR, select_from_variable(ROCR, indexes)),
            (HIP, from_zero.join(",")),
            (CUDA, from_zero.join(",")),
        ]);
    } else {
        variables.push((
            CUDA,
            select_from_variable(if variable(CUDA).is_some() { CUDA } else { GPUS }, indexes),
        ));
    }
    variables
}
