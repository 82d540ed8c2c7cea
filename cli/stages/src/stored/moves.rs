//! The command's part in setting results aside ([`lote_api::stored_jobs::aside`]).

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::file_storage::job_files::{count_files, removal_line};
use lote_api::routes;
use lote_api::stored_jobs::StampsRequest;
use lote_api::stored_jobs::aside::{
    AsideReport, MOVES_MAX, MoveKind, MovePlan, MoveRequest, ResultMove,
};
use lote_api::stored_jobs::pruning::{PrunePlan, PruneRequest};
use lote_api::stored_jobs::recipe::StageId;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{BlobFingerprint, Client};
use lote_jobs::follow::pruning::{PruneOutcome, Pruning};
use lote_jobs::submit::resume::fetch_next_run;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::files::result_stamp::Digest;
use std::collections::BTreeSet;

const CONCURRENT_DELETIONS_MAX: usize = 64;
/// Smaller results that are set aside are not worth a command that deletes them.
const NOTABLE_BYTES: u64 = 64 << 20;

/// Performs the moves in their order. `next_run` is the run with which they were planned.
pub(super) async fn perform(
    client: &Client,
    stage: &StageId,
    next_run: Option<&str>,
    moves: &[ResultMove],
) -> anyhow::Result<()> {
    let kinds = moves.chunk_by(|one, next| one.kind == next.kind);
    for page in kinds.flat_map(|moves| moves.chunks(MOVES_MAX)) {
        let next_run = next_run.map(str::to_owned);
        let request = MoveRequest { stage: stage.clone(), next_run, moves: page.to_vec() };
        let request = routes::MOVE_RESULTS.body(&request)?;
        with_retries(|| client.call(request.clone())).await.context("could not move results")?;
    }
    Ok(())
}

pub(super) fn print(moves: &[ResultMove], is_dry_run: bool) {
    let verbs = if is_dry_run {
        ["would set aside", "would bring back"]
    } else {
        ["set aside", "brought back"]
    };
    for (kind, verb) in [MoveKind::SetAside, MoveKind::BringBack].into_iter().zip(verbs) {
        let mut of_kind = moves.iter().filter(|planned| planned.kind == kind);
        if let Some(first) = of_kind.next() {
            let files = count_files(1 + of_kind.count() as u64);
            let first = one_line(&first.name);
            note!("{verb} {files} of earlier runs, such as `{first}`");
        }
    }
}

/// Moves all results of the tasks whose values `is_moved` accepts.
pub(super) async fn move_results_of(
    client: &Client,
    stage: &StageId,
    kind: MoveKind,
    is_moved: impl Fn(Digest) -> bool,
) -> anyhow::Result<()> {
    let next_run = fetch_next_run(client, &stage.job).await?.map(|run| run.id);

    let mut moves = Vec::new();
    let mut next = Some(String::new());
    while let Some((folder, from)) = stage.folder.clone().zip(next) {
        let request = StampsRequest { job: stage.job.clone(), folder, from };
        let request = routes::STAMPS.body(&request)?;
        let page = with_retries(|| client.ask(request.clone())).await?;
        let files = page.results.iter().filter(|file| is_moved(file.stamp.task.value));
        moves.extend(files.map(|file| ResultMove::new(kind, file)));
        next = page.next;
    }
    perform(client, stage, next_run.as_deref(), &moves).await?;
    print(&moves, false);
    Ok(())
}

/// The contents of the results that the stage has set aside.
pub(super) async fn list_aside(
    client: &Client,
    request: &PruneRequest,
) -> anyhow::Result<BTreeSet<BlobFingerprint>> {
    let report = fetch_report(client, request).await?.filter(|report| report.files > 0);
    let Some(AsideReport { folder, .. }) = report else { return Ok(BTreeSet::new()) };

    let listing =
        with_retries(|| client.intact_blobs_from(&folder.container, &folder.prefix)).await;
    let files = listing.context("could not list the results that are set aside")?;
    Ok(files.into_iter().flatten().filter_map(|(_, (_, content))| content).collect())
}

async fn fetch_report(
    client: &Client,
    request: &PruneRequest,
) -> anyhow::Result<Option<AsideReport>> {
    let request = routes::JUDGE_ASIDE.body(request)?;
    let answer = with_retries(|| client.ask(request.clone())).await;
    answer.context("could not list the results that are set aside")
}

/// Sets aside what the tasks that have just run no longer make. Returns whether there was any.
pub(super) async fn set_leftovers_aside(
    client: &Client,
    request: &PruneRequest,
) -> anyhow::Result<bool> {
    let next_run = fetch_next_run(client, &request.stage.job).await?.map(|run| run.id);
    let report = fetch_report(client, request).await?;
    let moves = report.map(|report| report.leftovers).unwrap_or_default();

    perform(client, &request.stage, next_run.as_deref(), &moves).await?;
    print(&moves, false);
    Ok(!moves.is_empty())
}

/// Brings back what `plan` has set aside for tasks that have then failed, so that a failure leaves
/// the last good results in place.
pub(super) async fn undo_for_failed_tasks(
    client: &Client,
    request: &PruneRequest,
    plan: &MovePlan,
) -> anyhow::Result<()> {
    let set_aside = plan.moves.iter().filter(|planned| planned.kind == MoveKind::SetAside);
    let set_aside: BTreeSet<_> = set_aside.map(|planned| (planned.run, &planned.name)).collect();
    if set_aside.is_empty() {
        return Ok(());
    }

    let next_run = fetch_next_run(client, &request.stage.job).await?.map(|run| run.id);
    let report = fetch_report(client, request).await?;
    let mut moves = report.map(|report| report.unreplaced).unwrap_or_default();
    moves.retain(|planned| set_aside.contains(&(planned.run, &planned.name)));

    perform(client, &request.stage, next_run.as_deref(), &moves).await?;
    if !moves.is_empty() {
        note!("brought back {} that no task has replaced", count_files(moves.len() as u64));
    }
    Ok(())
}

/// Deletes the files that their own tasks have replaced, and with `pruning` the obsolete ones. Call
/// this when the job has ended. Returns the note about the files that remain, if they are large.
pub(super) async fn free_space(
    client: &Client,
    request: &PruneRequest,
    pruning: Option<&Pruning>,
) -> anyhow::Result<Option<String>> {
    let fetch = async || fetch_report(client, request).await;
    // The check of the stage says why it cannot be judged.
    let Some(AsideReport { folder, files, kept_bytes, replaced, obsolete, .. }) = fetch().await?
    else {
        return Ok(None);
    };

    let deletions = stream::iter(&replaced)
        .map(|file| client.delete_blob_if_unchanged(&folder.container, &file.name, &file.etag));
    let deleted =
        deletions.buffer_unordered(CONCURRENT_DELETIONS_MAX).try_collect::<Vec<bool>>().await;
    deleted.context("could not delete the replaced results")?;

    let mut remaining = files.saturating_sub(replaced.len() as u64);
    if let Some(pruning) = pruning {
        let nothing = PrunePlan::Delete { files: Vec::new(), kept: 0 };
        let fetch_again = async || Ok(fetch().await?.map_or(nothing, |report| report.obsolete));
        let outcome = pruning.apply(client, &folder, obsolete, fetch_again).await?;
        if let PruneOutcome::Deleted(files) = outcome {
            remaining = remaining.saturating_sub(files);
        }
    }

    Ok((remaining > 0 && kept_bytes >= NOTABLE_BYTES).then(|| {
        format!(
            "{folder} has {} that this stage has set aside, in case you go back; to free the \
             space, run:{} --yes",
            count_files(remaining),
            removal_line(&[folder.to_string()])
        )
    }))
}
