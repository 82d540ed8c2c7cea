//! Plans and performs the moves of [`lote_api::stored_jobs::aside`].

use super::draft_recipe::DraftRecipe;
use super::obsolete;
use crate::api::batch::{BatchApi, BatchCaller, SignedJson};
use crate::api::error::{Code, Error};
use crate::api::native::file_storage::results_container;
use crate::api::retries::{self, RerunKind};
use crate::chunks::storage::FileStorage;
use crate::stored_jobs::aside::AsideFolder;
use crate::stored_jobs::recipes;
use crate::stored_jobs::stage::StageReader;
use actix_web::web;
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::stored_jobs::aside::{
    MOVES_MAX, MoveEvidence, MoveKind, MovePlan, MoveRequest, ResultMove, named_results, plan_moves,
};
use lote_api::stored_jobs::plan::PlanRequest;
use lote_api::stored_jobs::recipe::{Recipe, StageId};
use lote_api::stored_jobs::results::ResultIndex;
use lote_api::stored_jobs::resume::ResumePlan;
use lote_api::stored_jobs::state::Verdict;
use lote_core::state::blobs::BlobAction;
use lote_core::state::{Action, Cluster, Precondition, RefusalCode};
use lote_types::model::AccountId;
use lote_types::model::files::result_stamp::STAMP_METADATA;
use std::collections::BTreeSet;

/// Moves that are proposed together share the syncs of the log.
const CONCURRENT_MOVES_MAX: usize = 128;

/// Returns `None` unless the submission sets results aside. Blocks.
pub(super) fn plan(
    reader: &StageReader<'_>,
    request: &PlanRequest,
    draft: &DraftRecipe,
    verdict: &Verdict<'_>,
    resume: &mut ResumePlan,
) -> Option<MovePlan> {
    let aside_files = draft.aside_files.as_ref()?;
    let stage = &draft.stage;
    let recipe = &stage.recipe;
    let aside = AsideFolder::of(&StageId::of(&recipe.job), reader.caller.person.as_ref())?;

    // Only unsuccessful tasks explain an empty folder. Otherwise the user has deleted the results.
    let is_emptied = verdict.files.is_empty()
        && (request.next_run.is_none() || reader.has_successful_task(&recipe.job.id));
    let newest = newest_serial(aside_files);
    let mut cutoff = recipe.aside.as_ref()?.cutoff;
    if is_emptied {
        cutoff = cutoff.max(newest.unwrap_or(0));
    }

    // No stamp says which share of the work a task had.
    let mut returnable = if newest.is_some() && recipe.division.is_none() {
        aside.read_returnable(reader, cutoff)
    } else {
        ResultIndex::default()
    };
    if let Some(outdated) = &stage.outdated_lists {
        returnable.mark_changed_reads(outdated);
    }
    let unconfirmed = if request.prunes {
        obsolete::list_unconfirmed(reader, stage, verdict)
    } else {
        BTreeSet::new()
    };

    let evidence = MoveEvidence {
        tasks: &recipe.tasks,
        inputs: &stage.inputs,
        verdict,
        present: &stage.results.index,
        returnable: &returnable,
        named: &named_results(&request.submission),
        unconfirmed: &unconfirmed,
        frees_names: request.local.frees_names,
    };
    Some(MovePlan { has_files_aside: newest.is_some(), cutoff, ..plan_moves(evidence, resume) })
}

/// For a submission that moves nothing. It may refill a stage whose results the user has deleted,
/// which `lote make` could then no longer see. So what is set aside now never comes back. Blocks.
pub(super) fn forbid_returns(reader: &StageReader<'_>, recipe: &mut Recipe) {
    let folder = AsideFolder::of(&StageId::of(&recipe.job), reader.caller.person.as_ref());
    if let (Some(aside), Some(folder)) = (&mut recipe.aside, folder) {
        aside.cutoff = aside.cutoff.max(newest_serial(&folder.read(reader).index).unwrap_or(0));
    }
}

fn newest_serial(files: &ResultIndex) -> Option<u64> {
    files.iter().flat_map(|(_, task)| task.all()).map(|file| file.serial).max()
}

pub(super) async fn post(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
    SignedJson(request): SignedJson<MoveRequest>,
) -> Result<(), Error> {
    if request.moves.len() > MOVES_MAX {
        return Err(Error::property("moves", "", format!("it can have at most {MOVES_MAX} items")));
    }
    let aside =
        AsideFolder::of(&request.stage, caller.person.as_ref()).ok_or(Error::missing("folder"))?;

    api.engine.linearize().await?;
    api.engine.read(|cluster| check_not_resubmitted(cluster, caller.account, &request))?;
    results_container::check_existing(&api, &caller, &aside.results.container)?;
    results_container::open_private(&api, &caller, &aside.folder.container).await?;

    // The guard protects a file's chunks between the reading of its record and the new record.
    let _hold = files.chunks.hold();
    let moves = request.moves.iter().map(|planned| perform(&api, caller.account, &aside, planned));
    stream::iter(moves).buffer_unordered(CONCURRENT_MOVES_MAX).try_collect().await
}

fn check_not_resubmitted(
    cluster: &Cluster,
    account: AccountId,
    request: &MoveRequest,
) -> Result<(), Error> {
    let job = recipes::find_job(cluster, account, &request.stage.job);
    let next_run = job.map(|job| retries::next_run_id(cluster, job, RerunKind::Resume));
    if next_run.transpose()?.map(|run| run.to_string()) == request.next_run {
        return Ok(());
    }

    Err(Error::new(Code::OperationInvalidForCurrentState).because(format!(
        "Another command has just submitted or deleted the job `{}`; run your command again.",
        request.stage.job
    )))
}

/// The content has its copies already, so the records are proposed without replicating it.
async fn perform(
    api: &BatchApi,
    account: AccountId,
    aside: &AsideFolder,
    planned: &ResultMove,
) -> Result<(), Error> {
    let actions = api.engine.read(|cluster| build_actions(cluster, account, aside, planned));
    for action in actions.into_iter().flatten() {
        let Err(refusal) = api.engine.propose(account, Action::Blob(Box::new(action))).await?
        else {
            continue;
        };

        // The check at the end of `lote make` reports a file that is not where it should be.
        return match refusal.code {
            RefusalCode::BlobAlreadyExists
            | RefusalCode::BlobNotFound
            | RefusalCode::ConditionNotMet => Ok(()),
            _ => Err(refusal.into()),
        };
    }
    Ok(())
}

/// The second action may be proposed only if the first has succeeded. Returns `None` if the file
/// has moved or changed.
fn build_actions(
    cluster: &Cluster,
    account: AccountId,
    aside: &AsideFolder,
    planned: &ResultMove,
) -> Option<[BlobAction; 2]> {
    let in_stage = (aside.results.container.clone(), planned.name.clone());
    let set_aside = (aside.folder.container.clone(), aside.blob_name(planned.run, &planned.name));
    let comes_back = planned.kind == MoveKind::BringBack;
    let ((from_container, from_name), (container, blob)) =
        if comes_back { (set_aside, in_stage) } else { (in_stage, set_aside) };

    let source = cluster.blobs().blob(account, &from_container, &from_name).ok()?;
    if source.version.etag != planned.serial || !aside.is_own_result(&planned.name, source) {
        return None;
    }

    let mut metadata = source.metadata.to_vec();
    if planned.kind == MoveKind::Withdraw {
        metadata.retain(|(name, _)| name != STAMP_METADATA);
    }
    // A file that is set aside replaces only its own copy, which an interrupted move has left.
    let if_none_match = comes_back.then(|| vec!["*".to_owned()]);
    let put = BlobAction::Put {
        container,
        blob,
        condition: Precondition { if_none_match, ..Precondition::default() },
        content: source.content,
        headers: source.headers(),
        metadata,
        composed: None,
    };

    let if_match = Some(vec![source.version.etag_text()]);
    let delete = BlobAction::Delete {
        container: from_container,
        blob: from_name,
        condition: Precondition { if_match, ..Precondition::default() },
    };
    Some([put, delete])
}
