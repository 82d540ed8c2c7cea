//! Answers [`lote_api::stored_jobs::read_lists`]. A caller reaches only its own lists.

use crate::api::batch::{BatchApi, BatchCaller, SignedJson};
use crate::api::error::{Code, Error};
use crate::chunks::storage::FileStorage;
use crate::stored_jobs::aside::AsideFolder;
use crate::stored_jobs::read_lists::ListFolder;
use crate::stored_jobs::stage::{StageReader, read_stages};
use crate::stored_jobs::{recipes, secret};
use actix_web::web;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use lote_api::stored_jobs::pruning::ObsoleteFile;
use lote_api::stored_jobs::read_lists::{PARTS_MAX, PartsRequest, StageLists};
use lote_api::stored_jobs::recipe::StageId;
use lote_types::model::files::result_stamp::ListId;
use lote_types::spec::stored_job::StoredJob;
use std::collections::BTreeMap;

/// An answer gets no further part once it has this size.
const ANSWER_BYTES_MAX: usize = 4 << 20;

pub(super) async fn post_lists(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
    SignedJson(stage): SignedJson<StageId>,
) -> Result<StageLists, Error> {
    api.engine.linearize().await?;
    secret::create(&api.engine).await?;
    read_stages(&api.engine, &files, &caller, move |reader| describe(reader, &stage)).await
}

pub(super) async fn post_parts(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
    SignedJson(request): SignedJson<PartsRequest>,
) -> Result<Vec<Option<String>>, Error> {
    if request.parts.len() > PARTS_MAX {
        return Err(Error::property("parts", "", format!("it can have at most {PARTS_MAX} items")));
    }

    api.engine.linearize().await?;
    read_stages(&api.engine, &files, &caller, move |reader| read_parts(reader, &request)).await
}

fn own_folder(reader: &StageReader<'_>, stage: &StageId) -> Result<ListFolder, Error> {
    let storage = &reader.storage;
    let owner = storage.person.as_ref();
    let lists =
        storage.engine.read(|cluster| ListFolder::of(cluster, storage.account, owner, stage));
    Ok(lists.ok_or(Code::InternalError)?)
}

fn describe(reader: &StageReader<'_>, stage: &StageId) -> Result<StageLists, Error> {
    let storage = &reader.storage;
    let lists = own_folder(reader, stage)?;

    // A task stores its list before its results. So the order of these three steps matters: each
    // listed part is of a task that is still open, or whose results are seen.
    let mut unused = BTreeMap::new();
    storage.visit_folder(&lists.folder, &mut |name, blob| {
        unused.insert(name.to_owned(), blob.version.etag_text());
    });
    let has_open_tasks = storage.engine.read(|cluster| {
        let job = recipes::find_job(cluster, storage.account, &stage.job);
        job.map(|job| cluster.latest_counts(job)).is_some_and(|it| it.active + it.running > 0)
    });
    let used = count_uses(reader, stage);

    unused.remove(&lists.check_name());
    for part in used.keys().flat_map(|list| [list.common, list.own]) {
        unused.remove(&lists.part_name(part));
    }
    if has_open_tasks {
        unused.clear();
    }
    Ok(StageLists {
        used,
        check: lists.load_check(storage.engine, reader.chunks).ok().map(|(check, _)| check),
        check_name: lists.check_name(),
        container: lists.folder.container,
        unused: unused.into_iter().map(|(name, etag)| ObsoleteFile { name, etag }).collect(),
        salt: lists.salt,
        site: lists.site,
    })
}

fn count_uses(reader: &StageReader<'_>, stage: &StageId) -> BTreeMap<ListId, u64> {
    let job =
        StoredJob { id: stage.job.clone(), results: stage.folder.clone(), ..StoredJob::default() };
    let present = reader.storage.results(&job);
    let aside = AsideFolder::of(stage, reader.caller.person.as_ref());
    let aside = aside.map(|aside| aside.read(reader)).unwrap_or_default();

    let tasks = present.index.iter().chain(aside.index.iter());
    let lists = tasks.flat_map(|(_, task)| task.all()).filter_map(|file| file.reads);
    let mut used: BTreeMap<ListId, u64> = lists.map(|list| (list, 0)).collect();
    for list in present.index.iter().filter_map(|(_, task)| task.latest().next()?.reads) {
        *used.entry(list).or_default() += 1;
    }
    used
}

fn read_parts(
    reader: &StageReader<'_>,
    request: &PartsRequest,
) -> Result<Vec<Option<String>>, Error> {
    let lists = own_folder(reader, &request.stage)?;
    let mut parts = Vec::new();
    let mut answer_bytes = 0;

    for part in &request.parts {
        let found = lists.read(reader.storage.engine, reader.chunks, &lists.part_name(*part));
        let text = found.ok().map(|(bytes, _)| BASE64_STANDARD.encode(bytes));
        answer_bytes += text.as_ref().map_or(0, String::len);
        parts.push(text);
        if answer_bytes >= ANSWER_BYTES_MAX {
            break;
        }
    }
    Ok(parts)
}
