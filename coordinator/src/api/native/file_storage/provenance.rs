//! `/lote/storage/provenance/{path}`: how a stored file was made, and whether it is current.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use crate::chunks::storage::FileStorage;
use crate::stored_jobs::earlier_stages::EarlierStages;
use crate::stored_jobs::problem::{Cause, StageProblem};
use crate::stored_jobs::stage::{Stage, StageReader, Unchecked, input_paths, read_stages};
use crate::stored_jobs::{division, is_edited, recipes, stamp_of};
use actix_web::web;
use lote_api::routes;
use lote_api::stored_jobs::provenance::Provenance;
use lote_api::stored_jobs::state::{Finding, JudgedFile, ResultState};
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, split_path};

/// Registers the route; call this before registering any catch-all route.
pub(crate) fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::PROVENANCE, RouteAccess::May(Right::See), get);
}

async fn get(
    caller: BatchCaller,
    path: web::Path<String>,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
) -> Result<Provenance, Error> {
    find(&api, &files, &caller, path.into_inner()).await
}

/// `path` is `CONTAINER/NAME`.
pub async fn find(
    api: &BatchApi,
    files: &FileStorage,
    caller: &BatchCaller,
    path: String,
) -> Result<Provenance, Error> {
    api.engine.linearize().await?;
    read_stages(&api.engine, files, caller, move |reader| describe(reader, &path)).await
}

fn describe(reader: &StageReader<'_>, path: &str) -> Result<Provenance, Error> {
    let (container, name) = split_path(path);
    let found = reader.storage.blob(container, name, Clone::clone);
    let blob = found.ok_or_else(|| {
        Error::new(Code::ResourceNotFound).because(format!(
            "There is no file `{STORAGE_PREFIX}{path}` that you may read; `lote storage ls \
             {container}` lists the files."
        ))
    })?;

    let mut provenance = Provenance {
        path: format!("{STORAGE_PREFIX}{path}"),
        bytes: blob.content.length,
        modified: blob.version.modified.to_string(),
        state: ResultState::Foreign,
        reason: "no stored job made it".to_owned(),
        job: stamp_of(&blob).map(|stamp| stamp.task.job),
        task: None,
        inputs: None,
        versions: None,
        warnings: Vec::new(),
        notes: Vec::new(),
    };
    let Some(job) = provenance.job.clone() else { return Ok(provenance) };

    let id = recipes::stage_of(&reader.storage, &job, container, name).ok_or(Unchecked::NoRecipe);
    let stage = match id.and_then(|id| reader.load(&id)) {
        Ok(stage) => stage,
        Err(_) if is_edited(name, &blob) => return Ok(with_finding(provenance, Finding::Edited)),
        Err(reason) => {
            let reason = StageProblem::new(&job, Cause::Unchecked(reason)).to_string();
            return Ok(Provenance { state: ResultState::Unknown, reason, ..provenance });
        }
    };

    // The file may have been deleted in the meantime.
    let verdict = stage.verdict();
    let judged = verdict.files.iter().find(|judged| judged.file.name == name);
    let judged = judged.ok_or(Code::ResourceNotFound)?;
    provenance.task = judged.task.map(|task| task.name.clone());
    provenance.inputs = proven_inputs(reader, &stage, judged);
    provenance.versions = stage.versions(judged.file.stamp.task.fingerprint.versions).cloned();

    let earlier = EarlierStages::judge(reader, &stage, true);
    provenance.warnings.extend(division::problem(&stage.recipe).map(String::from));
    provenance.warnings.extend(earlier.warnings());
    provenance.notes.extend(earlier.note);
    provenance.notes.extend(
        stage.last_check.map(|time| {
            format!("the local files that its task has read were last checked at {time}")
        }),
    );

    if judged.finding == Finding::Current
        && division::has_other_share(&stage.recipe, judged.file.stamp.task.value)
    {
        let reason = "its task had another share of the work than a fresh run would give it";
        return Ok(Provenance {
            state: ResultState::Outdated,
            reason: reason.to_owned(),
            ..provenance
        });
    }
    Ok(with_finding(provenance, judged.finding))
}

fn with_finding(provenance: Provenance, finding: Finding) -> Provenance {
    Provenance { state: finding.state(), reason: finding.reason().to_owned(), ..provenance }
}

/// The task's inputs by the recipe, if the stamp confirms that the file was made from those paths.
fn proven_inputs(
    reader: &StageReader<'_>,
    stage: &Stage,
    judged: &JudgedFile<'_>,
) -> Option<Vec<String>> {
    let task = judged.task?;
    let paths = reader.hasher(&stage.recipe)?.hash_paths(&input_paths(task));
    let is_proven = match judged.extras.input_paths {
        Some(stamped) => stamped == paths,
        None => judged.finding == Finding::Current,
    };
    is_proven.then(|| task.inputs.iter().map(|input| InputPath::as_typed(input)).collect())
}
