//! Lists the local files that a job's inputs name. Blocks.

use crate::result_folder;
use crate::snapshot::ignore_rules::stays_below_named_path;
use anyhow::{Context, bail, ensure};
use lote_client::identity::withhold_credentials;
use lote_shared::file_selection::FileSelection;
use lote_types::spec::stored_job::{STORAGE_PREFIX, is_folder};
use std::path::Path;
use walkdir::{DirEntry, WalkDir};

pub fn check_below_current_folder(path: &str) -> anyhow::Result<()> {
    ensure!(
        !path.starts_with('/') && !path.split('/').any(|part| part == ".."),
        "a local input must be a relative path without `..`, because tasks find it under the same \
         path; link its folder into the current one with `ln -s`, and name the link"
    );
    Ok(())
}

/// The names of the local files that a selection may select, in order.
pub fn list_candidates(selection: FileSelection<'_>, pattern: &str) -> anyhow::Result<Vec<String>> {
    let base = Path::new("");
    list_candidates_in(base, selection, pattern)?.with_context(|| {
        let root = find_root(base, selection, pattern);
        format!(
            "there is no folder `{root}` here; for stored files, write `{STORAGE_PREFIX}{pattern}`"
        )
    })
}

/// Like [`list_candidates`], for a pattern that begins at `base`. Returns `None` if the folder that
/// it names is not there.
pub fn list_candidates_in(
    base: &Path,
    selection: FileSelection<'_>,
    pattern: &str,
) -> anyhow::Result<Option<Vec<String>>> {
    let root = find_root(base, selection, pattern);
    let root_path = base.join(as_path(root));
    if !root_path.is_dir() {
        return Ok(None);
    }

    let names_hidden_folder = pattern[root.len()..].split('/').any(|part| part.starts_with('.'));
    let LocalListing { files, folders } = list_folder(&root_path, root, pattern, |folder| {
        selection.may_select_below(folder) && (names_hidden_folder || is_visible(root, folder))
    })?;

    let is_selected =
        |folder: &str| selection.would_select(&format!("{}/{folder}", selection.container));
    let has_files = |folder: &str| {
        let next = files.get(files.partition_point(|file| file.as_str() < folder));
        next.is_some_and(|file| file.starts_with(folder))
    };
    if let Some(empty) = folders.iter().find(|folder| is_selected(folder) && !has_files(folder)) {
        bail!(
            "the folder ./{empty} has no files, so it cannot get a task; put its files there, or \
             remove it"
        );
    }
    Ok(Some(files))
}

/// The folder with which a pattern begins. A name such as `[2025] trip` is first taken as it is.
fn find_root<'p>(base: &Path, selection: FileSelection<'p>, pattern: &'p str) -> &'p str {
    if is_folder(pattern) && base.join(as_path(pattern)).is_dir() {
        return pattern;
    }
    selection.prefix().trim_end_matches(|letter| letter != '/')
}

/// Whether a folder below `root` is not hidden, given that its parent is not.
fn is_visible(root: &str, folder: &str) -> bool {
    !folder[root.len()..].split('/').any(|part| part.starts_with('.'))
}

/// The names of the files that an input gives its task. Its path begins at `base`, which is empty
/// for the current folder.
pub fn expand(base: &Path, input: &str) -> anyhow::Result<Vec<String>> {
    let context = || format!("the input `./{input}`");
    check_below_current_folder(input).with_context(context)?;
    ensure!(
        !input.split_terminator('/').any(|part| ["", "."].contains(&part)),
        "{} has an empty part or a `.` in its path; remove that",
        context()
    );
    if !is_folder(input) {
        return Ok(vec![input.to_owned()]);
    }

    let files = list_folder(&base.join(as_path(input)), input, input, |_| true)?.files;
    ensure!(!files.is_empty(), "{} has no files", context());
    Ok(files)
}

fn as_path(folder: &str) -> &Path {
    Path::new(if folder.is_empty() { "." } else { folder })
}

#[derive(Default)]
struct LocalListing {
    /// These are in order.
    files: Vec<String>,
    folders: Vec<String>,
}

/// Lists the folder `root`, which is at `root_path`, and the subfolders that `enters` accepts. Both
/// have names that end in `/`. Keys and the like are listed only if `pattern` spells out their
/// names.
///
/// What cannot be read is an error, because its files would otherwise count as deleted.
fn list_folder(
    root_path: &Path,
    root: &str,
    pattern: &str,
    enters: impl Fn(&str) -> bool,
) -> anyhow::Result<LocalListing> {
    withhold_credentials::refuse_key_folder(root_path, "name the files that you need one by one")?;
    let name_of = |path: &Path| {
        let rest = path.strip_prefix(root_path).ok().and_then(Path::to_str);
        rest.map(|rest| format!("{root}{rest}")).with_context(|| {
            format!("the name of {} is not valid UTF-8; rename it", path.display())
        })
    };
    let is_skipped = |path: &Path| name_of(path).is_ok_and(|name| !enters(&format!("{name}/")));
    let is_wanted = |entry: &DirEntry| {
        let path = entry.path();
        let is_directory = entry.file_type().is_dir();
        if is_directory && (is_skipped(path) || result_folder::is_marked(path)) {
            return false;
        }

        // The walk reports a folder that cannot be read.
        let is_closed = is_directory && path.join(".").metadata().is_err();
        let is_spelled_out = pattern[root.len()..].split('/').any(|part| entry.file_name() == part);
        (is_spelled_out || !stays_below_named_path(entry))
            && !result_folder::is_reserved(&entry.file_name().to_string_lossy())
            && (is_closed || !withhold_credentials::should_withhold(entry))
    };

    let mut listing = LocalListing::default();
    let walk = WalkDir::new(root_path).min_depth(1).follow_links(true);
    for entry in walk.into_iter().filter_entry(is_wanted) {
        match entry {
            Ok(entry) if entry.file_type().is_file() => listing.files.push(name_of(entry.path())?),
            Ok(entry) if entry.file_type().is_dir() => {
                listing.folders.push(name_of(entry.path())? + "/");
            }
            Ok(_) => {}
            Err(error) => match error.path().filter(|link| link.is_symlink() && !link.exists()) {
                // A link that cannot matter as a folder is an error only if a task gets it.
                Some(link) if is_skipped(link) => listing.files.push(name_of(link)?),
                Some(link) => bail!(
                    "the input ./{} is a link whose target cannot be read; connect its disk, or \
                     remove the link",
                    name_of(link)?
                ),
                None => return Err(error).context(format!("could not read ./{root}")),
            },
        }
    }

    listing.files.sort();
    Ok(listing)
}
