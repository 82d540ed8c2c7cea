//! Whether `srun` can start the caller's MPI on every machine.

use super::{CheckTarget, probe_all};
use crate::probe_programs::Probe;
use crate::probe_programs::mpi::MpiProbeResult;
use crate::report::{CheckOutcome, DoctorCheck};
use lote_steps::mpi::load_pmix;
use lote_types::model::EnvironmentSetting;

/// The only variables of the caller that a probe gets. Modules and virtualenvs choose an MPI
/// through them.
const FORWARDED_VARIABLES: [&str; 3] = ["PATH", "LD_LIBRARY_PATH", load_pmix::OVERRIDE_VARIABLE];
const INSTALL_REMEDY: &str =
    "install the distribution's PMIx package on this machine (Debian: libpmix-dev, RHEL: pmix)";

pub async fn check(targets: &[CheckTarget<'_>]) {
    let job = |target: &CheckTarget| {
        let setting = |name: &str| {
            Some(EnvironmentSetting { name: name.to_owned(), value: std::env::var(name).ok()? })
        };
        let mut job = target.job(&Probe::Mpi);
        job.submission.environment = FORWARDED_VARIABLES.into_iter().filter_map(setting).collect();
        job
    };
    let answers: Vec<(_, MpiProbeResult)> =
        probe_all(targets, &[DoctorCheck::Pmix, DoctorCheck::LockedMemory], job).await;

    let with_pmix = answers.iter().find(|(_, result)| matches!(result.pmix, Ok(Some(_))));
    let with_pmix = with_pmix.map(|(target, _)| target.machine.name.as_str());
    for (target, result) in &answers {
        target.record(DoctorCheck::Pmix, judge_pmix(result, with_pmix));
        target.record(DoctorCheck::LockedMemory, judge_locked_memory(result));
    }
}

/// `with_pmix` is a machine that has the library.
fn judge_pmix(result: &MpiProbeResult, with_pmix: Option<&str>) -> CheckOutcome {
    match (&result.pmix, with_pmix) {
        (Ok(Some(path)), _) => CheckOutcome::passed(format!("tasks can load {path}")),
        (Err(reason), _) => CheckOutcome::failed(
            format!("libpmix does not load: {reason}"),
            format!("set {} to a library that loads on all machines", load_pmix::OVERRIDE_VARIABLE),
        ),
        (Ok(None), _) if result.has_open_mpi => CheckOutcome::failed(
            "Open MPI is on your PATH, but there is no libpmix",
            INSTALL_REMEDY,
        ),
        (Ok(None), Some(other)) => CheckOutcome::warning(
            format!("libpmix is missing on this machine, but is installed on {other}"),
            INSTALL_REMEDY,
        ),
        (Ok(None), None) => CheckOutcome::skipped(
            "there is no libpmix, and no Open MPI on your PATH that would need it",
        ),
    }
}

fn judge_locked_memory(result: &MpiProbeResult) -> CheckOutcome {
    match result.locked_bytes_max {
        _ if !result.has_infiniband => CheckOutcome::skipped("there is no /dev/infiniband"),
        None => CheckOutcome::passed("locked memory is unlimited"),
        Some(bytes) => CheckOutcome::failed(
            format!("a task may lock only {} KiB of memory, which limits InfiniBand", bytes >> 10),
            "set LimitMEMLOCK=infinity in the worker's unit, and reboot the machine",
        ),
    }
}
