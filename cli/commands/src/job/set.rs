//! `lote job set`: changes a job that has been submitted.

use crate::piped;
use anyhow::{Context, ensure};
use lote_api::change_resources::{GpuRequest, NeedsChange, TaskNeeds};
use lote_api::pools::may_idle_path;
use lote_api::retry::JobRuns;
use lote_api::submission::Submission;
use lote_client::common_options::{ClientOptions, client};
use lote_client::jobs::{change_resources, first_task, labels, latest_runs, reference};
use lote_client::{Client, encode_segment, error_code, personal_queue};
use lote_shared::clock;
use lote_terminal::{note, output};
use lote_types::format;
use lote_types::model::Timestamp;
use lote_types::parse::MemorySize;
use lote_types::parse::duration::Seconds;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::str::FromStr;

#[doc(hidden)]
pub use crate::released_paths::job_set::*;

#[derive(Debug, clap::Args)]
pub struct JobSetArguments {
    /// Id of the job, @NUMBER or @last
    job: String,
    /// Time limit of each waiting or running task, counted from its start, e.g. 10m, 1h, 2d
    #[arg(long, value_name = "TIME")]
    task_time_limit: Option<Seconds>,
    #[command(flatten)]
    resources: NewResourceOptions,
    /// Priority, from -1000 to 1000; jobs with a higher priority run first
    #[arg(long, allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i16).range(-1000..=1000))]
    priority: Option<i16>,
    /// Maximum number of tasks that run at once
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i32::MAX as i64))]
    max_parallel: Option<u32>,
    /// Stop the whole job this long after it was created, e.g. 2h, including time spent waiting.
    /// `none` removes the deadline
    #[arg(long, alias = "time-limit", value_name = "TIME")]
    deadline: Option<JobDeadline>,
    /// Whether other users may see the job's command, output and files
    #[arg(long)]
    share: Option<bool>,
    /// Keep the job forever, regardless of `lote job retention`
    #[arg(long)]
    keep: Option<bool>,
    /// Do not stop the job for leaving its GPUs idle (see `lote pool set --reclaim-idle`); only
    /// operators can set this
    #[arg(long)]
    may_idle: Option<bool>,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, Clone, Copy)]
enum JobDeadline {
    AfterCreation(Seconds),
    Never,
}

impl FromStr for JobDeadline {
    type Err = String;

    fn from_str(text: &str) -> Result<JobDeadline, String> {
        if text == "none" {
            return Ok(JobDeadline::Never);
        }
        text.parse().map(JobDeadline::AfterCreation)
    }
}

impl JobDeadline {
    /// The deadline as the `constraints` of a job in the Batch API.
    fn as_constraints(self) -> Value {
        match self {
            JobDeadline::AfterCreation(Seconds(seconds)) => {
                json!({ "maxWallClockTime": format!("PT{seconds}S") })
            }
            JobDeadline::Never => json!({}),
        }
    }
}

// The resources that a waiting job or a retry can change.
#[derive(Debug, clap::Args)]
pub(super) struct NewResourceOptions {
    /// New number of cores for each task
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    cores: Option<u32>,
    /// New amount of memory for each task, e.g. 4G or 500M
    #[arg(long, value_name = "SIZE")]
    memory: Option<MemorySize>,
    /// New number of GPUs for each task, e.g. 0, 2, or a100:2 for a specific type
    #[arg(long, value_name = "[TYPE:]N")]
    gpus: Option<GpuRequest>,
}

impl NewResourceOptions {
    pub fn with_time_limit(&self, limit: Option<Seconds>) -> TaskNeeds {
        TaskNeeds {
            time_limit_s: limit.map(|Seconds(seconds)| seconds),
            cores: self.cores,
            memory_mib: self.memory.map(MemorySize::mib),
            gpus: self.gpus.clone(),
        }
    }
}

impl JobSetArguments {
    /// The changes that the Batch API takes, except the deadline.
    fn patch(&self) -> Map<String, Value> {
        let properties = [
            ("priority", self.priority.map(Value::from)),
            ("maxParallelTasks", self.max_parallel.map(Value::from)),
            ("share", self.share.map(Value::from)),
            ("keep", self.keep.map(Value::from)),
        ];
        properties.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}

pub async fn main(arguments: &JobSetArguments) -> anyhow::Result<()> {
    let patch = arguments.patch();
    let needs = arguments.resources.with_time_limit(arguments.task_time_limit);
    ensure!(
        !patch.is_empty()
            || !needs.is_empty()
            || arguments.may_idle.is_some()
            || arguments.deadline.is_some(),
        "nothing to change: give --priority, --max-parallel, --deadline, --task-time-limit, \
         --cores, --memory, --gpus, --may-idle, --share or --keep"
    );

    let client = client(&arguments.common)?;
    let job = reference::resolve_exact(&client, &arguments.job).await?;
    let runs = latest_runs::fetch(&client, &job).await?;

    let mut notes = Vec::new();
    if arguments.share == Some(true) {
        if personal_queue::exports_all(&arguments.common.data_dir)? {
            personal_queue::warn_about_exported_variables(
                "--share",
                "the other users of the cluster",
            );
        } else {
            notes.extend(warning_about_variables(&client, &job, &runs).await?);
        }
    }

    let mut changed = json!(patch);
    // The deadline changes first, because the answer to a new time limit warns of it.
    if let Some(deadline) = arguments.deadline {
        notes.extend(set_deadline(&client, &job, &runs, deadline).await?);
        changed["constraints"] = deadline.as_constraints();
    }
    if let Some(may_idle) = arguments.may_idle {
        client.post(&may_idle_path(&encode_segment(&job)), &json!(may_idle)).await?;
        changed["mayIdle"] = may_idle.into();
    }
    if !needs.is_empty() {
        changed["needs"] = json!(needs);
        notes.extend(
            change_resources(&client, &job, &NeedsChange { needs, ..NeedsChange::default() })
                .await?
                .warnings,
        );
    }
    if !patch.is_empty() {
        patch_runs(&client, &job, &runs, &patch).await?;
    }

    let text = piped::job_updated(labels::label(&job));
    output::print_result(arguments.common.output, &changed, &text)?;
    for note in notes {
        note!("{}", output::one_line(&note));
    }
    Ok(())
}

fn run_ids<'a>(job: &'a str, runs: &'a JobRuns) -> impl Iterator<Item = &'a str> {
    [job].into_iter().chain(runs.retries.iter().map(String::as_str))
}

/// Returns a warning if sharing the job shows variables of its submitter to other users.
async fn warning_about_variables(
    client: &Client,
    job: &str,
    runs: &JobRuns,
) -> anyhow::Result<Option<String>> {
    let mut names = BTreeSet::new();
    for run in run_ids(job, runs) {
        // The variables are stored with the tasks if these run as a person, else with the job.
        let details = client.get(&format!("/jobs/{}", encode_segment(run))).await?;
        let task = first_task(client, run).await?;
        names.extend(private_variables(&details["commonEnvironmentSettings"]));
        names.extend(private_variables(&task["environmentSettings"]));
    }

    if names.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!(
        "warning: job {job} stores {} of its submitter's environment variables, which may include \
         passwords and tokens. With --share, the other users of the cluster can read them; `lote \
         job set {job} --share false` hides them again",
        names.len()
    )))
}

/// The names in a list of variables, without those that Lote sets or copies for every job.
fn private_variables(settings: &Value) -> Vec<String> {
    let settings = settings.as_array().into_iter().flatten();
    let names = settings.filter_map(|setting| setting["name"].as_str());
    let (unbuffered, _) = Submission::UNBUFFERED_PYTHON;
    let is_private =
        |name: &&str| !["HOME", "PATH", unbuffered].contains(name) && !name.starts_with("LOTE_");
    names.filter(is_private).map(str::to_owned).collect()
}

/// Sets the deadline of each run that has not ended. Returns a note on when the job ends.
async fn set_deadline(
    client: &Client,
    job: &str,
    runs: &JobRuns,
    deadline: JobDeadline,
) -> anyhow::Result<Option<String>> {
    let mut note = None;
    for run in run_ids(job, runs) {
        let path = format!("/jobs/{}", encode_segment(run));
        let details = client.get(&path).await?;
        let has_ended = details["state"] == "completed";
        // If all runs have ended, the cluster refuses the change of the current one, and says why.
        if has_ended && !runs.retries.is_empty() && run != runs.current {
            continue;
        }

        // The oldest open run ends first.
        if let JobDeadline::AfterCreation(limit) = deadline
            && !has_ended
            && note.is_none()
        {
            note = Some(check_deadline(&details, limit)?);
        }

        // The Batch API replaces all constraints at once.
        let mut constraints = deadline.as_constraints();
        if let Some(count) = details["constraints"].get("maxTaskRetryCount") {
            constraints["maxTaskRetryCount"] = count.clone();
        }
        client.patch(&path, &json!({ "constraints": constraints })).await?;
    }
    Ok(note)
}

/// Refuses a deadline that would end this run at once. Otherwise returns a note on what it means.
fn check_deadline(run: &Value, limit: Seconds) -> anyhow::Result<String> {
    const OTHER_OPTION: &str = "to limit the run time of each task instead, use --task-time-limit";

    let created = run["creationTime"].as_str().and_then(Timestamp::parse);
    let age_ms = clock::wall().since_ms(created.context("could not read the job's creation time")?);
    let left_ms = limit.0.saturating_mul(1_000).saturating_sub(age_ms);
    ensure!(
        left_ms > 0,
        "the deadline is measured from the job's creation, which was {} ago, so a deadline of \
         {limit} has already passed; {OTHER_OPTION}",
        format::duration(age_ms)
    );

    Ok(format!(
        "the whole job will be stopped in {} ({limit} after its creation), even if it is still \
         waiting; {OTHER_OPTION}",
        format::duration(left_ms)
    ))
}

/// Patches a job, its retries and its resumed runs. For a run that has ended, only `share` and
/// `keep` are changed.
async fn patch_runs(
    client: &Client,
    job: &str,
    runs: &JobRuns,
    patch: &Map<String, Value>,
) -> anyhow::Result<()> {
    let mut patch_for_ended = patch.clone();
    patch_for_ended.retain(|name, _| name == "share" || name == "keep");

    for run in run_ids(job, runs) {
        let path = format!("/jobs/{}", encode_segment(run));
        match client.patch(&path, &json!(patch)).await {
            Err(error)
                if error_code(&error) == "JobCompleted"
                    && !runs.retries.is_empty()
                    && run != runs.current =>
            {
                if !patch_for_ended.is_empty() {
                    client.patch(&path, &json!(patch_for_ended)).await?;
                }
            }
            changed => changed?,
        }
    }
    Ok(())
}
