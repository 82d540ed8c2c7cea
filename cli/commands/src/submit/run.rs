//! `lote run`: a command on a pool as if it ran here. It reads what is given to `lote`, its output and its exit code are ours, and
//! what ends `lote` ends it.

use super::{Submit, input, make, new_name, slurm};
use crate::client::{Client, code_of, part};
use crate::common::client;
use crate::job;
use crate::job::collect;
use crate::member::stop::Ends;
use anyhow::{bail, ensure};
use lote_coordinator::clock;
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;

pub async fn main(mut submit: Submit) -> anyhow::Result<ExitCode> {
    ensure!(
        submit.array.is_none() && submit.each.is_none() && super::lists::of_words(&submit.command)?.is_none(),
        "`lote run` is for one task; `lote job submit --wait` follows many"
    );
    if !submit.stdin && !submit.no_stdin {
        submit.stdin = submit.command.first().is_some_and(|program| input::is_for(program));
    }
    submit.take_input()?;
    slurm::pass_over(&mut submit);
    let begun = clock::wall();
    let client = client(&submit.common)?;
    let task = match attend(&client, &mut submit).await? {
        ControlFlow::Continue(task) => task,
        ControlFlow::Break(code) => return Ok(code),
    };
    let job = submit.id.as_deref().unwrap_or_default();
    collect::all(&client, job, &submit.collect, Path::new("."), Some(begun)).await?;
    job::used::tell(&client, job).await;
    code_of_task(&task)
}

/// Makes the job, and prints what its task writes until that has ended; gives the task, or the code of who was told to end it.
pub async fn attend(client: &Client, submit: &mut Submit) -> anyhow::Result<ControlFlow<ExitCode, Value>> {
    let job = submit.id.get_or_insert_with(new_name).clone();
    // From here on there may be something to end.
    let mut ends = Ends::listen()?;
    tokio::select! {
        made = make(client, submit) => drop(made?),
        code = ends.next() => {
            end(client, &job).await?;
            return Ok(ControlFlow::Break(ExitCode::from(code)));
        }
    }
    let mut printed = pin!(job::cat::print(client, &job, "1"));
    tokio::select! {
        task = &mut printed => Ok(ControlFlow::Continue(task?)),
        code = ends.next() => {
            end(client, &job).await?;
            // Print what the command writes at its end, unless the user asks a second time.
            tokio::select! {
                _ = printed => {}
                _ = ends.next() => {}
            }
            Ok(ControlFlow::Break(ExitCode::from(code)))
        }
    }
}

/// Ends the job, if it has come to one.
pub async fn end(client: &Client, job: &str) -> anyhow::Result<()> {
    match client.post_repeatable(&format!("/jobs/{}/terminate", part(job)), &json!({})).await {
        Err(error) if !["JobNotFound", "JobCompleted", "JobTerminating"].contains(&code_of(&error)) => {
            Err(error.context(format!("ending the job `{job}`, which may run on")))
        }
        _ => Ok(()),
    }
}

/// The exit code of a completed task, or why it has none. Prints the reason of a failure that the code does not explain.
pub fn code_of_task(task: &Value) -> anyhow::Result<ExitCode> {
    let info = &task["executionInfo"];
    let reason = info["failureInfo"]["message"].as_str();
    if let Some(code) = info["exitCode"].as_i64() {
        if let Some(reason) = reason.filter(|_| info["failureInfo"]["code"] != "FailureExitCode") {
            eprintln!("lote: {reason}");
        }
        return Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)));
    }
    if info["result"] == "failure" {
        bail!("{}", reason.unwrap_or("it did not start"));
    }
    Ok(ExitCode::SUCCESS)
}
