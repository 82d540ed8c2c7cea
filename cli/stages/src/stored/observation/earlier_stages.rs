//! Compares the lists of the stages that a job builds on. The cluster knows only the verdict of
//! their own last check.

use super::stage_lists::FetchedLists;
use super::{describe_surroundings, explain};
use crate::stored::sources::StageSources;
use lote_api::stored_jobs::problems::{Problem, StageCheck};
use lote_api::stored_jobs::read_lists::SavedCheck;
use lote_api::stored_jobs::recipe::StageId;
use lote_client::Client;
use lote_reads::comparison::Surroundings;
use lote_shared::machine_id;
use std::path::{Path, PathBuf};

/// Stands for the user's folder if a stage was submitted from none.
const NO_FOLDER: &str = "/nonexistent";

/// Adds a problem for each stage whose files have changed, unless the cluster has found one.
pub(in crate::stored) async fn complete(
    client: &Client,
    check: &mut StageCheck,
) -> anyhow::Result<()> {
    if check.problems.is_empty() {
        for stage in &check.observed {
            check.problems.extend(find_problem(client, stage).await?);
        }
    }
    Ok(())
}

async fn find_problem(client: &Client, stage: &StageId) -> anyhow::Result<Option<Problem>> {
    let fetched = FetchedLists::fetch(client, stage).await?;
    let SavedCheck { origin, roots, ignored, .. } = fetched.lists.check.clone().unwrap_or_default();
    // Only the place from which a stage was made has its files. A job from the console has no such
    // place, but its tasks may have read files of this machine.
    if let Some(origin) = &origin
        && (origin.machine != machine_id::name() || !Path::new(&origin.folder).is_dir())
    {
        return Ok(None);
    }
    let folder = origin.as_ref().map_or(NO_FOLDER, |origin| origin.folder.as_str());

    let to_paths = |texts: &[String]| Vec::from_iter(texts.iter().map(PathBuf::from));
    let surroundings = Surroundings {
        stage: stage.job.clone(),
        site: fetched.lists.site,
        ..describe_surroundings(folder.into(), to_paths(&roots), to_paths(&ignored))
    };
    let mut changes =
        explain::count_tasks(fetched.compare(&surroundings, None).changes, &fetched.lists);
    if changes.is_empty() && origin.is_some() {
        let source = StageSources::find_changed(client, stage, Path::new(folder)).await?;
        changes.extend(source.map(|change| (change, 1)));
    }

    let job = &stage.job;
    Ok(changes.first().map(|(change, tasks)| {
        let message = format!("job `{job}` is outdated, because {}", explain::describe(change));
        let remedy = if origin.is_some() {
            format!("repeat the command that makes `{job}`")
        } else {
            format!("run the command that the console's form shows for `{job}`, with --resume")
        };
        explain::to_problem(job, change, *tasks, message, remedy)
    }))
}
