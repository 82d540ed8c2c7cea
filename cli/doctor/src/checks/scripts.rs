//! Whether a machine runs scripts as users submit them. The other probes run only `lote` itself.

use super::CheckTarget;
use crate::probe_jobs::ProbeError;
use crate::probe_programs::Probe;
use crate::report::CheckOutcome;
use lote_types::spec::process::{ProcessSettings, ProgramKind};

/// Writes a script into the folder `$1` and runs it. The check `folder.write` reports a folder that
/// cannot be written.
const SCRIPT: &str = r#"#!/bin/bash
[ -n "$1" ] && script=$(mktemp "$1/.lote-doctor-XXXXXXXX") || exit 0
trap 'rm -f "$script"' EXIT
echo '#!/bin/sh' >"$script" || exit 0
chmod +x "$script" && "$script"
"#;

/// Starts a script as `sbatch` does, which runs another one in the caller's folder.
pub async fn check(target: &CheckTarget<'_>) -> CheckOutcome {
    let folder = target.own_folder.get().map(|folder| folder.display().to_string());
    let mut job = target.job(&Probe::System);
    job.submission.command = ["script".to_owned()].into_iter().chain(folder).collect();
    job.submission.process = ProcessSettings {
        start: ProgramKind::Script,
        text: Some(SCRIPT.to_owned()),
        ..ProcessSettings::default()
    };

    let result = target.runner.run(&job).await;
    target.runner.delete(&job).await;
    match result {
        Ok(()) => CheckOutcome::passed("a task ran a bash script"),
        Err(ProbeError::NoProgram(reason) | ProbeError::NotStarted(reason)) => {
            CheckOutcome::failed(
                format!("a task cannot run a script: {reason}"),
                "check that every user can run /bin/bash, and that neither the worker's data folder \
             nor your folder is mounted noexec",
            )
        }
        Err(error) => error.into(),
    }
}
