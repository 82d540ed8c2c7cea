//! The notices that users of Slurm expect at the end of a job: a line in its output, and a mail.
//! Pure.

use lote_types::format::duration;
use lote_types::model::{AttemptOutcome, Timestamp};
use lote_types::protocol::host::KillReason;
use lote_types::spec::slurm::mail::MailEvent;

/// The end of one run of a job.
#[derive(Debug)]
pub struct RunEnd<'a> {
    /// The Slurm job id, such as `12`, or `12_3` for an array task.
    pub job: String,
    pub host: &'a str,
    pub at: Timestamp,
    pub run_ms: u64,
    pub limit_ms: Option<u64>,
    pub outcome: &'a AttemptOutcome,
    pub killed: Option<KillReason>,
}

impl RunEnd<'_> {
    /// Returns the line to append to the job's output. Keep its upper-case words and `oom_kill`:
    /// programs search for them.
    pub fn output_line(&self) -> Option<String> {
        let RunEnd { job, host, at, .. } = self;
        let cancelled = format!("*** JOB {job} ON {host} CANCELLED AT {at}");
        let text = match (self.outcome, self.killed) {
            (AttemptOutcome::Killed { exit_code: Some(_) }, Some(KillReason::Ended)) => {
                format!("{cancelled} ***")
            }
            (AttemptOutcome::Killed { .. }, Some(KillReason::Idle)) => {
                format!(
                    "{cancelled} DUE TO PREEMPTION *** It left its GPUs idle while another job \
                     waited."
                )
            }
            (AttemptOutcome::WallClock { .. }, _) => {
                let run = duration(self.run_ms);
                let limit = duration(self.limit_ms?);
                format!(
                    "{cancelled} DUE TO TIME LIMIT *** It ran for {run}, and its limit is {limit} \
                     (--time)."
                )
            }
            (AttemptOutcome::OverMemory { used_mib, limit_mib, .. }, _) => format!(
                "oom_kill: job {job} exceeded its memory limit. It used {used_mib} MiB, and its \
                 limit is {limit_mib} MiB (--mem)."
            ),
            _ => return None,
        };

        Some(format!("lote: error: {text}\n"))
    }

    /// Returns the `--mail-type` events that this outcome triggers, and the text for the mail's
    /// subject.
    pub fn mail_events(&self) -> (&'static [MailEvent], String) {
        const FAILURE: &[MailEvent] = &[MailEvent::End, MailEvent::Fail];
        let (events, state): (&[MailEvent], String) = match (self.outcome, self.killed) {
            (AttemptOutcome::Exited { exit_code: 0, .. }, _) => {
                (&[MailEvent::End], "Ended, COMPLETED".into())
            }
            (AttemptOutcome::Exited { exit_code, .. }, _) => {
                (FAILURE, format!("Failed, ExitCode {exit_code}"))
            }
            (AttemptOutcome::NotStarted(_) | AttemptOutcome::SetupFailed(_), _) => {
                (FAILURE, "Failed to start".into())
            }
            (AttemptOutcome::WallClock { .. }, _) => {
                (&[MailEvent::End, MailEvent::Fail, MailEvent::TimeLimit], "Failed, TIMEOUT".into())
            }
            (AttemptOutcome::OverMemory { .. }, _) => (FAILURE, "Failed, OUT_OF_MEMORY".into()),
            (_, Some(KillReason::Ended)) => (FAILURE, "Ended, CANCELLED".into()),
            (_, Some(KillReason::Idle)) => (FAILURE, "Ended, PREEMPTED".into()),
            (_, Some(KillReason::Requeued)) => (&[MailEvent::Requeue], "Requeued".into()),
            _ => (&[MailEvent::Requeue, MailEvent::Fail], "Interrupted".into()),
        };

        (events, format!("{state}, Run time {}", duration(self.run_ms)))
    }
}
