//! The coordinator's steps in the submission of a stored job ([`lote_api::stored_jobs::plan`]):
//! planning it, and saving its recipe.

use super::draft_recipe::{self, DraftRecipe};
use super::{changed_inputs, moves, name_claim, obsolete, stored};
use crate::api::batch::{BatchApi, BatchCaller};
use crate::api::error::{Code, Error};
use crate::api::native::file_storage::results_container;
use crate::api::native::task_details::task_views;
use crate::api::retries;
use crate::chunks::storage::FileStorage;
use crate::stored_jobs::earlier_stages::{AwaitedJobs, EarlierStages};
use crate::stored_jobs::health::{find_outer_stage, setup_problems};
use crate::stored_jobs::problem::{StageProblem, old_start_advice};
use crate::stored_jobs::recipes::{self, SavedRecipe};
use crate::stored_jobs::report::StageReport;
use crate::stored_jobs::stage::{Stage, StageReader, fingerprints_to_keep, read_stages};
use crate::stored_jobs::{collisions, division};
use actix_web::web;
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_api::stored_jobs::aside::MoveKind;
use lote_api::stored_jobs::pairing;
use lote_api::stored_jobs::plan::{
    PlanRequest, RECIPE_TASKS_MAX, REQUEST_BYTES_MAX, SubmissionPlan,
};
use lote_api::stored_jobs::problems::Problem;
use lote_api::stored_jobs::pruning::{PruneObstacle, is_prunable};
use lote_api::stored_jobs::recipe::Recipe;
use lote_api::stored_jobs::resume::{JobEvidence, ResumePlan, RunReason, abandoned_tasks};
use lote_api::stored_jobs::state::Verdict;
use lote_api::task_details::task_views::TaskView;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::JobId;
use lote_types::spec::DependencyEvent;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const BODY_TIMEOUT: Duration = Duration::from_secs(120);
const CHANGED_FILES_SHOWN_MAX: usize = 3;
const SKIPPED_JOBS_SHOWN_MAX: usize = 20;

pub(super) async fn post_plan(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
    body: web::Payload,
) -> Result<Option<SubmissionPlan>, Error> {
    plan(&api, &files, &caller, read_request(body).await?).await
}

pub(super) async fn post_recipe(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
    body: web::Payload,
) -> Result<Option<u64>, Error> {
    save_recipe(&api, &files, &caller, read_request(body).await?).await
}

/// Unlike other requests, this one has all tasks of a job, so it is parsed on another thread.
async fn read_request(body: web::Payload) -> Result<PlanRequest, Error> {
    let invalid = |reason: String| Error::new(Code::InvalidRequestBody).because(reason);
    let bytes = tokio::time::timeout(BODY_TIMEOUT, body.to_bytes_limited(REQUEST_BYTES_MAX))
        .await
        .map_err(|_| invalid("The request body did not arrive in time.".to_owned()))?
        .map_err(|_| Code::RequestBodyTooLarge)?
        .map_err(|error| invalid(error.to_string()))?;

    let parsed = web::block(move || serde_json::from_slice(&bytes)).await;
    parsed.map_err(|_| Code::InternalError)?.map_err(|error| invalid(error.to_string()))
}

/// Checks the request, and returns whether its job gets a recipe.
async fn admit(api: &BatchApi, request: &PlanRequest) -> Result<bool, Error> {
    let submission = &request.submission;
    // The pages of a submission are checked later, but only valid ranges can be split into pages.
    if let SubmissionTasks::Numbers { ranges, .. } = &submission.tasks
        && ranges.iter().any(|range| {
            range.step == 0 || range.first > range.last || range.last > u64::from(u32::MAX)
        })
    {
        return Ok(false);
    }
    if submission.resumes.is_some() {
        return Err(Error::property("resumes", "", "A plan needs the id of the job itself."));
    }

    stored::admit(api, submission, None).await?;
    Ok(submission.tasks.count() <= RECIPE_TASKS_MAX)
}

/// Plans a submission, and changes nothing. Returns `None` for a job that gets no recipe.
pub async fn plan(
    api: &BatchApi,
    files: &FileStorage,
    caller: &BatchCaller,
    request: PlanRequest,
) -> Result<Option<SubmissionPlan>, Error> {
    if !admit(api, &request).await? {
        return Ok(None);
    }
    let (mut plan, submission) =
        read_stages(&api.engine, files, caller, move |reader| decide(reader, request)).await?;

    // Nothing may be deleted for a submission that is then refused.
    let is_refused = !plan.check.problems.is_empty();
    let deletes = plan.abandoned_tasks > 0 || !plan.in_the_way.is_empty() || has_moves(&plan);
    if !is_refused && (submission.dry_run || deletes) {
        let set_aside = plan.moves.iter().flat_map(|moves| moves.names(MoveKind::SetAside));
        let pruned: BTreeSet<&str> =
            plan.in_the_way.iter().map(|file| &*file.name).chain(set_aside).collect();
        let is_dry_run = submission.dry_run;
        for page in (Submission { dry_run: true, ..submission }).into_requests() {
            match super::submit_over(api, caller, &page, None, &pruned).await {
                Ok(receipt) => plan.unmatched_inputs.extend(receipt.unmatched_inputs),
                // Scripts preview a stage before its inputs and earlier jobs exist.
                Err(error) if is_dry_run => {
                    plan.warnings.push(format!("the job would be refused now. {}", error.text()));
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(Some(plan))
}

fn has_moves(plan: &SubmissionPlan) -> bool {
    plan.moves.as_ref().is_some_and(|planned| !planned.moves.is_empty())
}

/// Returns the plan, and the submission that the client will send.
fn decide(
    reader: &StageReader<'_>,
    mut request: PlanRequest,
) -> Result<(SubmissionPlan, Submission), Error> {
    let draft = draft_recipe::build(reader, &request)?;
    let stage = &draft.stage;
    let verdict = &stage.verdict();
    let mut plan = SubmissionPlan {
        is_narrowed: stage.recipe.job.is_narrowed,
        kept_digest: draft.kept_digest,
        result_files: verdict.files.len() as u64,
        foreign_files: stage.results.foreign_files,
        ..SubmissionPlan::default()
    };

    if request.is_table {
        plan.row_values = stage.recipe.selected().map(|task| task.value).collect();
        plan.identify_rows(&mut request.submission);
    }
    if request.resumes {
        plan_resume(reader, &request, stage, verdict, &mut plan)?;
    }
    if let Some(resume) = &mut plan.resume {
        plan.moves = moves::plan(reader, &request, &draft, verdict, resume);
        plan.notes.extend(changed_inputs::describe(&reader.storage, stage, resume));
    }

    let is_make = request.local.origin.is_some();
    compare_with_earlier_recipe(reader, &draft, is_make, &mut plan);
    if request.resumes {
        plan.notes.extend(describe_other_folder(reader, &stage.recipe, is_make));
    }

    if let Some(origin) = &request.local.origin {
        match name_claim::find(reader, &draft, verdict, origin) {
            Ok(claim) => plan.name_claim = claim,
            Err(problem) => {
                plan.check.problems.push(problem);
                let submission = plan.apply(request);
                return Ok((plan, submission));
            }
        }
    }

    let prunes = request.prunes;
    let reports_later = request.waits && !request.submission.dry_run;
    let submission = plan.apply(request);
    plan.task_divisions = division::assign(&stage.recipe, plan.resume.as_ref(), &submission);
    plan.warnings.extend(check_pairs(reader, &submission)?);
    plan.warnings.extend(name_skipped_jobs(reader, &stage.recipe));
    plan.notes.extend(name_awaited_plain_job(reader, &submission));

    // The check at the end of `lote make` finds the same problems.
    let changes_nothing = plan.recipe_serial.is_some() && plan.abandoned_tasks == 0 && !prunes;
    if is_make && reports_later && submission.tasks.count() == 0 && changes_nothing {
        return Ok((plan, submission));
    }

    let awaited = AwaitedJobs::of(&submission.start);
    let earlier = EarlierStages::judge_strictly(reader, stage, awaited);
    let is_earlier_stage_incomplete = earlier.is_incomplete;
    if !is_make && earlier.check.problems.is_empty() {
        plan.notes.extend(earlier.note);
    }
    plan.check = earlier.check;
    plan.check.problems.splice(..0, own_problems(reader, &draft, is_make));
    if submission.tasks.count() > 0 {
        plan.notes.extend(verdict.old_start_node.map(old_start_advice));
    }

    let sets_aside = plan.moves.is_some();
    if prunes && !sets_aside && !is_earlier_stage_incomplete {
        obsolete::clear_the_way(reader, stage, verdict, &submission, &mut plan)?;
    }
    if !reports_later {
        let unfinished = &verdict.due.iter().map(|(task, _)| task.value).collect();
        let report = StageReport { job: &stage.recipe.job, verdict, unfinished };
        let other_division = division::foresee_problem(&stage.recipe, &plan.task_divisions);
        let mut problems = Vec::from_iter(report.problems().into_iter().chain(other_division));
        if !prunes {
            problems.extend(report.leftover_problems());
        }
        let remains = |problem: &StageProblem| !(sets_aside && problem.cause.is_leftover());
        plan.warnings.extend(problems.into_iter().filter(remains).map(String::from));

        if prunes && is_earlier_stage_incomplete {
            let obstacle = PruneObstacle::EarlierStage;
            plan.warnings.push(format!("--prune would delete nothing, because {obstacle}"));
        } else if prunes {
            let prunable = verdict.files.iter().filter(|judged| is_prunable(judged));
            plan.prunable = prunable.map(|judged| judged.file.name.clone()).collect();
        }
    }
    Ok((plan, submission))
}

/// The problems of the job itself that forbid its submission. Only `lote make` needs a folder that
/// it shares with no other job.
fn own_problems(reader: &StageReader<'_>, draft: &DraftRecipe, is_make: bool) -> Vec<Problem> {
    let stage = &draft.stage;
    if !is_make {
        let collision = collisions::problem(&reader.storage, &stage.recipe);
        return Vec::from_iter(collision.map(|problem| problem.to_value()));
    }

    let mut problems = setup_problems(reader, stage);
    if matches!(draft.earlier, Ok(None)) {
        problems.extend(find_outer_stage(reader, stage));
    }
    problems
}

/// A plain job has no recipe, so the check of earlier stages ends before it.
fn name_awaited_plain_job(reader: &StageReader<'_>, submission: &Submission) -> Option<String> {
    reader.storage.engine.read(|cluster| {
        let mut awaited = submission.start.after.iter().filter_map(|dependency| {
            draft_recipe::find_dependency(cluster, reader.storage.account, dependency)
        });
        let job = awaited.find(|job| job.spec.stored.is_none())?;
        Some(format!(
            "job `{}` has no `lote:` paths, so Lote does not check whether its results are current",
            job.id
        ))
    })
}

fn plan_resume(
    reader: &StageReader<'_>,
    request: &PlanRequest,
    stage: &Stage,
    verdict: &Verdict<'_>,
    plan: &mut SubmissionPlan,
) -> Result<(), Error> {
    let submission = &request.submission;
    let fingerprints = &fingerprints_to_keep(&stage.recipe.tasks, &stage.inputs, verdict);
    let evidence = JobEvidence { fingerprints, results: &stage.results.index, tasks: &[] };
    let mut resume = ResumePlan::decide(submission, evidence)?;

    // The job's tasks take time to read, and add nothing if all have succeeded and none is due.
    if request.next_run.is_some() && (resume.to_run() > 0 || !reader.has_succeeded(&submission.id))
    {
        let tasks = &task_rows(reader, &submission.id)?;
        resume = ResumePlan::decide(submission, JobEvidence { tasks, ..evidence })?;
        plan.abandoned_tasks = abandoned_tasks(submission, tasks).len() as u64;
    }

    plan.resume = Some(resume);
    Ok(())
}

/// A narrowed resume does not restart the jobs that were skipped because this job had failed, since
/// they would work on partial results.
fn name_skipped_jobs(reader: &StageReader<'_>, recipe: &Recipe) -> Vec<String> {
    if !recipe.job.is_narrowed {
        return Vec::new();
    }

    let id = &recipe.job.id;
    reader.storage.engine.read(|cluster| {
        let job = recipes::find_job_of(cluster, reader.storage.account, recipe);
        let followers = job.map(|job| cluster.skipped_followers(job.key)).unwrap_or_default();
        let is_own = |run: &&JobRecord| run.is_skipped() && run.spec.owner() == recipe.owner;

        let skipped = followers.into_iter().filter(is_own).take(SKIPPED_JOBS_SHOWN_MAX);
        let first_runs = skipped.map(|run| cluster.job(run.first_run()).unwrap_or(run));
        let describe = |job: &JobRecord| {
            format!(
                "job `{0}` stays skipped, because this resume leaves out unfinished tasks of job \
                 `{id}`; to run it without their results, run `lote retry {0}` when `{id}` has \
                 finished",
                job.id
            )
        };
        first_runs.map(describe).collect()
    })
}

fn task_rows(reader: &StageReader<'_>, job: &str) -> Result<Vec<TaskView>, Error> {
    let mut tasks = Vec::new();
    let mut after = None;
    loop {
        let engine = reader.storage.engine;
        let page = task_views::table_page(engine, reader.caller, job, after)?;
        tasks.extend(page.tasks);
        after = page.next;
        if after.is_none() {
            return Ok(tasks);
        }
    }
}

fn compare_with_earlier_recipe(
    reader: &StageReader<'_>,
    draft: &DraftRecipe,
    is_make: bool,
    plan: &mut SubmissionPlan,
) {
    if let Err(error) = &draft.earlier {
        plan.warnings.push(format!(
            "the job's last recipe could not be read ({error}), so Lote has forgotten which tasks \
             earlier submissions had"
        ));
    }
    let (Ok(Some(earlier)), Some(resume)) = (&draft.earlier, &plan.resume) else { return };
    let recipe = &draft.stage.recipe;

    let latest_run = reader
        .storage
        .engine
        .read(|cluster| retries::parts(cluster, earlier.job).next_back().map(|run| run.key));
    if resume.to_run() == 0
        && !has_moves(plan)
        && latest_run == Some(earlier.run)
        && earlier.recipe == *recipe
    {
        plan.recipe_serial = Some(earlier.serial);
    }
    if resume.reasons.contains(&Some(RunReason::CommandChanged)) {
        let program = if is_make { find_changed_program(&earlier.recipe, recipe) } else { None };
        plan.notes.extend(describe_change(&earlier.recipe, recipe, program));
    }
}

/// Notices that the resumed job has stored its results elsewhere, as it has if another project
/// uses the same id.
fn describe_other_folder(
    reader: &StageReader<'_>,
    recipe: &Recipe,
    is_make: bool,
) -> Option<String> {
    let id = &recipe.job.id;
    let earlier_folder = reader.storage.engine.read(|cluster| {
        let job = cluster.job_by_id(reader.caller.account, &JobId::new(id).ok()?)?;
        let last_part = retries::parts(cluster, job.key).next_back()?;
        let folder = last_part.spec.stored.as_ref()?.results.clone()?;
        reader.caller.may_read(cluster, last_part.id.as_str()).then_some(folder)
    })?;

    let folder = recipe.job.results.as_ref().filter(|folder| **folder != earlier_folder)?;
    let name = if is_make { "name" } else { "--id" };
    Some(format!(
        "the job `{id}` already exists, and last stored its results in {earlier_folder}, not in \
         {folder}; if that was another project, give this job another {name}"
    ))
}

fn find_changed_program<'r>(old: &Recipe, new: &'r Recipe) -> Option<&'r str> {
    let (path, _) = new.programs.iter().chain(&new.system_programs).find(|(path, checksum)| {
        let recorded = old.programs.get(*path).or_else(|| old.system_programs.get(*path));
        recorded.is_some_and(|recorded| recorded != *checksum)
    })?;
    Some(path)
}

/// Says which part of the tasks' commands has changed since the last submission.
fn describe_change(old: &Recipe, new: &Recipe, program: Option<&str>) -> Option<String> {
    if old.job.observation.is_none() && new.job.observation.is_some() {
        return Some(
            "the tasks run once more, so that Lote can observe which files they read; \
             --no-observe keeps the results that were made without that"
                .to_owned(),
        );
    }

    let is_observed = new.job.observation.is_some();
    let names: BTreeSet<&String> = old.sent_files.keys().chain(new.sent_files.keys()).collect();
    let has_changed = |name: &&String| old.sent_files.get(*name) != new.sent_files.get(*name);
    let changed: Vec<&str> = names.into_iter().filter(has_changed).map(String::as_str).collect();

    let change = if !changed.is_empty() {
        let shown = changed[..changed.len().min(CHANGED_FILES_SHOWN_MAX)].join("`, `");
        format!("{} of the files that are sent with the job, such as `{shown}`", changed.len())
    } else if old.job.command != new.job.command {
        "the command".to_owned()
    } else if old.job.patterns != new.job.patterns {
        "--store".to_owned()
    } else if old.job.observation.is_some() && !is_observed {
        "--no-observe or --image".to_owned()
    } else if is_observed && old.job.project != new.job.project {
        "--with".to_owned()
    } else if is_observed && old.job.digest != new.job.digest {
        "a variable of --env or --env-file".to_owned()
    } else if old.job.project != new.job.project {
        "a file in the folders of --with, or the active virtualenv or conda environment; list \
         files that do not affect the results in .loteignore"
            .to_owned()
    } else if let Some(program) = program {
        format!("the program `{program}`")
    } else if old.job.digest != new.job.digest {
        "a variable, or a program on your machine that the command names".to_owned()
    } else {
        let old_names: BTreeMap<_, _> = old.tasks.iter().map(|t| (t.value, &t.name)).collect();
        new.selected().find_map(|task| {
            let old_name = old_names.get(&task.value).filter(|name| ***name != task.name)?;
            Some(format!("the cells of rows, such as `{old_name}`, which is now `{}`", task.name))
        })?
    };
    Some(format!("changed since the last submission: {change}"))
}

/// Refuses an `--after JOB:each` that would pair different rows, or returns warnings about it.
fn check_pairs(reader: &StageReader<'_>, submission: &Submission) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    let SubmissionTasks::List { first, entries } = &submission.tasks else { return Ok(warnings) };
    let waiting = Vec::from_iter((*first..).zip(entries.iter().map(|entry| entry.name.as_str())));

    for dependency in submission.start.after.iter().filter(|on| on.until == DependencyEvent::Each) {
        let readable_job = reader.storage.engine.read(|cluster| {
            let job = draft_recipe::awaited_job(cluster, reader.storage.account, dependency)?;
            reader.caller.may_read(cluster, job.id.as_str()).then(|| job.id.to_string())
        });
        let Some(job) = readable_job else { continue };

        let tasks = task_rows(reader, &job)?;
        let awaited: Vec<_> = tasks
            .iter()
            .filter_map(|task| Some((task.id.parse().ok()?, task.input.as_deref()?)))
            .collect();
        let Some(mismatch) = pairing::first_mismatch(&waiting, &awaited) else { continue };

        let message = format!(
            "`{}` is task {} of job `{job}`, but task {} of this job, so `--after {job}:each` \
             would pair different rows; write `--after {job}`.",
            mismatch.row, mismatch.awaited_number, mismatch.number
        );
        if mismatch.has_all_rows && !submission.dry_run {
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(message));
        }
        warnings.push(message);
    }
    Ok(warnings)
}

/// Saves the recipe of an accepted submission, and returns its serial. Returns `None` if the job's
/// latest submission is another one.
pub async fn save_recipe(
    api: &BatchApi,
    files: &FileStorage,
    caller: &BatchCaller,
    request: PlanRequest,
) -> Result<Option<u64>, Error> {
    if !admit(api, &request).await? {
        return Ok(None);
    }

    let run = request.next_run.as_ref().unwrap_or(&request.submission.id).clone();
    let build =
        move |reader: &StageReader<'_>| Ok(draft_recipe::build(reader, &request)?.stage.recipe);
    let mut recipe = read_stages(&api.engine, files, caller, build).await?;
    if let Some(folder) = &recipe.job.results {
        api.engine.read(|cluster| {
            results_container::check_container_access(cluster, caller, &folder.container)
        })?;
    }

    let find_runs = |cluster: &Cluster| {
        let job = recipes::find_job(cluster, caller.account, &recipe.job.id)?;
        let latest = retries::parts(cluster, job.key).next_back()?;
        // A resume that changes nothing has no run of its own.
        let own_run = recipes::find_job(cluster, caller.account, &run).unwrap_or(latest);
        let accepted = latest.spec.stored.as_deref()?;

        // Files may have changed since the plan.
        recipe.job.is_narrowed = accepted.is_narrowed;
        let is_own = latest.spec.owner() == recipe.owner && accepted.without_trees() == recipe.job;
        (is_own && own_run.key == latest.key).then_some((job.key, latest.key))
    };
    let Some((job, run)) = api.engine.read(find_runs) else { return Ok(None) };

    let saved = SavedRecipe { job, run, recipe, serial: 0 };
    recipes::save(&api.engine, files, caller.account, saved).await.map(Some)
}
