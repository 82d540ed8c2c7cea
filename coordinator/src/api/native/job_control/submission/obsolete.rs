//! Lists the results that `--prune` may delete, by the rules of [`lote_api::stored_jobs::pruning`].

use super::specs::SubmissionSpecs;
use super::stored;
use crate::api::batch::{BatchApi, BatchCaller, SignedJson};
use crate::api::error::Error;
use crate::chunks::storage::FileStorage;
use crate::stored_jobs::earlier_stages::EarlierStages;
use crate::stored_jobs::stage::{Stage, StageReader, read_stages};
use actix_web::web;
use lote_api::stored_jobs::pruning::{
    ObsoleteFile, PruneConditions, PruneObstacle, PrunePlan, PruneRequest, find_in_the_way,
    is_prunable,
};
use lote_api::stored_jobs::state::{JudgedFile, Verdict};
use lote_api::submission::Submission;
use lote_core::state::reply::RecordVersion;
use lote_types::model::Timestamp;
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

/// The files to delete after the job has ended.
fn plan(reader: &StageReader<'_>, request: &PruneRequest) -> PrunePlan {
    // The job's summary gives the reason.
    let Ok(stage) = reader.load(&request.stage) else {
        return PrunePlan::Refuse(PruneObstacle::Unchecked);
    };
    let verdict = stage.verdict();
    let prunable = verdict.files.iter().filter(|judged| is_prunable(judged));
    let files: Vec<ObsoleteFile> = prunable.map(obsolete_file).collect();

    if !files.is_empty() {
        let conditions = PruneConditions {
            is_latest_submission: stage.serial == request.recipe_serial,
            has_succeeded: reader.has_succeeded(&request.stage.job),
            are_earlier_stages_complete: !EarlierStages::judge(reader, &stage, true).is_incomplete,
        };
        if let Some(obstacle) = conditions.obstacle() {
            return PrunePlan::Refuse(obstacle);
        }
    }
    PrunePlan::Delete { kept: (verdict.files.len() - files.len()) as u64, files }
}

/// The files to delete before the tasks of `submission` can run.
pub(super) fn in_the_way(
    reader: &StageReader<'_>,
    stage: &Stage,
    verdict: &Verdict<'_>,
    submission: &Submission,
) -> Result<Vec<ObsoleteFile>, Error> {
    if !verdict.files.iter().any(is_prunable) {
        return Ok(Vec::new());
    }

    let recipe = &stage.recipe;
    let principal = reader.storage.engine.read(|cluster| reader.caller.who(cluster));
    let mut named = BTreeSet::new();
    for page in submission.clone().into_pages() {
        let specs = SubmissionSpecs::new(&page, &principal, None)?;
        named.extend(stored::find_conflicts(&reader.storage, &specs, &recipe.job).into_keys());
    }

    let files = find_in_the_way(verdict, &recipe.tasks, recipe.has_patterns_per_task(), &named);
    Ok(files.into_iter().map(obsolete_file).collect())
}

fn obsolete_file(judged: &JudgedFile<'_>) -> ObsoleteFile {
    let version = RecordVersion { etag: judged.file.serial, modified: Timestamp(0) };
    ObsoleteFile { name: judged.file.name.clone(), etag: version.etag_text() }
}
