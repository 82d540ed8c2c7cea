//! Waits before a submission whose tasks depend on what the jobs of `--after` make.

use super::LocalJob;
use super::options::start_conditions::AfterSpec;
use anyhow::{Context, ensure};
use lote_client::Client;
use lote_client::jobs::views;
use lote_terminal::note;
use lote_types::model::JobState;
use lote_types::spec::DependencyEvent;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Waits for the jobs of `--after`, whose files decide which tasks the job has.
pub async fn await_earlier_stages(client: &Client, job: &LocalJob) -> anyhow::Result<()> {
    let needs_whole_job = |stage: &AfterSpec| {
        stage.task.is_none()
            && ![DependencyEvent::Each, DependencyEvent::Started].contains(&stage.until)
    };
    ensure!(
        job.after.iter().all(needs_whole_job) && !job.when.after_any,
        "if --each selects files, or a stored job is resumed, the tasks depend on all that the \
         jobs of --after make, so --after-any, `JOB/TASK`, `JOB:each` and `JOB:started` cannot be \
         used; write --after JOB"
    );

    for AfterSpec { id, .. } in &job.after {
        let mut awaited = views::job_patiently(client, id).await.context("--after")?;
        if awaited.active + awaited.running > 0 && awaited.state != JobState::Completed {
            if job.settings.dry_run {
                note!("warning: job `{id}` has not ended, so other tasks may have to run then");
                continue;
            }
            note!("waiting for job `{id}` to end; this job is submitted only after that");
        }

        while awaited.state != JobState::Completed {
            tokio::time::sleep(POLL_INTERVAL).await;
            awaited = views::job_patiently(client, id).await.context("--after")?;
        }
    }
    Ok(())
}
