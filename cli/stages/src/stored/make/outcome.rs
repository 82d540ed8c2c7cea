//! Reports whether a stage is current: in words, as JSON, and by the exit code.

use lote_api::job_status::jobs::ReportedTaskCounts;
use lote_api::stored_jobs::problems::{Problem, StageCheck};
use lote_client::Client;
use lote_client::common_options::print_json_value;
use lote_jobs::follow::progress::{EndedJob, batch_counts};
use lote_terminal::note;
use lote_terminal::output::{OutputFormat, one_line};
use serde_json::json;
use std::path::Path;
use std::process::ExitCode;

pub(super) struct MakeOutcome {
    job: String,
    /// The folder of the results, as users type it.
    folder: String,
    /// `None` if the job was refused.
    ended: Option<EndedJob>,
    check: StageCheck,
    /// What a problem prevents, as a clause.
    verdict: String,
}

impl MakeOutcome {
    pub fn refused(job: String, folder: String, check: StageCheck) -> MakeOutcome {
        MakeOutcome { job, folder, ended: None, check, verdict: "nothing was submitted".to_owned() }
    }

    pub fn ended(job: String, folder: String, ended: EndedJob, check: StageCheck) -> MakeOutcome {
        let verdict = format!("{folder} is not current");
        MakeOutcome { job, folder, ended: Some(ended), check, verdict }
    }

    pub fn add_local_problem(&mut self, folder: &Path, problem: Problem) {
        self.verdict = format!("{} is not current", folder.display());
        self.check.problems.push(problem);
    }

    pub fn is_current(&self) -> bool {
        // Another command may have retried the failed tasks before the results were checked.
        let has_succeeded = self.ended.as_ref().is_some_and(EndedJob::has_succeeded);
        let has_skipped =
            self.check.skipped.iter().any(|skipped| skipped.job.eq_ignore_ascii_case(&self.job));
        (has_succeeded || has_skipped) && self.check.problems.is_empty()
    }

    pub async fn report(&self, client: &Client, output: OutputFormat) -> anyhow::Result<ExitCode> {
        let is_current = self.is_current();
        if output == OutputFormat::Json {
            let mut report = match &self.ended {
                Some(ended) => ended.to_json(client, &self.job).await?,
                None => json!({
                    "job": self.job,
                    "taskCounts": batch_counts(ReportedTaskCounts::default()),
                    "failed": [],
                }),
            };
            report["current"] = json!(is_current);
            report["folder"] = json!(self.folder);
            report["unchecked"] = json!(self.check.unchecked);
            report["skipped"] = json!(self.check.skipped);
            report["problems"] = json!(self.check.problems);
            print_json_value(&report)?;
        }

        self.print_problems();
        Ok(if is_current { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// Only the last problem gets its remedy, because the others often follow from it.
    fn print_problems(&self) {
        for job in &self.check.unchecked {
            note!("the results of job `{job}` count as source data, because you cannot check them");
        }
        for skipped in &self.check.skipped {
            note!("{}", one_line(&skipped.sentence()));
        }

        let Some((earliest, others)) = self.check.problems.split_last() else { return };
        for problem in others {
            note!("{}", one_line(&problem.message));
        }

        let earliest = Problem { message: one_line(&earliest.message), ..earliest.clone() };
        note!("{}, because {}", self.verdict, earliest.explain_refusal(&self.job));
    }
}
