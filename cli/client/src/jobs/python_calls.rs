//! Recognises the jobs of `lote.Executor`. They cannot be retried, because the executor deletes the
//! files of their calls, and no program is left to read the results.

use super::first_task;
use crate::Client;
use crate::batch_types::{self, BatchTask};
use anyhow::Context;

/// What to do instead of `lote job retry`.
pub const RETRY_ADVICE: &str = "to repeat a call of lote.Executor, submit it again from Python; \
                                `retries=N` repeats failed calls automatically";

/// Whether `lote.Executor` has submitted the job.
pub async fn is_executor_job(client: &Client, job: &str) -> anyhow::Result<bool> {
    let task = first_task(client, job).await.context("could not read the job's first task")?;
    Ok(batch_types::read::<BatchTask>(&task)?.command_line.as_deref().is_some_and(runs_a_call))
}

/// The program of its tasks identifies such a job, whichever release of the module submitted it.
fn runs_a_call(command_line: &str) -> bool {
    command_line.contains(" -m lote._task .lote-calls-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_program_of_the_executor_runs_a_call() {
        assert!(runs_a_call("'/my env/bin/python' -u -m lote._task .lote-calls-f-1a 9c 1"));
        assert!(!runs_a_call("python -u -m train"));
        assert!(!runs_a_call("grep -r lote._task ."));
    }
}
