//! Finds different files that a task would get under one path. The later one replaces the earlier
//! one, which is sometimes intended, so this is only a warning. Blocks.

use super::StorageReader;
use super::problem::{Cause, StageProblem};
use super::stage::input_paths;
use lote_api::stored_jobs::recipe::{Recipe, SentFiles};
use lote_core::state::blobs::BlobRecord;
use lote_types::content::Manifest;
use lote_types::model::files::result_stamp::Digest;
use lote_types::spec::stored_job::{InputPath, is_folder};
use std::collections::BTreeSet;

struct Collision {
    path: String,
    sources: [String; 2],
}

/// What shows that two files have the same bytes.
struct FileContent {
    manifest: Manifest,
    md5: Option<Digest>,
}

impl FileContent {
    fn of(blob: &BlobRecord) -> FileContent {
        let md5 = blob.headers().content_md5.map(|md5| Digest::of([md5]));
        FileContent { manifest: blob.content, md5 }
    }

    /// The roots of equal files differ if they were uploaded in different blocks.
    fn equals(&self, other: &FileContent) -> bool {
        self.manifest.root == other.manifest.root || (self.md5.is_some() && self.md5 == other.md5)
    }
}

/// The job's first collision.
pub(crate) fn problem(storage: &StorageReader<'_>, recipe: &Recipe) -> Option<StageProblem> {
    let Collision { path, sources } = find(storage, recipe)?;
    Some(StageProblem::new(&recipe.job.id, Cause::Collision { path, sources }))
}

fn find(storage: &StorageReader<'_>, recipe: &Recipe) -> Option<Collision> {
    // Tasks share most of their inputs, so each input and each pair is compared once.
    let mut compared_inputs = BTreeSet::new();
    let mut compared_pairs = BTreeSet::new();

    for task in recipe.selected() {
        let placed = input_paths(task).into_iter().map(|input| (input.destination(), input));
        let mut inputs: Vec<(String, InputPath<'_>)> = placed.collect();
        inputs.sort();

        for (index, (destination, outer)) in inputs.iter().enumerate() {
            if !recipe.sent_files.is_empty()
                && compared_inputs.insert(*outer)
                && let Some(collision) = compare_with_sent(storage, *outer, &recipe.sent_files)
            {
                return Some(collision);
            }

            let later = inputs[index + 1..].iter();
            for (_, inner) in later.take_while(|(path, _)| path.starts_with(destination)) {
                if compared_pairs.insert((*outer, *inner))
                    && let Some(collision) = compare_inputs(storage, *outer, *inner)
                {
                    return Some(collision);
                }
            }
        }
    }
    None
}

/// The source and the content of the file that an input puts at this path.
fn file_at(
    storage: &StorageReader<'_>,
    input: InputPath<'_>,
    path: &str,
) -> Option<(String, FileContent)> {
    let rest = path.strip_prefix(&input.destination())?;
    if !rest.is_empty() && !is_folder(input.name) {
        return None;
    }

    let name = format!("{}{rest}", input.name);
    let content = storage.blob(input.container, &name, FileContent::of)?;
    Some((format!("`{}`", InputPath { name: &name, ..input }.source()), content))
}

fn compare_with_sent(
    storage: &StorageReader<'_>,
    input: InputPath<'_>,
    sent: &SentFiles,
) -> Option<Collision> {
    let destination = input.destination();
    let candidates = sent.range(destination.clone()..);

    candidates.take_while(|(path, _)| path.starts_with(&destination)).find_map(|(path, md5)| {
        let (source, content) = file_at(storage, input, path)?;
        let sources = [format!("your local `{path}`"), source];
        (content.md5 != Some(*md5)).then(|| Collision { path: path.clone(), sources })
    })
}

/// The destination of `inner` is that of `outer`, or is below it.
fn compare_inputs(
    storage: &StorageReader<'_>,
    outer: InputPath<'_>,
    inner: InputPath<'_>,
) -> Option<Collision> {
    let compare = |path: String| {
        let (one, content) = file_at(storage, outer, &path)?;
        let (other, other_content) = file_at(storage, inner, &path)?;
        (!content.equals(&other_content)).then_some(Collision { path, sources: [one, other] })
    };
    if !is_folder(inner.name) {
        return compare(inner.destination());
    }

    let folder = inner.to_folder();
    let mut next = Some(String::new());
    while let Some(from) = next {
        let mut paths = Vec::new();
        next = storage.visit_batch(&folder, &from, &mut |name, _| {
            paths.push(InputPath { name, ..inner }.destination());
        });
        if let Some(collision) = paths.into_iter().find_map(compare) {
            return Some(collision);
        }
    }
    None
}
