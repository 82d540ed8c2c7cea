//! The manual that is embedded in the program. Its files keep their repository paths, so that links
//! between them work.
//!
//! The `lote` binary provides the files at startup. Embedding them here would recompile this crate
//! whenever a page changes.

mod page_names;
mod search;

pub use page_names::page_name;
pub use search::SearchHit;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;
use std::{fs, io};

/// The table of contents.
pub const INDEX_PAGE: &str = "docs/README.md";
/// The page whose tables explain error messages.
const TROUBLESHOOTING_PAGE: &str = "docs/reference/troubleshooting.md";

static INSTALLED: OnceLock<Manual> = OnceLock::new();

#[derive(Debug, Clone, Default)]
pub struct Manual {
    files: BTreeMap<String, &'static [u8]>,
}

impl Manual {
    pub fn new(files: impl IntoIterator<Item = (String, &'static [u8])>) -> Manual {
        Manual { files: files.into_iter().collect() }
    }

    /// Installs these pages as the manual of this process.
    pub fn install(self) {
        // Ignore the error of a second call, which would install the same pages.
        let _ = INSTALLED.set(self);
    }

    /// Returns the installed manual. It is empty in programs other than `lote`, such as tests.
    pub fn installed() -> &'static Manual {
        INSTALLED.get_or_init(Manual::default)
    }

    pub fn file(&self, path: &str) -> Option<&'static [u8]> {
        self.files.get(path).copied()
    }

    /// A page as Markdown.
    pub fn page(&self, path: &str) -> Option<&'static str> {
        str::from_utf8(self.file(path)?).ok().filter(|_| path.ends_with(".md"))
    }

    pub fn pages(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.files.keys().filter_map(|path| Some((path.as_str(), self.page(path)?)))
    }

    /// Lists the files of a folder recursively.
    pub fn below<'a>(&'a self, folder: &'a str) -> impl Iterator<Item = &'a str> {
        let paths = self.files.keys().map(String::as_str);
        paths.filter(move |path| {
            path.strip_prefix(folder.trim_end_matches('/'))
                .is_some_and(|rest| rest.starts_with('/'))
        })
    }

    /// Whether the troubleshooting page explains `error`. The first column of its tables quotes the
    /// error messages.
    pub fn explains(&self, error: &str) -> bool {
        let page = self.page(TROUBLESHOOTING_PAGE).unwrap_or_default();
        let cells = page.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
        cells.flat_map(|cell| cell.split('`').step_by(2)).any(|message| {
            // A single word, such as a code, is too unspecific to match.
            message.contains(' ') && error.contains(message)
        })
    }
}

/// Reads the manual from the sources, for tests of its pages.
pub fn from_checkout() -> io::Result<Manual> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut files: Vec<(String, &[u8])> = Vec::new();
    let mut folders = vec!["docs".to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root.join(&folder))? {
            let entry = entry?;
            let path = format!("{folder}/{}", entry.file_name().display());
            if entry.file_type()?.is_dir() {
                folders.push(path);
            } else {
                files.push((path, fs::read(entry.path())?.leak()));
            }
        }
    }

    Ok(Manual::new(files))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_found_on_the_page_that_explains_them() {
        let manual = from_checkout().unwrap();
        assert!(manual.explains("no cluster was found here: there is no .lote in /home/anna"));
        assert!(!manual.explains("the cluster has no pool `p`"));
        assert!(!manual.explains(""));
    }

    #[test]
    fn a_folder_has_the_files_below_it() {
        let manual = from_checkout().unwrap();
        assert!(manual.below("docs/development/decisions").count() > 20);
        assert_eq!(manual.below("docs/dev").count(), 0);
    }
}
