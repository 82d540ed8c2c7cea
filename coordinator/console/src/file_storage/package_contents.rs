//! Lists the files of an application package, so that a user sees the paths that tasks must use,
//! and checks an uploaded package.

use crate::PageRequest;
use crate::format::{self, count};
use futures::TryStreamExt;
use lote_coordinator::auth::rights::Right;
use lote_core::state::PackageRecord;
use lote_shared::chunks::read;
use lote_shared::package_zip;
use lote_types::content::{ChunkId, Manifest};
use maud::{Markup, html};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How much of a zip's end is read. That holds the directory of about 100 000 files.
const TAIL_BYTES_MAX: u64 = 16 << 20;
const SHOWN_FILES_MAX: usize = 100;
const CACHE_ENTRIES_MAX: usize = 50;

/// Caches the contents of zips by their hashes, because open pages need them twice a second.
#[derive(Default)]
pub struct ContentsCache(Mutex<BTreeMap<ChunkId, Option<Arc<PackageContents>>>>);

#[derive(Debug, PartialEq, Eq)]
struct PackageContents {
    /// The files that are nearest to the top come first.
    shown_files: Vec<String>,
    file_count: usize,
    /// The folder that holds all files, if there is one.
    top_folder: Option<String>,
}

impl PackageContents {
    fn new(mut files: Vec<String>) -> PackageContents {
        files.retain(|name| !name.ends_with('/'));
        files.sort_by_cached_key(|name| (name.matches('/').count(), name.clone()));

        let first_folder = files.first().and_then(|name| name.split_once('/'));
        let top_folder = first_folder
            .map(|(folder, _)| format!("{folder}/"))
            .filter(|folder| files.iter().all(|name| name.starts_with(folder)));

        let file_count = files.len();
        files.truncate(SHOWN_FILES_MAX);
        PackageContents { shown_files: files, file_count, top_folder }
    }
}

/// Renders nothing if the zip is gone, or the visitor may not read it.
pub async fn render(request: &PageRequest, package: &PackageRecord) -> Markup {
    let account = request.visitor.caller.account;
    let zip = request.console.api.engine.read(|cluster| {
        cluster.blobs().blob(account, &package.container, &package.blob).map(|blob| blob.content)
    });
    let Ok(zip) = zip else { return html! {} };
    if !request.has_container_right(Right::Read, &package.container) {
        return html! {};
    }

    let contents = fetch(request, zip).await;
    html! {
        h2 { "Files of version " (package.version) }
        @match contents {
            Ok(Some(contents)) => (render_files(&contents)),
            Ok(None) => p { "The zip has too many files to list them, or it is damaged." },
            Err(reason) => p.warning { "The zip cannot be read: " (format::sentence(&reason)) },
        }
    }
}

/// Checks an uploaded zip as `lote app package add` does, and gives the reason if it is refused.
pub async fn check(request: &PageRequest, zip: Manifest) -> Result<(), String> {
    // Read the directory without the zip library first; see `entry_names`.
    let Some(contents) = fetch(request, zip).await? else {
        return Err("it is damaged, or has too many files for an upload from a browser; `lote \
                    app package add` takes larger packages"
            .to_owned());
    };
    if contents.file_count == 0 {
        return Err("it has no files".to_owned());
    }

    let reader = read::StoredFileReader::new(&request.console.blobs.storage.chunks, zip);
    let checked = tokio::task::spawn_blocking(move || package_zip::check_content(reader)).await;
    checked.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

fn render_files(contents: &PackageContents) -> Markup {
    let hidden = contents.file_count - contents.shown_files.len();
    html! {
        @if let Some(folder) = &contents.top_folder {
            p.long-words {
                "All files are in the folder " code { (folder) } ", so a command must name that \
                 folder after the application's variable."
            }
        }
        ul.files { @for name in &contents.shown_files { li { code { (name) } } } }
        @if hidden > 0 { p.note { "And " (count(hidden as u64)) " more." } }
    }
}

async fn fetch(
    request: &PageRequest,
    zip: Manifest,
) -> Result<Option<Arc<PackageContents>>, String> {
    let cache = &request.console.package_contents.0;
    if let Some(cached) = cache.lock().get(&zip.root) {
        return Ok(cached.clone());
    }

    let chunks = request.console.blobs.storage.chunks.clone();
    let range = zip.length.saturating_sub(TAIL_BYTES_MAX)..zip.length;
    let pieces: Result<Vec<_>, _> = read::stream(chunks, zip, range).try_collect().await;
    let tail = pieces.map_err(|error| error.to_string())?.concat();

    let listing = tokio::task::spawn_blocking(move || entry_names(&tail).map(PackageContents::new));
    let contents = listing.await.map_err(|error| error.to_string())?.map(Arc::new);

    let mut cache = cache.lock();
    if cache.len() >= CACHE_ENTRIES_MAX {
        cache.clear();
    }
    cache.insert(zip.root, contents.clone());
    Ok(contents)
}

/// Reads the names in the central directory at the end of a zip; `None` unless `tail` has all of
/// it. The zip library is not used, because it reserves memory for as many entries as a file
/// declares, and any user could exhaust a coordinator's memory that way.
fn entry_names(tail: &[u8]) -> Option<Vec<String>> {
    const END_SIGNATURE: &[u8] = b"PK\x05\x06";
    const ZIP64_END_SIGNATURE: &[u8] = b"PK\x06\x06";
    const ZIP64_END_BYTES: usize = 76;
    const ENTRY_SIGNATURE: &[u8] = b"PK\x01\x02";
    const ENTRY_HEADER_BYTES: usize = 46;

    let number_at = |bytes: &[u8], offset: usize, length: usize| {
        let digits = bytes.get(offset..offset + length)?.iter().rev();
        Some(digits.fold(0, |number, digit| (number << 8) | usize::from(*digit)))
    };

    let end = tail.windows(END_SIGNATURE.len()).rposition(|bytes| bytes == END_SIGNATURE)?;
    let zip64_end = end.checked_sub(ZIP64_END_BYTES);
    let (end, size) = match zip64_end.filter(|end| tail[*end..].starts_with(ZIP64_END_SIGNATURE)) {
        Some(end) => (end, number_at(tail, end + 40, 8)?),
        None => (end, number_at(tail, end + 12, 4)?),
    };

    let mut names = Vec::new();
    let mut rest = &tail[end.checked_sub(size)?..end];
    while rest.starts_with(ENTRY_SIGNATURE) {
        let name_end = ENTRY_HEADER_BYTES + number_at(rest, 28, 2)?;
        let extra_and_comment_bytes = number_at(rest, 30, 2)? + number_at(rest, 32, 2)?;

        names.push(String::from_utf8_lossy(rest.get(ENTRY_HEADER_BYTES..name_end)?).into_owned());
        rest = rest.get(name_end + extra_and_comment_bytes..)?;
    }
    rest.is_empty().then_some(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;
    use zip::write::SimpleFileOptions;
    use zip::{CompressionMethod, ZipWriter};

    fn zip_of(names: &[String]) -> Vec<u8> {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        let options = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
        for name in names {
            zip.start_file(name, options).unwrap();
        }
        zip.finish().unwrap().into_inner()
    }

    #[test]
    fn names_are_read_from_the_end_of_a_zip() {
        let names = ["tool/run", "tool/写真 #1.txt"].map(str::to_owned);
        let zip = zip_of(&names);
        assert_eq!(entry_names(&zip[20..]), Some(names.to_vec()));
        for length in 0..zip.len() - 6 {
            assert_eq!(entry_names(&zip[..length]), None, "{length}");
        }

        // So many entries need the ZIP64 format.
        let names: Vec<String> = (0..66_000).map(|number| format!("{number}")).collect();
        let zip = zip_of(&names);
        assert_eq!(entry_names(&zip), Some(names));
        assert_eq!(entry_names(&zip[zip.len() - 1_000..]), None);
    }

    #[test]
    fn a_folder_around_all_files_is_noticed() {
        let top_folder = |names: &[&str]| {
            PackageContents::new(names.iter().map(|name| (*name).to_owned()).collect()).top_folder
        };
        assert_eq!(top_folder(&["tool/", "tool/bin/a", "tool/run"]).as_deref(), Some("tool/"));
        assert_eq!(top_folder(&["tool/run", "tools/run"]), None);
        assert_eq!(top_folder(&["tool/run", "run"]), None);
    }
}
