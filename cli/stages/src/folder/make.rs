//! `lote make NAME LINE` without `--store`: runs the tasks that are not current, and exits with 0
//! only if the results are those of a fresh run.

use super::files::FolderFiles;
use super::jobs::{self, Waited};
use super::paths::{FilePath, display};
use super::plan::{Planner, Reason};
use super::record::{Outcome, PendingJob, Run, Task, TaskValues, WriteKind, Written};
use super::set_aside::{self, Moves};
use super::settle::{JobEnd, is_installed, update_sources};
use super::stops::{self, Stop};
use super::tasks::StageTasks;
use super::workspace::{JobJournals, Workspace};
use crate::shell_line::SKIPS_NOTHING;
use anyhow::Context;
use lote_api::job_status::failure_kinds::FailureKind;
use lote_client::common_options::{client, print_json_value};
use lote_client::local_cluster::data_dir;
use lote_jobs::follow::progress::{EndedJob, INTERRUPTED_EXIT_CODE};
use lote_jobs::submit::dry_run::print_commands;
use lote_jobs::submit::send::UnconfirmedSubmission;
use lote_jobs::submit::submitter::submit_tasks;
use lote_jobs::submit::{LocalJob, job_id_from_name};
use lote_shared::clock;
use lote_terminal::note;
use lote_terminal::output::{OutputFormat, one_line};
use lote_types::model::Timestamp;
use serde_json::json;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

/// A task that brings its machine down must not do so for ever.
const RESTARTS_MAX: u32 = 10;

/// The tasks that have to run.
type Plan = BTreeMap<TaskValues, Reason>;

/// A stage as its command describes it.
pub(crate) struct FolderStage {
    pub name: String,
    pub job: LocalJob,
    /// `--fresh`: the former files of the tasks that have to run are set aside first.
    pub is_fresh: bool,
    pub is_forced: bool,
    pub skips_failed: bool,
}

/// One command of a stage.
struct Making {
    stage: FolderStage,
    tasks: StageTasks,
    /// The tasks that this command has submitted.
    submitted: BTreeSet<TaskValues>,
    /// How often it has submitted a task again.
    restarts: BTreeMap<TaskValues, u32>,
    /// The id of its last job.
    job: Option<String>,
    began: Timestamp,
}

/// A job of the stage that has ended.
struct JobOutcome {
    /// The record, with the job's runs.
    workspace: Workspace,
    ended: EndedJob,
    /// See [`JobEnd::interrupted`].
    interrupted: Vec<TaskValues>,
}

/// `check_stored_jobs` gets the files that the stage has read, and says why a stored job that has
/// delivered some of them is not current.
pub(crate) async fn run(
    stage: FolderStage,
    check_stored_jobs: impl AsyncFn(&LocalJob, &BTreeSet<String>) -> anyhow::Result<Option<String>>,
) -> anyhow::Result<ExitCode> {
    if stage.job.settings.dry_run {
        return preview(stage).await;
    }

    let interrupted = ExitCode::from(INTERRUPTED_EXIT_CODE);
    let workspace = jobs::take_over(Workspace::create()?, |name| name == stage.name).await?;
    let Some(mut workspace) = workspace else { return Ok(interrupted) };
    let tasks = StageTasks::read(&mut workspace, &stage.name, &stage.job)?;

    let mut making = Making::new(stage, tasks);
    let stop = match making.make(workspace).await {
        Ok(Some(read)) => {
            check_stored_jobs(&making.stage.job, &read).await?.map(Stop::EarlierStoredJob)
        }
        Ok(None) => return Ok(interrupted),
        Err(error) => Some(error.downcast::<Stop>()?),
    };
    making.report(stop)
}

async fn preview(stage: FolderStage) -> anyhow::Result<ExitCode> {
    let mut workspace = Workspace::open()?;
    jobs::settle_ended_jobs(&mut workspace).await?;
    let tasks = StageTasks::read(&mut workspace, &stage.name, &stage.job)?;
    let making = Making::new(stage, tasks);
    let FolderStage { name, job, is_fresh, .. } = &making.stage;

    let plan = making.plan(&workspace);
    making.print_plan(&workspace, &plan);
    let pipeline = workspace.pipeline();
    for earlier in pipeline.upstream(name) {
        if !Planner::new(pipeline.other(earlier), None).predict_work().is_empty() {
            note!("more tasks may have to run after `{earlier}`, which is not current");
        }
    }

    if job.prunes {
        Moves::find(&pipeline, &making.prunable_runs(&workspace), false).print_preview();
    }
    if *is_fresh {
        Moves::find(&pipeline, &making.runs_to_refresh(&workspace, &plan), true).print_preview();
    } else if let Err(stop) = making.check_before_run(&workspace, &plan) {
        note!("warning: the stage would stop, because {stop}");
    }

    let Some((task_set, tasks)) = making.tasks.subset(|values| plan.contains_key(values)) else {
        return Ok(ExitCode::SUCCESS);
    };
    let reasons = tasks.iter().map(|task| plan[&task.values].to_string()).collect();
    print_commands(job, &task_set, None, reasons)
}

impl Making {
    fn new(stage: FolderStage, tasks: StageTasks) -> Making {
        Making {
            stage,
            tasks,
            submitted: BTreeSet::new(),
            restarts: BTreeMap::new(),
            job: None,
            began: clock::wall(),
        }
    }

    /// Returns the data that the stage has read, or `None` after Ctrl-C. The error is a [`Stop`] if
    /// the results are not current.
    async fn make(&mut self, mut workspace: Workspace) -> anyhow::Result<Option<BTreeSet<String>>> {
        self.prune_if_asked(&mut workspace)?;

        // A task may make another one of its stage outdated.
        loop {
            let plan = self.plan(&workspace);
            if self.stage.is_fresh {
                let runs = self.runs_to_refresh(&workspace, &plan);
                let moves = Moves::find(&workspace.pipeline(), &runs, true);
                // The other writers of a shared file then have to run too.
                if !moves.perform(&mut workspace)?.is_empty() {
                    continue;
                }
            }

            workspace.save()?;
            self.check_before_run(&workspace, &plan)?;
            if !plan.is_empty() || self.submitted.is_empty() {
                self.print_plan(&workspace, &plan);
            }
            if plan.is_empty() {
                break;
            }

            let Some(outcome) = self.run_job(workspace, &plan).await? else { return Ok(None) };
            let JobOutcome { workspace: settled, ended, interrupted } = outcome;
            workspace = settled;
            if !self.restart_interrupted_tasks(&ended, &interrupted) {
                self.finish_job(&mut workspace, &plan, &ended).await?;
            }
            if self.stage.is_fresh {
                self.repeat_users_of_former_files(&workspace, &plan);
            }
        }

        self.prune_if_asked(&mut workspace)?;
        update_sources(&mut workspace.record, &self.stage.name, &workspace.files);
        workspace.save()?;
        self.check_after_run(&workspace)?;

        let data = workspace.record.stages[&self.stage.name].counted_reads().into_iter();
        let data = data.filter(|path| !is_installed(path));
        Ok(Some(data.filter_map(|path| String::from_utf8(path.clone()).ok()).collect()))
    }

    /// The cluster does not restart a stage's tasks by itself, because they have to pass `--fresh`
    /// and the checks before a run. Returns whether these were the job's only failures.
    fn restart_interrupted_tasks(&mut self, ended: &EndedJob, interrupted: &[TaskValues]) -> bool {
        let are_only_failures =
            !interrupted.is_empty() && interrupted.len() as u64 == ended.unsuccessful_count();
        if !are_only_failures || !interrupted.iter().all(|task| self.restart(task, RESTARTS_MAX)) {
            return false;
        }

        note!("{}: {} of its tasks were interrupted", self.stage.name, interrupted.len());
        true
    }

    /// Lets the next plan have a submitted task, unless that has happened `limit` times.
    fn restart(&mut self, values: &TaskValues, limit: u32) -> bool {
        let count = self.restarts.entry(values.clone()).or_default();
        *count += 1;
        *count <= limit && self.submitted.remove(values)
    }

    async fn finish_job(
        &self,
        workspace: &mut Workspace,
        plan: &Plan,
        ended: &EndedJob,
    ) -> anyhow::Result<()> {
        let common = &self.stage.job.common;
        if let Some(job) = self.job.as_ref().filter(|_| common.output == OutputFormat::Text) {
            ended.print(&client(common)?, job).await;
        }
        if ended.has_succeeded() { Ok(()) } else { self.skip_failed_tasks(workspace, plan, ended) }
    }

    /// The tasks that have to run, apart from those that this command has submitted.
    fn plan(&self, workspace: &Workspace) -> Plan {
        let mut plan: Plan = if self.stage.is_forced {
            self.tasks.all.iter().map(|task| (task.values.clone(), Reason::Forced)).collect()
        } else {
            self.find_outdated_tasks(workspace)
        };

        // Without --fresh, such a task would only use the same file again.
        let is_futile =
            |reason: &Reason| matches!(reason, Reason::UsedFormer(_)) && !self.stage.is_fresh;
        plan.retain(|values, reason| !self.submitted.contains(values) && !is_futile(reason));
        plan
    }

    /// Only its run shows that a new task resumes from the files of one that is gone. `--fresh`
    /// then sets those aside, and runs the task once more.
    fn repeat_users_of_former_files(&mut self, workspace: &Workspace, plan: &Plan) {
        let stage = &workspace.record.stages[&self.stage.name];
        for values in plan.keys() {
            let run = stage.tasks.get(values).and_then(Task::selected_run);
            let has_used = run.is_some_and(|run| stage.used_former_files(run).next().is_some());
            if has_used {
                self.restart(values, 1);
            }
        }
    }

    fn find_outdated_tasks(&self, workspace: &Workspace) -> Plan {
        let pipeline = workspace.pipeline();
        let mut planner =
            Planner::new(pipeline.called(&self.stage.name), Some(&self.tasks.environment));
        planner.outdated_tasks().into_iter().map(|(values, it)| (values.clone(), it)).collect()
    }

    fn print_plan(&self, workspace: &Workspace, plan: &Plan) {
        let name = &self.stage.name;
        let done = self.tasks.all.len() - plan.len();
        let mut text = format!("{name}: {done} done, {} to run", plan.len());

        let mut reasons = self.tasks.all.iter().filter_map(|task| plan.get(&task.values));
        if let Some(reason) = reasons.find(|reason| **reason != Reason::New) {
            text += &format!(" ({reason})");
        }

        if !self.prunable_runs(workspace).is_empty() {
            let count = workspace.pipeline().called(name).left_over_files().len();
            if count > 0 {
                text +=
                    &format!("; {count} left over, which `lote make --prune {name}` sets aside");
            }
        }
        note!("{text}");
    }

    fn recorded_tasks<'w>(
        &self,
        workspace: &'w Workspace,
        values: impl IntoIterator<Item = &'w TaskValues>,
    ) -> Vec<&'w Task> {
        let tasks = &workspace.record.stages[&self.stage.name].tasks;
        values.into_iter().filter_map(|values| tasks.get(values)).collect()
    }

    fn runs_of<'w>(
        &self,
        workspace: &'w Workspace,
        values: impl IntoIterator<Item = &'w TaskValues>,
    ) -> BTreeSet<u64> {
        let runs = self.recorded_tasks(workspace, values).into_iter().flat_map(|task| &task.runs);
        runs.map(|run| run.serial).collect()
    }

    /// The runs whose files `--fresh` sets aside. One that has consumed an input, as `gzip` or `mv`
    /// do, keeps them until that input is back, because they have its only copy.
    fn runs_to_refresh(&self, workspace: &Workspace, plan: &Plan) -> BTreeSet<u64> {
        let is_still_changed = |(path, written): (&FilePath, &Written)| {
            written.kind == WriteKind::Edited && workspace.files.content(path) == written.left
        };
        let has_only_copy = |run: &Run| run.has_consumed_input && run.files().any(is_still_changed);

        let runs = self.recorded_tasks(workspace, plan.keys()).into_iter().flat_map(|it| &it.runs);
        runs.filter(|run| !has_only_copy(run)).map(|run| run.serial).collect()
    }

    fn prunable_runs(&self, workspace: &Workspace) -> BTreeSet<u64> {
        workspace.record.stages[&self.stage.name].prunable_runs().collect()
    }

    fn prune_if_asked(&self, workspace: &mut Workspace) -> anyhow::Result<()> {
        if self.stage.job.prunes {
            let runs = self.prunable_runs(workspace);
            set_aside::prune(workspace, runs)?;
        }
        Ok(())
    }

    fn check_before_run(&self, workspace: &Workspace, plan: &Plan) -> Result<(), Stop> {
        if plan.is_empty() {
            return Ok(());
        }

        let pipeline = workspace.pipeline();
        let tasks = self.recorded_tasks(workspace, plan.keys());
        stops::check_before_run(pipeline.called(&self.stage.name), &tasks)
    }

    /// Runs the planned tasks. Returns `None` after Ctrl-C.
    async fn run_job(
        &mut self,
        mut workspace: Workspace,
        plan: &Plan,
    ) -> anyhow::Result<Option<JobOutcome>> {
        let client = client(&self.stage.job.common)?;
        let (task_set, tasks) =
            self.tasks.subset(|values| plan.contains_key(values)).context("there is no task")?;
        let pending = PendingJob { tasks, ..self.describe_job(&workspace, plan)? };

        let FolderStage { name, job, .. } = &mut self.stage;
        job.id = Some(pending.id.clone());
        job.journal = Some(pending.journal.as_str().into());
        workspace.record.stage_mut(name).job = Some(pending.clone());
        workspace.save()?;

        if let Err(error) = submit_tasks(&client, job, task_set, None).await {
            // If tasks may have started, the next command has to ask the cluster.
            if !error.is::<UnconfirmedSubmission>()
                && JobJournals::find(&pending.journal)?.is_empty()
            {
                workspace.record.stage_mut(name).job = None;
                workspace.save()?;
            }
            return Err(error);
        }
        self.submitted.extend(plan.keys().cloned());
        self.job = Some(pending.id.clone());
        drop(workspace);

        let Waited::Ended(ended) = jobs::wait(&client, &pending.id, self.tasks.all.len()).await?
        else {
            return Ok(None);
        };
        let end = JobEnd { was_followed: true, ..jobs::fetch_end(&client, &pending).await? };

        // Another command may have taken over.
        let mut workspace = Workspace::open()?;
        let recorded = workspace.record.stages.get(name).context("the stage has been dropped")?;
        if recorded.job.as_ref().is_some_and(|job| job.id == pending.id) {
            jobs::record_end(&mut workspace, name, &end)?;
        }
        let Some(mut workspace) = jobs::take_over(workspace, |other| other == name).await? else {
            return Ok(None);
        };
        self.tasks.assign_to(workspace.record.stage_mut(name));

        let interrupted = pending.tasks.into_iter().filter(|it| end.interrupted.contains(&it.id));
        let interrupted = interrupted.map(|task| task.values).collect();
        Ok(Some(JobOutcome { workspace, ended: ended?, interrupted }))
    }

    fn describe_job(&self, workspace: &Workspace, plan: &Plan) -> anyhow::Result<PendingJob> {
        let FolderStage { name, job, .. } = &self.stage;
        let pipeline = workspace.pipeline();
        let view = pipeline.called(name);
        let mut planner = Planner::new(view, Some(&self.tasks.environment));

        let mut continued_runs = BTreeSet::new();
        for task in self.recorded_tasks(workspace, plan.keys()) {
            for run in task.runs.iter().filter(|run| Some(run.command) == task.command) {
                if view.stage.used_former_files(run).next().is_none()
                    && planner.judge_inputs(run).is_none()
                {
                    continued_runs.insert(run.serial);
                }
            }
        }

        // Without a folder of its own, the default name makes a client use the user's sign-in.
        let typed = &job.common.data_dir;
        let has_folder = !data_dir::is_unavailable(typed);
        let data_dir = if has_folder { std::path::absolute(typed)? } else { typed.clone() };
        let sent_folders =
            job.snapshot.extra_folders().into_iter().flat_map(|it| it.canonicalize());
        Ok(PendingJob {
            id: job_id_from_name(name),
            data_dir: data_dir.to_string_lossy().into_owned(),
            journal: format!("{:016x}", rand::random::<u64>()),
            tasks: Vec::new(),
            variables: self.tasks.environment.variables.clone(),
            continued_runs,
            is_remote: job.remote.choice(None).is_some(),
            sent_folders: sent_folders.map(|it| it.into_os_string().into_vec()).collect(),
            submitted: clock::wall(),
            last_serial: workspace.record.last_serial,
            folder_inode: workspace.folder_inode(),
        })
    }

    /// Stops the stage, unless `--skip-failed` applies.
    fn skip_failed_tasks(
        &self,
        workspace: &mut Workspace,
        plan: &Plan,
        ended: &EndedJob,
    ) -> anyhow::Result<()> {
        let tasks = &workspace.record.stages[&self.stage.name].tasks;
        let latest_run = |values: &TaskValues| tasks.get(values).and_then(Task::selected_run);
        let has_failed =
            |it: &&TaskValues| latest_run(it).is_none_or(|run| run.outcome == Outcome::Failed);
        let failed = Vec::from_iter(plan.keys().filter(has_failed).cloned());

        let count = ended.unsuccessful_count();
        let job = self.job.clone().unwrap_or_default();
        if failed.iter().filter_map(latest_run).any(|run| run.has_met_former_files) {
            return Err(Stop::FailedOverFormerFiles { count, job }.into());
        }

        // Setting the files of such a task aside would take the only copy of the user's data.
        let has_consumed_input =
            failed.iter().filter_map(latest_run).any(|it| it.has_consumed_input);
        if self.stage.skips_failed && has_consumed_input {
            note!("--skip-failed skips no task that has removed or rewritten one of your files");
            return Err(Stop::Failed { count, job }.into());
        }

        let is_skippable = ended.has_only_failures(|row| row.kind() == FailureKind::ExitCode);
        if !self.stage.skips_failed || !is_skippable {
            if self.stage.skips_failed {
                note!("{}", SKIPS_NOTHING);
            }
            return Err(Stop::Failed { count, job }.into());
        }

        let runs = self.runs_of(workspace, &failed);
        let tasks = &mut workspace.record.stage_mut(&self.stage.name).tasks;
        for values in &failed {
            tasks.entry(values.clone()).and_modify(|task| task.is_skipped = true);
        }
        set_aside::prune(workspace, runs)
    }

    fn check_after_run(&self, workspace: &Workspace) -> anyhow::Result<()> {
        let name = &self.stage.name;
        let pipeline = workspace.pipeline();
        let view = pipeline.called(name);
        self.print_remarks(workspace);

        let read = LazyCell::new(|| view.stage.counted_reads());
        jobs::check_running_stages(workspace, |path| read.contains(path))?;
        stops::check_after_run(view, &self.stage.job.as_is)?;
        if self.submitted.is_empty() {
            return Ok(());
        }

        let mut planner = Planner::new(view, Some(&self.tasks.environment));
        let mut outdated = planner.outdated_tasks().into_iter();
        let is_expected = |values: &TaskValues, reason: &Reason| {
            *reason == Reason::Unobserved || view.stage.tasks[values].is_skipped
        };
        let was_there = |path: &[u8]| {
            workspace.files.inode(path).is_some_and(|inode| inode.changed <= self.began)
        };
        match outdated.find(|(values, reason)| !is_expected(values, reason)) {
            Some((_, Reason::Appeared(path))) if was_there(&path) => Err(Stop::Lacked(path).into()),
            Some((_, reason)) => Err(Stop::ChangedDuringRun(reason).into()),
            None => Ok(()),
        }
    }

    fn print_remarks(&self, workspace: &Workspace) {
        let stages = &workspace.record.stages;
        let stage = &stages[&self.stage.name];

        let changed: BTreeMap<&String, &FilePath> =
            stage.selected_runs().flat_map(|run| &run.changed_stages).collect();
        for (other, path) in changed {
            note!(
                "warning: this stage changes `{}`, so `{other}` makes it again each time; join the \
                 two lines in one stage",
                display(path)
            );
        }

        let mut reasons = stage.selected_runs().filter_map(|run| match &run.outcome {
            Outcome::Unobserved(reason) => Some(reason),
            _ => None,
        });
        if let Some(reason) = reasons.next() {
            let count = 1 + reasons.count();
            note!(
                "warning: {count} of the tasks could not be observed, because {}; such a task runs \
                 every time, and later stages take its results for source data",
                one_line(reason)
            );
        }

        let pipeline = workspace.pipeline();
        for name in pipeline.upstream(&self.stage.name).chain([self.stage.name.as_str()]) {
            let mut skipped = stages[name].tasks.iter().filter(|(_, task)| task.is_skipped);
            if let Some((first, _)) = skipped.next() {
                let count = 1 + skipped.count();
                note!(
                    "`{name}` has skipped {count} of its tasks, such as `{}`",
                    display(first.text.as_bytes())
                );
            }
        }
    }

    fn report(&self, stop: Option<Stop>) -> anyhow::Result<ExitCode> {
        let name = &self.stage.name;
        if self.stage.job.common.output == OutputFormat::Json {
            let describe =
                |stop: &Stop| json!({ "kind": stop.kind(), "message": stop.to_string() });
            print_json_value(&json!({
                "stage": name,
                "job": self.job,
                "tasks": self.tasks.all.len(),
                "submitted": self.submitted.len(),
                "current": stop.is_none(),
                "problems": Vec::from_iter(stop.iter().map(describe)),
            }))?;
        }

        let Some(stop) = stop else { return Ok(ExitCode::SUCCESS) };
        note!("the stage `{name}` is not current: {stop}");
        Ok(ExitCode::FAILURE)
    }
}
