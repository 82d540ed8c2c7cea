//! `sbatch`: submits a script that runs as the caller, with the caller's environment.

mod clusters_option;
mod fit_to_partition;
mod option_sources;
mod script;
mod wait;

#[cfg(any(test, feature = "fuzzing"))]
pub use fit_to_partition::JobDraft;
pub use fit_to_partition::{SubmitMode, prepare};
pub use option_sources::merge_options;
pub use script::JobScript;

use crate::invocation::{self, EarlyExit, SlurmCommand, SlurmInvocation};
use lote_api::errors::Code;
use lote_client::known_code;
use lote_jobs::submit::options::slurm::{OPTIONS, find_foreign_array, find_foreign_directive};
use lote_jobs::submit::run::NotStartedInTime;
use lote_jobs::submit::send::UnconfirmedSubmission;
use lote_jobs::submit::submitter::{PlainJobs, Submitter};
use lote_terminal::{errln, outln};
use std::process::ExitCode;

pub const COMMAND: SlurmCommand =
    SlurmCommand { name: "sbatch", options: OPTIONS, operands: "[SCRIPT [ARGUMENT…]]" };

pub fn main(arguments: &[String]) -> ExitCode {
    let invocation = match COMMAND.parse(arguments, true) {
        Ok(invocation) => invocation,
        Err(early_exit) => return invocation::finish(Err(early_exit)),
    };
    match invocation::block_on(run(invocation)) {
        Ok(code) => ExitCode::from(code),
        Err(early_exit) => invocation::finish(Err(early_exit.attribute_to(COMMAND.name))),
    }
}

pub fn failure(reason: impl std::fmt::Display) -> EarlyExit {
    EarlyExit::NotSubmitted(reason.to_string())
}

pub fn submission_failure(error: &anyhow::Error) -> EarlyExit {
    if let Some(UnconfirmedSubmission { why: reason, .. }) = error.downcast_ref() {
        return failure(format!(
            "It is not known whether the job was submitted: {reason}\nCheck with `squeue --me` and \
             `sacct` before you submit it again"
        ));
    }

    if error.is::<NotStartedInTime>() {
        return failure(error);
    }

    match known_code(error) {
        Some(Code::JobNotFound | Code::TaskNotFound) => {
            dependency_problem(invocation::format_error(error))
        }
        Some(Code::PoolNotFound) => failure(format!(
            "invalid partition specified: {}\nBatch job submission failed: Invalid partition name \
             specified",
            lote_client::reporting::api_error::format_error(error)
        )),
        _ => failure(format!("Batch job submission failed: {}", invocation::format_error(error))),
    }
}

fn dependency_problem(reason: impl std::fmt::Display) -> EarlyExit {
    failure(format!("Batch job submission failed: Job dependency problem: {reason}"))
}

async fn run(invocation: SlurmInvocation) -> Result<u8, EarlyExit> {
    let script = JobScript::load(&invocation)?;
    let text = String::from_utf8_lossy(&script.content);
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let options = merge_options(&invocation, &text, variables)?;

    if !options.has("ignore-pbs")
        && !options.has("array")
        && let Some((line, text)) = find_foreign_array(&text)
    {
        let error = anyhow::anyhow!(
            "line {line} of the script (`{text}`) would be ignored, so only one part would run; \
             use `#SBATCH --array` and $SLURM_ARRAY_TASK_ID, or add --ignore-pbs"
        );
        return Err(error.into());
    }
    if !options.has("ignore-pbs")
        && let Some((line, text)) = find_foreign_directive(&text)
    {
        errln!(
            "sbatch: warning: line {line} of the script (`{text}`) and similar lines are ignored; \
             use #SBATCH lines instead"
        );
    }

    let mode = if options.has("test-only") { SubmitMode::Test } else { SubmitMode::Batch };
    let (client, mut job) = prepare(script, &options, mode).await?;
    let id =
        PlainJobs.create(&client, &mut job).await.map_err(|error| submission_failure(&error))?.id;
    if mode == SubmitMode::Test {
        errln!("sbatch: the job would be accepted");
        return Ok(0);
    }

    let number = job
        .slurm
        .as_ref()
        .and_then(|slurm_settings| slurm_settings.number.get().copied())
        .unwrap_or_default();
    if options.has("parsable") {
        outln!("{number}");
    } else if !options.has("quiet") {
        outln!("Submitted batch job {number}");
    }

    if !options.has("wait") {
        return Ok(0);
    }

    let waited = wait::wait_for_job(&client, &id, number).await;
    let code = lote_jobs::follow::endless_wait::cancel_if_endless(&client, &id, waited).await?;
    lote_files::snapshot::pull::pull_and_report(&client, &id, true).await?;
    Ok(code)
}

#[cfg(test)]
mod tests;
