//! Finds the tasks that a resume keeps, although they had another share of the work than a fresh
//! run would give them. No fingerprint covers Slurm's array variables, so the recipe records what
//! each task was told. A task for which nothing is recorded is trusted. Pure.

use super::problem::{Cause, StageProblem};
use super::report::first_and_count;
use lote_api::job_control::submission::Submission;
use lote_api::stored_jobs::local_facts::Division;
use lote_api::stored_jobs::recipe::Recipe;
use lote_api::stored_jobs::resume::ResumePlan;
use lote_types::model::files::result_stamp::{Digest, DigestHasher};

/// The number of digits of the value that Lote suggests for `LOTE_DIVISION`.
const VALUE_DIGITS: usize = 8;

fn share_of(division: Division, number: u64) -> Digest {
    let number = if division.uses_list_numbers { number } else { 0 };
    DigestHasher::default().add_digest(division.bounds).add(number.to_le_bytes()).finish()
}

/// The `division` of each selected task after a submission. `selected` has only the tasks that run.
pub(crate) fn assign(
    recipe: &Recipe,
    resume: Option<&ResumePlan>,
    selected: &Submission,
) -> Vec<Digest> {
    let Some(division) = recipe.division else { return Vec::new() };
    let resumed_ids = selected.resumes.iter().flat_map(|resumed| &resumed.ids);
    let mut numbers = resumed_ids.copied().chain(1..);

    let shares = recipe.selected().enumerate().map(|(index, task)| {
        let position = index as u64 + 1;
        if resume.is_none_or(|resume| resume.reasons[index].is_some()) {
            share_of(division, numbers.next().unwrap_or(position))
        } else {
            task.division.unwrap_or(share_of(division, position))
        }
    });
    shares.collect()
}

/// Judges a saved recipe.
pub(crate) fn problem(recipe: &Recipe) -> Option<StageProblem> {
    find(recipe, recipe.selected().map(|task| task.division))
}

/// Whether the task with this value had another share than a fresh run would give it.
pub(crate) fn has_other_share(recipe: &Recipe, value: Digest) -> bool {
    let Some(division) = recipe.division else { return false };
    let found = (1..).zip(recipe.selected()).find(|(_, task)| task.value == value);
    found.is_some_and(|(position, task)| is_other_share(division, position, task.division))
}

fn is_other_share(division: Division, position: u64, share: Option<Digest>) -> bool {
    share.is_some_and(|share| share != share_of(division, position))
}

/// Judges the recipe of a submission by the result of [`assign`].
pub(crate) fn foresee_problem(recipe: &Recipe, shares: &[Digest]) -> Option<StageProblem> {
    find(recipe, shares.iter().copied().map(Some))
}

fn find(recipe: &Recipe, shares: impl Iterator<Item = Option<Digest>>) -> Option<StageProblem> {
    let division = recipe.division?;
    let tasks = (1..).zip(recipe.selected()).zip(shares);
    let differing =
        tasks.filter(|((position, _), share)| is_other_share(division, *position, *share));
    let (((_, task), _), count) = first_and_count(differing)?;

    // The job's digest covers the variable, so the next suggestion differs from this one.
    let mut fresh_value = Digest::of([recipe.job.digest.to_string()]).to_string();
    fresh_value.truncate(VALUE_DIGITS);
    let cause = Cause::OtherDivision {
        count,
        task: task.name.clone(),
        uses_list_numbers: division.uses_list_numbers,
        fresh_value,
    };
    Some(StageProblem::new(&recipe.job.id, cause))
}
