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
    /// Whether folders are selected instead of files: the subfolders of the folder `pattern`, or
    /// else the folders that its wildcards match.
    selects_folders: bool,
}

impl<'a> FileSelection<'a> {
    /// Reads `CONTAINER` or `CONTAINER/PATTERN`.
    pub fn parse(path: &'a str) -> FileSelection<'a> {
        let (container, pattern) = split_path(path);
        FileSelection { container, pattern, selects_folders: false }
    }

    /// Selects the subfolders of `CONTAINER` or `CONTAINER/FOLDER`, or the folders that
    /// `CONTAINER/PATTERN` matches.
    pub fn subfolders(path: &'a str) -> FileSelection<'a> {
        FileSelection { selects_folders: true, ..FileSelection::parse(path) }
    }

    /// Selects among local files, which are in no container.
    pub fn local(pattern: &'a str, selects_folders: bool) -> FileSelection<'a> {
        FileSelection { container: "", pattern, selects_folders }
    }

    pub fn of_job(job: &'a StoredJob) -> Option<FileSelection<'a>> {
        let files = FileSelection::parse(job.each.as_deref()?);
        Some(FileSelection { selects_folders: job.is_each_folder, ..files })
    }

    /// The text with which all selected names begin.
    pub fn prefix(&self) -> &'a str {
        self.pattern.split(['*', '?', '[']).next().unwrap_or_default()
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
            Some(folder) => {
                self.selects_folders
                    && (self.subfolder_of(name) == Some(folder) || self.matches_folder(folder))
            }
            None => !self.selects_folders && (self.names(name) || self.matches(name)),
        }
    }

    /// Whether a file below this folder of the container could be part of a task's input. `folder`
    /// ends in `/`, or is empty.
    pub fn may_select_below(&self, folder: &str) -> bool {
        let takes_whole_folders =
            self.selects_folders || self.pattern.ends_with('/') || !self.has_wildcards();

        let mut parts = self.pattern.split('/').filter(|part| !part.is_empty());
        for name in folder.split_terminator('/') {
            match parts.next() {
                None => return takes_whole_folders,
                Some("**") => return true,
                Some(part) if part == name || matches_path(part, name) => {}
                Some(_) => return false,
            }
        }
        takes_whole_folders || parts.next().is_some()
    }

    fn has_wildcards(&self) -> bool {
        self.prefix() != self.pattern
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
        let files: Vec<&str> = files.collect();
        // A name such as `[2025] trip` is first taken as it is.
        let is_pattern =
            self.has_wildcards() && files.iter().all(|name| self.path_below(name).is_none());
        let folders: BTreeSet<&str> = if is_pattern {
            let all: BTreeSet<&str> = files.into_iter().flat_map(folders_of).collect();
            all.into_iter().filter(|folder| self.matches_folder(folder)).collect()
        } else {
            files.into_iter().filter_map(|name| self.subfolder_of(name)).collect()
        };

        if folders.is_empty() {
            let FileSelection { container, pattern, .. } = self;
            let lack = if is_pattern { "matches no folder" } else { "has no subfolder" };
            return Err(format!(
                "`{STORAGE_PREFIX}{container}/{pattern}` {lack} with files; name the parent \
                 folder, or match the folders themselves with wildcards. `lote storage ls \
                 {container}` lists the files"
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

    fn matches_folder(&self, folder: &str) -> bool {
        self.has_wildcards() && matches_path(self.pattern, folder)
    }

    /// Whether the wildcards select this file, or a folder above it.
    fn matches(&self, name: &str) -> bool {
        if self.selects_folders {
            folders_of(name).any(|folder| self.matches_folder(folder))
        } else if self.pattern.ends_with('/') {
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
    fn wildcards_select_the_folders_that_they_match() {
        let names = [".bar0/a", "[b]ar1/x/a", "bar1/a", "bar2/deep/a", "bar3.txt", "other/bar4/a"];
        for (path, expected) in [
            ("run/bar*", "bar1,bar2"),
            ("run/bar*/", "bar1,bar2"),
            ("run/*", "[b]ar1,bar1,bar2,other"),
            ("run/**/bar[24]", "bar2,other/bar4"),
            ("run/[b]ar1", "[b]ar1/x"),
            ("run/[b]ar2", "bar2"),
        ] {
            let selection = FileSelection::subfolders(path);
            let rows = selection.rows(names.map(|name| (name.to_owned(), 1)).to_vec()).unwrap();
            assert_eq!(rows.concat().join(","), expected, "{path}");
            for folder in rows.concat() {
                assert!(selection.would_select(&selection.input_for(&folder)), "{path}: {folder}");
            }
        }

        let selection = FileSelection::subfolders("run/bar*");
        assert!(!selection.would_select("run/other/") && !selection.would_select("run/bar2/deep/"));
        assert_eq!(selection.missed_by_case(["barX.txt", "baR1/a"].into_iter()), Some("baR1/a"));
        let refusal = selection.rows(vec![("bar3.txt".to_owned(), 1)]).unwrap_err();
        assert!(refusal.contains("matches no folder"), "{refusal}");
    }

    #[test]
    fn a_selection_knows_the_folders_that_it_may_reach() {
        for (path, folder, is_reached) in [
            ("data", "out/", true),
            ("data/in", "", true),
            ("data/in", "in/deep/", true),
            ("data/in", "index/", false),
            ("data/*.txt", "", true),
            ("data/*.txt", "out/", false),
            ("data/*", "out/", false),
            ("data/*/", "out/deep/", true),
            ("data/o*/*.txt", "out/", true),
            ("data/**/*.txt", "out/deep/", true),
        ] {
            let selection = FileSelection::parse(path);
            assert_eq!(selection.may_select_below(folder), is_reached, "{path} and {folder}");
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
