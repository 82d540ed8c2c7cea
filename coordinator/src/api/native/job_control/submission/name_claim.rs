//! Keeps `lote make` in one project from replacing the results that another project has made under
//! the same name. Blocks.

use super::draft_recipe::DraftRecipe;
use crate::api::retries;
use crate::stored_jobs::stage::StageReader;
use crate::stored_jobs::{StorageReader, recipes};
use lote_api::stored_jobs::local_facts::StageOrigin;
use lote_api::stored_jobs::problems::{NameClaim, Problem, ProblemKind};
use lote_api::stored_jobs::recipe::{Recipe, StageId};
use lote_api::stored_jobs::state::{Finding, Verdict};
use lote_types::model::JobKey;

/// Returns `None` unless the job exists, and was made from another place than `here`. Fails with
/// the problem to report if the job's recipe, which names that place, cannot be read.
pub(super) fn find(
    reader: &StageReader<'_>,
    draft: &DraftRecipe,
    verdict: &Verdict<'_>,
    here: &StageOrigin,
) -> Result<Option<NameClaim>, Problem> {
    let storage = &reader.storage;
    let recipe = &draft.stage.recipe;
    let Some((job, last_stage)) = find_last_stage(storage, &recipe.job.id) else { return Ok(None) };

    let of_other_folder;
    let loaded = if last_stage.folder == recipe.job.results {
        &draft.earlier
    } else {
        of_other_folder = recipes::load(storage, reader.chunks, &last_stage);
        &of_other_folder
    };
    let saved = loaded.as_ref().map_err(|error| unknown_origin(&recipe.job.id, error))?;

    Ok(saved.as_ref().filter(|saved| saved.job == job).and_then(|saved| {
        let origin = saved.recipe.origin.clone().filter(|origin| origin != here)?;
        Some(NameClaim { origin, conflict: find_conflict(&saved.recipe, recipe, verdict, here) })
    }))
}

/// The caller's job with this id, and the stage that it was last submitted for.
pub(super) fn find_last_stage(storage: &StorageReader<'_>, id: &str) -> Option<(JobKey, StageId)> {
    storage.engine.read(|cluster| {
        let job = recipes::find_job(cluster, storage.account, id)?;
        let stored = retries::parts(cluster, job.key).next_back()?.spec.stored.as_deref()?;
        (job.spec.owner() == storage.person).then(|| (job.key, StageId::of(stored)))
    })
}

fn unknown_origin(job: &str, error: &std::io::Error) -> Problem {
    Problem {
        kind: ProblemKind::Unknown,
        job: job.to_owned(),
        count: 1,
        example: None,
        message: format!(
            "the recipe of job `{job}` could not be read ({error}), so its results may be those \
             of another project"
        ),
        remedy: format!(
            "try again once `lote status` says OK. If the recipe is lost and the job belongs to \
             this project, run this, which keeps the results, and repeat your command:\n  lote job \
             delete {job}"
        ),
    }
}

/// `verdict` judges the existing results by the new recipe.
fn find_conflict(
    old: &Recipe,
    new: &Recipe,
    verdict: &Verdict<'_>,
    here: &StageOrigin,
) -> Option<Problem> {
    let origin = old.origin.as_ref()?;
    let problem = |difference: &str| Problem::name_in_use(&new.job.id, origin, difference);

    if old.job.results != new.job.results {
        return Some(problem("with another --store-in"));
    }
    // Programs and variables rightly differ between machines, and the folder cannot be looked for.
    if origin.machine != here.machine {
        let is_same = old.job.command == new.job.command
            && old.job.each == new.job.each
            && old.job.inputs == new.job.inputs;
        return (!is_same).then(|| problem("with another line or other inputs"));
    }

    let mut affected = verdict.files.iter().filter(|judged| judged.finding != Finding::Current);
    let example = new.job.results.as_ref()?.path_of(&affected.next()?.file.name);
    let difference = format!("and this command would replace or drop results such as `{example}`");
    Some(Problem {
        count: 1 + affected.count() as u64,
        example: Some(example),
        ..problem(&difference)
    })
}
