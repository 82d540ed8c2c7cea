//! `sbatch`: submits a script that runs as the caller, with the caller's environment.

mod job;
mod script;
mod sources;

#[cfg(any(test, feature = "fuzzing"))]
pub use job::JobDraft;
pub use job::{SubmitMode, prepare};
pub use script::Script;
pub use sources::merge_options;

use crate::call::{self, Call, Command, End};
use crate::squeue::ask;
use crate::state::State;
use lote_api::filter::JobQuery;
use lote_client::{Client, code_of};
use lote_jobs::submit;
use lote_jobs::submit::send::Unconfirmed;
use lote_jobs::submit::slurm::{OPTIONS, foreign_directive};
use std::process::ExitCode;
use std::time::Duration;

pub const COMMAND: Command =
    Command { name: "sbatch", options: OPTIONS, operands: "[SCRIPT [ARGUMENT…]]" };

const LOOK_FIRST: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub fn main(words: &[String]) -> ExitCode {
    let call = match COMMAND.read(words, true) {
        Ok(call) => call,
        Err(end) => return call::end(Err(end)),
    };
    match call::talk(run(call)) {
        Ok(code) => ExitCode::from(code),
        Err(end) => call::end(Err(end)),
    }
}

pub fn failed(why: impl std::fmt::Display) -> End {
    let lines =
        why.to_string().lines().map(|line| format!("sbatch: error: {line}")).collect::<Vec<_>>();
    End::Failed(lines.join("\n"))
}

pub fn refused(error: &anyhow::Error) -> End {
    if let Some(Unconfirmed { why, .. }) = error.downcast_ref() {
        return failed(format!(
            "It is not known whether the job was submitted: {why}\nLook with `squeue --me` and \
             `sacct` before you submit it again"
        ));
    }

    match code_of(error) {
        "JobNotFound" | "TaskNotFound" => dependency_problem(call::said(error)),
        "PoolNotFound" => failed(format!(
            "invalid partition specified: {}\nBatch job submission failed: Invalid partition name \
             specified",
            lote_client::refused::text(error)
        )),
        _ => failed(format!("Batch job submission failed: {}", call::said(error))),
    }
}

fn dependency_problem(why: impl std::fmt::Display) -> End {
    failed(format!("Batch job submission failed: Job dependency problem: {why}"))
}

async fn run(call: Call) -> Result<u8, End> {
    let script = Script::of(&call)?;
    let text = String::from_utf8_lossy(&script.content);
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let options = merge_options(&call, &text, variables)?;

    if !options.has("ignore-pbs")
        && let Some((line, text)) = foreign_directive(&text)
    {
        eprintln!(
            "sbatch: warning: line {line} of the script, `{text}`, and others like it are not \
             followed; write #SBATCH lines"
        );
    }

    let mode = if options.has("test-only") { SubmitMode::Test } else { SubmitMode::Batch };
    let (client, submit) = prepare(script, &options, mode).await?;
    let (id, _) = submit::make(&client, &submit).await.map_err(|error| refused(&error))?;
    if mode == SubmitMode::Test {
        eprintln!("sbatch: the job would be accepted");
        return Ok(0);
    }

    let number =
        submit.batch.as_ref().and_then(|batch| batch.number.get().copied()).unwrap_or_default();
    if options.has("parsable") {
        println!("{number}");
    } else if !options.has("quiet") {
        println!("Submitted batch job {number}");
    }

    if !options.has("wait") {
        return Ok(0);
    }

    let code = wait(&client, number).await?;
    lote_jobs::folder::pull::finish(&client, &id, true).await?;
    Ok(code)
}

/// Waits for all tasks. Returns the highest exit code, or 1 for any other failure.
async fn wait(client: &Client, number: u64) -> Result<u8, End> {
    let mut pause = LOOK_FIRST;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause + pause / 8).min(LOOK_EVERY);

        // Keep polling after an error, because the cluster may be back soon.
        let Ok(queue) = ask(client, JobQuery::numbers([number])).await else { continue };
        let rows = queue.rows(false);
        if rows.iter().any(|row| row.state.is_open()) {
            continue;
        }

        let codes = rows.iter().map(|row| match (row.state, row.task.exit_code) {
            (State::Completed, _) => 0,
            (State::Failed, Some(code)) => u8::try_from(code).unwrap_or(1).max(1),
            _ => 1,
        });
        return Ok(codes.max().unwrap_or(0));
    }
}

#[cfg(test)]
mod tests;
