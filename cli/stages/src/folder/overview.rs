//! `lote make` without arguments: lists the folder's stages, and what each would run.

use super::jobs;
use super::pipeline::StageView;
use super::plan::Planner;
use super::set_aside::{self, OLD_FOLDER};
use super::stops;
use super::workspace::{self, Workspace};
use anyhow::Context;
use lote_client::common_options::print_json_value;
use lote_terminal::output::{OutputFormat, table};
use lote_terminal::{note, outln};
use lote_types::format;
use serde::Serialize;
use serde_json::json;
use std::process::ExitCode;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct StageSummary<'a> {
    name: &'a str,
    tasks: usize,
    to_run: usize,
    /// Why the first of those has to run, or else why the stage would stop.
    reason: Option<String>,
    /// The stages whose results it reads.
    builds_on: Vec<&'a str>,
    /// The earlier stages that are not current, after which more of this one may have to run.
    waits_for: Vec<&'a str>,
    skipped: usize,
    left_over: usize,
    /// The id of its job, while that runs.
    job: Option<&'a str>,
}

pub(crate) async fn print(output: OutputFormat) -> anyhow::Result<ExitCode> {
    let root = workspace::find_root().context(
        "this folder has no pipeline yet; `lote make NAME 'LINE'` makes its first stage, and `lote \
         run make` runs the program `make`",
    )?;
    std::env::set_current_dir(root)?;
    let mut workspace = Workspace::open()?;
    jobs::settle_ended_jobs(&mut workspace).await?;

    let pipeline = workspace.pipeline();
    let mut summaries: Vec<StageSummary<'_>> = Vec::new();
    for name in pipeline.ordered_names() {
        let summary = summarize(pipeline.other(name), &summaries);
        summaries.push(summary);
    }
    workspace.files.save_used_hashes();

    let (files, bytes) = set_aside::measure();
    if output == OutputFormat::Json {
        let set_aside = json!({ "files": files, "bytes": bytes });
        print_json_value(&json!({ "stages": summaries, "setAside": set_aside }))?;
        return Ok(ExitCode::SUCCESS);
    }

    let rows = Vec::from_iter(summaries.iter().map(StageSummary::row));
    outln!("{}", table(&["STAGE", "TASKS", "TO RUN", "BUILDS ON", "STATE"], &rows));
    if files > 0 {
        let size = format::size(bytes);
        note!("{OLD_FOLDER} has {size} that was set aside; `rm -r {OLD_FOLDER}` deletes it");
    }
    Ok(ExitCode::SUCCESS)
}

fn summarize<'a>(view: StageView<'a>, earlier: &[StageSummary<'a>]) -> StageSummary<'a> {
    let StageView { pipeline, name, stage, .. } = view;
    let reasons = Planner::new(view, None).predict_work();
    let tasks = || stage.tasks.values().filter(|task| task.command.is_some());
    let find_stop = || stops::check_results(view, &|_| false).err().map(|stop| stop.to_string());
    let busy = earlier.iter().filter(|it| it.reason.is_some() && pipeline.builds_on(name, it.name));
    let sources = stage.sources.iter().filter(|it| pipeline.record.stages.contains_key(*it));

    StageSummary {
        name,
        tasks: tasks().count(),
        to_run: reasons.len(),
        reason: reasons.first().map(ToString::to_string).or_else(find_stop),
        builds_on: sources.map(String::as_str).collect(),
        waits_for: busy.map(|it| it.name).collect(),
        skipped: tasks().filter(|task| task.is_skipped).count(),
        left_over: view.left_over_files().len(),
        job: stage.job.as_ref().map(|job| job.id.as_str()),
    }
}

impl StageSummary<'_> {
    fn row(&self) -> Vec<String> {
        let mut state = match (&self.job, &self.reason) {
            (Some(job), _) => format!("running as job {job}"),
            (None, Some(reason)) => reason.clone(),
            (None, None) if self.waits_for.is_empty() => "current".to_owned(),
            (None, None) => format!("may run after {}", self.waits_for.join(", ")),
        };
        for (count, label) in [(self.skipped, "skipped"), (self.left_over, "left over")] {
            if count > 0 {
                state += &format!("; {count} {label}");
            }
        }

        let sources =
            if self.builds_on.is_empty() { "-".to_owned() } else { self.builds_on.join(", ") };
        vec![self.name.to_owned(), self.tasks.to_string(), self.to_run.to_string(), sources, state]
    }
}
