//! Selects the stored files for each of which a job gets a task, as in
//! `--each 'lote:photos/**/*.jpg'`. Pure.

use crate::file_pattern::matches_path;
use lote_types::spec::stored_job::{STORAGE_PREFIX, split_path};
use std::collections::BTreeSet;

/// A container, and a file, a folder or a pattern in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSelection<'a> {
    pub container: &'a str,
    pattern: &'a str,
}

impl<'a> FileSelection<'a> {
    /// Reads `CONTAINER` or `CONTAINER/PATTERN`.
    pub fn parse(path: &'a str) -> FileSelection<'a> {
        let (container, pattern) = split_path(path);
        FileSelection { container, pattern }
    }

    /// The text with which all selected names begin.
    pub fn prefix(&self) -> &'a str {
        self.pattern.split(['*', '?', '[']).next().unwrap_or_default()
    }

    /// The input that gives each task its file.
    pub fn input(&self) -> String {
        format!("{}/{{}}", self.container)
    }

    /// Returns a row for each selected file. `blobs` has the name and the length of each blob with
    /// the [prefix](FileSelection::prefix), in the order of their names.
    pub fn rows(&self, blobs: Vec<(String, u64)>) -> Result<Vec<Vec<String>>, String> {
        // Many tools mark a folder with an empty blob.
        let folders: BTreeSet<&str> = blobs.iter().flat_map(|(name, _)| folders_of(name)).collect();
        let is_file = |name: &str, length: u64| {
            !name.ends_with('/') && (length > 0 || !folders.contains(name))
        };
        let files = || blobs.iter().filter(|(name, length)| is_file(name, *length));

        // A name such as `[2025] trip` is first taken as it is.
        let has_named_files = files().any(|(name, _)| self.names(name));
        let is_selected =
            |name: &str| if has_named_files { self.names(name) } else { self.matches(name) };
        let selected = files().filter(|(name, _)| is_selected(name));
        let rows: Vec<Vec<String>> = selected.map(|(name, _)| vec![name.clone()]).collect();

        if rows.is_empty() {
            let FileSelection { container, pattern } = self;
            return Err(format!(
                "no stored file matches `{STORAGE_PREFIX}{container}/{pattern}`; `lote storage ls \
                 {container}` lists the files. `*` matches within one folder, and `**/` any number \
                 of folders"
            ));
        }
        Ok(rows)
    }

    /// Returns a name that the pattern misses only because of its case, as `*.jpg` misses `A.JPG`.
    pub fn missed_by_case<'n>(&self, mut names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
        let pattern = self.pattern.to_lowercase();
        let lowercase = FileSelection { container: self.container, pattern: &pattern };
        names.find(|name| {
            !self.names(name) && !self.matches(name) && lowercase.matches(&name.to_lowercase())
        })
    }

    /// Whether the pattern, without its wildcards' meaning, names this file or a folder above it.
    fn names(&self, name: &str) -> bool {
        let folder = self.pattern.trim_end_matches('/');
        let below = match name.strip_prefix(folder) {
            Some(rest) if folder.is_empty() => Some(rest),
            Some(rest) => rest.strip_prefix('/'),
            None => None,
        };
        name == self.pattern || below.is_some_and(|rest| matches_path("**", rest))
    }

    fn matches(&self, name: &str) -> bool {
        if self.pattern.ends_with('/') {
            matches_path(&format!("{}**", self.pattern), name)
        } else {
            matches_path(self.pattern, name)
        }
    }
}

fn folders_of(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('/').map(|(end, _)| &name[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOBS: [(&str, u64); 9] = [
        (".DS_Store", 1),
        ("2025", 0),
        ("2025/b c.jpg", 1),
        ("2025/raw/", 0),
        ("2025x.jpg", 1),
        ("[1] trip/d.jpg", 1),
        ("a.jpg", 1),
        ("a.jpg.xmp", 1),
        ("empty", 0),
    ];

    fn selected(path: &str) -> String {
        let selection = FileSelection::parse(path);
        let listed = BLOBS.iter().filter(|(name, _)| name.starts_with(selection.prefix()));
        let listed = listed.map(|(name, length)| ((*name).to_owned(), *length)).collect();
        selection.rows(listed).map_or_else(|error| error, |rows| rows.concat().join(","))
    }

    #[test]
    fn a_name_in_another_case_is_noticed() {
        let missed = |path| {
            let names = ["Thumbs.db", "a.jpg", "trip/B.JPG"];
            FileSelection::parse(path).missed_by_case(names.into_iter())
        };
        assert_eq!(missed("photos/**/*.jpg"), Some("trip/B.JPG"));
        assert_eq!(missed("photos/**/*.[jJ][pP][gG]"), None);
        assert_eq!(missed("photos/"), None);
    }

    #[test]
    fn files_are_selected_by_name_folder_or_pattern() {
        let all = "2025/b c.jpg,2025x.jpg,[1] trip/d.jpg,a.jpg,a.jpg.xmp,empty";
        for (path, expected) in [
            ("photos", all),
            ("photos/", all),
            ("photos/a.jpg", "a.jpg"),
            ("photos/2025", "2025/b c.jpg"),
            ("photos/20*/", "2025/b c.jpg"),
            ("photos/*.jpg", "2025x.jpg,a.jpg"),
            ("photos/**/*.jpg", "2025/b c.jpg,2025x.jpg,[1] trip/d.jpg,a.jpg"),
            ("photos/[1] trip/", "[1] trip/d.jpg"),
            ("photos/.*", ".DS_Store"),
        ] {
            assert_eq!(selected(path), expected, "{path}");
        }
        assert!(selected("photos/a").starts_with("no stored file matches `lote:photos/a`"));
    }
}
