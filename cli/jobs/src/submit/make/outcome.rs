//! Reports whether a stage is current: in words, as JSON, and by the exit code.

use crate::follow::progress::{EndedJob, batch_counts};
use lote_api::jobs::ReportedTaskCounts;
use lote_api::stored_jobs::problems::StageCheck;
use lote_client::Client;
use lote_client::common_options::print_json_value;
use lote_terminal::note;
use lote_terminal::output::{OutputFormat, one_line};
use serde_json::json;
use std::process::ExitCode;

pub(super) struct MakeOutcome {
    pub job: String,
    /// The folder of the results, as users type it.
    pub folder: String,
    /// `None` if the job was refused.
    pub ended: Option<EndedJob>,
    pub check: StageCheck,
}

impl MakeOutcome {
    pub async fn report(&self, client: &Client, output: OutputFormat) -> anyhow::Result<ExitCode> {
        // Another command may have retried the failed tasks before the results were checked.
        let has_succeeded = self.ended.as_ref().is_some_and(EndedJob::has_succeeded);
        let is_current = has_succeeded && self.check.problems.is_empty();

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

        let Some((earliest, others)) = self.check.problems.split_last() else { return };
        for problem in others {
            note!("{}", one_line(&problem.message));
        }

        let verdict = match self.ended {
            Some(_) => format!("{} is not current", self.folder),
            None => "nothing was submitted".to_owned(),
        };
        note!("{verdict}, because {}; {}", one_line(&earliest.message), earliest.remedy);
    }
}
