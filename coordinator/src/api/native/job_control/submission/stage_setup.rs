//! Answers [`lote_api::stored_jobs::stage_setup`].

use super::name_claim;
use crate::api::batch::{BatchApi, BatchCaller, SignedJson};
use crate::api::error::Error;
use crate::api::native::file_storage::results_container;
use crate::chunks::storage::FileStorage;
use crate::stored_jobs::private_containers::PrivateContainer;
use crate::stored_jobs::recipes::{self, SavedRecipe};
use crate::stored_jobs::stage::{StageReader, read_stages};
use actix_web::web;
use lote_api::stored_jobs::recipe::StageId;
use lote_api::stored_jobs::stage_setup::{SetupRequest, StageSetup};
use lote_types::spec::stored_job::StoredFolder;

pub(super) async fn post(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
    SignedJson(request): SignedJson<SetupRequest>,
) -> Result<StageSetup, Error> {
    api.engine.linearize().await?;
    let mirror = PrivateContainer::Mirror.name(&request.stage.job, caller.person.as_ref());
    if request.creates_mirror {
        results_container::open_private(&api, &caller, &mirror).await?;
    }

    let read = move |reader: &StageReader<'_>| Ok(describe(reader, &request.stage, mirror));
    read_stages(&api.engine, &files, &caller, read).await
}

fn describe(reader: &StageReader<'_>, stage: &StageId, mirror: String) -> StageSetup {
    let storage = &reader.storage;
    let mut mirrored_files = 0;
    storage.visit_folder(&StoredFolder::parse(&mirror), &mut |_, _| mirrored_files += 1);

    // The plan reports a recipe that cannot be read.
    let load = |stage: &StageId| {
        let saved = recipes::load(storage, reader.chunks, stage).ok()??;
        (saved.recipe.owner == storage.person).then_some(saved)
    };
    let own = load(stage);
    // A recipe outlives a deleted stage until the next sweep.
    let exists = |saved: &&SavedRecipe| {
        storage.engine.read(|cluster| cluster.job(saved.job).is_some())
            || storage.results(&saved.recipe.job).index.iter().next().is_some()
    };
    let recipe = own.as_ref().filter(exists).map(|saved| &saved.recipe);
    let locale = recipe.and_then(|recipe| recipe.locale.clone());
    let was_unobserved = recipe.is_some_and(|recipe| recipe.job.observation.is_none());

    let origin = name_claim::find_last_stage(storage, &stage.job).and_then(|(job, last_stage)| {
        let saved = if last_stage == *stage { own } else { load(&last_stage) };
        saved.filter(|saved| saved.job == job)?.recipe.origin
    });
    StageSetup { mirror, mirrored_files, origin, locale, can_observe: true, was_unobserved }
}
