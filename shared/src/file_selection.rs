//! Selects the stored files for each of which a job gets a task, as in
//! `--each 'lote:photos/**/*.jpg'`. Pure.

use crate::file_pattern::matches_path;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredJob, split_path};
use std::collections::BTreeSet;

/// A container, and a file, a folder or a pattern in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSelection<'a> {
    pub container: &'a str,
    pattern: &'a str,
    /// Whether the subfolders of the folder `pattern` are selected, instead of files.
    selects_folders: bool,
}

impl<'a> FileSelection<'a> {
    /// Reads `CONTAINER` or `CONTAINER/PATTERN`.
    pub fn parse(path: &'a str) -> FileSelection<'a> {
        let (container, pattern) = split_path(path);
        FileSelection { container, pattern, selects_folders: false }
    }

    /// Selects the subfolders of `CONTAINER` or `CONTAINER/FOLDER`.
    pub fn subfolders(path: &'a str) -> FileSelection<'a> {
        FileSelection { selects_folders: true, ..FileSelection::parse(path) }
    }

    pub fn of_job(job: &'a StoredJob) -> Option<FileSelection<'a>> {
        let files = FileSelection::parse(job.each.as_deref()?);
        Some(FileSelection { selects_folders: job.is_each_folder, ..files })
    }

    /// The text with which all selected names begin.
    pub fn prefix(&self) -> &'a str {
        self.pattern.split(['*', '?', '[']).next().unwrap_or_default()
    }

    /// The input that gives each task its file.
    pub fn input(&self) -> String {
        self.input_for("{}")
    }

    /// The input for the file or folder that has this name.
    pub fn input_for(&self, name: &str) -> String {
        let suffix = if self.selects_folders { "/" } else { "" };
        format!("{}/{name}{suffix}", self.container)
    }

    /// Whether there would be a task for this input, if it existed.
    pub fn would_select(&self, input: &str) -> bool {
        let (container, name) = split_path(input);
        if container != self.container {
            return false;
        }

        match name.strip_suffix('/') {
            Some(folder) => self.selects_folders && self.subfolder_of(name) == Some(folder),
            None => !self.selects_folders && (self.names(name) || self.matches(name)),
        }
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

        if self.selects_folders {
            return self.folder_rows(files().map(|(name, _)| name.as_str()));
        }

        // A name such as `[2025] trip` is first taken as it is.
        let has_named_files = files().any(|(name, _)| self.names(name));
        let is_selected =
            |name: &str| if has_named_files { self.names(name) } else { self.matches(name) };
        let selected = files().filter(|(name, _)| is_selected(name));
        let rows: Vec<Vec<String>> = selected.map(|(name, _)| vec![name.clone()]).collect();

        if rows.is_empty() {
            let FileSelection { container, pattern, .. } = self;
            return Err(format!(
                "no stored file matches `{STORAGE_PREFIX}{container}/{pattern}`; `lote storage ls \
                 {container}` lists the files. `*` matches within one folder, and `**/` any number \
                 of folders; `{{a,b}}` is not supported, but `[ab]` is"
            ));
        }
        Ok(rows)
    }

    fn folder_rows<'n>(
        &self,
        files: impl Iterator<Item = &'n str>,
    ) -> Result<Vec<Vec<String>>, String> {
        let folders: BTreeSet<&str> = files.filter_map(|name| self.subfolder_of(name)).collect();
        if folders.is_empty() {
            let FileSelection { container, pattern, .. } = self;
            return Err(format!(
                "`{STORAGE_PREFIX}{container}/{pattern}` has no subfolder with files; name the \
                 parent folder, without wildcards. `lote storage ls {container}` lists the files"
            ));
        }
        Ok(folders.into_iter().map(|folder| vec![folder.to_owned()]).collect())
    }

    /// The path of the subfolder that has this file, unless the subfolder is hidden.
    fn subfolder_of<'n>(&self, name: &'n str) -> Option<&'n str> {
        let (subfolder, rest) = self.path_below(name)?.split_once('/')?;
        let is_visible = !subfolder.is_empty() && !subfolder.starts_with('.');
        is_visible.then(|| &name[..name.len() - rest.len() - 1])
    }

    /// Returns a folder that a shell would match with the pattern, although it gets no task.
    pub fn matching_folder<'n>(&self, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
        let pattern = self.pattern.trim_end_matches('/');
        if self.selects_folders || !pattern.ends_with('*') || pattern.contains("**") {
            return None;
        }
        names.flat_map(folders_of).find(|folder| matches_path(pattern, folder))
    }

    /// Returns a name that the pattern misses only because of its case, as `*.jpg` misses `A.JPG`.
    pub fn missed_by_case<'n>(&self, mut names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
        let pattern = self.pattern.to_lowercase();
        let lowercase = FileSelection { pattern: &pattern, ..*self };
        names.find(|name| {
            !self.names(name) && !self.matches(name) && lowercase.matches(&name.to_lowercase())
        })
    }

    /// Whether the pattern, without its wildcards' meaning, names this file or a folder above it.
    fn names(&self, name: &str) -> bool {
        name == self.pattern || self.path_below(name).is_some_and(|rest| matches_path("**", rest))
    }

    /// The rest of a name that is in the folder `pattern`.
    fn path_below<'n>(&self, name: &'n str) -> Option<&'n str> {
        let folder = self.pattern.trim_end_matches('/');
        let rest = name.strip_prefix(folder)?;
        if folder.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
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
    fn each_visible_subfolder_with_files_is_selected() {
        let names = ["in/.git/a", "in/a", "in/empty/", "in/x/1", "in/x/deep/2", "inner/z/1"];
        for path in ["scans/in", "scans/in/"] {
            let selection = FileSelection::subfolders(path);
            let rows = selection.rows(names.map(|name| (name.to_owned(), 0)).to_vec());
            assert_eq!(rows.unwrap(), [["in/x"]]);

            let inputs = ["scans/in/y/", "scans/in/y", "scans/in/x/deep/", "other/in/y/"];
            let are_selected = inputs.map(|input| selection.would_select(input));
            assert_eq!(are_selected, [true, false, false, false]);
        }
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
