//! Whether a job can write to the caller's folder, to `/tmp` and to `/dev/shm`.

use super::CheckTarget;
use crate::probe_programs::Probe;
use crate::report::CheckOutcome;
use std::path::PathBuf;

const SCRATCH_FOLDERS: [&str; 2] = ["/tmp", "/dev/shm"];

pub async fn check(target: &CheckTarget<'_>) -> CheckOutcome {
    let mut folders: Vec<PathBuf> = target.own_folder.get().cloned().into_iter().collect();
    folders.extend(SCRATCH_FOLDERS.map(PathBuf::from));

    let job = target.job(&Probe::Write(folders.clone()));
    let answer = target.runner.run_probe::<Vec<_>>(&job).await;
    answer.map_or_else(CheckOutcome::from, |results| judge(&folders, &results))
}

fn judge(folders: &[PathBuf], results: &[Result<(), String>]) -> CheckOutcome {
    let describe_failure = |(folder, result): (&PathBuf, &Result<(), String>)| {
        Some(format!("{}: {}", folder.display(), result.as_ref().err()?))
    };
    let failures: Vec<String> = folders.iter().zip(results).filter_map(describe_failure).collect();

    if failures.is_empty() {
        let names: Vec<_> = folders.iter().map(|folder| folder.to_string_lossy()).collect();
        return CheckOutcome::passed(format!("a task wrote a file in {}", names.join(", ")));
    }
    CheckOutcome::failed(
        format!("a task cannot write to {}", failures.join("; ")),
        "mount the folder read-write on this machine, with free space; /tmp and /dev/shm need the \
         mode 1777",
    )
}
