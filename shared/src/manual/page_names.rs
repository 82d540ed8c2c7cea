//! Finds a page by its name, also if an earlier release had it under another name or in another
//! folder.

use super::Manual;

/// The names that pages had in earlier releases, each with the current name.
const RENAMED_PAGES: [(&str, &str); 15] = [
    ("azure-batch", "azure-programs"),
    ("azure-getting-started", "azure-sdk"),
    ("coming-from", "coming-from-slurm"),
    ("comparison", "alternatives"),
    ("folder", "without-shared-files"),
    ("getting-started", "workstation"),
    ("inputs", "each-file-or-row"),
    ("limits", "known-limitations"),
    ("reference/scheduling", "scheduling-rules"),
    ("remote", "signing-in"),
    ("sharing", "lab"),
    ("ssh-and-slurm", "remotes"),
    ("starting", "dependencies-and-retries"),
    ("sweep", "each-file-or-row"),
    ("temporary", "temporary-clusters"),
];

/// The folders of earlier releases whose pages are now elsewhere.
const FORMER_FOLDERS: [&str; 2] = ["examples/", "reference/behaviour/"];

/// The name that users type for the page at `path`.
pub fn page_name(path: &str) -> &str {
    path.strip_prefix("docs/").unwrap_or(path).trim_end_matches(".md")
}

fn current_name(name: &str) -> &str {
    let name = FORMER_FOLDERS.iter().find_map(|folder| name.strip_prefix(folder)).unwrap_or(name);
    let renamed = RENAMED_PAGES.iter().find(|(former, _)| *former == name);
    renamed.map_or(name, |&(_, current)| current)
}

impl Manual {
    /// Returns the path and text of the page with this path or name. Folders may be left out.
    pub fn find_page(&self, query: &str) -> Option<(&str, &'static str)> {
        let name = current_name(page_name(query));
        let suffix = format!("/{name}");
        let has_name = |path: &str| page_name(path) == name || page_name(path).ends_with(&suffix);

        let at_path = self.pages().find(|(path, _)| *path == query);
        at_path.or_else(|| self.pages().find(|(path, _)| has_name(path)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::from_checkout;
    use super::*;

    #[test]
    fn former_names_lead_to_pages_that_exist() {
        let manual = from_checkout().unwrap();
        for (former, current) in RENAMED_PAGES {
            for query in [former.to_owned(), format!("docs/{former}.md")] {
                let (path, _) = manual.find_page(&query).unwrap();
                assert!(path.ends_with(&format!("/{current}.md")), "{query}: {path}");
            }
        }
    }

    #[test]
    fn a_page_is_found_in_its_new_folder() {
        let manual = from_checkout().unwrap();
        let found = |query| manual.find_page(query).map(|(path, _)| page_name(path));

        assert_eq!(found("docs/security.md"), Some("concepts/security"));
        assert_eq!(found("jobs"), Some("reference/jobs"));
        assert_eq!(found("examples/mpi"), Some("guides/mpi"));
        assert_eq!(found("examples/sweep"), Some("guides/each-file-or-row"));
        assert_eq!(found("reference/behaviour/autoscale"), Some("development/behaviour/autoscale"));
        assert_eq!(found("tests/cluster/README.md"), None);
    }
}
