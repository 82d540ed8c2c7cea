//! Stored names that no folder on a disk can hold. Storage has only names, so `a` can exist beside
//! `a/b`, and a name can have empty parts, as in `a//b`.

use lote_client::Client;
use lote_terminal::note;
use std::collections::BTreeSet;

/// The name without its empty parts.
pub(super) fn local_name(name: &str) -> String {
    name.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

/// Whether this is the empty blob with which some tools mark a folder.
pub(super) fn is_folder_marker(name: &str, length: u64) -> bool {
    name.ends_with('/') && length == 0
}

fn folders_of(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('/').map(|(end, _)| &name[..end]).filter(|folder| !folder.is_empty())
}

/// Finds a name that is both a file's and a folder's.
pub(super) fn find_clash<'a>(names: &BTreeSet<&'a str>) -> Option<&'a str> {
    names.iter().copied().flat_map(folders_of).find(|folder| names.contains(folder))
}

/// Warns about the names that a destination has after a copy. They begin with `prefix`.
pub(super) async fn warn_about_new<'a>(
    client: &Client,
    container: &str,
    prefix: &'a str,
    mut names: BTreeSet<&'a str>,
) -> anyhow::Result<()> {
    if prefix.starts_with('/') || prefix.contains("//") {
        note!(
            "warning: `{container}/{prefix}` has an empty part, which stays in the stored name; \
             you may have meant `{container}/{}`",
            local_name(prefix)
        );
    }

    for folder in folders_of(prefix) {
        if client.blob_exists(container, folder).await? {
            names.insert(folder);
        }
    }
    if let Some(name) = find_clash(&names) {
        note!(
            "warning: `{container}/{name}` is now both a file and a folder, which tasks and \
             downloads cannot use; `lote storage rm` of that path deletes only the file"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_clashes_only_with_a_folder_of_its_whole_name() {
        let clash = |names: &[&'static str]| find_clash(&names.iter().copied().collect());
        assert_eq!(clash(&["in", "in.txt", "in/deep/a"]), Some("in"));
        assert_eq!(clash(&["a/b", "a/b/"]), Some("a/b"));
        assert_eq!(clash(&["", "/y", "in", "input/a", "out/", "out/a"]), None);
    }

    #[test]
    fn a_local_name_has_no_empty_part() {
        assert_eq!(["/y/a", "a//b", "a/"].map(local_name), ["y/a", "a/b", "a"]);
    }
}
