//! Whether `srun` can start the caller's MPI on every machine.

use super::{Target, ask_all};
use crate::probes::Probe;
use crate::probes::mpi::MpiFacts;
use crate::report::{Check, Outcome};
use lote_steps::mpi::library;
use lote_types::model::EnvironmentSetting;

/// The only variables of the caller that a probe gets. Modules and virtualenvs choose an MPI
/// through them.
const VARIABLES: [&str; 3] = ["PATH", "LD_LIBRARY_PATH", library::VARIABLE];
const INSTALL: &str = "install the system's PMIx here (Debian: libpmix-dev, RHEL: pmix)";

pub async fn check(targets: &[Target<'_>]) {
    let job = |target: &Target| {
        let setting = |name: &str| {
            Some(EnvironmentSetting { name: name.to_owned(), value: std::env::var(name).ok()? })
        };
        let mut job = target.job(&Probe::Mpi);
        job.submission.environment = VARIABLES.into_iter().filter_map(setting).collect();
        job
    };
    let answers: Vec<(_, MpiFacts)> =
        ask_all(targets, &[Check::Pmix, Check::LockedMemory], job).await;

    let with_pmix = answers.iter().find(|(_, facts)| matches!(facts.pmix, Ok(Some(_))));
    let with_pmix = with_pmix.map(|(target, _)| target.machine.name.as_str());
    for (target, facts) in &answers {
        target.record(Check::Pmix, judge_pmix(facts, with_pmix));
        target.record(Check::LockedMemory, judge_locked_memory(facts));
    }
}

/// `with_pmix` is a machine that has the library.
fn judge_pmix(facts: &MpiFacts, with_pmix: Option<&str>) -> Outcome {
    match (&facts.pmix, with_pmix) {
        (Ok(Some(path)), _) => Outcome::passed(format!("loads {path}")),
        (Err(why), _) => Outcome::failed(
            format!("libpmix does not load: {why}"),
            format!("set {} to a library that loads on all machines", library::VARIABLE),
        ),
        (Ok(None), _) if facts.has_open_mpi => {
            Outcome::failed("Open MPI is on your PATH, but there is no libpmix", INSTALL)
        }
        (Ok(None), Some(other)) => {
            Outcome::warning(format!("there is no libpmix, but {other} has one"), INSTALL)
        }
        (Ok(None), None) => Outcome::not_made(
            "there is no libpmix, and no Open MPI on your PATH that would need it",
        ),
    }
}

fn judge_locked_memory(facts: &MpiFacts) -> Outcome {
    match facts.locked_bytes_max {
        _ if !facts.has_infiniband => Outcome::not_made("there is no /dev/infiniband"),
        None => Outcome::passed("locked memory is unlimited"),
        Some(bytes) => Outcome::failed(
            format!("a task may lock only {} KiB of memory, which limits InfiniBand", bytes >> 10),
            "set LimitMEMLOCK=infinity in the worker's unit, and reboot the machine",
        ),
    }
}
