//! Lists the results that `--prune` may delete, by the rules of [`lote_api::stored_jobs::pruning`].

use super::specs::SubmissionSpecs;
use super::stored;
use crate::api::batch::{BatchApi, BatchCaller, SignedJson};
use crate::api::error::Error;
use crate::chunks::storage::FileStorage;
use crate::stored_jobs::aside::AsideFolder;
use crate::stored_jobs::earlier_stages::{EarlierStages, direct_stages};
use crate::stored_jobs::stage::{Stage, StageReader, read_stages};
use actix_web::web;
use lote_api::file_storage::job_files::count_files;
use lote_api::job_control::submission::Submission;
use lote_api::stored_jobs::aside::{
    AsideReport, MoveKind, MovePlan, ResultMove, find_replaced, find_unreplaced, is_leftover,
};
use lote_api::stored_jobs::plan::SubmissionPlan;
use lote_api::stored_jobs::pruning::{
    ObsoleteFile, PruneConditions, PruneObstacle, PrunePlan, PruneRequest, find_predecessors,
    find_unconfirmed, has_input_aside, is_prunable,
};
use lote_api::stored_jobs::recipe::StageId;
use lote_api::stored_jobs::results::ResultFile;
use lote_api::stored_jobs::state::{JudgedFile, Verdict};
use lote_core::state::reply::RecordVersion;
use lote_types::model::Timestamp;
use lote_types::parse::parallel_placeholders::placeholders;
use std::collections::BTreeSet;

pub(super) async fn post(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
    SignedJson(request): SignedJson<PruneRequest>,
) -> Result<PrunePlan, Error> {
    api.engine.linearize().await?;
    read_stages(&api.engine, &files, &caller, move |reader| Ok(plan(reader, &request))).await
}

pub(super) async fn post_aside(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
    SignedJson(request): SignedJson<PruneRequest>,
) -> Result<Option<AsideReport>, Error> {
    api.engine.linearize().await?;
    read_stages(&api.engine, &files, &caller, move |reader| Ok(judge_aside(reader, &request))).await
}

/// The files to delete after the job has ended.
fn plan(reader: &StageReader<'_>, request: &PruneRequest) -> PrunePlan {
    // The job's summary gives the reason.
    let Ok(stage) = reader.load(&request.stage) else {
        return PrunePlan::Refuse(PruneObstacle::Unchecked);
    };
    let verdict = stage.verdict();
    let prunable = verdict.files.iter().filter(|judged| is_prunable(judged));
    let files: Vec<ObsoleteFile> = prunable.map(obsolete_file).collect();

    let kept = (verdict.files.len() - files.len()) as u64;
    check_conditions(reader, &stage, request, files, kept)
}

/// Like [`plan`], for the results that `lote make` has set aside.
fn judge_aside(reader: &StageReader<'_>, request: &PruneRequest) -> Option<AsideReport> {
    let aside = AsideFolder::of(&request.stage, reader.caller.person.as_ref())?;
    let stage = reader.load(&request.stage).ok()?;
    let verdict = stage.verdict();

    let mut recipe = stage.recipe.clone();
    recipe.keep_listing(stage.recipe.tasks_aside());
    let stage_aside = reader.observe(recipe, aside.read(reader), stage.outdated_lists.as_ref())?;
    let verdict_aside = stage_aside.verdict();
    let to_delete = |file: &ResultFile| ObsoleteFile {
        name: aside.blob_name(file.stamp.run, &file.name),
        etag: etag_of(file),
    };

    let mut prunable = verdict_aside.files.clone();
    prunable.retain(|judged| !judged.is_selected() && is_prunable(judged));
    if !prunable.is_empty() {
        let inputs_aside = list_inputs_aside(reader, &stage);
        prunable.retain(|judged| !has_input_aside(judged, &inputs_aside));
    }
    let prunable = prunable.iter().map(|judged| to_delete(judged.file)).collect();

    // The tasks of a later submission may need the names.
    let is_latest = stage.serial == request.recipe_serial;
    let unreplaced = if is_latest { find_unreplaced(&verdict, &verdict_aside) } else { Vec::new() };
    let bring_back = |file| ResultMove::new(MoveKind::BringBack, file);
    let leftovers = verdict.files.iter().filter(|judged| is_latest && is_leftover(judged));
    let set_aside = |judged: &JudgedFile<'_>| ResultMove::new(MoveKind::SetAside, judged.file);

    let replaced = find_replaced(&verdict, &verdict_aside);
    let all_bytes: u64 = verdict_aside.files.iter().map(|judged| judged.file.bytes).sum();
    let replaced_bytes: u64 = replaced.iter().map(|file| file.bytes).sum();

    Some(AsideReport {
        kept_bytes: all_bytes.saturating_sub(replaced_bytes),
        leftovers: leftovers.map(set_aside).collect(),
        unreplaced: unreplaced.into_iter().map(bring_back).collect(),
        files: verdict_aside.files.len() as u64 + stage_aside.results.foreign_files,
        replaced: replaced.into_iter().map(to_delete).collect(),
        obsolete: check_conditions(reader, &stage, request, prunable, verdict.files.len() as u64),
        folder: aside.folder,
    })
}

/// See [`find_unconfirmed`].
pub(super) fn list_unconfirmed<'a>(
    reader: &StageReader<'_>,
    stage: &Stage,
    verdict: &Verdict<'a>,
) -> BTreeSet<&'a str> {
    if !verdict.files.iter().any(is_prunable) {
        return BTreeSet::new();
    }

    let recipe = &stage.recipe;
    let inputs_aside = list_inputs_aside(reader, stage);
    find_unconfirmed(verdict, &recipe.tasks, recipe.has_patterns_per_task(), &inputs_aside)
}

/// What the stages before this one have set aside, as `CONTAINER/NAME`.
fn list_inputs_aside(reader: &StageReader<'_>, stage: &Stage) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for earlier in direct_stages(reader, stage) {
        let Some(aside) = AsideFolder::of(&earlier, reader.caller.person.as_ref()) else {
            continue;
        };
        let results = aside.read(reader);
        let files = results.index.iter().flat_map(|(_, task)| task.all());
        paths.extend(files.map(|file| format!("{}/{}", aside.results.container, file.name)));
    }
    paths
}

fn check_conditions(
    reader: &StageReader<'_>,
    stage: &Stage,
    request: &PruneRequest,
    files: Vec<ObsoleteFile>,
    kept: u64,
) -> PrunePlan {
    if !files.is_empty() {
        let conditions = PruneConditions {
            is_latest_submission: stage.serial == request.recipe_serial,
            has_succeeded: reader.has_succeeded(&request.stage.job),
            are_earlier_stages_complete: !EarlierStages::judge(reader, stage, true).is_incomplete,
        };
        if let Some(obstacle) = conditions.obstacle() {
            return PrunePlan::Refuse(obstacle);
        }
    }
    PrunePlan::Delete { files, kept }
}

/// Lists the files to delete before the tasks of `submission` can run. Those that may be in the
/// way, but that only the user may delete, are set aside.
pub(super) fn clear_the_way(
    reader: &StageReader<'_>,
    stage: &Stage,
    verdict: &Verdict<'_>,
    submission: &Submission,
    plan: &mut SubmissionPlan,
) -> Result<(), Error> {
    if !verdict.files.iter().any(is_prunable) {
        return Ok(());
    }

    let recipe = &stage.recipe;
    let principal = reader.storage.engine.read(|cluster| reader.caller.who(cluster));
    let mut named = BTreeSet::new();
    for page in submission.clone().into_pages() {
        let specs = SubmissionSpecs::new(&page, &principal, None)?;
        named.extend(stored::find_conflicts(&reader.storage, &specs, &recipe.job).into_keys());
    }

    let files = find_predecessors(verdict, &recipe.tasks, recipe.has_patterns_per_task(), &named);
    plan.in_the_way = files.deletable.into_iter().map(obsolete_file).collect();

    // The tasks of one folder share a pattern such as `{//}/*.out`, so that foretells no conflict.
    let names_task = |pattern: &String| placeholders(pattern).any(|(text, _)| text != "{//}");
    if !recipe.job.patterns.iter().any(names_task) {
        return Ok(());
    }

    let aside = AsideFolder::of(&StageId::of(&recipe.job), reader.caller.person.as_ref());
    if let Some(aside) = aside.filter(|_| plan.check.problems.is_empty()) {
        set_aside(&aside, &files.unconfirmed, plan);
    }
    Ok(())
}

fn set_aside(aside: &AsideFolder, files: &[&JudgedFile<'_>], plan: &mut SubmissionPlan) {
    let Some(first) = files.first() else { return };
    plan.warnings.push(format!(
        "a new task has the same --store patterns as several tasks whose inputs are gone, so it \
         may need the names of their results, such as `{}`. These are most of the job's results, \
         so --prune does not delete them, but moves {} to `{}`",
        aside.results.path_of(&first.file.name),
        count_files(files.len() as u64),
        aside.folder
    ));

    // Only `lote make` keeps the records with which a result could come back.
    let withdraw = |judged: &&JudgedFile<'_>| ResultMove::new(MoveKind::Withdraw, judged.file);
    let moves = files.iter().map(withdraw).collect();
    plan.moves = Some(MovePlan { moves, ..MovePlan::default() });
}

fn obsolete_file(judged: &JudgedFile<'_>) -> ObsoleteFile {
    ObsoleteFile { name: judged.file.name.clone(), etag: etag_of(judged.file) }
}

fn etag_of(file: &ResultFile) -> String {
    RecordVersion { etag: file.serial, modified: Timestamp(0) }.etag_text()
}
