//! Keeps `lote make` in one project from replacing the results that another project has made under
//! the same name. Blocks.

use super::draft_recipe::DraftRecipe;
use crate::api::retries;
use crate::stored_jobs::recipes;
use crate::stored_jobs::stage::StageReader;
use lote_api::stored_jobs::local_facts::StageOrigin;
use lote_api::stored_jobs::problems::{NameClaim, Problem, ProblemKind};
use lote_api::stored_jobs::recipe::{Recipe, StageId};
use lote_api::stored_jobs::state::{Finding, Verdict};

/// Returns `None` unless the job exists, and was made from another place than `here`.
pub(super) fn find(
    reader: &StageReader<'_>,
    draft: &DraftRecipe,
    verdict: &Verdict<'_>,
    here: &StageOrigin,
) -> Option<NameClaim> {
    let storage = &reader.storage;
    let recipe = &draft.stage.recipe;
    let (job, last_stage) = storage.engine.read(|cluster| {
        let job = recipes::find_job_of(cluster, storage.account, recipe)?;
        let stored = retries::parts(cluster, job.key).next_back()?.spec.stored.as_deref()?;
        Some((job.key, StageId::of(stored)))
    })?;

    let of_other_folder;
    let saved = if last_stage.folder == recipe.job.results {
        draft.earlier.as_ref().ok()?.as_ref()?
    } else {
        of_other_folder = recipes::load(storage, reader.chunks, &last_stage).ok()??;
        &of_other_folder
    };

    let origin = saved.recipe.origin.as_ref()?;
    if saved.job != job || origin == here {
        return None;
    }
    let conflict = find_conflict(&saved.recipe, recipe, verdict, here);
    Some(NameClaim { origin: origin.clone(), conflict })
}

/// `verdict` judges the existing results by the new recipe.
fn find_conflict(
    old: &Recipe,
    new: &Recipe,
    verdict: &Verdict<'_>,
    here: &StageOrigin,
) -> Option<Problem> {
    let StageOrigin { machine, folder } = old.origin.as_ref()?;
    let job = &new.job.id;
    let problem = |difference: &str| Problem {
        kind: ProblemKind::NameInUse,
        job: job.clone(),
        count: 1,
        example: None,
        message: format!("job `{job}` was made from `{folder}` on {machine}, {difference}"),
        remedy: format!(
            "if that is another project, choose another name. Otherwise run this, which keeps the \
             results, and repeat your command:\n  lote job delete {job}"
        ),
    };

    if old.job.results != new.job.results {
        return Some(problem("with another --store-in"));
    }
    // Programs and variables rightly differ between machines, and the folder cannot be looked for.
    if *machine != here.machine {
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
