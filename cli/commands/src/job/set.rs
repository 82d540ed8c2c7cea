//! `lote job set`: changes a job that has been submitted.

use anyhow::ensure;
use lote_api::actions;
use lote_api::job_control::change_resources::{GpuRequest, NeedsChange, TaskNeeds};
use lote_api::job_control::submission::Submission;
use lote_api::job_status::job_views::RunView;
use lote_api::routes;
use lote_client::Client;
use lote_client::batch_types::add_members;
use lote_client::common_options::{ClientOptions, client};
use lote_client::jobs::{change_resources, labels, reference, views};
use lote_client::reporting::applied_changes::AppliedChanges;
use lote_shared::clock;
use lote_terminal::{note, output};
use lote_types::format;
use lote_types::model::{JobState, Timestamp};
use lote_types::parse::MemorySize;
use lote_types::parse::duration::Seconds;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

#[derive(Debug, clap::Args)]
pub struct JobSetArguments {
    /// Id of the job, @NUMBER or @last
    job: String,
    /// Time limit of each waiting or running task, counted from its start, e.g. 10m, 1h, 2d. Only
    /// operators can exceed the pool's --max-time, or the start of a reservation on the task's
    /// machine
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
    #[arg(long, value_name = "TIME")]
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
    /// The changes that the Batch API takes, except the deadline; `null` if there are none.
    fn patch(&self) -> Value {
        let mut patch = self.patch_for_ended();
        let scheduling =
            json!({ "priority": self.priority, "maxParallelTasks": self.max_parallel });
        add_members(&mut patch, scheduling);
        patch
    }

    /// The part of [`Self::patch`] that a run accepts after its end.
    fn patch_for_ended(&self) -> Value {
        let mut patch = Value::Null;
        add_members(&mut patch, json!({ "share": self.share, "keep": self.keep }));
        patch
    }
}

pub async fn main(arguments: &JobSetArguments) -> anyhow::Result<()> {
    let needs = arguments.resources.with_time_limit(arguments.task_time_limit);
    ensure!(
        !arguments.patch().is_null()
            || !needs.is_empty()
            || arguments.may_idle.is_some()
            || arguments.deadline.is_some(),
        "nothing to change: give --priority, --max-parallel, --deadline, --task-time-limit, \
         --cores, --memory, --gpus, --may-idle, --share or --keep"
    );

    let client = client(&arguments.common)?;
    let job = reference::resolve_exact(&client, &arguments.job).await?;
    let runs = views::job(&client, &job).await?.runs;

    let mut notes = Vec::new();
    if arguments.share == Some(true) {
        notes.extend(warning_about_variables(&client, &job, &runs).await?);
    }

    let mut constraints = BTreeMap::new();
    if let Some(deadline) = arguments.deadline {
        notes.extend(plan_deadline(&runs, deadline, &mut constraints)?);
    }

    // The cluster is most likely to refuse the needs, so they come first. The deadline can stop the
    // job, so it comes last.
    let mut applied = AppliedChanges::default();
    if !needs.is_empty() {
        let change = NeedsChange { needs: needs.clone(), ..NeedsChange::default() };
        let response = change_resources(&client, &job, &change).await;
        let changed = applied.record("the tasks' time limit or resources", response)?;
        // Leave out advice on the deadline that is about to be replaced.
        let outdated = arguments.deadline.and(changed.deadline_warning);
        notes.extend(changed.warnings.into_iter().filter(|text| Some(text) != outdated.as_ref()));
    }
    if let Some(may_idle) = arguments.may_idle {
        let request = routes::SET_MAY_IDLE.at([&job]).body(&may_idle)?;
        applied.record("--may-idle", client.call(request).await)?;
    }
    for run in &runs {
        let mut patch = arguments.patch();
        add_members(&mut patch, json!({ "constraints": constraints.get(&run.id) }));
        if !patch.is_null() {
            let for_ended = arguments.patch_for_ended();
            let patched = actions::patch_run(&client, run, &patch, &for_ended).await;
            applied.record(&format!("the settings of the run `{}`", run.id), patched)?;
        }
    }

    let mut changed = arguments.patch();
    let other_changes = json!({
        "constraints": arguments.deadline.map(JobDeadline::as_constraints),
        "mayIdle": arguments.may_idle,
        "needs": (!needs.is_empty()).then_some(&needs),
    });
    add_members(&mut changed, other_changes);

    let text = format!("job {} has been updated", labels::label(&job));
    output::print_result(arguments.common.output, &changed, &text)?;
    for note in notes {
        note!("{}", output::one_line(&note));
    }
    Ok(())
}

/// Returns a warning if sharing the job shows variables of its submitter to other users.
async fn warning_about_variables(
    client: &Client,
    job: &str,
    runs: &[RunView],
) -> anyhow::Result<Option<String>> {
    let mut names = BTreeSet::new();
    for run in runs {
        // The variables are stored with the tasks if these run as a person, else with the job.
        names.extend(views::inspect_job(client, &run.id).await?.variables);
        if let Some(task) = views::first_task(client, &run.id).await? {
            let request = routes::INSPECT_TASK.at([&run.id, &task.id]).query("onlyThisRun", &true);
            names.extend(client.ask(request).await?.variables);
        }
    }
    names.retain(|name| is_private(name));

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

/// False for the variables that Lote sets or copies for every job.
fn is_private(name: &str) -> bool {
    let (unbuffered, _) = Submission::UNBUFFERED_PYTHON;
    !["HOME", "PATH", unbuffered].contains(&name)
        && !name.starts_with("LOTE_")
        && !name.starts_with("SLURM_ARRAY_")
}

/// Checks the deadline, and adds the new constraints of each run that has not ended. Returns a note
/// on when the job ends.
fn plan_deadline(
    runs: &[RunView],
    deadline: JobDeadline,
    constraints_by_run: &mut BTreeMap<String, Value>,
) -> anyhow::Result<Option<String>> {
    let mut note = None;
    for run in runs {
        let has_ended = run.state == JobState::Completed;
        if has_ended && !run.is_current {
            continue;
        }

        // The oldest open run ends first.
        if let JobDeadline::AfterCreation(limit) = deadline
            && !has_ended
            && note.is_none()
        {
            note = Some(check_deadline(run, limit)?);
        }

        // The Batch API replaces all constraints at once.
        let mut constraints = deadline.as_constraints();
        add_members(&mut constraints, json!({ "maxTaskRetryCount": run.task_retries_max }));
        constraints_by_run.insert(run.id.clone(), constraints);
    }
    Ok(note)
}

/// Refuses a deadline that would end this run at once. Otherwise returns a note on what it means.
fn check_deadline(run: &RunView, limit: Seconds) -> anyhow::Result<String> {
    const OTHER_OPTION: &str = "to limit the run time of each task instead, use --task-time-limit";

    let age_ms = clock::wall().since_ms(Timestamp(run.created));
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
